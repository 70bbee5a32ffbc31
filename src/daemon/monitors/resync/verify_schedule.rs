//! Chooses the next replicas to compare by schedule (`[verify] schedule`).
//!
//! At the scheduled time a round begins on each node, over the resources that it serves then. They are compared one
//! after the other, the most important first, however long that takes, but none is begun more than a day later. If
//! the next round is due first, it begins with the resources that have missed their turn. A resource that moves before
//! its turn is compared on its new node. A verify that is interrupted is repeated a few times.
//!
//! Pure: the monitor in `mod.rs` collects the facts and gives the orders.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use replicator::types::{Instant, ResourceId};

use twinblk_host::config::Schedule;

/// A verify begins only after this long without any: the peer compares what it serves by the same schedule.
const QUIET_MIN: Duration = Duration::from_secs(3);

/// No verify begins later than this after the round was due, in seconds.
const ROUND_MAX: u64 = 24 * 60 * 60;

/// How often the verify of one resource is begun in a round.
const TRIES_MAX: u32 = 3;

/// The newest round.
#[derive(Clone, Debug, Default)]
pub(super) struct Rounds {
    /// When the round was due, in seconds since 1970-01-01 UTC.
    due: Option<u64>,
    /// When this node began it.
    began: Instant,
    /// Resources that are not compared yet, and how often their verify was begun.
    tries: BTreeMap<ResourceId, u32>,
    /// In how many rounds in a row a resource has not had its turn.
    missed: BTreeMap<ResourceId, u32>,
    /// Resources that this node served at the last check.
    served: BTreeSet<ResourceId>,
    /// Resources that the peer has verified since the round began: `true` while that verify is running or was cut
    /// short, and `false` once it has ended in order.
    verified_by_peer: BTreeMap<ResourceId, bool>,
    /// Since when no verify has been running, on this node or the peer.
    quiet_since: Option<Instant>,
}

/// The present state of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct VerifyCandidate {
    pub(super) id: ResourceId,
    /// The lowest value goes first.
    pub(super) priority: u32,
    /// This node is its Primary.
    pub(super) serves: bool,
    /// Both replicas are up to date and nothing else is going on.
    pub(super) ready: bool,
    /// Either node is comparing its replicas.
    pub(super) verifying: bool,
    /// The start of the last verify here, if it has compared everything or an operator has stopped it.
    pub(super) compared: Option<Instant>,
    /// Its replicas were only declared equal (`create-md --assume-clean`), and have never been compared.
    pub(super) assumed: bool,
}

impl Rounds {
    /// The resource to compare now, if any.
    pub(super) fn next(
        &mut self,
        schedule: &Schedule,
        (now, unix_seconds): (Instant, u64),
        all: &[VerifyCandidate],
    ) -> Option<ResourceId> {
        // A new round is due.
        if let Some(due) = schedule.due_at(unix_seconds)
            && self.due != Some(due)
        {
            self.due = Some(due);
            self.began = now;
            let untried = self.tries.iter().filter(|(_, tries)| **tries == 0);
            self.missed = untried.map(|(id, _)| (*id, self.missed(*id) + 1)).collect();
            let served = all.iter().filter(|one| one.serves);
            self.tries = served.map(|one| (one.id, 0)).collect();
            self.served = self.tries.keys().copied().collect();
            self.verified_by_peer.clear();
        }
        self.note_moved(all);
        if all.iter().any(|one| one.verifying) {
            self.quiet_since = None;
            return None;
        }
        let quiet_since = *self.quiet_since.get_or_insert(now);
        let late = self.due.is_none_or(|due| unix_seconds > due + ROUND_MAX);
        if late || now < quiet_since.plus(QUIET_MIN) {
            return None;
        }
        let began = self.began;
        for one in all {
            if !one.serves || one.compared.is_some_and(|at| at >= began) {
                self.tries.remove(&one.id);
            }
        }
        let ready = all
            .iter()
            .filter(|one| one.ready && self.tries.contains_key(&one.id));
        let next = ready
            .min_by_key(|one| (Reverse(self.missed(one.id)), one.priority))?
            .id;
        let tries = self.tries.entry(next).or_default();
        *tries += 1;
        if *tries >= TRIES_MAX {
            self.tries.remove(&next);
        }
        self.quiet_since = None;
        Some(next)
    }

    fn missed(&self, id: ResourceId) -> u32 {
        self.missed.get(&id).copied().unwrap_or(0)
    }

    /// Adds to the round the resources that have moved to this node, unless the peer has completed their verify in this
    /// round.
    fn note_moved(&mut self, all: &[VerifyCandidate]) {
        for one in all {
            if !one.serves {
                self.served.remove(&one.id);
                match self.verified_by_peer.get_mut(&one.id) {
                    // A verify also ends if its host dies. So its end counts as completion only if the replicas are
                    // ready.
                    Some(is_running) if one.verifying || one.ready => *is_running = one.verifying,
                    Some(_) => {}
                    None if one.verifying => drop(self.verified_by_peer.insert(one.id, true)),
                    None => {}
                }
            } else if self.served.insert(one.id)
                && self.verified_by_peer.get(&one.id) != Some(&false)
            {
                self.tries.entry(one.id).or_insert(0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-11-22, a Sunday, 03:00:00 UTC.
    const SUNDAY_AT_THREE: u64 = 1_795_316_400;

    fn sundays() -> Schedule {
        Schedule::new(1 << 6, 180).unwrap()
    }

    fn at(seconds: u64) -> (Instant, u64) {
        let now = Instant::ZERO.plus(Duration::from_secs(1000 + seconds));
        (now, SUNDAY_AT_THREE + seconds)
    }

    fn served(id: u64, priority: u32) -> VerifyCandidate {
        VerifyCandidate {
            id: ResourceId(id),
            priority,
            serves: true,
            ready: true,
            verifying: false,
            compared: None,
            assumed: false,
        }
    }

    /// Checks once a second from `from` on, until a verify begins or ten seconds are over.
    fn begins(rounds: &mut Rounds, all: &[VerifyCandidate], from: u64) -> Option<u64> {
        (from..from + 10).find_map(|second| Some(rounds.next(&sundays(), at(second), all)?.0))
    }

    #[test]
    fn each_served_resource_is_compared_once_the_most_important_first() {
        let mut rounds = Rounds::default();
        let mut all = [served(1, 10), served(2, 5), served(3, 10)];
        all[2].serves = false;
        for second in 0..10 {
            let before = at(0).0;
            let earlier = (before, SUNDAY_AT_THREE - 10 + second);
            assert_eq!(rounds.next(&sundays(), earlier, &all), None, "not yet");
        }
        assert_eq!(begins(&mut rounds, &all, 0), Some(2));
        all[1].verifying = true;
        assert_eq!(begins(&mut rounds, &all, 20), None, "one after the other");
        all[1].verifying = false;
        all[1].compared = Some(at(10).0);
        assert_eq!(begins(&mut rounds, &all, 7200), Some(1), "hours later");
        all[0].compared = Some(at(7210).0);
        // It moves here now; the node that served it at three has compared it.
        all[2].verifying = true;
        assert_eq!(begins(&mut rounds, &all, 7600), None);
        all[2].verifying = false;
        assert_eq!(begins(&mut rounds, &all, 7700), None);
        all[2].serves = true;
        assert_eq!(begins(&mut rounds, &all, 8000), None);
        let week = 7 * 24 * 3600;
        assert_eq!(begins(&mut rounds, &all, week), Some(2), "and every week");
    }

    #[test]
    fn what_moves_before_its_turn_is_compared_where_it_comes_to() {
        let mut rounds = Rounds::default();
        let mut all = [served(1, 1), served(2, 1)];
        all.iter_mut().for_each(|it| it.serves = false);
        assert_eq!(begins(&mut rounds, &all, 0), None);
        all[0].serves = true;
        assert_eq!(begins(&mut rounds, &all, 3600), Some(1));
        all[0].compared = Some(at(3700).0);
        // The peer dies in the middle of the other one.
        all[1].verifying = true;
        assert_eq!(begins(&mut rounds, &all, 4000), None);
        (all[1].verifying, all[1].ready) = (false, false);
        assert_eq!(begins(&mut rounds, &all, 4100), None);
        (all[1].serves, all[1].ready) = (true, true);
        assert_eq!(begins(&mut rounds, &all, 4200), Some(2));
    }

    #[test]
    fn rounds_that_are_too_short_for_all_resources_leave_none_out() {
        let hourly = twinblk_host::config::parse_schedule("hourly");
        let (hourly, mut rounds) = (hourly.unwrap().unwrap(), Rounds::default());
        let all = [served(1, 1), served(2, 2), served(3, 3)];
        let first_of_round = |hour: u64| {
            (0..10).find_map(|second| Some(rounds.next(&hourly, at(hour * 3600 + second), &all)?.0))
        };
        let compared = Vec::from_iter((0..6).filter_map(first_of_round));
        assert_eq!(compared, [1, 2, 3, 1, 2, 3]);
    }

    #[test]
    fn what_is_interrupted_is_begun_again_but_not_for_ever() {
        let mut rounds = Rounds::default();
        let all = [served(1, 1)];
        for nr in 0..TRIES_MAX {
            assert_eq!(begins(&mut rounds, &all, u64::from(nr) * 60), Some(1));
        }
        assert_eq!(begins(&mut rounds, &all, 600), None);
    }

    #[test]
    fn a_resource_that_is_not_ready_waits_a_day_at_most() {
        let mut rounds = Rounds::default();
        let mut all = [served(1, 1)];
        all[0].ready = false;
        assert_eq!(begins(&mut rounds, &all, 0), None);
        all[0].ready = true;
        assert_eq!(begins(&mut rounds.clone(), &all, ROUND_MAX - 20), Some(1));
        assert_eq!(begins(&mut rounds, &all, ROUND_MAX + 1), None);
    }
}
