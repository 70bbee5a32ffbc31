//! Waits until a guest is in a condition in which a command can work on its disks.
//!
//! A snapshot must not freeze a guest that is shutting down, whose agent is about to end. Nor may the freeze begin while
//! a disk is disconnected, since its flush would pause the guest.

use std::time::Duration;

use twinblk_api::ErrorReport;

use super::halted::check_not_halted;
use crate::commands::local::Local;
use crate::report::progress::{Progress, SPEAKS_EVERY};
use crate::state::board::BoardState;
use crate::state::guest_disks::await_connections;
use twinblk_host::wait::{Wait, scaled};
use twinblk_policy::guests::condition::{Action, END_TIMEOUT, Treatment, treatment};

/// Waits until the guest has finished a shutdown that is in the way of `action`, and until its disks are connected. It
/// also returns `Ok` after a timeout, since no later step needs this wait for its safety. It refuses a guest that
/// twinblk has frozen or paused.
pub(crate) fn settle(
    local: Local<'_>,
    action: Action,
    progress: &mut Progress<'_>,
) -> Result<(), ErrorReport> {
    let (id, Some(guest)) = (local.id(), &local.resource.guest) else {
        return Ok(());
    };
    check_not_halted(local, || format!("{} is left as it is", guest.domain))?;
    // `treatment` says what `action` must do about a guest in this condition. `AwaitOff` means that it must wait for
    // the guest's process to end.
    let is_settled = |board: &BoardState| {
        let condition = board.known(id).guest.condition;
        (board.stopping || condition.is_none_or(|it| treatment(it, action) != Treatment::AwaitOff))
            .then_some(())
    };
    // The first progress message is sent at once. The wait ends early if the client has left (`is_unheard`).
    let mut silence = Duration::ZERO;
    let wait = Wait::new(scaled(END_TIMEOUT)).unless(|| {
        progress.remind_after(silence, || {
            format!("waiting until {} has shut down", guest.domain)
        });
        silence = SPEAKS_EVERY;
        progress.is_unheard()
    });
    local.daemon.wait(wait, is_settled);
    await_connections(&local.daemon.board, id);
    Ok(())
}
