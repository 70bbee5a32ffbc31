//! Runs a meter against a model of the first path to a node. Any further path is perfect.

use replicator::types::{Instant, NodeId};

use super::*;

const PROBE: Probe = Probe {
    is_echo: true,
    is_unanswered: false,
    is_busy: false,
    from: NodeId::B,
    to: NodeId::A,
    path: 1,
    return_path: None,
    cluster: 2,
    sent: Instant(3),
    epoch: 4,
    len: 1472,
    len_max: 8972,
    grade: Grade::Good,
};

/// A probe on the first path.
struct Packet {
    /// Since the start of the present [`Rig::run`].
    millis: u64,
    is_large: bool,
    /// A random number below 1000.
    dice: u64,
}

struct Rig {
    meter: Meter,
    now: Instant,
    random: u64,
    /// What the other node puts into its echoes.
    echo: Probe,
    under_way: Vec<(Instant, Probe)>,
    sent: usize,
    is_quiet: bool,
}

impl Rig {
    fn new(node: NodeId, paths: usize, seed: u64) -> Self {
        let mut rig = Self {
            meter: Meter::new(node, paths),
            now: Instant::ZERO,
            random: seed,
            echo: PROBE,
            under_way: Vec::new(),
            sent: 0,
            is_quiet: true,
        };
        assert_eq!(rig.run(60, healthy), Grade::Good);
        rig
    }

    /// `path` gives a probe's round trip in milliseconds, or loses it. Returns the worst grade of that time.
    fn run(&mut self, seconds: u64, path: impl Fn(Packet) -> Option<u64>) -> Grade {
        let mut worst = Grade::Good;
        for millis in (0..seconds * 1000).step_by(200) {
            let now = self.now.plus(Duration::from_millis(200));
            self.now = now;
            self.under_way.sort_by_key(|(at, _)| *at);
            for (at, echo) in self.under_way.extract_if(.., |(at, _)| *at <= now) {
                self.meter.note_echo(at, &echo);
            }
            if !self.meter.is_due(now) {
                continue;
            }
            for (index, len) in self.meter.begin_round(now, |_| 1472, || self.is_quiet) {
                self.sent += 1;
                self.random = self
                    .random
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                let packet = Packet {
                    millis,
                    is_large: len > Probe::SMALL_LEN,
                    dice: (self.random >> 33) % 1000,
                };
                let round_trip = if index == 0 { path(packet) } else { Some(1) };
                let echo = Probe {
                    path: u8::try_from(index).unwrap(),
                    len,
                    sent: now,
                    ..self.echo
                };
                self.under_way.extend(
                    round_trip.map(|millis| (now.plus(Duration::from_millis(millis)), echo)),
                );
            }
            worst = worst.max(self.meter.own_grade(0, now));
            assert_eq!(self.meter.own_grade(1, now), Grade::Good);
        }
        worst
    }

    fn quality(&self) -> Quality {
        self.meter.qualities(self.now)[0]
    }
}

fn healthy(packet: Packet) -> Option<u64> {
    losing(0)(packet)
}

fn losing(per_mille: u64) -> impl Fn(Packet) -> Option<u64> {
    move |packet| (packet.dice >= per_mille).then_some(1)
}

/// Both kinds of node, with and without a second path.
fn all_rigs() -> impl Iterator<Item = Rig> {
    let of_node = |node| [1, 2].map(|paths| Rig::new(node, paths, 7));
    [NodeId::B, NodeId::ARBITRATOR]
        .into_iter()
        .flat_map(of_node)
}

#[test]
fn random_loss_is_found_within_a_minute() {
    for (node, per_mille, seconds) in [
        (NodeId::B, 40, 60),
        (NodeId::B, 190, 15),
        (NodeId::B, 750, 30),
        (NodeId::ARBITRATOR, 100, 60),
        (NodeId::ARBITRATOR, 500, 30),
    ] {
        for seed in 0..20 {
            let grade = Rig::new(node, 1, seed).run(seconds, losing(per_mille));
            assert_eq!(grade, Grade::Bad, "{node:?} {per_mille} {seed}");
        }
    }
}

#[test]
fn the_loss_of_large_packets_is_named() {
    for mut rig in all_rigs() {
        rig.run(15, |packet| (!packet.is_large).then_some(1));
        assert!(
            matches!(rig.quality().defect, Some(Defect::LargeLoss(count)) if count.lost == count.sent)
        );
    }
}

#[test]
fn the_loss_of_a_few_large_packets_is_not_put_down_to_the_mtu() {
    let mut rig = Rig::new(NodeId::B, 2, 0);
    rig.run(60, |packet| {
        (!packet.is_large || packet.dice >= 150).then_some(1)
    });
    assert!(matches!(rig.quality().defect, Some(Defect::Loss(_))));
}

#[test]
fn flapping_is_found_within_a_minute() {
    for (down, up) in [
        (500, 2500),
        (1000, 1000),
        (2000, 8000),
        (5000, 5000),
        (10_000, 10_000),
    ] {
        for mut rig in all_rigs() {
            let grade = rig.run(60, |packet| {
                (packet.millis % (down + up) >= down).then_some(1)
            });
            assert_eq!(grade, Grade::Bad, "{down} {up}");
        }
    }
}

#[test]
fn flapping_is_found_although_the_kernel_delivers_everything_late() {
    let held = |packet: Packet| Some(2000_u64.saturating_sub(packet.millis % 5000) + 1);
    assert_eq!(Rig::new(NodeId::B, 2, 0).run(30, held), Grade::Bad);
}

#[test]
fn a_switch_that_drops_its_links_twice_is_no_defect() {
    for seconds in [1, 5, 30, 120] {
        for mut rig in all_rigs() {
            for _ in 0..2 {
                assert_eq!(
                    rig.run(seconds, |_| None).max(rig.run(10, healthy)),
                    Grade::Good
                );
            }
        }
    }
}

#[test]
fn a_path_is_down_only_beside_one_that_answers() {
    for paths in [1, 2] {
        let mut rig = Rig::new(NodeId::ARBITRATOR, paths, 0);
        rig.run(20, |_| None);
        assert_eq!(rig.quality().is_down, paths == 2);
        rig.run(5, healthy);
        assert!(!rig.quality().is_down);
    }
}

#[test]
fn restarts_and_stalls_of_the_other_daemon_are_no_defect() {
    let mut rig = Rig::new(NodeId::B, 1, 0);
    for _ in 0..6 {
        rig.run(3, |_| None);
        rig.echo.epoch += 1;
        assert_eq!(rig.run(5, healthy), Grade::Good);
        // Its socket holds the probes of two seconds.
        rig.run(20, |packet| {
            (packet.millis < 2000).then(|| 20_000 - packet.millis)
        });
        assert_eq!(rig.run(5, healthy), Grade::Good);
    }
}

#[test]
fn a_full_queue_excuses_only_moderate_loss_of_a_busy_host() {
    for (is_quiet, per_mille, grade) in [
        (false, 50, Grade::Good),
        (false, 300, Grade::Bad),
        (true, 50, Grade::Bad),
    ] {
        let congested = |packet: Packet| (packet.dice >= per_mille).then_some(12);
        let mut rig = Rig {
            is_quiet,
            ..Rig::new(NodeId::B, 2, 0)
        };
        assert_eq!(rig.run(1800, congested), grade);
    }
}

#[test]
fn only_a_long_and_lasting_delay_of_a_quiet_host_is_a_defect() {
    for (is_quiet, millis, seconds, is_slow) in [
        (true, 50, 25, true),
        (false, 50, 600, false),
        (true, 15, 600, false),
        (true, 50, 15, false),
    ] {
        let mut rig = Rig {
            is_quiet,
            ..Rig::new(NodeId::B, 2, 0)
        };
        rig.run(seconds, |_| Some(millis));
        let [round_trip, usual] = [millis, 1].map(Duration::from_millis);
        assert_eq!(
            rig.quality().defect,
            is_slow.then_some(Defect::Slow { round_trip, usual })
        );
    }
    let mut rig = Rig::new(NodeId::B, 1, 0);
    rig.run(40, |packet| Some(40_000 - packet.millis));
    assert_eq!(rig.run(5, healthy), Grade::Good, "one stall of the peer");
}

#[test]
fn a_download_of_the_other_host_excuses_delay_and_some_loss() {
    let mut rig = Rig::new(NodeId::B, 2, 0);
    rig.echo.is_busy = true;
    assert_eq!(Probe::decode(&rig.echo.encode()), Ok(rig.echo));
    let full_queue = |packet: Packet| (packet.dice >= 30).then_some(40);
    assert_eq!(rig.run(600, full_queue), Grade::Good);
    rig.echo.is_busy = false;
    assert_eq!(rig.run(60, full_queue), Grade::Bad);
}

#[test]
fn rare_losses_and_one_short_burst_are_no_defect() {
    for mut rig in all_rigs() {
        assert_eq!(
            rig.run(3, losing(400)).max(rig.run(60, healthy)),
            Grade::Good
        );
        assert_eq!(rig.run(1800, losing(1)), Grade::Good);
    }
}

#[test]
fn a_repaired_path_is_cleared_after_a_minute_and_trusted_after_three() {
    let mut rig = Rig::new(NodeId::B, 2, 0);
    rig.run(30, losing(200));
    for (seconds, grade) in [
        (50, Grade::Bad),
        (15, Grade::Recovering),
        (105, Grade::Recovering),
        (15, Grade::Good),
    ] {
        rig.run(seconds, healthy);
        assert_eq!(rig.quality().grade, grade);
    }
}

#[test]
fn the_time_in_which_a_bad_path_is_unplugged_earns_no_trust() {
    let mut rig = Rig::new(NodeId::B, 2, 0);
    rig.run(30, losing(200));
    rig.run(600, |_| None);
    rig.run(170, healthy);
    assert_eq!(rig.quality().grade, Grade::Recovering);
}

#[test]
fn the_peers_grade_counts_but_is_not_sent_back() {
    let mut rig = Rig::new(NodeId::B, 1, 0);
    rig.echo.grade = Grade::Bad;
    assert_eq!(
        (rig.run(2, healthy), rig.quality().grade),
        (Grade::Good, Grade::Bad)
    );
}

#[test]
fn a_healthy_path_gets_few_probes_and_a_silent_node_no_large_ones() {
    assert!(Rig::new(NodeId::ARBITRATOR, 1, 0).sent <= 90);
    let mut rig = Rig::new(NodeId::B, 1, 0);
    assert!(rig.sent <= 300);
    rig.run(120, |packet| {
        assert!(!packet.is_large || packet.millis < 1200);
        None
    });
    assert_eq!(
        (rig.quality().grade, rig.quality().count.sent),
        (Grade::Good, 0)
    );
}

#[test]
fn a_probe_keeps_its_bytes() {
    let bytes = b"TBKP\x01\x01\0\x01\xff\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\xc0\x05\x0c\x23\0\0\0";
    assert_eq!(PROBE.encode(), bytes);
    for len in 0..=bytes.len() {
        assert_eq!(
            Probe::decode(&bytes[..len]).ok(),
            (len >= 38).then_some(PROBE)
        );
    }
    assert!(crate::controller::Header::decode(&bytes.repeat(2)).is_err());
}
