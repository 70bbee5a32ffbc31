//! Checks the guests whose disks use the vhost-user transport instead of NBD. That needs shared guest memory, a socket
//! that QEMU can open, a QEMU that reconnects after a restart of the daemon, and snapshots for live backups.
//!
//! This file collects the facts, [`twinblk_policy::readiness::transport`] finds the conflicts, and `problem` words them
//! for `status`. Only the periodic readiness monitor has a [`TransportCheck`]: it touches the disks, and a hung disk
//! must not delay a move away from it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{DiskState, Instant, ResourceId};
use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem, Severity};

use super::home_of;
use crate::peer::relay::PeerClient;
use crate::report::readiness::Subject;
use crate::state::board::{Board, GuestBoard, Presence};
use crate::state::daemon::Daemon;
use twinblk_host::config::ResourceConfig;
use twinblk_host::files::try_reflink;
use twinblk_host::libvirt::{Libvirt, release};
use twinblk_host::{lvm, rpc};
use twinblk_policy::readiness::guest::Guest;
use twinblk_policy::readiness::transport::{
    Conflict, GuestQemu, QEMU_RECONNECTS_SINCE, Surroundings, conflicts, has_stopped_devices,
};

/// How long the versions of the peer and of QEMU are cached, so that all guests of one pass share one query.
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

/// Whether the peer runs version 0.5. A vhost-user disk selects its cache mode by the socket that it connects to, and
/// that version has no write-through socket. `None` if the peer does not answer.
pub(crate) fn is_peer_older(daemon: &Daemon, peers: &PeerClient) -> Option<bool> {
    let answer = peers.query(daemon.peer(), rpc::version()).ok()?;
    Some(answer.version.starts_with("0.5."))
}

/// Whether the guest's vhost-user disks would never work again if the daemon restarted now. An old QEMU
/// (`Code::QemuLosesDisks`) does not reconnect a disk that was disconnected while the guest was paused or asleep.
pub(crate) fn would_lose_disks(guest: &GuestBoard) -> bool {
    let mut warnings = guest.readiness.warnings.iter();
    (guest.is_paused_for_io || guest.condition.is_some_and(has_stopped_devices))
        && warnings.any(|it| it.is(Code::QemuLosesDisks))
}

/// Finds the vhost-user problems of guests, and caches the facts that are expensive to collect.
#[derive(Default)]
pub(crate) struct TransportCheck {
    /// Whether an image file, by device and inode, can be cloned with a reflink. Cached, since each probe writes to its
    /// filesystem.
    has_reflinks: BTreeMap<(u64, u64), bool>,
    /// Tracks the QEMU version of each running guest, which may be older than the installed one.
    guest_qemus: BTreeMap<ResourceId, GuestQemu>,
    version_asked_at: Option<Instant>,
    /// The last result of [`is_peer_older`]. It is kept while the peer does not answer.
    has_older_peer: bool,
    /// The major and minor version of the installed QEMU. It is kept while libvirt does not answer, so that warnings
    /// persist.
    qemu: Option<(u32, u32)>,
}

impl TransportCheck {
    /// The vhost-user problems of the guest's stored definition and of its running process. Empty if it uses only NBD.
    pub(crate) fn problems(
        &mut self,
        daemon: &Daemon,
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
        self.ask_versions(daemon, peers);
        let id = resource.id();
        let has_disk = daemon
            .board
            .engine(resource, |engine| engine.disk == DiskState::UpToDate);
        // QEMU connects as a member of the socket's group, which needs write permission.
        let is_private = |socket: &&String| {
            Path::new(socket)
                .metadata()
                .is_ok_and(|found| found.mode() & 0o020 == 0)
        };
        let mut disks = resource.data_disks(daemon.node());
        let pid = daemon.read(|board| board.guest(id)?.pid);
        let guest_qemu = self.guest_qemus.entry(id).or_default();
        let qemu = self.qemu.map(|installed| guest_qemu.oldest(pid, installed));
        let around = Surroundings {
            private_socket: defined.sockets.iter().find(is_private).cloned(),
            lacks_snapshots: has_disk && disks.any(|disk| self.can_snapshot(disk) == Some(false)),
            has_older_peer: self.has_older_peer,
            qemu,
        };
        // If the definition is replicated (`replicate_state`), it has to be edited on the Primary. Otherwise each host
        // has its own.
        let home = match table.replicate_state {
            true => home_of(daemon, resource),
            false => daemon.name(),
        };
        let worded = |conflict| problem(daemon, conflict, &resource.name, &table.domain, home);
        conflicts(defined, live, &around)
            .into_iter()
            .map(worded)
            .collect()
    }

    fn ask_versions(&mut self, daemon: &Daemon, peers: &PeerClient) {
        let is_recent = |at| clock::now().since(at) <= VERSION_AGE_MAX;
        if self.version_asked_at.is_some_and(is_recent) {
            return;
        }
        let libvirt = (daemon.config().node(daemon.node())).map(Libvirt::for_checks);
        let qemu = libvirt.and_then(|it| release(&it.versions().ok()?.qemu?));
        self.qemu = qemu.or(self.qemu);
        self.has_older_peer = is_peer_older(daemon, peers).unwrap_or(self.has_older_peer);
        self.version_asked_at = Some(clock::now());
    }

    /// Whether `disk` is an LVM volume, or a file that can be reflinked. `None` if the probe fails, as on a full
    /// filesystem.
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

/// Words a conflict for `status`. `name` is the resource, and `home` is the host on which the guest is edited.
fn problem(daemon: &Daemon, conflict: Conflict, name: &str, domain: &str, home: &str) -> Problem {
    let (here, typed) = (daemon.name(), quoted(domain));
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
            let peer = daemon.peer_name();
            Problem::new(
                Code::TransportUnfit,
                format!("{peer} cannot start {domain}"),
            )
            .why("its older daemon has no write-through vhost-user disks")
            .steps([
                format!("upgrade twinblk on {peer}"),
                format!("or, on {home}: twinadm guest transport {typed} --cache write-back"),
                restart,
            ])
        }
        Conflict::OldQemu((major, minor)) => {
            let what =
                format!("on {here}, the I/O of {domain} can hang after a restart of the daemon");
            let since = format!("{}.{}", QEMU_RECONNECTS_SINCE.0, QEMU_RECONNECTS_SINCE.1);
            Problem::new(Code::QemuLosesDisks, what)
                .why(format!("QEMU {major}.{minor} never connects a vhost-user disk again if the guest was paused, asleep or booting at that time"))
                .steps([
                    format!("on {home}: twinadm guest transport {typed} nbd"),
                    restart,
                    format!("or install QEMU {since} or newer on {here}, which Debian 12 has in bookworm-backports; then restart the guest if it runs there"),
                    format!("if its I/O hangs already: twinadm restart {name} --force"),
                ])
        }
        Conflict::NoLiveBackup => {
            let what = format!("{here} cannot back up {domain} while it runs");
            let mut problem = Problem::new(Code::NoLiveBackup, what)
                .why("its disks cannot have snapshots, and with vhost-user its data do not pass through QEMU")
                .steps([format!("on {home}: twinadm guest transport {typed} nbd"), restart, "or move its disks to LVM, XFS or Btrfs: twinadm help replace-disk".to_owned()]);
            if daemon.backup_of(name).plan(name).is_none() {
                problem.severity = Severity::Note;
            }
            problem
        }
    };
    problem.about(name)
}
