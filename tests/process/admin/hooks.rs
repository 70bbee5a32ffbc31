//! Hooks: programs that are called when something happened.

use std::fs;
use std::path::Path;

use test_common::files::write_with_mode;

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::wait_for;

/// Story: a hook asks a service that does not answer, and ends that by a timeout. It also takes much memory, on a
/// host whose service manager protects the daemon from the OOM killer; hooks must not inherit that.
#[test]
fn a_hook_can_end_what_it_started_and_is_not_spared_like_the_daemon() {
    let cluster = Setup::default().serving();
    // A service manager lowers this value, which needs root; a raised one is inherited in the same way.
    fs::write(format!("/proc/{}/oom_score_adj", cluster.pid(A)), "500").unwrap();
    let (directory, told) = (cluster.dir.join("etc/hooks"), cluster.dir.join("told"));
    let script = format!(
        "#!/bin/sh\ntimeout 1 sleep 60\necho $? $(cat /proc/self/oom_score_adj) > {0}.new\nmv {0}.new {0}\n",
        told.display()
    );
    put_hooks(&cluster, &directory, &["post-promote"], &script);
    let told = wait_for("the hook has ended", TIMEOUT, || {
        fs::read_to_string(&told).ok()
    });
    assert_eq!(told, "124 0\n");
}

/// Makes the hooks in another directory and moves that to its place, since a hook is run as soon as it is there.
fn put_hooks(cluster: &Cluster, directory: &Path, hooks: &[&str], script: &str) {
    let made = cluster.dir.join("made");
    fs::create_dir(&made).unwrap();
    for hook in hooks {
        let path = made.join(hook);
        write_with_mode(&path, script, 0o755);
    }
    fs::rename(&made, directory).unwrap();
}

#[test]
fn hooks_follow_a_resource_from_node_to_node_and_to_its_end() {
    let mut cluster = Setup::default().serving();
    let (directory, told) = (cluster.dir.join("etc/hooks"), cluster.dir.join("told"));
    let script = format!(
        "#!/bin/sh\nread -r line\ncase \"$line\" in *'\"hook\":\"'$TWINBLK_HOOK'\"'*) ;; *) exit 1;; esac\n\
         echo $TWINBLK_HOOK $TWINBLK_NODE $TWINBLK_RESOURCE >> {}\n",
        told.display()
    );
    let hooks = ["post-promote", "post-demote"];
    put_hooks(&cluster, &directory, &hooks, &script);

    let follows = |what: String| {
        wait_for(&what, TIMEOUT, || {
            let text = fs::read_to_string(&told).unwrap_or_default();
            text.lines().any(|line| line == what).then_some(())
        });
    };
    follows(format!("post-promote kvm-a {RES}"));
    cluster.wait_both_up_to_date(A);
    let moved = cluster.adm(A, &["move", RES, "kvm-b"]);
    assert_eq!(moved.code, Some(0), "{moved:?}");
    follows(format!("post-demote kvm-a {RES}"));
    follows(format!("post-promote kvm-b {RES}"));
    // An orderly stop waits for the hook.
    cluster.terminate(B, TIMEOUT);
    let text = fs::read_to_string(&told).unwrap();
    let last = format!("post-demote kvm-b {RES}");
    assert!(text.lines().any(|line| line == last), "{text}");
}

/// Story: the daemon is upgraded under its guests, and a hook is slow. The guests depend on leases that would run out
/// while it runs.
#[test]
fn a_daemon_that_starts_again_in_its_place_calls_no_hook_for_that() {
    let cluster = Setup::default().serving();
    let (directory, told) = (cluster.dir.join("etc/hooks"), cluster.dir.join("told"));
    let script = format!(
        "#!/bin/sh\necho $TWINBLK_HOOK $TWINBLK_NODE >> {}\n",
        told.display()
    );
    let hooks = ["post-promote", "post-demote"];
    put_hooks(&cluster, &directory, &hooks, &script);
    let promoted = |times: usize| {
        wait_for("it is told who serves", TIMEOUT, || {
            let text = fs::read_to_string(&told).unwrap_or_default();
            let count = text
                .lines()
                .filter(|it| *it == "post-promote kvm-a")
                .count();
            (count == times).then_some(())
        });
    };
    promoted(1);
    cluster.adm(A, &["reexec"]).ok();
    promoted(2);
    // Only what the old process logged before its end counts.
    let log = fs::read_to_string(cluster.dir.join("kvm-a.log")).unwrap();
    let (before, _) = log.rsplit_once("stopped").unwrap();
    assert!(!before.contains("hook post-demote"), "{before}");
}

/// Story: the mail relay was a guest of the host that died. The hook that notifies people waits for it, and must not
/// delay the hook that gives an address to the host that serves now.
#[test]
fn a_hook_for_roles_does_not_wait_for_one_that_tells_people() {
    let mut cluster = Setup::default().serving();
    let directory = cluster.dir.join("etc/hooks");
    let dir = cluster.dir.display();
    let script = format!(
        "#!/bin/sh\n[ $TWINBLK_NODE = kvm-a ] || exit 0\n\
         [ $TWINBLK_HOOK = problem ] || {{ touch {dir}/demoted; exit; }}\n\
         touch {dir}/begun; until [ -e {dir}/demoted ]; do sleep 0.1; done; touch {dir}/met\n"
    );
    put_hooks(&cluster, &directory, &["problem", "post-demote"], &script);
    cluster.kill(B);
    let is_there = |name: &str| {
        let file = cluster.dir.join(name);
        wait_for(name, TIMEOUT, || file.exists().then_some(()));
    };
    is_there("begun");
    cluster.adm(A, &["secondary", RES]).ok();
    is_there("met");
}

/// Story: every hook asks a file server that does not answer. The volume is served, moved and taken over all the same.
#[test]
fn nothing_waits_for_a_hook_that_hangs() {
    let mut cluster = Setup::default().prepare();
    let directory = cluster.dir.join("etc/hooks");
    let script = format!(
        "#!/bin/sh\ntouch {}/$TWINBLK_HOOK-$TWINBLK_NODE\nexec sleep 60\n",
        cluster.dir.display()
    );
    let hooks = [
        "post-promote",
        "post-demote",
        "resync-start",
        "resync-done",
        "problem",
    ];
    put_hooks(&cluster, &directory, &hooks, &script);
    let hangs = |cluster: &Cluster, node: usize| {
        let begun = cluster.dir.join(format!("post-promote-{}", NAMES[node]));
        wait_for("the hook has begun", TIMEOUT, || {
            begun.exists().then_some(())
        });
    };
    cluster.bring_up().unwrap();
    hangs(&cluster, A);
    cluster.adm(A, &["move", RES, NAMES[B]]).ok();
    cluster.attach(B).write(0, &[1; 4096]).unwrap();
    hangs(&cluster, B);
    cluster.wait_both_up_to_date(B);
    cluster.fail_over_to(A);
    assert_eq!(cluster.attach(A).read(0, 4096).unwrap(), [1; 4096]);
    cluster.rejoin(B);
    cluster.adm(A, &["down", RES, "--force"]).ok();
}
