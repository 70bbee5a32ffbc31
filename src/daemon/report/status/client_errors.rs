//! Reports in `status` the I/O errors that the daemon has returned to clients, such as guests. The report outlasts the
//! cause: a full disk may have space again a second later, but the guest's filesystem stays read-only.

use replicator::engine::GuestError;
use replicator::types::DiskError;
use twinblk_api::{Code, Problem, Severity};

use super::{Moment, StatusContext};
use crate::state::board::BoardState;

/// How long an error is critical. This is twice the default `[notify] delay`, for which a problem must last before it
/// is sent, so that even a single error causes a notification.
const ALARM_SECONDS: u64 = 60;

/// How long an error is shown at all.
const NOTE_SECONDS: u64 = 86_400;

/// One problem for each resource whose clients got an error within the last day.
pub(super) fn problems(
    context: StatusContext<'_>,
    board: &BoardState,
    moment: Moment,
) -> Vec<Problem> {
    let node = context.config.node_name(context.node);
    let all = context.resources.iter().filter_map(|resource| {
        let tally = &board.known(resource.id()).tally;
        // `client_error` is the last error of this daemon process. Of an earlier process only the time is known, so
        // `error` is `None` then.
        let (at, error) = tally.client_error.unzip();
        let at = at.or(tally.earlier_client_error)?;
        let severity = match moment.now.since(at).as_secs() {
            ..ALARM_SECONDS if error.is_some() => Severity::Critical,
            ..NOTE_SECONDS => Severity::Note,
            NOTE_SECONDS.. => return None,
        };
        let why = match error {
            None => "the daemon has restarted since, which repairs no client",
            Some(GuestError::NoQuorum) => "there was no quorum, and `on-no-quorum` asks for errors",
            Some(GuestError::Io(DiskError::NoSpace)) => "no up-to-date disk had space",
            _ => "no up-to-date disk could complete the request",
        };
        let (name, date) = (&resource.name, moment.date_of(at));
        let what = format!("{name}: clients got I/O errors from {node}, last at {date}");
        let problem = Problem::new(Code::ClientErrors, what).about(name).why(why);
        Some(Problem {
            severity,
            ..problem
        })
    });
    all.collect()
}
