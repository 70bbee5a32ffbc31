use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::Duration;

use replicator::types::{Instant, ReplicationState, Role};
use twinblk_api::Code;

use super::triggers::{Call, Observer};
use super::*;
use crate::hooks::Hook;
use crate::report::status::tests::of_a_serving_primary;
use test_common::TestDir;

fn at(seconds: u64) -> Instant {
    Instant::ZERO.plus(Duration::from_secs(seconds))
}

fn hooks(calls: &[Call]) -> Vec<Hook> {
    calls.iter().map(|call| call.hook).collect()
}

fn problems(calls: &[Call]) -> Vec<(Option<&str>, Option<&str>)> {
    let told = calls.iter().filter(|call| call.hook == Hook::Problem);
    told.map(|call| {
        (
            call.resource.as_deref(),
            call.problem.as_ref().map(Code::code),
        )
    })
    .collect()
}

fn quiet() -> Status {
    let mut status = of_a_serving_primary();
    for resource in &mut status.resources {
        resource.problem = None;
        resource.peers[0].volumes[0].replication = ReplicationState::Established;
    }
    status.cluster.arbitrator = None;
    status.cluster.store_error = None;
    status
}

/// A Primary whose requests are held.
fn held(why: &str) -> Status {
    let mut status = quiet();
    status.resources[0].suspended = Some(why.to_owned());
    status
}

#[test]
fn roles_and_resyncs_are_told_as_they_change() {
    let (mut observer, serving) = (Observer::default(), quiet());
    assert_eq!(
        hooks(&observer.update(at(0), &serving)),
        [Hook::PostPromote]
    );
    assert_eq!(observer.update(at(1), &serving), []);
    let mut status = serving.clone();
    status.resources[0].role = Some(Role::Secondary);
    status.resources[0].peers[0].volumes[0].replication = ReplicationState::SyncTarget;
    assert_eq!(hooks(&observer.update(at(2), &status)), [Hook::PostDemote]);
    assert_eq!(observer.next_deadline(), Some(at(3)));
    assert_eq!(hooks(&observer.update(at(3), &status)), [Hook::ResyncStart]);
    let calls = observer.update(at(4), &serving);
    assert_eq!(hooks(&calls), [Hook::PostPromote, Hook::ResyncDone]);
    status.resources.clear();
    assert_eq!(hooks(&observer.update(at(5), &status)), [Hook::PostDemote]);
}

/// Story: a switch failed, and a host was cut off from the other nodes, but not from the guests' network. It kept the
/// address of a service for hours, and so did the host that had taken over.
#[test]
fn a_primary_that_lost_its_lease_counts_as_demoted_until_it_has_one_again() {
    let (mut observer, serving) = (Observer::default(), quiet());
    observer.update(at(0), &serving);
    for (second, why) in [(1, "quorum"), (4, "io-error")] {
        assert_eq!(observer.update(at(second), &held(why)), []);
        let due = observer.next_deadline().unwrap();
        assert!(due < at(second + 1), "{due:?}");
        assert_eq!(hooks(&observer.update(due, &held(why))), [Hook::PostDemote]);
        let calls = observer.update(at(second + 1), &serving);
        assert_eq!(hooks(&calls), [Hook::PostPromote]);
        // The host stood still for some seconds, and nobody took over.
        assert_eq!(observer.update(at(second + 2), &held(why)), []);
        assert_eq!(observer.update(at(second + 2), &serving), []);
    }
    assert_eq!(observer.update(at(7), &held("peer")), [], "it goes on soon");
}

/// Story: a host that was cut off saw the arbitrator again a moment before it heard of its successor. It announced the
/// address of the service once more, and clients kept asking it after it had stepped down.
#[test]
fn a_primary_that_lost_its_lease_is_not_promoted_before_it_serves_again() {
    let mut superseded = quiet();
    superseded.resources[0].role = Some(Role::Secondary);
    for (end, called) in [(superseded, vec![]), (quiet(), vec![Hook::PostPromote])] {
        let mut observer = Observer::default();
        observer.update(at(0), &quiet());
        assert_eq!(observer.update(at(1), &held("quorum")), []);
        let calls = observer.update(at(2), &held("quorum"));
        assert_eq!(hooks(&calls), [Hook::PostDemote]);
        assert_eq!(observer.update(at(3), &held("peer")), []);
        assert_eq!(hooks(&observer.update(at(4), &end)), called);
    }
}

#[test]
fn what_a_daemon_that_died_served_is_told_to_be_served_no_more() {
    let mut status = quiet();
    status.resources[0].role = None;
    let mut observer = Observer::default();
    assert_eq!(observer.update(at(0), &status), []);
    assert_eq!(observer.next_deadline(), Some(at(10)));
    assert_eq!(hooks(&observer.update(at(10), &status)), [Hook::PostDemote]);
    assert_eq!(observer.update(at(11), &status), []);
    assert_eq!(observer.next_deadline(), None);

    let mut observer = Observer::default();
    assert_eq!(observer.update(at(0), &status), []);
    let calls = observer.update(at(4), &quiet());
    assert_eq!(hooks(&calls), [Hook::PostPromote], "it serves again");
}

#[test]
fn a_problem_is_told_when_it_lasts_and_when_it_is_over() {
    let mut observer = Observer::default();
    let well = quiet();
    let name = well.resources[0].name.clone();
    let mut ill = well.clone();
    ill.resources[0].problem = Some(Code::PeerAway);
    observer.update(at(0), &well);
    assert_eq!(observer.next_deadline(), None, "its role was told");
    assert_eq!(observer.update(at(1), &ill), []);
    assert_eq!(observer.update(at(2), &well), [], "it was short");
    assert_eq!(observer.update(at(10), &ill), []);
    assert_eq!(observer.next_deadline(), Some(at(13)));
    let calls = observer.update(at(13), &ill);
    assert_eq!(problems(&calls), [(Some(&*name), Some("W0108"))]);
    assert_eq!(observer.update(at(30), &ill), [], "once");
    assert_eq!(observer.update(at(40), &well), []);
    let calls = observer.update(at(43), &well);
    assert_eq!(problems(&calls), [(Some(&*name), None)]);
    assert_eq!(observer.next_deadline(), None);
}

#[test]
fn what_concerns_the_whole_cluster_has_no_resource() {
    let mut observer = Observer::default();
    let mut status = quiet();
    status.cluster.store_error = Some("no space left on device".to_owned());
    observer.update(at(0), &status);
    let calls = observer.update(at(5), &status);
    assert_eq!(problems(&calls), [(None, Some("W0138"))]);
}

#[test]
fn a_standing_problem_of_a_resource_hides_no_later_one() {
    use twinblk_api::{Code, Problem};
    let (mut observer, mut status) = (Observer::default(), quiet());
    let name = status.resources[0].name.clone();
    for (second, id) in [(0, Code::HostNotReady), (10, Code::BackupStale)] {
        status
            .cluster
            .self_check
            .push(Problem::new(id, "it stands").about(&name));
        observer.update(at(second), &status);
        let calls = observer.update(at(second + 5), &status);
        assert_eq!(problems(&calls), [(Some(&*name), Some(id.code()))]);
    }
}

#[test]
fn a_warning_of_a_resource_hides_no_critical_problem() {
    use twinblk_api::{Code, Problem};
    let (mut observer, mut status) = (Observer::default(), quiet());
    let name = status.resources[0].name.clone();
    status.resources[0].problem = Some(Code::PeerAway);
    for (second, id, expected) in [
        (0, Code::BackupStale, "W0108"),
        (10, Code::Diverged, "E0301"),
    ] {
        let problem = Problem::new(id, "besides").about(&name);
        status.cluster.self_check.push(problem);
        observer.update(at(second), &status);
        let calls = observer.update(at(second + 5), &status);
        assert_eq!(problems(&calls), [(Some(&*name), Some(expected))]);
    }
}

#[test]
fn a_hook_reads_one_line_that_fits_into_a_pipe() {
    let mut status = quiet();
    let queued = |status: &Status| QueuedCall {
        call: Call {
            hook: Hook::PostPromote,
            resource: Some(status.resources[0].name.clone()),
            problem: None,
        },
        status: Arc::new(status.clone()),
    };
    let line = stdin_for(&queued(&status));
    let value: serde_json::Value = serde_json::from_slice(&line).unwrap();
    assert_eq!(value["hook"], "post-promote");
    assert_eq!(value["status"]["role"], "Primary");
    status.resources[0].status = Some("x".repeat(run::STDIN_LEN_MAX));
    let line = stdin_for(&queued(&status));
    assert!(line.len() < run::STDIN_LEN_MAX);
    let value: serde_json::Value = serde_json::from_slice(&line).unwrap();
    assert!(value["status"].is_null());
}

/// Story: a disk began to hang during `reexec`, so the program was not started again. The other host took over with
/// its addresses, and no hook told this host to give them up.
#[test]
fn what_is_due_while_the_daemon_leaves_is_called_if_it_cannot() {
    let directory = TestDir::new("held");
    let barrier = Arc::<Barrier>::default();
    barrier.set(true);
    let runner = Runner {
        directory: directory.to_path_buf(),
        barrier: Arc::clone(&barrier),
    };
    let (sender, done) = mpsc::channel();
    let queued = QueuedCall {
        call: Observer::default().update(at(0), &quiet()).remove(0),
        status: Arc::new(quiet()),
    };
    let run = thread::spawn(move || {
        runner.run(&queued);
        sender.send(()).unwrap();
    });
    let held = done.recv_timeout(Duration::from_millis(200));
    assert_eq!(held, Err(RecvTimeoutError::Timeout));
    barrier.set(false);
    assert_eq!(done.recv(), Ok(()));
    run.join().unwrap();
}
