//! Decides when a guest (a virtual machine) is paused because its disk requests get no answer.
//!
//! For example, a disk hangs for a minute, or an administrator forgets `resume-io`. After 30 s the virtio driver of
//! Windows resets its disk, and older versions then free memory that the device still writes to. A guest that is paused
//! meanwhile does not time out, and finds the answers when it is resumed. Only the age of the oldest request counts, so
//! no cause needs a rule of its own.
//!
//! The daemon calls [`next_step`] periodically for each guest. While its peer is in sync, a node may serve requests
//! only with a *lease*, the peer's promise not to take over. Once that has expired, other code freezes or kills the
//! guest, and this module does nothing.

use core::time::Duration;

/// A guest is paused when a request is this old.
pub const PAUSE_AFTER: Duration = Duration::from_secs(15);

/// Timeout of a request to the hypervisor to pause a guest. The request may first be queued for as long behind those
/// for other guests.
pub const PAUSE_TIME_MAX: Duration = Duration::from_secs(5);

/// After the lease has returned, no pause is begun for this long, so that the requests that waited for it can complete.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);

/// What is known about one guest.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// The age of its oldest request; `None` while all are answered promptly.
    pub waited: Option<Duration>,
    /// For how long this node has been allowed to run it; `None` without a lease, and while it is frozen.
    pub allowed_for: Option<Duration>,
    /// Its processors run, according to the hypervisor's last answer.
    pub runs: bool,
    /// [`Step::Pause`] is in force.
    pub is_paused: bool,
}

/// What is done to the guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing.
    Leave,
    /// Ask the hypervisor for a pause.
    Pause,
    /// Keep its process stopped: the hypervisor confirms no pause while requests are in flight.
    Stop,
    /// Let the process continue, and have the hypervisor resume the guest.
    Resume,
}

/// The next step for a guest.
pub fn next_step(facts: Facts) -> Step {
    let Some(allowed_for) = facts.allowed_for else {
        return Step::Leave;
    };
    let is_due = facts.waited >= Some(PAUSE_AFTER) && allowed_for >= CATCH_UP_TIME;
    match (facts.is_paused, facts.waited) {
        (true, Some(_)) => Step::Stop,
        (true, None) => Step::Resume,
        (false, _) if is_due && facts.runs => Step::Pause,
        (false, _) => Step::Leave,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_guest_is_paused_in_time_and_resumed_only_with_answers_and_a_lease() {
        use Step::{Leave, Pause, Resume, Stop};
        assert!(PAUSE_AFTER + 2 * PAUSE_TIME_MAX < Duration::from_secs(30));
        for (allowed_for, runs, is_paused, expected) in [
            (Some(9), true, false, [Leave, Leave, Pause]),
            (Some(9), false, false, [Leave; 3]),
            (Some(0), true, false, [Leave; 3]),
            (None, true, false, [Leave; 3]),
            (None, true, true, [Leave; 3]),
            (Some(0), true, true, [Resume, Stop, Stop]),
            (Some(9), false, true, [Resume, Stop, Stop]),
        ] {
            let steps = [None, Some(14), Some(15)].map(|waited| {
                next_step(Facts {
                    waited: waited.map(Duration::from_secs),
                    allowed_for: allowed_for.map(Duration::from_secs),
                    runs,
                    is_paused,
                })
            });
            assert_eq!(steps, expected, "{allowed_for:?} {runs} {is_paused}");
        }
    }
}
