//! Decides whether a resource goes back to the node that it came from, because its guest does not start here.
//!
//! This only says *when*: the resource is then moved as by `move`, with the same checks. [`Trial`] is what a node
//! remembers about a guest, also across restarts.
//!
//! Invariant: a resource does not go back and forth for ever. A node that could not start the guest says so
//! ([`PeerSays::CouldNot`]) until it could, or until people want the resource there again; nothing is given back to
//! such a node.

use core::time::Duration;

use super::machine::CRASH_WINDOW;

/// A guest that has run for this long has settled: one that is given up for its crashes never ran that long.
pub const SETTLED: Duration = CRASH_WINDOW;

/// What a node remembers about a guest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trial {
    /// The resource came from the other node, and its guest has not run here for [`SETTLED`] since.
    pub came: bool,
    /// Why the guest could not be started here, the last time that this was given up.
    pub failed: Option<String>,
    /// It ran here when the resource was last served here. If it was off, giving the resource back must not start it.
    pub ran: bool,
}

/// State of a guest on the node that serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// It may still start.
    Open,
    /// Somebody switched it off.
    Off,
    /// It runs.
    Runs {
        /// For [`SETTLED`] or longer, or what it has written since is only here.
        settled: bool,
    },
    /// It is not started any more, and why.
    GivenUp(String),
}

impl Trial {
    /// Whether the resource may go to the other node once its guest is given up here. A service may wherever it has
    /// run: what fails there is usually its host, while a guest that fails at home takes its trouble along.
    #[must_use]
    pub fn may_leave(&self, is_service: bool) -> bool {
        self.came || is_service
    }

    /// The new value after a check on the node that serves. `arrived`: since the last check, the resource has come
    /// from the other node.
    #[must_use]
    pub fn after(&self, arrived: bool, attempt: &Attempt) -> Self {
        let came = self.came || arrived;
        // A failure from before the resource came back says nothing about now.
        let failed = self.failed.clone().filter(|_| !arrived);
        let ran = self.ran && !arrived;
        match attempt {
            Attempt::Open => Self { came, failed, ran },
            Attempt::Off => Self {
                came,
                failed,
                ran: false,
            },
            Attempt::Runs { settled } => Self {
                came: came && !settled,
                failed: None,
                ran: true,
            },
            Attempt::GivenUp(why) => Self {
                came,
                failed: Some(why.clone()),
                ran: false,
            },
        }
    }
}

/// What the other node says about the guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerSays {
    /// Nothing yet.
    Nothing,
    /// It takes the resource, and would start the guest.
    Takes,
    /// It could not start it either, and why.
    CouldNot(String),
    /// It does not take the resource, for another reason.
    Declines(String),
}

/// Everything that decides whether a resource goes back, once its guest was given up here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WayBack {
    /// See [`Trial::came`].
    pub came: bool,
    /// People decide where the resource is.
    pub manual: bool,
    /// Maintenance is on here, or automation frozen.
    pub still: bool,
    /// Acknowledged writes may be missing: somebody should look first.
    pub lossy: bool,
    /// The other node is in sync, connected and ready to serve.
    pub peer_ready: bool,
    /// A move is under way, or it is too early for another one.
    pub paused: bool,
    /// What the other node says.
    pub peer: PeerSays,
}

/// Why a resource does not go back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Its guest has run here for [`SETTLED`] since it came, or it did not come from the other node: the failure has
    /// nothing to do with a move.
    AtHome,
    /// See [`WayBack::manual`].
    Manual,
    /// See [`WayBack::still`].
    Still,
    /// See [`WayBack::lossy`].
    Lossy,
    /// The other node could not start the guest either, and why.
    CouldNot(String),
    /// The other node does not take it, and why.
    Declined(String),
    /// The other node could not serve it.
    PeerNotReady,
    /// See [`WayBack::paused`].
    Paused,
    /// The other node has not said whether it takes it.
    Unasked,
}

impl WayBack {
    /// Why the resource does not go back; `None`: it goes back now. What only people can change comes first.
    #[must_use]
    pub fn obstacle(&self) -> Option<Obstacle> {
        let own = [
            (!self.came, Obstacle::AtHome),
            (self.manual, Obstacle::Manual),
            (self.still, Obstacle::Still),
            (self.lossy, Obstacle::Lossy),
        ];
        if let Some((_, obstacle)) = own.into_iter().find(|(holds, _)| *holds) {
            return Some(obstacle);
        }
        match &self.peer {
            PeerSays::CouldNot(why) => Some(Obstacle::CouldNot(why.clone())),
            PeerSays::Declines(why) => Some(Obstacle::Declined(why.clone())),
            _ if !self.peer_ready => Some(Obstacle::PeerNotReady),
            _ if self.paused => Some(Obstacle::Paused),
            PeerSays::Nothing => Some(Obstacle::Unasked),
            PeerSays::Takes => None,
        }
    }
}

impl Obstacle {
    /// Whether it passes without anybody doing something about it.
    #[must_use]
    pub fn passes(&self) -> bool {
        matches!(self, Self::PeerNotReady | Self::Paused | Self::Unasked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers() -> [PeerSays; 4] {
        let why = || "no bridge".to_owned();
        [
            PeerSays::Nothing,
            PeerSays::Takes,
            PeerSays::CouldNot(why()),
            PeerSays::Declines(why()),
        ]
    }

    fn every_way() -> impl Iterator<Item = WayBack> {
        (0..64_u8).flat_map(|bits| {
            peers().map(|peer| WayBack {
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

    /// Whether an obstacle exists, whatever else is in the way.
    fn holds(way: &WayBack, obstacle: &Obstacle) -> bool {
        match obstacle {
            Obstacle::AtHome => !way.came,
            Obstacle::Manual => way.manual,
            Obstacle::Still => way.still,
            Obstacle::Lossy => way.lossy,
            Obstacle::CouldNot(_) => matches!(way.peer, PeerSays::CouldNot(_)),
            Obstacle::Declined(_) => matches!(way.peer, PeerSays::Declines(_)),
            Obstacle::PeerNotReady => !way.peer_ready,
            Obstacle::Paused => way.paused,
            Obstacle::Unasked => way.peer == PeerSays::Nothing,
        }
    }

    #[test]
    fn of_all_states_one_alone_sends_it_back_and_what_is_named_is_so() {
        let why = || "no bridge".to_owned();
        let all = [
            Obstacle::AtHome,
            Obstacle::Manual,
            Obstacle::Still,
            Obstacle::Lossy,
            Obstacle::CouldNot(why()),
            Obstacle::Declined(why()),
            Obstacle::PeerNotReady,
            Obstacle::Paused,
            Obstacle::Unasked,
        ];
        let mut due = 0;
        for way in every_way() {
            let mut there = all.iter().filter(|it| holds(&way, it));
            match way.obstacle() {
                None => {
                    due += 1;
                    assert_eq!(there.next(), None, "{way:?}");
                }
                Some(named) => {
                    assert!(holds(&way, &named), "{way:?}: {named:?}");
                    // An obstacle that passes is named only if no lasting one exists.
                    let lasts = there.any(|it| !it.passes());
                    assert_eq!(named.passes(), !lasts, "{way:?}: {named:?}");
                }
            }
        }
        assert_eq!(due, 1);
    }

    #[test]
    fn what_is_remembered_ends_when_the_guest_ran_and_begins_anew_with_each_arrival() {
        let failed = |came, why: &str| Trial {
            came,
            failed: Some(why.to_owned()),
            ran: false,
        };
        let given_up = Attempt::GivenUp("new".to_owned());
        let (runs, settled) = (
            Attempt::Runs { settled: false },
            Attempt::Runs { settled: true },
        );
        let here = |came, ran| Trial {
            came,
            failed: None,
            ran,
        };
        let (came, ran) = (|it| here(it, false), |it| here(it, true));
        for (before, arrived, attempt, after) in [
            (came(false), false, &Attempt::Open, came(false)),
            (came(false), true, &Attempt::Open, came(true)),
            (failed(false, "old"), true, &Attempt::Open, came(true)),
            // The daemon was started again in the middle.
            (came(true), false, &Attempt::Open, came(true)),
            (came(true), false, &given_up, failed(true, "new")),
            // It ran here for weeks, so the failure has nothing to do with a move.
            (ran(false), false, &given_up, failed(false, "new")),
            // A guest that starts and dies at once has not settled.
            (came(true), false, &runs, ran(true)),
            (failed(true, "old"), false, &runs, ran(true)),
            (came(true), false, &settled, ran(false)),
            (came(false), true, &settled, ran(false)),
            // It is stopped to be moved, or somebody switched it off.
            (ran(false), false, &Attempt::Open, ran(false)),
            (ran(false), false, &Attempt::Off, came(false)),
            (ran(false), true, &Attempt::Open, came(true)),
        ] {
            let found = before.after(arrived, attempt);
            assert_eq!(found, after, "{before:?}, {arrived}, {attempt:?}");
        }
    }

    /// Story: a move, and then what both nodes do automatically. Each may restart at any moment, which forgets
    /// everything but the trials.
    #[test]
    fn it_is_given_back_once_and_ends_where_it_runs_if_it_can() {
        for starts in [[false, false], [false, true], [true, false], [true, true]] {
            let mut trials = [Trial::default(), Trial::default()];
            trials[0].ran = true;
            // It ran on the first, and was moved to the second by order.
            let (mut at, mut arrived, mut returns) = (1, true, 0);
            for _ in 0..10 {
                let why = format!("node {at} could not");
                let attempt = match starts[at] {
                    true => Attempt::Runs { settled: false },
                    false => Attempt::GivenUp(why),
                };
                trials[at] = trials[at].after(core::mem::take(&mut arrived), &attempt);
                let other = &trials[1 - at];
                let declines = || PeerSays::Declines("it was off there".to_owned());
                let takes = if other.ran {
                    PeerSays::Takes
                } else {
                    declines()
                };
                let way = WayBack {
                    came: trials[at].came,
                    manual: false,
                    still: false,
                    lossy: false,
                    peer_ready: true,
                    paused: false,
                    peer: other.failed.clone().map_or(takes, PeerSays::CouldNot),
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
