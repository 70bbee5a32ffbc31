use super::*;

/// The status of a Primary that hears its peer, after `change`.
fn after(change: impl FnOnce(&mut Status)) -> Status {
    let mut status = healthy();
    status.cluster.other_nodes = ["kvm-b", "arb"]
        .map(|name| NodeStatus {
            node: name.to_owned(),
            seen: true,
            heard: true,
            ..NodeStatus::default()
        })
        .into();
    change(&mut status);
    status.concluded()
}

fn ids(status: &Status) -> String {
    let all = status.problems().into_iter().map(|it| it.id);
    all.map(String::from).collect::<Vec<_>>().join(" ")
}

fn promises_recovery(status: &Status) -> bool {
    status_text(status, Detail::default()).contains("it continues automatically")
}

#[test]
fn a_resource_without_a_file_is_an_outage_unless_the_peer_serves_it() {
    let missing = |it: &mut Status| it.cluster.without_file = vec!["r1".to_owned()];
    let unserved = after(missing);
    assert_eq!(
        (ids(&unserved).as_str(), unserved.severity()),
        ("E0504", Severity::Critical)
    );
    let one_copy = after(|it| {
        missing(it);
        it.cluster.other_nodes[0].serves = vec!["r1".to_owned()];
    });
    assert_eq!(
        (ids(&one_copy).as_str(), one_copy.severity()),
        ("W0246", Severity::Warning)
    );
    let refused = after(|it| {
        missing(it);
        it.cluster.unused_files = vec![UnusedFile {
            file: "/etc/r1.toml".to_owned(),
            resource: Some("r1".to_owned()),
            refused: true,
            id: Some("E0102".to_owned()),
            message: "no value".to_owned(),
        }];
    });
    assert_eq!(ids(&refused), "E0504 W0240");
    assert!(
        refused.problems()[0]
            .what
            .ends_with("/etc/r1.toml has an error")
    );
}

#[test]
fn recovery_is_not_promised_while_the_peer_does_not_answer_by_udp() {
    let outdated = |it: &mut Status| it.resources[0].peers[0].volumes[0].disk = DiskState::Outdated;
    assert!(promises_recovery(&after(outdated)));
    for (is_confirmed, expected) in [(false, "W0136"), (true, "W0136 W0242")] {
        let status = after(|it| {
            outdated(it);
            let peer = &mut it.cluster.other_nodes[0];
            (peer.seen, peer.udp_blocked) = (false, is_confirmed);
        });
        assert_eq!(ids(&status), expected);
        assert!(!promises_recovery(&status));
        assert!(status.problems()[0].next[0].contains("allow UDP"));
    }
}

#[test]
fn recovery_is_not_promised_once_a_resync_stands_still() {
    let resync = |seconds, replication| {
        after(|it| {
            it.resources[0].unchanged_seconds = Some(seconds);
            let volume = &mut it.resources[0].peers[0].volumes[0];
            (volume.disk, volume.replication) = (DiskState::Inconsistent, replication);
            volume.resync = Some(ResyncStatus::new(1, 2, None, None));
        })
    };
    assert!(promises_recovery(&resync(
        29.0,
        ReplicationState::SyncSource
    )));
    assert!(promises_recovery(&resync(
        900.0,
        ReplicationState::PausedSyncS
    )));
    let stalled = resync(30.0, ReplicationState::SyncSource);
    assert_eq!(ids(&stalled), "W0183");
    assert!(!promises_recovery(&stalled));
}

#[test]
fn a_resource_that_no_node_serves_for_long_is_critical_whatever_the_cause() {
    let idle = |seconds, change: fn(&mut ResourceStatus)| {
        ids(&after(|it| {
            let resource = &mut it.resources[0];
            (resource.role, resource.unserved_seconds) = (Some(Role::Secondary), Some(seconds));
            change(resource);
        }))
    };
    let no_disk = |it: &mut ResourceStatus| it.volumes[0].disk = Some(DiskState::Diskless);
    assert_eq!(idle(14.0, |_| ()), "");
    assert_eq!(idle(15.0, |_| ()), "E0504");
    assert_eq!(idle(14.0, no_disk), "W0109");
    assert_eq!(idle(15.0, no_disk), "E0504");
    assert_eq!(idle(99.0, |it| it.held = true), "");
    let only_tcp_is_cut = |it: &mut ResourceStatus| {
        it.peers[0].connection = ConnectionState::Connecting;
        it.peers[0].serves = Some(true);
    };
    assert_eq!(idle(99.0, only_tcp_is_cut), "W0108");
}

#[test]
fn a_peer_that_is_alive_and_up_gets_some_seconds_to_connect() {
    let connecting = |up, seconds| {
        ids(&after(|it| {
            let peer = &mut it.resources[0].peers[0];
            peer.connection = ConnectionState::Connecting;
            peer.volumes[0].disk = DiskState::DUnknown;
            (peer.up, peer.last_seen_seconds) = (up, Some(0.1));
            peer.degraded_seconds = Some(seconds);
        }))
    };
    assert_eq!(connecting(Some(true), 4.9), "");
    assert_eq!(connecting(Some(true), 5.0), "W0108");
    assert_eq!(connecting(Some(false), 0.1), "W0108");
    assert_eq!(connecting(None, 0.1), "W0108");
}

#[test]
fn a_resource_that_is_starting_is_not_called_disconnected_by_hand() {
    let status = after(|it| {
        let resource = &mut it.resources[0];
        (resource.role, resource.changing) = (Some(Role::Secondary), true);
        resource.volumes[0].disk = Some(DiskState::Attaching);
        resource.peers[0].connection = ConnectionState::StandAlone;
    });
    assert_eq!(ids(&status), "W0109");
    assert!(promises_recovery(&status));
}

#[test]
fn an_expired_certificate_is_critical_on_a_host_that_serves() {
    for (role, severity) in [
        (Role::Primary, Severity::Critical),
        (Role::Secondary, Severity::Warning),
    ] {
        let status = after(|it| {
            it.cluster.nbd_certificate = Some(CertificateStatus::new(&(0..1), 2000));
            for resource in &mut it.resources {
                resource.role = Some(role);
            }
        });
        assert_eq!(
            (ids(&status).as_str(), status.severity()),
            ("E0124", severity)
        );
    }
}

#[test]
fn a_problem_of_a_resource_hides_no_independent_one() {
    type Change = fn(&mut ResourceStatus);
    let blocked_guest: Change = |it| {
        it.guest = Some(GuestStatus {
            domain: "web".to_owned(),
            state: "blocked".to_owned(),
            ..GuestStatus::default()
        });
    };
    let no_peer: Change = |it| it.peers[0].connection = ConnectionState::StandAlone;
    let no_disk: Change = |it| it.volumes[0].disk = Some(DiskState::Failed);
    let no_quorum: Change = |it| it.suspended = Some("quorum".to_owned());
    let diverged: Change = |it| {
        let peer = &mut it.peers[0];
        peer.connection = ConnectionState::StandAlone;
        (peer.refused, peer.diverged) = (Some("another history".to_owned()), true);
    };
    for (changes, expected, severity) in [
        ([blocked_guest, no_peer], "W0145 W0108", Severity::Warning),
        ([blocked_guest, no_disk], "W0109 W0145", Severity::Warning),
        ([blocked_guest, diverged], "E0301 W0145", Severity::Critical),
        ([no_disk, diverged], "E0301 W0109", Severity::Critical),
        ([blocked_guest, no_quorum], "E0503", Severity::Critical),
        ([diverged, no_peer], "E0301", Severity::Critical),
    ] {
        let status = after(|it| {
            for change in changes {
                change(&mut it.resources[0]);
            }
        });
        assert_eq!(
            (ids(&status).as_str(), status.severity()),
            (expected, severity)
        );
        let text = status_text(&status, Detail::default());
        assert_eq!(
            text.matches("status:").count(),
            status.problems().len(),
            "{text}"
        );
    }
}

#[test]
fn the_lossy_mark_is_one_note_for_all_resources_of_a_primary() {
    let status = after(|it| {
        it.resources[0].lossy = true;
        it.resources = vec![it.resources[0].clone(); 7];
    });
    assert_eq!(
        (ids(&status).as_str(), status.cluster.problems),
        ("W0245", 0)
    );
    let note = status.problems().remove(0);
    assert!(note.what.contains("vm-web and 2 more"), "{note:?}");
    assert!(note.next[0].ends_with("twinadm primary all --accept-loss"));
}

#[test]
fn a_problem_that_only_a_newer_daemon_knows_counts() {
    let mut status = after(|_| ());
    status.cluster.node_problems.push(Problem {
        id: Code::Unknown(*b"W9999"),
        ..Problem::new(Code::UdpBlocked, "something new")
    });
    assert_eq!(
        (ids(&status).as_str(), status.severity()),
        ("W9999", Severity::Warning)
    );
}

#[test]
fn names_of_guests_are_quoted_in_every_command() {
    for (role, state, can_start) in [
        (Role::Primary, "blocked", None),
        (Role::Primary, "paused", None),
        (Role::Primary, "running-unmirrored", None),
        (Role::Secondary, "unknown", Some(false)),
    ] {
        let status = after(|it| {
            it.resources[0].role = Some(role);
            it.resources[0].guest = Some(GuestStatus {
                domain: "web (old)".to_owned(),
                state: state.to_owned(),
                why: (role == Role::Primary).then(|| "a reason".to_owned()),
                can_start,
                ..GuestStatus::default()
            });
        });
        let step = status.problems().remove(0).next.remove(0);
        let commands = step.matches("virsh ").count() + step.matches("guest protect").count();
        assert!(
            commands > 0 || step.ends_with("twinadm start vm-web"),
            "{step}"
        );
        assert_eq!(step.matches(" 'web (old)'").count(), commands, "{step}");
    }
}

#[test]
fn a_demotion_does_not_hide_that_the_replicas_differ() {
    let status = after(|status| {
        status.resources[0].held = true;
        let volume = &mut status.resources[0].peers[0].volumes[0];
        volume.last_verify.get_or_insert_default().differing_bytes = 4096;
    });
    assert_eq!(ids(&status), "W0140");
    assert!(status.problems()[0].what.contains("demoted by hand"));
}
