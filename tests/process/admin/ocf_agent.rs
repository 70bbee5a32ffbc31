//! The resource agent for Pacemaker, called as Pacemaker calls it. A program in the place of `crm_attribute` notes
//! which node may be promoted.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use test_common::files::write_with_mode;

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{Ran, have, run, twinadm, wait_for};

// Exit codes of the Open Cluster Framework.
const SUCCESS: i32 = 0;
const ERR_GENERIC: i32 = 1;
const ERR_ARGS: i32 = 2;
const ERR_UNIMPLEMENTED: i32 = 3;
const ERR_CONFIGURED: i32 = 6;
const NOT_RUNNING: i32 = 7;
const RUNNING_PROMOTED: i32 = 8;

/// Pacemaker decides, so twinblk must not.
const MANUAL: &str = "failover = \"manual\"\n";

/// The agent for `resource` on `node`, which gets 20 s.
fn agent(cluster: &Cluster, node: usize, resource: &str, action: &str) -> Ran {
    let programs = cluster.dir.join("programs");
    if !programs.exists() {
        fs::create_dir(&programs).unwrap();
        // On kvm-b it exits as it does without a connection to Pacemaker, which must change no action's result.
        let notes = "#!/bin/sh\necho \"$*\" > \"$SCORE_FILE\"\n\
                     case $SCORE_FILE in *kvm-b) exit 102 ;; esac\n";
        let program = programs.join("crm_attribute");
        write_with_mode(&program, notes, 0o755);
    }
    let path = std::env::var("PATH").unwrap();
    let built = twinadm().parent().unwrap().display();
    let path = format!("{}:{built}:{path}", programs.display());
    let agent = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/packaging/ocf/twinblk");
    run(Command::new(agent)
        .arg(action)
        .env("PATH", path)
        .env("SCORE_FILE", score_file(cluster, node))
        .env("OCF_RESOURCE_INSTANCE", "web")
        .env("OCF_RESKEY_CRM_meta_timeout", "20000")
        .env("OCF_RESKEY_resource", resource)
        .env("OCF_RESKEY_run_dir", cluster.run_dir(node)))
}

fn score_file(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.dir.join(format!("score-{}", NAMES[node]))
}

/// Calls the agent on `node`, and panics unless it exits with `code`. Returns its stderr.
#[track_caller]
fn expect(cluster: &Cluster, node: usize, action: &str, code: i32) -> String {
    agent(cluster, node, RES, action).exits(code)
}

/// Whether the agent last told Pacemaker that `node` may be promoted.
fn may_be_promoted(cluster: &Cluster, node: usize) -> bool {
    let told = fs::read_to_string(score_file(cluster, node)).unwrap();
    let (may, may_not) = (told.contains("--update 10000"), told.contains("--delete"));
    assert!(may != may_not, "{told}");
    may
}

/// Story: Pacemaker finds a resource that is Primary already, moves it to the other host, and stops it. Each action is
/// repeated, as Pacemaker does when it was not told the result.
#[test]
fn pacemaker_moves_a_resource_and_stops_it_while_both_replicas_stay_up() {
    let cluster = Setup::default().resource(MANUAL).serving();
    expect(&cluster, A, "validate-all", SUCCESS);
    expect(&cluster, A, "monitor", RUNNING_PROMOTED);
    expect(&cluster, B, "monitor", NOT_RUNNING);
    assert!(may_be_promoted(&cluster, A) && !may_be_promoted(&cluster, B));
    for _ in 0..2 {
        expect(&cluster, B, "start", SUCCESS);
        expect(&cluster, B, "monitor", SUCCESS);
    }
    assert!(may_be_promoted(&cluster, B));

    // Never both: the refusal says why, in the line that `pcs status` shows.
    let refused = expect(&cluster, B, "promote", ERR_GENERIC);
    assert_contains!(refused, "ocf-exit-reason:error[E0412]");
    expect(&cluster, A, "monitor", RUNNING_PROMOTED);
    for _ in 0..2 {
        expect(&cluster, A, "demote", SUCCESS);
        expect(&cluster, A, "monitor", SUCCESS);
    }
    for _ in 0..2 {
        expect(&cluster, B, "promote", SUCCESS);
        expect(&cluster, B, "monitor", RUNNING_PROMOTED);
    }
    drop(cluster.attach(B));

    for node in [B, A] {
        for _ in 0..2 {
            expect(&cluster, node, "stop", SUCCESS);
            expect(&cluster, node, "monitor", NOT_RUNNING);
        }
        assert!(!may_be_promoted(&cluster, node));
    }
    cluster.wait_status(A, "the replicas are still mirrored", |status| {
        status["role"] == "Secondary"
            && status["peers"][0]["connection"] == "Connected"
            && status["in_sync"].as_array().is_some_and(|it| it.len() == 2)
    });
}

/// Story: a host dies, and the other one goes on alone. Then that one dies, too, and the first one comes back with its
/// old data (row 84 of the failure model).
#[test]
fn pacemaker_promotes_the_survivor_and_never_the_old_copy() {
    let mut cluster = Setup::default().resource(MANUAL).serving();
    for node in [A, B] {
        expect(&cluster, node, "start", SUCCESS);
    }
    expect(&cluster, A, "promote", SUCCESS);
    // A daemon that is started again is no failure, although it does not serve at once.
    cluster.restart(A);
    cluster.adm(A, &["status"]).ok();
    expect(&cluster, A, "monitor", RUNNING_PROMOTED);
    cluster.wait_both_up_to_date(A);

    cluster.kill(A);
    expect(&cluster, A, "monitor", NOT_RUNNING);
    assert!(!may_be_promoted(&cluster, A));
    expect(&cluster, A, "stop", SUCCESS);
    expect(&cluster, B, "promote", SUCCESS);
    cluster.wait_in_sync(B, 1);
    cluster.kill(B);
    cluster.start(A).unwrap();
    cluster.wait_field(A, "/volumes/0/disk", "Outdated");
    expect(&cluster, A, "start", SUCCESS);
    assert!(!may_be_promoted(&cluster, A));
    let refused = expect(&cluster, A, "promote", ERR_GENERIC);
    assert_contains!(refused, "E0411");
    expect(&cluster, A, "monitor", SUCCESS);
}

/// Story: a daemon hangs, and may still answer guests. Pacemaker must not take it for one that has ended, and has to
/// fence its host.
#[test]
fn a_daemon_that_hangs_is_not_reported_as_stopped() {
    let cluster = Setup::default().resource(MANUAL).serving();
    expect(&cluster, A, "monitor", RUNNING_PROMOTED);
    cluster.signal(A, Signal::SIGSTOP);
    expect(&cluster, A, "monitor", ERR_GENERIC);
    expect(&cluster, A, "stop", ERR_GENERIC);
}

/// Story: a Primary that no voter answers could not record that it serves no more. So it cannot be demoted, and does not
/// say so either.
#[test]
fn a_demotion_that_nobody_can_record_fails() {
    let mut cluster = Setup::default().resource(MANUAL).serving();
    cluster.kill(B);
    cluster.kill(ARBITRATOR);
    expect(&cluster, A, "demote", ERR_GENERIC);
    cluster.start(ARBITRATOR).unwrap();
    wait_for("the arbitrator is met again", TIMEOUT, || {
        (cluster.ask_status(A)?["cluster"]["voters_seen"] == 2).then_some(())
    });
    expect(&cluster, A, "demote", SUCCESS);
}

#[test]
fn the_agent_refuses_what_pacemaker_cannot_manage() {
    let cluster = Setup::default().serving();
    for action in ["validate-all", "start"] {
        let refused = expect(&cluster, B, action, ERR_ARGS);
        assert_contains!(refused, "failover = \"manual\"");
        agent(&cluster, B, "vm-other", action).exits(ERR_ARGS);
    }
    for name in ["", "all", "--force", "vm-web:kvm-a"] {
        for action in ["validate-all", "start", "monitor", "promote", "demote"] {
            agent(&cluster, A, name, action).exits(ERR_CONFIGURED);
        }
        // Pacemaker stops what it could not start, and fences a host that cannot. `all` must not stop everything.
        agent(&cluster, A, name, "stop").exits(SUCCESS);
    }
    expect(&cluster, B, "migrate_to", ERR_UNIMPLEMENTED);
    cluster.wait_primary(A);
}

/// crmsh and pcs read this, and refuse an agent whose description they cannot parse.
#[test]
fn the_agent_describes_each_of_its_actions_in_xml() {
    require!(have(&["python3"]));
    let agent = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/packaging/ocf/twinblk");
    let described = run(Command::new(agent).arg("meta-data")).ok();
    let names = "import sys, xml.etree.ElementTree as tree\n\
                 root = tree.fromstring(sys.argv[1])\n\
                 assert root.tag == 'resource-agent' and root.get('name') == 'twinblk'\n\
                 print(*sorted({it.get('name') for it in root.iter('action')}))\n\
                 print(*(it.get('name') for it in root.iter('parameter')))";
    let names = run(Command::new("python3").args(["-c", names, &described])).ok();
    assert_eq!(
        names,
        "demote meta-data monitor promote start stop validate-all\nresource run_dir map\n"
    );
}
