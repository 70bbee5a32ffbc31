//! Keeps a planned move from putting a guest on a copy that is known to differ from the one that it uses.

use twinblk_api::{Code, ErrorReport};

use crate::commands::local::Local;
use crate::state::replicas;

/// Refuses on a Primary if a verify has found unrepaired differences between the replicas, or if its result is lost.
/// `move --restart` skips this check: an administrator chooses the other copy with it.
pub(crate) fn check_copies_agree(local: Local<'_>) -> Result<(), ErrorReport> {
    if !local.is_primary() || !local.read(replicas::differs) {
        return Ok(());
    }
    let (name, here, peer) = (local.name(), local.node_name(), local.peer_name());
    let (why, mend) = match replicas::is_result_lost(&local.daemon.board, local.id()) {
        true => (
            format!("the record of verifies is lost, so the copy of {peer} may differ"),
            format!("compare them: twinadm verify {name} --wait"),
        ),
        false => (
            format!("the copy of {peer} differs, and guests would continue with it"),
            format!(
                "if the copy of {here} is good: twinadm verify {name} --repair --keep {here} --wait"
            ),
        ),
    };
    Err(Code::LastGoodCopy
        .error(format!("{name} stays on {here}"), why)
        .next(mend)
        .next(format!(
            "or, to choose the copy of {peer}: twinadm move {name} {peer} --restart"
        )))
}
