//! Collects the facts for [`twinblk_control::policy::readiness::transport`], and words its conflicts. Only the monitor
//! has a [`TransportCheck`], since a look at a hung disk must not delay a move away from it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use replicator::admin::text::quoted;
use replicator::admin::{Code, Problem, Severity};
use replicator::io::clock;
use replicator::types::{DiskState, Instant, ResourceId};

use crate::daemon::peer::relay::PeerClient;
use crate::daemon::report::readiness::Subject;
use crate::daemon::state::board::{Board, Presence};
use crate::daemon::state::guest_state::{is_heard, primary_of};
use crate::daemon::state::settings::Settings;
use twinblk_control::policy::readiness::guest::Guest;
use twinblk_control::policy::readiness::transport::{
    ALL_SOCKETS_SINCE, Conflict, Surroundings, conflicts,
};
use twinblk_host::config::ResourceConfig;
use twinblk_host::files::try_reflink;
use twinblk_host::libvirt::release;
use twinblk_host::{lvm, rpc};

/// The guests of one pass share a request for the peer's version.
const VERSION_AGE_MAX: Duration = Duration::from_secs(2);

/// An obstacle if the guest names a socket that this host lacks, although the resource is up.
pub(super) fn missing_socket(
    board: &Board,
    resource: &ResourceConfig,
    guest: &Guest,
    subject: &Subject<'_>,
) -> Option<Problem> {
    let (id, name) = (resource.id(), &resource.name);
    let Subject {
        domain, node, home, ..
    } = subject;
    let is_up = board.read(|board| {
        board.known(id).presence == Presence::Running && board.shard_state(id).is_some()
    });
    let mut sockets = guest.defined.vhost.clone().on(name).sockets.into_iter();
    let path =
        sockets.find(|socket| is_up && matches!(Path::new(socket).try_exists(), Ok(false)))?;
    let what = format!("{node} cannot start {domain}: the socket {path} is missing");
    Some(Problem::new(Code::HostNotReady, what).about(name).steps([
        format!("give it the disks that `twinadm guest xml {name} --transport vhost-user` prints; on {home}: virsh edit {}", quoted(domain)),
        format!("or, if the socket was deleted, on {node}: twinadm reexec"),
    ]))
}

#[derive(Default)]
pub(crate) struct TransportCheck {
    /// By the device and inode of an image file. Each probe writes to its filesystem.
    has_reflinks: BTreeMap<(u64, u64), bool>,
    version_asked_at: Option<Instant>,
    /// This and the next field have the last answer, since silence ends no conflict.
    is_peer_older: bool,
    peer_has_key: BTreeMap<ResourceId, bool>,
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
        let defined = &guest.defined.vhost.clone().on(&resource.name);
        let live = guest
            .live
            .as_ref()
            .map(|live| live.vhost.clone().on(&resource.name));
        let live = live.as_ref();
        let is_used = defined.is_used() || live.is_some_and(|live| live.is_used());
        let Some(table) = resource.guest.as_ref().filter(|_| is_used) else {
            return Vec::new();
        };
        if board.read(|board| is_heard(board, settings.peer())) {
            self.ask_peer(peers, resource);
        }
        let id = resource.id();
        let has_disk = board.engine(resource, |engine| engine.disk == DiskState::UpToDate);
        let is_private = |socket: &&String| {
            Path::new(socket)
                .metadata()
                .is_ok_and(|found| found.mode() & 0o020 == 0)
        };
        let mut disks = resource
            .volumes
            .iter()
            .map(|volume| &volume.replica(settings.node()).disk);
        let around = Surroundings {
            private_socket: defined.sockets.iter().find(is_private).cloned(),
            is_peer_older: self.is_peer_older,
            has_key: self.peer_has_key.get(&id) == Some(&true),
            lacks_snapshots: has_disk && disks.any(|disk| self.can_snapshot(disk) == Some(false)),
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

    fn ask_peer(&mut self, peers: &PeerClient, resource: &ResourceConfig) {
        if self
            .version_asked_at
            .is_none_or(|at| clock::now().since(at) > VERSION_AGE_MAX)
        {
            if let Ok(peer) = peers.ask(rpc::version()) {
                self.is_peer_older = release(&peer.version) < Some(ALL_SOCKETS_SINCE);
            }
            self.version_asked_at = Some(clock::now());
        }
        if self.is_peer_older
            && let Ok(status) = peers.ask(rpc::status(Some(&resource.name)))
            && let Some(there) = status.resources.first()
        {
            let is_open = there
                .volumes
                .iter()
                .any(|volume| volume.export_vhost_user.is_some());
            self.peer_has_key
                .insert(resource.id(), is_open || !there.up && resource.vhost_user);
        }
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
    let repair = format!("on {home}: twinadm guest transport {typed} vhost-user");
    let restart = format!("then, if it runs: twinadm restart {name}");
    let problem = match conflict {
        Conflict::NoReconnect => {
            let what = format!("the I/O of {domain} would hang after a restart of the daemon");
            Problem::new(Code::TransportUnfit, what)
                .why("one of its vhost-user disks has no <reconnect>")
                .steps([repair, restart])
        }
        Conflict::Memory => {
            let what = format!("{domain} may be unable to use its disks");
            Problem::new(Code::TransportUnfit, what)
                .why("vhost-user needs its memory to be shared, in a memfd or in huge pages")
                .steps([repair, restart])
        }
        Conflict::PrivateSocket(path) => {
            let what =
                format!("{here} may be unable to start {domain}: only its owner can open {path}");
            Problem::new(Code::TransportUnfit, what)
                .why("access to its NBD socket is restricted, so QEMU's group gets this one only with `vhost-user = true`")
                .steps([format!("twinadm set {name}.vhost-user true"), format!("then, on {here}: twinadm reexec")])
        }
        Conflict::OlderPeer => {
            let what = format!(
                "{peer} cannot start {domain}: its older daemon lacks the vhost-user socket"
            );
            Problem::new(Code::PeerLacksSocket, what).steps([
                format!("{repair} --queue long"),
                format!("or upgrade twinblk on {peer}"),
            ])
        }
        Conflict::NoLiveBackup => {
            let what = format!("{here} cannot back up {domain} while it runs");
            let mut problem = Problem::new(Code::NoLiveBackup, what)
                .why("its disks cannot have snapshots, and with vhost-user its data do not pass through QEMU")
                .steps([format!("on {home}: twinadm guest transport {typed} nbd"), restart, "or move its disks to LVM, XFS or Btrfs: twinadm help replace-disk".to_owned()]);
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
