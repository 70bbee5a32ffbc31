//! The lock that keeps clients off a resource while a rollback or restore has left it half written.
//!
//! The lock is part of the stored record of the task (long-running command) that replaces the content: the record lists
//! the incomplete volumes. This file reads the lock, and releases it on a Secondary once the Primary has. It also
//! converts the file `replacement`, in which version 0.2.0 stored the lock, into a task record.

use twinblk_api::{ContentOrigin, Replacement, TaskKind, TaskRecord};

use super::records::{self, Records};
use super::{Subject, step_done};
use crate::commands::Outcome;
use crate::commands::local::Local;
use crate::state::shards::Shards;
use crate::tasks;
use twinblk_datapath::api::ShardCommand;
use twinblk_host::config::ResourceConfig;
use twinblk_host::rpc;
use twinblk_host::wait::{self, Timeout};

/// The rollback or restore that locks the resource here.
pub(super) fn replacement(context: Subject<'_>) -> Option<Replacement> {
    let lock = tasks::incomplete(&context.daemon.board, &context.resource.name)?;
    let origin = match lock.kind {
        TaskKind::Rollback => ContentOrigin::Snapshot { name: lock.subject },
        _ => ContentOrigin::External {
            command: lock.command_line(),
        },
    };
    Some(Replacement {
        id: lock.id,
        origin,
    })
}

/// The task record for a lock file of version 0.2.0. That file does not say which volumes are written, so all count as
/// incomplete. `origin` is `None` if the file cannot be read.
fn task_for_lock_file(resource: &ResourceConfig, origin: Option<&ContentOrigin>) -> TaskRecord {
    let mut operation = TaskRecord::new(TaskKind::Restore, &resource.name);
    operation.incomplete = resource.volumes.iter().map(|volume| volume.id.0).collect();
    match origin {
        Some(ContentOrigin::Snapshot { name }) => {
            operation.kind = TaskKind::Rollback;
            operation.subject.clone_from(name);
            operation.command = ["snapshot", "rollback", &resource.name, name]
                .map(str::to_owned)
                .into();
        }
        Some(ContentOrigin::External { command }) => operation.command = arguments(command),
        None => {}
    }
    operation
}

/// Splits a shell-quoted command line into its arguments, without the program's name. The reverse of
/// [`TaskRecord::command_line`].
fn arguments(command: &str) -> Vec<String> {
    let (mut words, mut word, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut characters = command.chars().chain([' ']);
    while let Some(character) = characters.next() {
        match (character, is_quoted) {
            ('\'', _) => is_quoted = !is_quoted,
            ('\\', false) => word.extend(characters.next()),
            (' ', false) => words.push(std::mem::take(&mut word)),
            _ => word.push(character),
        }
    }
    words.into_iter().skip(1).collect()
}

/// Converts the resource's lock file of version 0.2.0, if there is one. Call it when the resource has just been given
/// to its *shard*, the event loop thread that serves it and enforces the lock.
pub(crate) fn import_file(local: Local<'_>, shards: &Shards) {
    let records = Records::new(local.daemon, local.name());
    let Some(found) = records.legacy_replacement().transpose() else {
        return;
    };
    let operation =
        task_for_lock_file(local.resource, found.as_ref().ok().map(|lock| &lock.origin));
    match tasks::import(local.daemon, shards, operation) {
        // A file that cannot be removed is imported again at the next start. Recovery then unlocks the resource, unless
        // its first block has the marker of a half-written volume.
        Ok(()) => drop(records.remove_legacy_replacement()),
        Err(report) => {
            tracing::error!(
                resource = local.name(),
                why = report.why,
                "it stays locked: {}",
                report.what
            );
            shards.send(ShardCommand::Lock {
                resource: local.id(),
                locked: true,
            });
        }
    }
}

/// On a Secondary: unlocks the resource once the Primary has, and this replica has all of the Primary's data.
pub(super) fn follow_primary(context: Subject<'_>) -> Outcome {
    let Some(own) = replacement(context) else {
        return step_done();
    };
    let request = rpc::snapshot_state(&context.resource.name);
    let theirs = wait::within(Timeout::Peer, || context.ask_peer(request))?;
    let _lock = records::lock();
    // The lock is read again, since another rollback may have begun while the peer was asked.
    if theirs.replacement.is_none() && theirs.is_in_sync && replacement(context) == Some(own) {
        tasks::complete(context.daemon, context.shards, &context.resource.name)?;
    }
    step_done()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_keeps_its_words() {
        let mut restore = TaskRecord::new(TaskKind::Restore, "r");
        restore.command = ["restore", "/mnt/Bob's \\ $disk", "--into", "r"]
            .map(str::to_owned)
            .into();
        assert_eq!(arguments(&restore.command_line()), restore.command);
    }
}
