//! Collects the facts for [`twinblk_control::policy::readiness::transport`], and words its conflicts. Only the monitor
//! asks, since a look at a hung disk must not delay a move away from it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use replicator::admin::text::quoted;
use replicator::admin::{Code, Problem, Severity};

use crate::daemon::peer::relay::PeerClient;
use crate::daemon::state::board::Board;
use crate::daemon::state::guest_state::{is_heard, primary_of};
use crate::daemon::state::settings::Settings;
use twinblk_control::policy::readiness::guest::Guest;
use twinblk_control::policy::readiness::transport::{
    ALL_SOCKETS_SINCE, Conflict, Surroundings, conflicts, is_unserved_by_older,
};
use twinblk_host::config::ResourceConfig;
use twinblk_host::files::try_reflink;
use twinblk_host::libvirt::release;
use twinblk_host::{lvm, rpc};

#[derive(Default)]
pub(crate) struct TransportCheck {
    /// By the device and inode of an image file. Each probe writes to its filesystem.
    has_reflinks: BTreeMap<(u64, u64), bool>,
}

impl TransportCheck {
    pub(crate) fn problems(
        &mut self,
        settings: &Settings,
        board: &Board,
        peers: &PeerClient,
        resource: &ResourceConfig,
        guest: &Guest,
    ) -> Vec<Problem> {
        let (defined, live) = (
            &guest.defined.vhost,
            guest.live.as_ref().map(|live| &live.vhost),
        );
        let is_used = defined.is_used() || live.is_some_and(|live| live.is_used());
        let Some(table) = resource.guest.as_ref().filter(|_| is_used) else {
            return Vec::new();
        };
        let (id, has_key) = (resource.id(), resource.vhost_user);
        let is_up = board.read(|board| board.shard_state(id).is_some());
        let is_missing =
            |socket: &&String| is_up && matches!(Path::new(socket).try_exists(), Ok(false));
        let mut disks = resource
            .volumes
            .iter()
            .map(|volume| &volume.replica(settings.node()).disk);
        let around = Surroundings {
            missing_socket: defined.sockets.iter().find(is_missing).cloned(),
            is_peer_older: defined
                .sockets
                .iter()
                .any(|socket| is_unserved_by_older(socket, has_key))
                && board.read(|board| is_heard(board, settings.peer()))
                && peers
                    .ask(rpc::version())
                    .is_ok_and(|peer| release(&peer.version) < Some(ALL_SOCKETS_SINCE)),
            has_key,
            lacks_snapshots: disks.any(|disk| self.can_snapshot(disk) == Some(false)),
        };
        let primary = board
            .read(|board| primary_of(board, id))
            .filter(|_| table.replicate_state);
        let home = primary.map_or(settings.name(), |(_, node)| settings.node_name(node));
        let worded = |conflict| problem(settings, conflict, &resource.name, &table.domain, home);
        conflicts(defined, live, &around)
            .into_iter()
            .map(worded)
            .collect()
    }

    /// `None` if the disk does not tell, for example because it is full.
    fn can_snapshot(&mut self, disk: &Path) -> Option<bool> {
        let found = disk.metadata().ok()?;
        let key = (found.dev(), found.ino());
        if !found.is_file() {
            return Some(lvm::Volume::of(disk).is_some());
        }
        if let Some(known) = self.has_reflinks.get(&key) {
            return Some(*known);
        }
        let can =
            match try_reflink(disk.canonicalize().ok()?.parent()?).map_err(|error| error.kind()) {
                Ok(()) => true,
                Err(
                    ErrorKind::Unsupported | ErrorKind::InvalidInput | ErrorKind::CrossesDevices,
                ) => false,
                Err(_) => return None,
            };
        self.has_reflinks.insert(key, can);
        Some(can)
    }
}

/// `home` is the host on which the guest is edited.
fn problem(
    settings: &Settings,
    conflict: Conflict,
    name: &str,
    domain: &str,
    home: &str,
) -> Problem {
    let (here, peer, typed) = (settings.name(), settings.peer_name(), quoted(domain));
    let switch = |to: &str| format!("on {home}: twinadm guest transport {typed} {to}");
    let restart = format!("then, if it runs: twinadm restart {name}");
    let problem = match conflict {
        Conflict::NoReconnect => {
            let what = format!("the I/O of {domain} would hang after a restart of the daemon");
            Problem::new(Code::TransportUnfit, what)
                .why("one of its vhost-user disks has no <reconnect>")
                .steps([switch("vhost-user"), restart])
        }
        Conflict::Memory => {
            let what = format!("{domain} may be unable to use its disks");
            Problem::new(Code::TransportUnfit, what)
                .why("vhost-user needs its memory to be shared, in a memfd or in huge pages")
                .steps([switch("vhost-user"), restart])
        }
        Conflict::NoSocket(path) => {
            let what = format!("{here} cannot start {domain}: the socket {path} is missing");
            Problem::new(Code::HostNotReady, what).steps([
                format!("give it the disks that `twinadm guest xml {name} --transport vhost-user` prints; on {home}: virsh edit {typed}"),
                format!("or, if the socket was deleted, on {here}: twinadm reexec"),
            ])
        }
        Conflict::OlderPeer => {
            let what = format!(
                "{peer} cannot start {domain}: its older daemon lacks the vhost-user socket"
            );
            Problem::new(Code::HostNotReady, what).steps([
                switch("vhost-user --queue long"),
                format!("or upgrade twinblk on {peer}"),
            ])
        }
        Conflict::NoLiveBackup => {
            let what = format!("{here} cannot back up {domain} while it runs");
            let mut problem = Problem::new(Code::NoLiveBackup, what)
                .why("its disks cannot have snapshots, and with vhost-user its data do not pass through QEMU")
                .steps([switch("nbd"), restart, "or move its disks to LVM, XFS or Btrfs: twinadm help replace-disk".to_owned()]);
            if settings
                .extensions()
                .backup_of(Some(name))
                .plan(name)
                .is_none()
            {
                problem.severity = Severity::Note;
            }
            problem
        }
    };
    problem.about(name)
}
