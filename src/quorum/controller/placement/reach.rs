//! Decides when guests should leave a host that has lost its connection to their network. For example, the uplink cable
//! of host A is pulled while replication still works: no failover happens, yet no client reaches A's guests. So both
//! hosts ping the addresses of `[quorum] ping`, such as the gateway, and compare their results.
//!
//! The module is pure, and sends no pings itself. A host is never judged alone: an address that neither host reaches
//! says nothing about either. The only consequence is a planned `move` to a peer that is in sync, never a takeover.

use core::net::IpAddr;
use core::time::Duration;

use replicator::types::Instant;

/// How often each address is pinged.
pub const ROUND: Duration = Duration::from_secs(1);

/// An address counts as unreachable after this many unanswered rounds in a row.
pub const LOST_AFTER: u32 = 5;

/// An unreachable address counts as reachable again after this many answers in a row.
pub(crate) const FOUND_AFTER: u32 = 3;

/// An address's state counts only after it has been stable for this long. When a gateway fails or returns, one host
/// notices it some rounds before the other, and until then would look like the better or the worse one.
pub(crate) const DOUBT: Duration = Duration::from_secs(10);

/// One address, as one host sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The address.
    pub address: IpAddr,
    /// Whether the address is reached.
    pub reached: bool,
    /// How long `reached` has had this value.
    pub steady: Duration,
    /// Whether it was ever reached since the daemon started. An address that never was is not lost: it is wrong, or a
    /// firewall blocks it.
    pub answered: bool,
}

/// One address, and what the pings of this host say about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    address: IpAddr,
    /// Whether it is reached, and since when; `None` until that is known.
    state: Option<(bool, Instant)>,
    answered: bool,
    /// The result that differs from `state`, and how many rounds in a row had it.
    streak: (bool, u32),
}

impl Target {
    /// An address about which nothing is known yet.
    pub fn new(address: IpAddr) -> Self {
        Self {
            address,
            state: None,
            answered: false,
            streak: (false, 0),
        }
    }

    /// The address.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Records whether the address answered in a round. Returns whether it became reached or unreached by that.
    pub fn note(&mut self, answered: bool, now: Instant) -> bool {
        if self.state.is_some_and(|(reached, _)| reached == answered) {
            self.streak = (answered, 0);
            return false;
        }
        let (streak_result, times) = self.streak;
        let times = if streak_result == answered {
            times + 1
        } else {
            1
        };
        self.streak = (answered, times);
        let enough = if answered { FOUND_AFTER } else { LOST_AFTER };
        if times < enough {
            return false;
        }
        self.state = Some((answered, now));
        self.answered |= answered;
        true
    }

    /// What is known about the address; `None` before that is certain.
    pub fn seen(&self, now: Instant) -> Option<Seen> {
        let (reached, since) = self.state?;
        Some(Seen {
            address: self.address,
            reached,
            steady: now.since(since),
            answered: self.answered,
        })
    }
}

/// Whether the address once answered this host, and has now been unreachable for at least [`DOUBT`].
pub fn lost(seen: &Seen) -> bool {
    !seen.reached && seen.answered && seen.steady >= DOUBT
}

/// Whether the peer reaches more than this host, and not just for a moment. Only addresses that both hosts report
/// are compared.
pub fn is_reason_to_leave(here: &[Seen], peer: &[Seen]) -> bool {
    let both = here
        .iter()
        .filter_map(|mine| Some((mine, entry_of(peer, mine)?)));
    // The comparison favours staying. This host counts every address that it has not certainly lost, while the peer
    // counts only those that it has reached for at least `DOUBT`.
    let [mut mine, mut theirs] = [0, 0];
    for (here, there) in both {
        mine += usize::from(!lost(here));
        theirs += usize::from(there.reached && there.steady >= DOUBT);
    }
    theirs > mine
}

/// Whether a failback to the peer is allowed. The peer must reach no fewer addresses than this host, and have done so
/// for `hold_down`: otherwise a resource that goes back there would soon return. An address that the peer does not
/// report counts as unreached by it.
pub fn may_go_back(here: &[Seen], peer: &[Seen], hold_down: Duration) -> bool {
    let steady = |seen: &Seen| seen.reached && seen.steady >= hold_down;
    let mine = here.iter().filter(|seen| seen.reached).count();
    let theirs = here
        .iter()
        .filter(|seen| entry_of(peer, seen).is_some_and(steady));
    theirs.count() >= mine
}

fn entry_of<'a>(peer: &'a [Seen], mine: &Seen) -> Option<&'a Seen> {
    peer.iter().find(|seen| seen.address == mine.address)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn address(nr: u8) -> IpAddr {
        IpAddr::from([192, 168, 1, nr])
    }

    fn seen(nr: u8, reached: bool, seconds: u64) -> Seen {
        Seen {
            address: address(nr),
            reached,
            steady: Duration::from_secs(seconds),
            answered: true,
        }
    }

    #[test]
    fn a_lost_answer_is_nothing_and_five_in_a_row_are_a_loss() {
        let mut target = Target::new(address(1));
        let mut second = 0;
        let mut rounds = |target: &mut Target, answers: &[bool]| {
            let mut news = 0;
            for answered in answers {
                second += 1;
                news += u32::from(target.note(*answered, Instant(second * SECOND)));
            }
            (
                news,
                target
                    .seen(Instant(second * SECOND))
                    .map(|seen| seen.reached),
            )
        };
        assert_eq!(rounds(&mut target, &[true; 2]), (0, None), "not known yet");
        assert_eq!(rounds(&mut target, &[true]), (1, Some(true)));
        let flaky = [false, false, false, false, true, false, false, false, false];
        assert_eq!(rounds(&mut target, &flaky), (0, Some(true)));
        assert_eq!(rounds(&mut target, &[false]), (1, Some(false)));
        assert_eq!(
            rounds(&mut target, &[true, true, false, true, true]),
            (0, Some(false))
        );
        assert_eq!(rounds(&mut target, &[true]), (1, Some(true)));
        assert_eq!(
            target
                .seen(Instant((second + 7) * SECOND))
                .unwrap()
                .steady
                .as_secs(),
            7
        );
    }

    #[test]
    fn one_never_heard_of_is_known_to_be_lost_after_as_long() {
        let mut target = Target::new(address(1));
        for round in 1..=u64::from(LOST_AFTER) {
            let news = target.note(false, Instant(round * SECOND));
            assert_eq!(news, round == u64::from(LOST_AFTER), "round {round}");
        }
        assert!(!target.seen(Instant(9 * SECOND)).unwrap().reached);
    }

    #[test]
    fn guests_leave_a_host_that_lost_what_the_other_reaches() {
        let lost = [seen(1, false, 11), seen(2, true, 500)];
        let well = [seen(1, true, 500), seen(2, true, 500)];
        assert!(is_reason_to_leave(&lost, &well));
        assert!(!is_reason_to_leave(&well, &lost));
    }

    #[test]
    fn a_gateway_that_died_moves_nobody() {
        let lost = [seen(1, false, 60)];
        assert!(!is_reason_to_leave(&lost, &lost));
        // The peer has not noticed yet.
        let young = [seen(1, false, 6)];
        assert!(!is_reason_to_leave(&young, &[seen(1, true, 500)]));
        // It is back, and the peer saw that first.
        let back = [seen(1, true, 1)];
        assert!(!is_reason_to_leave(&lost, &back));
        assert!(is_reason_to_leave(&lost, &[seen(1, true, 10)]));
        // One each: neither is better.
        let [one, other] = [
            [seen(1, false, 60), seen(2, true, 60)],
            [seen(1, true, 60), seen(2, false, 60)],
        ];
        assert!(!is_reason_to_leave(&one, &other));
        assert!(!is_reason_to_leave(&other, &one));
    }

    #[test]
    fn an_address_that_never_answered_here_was_not_lost() {
        let never = Seen {
            answered: false,
            ..seen(1, false, 600)
        };
        assert!(!is_reason_to_leave(&[never], &[seen(1, true, 600)]));
        let mut target = Target::new(address(1));
        let mut note = |answers: &[bool]| {
            for answered in answers {
                target.note(*answered, Instant(SECOND));
            }
            target.seen(Instant(SECOND)).unwrap().answered
        };
        assert!(!note(&[false; 5]));
        assert!(note(&[true; 3]));
        assert!(note(&[false; 5]), "and now it is lost");
    }

    #[test]
    fn what_only_one_of_them_pings_moves_nobody_and_holds_what_would_go_back() {
        let lost = [seen(1, false, 60)];
        assert!(!is_reason_to_leave(&lost, &[]));
        assert!(!is_reason_to_leave(&lost, &[seen(2, true, 60)]));
        assert!(!may_go_back(&[seen(1, true, 60)], &[], Duration::ZERO));
        assert!(may_go_back(&[], &[seen(1, false, 60)], Duration::ZERO));
    }

    #[test]
    fn nothing_goes_back_to_a_host_whose_network_came_back_a_moment_ago() {
        let hold_down = Duration::from_secs(600);
        let here = [seen(1, true, 5000)];
        assert!(!may_go_back(&here, &[seen(1, false, 5000)], hold_down));
        assert!(!may_go_back(&here, &[seen(1, true, 599)], hold_down));
        assert!(may_go_back(&here, &[seen(1, true, 600)], hold_down));
        // No host reaches it, so it is no reason to stay away from the preferred node.
        let nobody = [seen(1, false, 5000)];
        assert!(may_go_back(&nobody, &nobody, hold_down));
    }

    /// Whatever each host reaches, a resource that left for a better network does not go back before both are equal,
    /// so it does not move to and fro.
    #[test]
    fn no_state_asks_for_both_directions_at_once() {
        let all = |seconds: u64| {
            (0..4_u8).map(move |bits| [0, 1].map(|nr| seen(nr, bits >> nr & 1 == 1, seconds)))
        };
        for seconds in [0, 11, 900] {
            for (here, peer) in
                all(seconds).flat_map(|here| all(seconds).map(move |peer| (here, peer)))
            {
                let leaves = is_reason_to_leave(&here, &peer);
                assert!(
                    !(leaves && is_reason_to_leave(&peer, &here)),
                    "{here:?} {peer:?}"
                );
                let comes_back = may_go_back(&peer, &here, Duration::ZERO);
                assert!(!(leaves && comes_back), "{here:?} {peer:?}");
            }
        }
    }
}
