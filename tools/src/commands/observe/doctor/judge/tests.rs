//! Judges hosts that have one fault each.

use twinblk_api::{
    AddressReport, CertificateStatus, ConfigDigest, GuestReport, HOST_SCHEMA, LatencyStatus,
    LeasesStatus, Problem, StoreReport, VersionInfo, VotesReport, WatchdogStatus,
};

use super::*;
use crate::render::samples::{healthy, quorum_lost, resyncing};

const NOW: u64 = 1_795_291_451_000;

fn host(node: &str) -> HostReport {
    let address = |address: &str, interface: &str| AddressReport {
        address: address.to_owned(),
        interface: Some(interface.to_owned()),
        mtu: Some(9000),
    };
    HostReport {
        schema: HOST_SCHEMA.to_owned(),
        daemon: VersionInfo {
            program: "twinblkd".to_owned(),
            version: "1.2.3".to_owned(),
            node: node.to_owned(),
            started: 0.0,
            config: Some(ConfigDigest {
                cluster: "c".to_owned(),
                all: Some("a".to_owned()),
            }),
        },
        unix_millis: NOW,
        kernel: Some("6.1.0-18-amd64".to_owned()),
        clock_source: Some("tsc".to_owned()),
        io_uring_disabled: Some(0),
        state_dir: "/var/lib/twinblk".to_owned(),
        state_free_bytes: Some(5 << 30),
        addresses: vec![
            address("10.9.0.1:7790", "eth1"),
            address("192.168.1.1:7790", "eth0"),
        ],
        unflushed_disks: Vec::new(),
        store: Some(StoreReport {
            filesystem: "ext4".to_owned(),
            options: vec!["rw".to_owned(), "barrier=1".to_owned()],
            disks: vec!["sda".to_owned()],
            hasty_sync_seconds: None,
        }),
        thin_disks: Vec::new(),
        findings: Vec::new(),
        votes: Some(VotesReport {
            seconds: 0.02,
            seconds_max: 1.0,
        }),
        boot_id: Some(format!("boot of {node}")),
        cards: vec!["00:00:00:00:00:00".to_owned()],
        refused: Vec::new(),
        watchdog: None,
        memory_bytes: Some(64 << 30),
        guest_memory_bytes: None,
        guests: vec![guest("db", 40), guest("web", 16)],
    }
}

fn guest(domain: &str, gib: u64) -> GuestReport {
    GuestReport {
        domain: domain.to_owned(),
        memory_bytes: Some(gib << 30),
        processors: Some(4),
        cards: vec![format!("52:54:00:00:00:{gib:02x}")],
    }
}

fn facts(change: impl FnOnce(&mut HostReport)) -> Facts {
    let mut other = host("kvm-b");
    change(&mut other);
    let node = |host: HostReport| Node {
        name: host.daemon.node.clone(),
        host_answer: Ok(Answer {
            host,
            asked_unix_millis: NOW - 3,
            answered_unix_millis: NOW + 3,
        }),
    };
    Facts {
        status: healthy(),
        others: Vec::new(),
        nodes: vec![node(host("kvm-a")), node(other)],
        guests: None,
        denied_sockets: None,
    }
}

/// The ids of the findings, and the exit code.
fn found(facts: &Facts) -> (Vec<String>, u8) {
    let checks = judge(facts);
    let ids = checks.iter().flat_map(|it| &it.findings).map(|it| it.id);
    (
        ids.map(String::from).collect(),
        worst(facts, &checks).exit(),
    )
}

#[test]
fn a_healthy_pair_has_nothing_to_do() {
    assert_eq!(found(&facts(|_| {})), (Vec::new(), 0));
}

#[test]
fn each_fault_is_found_and_is_the_only_one() {
    type Change = fn(&mut HostReport);
    let faults: [(&str, Change); 8] = [
        ("W0162", |it| {
            let digest = it.daemon.config.as_mut().expect("there is one");
            digest.all = Some("b".to_owned());
        }),
        ("W0192", |it| it.unix_millis += 14_000),
        ("W0192", |it| it.unix_millis -= 14_000),
        ("W0193", |it| it.io_uring_disabled = Some(2)),
        ("W0202", |it| it.addresses[0].mtu = Some(1500)),
        ("W0203", |it| it.state_free_bytes = Some(1 << 20)),
        ("W0212", |it| it.unflushed_disks.push("sdb".to_owned())),
        ("W0215", |it| {
            it.votes.as_mut().expect("it was tested").seconds = 1.1;
        }),
    ];
    for (id, fault) in faults {
        assert_eq!(found(&facts(fault)), (vec![id.to_owned()], 12));
    }
}

#[test]
fn what_costs_only_on_a_bad_day_is_a_note() {
    type Change = fn(&mut HostReport);
    let notes: [(&str, Change); 5] = [
        ("W0439", |host| host.addresses.truncate(1)),
        ("W0194", |it| it.refused.push("priority".to_owned())),
        ("W0195", |it| it.clock_source = Some("kvm-clock".to_owned())),
        ("W0204", |it| {
            it.addresses[1].interface = Some("eth1".to_owned());
        }),
        ("W0206", |it| {
            it.thin_disks.push("/dev/vg0/vm-web".to_owned())
        }),
    ];
    for (id, note) in notes {
        assert_eq!(found(&facts(note)), (vec![id.to_owned()], 0));
    }
    // In a trial on one machine everything goes over its loopback interface.
    let trial = |it: &mut HostReport| {
        for address in &mut it.addresses {
            address.interface = Some("lo".to_owned());
        }
        it.clock_source = Some("kvm-clock".to_owned());
        it.boot_id = Some("boot of kvm-a".to_owned());
    };
    assert_eq!(found(&facts(trial)), (Vec::new(), 0));
}

/// Both data nodes, and an arbitrator that was started in this boot.
fn with_arbitrator(boot_id: &str) -> Facts {
    let mut facts = facts(|_| {});
    let mut arbitrator = host("arb");
    arbitrator.daemon.program = "twinblk-arbitrator".to_owned();
    arbitrator.boot_id = Some(boot_id.to_owned());
    facts.nodes.push(Node {
        name: "arb".to_owned(),
        host_answer: Ok(Answer {
            host: arbitrator,
            asked_unix_millis: NOW,
            answered_unix_millis: NOW,
        }),
    });
    facts
}

/// Story: the arbitrator was put on kvm-b, to save a machine. With kvm-b two of three votes are gone.
#[test]
fn an_arbitrator_beside_a_data_node_is_found_and_a_trial_on_one_machine_is_not() {
    let beside = with_arbitrator("boot of kvm-b");
    assert_eq!(found(&beside), (vec!["W0214".to_owned()], 12));
    assert_eq!(found(&with_arbitrator("boot of arb")), (Vec::new(), 0));
    let mut trial = with_arbitrator("boot of kvm-b");
    if let Ok(answer) = &mut trial.nodes[0].host_answer {
        answer.host.boot_id = Some("boot of kvm-b".to_owned());
    }
    assert_eq!(found(&trial), (Vec::new(), 0));
}

/// Story: there was no third machine, so the arbitrator became a guest of kvm-b.
#[test]
fn an_arbitrator_that_is_a_guest_of_a_data_node_is_found() {
    let with_cards = |cards: [&str; 3]| {
        let mut facts = with_arbitrator("boot of arb");
        for (node, card) in facts.nodes.iter_mut().zip(cards) {
            let answer = node.host_answer.as_mut().expect("all answer");
            answer.host.cards.push(card.to_owned());
        }
        facts
    };
    let (own, card, behind) = (
        "d0:50:99:01:02:03",
        "52:54:00:0a:0b:0c",
        "fe:54:00:0a:0b:0c",
    );
    let guest = with_cards([own, behind, card]);
    assert_eq!(found(&guest), (vec!["W0214".to_owned()], 12));
    let checks = judge(&guest);
    let mut findings = checks.iter().flat_map(|it| &it.findings);
    let what = &findings.next().expect("there is one").what;
    assert_eq!(what, "the arbitrator arb is a guest of kvm-b");
    // Another guest of kvm-b; and a third machine whose own guest has the same card as one of kvm-b.
    for cards in [[own, behind, own], [own, behind, behind]] {
        assert_eq!(found(&with_cards(cards)), (Vec::new(), 0));
    }
}

/// Story: `fast` was configured for two hosts with a direct link, and the hosts turned out to be busy.
#[test]
fn a_timing_that_is_too_quick_for_the_hosts_is_named_with_the_one_that_fits() {
    let leases = |timing: &str, suggested: Option<&str>| LeasesStatus {
        timing: timing.to_owned(),
        lease_seconds: 0.5,
        least_seconds: 0.2,
        least_day_seconds: 0.31,
        gaps: LatencyStatus::default(),
        gap_p9999_seconds: suggested.map(|_| 0.19),
        narrow: 3,
        suggested: suggested.map(str::to_owned),
    };
    for (timing, suggested, expected) in [
        ("fast", Some("default"), &["W0205"][..]),
        ("default", Some("relaxed"), &["W0205"]),
        ("default", Some("default"), &[]),
        ("relaxed", Some("fast"), &[]),
        ("fast", None, &[]),
    ] {
        let mut facts = facts(|_| {});
        facts.status.cluster.leases = Some(leases(timing, suggested));
        let exit = if expected.is_empty() { 0 } else { 12 };
        let ids: Vec<_> = expected.iter().map(|it| (*it).to_owned()).collect();
        assert_eq!(found(&facts), (ids, exit), "{timing} {suggested:?}");
    }
}

/// Story: `node resume` was forgotten on kvm-b. kvm-a, which depends on kvm-b, does not know that.
#[test]
fn what_either_node_was_told_not_to_do_is_found_on_both() {
    type Change = fn(&mut twinblk_api::ClusterStatus);
    let states: [(&str, Change); 8] = [
        ("W0142", |it| it.standby = true),
        ("W0143", |it| it.maintenance = true),
        ("W0144", |it| it.frozen = true),
        ("W0138", |it| it.store_error = Some("read-only".to_owned())),
        ("W0156", |it| {
            it.arbitrator.as_mut().expect("there is one").two_run = true;
        }),
        ("E0124", |it| {
            it.nbd_certificate = Some(CertificateStatus::new(&(0..1), NOW));
        }),
        ("E0123", |it| {
            it.tls_mismatch = Some("other keys".to_owned())
        }),
        ("W0213", |it| {
            it.version_mismatch = Some("a newer one".to_owned())
        }),
    ];
    for (id, change) in states {
        let expected = (vec![id.to_owned()], if id == "E0124" { 13 } else { 12 });
        let mut here = facts(|_| {});
        change(&mut here.status.cluster);
        assert_eq!(found(&here), expected);
        let mut there = facts(|_| {});
        let mut other = healthy();
        change(&mut other.cluster);
        there.others = vec![other];
        assert_eq!(found(&there), expected);
    }
}

/// docs/operations.md allows two versions for any length of time.
#[test]
fn two_versions_that_understand_each_other_are_a_note() {
    let upgrading = facts(|it| it.daemon.version = "1.2.4".to_owned());
    assert_eq!(found(&upgrading), (vec!["W0213".to_owned()], 0));
}

/// An old kernel is worth a note and no alarm. With `io_uring_disabled` at 1, root's daemon may still use rings.
#[test]
fn an_old_kernel_is_a_note_and_a_half_shut_ring_is_none() {
    let old = facts(|it| it.kernel = Some("5.10.0-28-amd64".to_owned()));
    assert_eq!(found(&old), (vec!["W0193".to_owned()], 0));
    let half = facts(|it| it.io_uring_disabled = Some(1));
    assert_eq!(found(&half), (Vec::new(), 0));
}

#[test]
fn a_daemon_without_a_ring_is_not_sent_to_a_sysctl_that_is_right() {
    let mut status = healthy();
    status.resources[0].io_backend = Some("portable".to_owned());
    let findings = kernels(&status, &[]).findings;
    assert_eq!(findings[0].id, "W0193");
    assert!(findings[0].next.iter().all(|it| !it.contains("sysctl")));
}

#[test]
fn a_cache_that_status_reports_is_one_finding() {
    let mut both = facts(|it| it.unflushed_disks.push("sdb".to_owned()));
    let mut other = healthy();
    other.node = "kvm-b".to_owned();
    let problem = Problem::new(Code::CacheNotFlushed, "sdb is never flushed");
    other.cluster.self_check.push(problem);
    both.others = vec![other];
    assert_eq!(found(&both), (vec!["W0212".to_owned()], 12));
}

#[test]
fn a_missing_watchdog_is_a_finding_only_where_one_is_expected() {
    let watchdog = |why: Option<&str>| WatchdogStatus {
        armed: why.is_none(),
        device: None,
        timeout_seconds: None,
        why: why.map(str::to_owned),
    };
    let mut none = facts(|it| it.watchdog = Some(watchdog(Some("this host has none"))));
    assert_eq!(found(&none), (Vec::new(), 0));
    let shown = judge(&none).into_iter().find(|it| it.name == "watchdog");
    assert_eq!(
        shown.unwrap().summary,
        "kvm-b uses none (this host has none)"
    );
    let expected = Problem::new(Code::NoWatchdog, "kvm-a cannot arm a watchdog");
    none.status.cluster.self_check.push(expected);
    assert_eq!(found(&none), (vec!["W0170".to_owned()], 0));
    let armed = facts(|it| it.watchdog = Some(watchdog(None)));
    assert_eq!(found(&armed), (Vec::new(), 0));
}

/// Story: each host ran its half of the guests for a year. Then one died, and the other had room for two thirds.
#[test]
fn a_host_without_room_for_all_guests_and_one_that_defines_them_otherwise_are_notes() {
    let small = facts(|it| it.memory_bytes = Some(48 << 30));
    assert_eq!(found(&small), (vec!["W0225".to_owned()], 0));
    let limited = facts(|it| it.guest_memory_bytes = Some(55 << 30));
    assert_eq!(found(&limited), (vec!["W0225".to_owned()], 0));
    let overcommitted = facts(|it| {
        (it.memory_bytes, it.guest_memory_bytes) = (Some(48 << 30), Some(56 << 30));
    });
    assert_eq!(found(&overcommitted), (Vec::new(), 0));
    let other = facts(|it| it.guests[1].cards[0] = "52:54:00:00:00:ff".to_owned());
    assert_eq!(found(&other), (vec!["W0226".to_owned()], 0));
    // libvirt has not answered there yet, or the daemon is of an older version.
    let silent = facts(|it| it.guests[1] = GuestReport::default());
    assert_eq!(found(&silent), (Vec::new(), 0));
    let old = facts(|it| (it.memory_bytes, it.guests) = (None, Vec::new()));
    assert_eq!(found(&old), (Vec::new(), 0));
}

#[test]
fn guests_that_do_not_wait_and_sockets_they_may_not_open_are_named() {
    let guest = |domain: &str, reconnect_delay| Guest {
        domain: domain.to_owned(),
        resource: format!("vm-{domain}"),
        home: None,
        disks: DiskSettings {
            reconnect_delay,
            pauses: true,
            loses_vhost_user: false,
        },
        can_reconnect: true,
        autostart: domain == "x",
    };
    let mut facts = facts(|_| {});
    facts.guests = Some(Guests {
        checked: vec![
            guest("web", Some(30)),
            guest("db", None),
            guest("x", Some(0)),
        ],
        is_incomplete: false,
    });
    facts.denied_sockets = Some(vec![InaccessibleSocket {
        path: "/run/twinblk/nbd/vm-web.sock".to_owned(),
        user: "libvirt-qemu".to_owned(),
    }]);
    let (ids, exit) = found(&facts);
    assert_eq!(
        (ids.join(" "), exit),
        ("W0223 W0222 W0222 W0224".to_owned(), 12)
    );
}

#[test]
fn guests_about_which_libvirt_is_silent_do_not_pass() {
    let mut facts = facts(|_| {});
    facts.guests = Some(Guests {
        checked: Vec::new(),
        is_incomplete: true,
    });
    assert_eq!(found(&facts), (vec!["W0345".to_owned()], 0));
}

/// libvirt 9.0, as in Debian 12, drops the reconnect delay from a definition.
#[test]
fn a_guest_that_pauses_needs_no_delay_where_libvirt_has_none() {
    let judged = |pauses| {
        reconnect_finding(&Guest {
            domain: "my web".to_owned(),
            resource: "vm-web".to_owned(),
            home: Some("kvm-b".to_owned()),
            disks: DiskSettings {
                reconnect_delay: None,
                pauses,
                loses_vhost_user: false,
            },
            can_reconnect: false,
            autostart: false,
        })
    };
    assert_eq!(judged(true), None);
    let step = judged(false).unwrap().next.remove(0);
    assert!(
        step.contains("on kvm-b: virsh edit 'my web'; put error_policy='stop'"),
        "{step}"
    );
}

#[test]
fn an_outage_that_only_the_other_node_knows_decides_the_exit_code() {
    let mut facts = facts(|_| {});
    let mut other = healthy();
    other.node = "kvm-b".to_owned();
    other.resources[0].suspended = Some("user".to_owned());
    facts.others = vec![other.concluded()];
    assert_eq!(found(&facts), (vec!["W0150".to_owned()], 13));
    let step = judge(&facts).remove(0).findings.remove(0).next.remove(0);
    assert!(step.starts_with("on kvm-b: "), "{step}");
}

#[test]
fn a_silent_node_and_what_status_says_are_findings_too() {
    let silent = || Code::NodeUnreachable.error("kvm-b cannot be reached", "timed out");
    let mut facts = facts(|_| {});
    facts.nodes[1].host_answer = Err(silent());
    facts.nodes.push(Node {
        name: "arb".to_owned(),
        host_answer: Err(silent()),
    });
    facts.status = resyncing();
    let (ids, exit) = found(&facts);
    assert_eq!((ids.join(" "), exit), ("W0107 E0602 W0137".to_owned(), 12));
    facts.status = quorum_lost();
    assert_eq!(found(&facts).1, 13);
}

/// Story: the arbitrator was a small computer with a read-only system. Nobody knew until a power cut took its votes.
#[test]
fn a_voter_whose_syncs_cannot_be_believed_is_found() {
    type Change = fn(&mut StoreReport);
    let lies: [(u8, Change); 6] = [
        (12, |it| it.filesystem = "tmpfs".to_owned()),
        (12, |it| it.disks = vec!["zram1".to_owned()]),
        (12, |it| it.options.push("nobarrier".to_owned())),
        (12, |it| {
            it.filesystem = "overlay".to_owned();
            it.options.push("fsync=volatile".to_owned());
        }),
        (0, |it| it.filesystem = "overlay".to_owned()),
        (0, |it| it.hasty_sync_seconds = Some(0.000_2)),
    ];
    for (exit, lie) in lies {
        let lying = facts(|it| lie(it.store.as_mut().expect("it is known")));
        assert_eq!(found(&lying), (vec!["W0216".to_owned()], exit));
    }
    assert_eq!(found(&facts(|it| it.store = None)), (Vec::new(), 0));
}
