use super::*;

#[test]
fn a_seed_is_a_plan_and_every_kind_of_fault_is_drawn() {
    let mut seen = [false; 27];
    let mut protocols = Vec::new();
    for seed in 0..300 {
        let plan = draw(seed);
        assert_eq!(plan, draw(seed));
        protocols.push((plan.protocol, plan.tls, plan.volatile));
        assert!(plan.faults.is_sorted_by_key(|fault| fault.when), "{plan}");
        for fault in plan.faults.iter().chain(&plan.in_resync) {
            assert!(fault.length <= Duration::from_millis(LENGTHS[1]), "{fault}");
            let kind = match &fault.what {
                Fault::Kill(nodes) if nodes.len() == 2 => 0,
                Fault::Kill(nodes) if nodes == &[Who::Arbitrator] => 1,
                Fault::Kill(_) if plan.in_resync.contains(fault) => 2,
                Fault::Kill(_) => 3,
                Fault::Stop(_) => 4,
                Fault::Links(LinkFault::Cut, links) => 4 + links.len().min(3),
                Fault::Links(LinkFault::Hold, _) => 8,
                Fault::Links(LinkFault::Delay(_) | LinkFault::Jitter(_), _) => 9,
                Fault::Links(LinkFault::Rate(_), _) => 10,
                Fault::Links(LinkFault::Flip(_), _) => 11,
                Fault::Links(LinkFault::End(_), _) => 12,
                Fault::Links(LinkFault::Replay, _) => 13,
                Fault::Disk(DiskFault::Freeze, _) => 14,
                Fault::Disk(_, _) => 15,
                Fault::PowerCut(nodes) if nodes == &[Who::Peer] => 16,
                Fault::PowerCut(nodes) => 16 + nodes.len(),
                Fault::Packets(loss, _) => match loss.only_on {
                    None => 20,
                    Some(Net::Backplane) => 21,
                    Some(Net::Lan) => 22,
                },
            };
            seen[kind] = true;
        }
        if let Some(bad) = plan.bad_disk {
            assert!(plan.volatile && plan.mark.is_none(), "{plan}");
            let kind = match (bad.fault, bad.of) {
                (DiskFault::Fail, Who::Serving) => 23,
                (DiskFault::Fail, Who::Peer) => 24,
                (DiskFault::Swallow, Who::Peer) => 25,
                (DiskFault::Misdirect(_), Who::Peer) => 26,
                _ => panic!("{plan}"),
            };
            seen[kind] = true;
        }
    }
    assert_eq!(seen, [true; 27]);
    for protocol in ReplicationProtocol::ALL {
        for (tls, volatile) in [(false, false), (false, true), (true, false), (true, true)] {
            let terms = (*protocol, tls, volatile);
            assert!(protocols.contains(&terms), "{terms:?}");
        }
    }
}

/// Most trials need nothing special of the machine, and the others need it for something.
#[test]
fn power_is_cut_exactly_where_disks_have_caches() {
    let mut volatile = 0;
    for seed in 0..300 {
        let plan = draw(seed);
        let all = || plan.faults.iter().chain(&plan.in_resync);
        let is_cut = all().any(|fault| matches!(fault.what, Fault::PowerCut(_)));
        assert_eq!(is_cut, plan.volatile, "{plan}");
        for fault in all().filter(|fault| matches!(fault.what, Fault::Disk(..))) {
            let longest = Duration::from_millis(DISK_FAULT_MAX);
            assert!(plan.volatile && fault.length <= longest, "{fault}");
        }
        volatile += u32::from(plan.volatile);
    }
    assert!((45..105).contains(&volatile), "{volatile}");
}

#[test]
fn in_every_trial_whoever_serves_is_gone_for_longer_than_a_takeover() {
    for seed in 0..300 {
        let plan = draw(seed);
        let is_long = |fault: &&Scheduled| fault.length >= Duration::from_millis(TAKEOVER);
        let takes_it_away = |fault: &Scheduled| match &fault.what {
            Fault::Kill(nodes) | Fault::PowerCut(nodes) => nodes.contains(&Who::Serving),
            Fault::Stop(node) => *node == Who::Serving,
            Fault::Disk(..) | Fault::Packets(..) => false,
            Fault::Links(fault, links) => {
                let to_it = links.iter().filter(|link| link.1 == Who::Serving);
                *fault == LinkFault::Cut && to_it.count() == 2
            }
        };
        assert!(
            plan.faults.iter().filter(is_long).any(takes_it_away),
            "{plan}"
        );
    }
}

/// A name that no branch has any more would be drawn, and never hit.
#[test]
fn each_named_mark_is_in_the_programs() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for name in NAMED_MARKS {
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rqF", &format!("\"{name}\""), "replicator/src", "src"]);
        assert!(
            grep.current_dir(&root).status().unwrap().success(),
            "{name}"
        );
    }
}
