//! Named snapshots of a resource, and the replacement of its content by a rollback or restore
//! (docs/dev/design.md#named-snapshots).
//!
//! Each operation is a sequence of [`SnapshotStep`]s, which `twinadm` or the peer's daemon sends. This file checks and
//! dispatches them, and defines [`Subject`], the context that all steps share.
//!
//! | file | job |
//! |---|---|
//! | `create.rs` | the Primary's sequence: freeze, suspend, take, resume, thaw, commit |
//! | `freeze.rs` | freezes the guest's filesystems, and makes sure that they are thawed |
//! | `local.rs` | this host's snapshots; a `twinadm` child process runs LVM for them |
//! | `records.rs` | the files in the state directory |
//! | `content.rs` | extents and digests of this host's replica and snapshots |
//! | `omissions.rs` | finds the guest's storage that is outside the resource, and so in no snapshot |
//! | `generations.rs` | tells a volume from earlier ones with its number |
//! | `reserve.rs` | gives one process exclusive access to the resource |
//! | `replace.rs` | the daemon's steps of a rollback or restore |
//! | `lock.rs` | keeps clients off a half-written resource |
//!
//! The engine is the resource's replication state machine; the type `Snapshot` is a copy of its status, and not a
//! storage snapshot. A rollback or restore first reserves the resource for one `twinadm` process, the *writer*.

pub(crate) mod content;
mod create;
mod freeze;
pub(crate) mod generations;
pub(crate) mod local;
pub(crate) mod lock;
mod omissions;
pub(crate) mod records;
mod replace;
mod reserve;

use std::time::Duration;

use replicator::engine::Snapshot;
use replicator::types::{ConnectionState, DiskState, NodeId, ReplicationState, Role};
use twinblk_api::{
    Code, ContentQuery, ContentReport, ErrorReport, Reply, SnapshotReport, SnapshotStep,
    is_snapshot_name,
};

use self::records::Records;
use super::{Outcome, done};
use crate::commands::guest::state::Transfer;
use crate::commands::local::Local;
use crate::peer::relay::PeerClient;
use crate::report::current::brief_status;
use crate::report::errors::guest_fault;
use crate::report::progress::Nobody;
use crate::state::daemon::Daemon;
use crate::state::replicas::is_target;
use crate::state::shards::Shards;
use crate::state::snapshot_board::{SnapshotBoard, SnapshotWork};
use crate::tasks::claims::Claims;
use twinblk_host::config::{GuestConfig, ResourceConfig};
use twinblk_host::rpc::{self, Rpc, RpcError, Silence};
use twinblk_host::wait;
use twinblk_host::wait::Timeout;
use twinblk_net::request::{Answers, Asker};

/// A resource, and the handles that its snapshots need.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) claims: &'a Claims,
    pub(crate) snapshots: &'a SnapshotWork,
    pub(crate) shards: &'a Shards,
    pub(crate) peers: &'a PeerClient,
    pub(crate) resource: &'a ResourceConfig,
}

/// Carries out a step on this node. `asker` identifies the requesting process, and `answers` sends it progress lines.
pub(crate) fn snapshot(
    context: Subject<'_>,
    step: SnapshotStep,
    timeout: Option<Duration>,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Outcome {
    check(context, &step, asker)?;
    let time_limit = timeout.unwrap_or(Timeout::Change.get());
    match step {
        SnapshotStep::Show => Ok(Reply::Snapshots(Box::new(context.report()))),
        SnapshotStep::List => Ok(Reply::Snapshots(Box::new(SnapshotReport {
            snapshots: local::list(context, time_limit)?,
            ..context.report()
        }))),
        SnapshotStep::Create(new) => create::create(context, &new, timeout, answers),
        SnapshotStep::Prepare(info, room) => local::prepare(context, info, room, time_limit),
        SnapshotStep::Take(info, room) => local::take(context, &info, room, time_limit),
        SnapshotStep::Commit(info) => local::commit(context, info),
        SnapshotStep::Remove { name, id } => {
            local::remove(context, &name, id.as_deref(), time_limit)
        }
        SnapshotStep::GuestState { name } => local::guest_state(context, &name, asker),
        SnapshotStep::Reserve => reserve::reserve(context, asker, answers),
        SnapshotStep::Begin {
            resumes,
            has_guest_files,
            ..
        } => {
            replace::check_guest(context, has_guest_files)?;
            replace::begin(context, resumes, asker)
        }
        SnapshotStep::Sync => replace::sync(context),
        SnapshotStep::RestoreGuest { file } => replace::restore_guest(context, file.as_deref()),
        SnapshotStep::End => replace::end(context),
        SnapshotStep::Follow => lock::follow_primary(context),
    }
}

/// Refuses the steps of a rollback or restore unless they come from the writer. Also validates the names that become
/// parts of paths.
fn check(context: Subject<'_>, step: &SnapshotStep, asker: Asker) -> Result<(), ErrorReport> {
    use SnapshotStep as Step;
    let is_writer = asker.pid.is_some() && context.read(|known| known.writer) == asker.pid;
    match step {
        Step::Create(new) => check_name(context, &new.name),
        Step::Remove { name, .. } | Step::GuestState { name } => check_name(context, name),
        Step::Prepare(info, _) | Step::Take(info, _) | Step::Commit(info) => {
            check_name(context, &info.name).and(check_name(context, &info.id))
        }
        Step::Begin { .. } | Step::Sync | Step::RestoreGuest { .. } | Step::End if !is_writer => {
            let why = "the resource is not reserved for this process any more";
            refuse(context, Code::NotReplaced, why)
        }
        _ => Ok(()),
    }
}

fn check_name(context: Subject<'_>, name: &str) -> Result<(), ErrorReport> {
    if is_snapshot_name(name) {
        return Ok(());
    }
    let why = "that is not the name of a snapshot";
    refuse(context, Code::BadValue, why)
}

fn refuse(context: Subject<'_>, id: Code, why: &str) -> Result<(), ErrorReport> {
    let what = format!("{} refuses a step of a snapshot", context.daemon.name());
    Err(id.error(what, why))
}

impl<'a> Subject<'a> {
    fn local(self) -> Local<'a> {
        Local::new(self.daemon, self.resource)
    }

    pub(crate) fn records(self) -> Records {
        Records::new(self.daemon, &self.resource.name)
    }

    pub(crate) fn read<T>(self, look: impl Fn(&SnapshotBoard) -> T) -> T {
        let id = self.resource.id();
        self.daemon.read(|board| look(&board.known(id).snapshots))
    }

    /// Has the monitors look at the records again.
    fn note_records_changed(self) {
        self.snapshots.note_records_changed(self.resource.id());
    }

    /// The configuration of the resource's guest, if libvirt manages that guest.
    fn domain(self) -> Option<&'a GuestConfig> {
        crate::readiness::libvirt_guest(self.resource)
    }

    /// The handle for the definition, UEFI variables and TPM state of the resource's libvirt guest, whether or not they
    /// are replicated.
    fn guest_state(self) -> Option<Transfer<'a>> {
        Some(Transfer {
            daemon: self.daemon,
            peers: self.peers,
            resource: self.resource,
            domain: &self.domain()?.domain,
        })
    }

    /// Refuses if an external snapshot of libvirt has put an overlay file on top of the volume. The volume then lacks
    /// the newest data, and replacing its content would corrupt the overlay.
    fn check_no_overlay(self, what: String) -> Result<(), ErrorReport> {
        // `guest_shown` is the guest's last published status, and its `astray` describes the overlay.
        let shown = self
            .local()
            .guest_shown()
            .filter(|shown| shown.writes_to_overlay());
        let overlay = shown.and_then(|shown| shown.astray.as_ref().map(guest_fault));
        overlay.map_or(Ok(()), |why| {
            Err(Code::GuestStays
                .error(what, why)
                .next("merge that file first: /usr/share/doc/twinblk/troubleshooting.md"))
        })
    }

    fn is_in_sync(self) -> bool {
        self.local()
            .engine(|engine| up_to_date(engine) == [true, true])
    }

    pub(crate) fn is_connected(self) -> bool {
        self.local()
            .engine(|engine| engine.connection == ConnectionState::Connected)
    }

    fn query_peer(self, query: ContentQuery) -> Result<ContentReport, ErrorReport> {
        Ok(self.peers.ask(rpc::content(&self.resource.name, query))?)
    }

    fn report(self) -> SnapshotReport {
        let replacement = lock::replacement(self);
        let socket = self.local().nbd_socket();
        let socket = std::path::absolute(&socket).unwrap_or(socket);
        SnapshotReport {
            snapshots: Vec::new(),
            replacement,
            writer: self.read(|known| known.writer),
            is_in_sync: self.is_in_sync(),
            nbd_socket: socket.display().to_string(),
            sizes: self.sizes(),
        }
    }

    /// The volume number and the size in bytes of each volume that is served.
    fn sizes(self) -> Vec<(u16, u64)> {
        let status = brief_status(self.daemon, &self.resource.name);
        let volumes = status.resources.iter().flat_map(|it| &it.volumes);
        let sizes = volumes.filter_map(|volume| Some((volume.volume, volume.size_bytes?)));
        sizes.filter(|(_, size)| *size > 0).collect()
    }

    /// Has this node or its peer carry out a step, within the user's `timeout` if that applies to it.
    fn ask(self, node: NodeId, step: SnapshotStep, timeout: Option<Duration>) -> Outcome {
        let request = rpc::snapshot_step(&self.resource.name, step.clone()).with_time(timeout);
        let time = request.time();
        if node == self.daemon.node() {
            return snapshot(self, step, Some(time), Asker::DAEMON, &mut Nobody);
        }
        // Writes may be suspended meanwhile, so the network round trip must fit into the step's own timeout.
        wait::within(time, || self.ask_peer(request)).map(Reply::from)
    }

    fn ask_peer<R>(self, request: Rpc<R>) -> Result<R, ErrorReport> {
        self.peers.ask(request).map_err(|error| match error {
            RpcError::Unknown(Silence::TimedOut, report) => {
                Code::TimedOut.error(report.what, "its daemon or its LVM hangs")
            }
            error => error.into(),
        })
    }
}

/// Whether `[this node's disk, the peer's disk]` hold what the guest sees. Both are false on a Secondary, which cannot
/// know.
fn up_to_date(engine: &Snapshot) -> [bool; 2] {
    use ReplicationState as State;
    let own = engine.disk == DiskState::UpToDate && !is_target(engine);
    // Dirty blocks count against the peer only while the local disk is the good one. `VerifyS` is DRBD's state
    // for the source of an online verify.
    let peer = engine.peer_disk == DiskState::UpToDate
        && matches!(engine.replication, State::Established | State::VerifyS)
        && (engine.out_of_sync_blocks == 0 || !own);
    [own, peer].map(|it| it && engine.role == Role::Primary)
}

/// The answer to a step that has nothing to report.
fn step_done() -> Outcome {
    done(true, "done")
}
