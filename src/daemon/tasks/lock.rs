//! Keeps guests and clients away from a resource whose volumes are *incomplete*: a restore or a rollback has begun to
//! overwrite them, and has not finished.
//!
//! The durable record of that task lists the incomplete volumes. This module makes the locks follow the records: the
//! data path (the *shard*) admits only the process that has reserved the resource, and the guest is kept off.
//!
//! A half-written volume also has a *marker* in its first block. A shard that finds one at a promotion locks the
//! resource by itself, which protects the volume even if the records are lost.

use std::collections::BTreeSet;

use replicator::types::{ResourceId, Role};
use twinblk_api::{ErrorReport, TaskRecord, TaskState};

use super::store;
use crate::state::board::Board;
use crate::state::daemon::Daemon;
use crate::state::shards::Shards;
use crate::state::workload_handle::WorkloadRequest;
use twinblk_datapath::api::ShardCommand;
use twinblk_policy::guests::Stop;
use twinblk_policy::tasks::exclusion::incomplete_volumes_record;
use twinblk_policy::tasks::lifecycle;

/// The record of the task that has left volumes of `resource` incomplete on this node, if any.
pub(crate) fn incomplete(board: &Board, resource: &str) -> Option<TaskRecord> {
    incomplete_volumes_record(&store::records(board), resource).cloned()
}

/// Records a task from a lock file of version 0.2.0, as interrupted. It replaces an earlier one for the same work.
pub(crate) fn import(
    daemon: &Daemon,
    shards: &Shards,
    operation: TaskRecord,
) -> Result<(), ErrorReport> {
    let mut new = store::own(daemon, operation);
    new.state = TaskState::Interrupted;
    store::commit(daemon, |all| lifecycle::import(all, new))?;
    enforce_all(daemon, shards);
    Ok(())
}

/// Durably records that no volume of `resource` is incomplete any more, and unlocks it. An interrupted task that had
/// locked it counts as done.
pub(crate) fn complete(
    daemon: &Daemon,
    shards: &Shards,
    resource: &str,
) -> Result<(), ErrorReport> {
    store::commit(daemon, |all| lifecycle::finish_imported(all, resource))?;
    enforce_all(daemon, shards);
    Ok(())
}

/// Gives a record to each resource that a shard has locked for its marker, unless it has one. The record keeps the guest
/// off, reaches the peer, and ends the lock once the volumes are complete.
pub(crate) fn record_half_written(daemon: &Daemon, shards: &Shards) {
    let found = std::mem::take(&mut *daemon.operations().half_written.lock());
    for (id, marked) in found {
        let Some(resource) = daemon.resources().with_id(id) else {
            continue;
        };
        let mut record = store::interrupted_restore(daemon, &resource);
        // Of the volumes that are replaced together, the one with the lowest number has the marker.
        record.incomplete.retain(|volume| *volume >= marked.0);
        store::note(daemon, |all| {
            if incomplete_volumes_record(all, &resource.name).is_none() {
                all.push(record);
            }
        });
        enforce_all(daemon, shards);
    }
}

/// Unlocks the resources that are locked only as a precaution, because the task records were lost, if their guest is
/// here on the Primary. No restore runs under a guest, and recovery cannot check for the marker while the guest has the
/// volume.
pub(crate) fn unlock_in_use(daemon: &Daemon, shards: &Shards) {
    let records = store::records(&daemon.board);
    let is_precaution = |record: &&TaskRecord| {
        record.subject == store::LOST_RECORDS && !record.incomplete.is_empty()
    };
    for lock in records.iter().filter(is_precaution) {
        let is_used = daemon.read(|board| {
            let known = board.known(ResourceId::of_name(&lock.resource));
            known.guest.shown.iter().any(|shown| shown.here)
                && known
                    .shard
                    .iter()
                    .any(|shard| shard.engine.role == Role::Primary)
        });
        if is_used {
            store::note(daemon, |all| {
                if let Some(own) = all.iter_mut().find(|it| it.id == lock.id) {
                    lifecycle::finish_imported(std::slice::from_mut(own), &lock.resource);
                }
            });
            enforce_all(daemon, shards);
        }
    }
}

/// Closes the records of a resource that was removed.
pub(crate) fn forget(daemon: &Daemon, resource: &str) {
    store::note(daemon, |all| lifecycle::forget(all, resource));
}

/// Locks a resource that the shard has just been given, if it has incomplete volumes.
pub(crate) fn enforce(daemon: &Daemon, shards: &Shards, name: &str) {
    enforce_all(daemon, shards);
    let all = daemon.operations().locked.lock();
    if all.contains(name) {
        let (resource, locked) = (ResourceId::of_name(name), true);
        shards.send(ShardCommand::Lock { resource, locked });
    }
}

/// Locks exactly those resources for which a record lists incomplete volumes.
pub(super) fn enforce_all(daemon: &Daemon, shards: &Shards) {
    let mut locked_now = daemon.operations().locked.lock();
    let records = store::records(&daemon.board);
    let locks = records.iter().filter(|it| !it.incomplete.is_empty());
    let wanted: BTreeSet<_> = locks.map(|it| it.resource.clone()).collect();
    for name in locked_now.symmetric_difference(&wanted) {
        let (resource, locked) = (ResourceId::of_name(name), wanted.contains(name));
        // A record now covers any marker that the shard has reported. If that report got its own record later, it
        // could stop the guest of a volume that is complete by then.
        daemon.operations().half_written.lock().remove(&resource);
        shards.send(ShardCommand::Lock { resource, locked });
        let request = match locked {
            true => WorkloadRequest::BeginStop(Stop::KeptOff),
            false => WorkloadRequest::EndStop,
        };
        daemon.workloads().send(resource, request);
    }
    *locked_now = wanted;
}
