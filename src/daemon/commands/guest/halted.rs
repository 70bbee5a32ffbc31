//! Refuses the commands that need an answer from a guest which twinblk has frozen or paused.
//!
//! Otherwise `move --restart` would wait a minute for a shutdown that cannot begin, and then kill the guest. Each of its
//! calls would also occupy one of libvirt's workers, which all guests share.
//!
//! twinblk *freezes* a guest while this node has no *lease*, the time-limited right to serve the resource, and pauses
//! it while its disk I/O is held. Either way the guest is *halted*, and continues by itself when the cause ends.

use twinblk_api::{Code, ErrorReport};

use crate::commands::local::Local;
use crate::state::board::BoardState;
use crate::state::guest_disks::{Halt, halt_of};
use twinblk_host::wait::Timeout;

/// Refuses while the resource's guest is frozen for lack of a lease, or paused because its I/O is held. `what` begins
/// the refusal: it says what has not been done.
pub(crate) fn check_not_halted(
    local: Local<'_>,
    what: impl FnOnce() -> String,
) -> Result<(), ErrorReport> {
    // The check is only for virtual machines, not for services.
    let Some(guest) = local.guest().filter(|guest| guest.service.is_none()) else {
        return Ok(());
    };
    let halt = |board: &BoardState| halt_of(board, local.id());
    // Wait briefly, since a script's next command may arrive just before the guest continues.
    let is_thawed = |board: &BoardState| halt(board).is_none().then_some(());
    local.daemon.wait(Timeout::Brief, is_thawed);
    let (name, domain, node) = (local.name(), &guest.domain, local.node_name());
    let why = match local.daemon.read(halt) {
        None => return Ok(()),
        Some(Halt::Frozen) => {
            format!("{domain} is frozen until {node} knows that it still serves {name}")
        }
        Some(Halt::IoHeld) => format!("{domain} is paused while its I/O is held"),
    };
    Err(Code::GuestHalted
        .error(what(), why)
        .next(format!(
            "it continues by itself; to see what it waits for, on {node}: twinadm status {name}"
        ))
        .next(format!(
            "or, to kill it, on {node}: twinadm stop {name} --force"
        )))
}
