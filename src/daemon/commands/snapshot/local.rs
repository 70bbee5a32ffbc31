//! Creates, lists and removes this host's copies of a resource's snapshots, which are LVM snapshots or reflinks of
//! image files. The daemon does not touch the storage itself. It starts a `twinadm` child process (the *worker*) for
//! each step, so that it can stop waiting if LVM hangs.
//!
//! Invariant: the record of a copy is written before its storage is made, and removed after it. It is `Incomplete`
//! until the Primary has proved that nothing was written while the copy was taken.
//!
//! The Primary drives three steps on each host: `prepare`, `take` while writes are suspended, and `commit`. `room` is
//! the requested size of the copy-on-write space. `Subject` is the resource with the daemon's handles. A *record* is
//! the file that describes one snapshot, and the *guest's state* is its libvirt definition, UEFI variables and TPM
//! state.

use std::time::Duration;

use twinblk_api::text::quoted;
use twinblk_api::{
    Code, ContentOrigin, ContentReport, ErrorReport, Job, Reply, SnapshotInfo, SnapshotKind,
    SnapshotState, StorageOrder, StorageStep, TaskKind, TaskRecord,
};

use super::content::attached_disk;
use super::records::{self, Records};
use super::{Subject, lock, step_done};
use crate::commands::{Outcome, done};
use crate::state::daemon::Daemon;
use crate::tasks::{store, worker};
use twinblk_host::config::duration_text;
use twinblk_host::program::NO_TIMEOUT;
use twinblk_host::wait::Timeout;
use twinblk_host::{files, rpc};
use twinblk_net::request::Asker;

/// The records of all snapshots on this host, each with the present state of its storage.
pub(crate) fn inspect(
    daemon: &Daemon,
    resource: &str,
    timeout: Duration,
) -> Result<Vec<SnapshotInfo>, ErrorReport> {
    let all = Records::new(daemon, resource).snapshots()?;
    if all.is_empty() {
        return Ok(all);
    }
    run(daemon, resource, StorageStep::Inspect, all, None, timeout)
}

/// Like [`inspect`], but also wakes the monitors if a snapshot is invalid, so that `status` reports it at once.
pub(super) fn list(
    context: Subject<'_>,
    timeout: Duration,
) -> Result<Vec<SnapshotInfo>, ErrorReport> {
    let all = inspect(context.daemon, &context.resource.name, timeout)?;
    if all.iter().any(|it| it.state == SnapshotState::Invalid) {
        context.note_records_changed();
    }
    Ok(all)
}

/// Checks that the name is free, plans where each volume's copy goes, and stores the incomplete record. Reflink copies
/// are staged now, to keep the later suspension short.
pub(super) fn prepare(
    context: Subject<'_>,
    mut info: SnapshotInfo,
    room: Option<u64>,
    timeout: Duration,
) -> Outcome {
    let (resource, node) = (&context.resource.name, context.daemon.name());
    let (name, id) = (info.name.clone(), info.id.clone());
    let check_free = || match context.records().snapshot(&name)? {
        None => Ok(()),
        Some(_) => {
            let what = format!("{resource} has a snapshot {name} already");
            Err(Code::SnapshotExists
                .error(what, format!("it is on {node}"))
                .next(format!(
                    "choose another name, or: twinadm snapshot remove {resource} {name}"
                )))
        }
    };
    check_free()?;
    for volume in &mut info.volumes {
        let (disk, _size) = attached_disk(context, volume.volume)?;
        volume.disk = disk.display().to_string();
    }
    info.state = SnapshotState::Incomplete;
    let step = StorageStep::Plan;
    let planned = run(context.daemon, resource, step, vec![info], room, timeout)?;
    let lock = records::lock();
    check_free()?;
    for info in &planned {
        context.records().set_snapshot(info)?;
    }
    drop(lock);
    context.note_records_changed();
    let mut volumes = planned.iter().flat_map(|it| &it.volumes);
    if volumes.any(|volume| volume.kind == SnapshotKind::Reflink) {
        let step = StorageStep::Stage;
        let stage_timeout = Timeout::Storage + Timeout::Change;
        let staged = run(context.daemon, resource, step, planned, None, stage_timeout);
        staged.inspect_err(|_| drop(remove(context, &name, Some(&id), timeout)))?;
    }
    step_done()
}

/// Creates the prepared copies. The Primary has suspended writes meanwhile.
pub(super) fn take(
    context: Subject<'_>,
    info: &SnapshotInfo,
    room: Option<u64>,
    timeout: Duration,
) -> Outcome {
    let (own, step) = (vec![prepared(context, info)?], StorageStep::Take);
    let resource = &context.resource.name;
    run(context.daemon, resource, step, own, room, timeout)?;
    // A disk may have been exchanged since the snapshot was prepared.
    for volume in &info.volumes {
        attached_disk(context, volume.volume)?;
    }
    step_done()
}

/// Marks the snapshot as ready, and stores the guest's state with it. The host that coordinates the snapshot
/// (`is_taking`) has that state in memory, and the other fetches it.
pub(super) fn commit(context: Subject<'_>, info: SnapshotInfo) -> Outcome {
    let mut state = None;
    if info.has_guest_state {
        let request = rpc::snapshot_guest_state(&context.resource.name, &info.name);
        state = match context.read(|known| known.is_taking) {
            true => request.read(guest_state(context, &info.name, Asker::DAEMON)?)?,
            false => context.ask_peer(request)?,
        };
    }
    let _lock = records::lock();
    let volumes = prepared(context, &info)?.volumes;
    context
        .records()
        .set_guest_state(&info.name, state.as_ref())?;
    context.records().set_snapshot(&SnapshotInfo {
        state: SnapshotState::Ready,
        has_guest_state: state.is_some(),
        volumes,
        ..info
    })?;
    context.note_records_changed();
    step_done()
}

/// This host's record of a snapshot that is being taken.
fn prepared(context: Subject<'_>, info: &SnapshotInfo) -> Result<SnapshotInfo, ErrorReport> {
    let own = context.records().snapshot(&info.name)?;
    let own = own.filter(|own| own.id == info.id && own.state == SnapshotState::Incomplete);
    own.ok_or_else(|| {
        let what = format!("the snapshot {} is not taken", info.name);
        let why = format!("it was removed on {} meanwhile", context.daemon.name());
        Code::SnapshotFailed.error(what, why)
    })
}

/// Removes a snapshot's storage and record, unless a clone or rollback reads it. With `id`, a later snapshot of the
/// same name is left alone.
pub(super) fn remove(
    context: Subject<'_>,
    name: &str,
    id: Option<&str>,
    timeout: Duration,
) -> Outcome {
    let (records, resource) = (context.records(), &context.resource.name);
    let is_reader = |record: &TaskRecord| {
        record.is_running()
            && record.kind == TaskKind::Clone
            && record.resource == *resource
            && record.subject == name
    };
    if store::records(&context.daemon.board).iter().any(is_reader) {
        let what = format!("the snapshot {name} is not removed");
        return Err(Code::TaskRunning
            .error(what, "it is being cloned")
            .next("wait until that has ended: twinadm tasks"));
    }
    // An unfinished rollback needs its snapshot, unless that has become unusable anyway.
    let origin = lock::replacement(context).map(|it| it.origin);
    if matches!(origin, Some(ContentOrigin::Snapshot { name: needed }) if needed == name)
        && inspect(context.daemon, resource, timeout)?
            .iter()
            .any(|it| it.name == name && it.state.is_usable())
    {
        let what = format!("the snapshot {name} is not removed");
        let why = format!("{resource} is being rolled back to it");
        let next = format!("wait until that has ended: twinadm status {resource}");
        return Err(Code::NotReplaced.error(what, why).next(next));
    }
    let lock = records::lock();
    let own = records.snapshot(name)?;
    let Some(mut info) = own.filter(|own| id.is_none_or(|id| own.id == id)) else {
        return done(false, format!("there is no snapshot {name}"));
    };
    info.state = SnapshotState::Incomplete;
    // Ignore a failure: a full state directory must not prevent freeing space, and `inspect` notices missing storage.
    records.set_snapshot(&info).ok();
    drop(lock);
    // A damaged record lists no volumes.
    if info.volumes.is_empty() {
        remove_unrecorded(context, name)?;
    }
    let (id, step) = (info.id.clone(), StorageStep::Remove);
    let removed = run(context.daemon, resource, step, vec![info], None, timeout).and_then(|_| {
        let _lock = records::lock();
        match records.snapshot(name)? {
            Some(own) if own.id == id => records.remove_snapshot(name),
            _ => Ok(()),
        }
    });
    context.note_records_changed();
    removed.and_then(|()| done(true, format!("the snapshot {name} is removed")))
}

/// Removes the reflinks of a snapshot whose record is damaged. An LVM snapshot is left to the operator, since only the
/// id in that record proves that twinblk has created it.
fn remove_unrecorded(context: Subject<'_>, name: &str) -> Result<(), ErrorReport> {
    let (node, suffix) = (context.daemon.name(), format!(".snap.{name}"));
    let refusal = |why: String| {
        Code::SnapshotFailed.error(format!("the snapshot {name} is not removed on {node}"), why)
    };
    for volume in &context.resource.volumes {
        let disk = &volume.replica(context.daemon.node()).disk;
        let copy = files::with_suffix(disk, &suffix);
        if let Some(file) = disk.canonicalize().ok().filter(|it| it.is_file()) {
            files::remove(&files::with_suffix(&file, &suffix))
                .map_err(|it| refusal(it.to_string()))?;
        } else if copy.exists() {
            let next = format!("on {node}: lvremove {}", quoted(&copy.to_string_lossy()));
            return Err(refusal("its record is damaged".to_owned())
                .next(next)
                .next("then run the command again"));
        }
    }
    Ok(())
}

/// Answers with the guest's state in a snapshot: from memory while the snapshot is being taken, and otherwise from its
/// file. The state has secrets, so a request from another node gets none if the cluster runs without TLS.
pub(super) fn guest_state(context: Subject<'_>, name: &str, asker: Asker) -> Outcome {
    let state = match context.read(|known| known.guest_state.clone()) {
        Some((taking, state)) if taking == name => Some(state),
        _ => context.records().guest_state(name)?.map(Box::new),
    };
    let is_private = asker.relayed_by.is_none() || !context.daemon.config().is_insecure();
    match state.filter(|_| is_private) {
        Some(state) => Ok(Reply::GuestState(state)),
        None => done(false, "it has no state of a guest"),
    }
}

/// Has the worker carry out a job that answers with a [`ContentReport`]. After `timeout` this returns an error, and
/// leaves the worker running.
pub(crate) fn ask_worker(
    daemon: &Daemon,
    job: &Job,
    timeout: Duration,
) -> Result<ContentReport, ErrorReport> {
    let failed = |id: Code, why: String| {
        let what = format!("{}: twinadm could not work on a snapshot", daemon.name());
        id.error(what, why)
    };
    let broken = |why: String| failed(Code::SnapshotFailed, why);
    let mut running = worker::start(daemon, job).map_err(|error| broken(error.to_string()))?;
    if !running.ends_within(timeout) {
        let why = format!("it has taken longer than {}", duration_text(timeout));
        return Err(failed(Code::TimedOut, why));
    }
    let output = running.finish(NO_TIMEOUT);
    let output = output.map_err(|error| broken(error.to_string()))?;
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| Err(broken(format!("it ended with {}", output.status))))
}

/// Has the worker carry out a step. After `timeout` this returns an error, and leaves the worker running: LVM must not
/// be killed while it has suspended a volume.
fn run(
    daemon: &Daemon,
    resource: &str,
    step: StorageStep,
    snapshots: Vec<SnapshotInfo>,
    room: Option<u64>,
    timeout: Duration,
) -> Result<Vec<SnapshotInfo>, ErrorReport> {
    let node = daemon.name();
    let failed = |why: String| {
        let what = format!("{node}: twinadm could not work on the snapshots of {resource}");
        Code::SnapshotFailed.error(what, why)
    };
    let order = StorageOrder {
        step,
        snapshots,
        room,
        lock: Records::new(daemon, resource).dir().display().to_string(),
    };
    let mut running = worker::start(daemon, &Job::Storage(order))
        .map_err(|error| failed(format!("it cannot be run: {error}")))?;
    if !running.ends_within(timeout) {
        let what = format!("{node}: the storage of {resource} does not answer");
        let why = format!("it has taken longer than {}", duration_text(timeout));
        let next = format!("check LVM and the disks on {node}, or give a longer --timeout");
        return Err(Code::TimedOut.error(what, why).next(next));
    }
    match worker::answer_of(running) {
        Ok(Reply::Snapshots(report)) => Ok(report.snapshots),
        Ok(Reply::Error(report)) => Err(report),
        Ok(_) => Err(failed("its answer is not understood".to_owned())),
        Err(error) => Err(failed(error.to_string())),
    }
}
