//! Translates between operations and the [`Replacement`] by which version 0.2.0 locks a half-written resource: in its
//! state directory, from its `twinadm`, and to and from its daemon.

use replicator::admin::{
    ContentOrigin, ErrorId, ErrorReport, Operation, OperationKind, Replacement, SnapshotStep,
};

use super::records::{self, Records};
use super::reserve::{check_unused, refusal};
use super::{Subject, step_done};
use crate::daemon::commands::Outcome;
use crate::daemon::commands::local::Local;
use crate::daemon::operations;
use crate::daemon::shard::api::{ShardCommand, Shards};
use twinblk_host::config::ResourceConfig;
use twinblk_host::rpc;
use twinblk_host::wait::{self, Timeout};

/// The operation that locks the resource here, in the old form.
pub(super) fn replacement(it: Subject<'_>) -> Option<Replacement> {
    let lock = operations::incomplete(it.board, &it.resource.name)?;
    let origin = match lock.kind {
        OperationKind::Rollback => ContentOrigin::Snapshot { name: lock.subject },
        _ => ContentOrigin::External {
            command: lock.command_line(),
        },
    };
    Some(Replacement {
        id: lock.id,
        origin,
    })
}

/// The old form does not say which volumes are written. `None`: it cannot be read.
fn operation(resource: &ResourceConfig, origin: Option<&ContentOrigin>) -> Operation {
    let mut operation = Operation::new(OperationKind::Restore, &resource.name);
    operation.incomplete = resource.volumes.iter().map(|it| it.id.0).collect();
    match origin {
        Some(ContentOrigin::Snapshot { name }) => {
            operation.kind = OperationKind::Rollback;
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

/// The reverse of [`Operation::command_line`].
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

/// Takes over the file `replacement` of a resource that the shard has just been given.
pub(crate) fn import_file(local: Local<'_>, shards: &Shards) {
    let records = Records::new(local.settings, local.name());
    let Some(found) = records.released_replacement().transpose() else {
        return;
    };
    let operation = operation(local.resource, found.as_ref().ok().map(|it| &it.origin));
    match operations::import(local.settings, local.board, shards, operation) {
        // If it stays, the next start finds no marker, and unlocks the resource.
        Ok(()) => drop(records.remove_released_replacement()),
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

pub(super) fn import(it: Subject<'_>, origin: &ContentOrigin) -> Result<(), ErrorReport> {
    let _lock = records::lock();
    operations::import(
        it.settings,
        it.board,
        it.shards,
        operation(it.resource, Some(origin)),
    )
}

pub(super) fn record_for_primary(it: Subject<'_>, replacement: &Replacement) -> Outcome {
    // The request may be older than a failover.
    if it.local().is_primary() {
        return Err(refusal(it, ErrorId::NotReplaced, "it has changed hosts"));
    }
    check_unused(it)?;
    import(it, &replacement.origin).and_then(|()| step_done())
}

/// Has an older peer lock the resource, if it is locked here.
pub(crate) fn send_record(it: Subject<'_>) -> Outcome {
    let send = |own| it.ask(it.settings.peer(), SnapshotStep::Record(own), None);
    replacement(it).map_or_else(step_done, send)
}

/// On a Secondary: unlocks the resource once the Primary has, and this replica has all of the Primary's data.
pub(crate) fn follow_primary(it: Subject<'_>) -> Outcome {
    let Some(own) = replacement(it) else {
        return step_done();
    };
    let request = rpc::snapshot_state(&it.resource.name);
    let theirs = wait::within(Timeout::Peer, || it.ask_peer(request))?;
    let _lock = records::lock();
    if theirs.replacement.is_none() && theirs.is_in_sync && replacement(it) == Some(own) {
        operations::complete(it.settings, it.board, it.shards, &it.resource.name)?;
    }
    step_done()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_keeps_its_words() {
        let mut restore = Operation::new(OperationKind::Restore, "r");
        restore.command = ["restore", "/mnt/Bob's \\ $disk", "--into", "r"]
            .map(str::to_owned)
            .into();
        assert_eq!(arguments(&restore.command_line()), restore.command);
    }
}
