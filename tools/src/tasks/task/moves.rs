//! Lets the steps of a task wait for a move of their resource.
//!
//! A move never waits for a backup or a `node replace`, which may take hours. But some of their steps need a Primary
//! that stays: a guest cannot be frozen for a snapshot while it migrates. Such a step waits until the move has ended,
//! and is repeated if a move overtakes it.
//!
//! A *move* hands a resource and its guest to the other host. A *task* is a long command with a durable record.

use std::collections::BTreeSet;

use replicator::types::Role;
use twinblk_api::{Code, ErrorReport, TaskList, exit};
use twinblk_host::wait::{FOREVER, Timeout, Wait};

use super::record::of_both_hosts;
use crate::context::{Context, Failure, interrupt};
use crate::tasks::resource::status_of;

/// A resource may move, come back because its guest does not start, and move again.
const ATTEMPTS_MAX: usize = 4;

/// Of the resources that a step concerns: those that this host serves, and those that are moving.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Placement {
    served_here: BTreeSet<String>,
    moving: BTreeSet<String>,
}

impl Placement {
    /// An empty `resource` stands for all.
    fn of(list: TaskList, resource: &str) -> Self {
        let is_selected = |name: &String| resource.is_empty() || name == resource;
        Self {
            served_here: list.served.into_keys().filter(is_selected).collect(),
            moving: list.moving.into_iter().filter(is_selected).collect(),
        }
    }

    /// Asks the daemons. `None` if that fails, which the step itself then reports.
    fn read(context: &Context, resource: &str) -> Option<Self> {
        Some(Self::of(of_both_hosts(context).ok()?, resource))
    }
}

/// The error of a step.
pub(crate) trait StepError: From<ErrorReport> {
    fn report(&self) -> Option<&ErrorReport>;
}

impl StepError for ErrorReport {
    fn report(&self) -> Option<&ErrorReport> {
        Some(self)
    }
}

impl StepError for Failure {
    fn report(&self) -> Option<&ErrorReport> {
        match self {
            Self::Report(report) => Some(report),
            _ => None,
        }
    }
}

/// Runs the idempotent `step` while `resource` does not move. An empty name stands for all resources.
pub(crate) fn between_moves<T, E: StepError>(
    context: &Context,
    resource: &str,
    mut step: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    if context.dry_run {
        return step();
    }
    let mut before = await_no_move(context, resource, None)?;
    for _ in 1..ATTEMPTS_MAX {
        let error = match step() {
            Err(error) => error,
            done => return done,
        };
        let Some(report) = error.report().filter(|report| may_be_due_to_move(report)) else {
            return Err(error);
        };
        let after = Placement::read(context, resource);
        if !is_explained_by_move(report, before.as_ref(), after.as_ref()) {
            return Err(error);
        }
        context.tell(&format!("{}: {}; trying again", report.what, report.why));
        before = await_no_move(context, resource, before)?;
    }
    step()
}

/// Whether a move could have caused this error. Ctrl-C and a timed-out wait for another task cannot be due to one.
fn may_be_due_to_move(report: &ErrorReport) -> bool {
    report.exit != exit::INTERRUPTED && report.id != Code::TaskRunning
}

/// Whether a move explains the failure of a step. A move that has failed in the meantime shows only in the refusal.
fn is_explained_by_move(
    report: &ErrorReport,
    before: Option<&Placement>,
    after: Option<&Placement>,
) -> bool {
    let has_changed = before.zip(after).is_some_and(|(old, new)| old != new);
    has_changed || report.id == Code::OrderUnderWay
}

/// Waits until nothing moves. `earlier` is the placement before a step that has failed.
fn await_no_move(
    context: &Context,
    resource: &str,
    mut earlier: Option<Placement>,
) -> Result<Option<Placement>, ErrorReport> {
    // A move fails by itself when its progress stops.
    let mut wait = Wait::new(context.timeout.unwrap_or(FOREVER)).slow();
    let mut awaited = BTreeSet::new();
    while let Some(now) = Placement::read(context, resource) {
        let Some(name) = now.moving.first() else {
            let before = earlier.as_ref().unwrap_or(&now);
            let moved = before.served_here.symmetric_difference(&now.served_here);
            for name in moved.chain(&awaited) {
                await_connection(context, name);
            }
            return Ok(Some(now));
        };
        if wait.pause().is_err() || interrupt::is_pressed() {
            return Err(still_moving(name));
        }
        if awaited.insert(name.clone()) {
            context.tell(&format!("waiting for the move of {name}"));
        }
        earlier.get_or_insert(now);
    }
    Ok(None)
}

/// Waits briefly until the replicas are connected and one is Primary, which comes a moment after the end of a move. On
/// a timeout, the step reports the problem.
fn await_connection(context: &Context, resource: &str) {
    let is_settled = || {
        let own = status_of(context, resource).ok()?;
        let peer = own.peers.first()?;
        let has_primary = own.is_primary() || peer.role == Role::Primary;
        Some(has_primary && peer.is_connected())
    };
    Wait::new(Timeout::Thread).until(|| is_settled() != Some(false));
}

fn still_moving(resource: &str) -> ErrorReport {
    let mut report = Code::TaskRunning.error(
        "the command cannot continue now",
        format!("{resource} is still moving to the other host"),
    );
    if interrupt::is_pressed() {
        report.exit = exit::INTERRUPTED;
    }
    report.next(format!(
        "run the command again when that has ended: twinadm status {resource}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placement(resource: &str, served: &[&str], moving: &[&str]) -> Placement {
        let list = TaskList {
            served: served.iter().map(|it| ((*it).to_owned(), true)).collect(),
            moving: moving.iter().map(|it| (*it).to_owned()).collect(),
            ..TaskList::default()
        };
        Placement::of(list, resource)
    }

    #[test]
    fn a_step_is_repeated_only_if_its_own_resource_has_moved_or_is_moving() {
        let failure = Code::SnapshotFailed.error("", "");
        let cases: [(&str, &[&str], &[&str], bool); 6] = [
            ("web", &["db", "web"], &[], false),
            ("web", &["db", "web"], &["web"], true),
            ("web", &["db"], &[], true),
            ("web", &["web"], &["mail"], false),
            ("", &["web"], &[], true),
            ("", &["db", "web"], &["mail"], true),
        ];
        for (resource, served, moving, expected) in cases {
            let before = placement(resource, &["db", "web"], &[]);
            let after = placement(resource, served, moving);
            assert_eq!(
                is_explained_by_move(&failure, Some(&before), Some(&after)),
                expected,
                "{resource}: {after:?}"
            );
            assert!(!is_explained_by_move(&failure, Some(&before), None));
        }
    }

    #[test]
    fn a_step_that_a_failed_move_has_refused_is_repeated() {
        let same = placement("web", &["web"], &[]);
        let refusal = Code::OrderUnderWay.error("", "");
        assert!(is_explained_by_move(&refusal, Some(&same), Some(&same)));
    }

    #[test]
    fn nested_steps_do_not_multiply_the_timeout() {
        assert!(!may_be_due_to_move(&still_moving("web")));
    }
}
