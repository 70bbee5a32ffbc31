use super::*;

/// The status from `node` after both hosts went down, of which `kvm-a` had served. `kvm-b` is back without its
/// voter store.
fn back_without_a_vote(node: &str, in_sync: &[&str]) -> ResourceStatus {
    let peer = if node == "kvm-a" { "kvm-b" } else { "kvm-a" };
    let mut resource = healthy().resources.remove(0);
    resource.role = Some(Role::Secondary);
    resource.in_sync = in_sync.iter().map(|name| (*name).to_owned()).collect();
    resource.without_vote = vec!["kvm-b".to_owned()];
    resource.peers[0].node = peer.to_owned();
    resource
}

fn concluded(node: &str, resource: ResourceStatus) -> ResourceStatus {
    let mut status = healthy();
    status.node = node.to_owned();
    status.resources = vec![resource];
    status.concluded().resources.remove(0)
}

/// Past bug: the disk of kvm-a had failed, or was being copied to again. Each node said that kvm-b should get its
/// vote back. Only a Primary can give it, and there was none.
#[test]
fn both_nodes_name_the_commands_that_serve_the_data_of_a_node_without_a_vote() {
    let serve = "twinadm primary vm-web --node kvm-b";
    let both = format!("this gives up no data: twinadm secondary vm-web --node kvm-a && {serve}");
    for (node, disk) in [
        ("kvm-a", DiskState::Failed),
        ("kvm-a", DiskState::Inconsistent),
        ("kvm-b", DiskState::UpToDate),
    ] {
        let mut resource = back_without_a_vote(node, &["kvm-b"]);
        resource.volumes[0].disk = Some(disk);
        let told = concluded(node, resource.clone());
        assert_eq!(
            told.problem.as_ref().map(Code::code),
            Some("E0504"),
            "{node}, {disk}"
        );
        assert_eq!(told.action.as_ref(), Some(&both), "{node}, {disk}");
        // Only the first of the two commands was carried out.
        resource.held = true;
        let told = concluded(node, resource).action.unwrap();
        assert_eq!(told, format!("this gives up no data: {serve}"));
    }
}

/// kvm-a lost the cache of its disk, and waits for what kvm-b has kept.
#[test]
fn under_protocol_a_nobody_says_that_the_data_of_the_old_primary_is_not_needed() {
    let mut resource = back_without_a_vote("kvm-a", &["kvm-a", "kvm-b"]);
    assert!(resource.steps_without_vote().is_some());
    resource.protocol = ReplicationProtocol::A;
    assert_eq!(resource.steps_without_vote(), None);
    // Past bug: it was told to give kvm-b its vote back, which only a Primary can do.
    for node in ["kvm-a", "kvm-b"] {
        let mut resource = back_without_a_vote(node, &["kvm-a", "kvm-b"]);
        resource.protocol = ReplicationProtocol::A;
        let told = concluded(node, resource);
        assert_eq!(
            told.problem.as_ref().map(Code::code),
            Some("E0504"),
            "{node}"
        );
        let action = told.action.unwrap();
        assert!(action.contains("which loses writes"), "{action}");
        let serve = "twinadm secondary vm-web --node kvm-a && twinadm primary vm-web --node kvm-b";
        assert!(action.ends_with(serve), "{action}");
    }
}

#[test]
fn nobody_is_demoted_for_a_vote_while_guests_are_served() {
    let mut resource = back_without_a_vote("kvm-b", &["kvm-b"]);
    resource.peers[0].role = Role::Primary;
    assert_eq!(resource.steps_without_vote(), None);
    let mut resource = back_without_a_vote("kvm-a", &["kvm-b"]);
    resource.role = Some(Role::Primary);
    assert_eq!(resource.steps_without_vote(), None);
}

#[test]
fn an_outdated_node_says_what_to_do_if_the_disk_of_the_only_copy_fails() {
    let mut resource = back_without_a_vote("kvm-b", &["kvm-a"]);
    resource.without_vote.clear();
    resource.volumes[0].disk = Some(DiskState::Outdated);
    resource.peers[0].role = Role::Primary;
    assert_eq!(concluded("kvm-b", resource.clone()).action, None);
    resource.peers[0].disk_ailment = Some(Ailment::Fails);
    let told = concluded("kvm-b", resource);
    assert_eq!(told.problem.as_ref().map(Code::code), Some("E0504"));
    let action = told.action.unwrap();
    assert!(action.starts_with("fix the disk on kvm-a"), "{action}");
    assert!(action.contains("--force --node kvm-b"), "{action}");
}

/// Story: the disk of kvm-a, the Primary, has failed. What helps depends on which copies the view counts on, and on
/// what kvm-b can do.
#[test]
fn guests_that_wait_for_a_failed_disk_are_helped_by_the_commands_that_are_named() {
    let here = "fix the disk and run `twinadm attach vm-web`";
    let away =
        "twinadm secondary vm-web && twinadm attach vm-web && twinadm primary vm-web --force";
    let there = "twinadm secondary vm-web; then, on kvm-b: twinadm primary vm-web --force";
    for (in_sync, is_there, step) in [
        // It was about to be added.
        (&["kvm-a"][..], false, here),
        (&["kvm-a", "kvm-b"], false, away),
        (&["kvm-b"], false, away),
        (&["kvm-b"], true, there),
    ] {
        let mut status = healthy();
        let resource = &mut status.resources[0];
        resource.suspended = Some("peer".to_owned());
        resource.in_sync = in_sync.iter().map(|name| (*name).to_owned()).collect();
        resource.volumes[0].disk = Some(DiskState::Failed);
        let peer = &mut resource.peers[0];
        (peer.connection, peer.volumes[0].disk) = match is_there {
            true => (ConnectionState::Connected, DiskState::Inconsistent),
            false => (ConnectionState::Connecting, DiskState::DUnknown),
        };
        let action = status.concluded().resources.remove(0).action.unwrap();
        assert!(action.contains(step), "{in_sync:?}: {action}");
    }
}

fn advised(change: impl FnOnce(&mut ResourceStatus)) -> [String; 3] {
    let mut status = healthy();
    change(&mut status.resources[0]);
    let shown = status.concluded().resources.remove(0);
    [shown.problem.map(String::from), shown.status, shown.action].map(Option::unwrap)
}

#[test]
fn a_primary_without_disk_and_peer_is_advised_to_bring_back_the_peer() {
    let [_, _, action] = advised(|resource| {
        resource.suspended = Some("no-data".to_owned());
        resource.in_sync = vec!["kvm-a".to_owned(), "kvm-b".to_owned()];
        resource.volumes[0].disk = Some(DiskState::Failed);
        resource.peers[0].connection = ConnectionState::Connecting;
        resource.peers[0].volumes[0].disk = DiskState::DUnknown;
    });
    assert!(action.contains("bring back kvm-b"), "{action}");
    assert!(action.contains("may lose unflushed writes"), "{action}");
}

#[test]
fn the_words_of_a_hook_are_shown_with_the_way_past_it() {
    let [id, status, action] =
        advised(|resource| resource.hook_refusal = Some("no licence".to_owned()));
    assert_eq!(id, "E0504");
    assert!(status.ends_with("on kvm-a refuses: no licence"), "{status}");
    assert!(
        action.ends_with("twinadm primary vm-web --force"),
        "{action}"
    );

    let guest = GuestStatus {
        state: "blocked".to_owned(),
        why: Some("it may still run on the other host: no route".to_owned()),
        obstacle: Some(GuestObstacle::NotFenced),
        ..GuestStatus::default()
    };
    let [id, status, action] = advised(|resource| resource.guest = Some(guest));
    assert_eq!(id, "W0145");
    assert!(status.ends_with("no route"), "{status}");
    assert!(action.ends_with("twinadm confirm-fenced kvm-b"), "{action}");
}

/// The problems of kvm-a, a Secondary whose Primary has been silent for a minute.
fn without_primary(change: impl FnOnce(&mut ClusterStatus, &mut ResourceStatus)) -> Vec<Problem> {
    let mut status = healthy();
    let mut resource = samples::resource("vm-web", Role::Secondary, "kvm-b");
    resource.peers[0].connection = ConnectionState::Connecting;
    resource.unserved_seconds = Some(60.0);
    change(&mut status.cluster, &mut resource);
    status.resources = vec![resource];
    status.concluded().problems()
}

#[test]
fn an_outage_is_stated_only_if_the_silent_primary_cannot_have_continued_alone() {
    for case in 0..32 {
        let [quorum, in_sync, is_manual, standby, has_failed] =
            [0, 1, 2, 3, 4].map(|bit| case >> bit & 1 == 1);
        let problems = without_primary(|cluster, resource| {
            (cluster.quorum, cluster.standby) = (quorum, standby);
            cluster.arbitrator.as_mut().unwrap().hears_peer = quorum.then_some(false);
            resource.in_sync.retain(|node| in_sync || node == "kvm-b");
            if is_manual {
                resource.failover = Failover::Manual;
            }
            if has_failed {
                resource.volumes[0].disk = Some(DiskState::Failed);
            }
        });
        let claim = match quorum && in_sync {
            true => ": no node serves it",
            false => ": kvm-a cannot tell whether kvm-b still serves it",
        };
        assert!(
            problems[0].is(Code::Unserved) && problems[0].what.ends_with(claim),
            "{problems:?}"
        );
        assert_eq!(
            problems
                .iter()
                .any(|problem| problem.is(Code::LocalDiskAway)),
            has_failed
        );
    }
}

#[test]
fn a_primary_whose_heartbeats_say_that_it_serves_is_no_outage() {
    let problems = without_primary(|_, resource| {
        resource.failover = Failover::Manual;
        let peer = &mut resource.peers[0];
        (peer.last_seen_seconds, peer.serves) = (Some(0.1), Some(true));
    });
    assert!(problems[0].is(Code::PeerAway), "{problems:?}");
}

#[test]
fn a_lost_record_of_newer_data_asks_for_no_merge() {
    let guest = GuestStatus {
        domain: "web".to_owned(),
        state: "blocked".to_owned(),
        why: Some("the record of its newest data is lost".to_owned()),
        obstacle: Some(GuestObstacle::NewerDataPlaceLost),
        ..GuestStatus::default()
    };
    let [_, _, action] = advised(|resource| resource.guest = Some(guest));
    assert!(action.contains("there: virsh domblklist web"), "{action}");
    assert!(action.ends_with("on kvm-a: virsh start web"), "{action}");
}
