//! A few fixed trials in every run of the tests, with the programs that were built for these.

use std::time::Duration;

use replicator::types::ReplicationProtocol;
use testkit::cluster::{AtMark, Fault, Mark, Setup, TRUE_CLOCKS, Topology};
use testkit::fault_disk::Fault as DiskFault;
use testkit::network::{Loss, Net};
use testkit::relay::LinkFault;

use super::super::testing;
use super::figures::Figures;
use super::plan::Who::{Arbitrator, Peer, Serving};
use super::plan::{BadDisk, NAMED_MARKS, Plan, Scheduled, When, Who};
use super::trial::{self, Bench};
use crate::outcome::Outcome;

/// Longer than a takeover with the timing "fast".
const LENGTH: Duration = Duration::from_millis(1500);

/// How often a trial is made whose fault may miss what it aims at.
const TRIES_MAX: u32 = 6;

/// Under protocol C these faults come one after the other. The disks are those in memory, which are soon compared.
fn plan(whats: Vec<Fault<Who>>) -> Plan {
    let faults = (0..).zip(whats).map(|(nr, what)| Scheduled {
        when: When::After(Duration::from_millis(100) + LENGTH * nr),
        length: LENGTH,
        what,
    });
    Plan {
        faults: faults.collect(),
        in_resync: Vec::new(),
        resync_rate: None,
        protocol: ReplicationProtocol::C,
        tls: false,
        vhost_user: false,
        mark: None,
        clocks: TRUE_CLOCKS,
        volatile: true,
        bad_disk: None,
    }
}

/// Runs a trial, which must find nothing. `None` if it cannot run here.
fn passes(seed: u64, plan: &Plan, timing: &'static str) -> Option<(Figures, Outcome)> {
    let programs = testing::programs_for_hosts()?;
    let bench = Bench {
        setup: &Setup {
            programs: programs.clone(),
            topology: Topology::Hosts,
            timing,
            ..Setup::default()
        },
        checker: Some(&programs.join("sim")),
        // One is sure to come, but late on a busy machine.
        resync_within: 10 * LENGTH,
    };
    let mut figures = Figures::default();
    let outcome = trial::run(seed, plan, bench, &mut figures).unwrap();
    assert_eq!(outcome.found(), [""; 0], "see {:?}", outcome.dir);
    Some((figures, outcome))
}

#[test]
fn a_primary_that_hears_nobody_and_then_a_cut_backplane_lose_nothing() {
    let backplane = Loss {
        only_on: Some(Net::Backplane),
        percent: 100,
    };
    let plan = plan(vec![
        Fault::Links(LinkFault::Cut, vec![(Peer, Serving), (Arbitrator, Serving)]),
        Fault::Packets(backplane, vec![(Serving, Peer), (Peer, Serving)]),
    ]);
    if let Some((figures, _)) = passes(1, &plan, "fast") {
        assert!(figures.of("dropped_packets") > 0);
    }
}

#[test]
fn a_damaged_byte_and_a_kill_lose_nothing_and_a_fail_point_that_is_hit_is_named() {
    let mut plan = plan(vec![
        Fault::Links(LinkFault::Flip(5000), vec![(Serving, Peer)]),
        Fault::Kill(vec![Serving]),
    ]);
    let name = NAMED_MARKS[0];
    plan.mark = Some(AtMark::Die(Mark::Named(name)));
    // On a busy machine the node may be back before its peer has taken over, and then it is never outdated.
    for _ in 0..TRIES_MAX {
        let Some((_, outcome)) = passes(2, &plan, "fast") else {
            return;
        };
        if let Some(hit) = outcome.figures.iter().find(|text| text.starts_with("SIG")) {
            return assert_eq!(*hit, format!("SIGKILL where {name}"));
        }
        plan.faults[1].length += LENGTH;
    }
    panic!("no node came to the fail-point");
}

#[test]
fn a_power_cut_of_both_under_protocol_a_loses_nothing_that_was_flushed() {
    let mut plan = plan(vec![Fault::PowerCut(vec![Serving, Peer])]);
    plan.protocol = ReplicationProtocol::A;
    // Time for some flushes.
    plan.faults[0].when = When::After(LENGTH);
    passes(3, &plan, "fast");
}

/// Runs a trial until it has met what it aims at, which it may miss on a busy machine. Its last fault gets longer each
/// time.
fn passes_and_meets(seed: u64, mut plan: Plan, is_met: impl Fn(&Figures) -> bool) {
    for _ in 0..TRIES_MAX {
        if passes(seed, &plan, "fast").is_none_or(|(figures, _)| is_met(&figures)) {
            return;
        }
        plan.faults.last_mut().unwrap().length += LENGTH;
    }
    panic!("no trial met what it aims at");
}

#[test]
fn a_primary_that_was_stopped_answers_nothing_after_the_takeover() {
    passes_and_meets(5, plan(vec![Fault::Stop(Serving)]), |figures| {
        figures.of("probes") > 0
    });
}

#[test]
fn a_primary_that_was_stopped_answers_nothing_through_vhost_user_either() {
    let mut plan = plan(vec![Fault::Stop(Serving)]);
    plan.vhost_user = true;
    passes_and_meets(9, plan, |figures| figures.of("probes") > 0);
}

#[test]
fn a_killed_primary_under_protocol_b_loses_nothing() {
    let mut plan = plan(vec![Fault::Kill(vec![Serving])]);
    plan.protocol = ReplicationProtocol::B;
    passes_and_meets(6, plan, |figures| {
        assert_eq!(figures.of("missing_below_c"), 0);
        figures.of("surveys") > 0
    });
}

/// It goes on acknowledging writes that nobody else gets.
#[test]
fn a_primary_that_is_cut_off_under_protocol_a_leaves_a_prefix() {
    let links = [Peer, Arbitrator].map(|it| [(Serving, it), (it, Serving)]);
    let mut plan = plan(vec![Fault::Links(LinkFault::Cut, links.concat())]);
    plan.protocol = ReplicationProtocol::A;
    passes_and_meets(7, plan, |figures| figures.of("surveys") > 0);
}

#[test]
fn a_resync_whose_target_is_killed_goes_on_and_loses_nothing() {
    let mut plan = plan(vec![Fault::Kill(vec![Peer])]);
    plan.resync_rate = Some(8);
    plan.in_resync = vec![Scheduled {
        when: When::Resynced(1),
        length: Duration::from_millis(20),
        what: Fault::Kill(vec![Peer]),
    }];
    passes_and_meets(8, plan, |figures| figures.of("resyncs_hit") > 0);
}

/// With a faster timing a busy machine could make the bad disk the one that serves.
#[test]
fn verify_finds_exactly_the_blocks_that_a_disk_misdirected_under_load() {
    let mut plan = plan(Vec::new());
    plan.bad_disk = Some(BadDisk {
        fault: DiskFault::Misdirect(1 << 20),
        of: Peer,
        blocks: 1024,
    });
    if let Some((figures, _)) = passes(4, &plan, "relaxed") {
        assert!(figures.of("repaired_blocks") > 0);
    }
}
