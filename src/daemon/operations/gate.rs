//! Makes an operation of a request that changes a resource, unless the request is a step of a running one.

use std::io;
use std::time::Duration;

use replicator::admin::{
    ErrorReport, Operation, OperationChange, OperationKind, OperationState, Request, Response,
    SnapshotStep, Verb,
};

use super::admission::{Announcement, Mode, WAIT, admit};
use super::store::{self, Hold};
use super::{Operations, Serve, reconcile, text};
use crate::daemon::net::request::{Answers, Asker};
use twinblk_control::policy::operations::exclusion::preemptor;

/// Calls `serve` once no other operation is in the way of `request`.
///
/// # Errors
/// When the client is gone.
pub(crate) fn guard(
    it: Operations<'_>,
    request: Request,
    asker: Asker,
    answers: &mut dyn Answers,
    serve: Serve<'_>,
) -> io::Result<()> {
    match enter(it, &request, asker, answers) {
        Ok(None) => serve(request, answers),
        Ok(Some(Entry::Announced(_until_served))) => serve(request, answers),
        Ok(Some(Entry::Recorded(hold))) => serve(request, &mut Recorded { hold, answers }),
        Err(report) => answers.send(&Response::Error(report)),
    }
}

enum Entry<'a> {
    Announced(Announcement<'a>),
    Recorded(Hold<'a>),
}

fn enter<'a>(
    it: Operations<'a>,
    request: &Request,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Result<Option<Entry<'a>>, ErrorReport> {
    let Operations {
        settings, board, ..
    } = it;
    if let Verb::VoterReadmit { voter } | Verb::VoterReplace { voter } = &request.verb
        && settings
            .config()
            .node_id(voter)
            .is_some_and(|it| it.is_data())
    {
        reconcile::before_readmission(it)?;
    }
    let is_known = |it: &Operation| {
        it.resource.is_empty() || settings.resources().named(&it.resource).is_some()
    };
    let Some(new) = operation_of(&request.verb).filter(is_known) else {
        return Ok(None);
    };
    let mut new = store::own(settings, new);
    new.pid = asker.pid;
    let is_move = new.kind == OperationKind::Move;
    // The peer has announced a move that it passes on.
    if is_move && asker.relayed_by == Some(settings.peer()) || has_parent(it, &new, asker)? {
        return Ok(None);
    }
    // Clients send a long timeout by default, which is meant for the work itself.
    let timeout = request
        .timeout_ms
        .map(Duration::from_millis)
        .filter(|it| *it < WAIT);
    if is_move {
        return admit(it, &new, Mode::AnnounceOnly, timeout, answers)
            .map(|it| Some(Entry::Announced(it)));
    }
    let hold = Hold::take(settings, board, &new.id);
    admit(it, &new, Mode::Record, timeout, answers).map(|_| hold.map(Entry::Recorded))
}

/// Whether the request comes from the process of a running operation, or has passed the peer's gate.
fn has_parent(it: Operations<'_>, new: &Operation, asker: Asker) -> Result<bool, ErrorReport> {
    if asker.relayed_by == Some(it.settings.peer()) {
        reconcile::pull(it).ok();
    }
    let is_asker = |record: &Operation| match asker.relayed_by {
        Some(node) => record.node == it.settings.node_name(node),
        None => record.node == new.node && record.pid == new.pid,
    };
    let records = store::records(it.board);
    let mut running = records
        .iter()
        .filter(|it| it.is_running() && it.kind != OperationKind::Cleanup);
    let Some(parent) = running.rfind(|it| it.concerns(&new.resource) && is_asker(it)) else {
        return Ok(false);
    };
    preemptor(&records, &parent.id).map_or(Ok(true), |other| Err(text::preempted(parent, other)))
}

fn operation_of(verb: &Verb) -> Option<Operation> {
    use OperationKind as Kind;
    let (kind, resource, command) = match verb {
        Verb::Resize {
            resource,
            volume,
            size,
        } => {
            let volume = volume.map(|it| format!("/{it}")).unwrap_or_default();
            let size = size.map(|it| format!("--size {it}B")).unwrap_or_default();
            (
                Kind::Resize,
                resource,
                format!("resize {resource}{volume} {size}"),
            )
        }
        Verb::VolumeAdd {
            resource, volume, ..
        } => (
            Kind::VolumeAdd,
            resource,
            format!("volume add {resource}/{volume}"),
        ),
        Verb::VolumeDel { resource, volume } => (
            Kind::VolumeDel,
            resource,
            format!("volume del {resource}/{volume}"),
        ),
        Verb::End { resource } => (Kind::Remove, resource, format!("remove {resource}")),
        Verb::Move { resource, to, .. } => (Kind::Move, resource, format!("move {resource} {to}")),
        Verb::Apply {
            resource,
            dry_run: false,
            ..
        } => {
            let resource = resource.as_deref().unwrap_or_default();
            return Some(described(
                Kind::Apply,
                resource,
                &format!("apply {resource}"),
            ));
        }
        Verb::Snapshot { resource, step } => match step {
            SnapshotStep::Create(new) => (
                Kind::Snapshot,
                resource,
                format!("snapshot create {resource} {}", new.name),
            ),
            SnapshotStep::Remove { name, id: None } => (
                Kind::SnapshotRemove,
                resource,
                format!("snapshot remove {resource} {name}"),
            ),
            _ => return None,
        },
        _ => return None,
    };
    Some(described(kind, resource, &command))
}

fn described(kind: OperationKind, resource: &str, command: &str) -> Operation {
    let mut operation = Operation::new(kind, resource);
    // It does not resume a verb of which such a request is only one step.
    "request".clone_into(&mut operation.subject);
    operation.command = command.split_whitespace().map(str::to_owned).collect();
    operation
}

/// Ends the operation just before the client gets its final answer, so that the client's next command finds it ended.
struct Recorded<'a, 'b> {
    hold: Hold<'a>,
    answers: &'b mut dyn Answers,
}

impl Answers for Recorded<'_, '_> {
    fn send_line(&mut self, line: &[u8]) -> io::Result<()> {
        use OperationChange::{End, TakeOver};
        match serde_json::from_slice(line) {
            Ok(Response::Progress { .. }) => {}
            Ok(Response::Error(report)) => {
                let error = format!("{}: {}", report.what, report.why);
                self.hold.note(&[End(OperationState::Failed, Some(error))]);
            }
            _ => self.hold.note(&[TakeOver, End(OperationState::Done, None)]),
        }
        self.answers.send_line(line)
    }

    fn is_gone(&self) -> bool {
        self.answers.is_gone()
    }
}
