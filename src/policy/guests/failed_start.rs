//! Decides whether to move a resource back to the peer because its guest does not start on this node.
//!
//! A *resource* is a set of disks that is replicated between two nodes. One node, the Primary, serves it and runs its
//! *guest* (a virtual machine) or its service; the other node is the *peer*.
//!
//! For example, an operator moves a guest from host A to host B, which lacks the guest's network bridge. After several
//! failed starts B gives up. The guest ran well on A, so B moves the resource back, and the guest boots there. Had the
//! guest been running on B for weeks, the move would not be the cause, and the resource would stay.
//!
//! The daemon uses this module in two steps:
//!
//! - It periodically observes the guest on the Primary ([`Attempt`]), and updates the guest's start history on this
//!   node ([`Trial`]), which is stored across restarts.
//! - Once the start has been given up, it collects that history, the node's state and the peer's answer
//!   ([`MoveBackAnswer`]) in a [`MoveBackFacts`]. If [`MoveBackFacts::obstacle`] finds no [`MoveBackBlocker`], the
//!   daemon moves the resource as `twinadm move` does, with the same checks.
//!
//! Invariant: a resource does not bounce between the nodes for ever. A node that failed to start the guest answers
//! [`MoveBackAnswer::CouldNot`] until the guest has run there, or an operator wants the resource there again. No
//! resource is moved back to such a node.

use core::time::Duration;

use super::machine::CRASH_WINDOW;

/// After running for this long on a node, a guest has *settled* there: later failures are not blamed on the move. This
/// is the window in which crashes are counted, so a guest that is given up for crashing repeatedly never ran that long.
pub const SETTLED: Duration = CRASH_WINDOW;

/// The start history of one guest on one node. A guest is on trial from its arrival until it has settled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trial {
    /// The resource moved here from the peer, and its guest has not yet run here for [`SETTLED`].
    pub came: bool,
    /// The error with which this node last gave up starting the guest. Cleared when the guest runs here, or the
    /// resource arrives again.
    pub failed: Option<String>,
    /// The guest was running when this node last served the resource. If it was switched off, the node declines to take
    /// the resource back, since that would start the guest.
    pub ran: bool,
}

/// The outcome so far of starting the guest on the Primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Undecided: the guest does not run, but may still start.
    Open,
    /// The guest was switched off on purpose.
    Off,
    /// The guest is running.
    Runs {
        /// The guest has run for [`SETTLED`] or longer, or it has written data that are not replicated. In both cases
        /// it must not be moved back.
        settled: bool,
    },
    /// This node has given up starting the guest, with this error.
    GivenUp(String),
}

impl Trial {
    /// Whether the resource may move to the peer once its start has been given up here. A failed service may always
    /// move, since the cause is usually the host. A failed guest moves back only if it has just moved here; otherwise
    /// the cause is usually the guest, which would fail on the peer, too.
    pub fn may_leave(&self, is_service: bool) -> bool {
        self.came || is_service
    }

    /// Returns the history updated with one observation on the Primary. `arrived` says that the resource has moved here
    /// from the peer since the previous observation.
    pub fn after(&self, arrived: bool, attempt: &Attempt) -> Self {
        // An arrival begins a new trial: the outcome of an earlier stay on this node is stale.
        let earlier_failure = self.failed.clone().filter(|_| !arrived);
        let (failed, ran) = match attempt {
            Attempt::Open => (earlier_failure, self.ran && !arrived),
            Attempt::Off => (earlier_failure, false),
            Attempt::Runs { .. } => (None, true),
            Attempt::GivenUp(why) => (Some(why.clone()), false),
        };
        let is_settled = matches!(attempt, Attempt::Runs { settled: true });
        let came = (self.came || arrived) && !is_settled;
        Self { came, failed, ran }
    }
}

/// The peer's answer to whether it would take the resource back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveBackAnswer {
    /// The peer has not answered yet.
    Nothing,
    /// The peer accepts the resource, and would start the guest.
    Takes,
    /// The peer cannot start the guest either, for this reason.
    CouldNot(String),
    /// The peer refuses for another reason, such as maintenance.
    Declines(String),
}

/// The inputs of the decision to move a resource back, after this node has given up starting its guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveBackFacts {
    /// The resource has just moved here ([`Trial::came`]), or runs a service; see [`Trial::may_leave`].
    pub came: bool,
    /// The resource is configured for manual failover, so only an operator moves it.
    pub manual: bool,
    /// This node is in maintenance mode, or an operator has frozen automatic actions.
    pub still: bool,
    /// Acknowledged writes may have been lost in a failover, so an operator should inspect the data first.
    pub lossy: bool,
    /// The peer is in sync, connected and ready to serve.
    pub peer_ready: bool,
    /// Automatic moves have to wait: one is in progress, the last one is too recent, or a tool is using the disks.
    pub paused: bool,
    /// The peer's latest answer.
    pub peer: MoveBackAnswer,
}

/// The reason why a resource is not moved back to the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveBackBlocker {
    /// The failure is unrelated to a move: the resource did not come from the peer, or its guest has run here for
    /// [`SETTLED`] since.
    NotCausedByMove,
    /// Failover is manual ([`MoveBackFacts::manual`]).
    Manual,
    /// Maintenance is on, or automation is frozen ([`MoveBackFacts::still`]).
    Still,
    /// Acknowledged writes may be missing ([`MoveBackFacts::lossy`]).
    Lossy,
    /// The peer cannot start the guest either, for this reason.
    CouldNot(String),
    /// The peer refuses the resource, for this reason.
    Declined(String),
    /// The peer is not in sync, not connected, or not ready to serve.
    PeerNotReady,
    /// Automatic moves have to wait for now ([`MoveBackFacts::paused`]).
    Paused,
    /// The peer has not yet answered whether it accepts the resource.
    Unasked,
}

impl MoveBackFacts {
    /// The reason not to move the resource back; `None` if it should move now. Obstacles that need an operator take
    /// precedence over transient ones.
    pub fn obstacle(&self) -> Option<MoveBackBlocker> {
        let local = [
            (!self.came, MoveBackBlocker::NotCausedByMove),
            (self.manual, MoveBackBlocker::Manual),
            (self.still, MoveBackBlocker::Still),
            (self.lossy, MoveBackBlocker::Lossy),
        ];
        if let Some((_, obstacle)) = local.into_iter().find(|(holds, _)| *holds) {
            return Some(obstacle);
        }
        match &self.peer {
            MoveBackAnswer::CouldNot(why) => Some(MoveBackBlocker::CouldNot(why.clone())),
            MoveBackAnswer::Declines(why) => Some(MoveBackBlocker::Declined(why.clone())),
            _ if !self.peer_ready => Some(MoveBackBlocker::PeerNotReady),
            _ if self.paused => Some(MoveBackBlocker::Paused),
            MoveBackAnswer::Nothing => Some(MoveBackBlocker::Unasked),
            MoveBackAnswer::Takes => None,
        }
    }
}

impl MoveBackBlocker {
    /// Whether the obstacle is transient, so that it clears without an operator.
    pub fn passes(&self) -> bool {
        matches!(self, Self::PeerNotReady | Self::Paused | Self::Unasked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers() -> [MoveBackAnswer; 4] {
        let why = || "no bridge".to_owned();
        [
            MoveBackAnswer::Nothing,
            MoveBackAnswer::Takes,
            MoveBackAnswer::CouldNot(why()),
            MoveBackAnswer::Declines(why()),
        ]
    }

    fn all_inputs() -> impl Iterator<Item = MoveBackFacts> {
        (0..64_u8).flat_map(|bits| {
            peers().map(|peer| MoveBackFacts {
                came: bits & 1 != 0,
                manual: bits & 2 != 0,
                still: bits & 4 != 0,
                lossy: bits & 8 != 0,
                peer_ready: bits & 16 != 0,
                paused: bits & 32 != 0,
                peer,
            })
        })
    }

    /// Whether the condition behind `obstacle` is true, regardless of other obstacles.
    fn holds(way: &MoveBackFacts, obstacle: &MoveBackBlocker) -> bool {
        match obstacle {
            MoveBackBlocker::NotCausedByMove => !way.came,
            MoveBackBlocker::Manual => way.manual,
            MoveBackBlocker::Still => way.still,
            MoveBackBlocker::Lossy => way.lossy,
            MoveBackBlocker::CouldNot(_) => matches!(way.peer, MoveBackAnswer::CouldNot(_)),
            MoveBackBlocker::Declined(_) => matches!(way.peer, MoveBackAnswer::Declines(_)),
            MoveBackBlocker::PeerNotReady => !way.peer_ready,
            MoveBackBlocker::Paused => way.paused,
            MoveBackBlocker::Unasked => way.peer == MoveBackAnswer::Nothing,
        }
    }

    #[test]
    fn exactly_one_input_moves_back_and_each_reported_obstacle_holds() {
        let why = || "no bridge".to_owned();
        let all = [
            MoveBackBlocker::NotCausedByMove,
            MoveBackBlocker::Manual,
            MoveBackBlocker::Still,
            MoveBackBlocker::Lossy,
            MoveBackBlocker::CouldNot(why()),
            MoveBackBlocker::Declined(why()),
            MoveBackBlocker::PeerNotReady,
            MoveBackBlocker::Paused,
            MoveBackBlocker::Unasked,
        ];
        let mut due = 0;
        for way in all_inputs() {
            let mut present = all.iter().filter(|obstacle| holds(&way, obstacle));
            match way.obstacle() {
                None => {
                    due += 1;
                    assert_eq!(present.next(), None, "{way:?}");
                }
                Some(named) => {
                    assert!(holds(&way, &named), "{way:?}: {named:?}");
                    // A transient obstacle is reported only if no lasting one exists.
                    let lasts = present.any(|obstacle| !obstacle.passes());
                    assert_eq!(named.passes(), !lasts, "{way:?}: {named:?}");
                }
            }
        }
        assert_eq!(due, 1);
    }

    #[test]
    fn a_trial_ends_when_the_guest_settles_and_restarts_on_each_arrival() {
        let failed = |moved_here, why: &str| Trial {
            came: moved_here,
            failed: Some(why.to_owned()),
            ran: false,
        };
        let given_up = Attempt::GivenUp("new".to_owned());
        let (runs, settled) = (
            Attempt::Runs { settled: false },
            Attempt::Runs { settled: true },
        );
        let here = |moved_here, ran| Trial {
            came: moved_here,
            failed: None,
            ran,
        };
        let (not_run, ran) = (
            |moved_here| here(moved_here, false),
            |moved_here| here(moved_here, true),
        );
        for (before, arrived, attempt, after) in [
            (not_run(false), false, &Attempt::Open, not_run(false)),
            (not_run(false), true, &Attempt::Open, not_run(true)),
            (failed(false, "old"), true, &Attempt::Open, not_run(true)),
            // The daemon was restarted during the trial.
            (not_run(true), false, &Attempt::Open, not_run(true)),
            (not_run(true), false, &given_up, failed(true, "new")),
            // The guest ran here for weeks, so the failure is unrelated to a move.
            (ran(false), false, &given_up, failed(false, "new")),
            // A guest that starts and dies at once has not settled.
            (not_run(true), false, &runs, ran(true)),
            (failed(true, "old"), false, &runs, ran(true)),
            (not_run(true), false, &settled, ran(false)),
            (not_run(false), true, &settled, ran(false)),
            // The guest is stopped for a move, or switched off on purpose.
            (ran(false), false, &Attempt::Open, ran(false)),
            (ran(false), false, &Attempt::Off, not_run(false)),
            (ran(false), true, &Attempt::Open, not_run(true)),
        ] {
            let found = before.after(arrived, attempt);
            assert_eq!(found, after, "{before:?}, {arrived}, {attempt:?}");
        }
    }

    /// Simulates a manual move and the automatic moves that follow, for each combination of nodes that can start the
    /// guest. Only the two `Trial`s are kept between rounds, so either daemon may restart at any moment.
    #[test]
    fn a_resource_moves_back_once_and_ends_where_its_guest_can_run() {
        for starts in [[false, false], [false, true], [true, false], [true, true]] {
            let mut trials = [Trial::default(), Trial::default()];
            trials[0].ran = true;
            // The guest ran on node 0, and an operator moved it to node 1.
            let (mut at, mut arrived, mut returns) = (1, true, 0);
            for _ in 0..10 {
                let why = format!("node {at} could not");
                let attempt = match starts[at] {
                    true => Attempt::Runs { settled: false },
                    false => Attempt::GivenUp(why),
                };
                trials[at] = trials[at].after(core::mem::take(&mut arrived), &attempt);
                let other = &trials[1 - at];
                let declines = || MoveBackAnswer::Declines("it was off there".to_owned());
                let takes = if other.ran {
                    MoveBackAnswer::Takes
                } else {
                    declines()
                };
                let way = MoveBackFacts {
                    came: trials[at].came,
                    manual: false,
                    still: false,
                    lossy: false,
                    peer_ready: true,
                    paused: false,
                    peer: other.failed.clone().map_or(takes, MoveBackAnswer::CouldNot),
                };
                if !starts[at] && way.obstacle().is_none() {
                    (at, arrived, returns) = (1 - at, true, returns + 1);
                }
            }
            assert_eq!(returns, u8::from(!starts[1]), "{starts:?}");
            assert_eq!(at, usize::from(starts[1]), "{starts:?}");
            let both = trials.iter().all(|trial| trial.failed.is_some());
            assert_eq!(both, starts == [false, false], "both reasons are kept");
        }
    }
}
