//! Unit tests of failback: when a resource moves back to its preferred node, and why it stays. Each test gives a
//! `Placement` a configured policy (`PlacementPolicy`), the resource's state (`Facts`) and made-up clock values, and checks the
//! decision.

use proptest::prelude::*;
use replicator::types::Window;

use super::*;

const RES: ResourceId = ResourceId(7);
/// 2026-11-21, a Saturday, 02:00:00 UTC.
const SATURDAY_AT_TWO: u64 = 1_795_226_400;

fn at(seconds: u64) -> Clocks {
    Clocks {
        now: Instant::ZERO.plus(Duration::from_secs(1_000_000 + seconds)),
        unix_seconds: SATURDAY_AT_TWO + seconds,
    }
}

fn policy() -> PlacementPolicy {
    PlacementPolicy {
        prefer: Some(NodeId::A),
        failback: Failback::WhenSynced,
        hold_down: Duration::from_secs(600),
        priority: 10,
        manual: false,
    }
}

/// The peer has been ready for long enough.
fn ready() -> Facts {
    Facts {
        serves: true,
        by_hand: false,
        maintenance: false,
        lossy: false,
        peer_ready_since: Some(at(0).now),
        blocker: None,
        busy: None,
        guest_idle: false,
    }
}

fn state(
    placement: &Placement,
    policy: &PlacementPolicy,
    facts: &Facts,
    clocks: Clocks,
) -> PlacementState {
    placement.state(NodeId::B, RES, policy, facts, clocks)
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn it_goes_back_once_the_preferred_node_was_well_for_the_hold_down() {
    let placement = Placement::default();
    let early = state(&placement, &policy(), &ready(), at(350));
    let left = seconds(250);
    assert_eq!(early, PlacementState::Stays(Stay::HoldDown { left }));
    assert_eq!(
        state(&placement, &policy(), &ready(), at(600)),
        PlacementState::Due
    );
    let lost = Facts {
        peer_ready_since: None,
        ..ready()
    };
    let stays = state(&placement, &policy(), &lost, at(900));
    assert_eq!(stays, PlacementState::Stays(Stay::PeerNotWell));
}

#[test]
fn where_it_is_and_where_it_is_preferred_decide_whether_there_is_anything_to_do() {
    let placement = Placement::default();
    let of = |prefer, serves, node| {
        let (policy, facts) = (
            PlacementPolicy { prefer, ..policy() },
            Facts { serves, ..ready() },
        );
        placement.state(node, RES, &policy, &facts, at(900))
    };
    assert_eq!(of(None, true, NodeId::B), PlacementState::NoPreference);
    assert_eq!(of(Some(NodeId::B), true, NodeId::B), PlacementState::Home);
    assert_eq!(
        of(Some(NodeId::B), false, NodeId::B),
        PlacementState::NotHere
    );
    assert_eq!(
        of(Some(NodeId::A), false, NodeId::B),
        PlacementState::NotHere
    );
    assert_eq!(of(Some(NodeId::A), true, NodeId::B), PlacementState::Due);
}

#[test]
fn a_window_is_waited_for() {
    let window = Window::new(1 << 5, 120, 60).unwrap();
    let policy = PlacementPolicy {
        failback: Failback::Window(window),
        ..policy()
    };
    let placement = Placement::default();
    assert_eq!(
        state(&placement, &policy, &ready(), at(3599)),
        PlacementState::Due
    );
    let left = seconds(6 * 24 * 3600 + 23 * 3600);
    let shut = state(&placement, &policy, &ready(), at(3600));
    assert_eq!(shut, PlacementState::Stays(Stay::Window { left }));
}

#[test]
fn after_three_failbacks_in_a_day_it_stays_until_the_first_is_a_day_old() {
    let mut placement = Placement::default();
    let day = FLAP_WINDOW.as_secs();
    for hour in [1, 5, 9] {
        let clocks = at(hour * 3600);
        assert_eq!(
            state(&placement, &policy(), &ready(), clocks),
            PlacementState::Due
        );
        placement.begin(RES, clocks);
        placement.end(RES, Ended::Home, clocks);
    }
    let left = seconds(day - 9 * 3600);
    let limited = state(&placement, &policy(), &ready(), at(10 * 3600));
    assert_eq!(limited, PlacementState::Stays(Stay::FlapLimit { left }));
    let later = at(day + 3600);
    assert_eq!(
        state(&placement, &policy(), &ready(), later),
        PlacementState::Due
    );
    // Failbacks of an earlier process count, too.
    let mut next_life = Placement::default();
    for went in placement.went(RES) {
        next_life.remember(RES, *went);
    }
    assert_eq!(
        state(&next_life, &policy(), &ready(), at(10 * 3600)),
        limited
    );
}

#[test]
fn one_that_is_refused_before_it_begins_is_tried_again_later_and_later() {
    let mut placement = Placement::default();
    let mut now = 1_000;
    let mut pauses = Vec::new();
    for _ in 0..12 {
        placement.end(RES, Ended::Failed, at(now));
        let stays = state(&placement, &policy(), &ready(), at(now));
        let PlacementState::Stays(Stay::BackOff { left }) = stays else {
            panic!("{stays:?}");
        };
        pauses.push(left);
        now += left.as_secs();
        assert_eq!(
            state(&placement, &policy(), &ready(), at(now)),
            PlacementState::Due
        );
    }
    assert_eq!(pauses[0], BACK_OFF_MIN);
    assert!(
        pauses
            .windows(2)
            .all(|pair| pair[1] == (pair[0] * 2).min(BACK_OFF_MAX))
    );
    assert_eq!(pauses.last(), Some(&BACK_OFF_MAX));
    // None of them began.
    assert!(placement.went(RES).is_empty());
}

#[test]
fn a_host_that_fails_whenever_it_becomes_primary_is_not_given_it_again_and_again() {
    let mut placement = Placement::default();
    let mut now = 1_000;
    for _ in 0..FAILBACKS_MAX {
        let due = state(&placement, &policy(), &ready(), at(now));
        assert_eq!(due, PlacementState::Due);
        placement.begin(RES, at(now));
        // This node stepped down, the peer did not report that it serves, and this node took over again.
        placement.end(RES, Ended::Failed, at(now));
        placement.note_gone(RES);
        let stays = state(&placement, &policy(), &ready(), at(now));
        let PlacementState::Stays(stay) = stays else {
            panic!("{stays:?}");
        };
        now += BACK_OFF_MAX.as_secs() / 4;
        assert!(matches!(stay.word(), "back-off" | "flap-limit"));
    }
    let stays = state(&placement, &policy(), &ready(), at(now));
    assert!(matches!(
        stays,
        PlacementState::Stays(Stay::FlapLimit { .. })
    ));
    // A failback that found nothing to do does not count.
    let mut idle = Placement::default();
    idle.begin(RES, at(now));
    idle.end(RES, Ended::Idle, at(now));
    assert!(idle.went(RES).is_empty());
}

#[test]
fn a_clock_that_was_ahead_blocks_for_a_day_at_most() {
    let mut placement = Placement::default();
    let year = 365 * FLAP_WINDOW.as_secs();
    for _ in 0..FAILBACKS_MAX {
        placement.remember(RES, at(year).unix_seconds);
    }
    placement.note_clock(at(1_000).unix_seconds);
    let stays = state(&placement, &policy(), &ready(), at(2_000));
    assert!(matches!(
        stays,
        PlacementState::Stays(Stay::FlapLimit { .. })
    ));
    let later = at(1_000 + FLAP_WINDOW.as_secs());
    placement.note_clock(later.unix_seconds);
    let due = state(&placement, &policy(), &ready(), later);
    assert_eq!(due, PlacementState::Due);
}

#[test]
fn a_new_wish_waits_for_its_whole_hold_down() {
    let mut placement = Placement::default();
    let never = PlacementPolicy {
        failback: Failback::Never,
        ..policy()
    };
    placement.set_policy(RES, &never, at(0).now);
    placement.set_policy(RES, &policy(), at(90_000).now);
    placement.set_policy(RES, &policy(), at(90_300).now);
    let left = seconds(300);
    let stays = state(&placement, &policy(), &ready(), at(90_300));
    assert_eq!(stays, PlacementState::Stays(Stay::HoldDown { left }));
    let due = state(&placement, &policy(), &ready(), at(90_600));
    assert_eq!(due, PlacementState::Due);
}

#[test]
fn a_guest_that_does_not_run_is_not_started_by_a_failback() {
    let facts = Facts {
        guest_idle: true,
        ..ready()
    };
    let stays = state(&Placement::default(), &policy(), &facts, at(900));
    assert_eq!(stays, PlacementState::Stays(Stay::GuestIdle));
}

#[test]
fn the_preferred_node_is_believed_for_a_while_and_asked_again_less_and_less() {
    for away in [
        Away::Standby,
        Away::Maintenance,
        Away::ByHand,
        Away::OtherPolicy,
        Away::Guest,
        Away::Network,
        Away::Unknown,
    ] {
        let mut placement = Placement::default();
        let mut now = 1_000;
        let mut pauses = Vec::new();
        for _ in 0..8 {
            placement.note_peer(RES, Some(away), at(now).now);
            let stays = state(&placement, &policy(), &ready(), at(now));
            assert_eq!(stays, PlacementState::Stays(Stay::PeerAway(away)));
            let until = (now..).find(|second| {
                state(&placement, &policy(), &ready(), at(*second)) == PlacementState::Due
            });
            pauses.push(until.unwrap() - now);
            now = until.unwrap();
        }
        assert_eq!(pauses, [3, 6, 12, 24, 48, 60, 60, 60]);
        placement.note_peer(RES, None, at(now).now);
        placement.note_peer(RES, Some(away), at(now + 1).now);
        let soon = state(&placement, &policy(), &ready(), at(now + 4));
        assert_eq!(soon, PlacementState::Due);
    }
}

#[test]
fn what_the_preferred_node_refuses_keeps_nothing_else_from_its_turn() {
    let mut placement = Placement::default();
    let ids: Vec<_> = (0..100).map(ResourceId).collect();
    let mut asked = std::collections::BTreeSet::new();
    for second in 1_000..1_400 {
        let due = ids.iter().filter(|id| {
            let policy = policy();
            let facts = ready();
            placement.state(NodeId::B, **id, &policy, &facts, at(second)) == PlacementState::Due
        });
        // Only the last one is not refused, and it has the lowest priority.
        let due: Vec<_> = due
            .map(|id| (*id, if id.0 == 99 { 1_000 } else { 10 }))
            .collect();
        if let Some(id) = placement.next(due.into_iter(), at(second).now) {
            asked.insert(id);
            let away = (id.0 != 99).then_some(Away::ByHand);
            placement.note_peer(id, away, at(second).now);
        }
    }
    assert_eq!(asked.len(), 100);
}

#[test]
fn they_go_one_after_the_other_the_lowest_priority_first() {
    let mut placement = Placement::default();
    let due = [(ResourceId(1), 10), (ResourceId(2), 1), (ResourceId(3), 1)];
    let next = |placement: &Placement, second| placement.next(due.into_iter(), at(second).now);
    assert_eq!(next(&placement, 0), Some(ResourceId(2)));
    placement.begin(ResourceId(2), at(0));
    assert_eq!(next(&placement, 0), None);
    placement.end(ResourceId(2), Ended::Failed, at(10));
    assert_eq!(next(&placement, 11), None);
    assert_eq!(next(&placement, 12), Some(ResourceId(2)));
    assert_eq!(placement.next([].into_iter(), at(12).now), None);
}

/// Compares all combinations of facts with a slow and obvious decision. Each reason given must be one that holds.
#[test]
fn it_is_due_exactly_when_nothing_speaks_against_it() {
    let now = at(10_000);
    let shut = Window::new(1, 0, 1).unwrap();
    let open = Window::new(Window::DAILY, 0, Window::DAY_MINUTES).unwrap();
    let failbacks = [
        Failback::Never,
        Failback::WhenSynced,
        Failback::Window(open),
        Failback::Window(shut),
    ];
    let well = [None, Some(now.now), Some(at(0).now)];
    let day = FLAP_WINDOW.as_secs();
    let recent = now.unix_seconds - 60;
    let went: [&[u64]; 5] = [
        &[],
        &[recent, recent],
        &[recent, recent, recent],
        &[now.unix_seconds - day, recent, recent],
        &[
            now.unix_seconds + 99,
            now.unix_seconds + 99,
            now.unix_seconds + 99,
        ],
    ];
    let retry = [None, Some(now.now), Some(now.now.plus(seconds(1)))];
    let refused = |why, at, times| Some(FailbackRefusals { why, at, times });
    let refusals = [
        None,
        refused(Away::Standby, now.now, 1),
        refused(Away::ByHand, at(9_000).now, 9),
        refused(Away::Maintenance, at(9_990).now, 3),
    ];
    let (mut seen, mut due_seen) = (0, 0);
    for bits in 0..64_u32 {
        let bit = |nr: u32| bits >> nr & 1 == 1;
        for failback in failbacks {
            for peer_ready_since in well {
                for went in went {
                    for retry_at in retry {
                        for refusal in refusals {
                            let policy = PlacementPolicy {
                                failback,
                                manual: bit(0),
                                ..policy()
                            };
                            let facts = Facts {
                                by_hand: bit(1),
                                maintenance: bit(2),
                                lossy: bit(3),
                                peer_ready_since,
                                blocker: bit(4).then_some(Blocker::Undecided),
                                busy: bit(5).then_some(Busy::Verify),
                                ..ready()
                            };
                            let history = History {
                                went: went.to_vec(),
                                retry_at,
                                refusal,
                                ..History::default()
                            };
                            let mut placement = Placement::default();
                            placement.histories.insert(RES, history);
                            let found = state(&placement, &policy, &facts, now);
                            let against =
                                speaks_against(&policy, &facts, went, retry_at, refusal, now);
                            seen += 1;
                            match found {
                                PlacementState::Due => {
                                    due_seen += 1;
                                    assert!(against.is_empty(), "{against:?}");
                                }
                                PlacementState::Stays(stay) => {
                                    assert!(against.contains(&stay.word()), "{stay:?} {against:?}");
                                }
                                other => panic!("{other:?}"),
                            }
                        }
                    }
                }
            }
        }
    }
    assert_eq!(seen, 64 * 4 * 3 * 5 * 3 * 4);
    assert!(due_seen > 0);
}

fn speaks_against(
    policy: &PlacementPolicy,
    facts: &Facts,
    went: &[u64],
    retry_at: Option<Instant>,
    refusal: Option<FailbackRefusals>,
    clocks: Clocks,
) -> Vec<&'static str> {
    let mut against = Vec::new();
    let mut add = |speaks: bool, word| against.extend(speaks.then_some(word));
    add(policy.failback == Failback::Never, "never");
    add(policy.manual, "manual");
    add(facts.by_hand, "by-hand");
    add(facts.maintenance, "maintenance");
    add(facts.lossy, "lossy");
    add(facts.peer_ready_since.is_none(), "not-ready");
    let waited = facts.peer_ready_since.map(|since| clocks.now.since(since));
    add(waited.is_some_and(|it| it < policy.hold_down), "hold-down");
    let shut = matches!(policy.failback, Failback::Window(window)
        if window.opens_in(clocks.unix_seconds) > Duration::ZERO);
    add(shut, "window");
    let counted = went.iter().filter(|went| {
        let age = clocks.unix_seconds.saturating_sub(**went);
        seconds(age) < FLAP_WINDOW
    });
    add(counted.count() >= FAILBACKS_MAX, "flap-limit");
    add(retry_at.is_some_and(|it| it > clocks.now), "back-off");
    if let Some(it) = refusal {
        let counts = [3, 6, 12, 24, 48, 60, 60, 60, 60][it.times as usize - 1];
        let fresh = clocks.now.since(it.at) < seconds(counts);
        add(fresh, Stay::PeerAway(it.why).word());
    }
    add(facts.blocker.is_some(), "blocked");
    add(facts.busy.is_some(), "busy");
    against
}

proptest! {
    /// For any order of events: at most three failbacks of a resource begin in a day, never two at once, and none
    /// before the hold-down. Once the preferred host stays well, nothing fails any more and the limit is not
    /// reached, the resource gets there.
    #[test]
    fn no_ping_pong_and_home_in_the_end(
        steps in prop::collection::vec((0..2_usize, 0..4_u8, 1..4_000_u64), 1..300),
    ) {
        let ids = [ResourceId(1), ResourceId(2)];
        let policy = policy();
        let mut placement = Placement::default();
        let mut well = [None, None];
        let mut here = [true, true];
        let mut went: [Vec<u64>; 2] = Default::default();
        let mut now = 0;
        let facts = |well: Option<u64>, serves| Facts {
            serves,
            peer_ready_since: well.map(|second| at(second).now),
            ..ready()
        };
        let one_turn = |placement: &mut Placement, well: &[Option<u64>; 2], here: &mut [bool; 2],
                            went: &mut [Vec<u64>; 2], now: u64, works: bool| {
            let due = (0..2).filter(|nr| {
                let facts = facts(well[*nr], here[*nr]);
                placement.state(NodeId::B, ids[*nr], &policy, &facts, at(now)) == PlacementState::Due
            });
            let due: Vec<_> = due.map(|nr| (ids[nr], 10)).collect();
            let Some(id) = placement.next(due.into_iter(), at(now).now) else { return };
            let nr = usize::from(id == ids[1]);
            assert!(well[nr].is_some_and(|since| now - since >= 600), "before the hold-down");
            placement.begin(id, at(now));
            assert_eq!(placement.next([(ids[1 - nr], 0)].into_iter(), at(now).now), None);
            let ended = if works { Ended::Home } else { Ended::Failed };
            placement.end(id, ended, at(now));
            went[nr].push(now);
            here[nr] = !works;
            // After a failed move the resource may have left all the same, and was taken over again.
            placement.note_gone(id);
        };
        for (nr, what, pause) in steps {
            match what {
                // Its host fails: it is served here.
                0 => (well[nr], here[nr]) = (None, true),
                1 => well[nr] = Some(well[nr].unwrap_or(now)),
                _ => one_turn(&mut placement, &well, &mut here, &mut went, now, what == 2),
            }
            now += pause;
        }
        well = [Some(now), Some(now)];
        let limited = |went: &Vec<u64>, now: u64| {
            went.iter().filter(|it| now - **it < FLAP_WINDOW.as_secs()).count() >= FAILBACKS_MAX
        };
        let end = now + 2 * BACK_OFF_MAX.as_secs();
        while now < end {
            one_turn(&mut placement, &well, &mut here, &mut went, now, true);
            now += 300;
        }
        for nr in 0..2 {
            let times = &went[nr];
            for window in times.windows(FAILBACKS_MAX + 1) {
                prop_assert!(window[FAILBACKS_MAX] - window[0] >= FLAP_WINDOW.as_secs());
            }
            prop_assert!(!here[nr] || limited(times, now - 600), "left behind: {times:?}");
        }
    }
}

#[test]
fn a_resource_leaves_a_host_without_its_network_unless_people_or_the_data_say_otherwise() {
    let mut placement = Placement::default();
    let leaves = |placement: &Placement, policy: &PlacementPolicy, facts: &Facts| {
        placement.may_leave(RES, policy, facts, at(10))
    };
    assert!(leaves(&placement, &policy(), &ready()));
    let chosen = Facts {
        by_hand: true,
        busy: Some(Busy::Verify),
        ..ready()
    };
    assert!(leaves(&placement, &policy(), &chosen), "nobody reaches it");
    // Scenario: everything was being copied to a new disk of this host, for hours. Its guests already used the peer's.
    let copies = Facts {
        busy: Some(Busy::Resync),
        ..ready()
    };
    assert!(leaves(&placement, &policy(), &copies));
    let manual = PlacementPolicy {
        manual: true,
        ..policy()
    };
    assert!(!leaves(&placement, &manual, &ready()));
    let blocker = Some(Blocker::NotUp);
    let stays: [fn(&mut Facts); 9] = [
        |it| it.serves = false,
        |it| it.maintenance = true,
        |it| it.lossy = true,
        |it| it.guest_idle = true,
        |it| it.peer_ready_since = None,
        |it| it.peer_ready_since = Some(at(5).now),
        |it| it.busy = Some(Busy::Held),
        |it| it.busy = Some(Busy::Uncompared),
        |it| it.busy = Some(Busy::Differs),
    ];
    for change in stays {
        let mut facts = ready();
        change(&mut facts);
        assert!(!leaves(&placement, &policy(), &facts), "{facts:?}");
    }
    let blocked = Facts { blocker, ..ready() };
    assert!(!leaves(&placement, &policy(), &blocked));
    // The resource tried to leave, and the peer did not take it over.
    placement.end(RES, Ended::Failed, at(5));
    assert!(!leaves(&placement, &policy(), &ready()));
    assert!(placement.may_leave(RES, &policy(), &ready(), at(65)));
    // Two bad hosts do not pass a resource to and fro for ever.
    for second in [70, 80, 90] {
        assert!(placement.may_leave(RES, &policy(), &ready(), at(second)));
        placement.begin(RES, at(second));
        placement.end(RES, Ended::Home, at(second));
    }
    assert!(!placement.may_leave(RES, &policy(), &ready(), at(100)));
}

/// Scenario: a host with a hundred guests lost its LAN, and the last of them was reached again after more than an hour.
#[test]
fn resources_leave_a_host_without_its_network_without_a_pause() {
    let mut placement = Placement::default();
    placement.begin(ResourceId(8), at(20));
    placement.end(ResourceId(8), Ended::Home, at(20));
    assert!(placement.may_leave(RES, &policy(), &ready(), at(20)));
    assert!(!placement.may_return(RES, &policy(), &ready(), at(20).now));
    assert!(placement.may_return(RES, &policy(), &ready(), at(22).now));
}

/// Scenario: a failback asks a guest to shut down and waits a minute, but the guest takes two. The failback goes on
/// once the guest is off, and counts once.
#[test]
fn a_move_goes_on_when_its_guest_went_late_and_counts_once() {
    let mut placement = Placement::default();
    let state = |placement: &Placement, second| state(placement, &policy(), &ready(), at(second));
    for (round, second) in [10_000, 20_000, 30_000].into_iter().enumerate() {
        assert_eq!(state(&placement, second), PlacementState::Due);
        placement.end(RES, Ended::Asked { counts: true }, at(second));
        assert_eq!(placement.went(RES).len(), round + 1);
        let waits = state(&placement, second + 30);
        assert!(matches!(waits, PlacementState::Stays(_)), "{waits:?}");
        placement.note_late(RES, true, at(second + 30).now);
        assert_eq!(state(&placement, second + 30), PlacementState::Due);
        assert!(!placement.begin(RES, at(second + 31)));
        placement.end(RES, Ended::Home, at(second + 32));
        placement.note_late(RES, false, at(second + 32).now);
    }
    // After three requests in a day the guest is left alone.
    let waits = state(&placement, 40_000);
    assert!(
        matches!(waits, PlacementState::Stays(Stay::FlapLimit { .. })),
        "{waits:?}"
    );
    // If its administrator shuts the guest down, no failback had asked it to.
    placement.note_late(RES, true, at(40_000).now);
    assert_eq!(state(&placement, 40_000), waits);
}

/// Scenario: two guests take longer to shut down than is waited for. The first one was off while the second one was
/// asked, and was started again before its resource could move.
#[test]
fn whose_guest_went_late_is_moved_before_another_one_is_asked() {
    let mut placement = Placement::default();
    placement.end(RES, Ended::Asked { counts: true }, at(60));
    let next = |placement: &Placement| {
        let due = [(ResourceId(8), 1), (RES, 9)];
        placement.next(due.into_iter(), at(90).now)
    };
    assert_eq!(next(&placement), Some(ResourceId(8)));
    placement.note_late(RES, true, at(90).now);
    assert_eq!(next(&placement), Some(RES));
    // That was yesterday. Today the guest was shut down by somebody else.
    placement.note_late(RES, true, at(86_400).now);
    assert_eq!(next(&placement), Some(ResourceId(8)));
}

/// Scenario: a bad cable lost and found the network all day, and in the evening it was lost for good. Nobody reached
/// the guest for six hours.
#[test]
fn a_guest_that_nobody_reaches_is_soon_asked_again_however_often_it_was() {
    let mut placement = Placement::default();
    let mut now = 1_000;
    for _ in 0..12 {
        placement.end(RES, Ended::Asked { counts: false }, at(now));
        let stays = state(&placement, &policy(), &ready(), at(now));
        let PlacementState::Stays(Stay::BackOff { left }) = stays else {
            panic!("{stays:?}");
        };
        assert!(left <= NETWORK_LOSS_BACK_OFF_MAX, "{left:?}");
        now += left.as_secs();
    }
}

/// A host that lost its network asks a guest as often as it takes; only the move that follows counts.
#[test]
fn an_ask_that_does_not_count_is_counted_when_its_resource_leaves() {
    let mut placement = Placement::default();
    placement.end(RES, Ended::Asked { counts: false }, at(60));
    assert_eq!(placement.went(RES).len(), 0);
    placement.note_late(RES, true, at(90).now);
    assert!(placement.begin(RES, at(91)));
    assert_eq!(placement.went(RES).len(), 1);
    // The move that follows was not counted itself, so when it finds nothing to do no count is taken back.
    placement.end(RES, Ended::Asked { counts: true }, at(200));
    placement.note_late(RES, true, at(230).now);
    assert!(!placement.begin(RES, at(231)));
    placement.end(RES, Ended::Idle, at(232));
    assert_eq!(placement.went(RES).len(), 2);
}
