//! What the administrator hears when a real guest ends: `history`, the warning, mail and a webhook.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use test_common::files::{edit, write_with_mode};
use testkit::guest::{Guest, Key, Manner};

use super::{DOMAIN, LIMIT, configure, libvirts_of};
use crate::support::cluster::{A, B, Cluster, RES, Setup};
use crate::support::programs::{am_root, have, poll, wait_until};
use crate::support::webhook::{Webhook, write_chat_file};

const STAYS_OFF: &str = "W0340";

/// While the file `early` exists, this `virsh` shows a panic as libvirt does at first: as a pause without a reason. A
/// disk still reports an earlier error.
const VIRSH: &str = r#"#!/bin/bash
PATH=${PATH#*:}
[ -e "$(dirname "$0")/early" ] || exec virsh "$@"
[ "$4" = domblkerror ] && exec echo "vda: unspecified error"
set -o pipefail
virsh "$@" | sed -u '/state.state=6/ { s/6/3/; n; s/=1/=0/ }'
"#;

/// Two hosts that post to `webhook`, and whose mail is appended to the file `mails`. The guest runs on kvm-a.
fn notifying_hosts(webhook: &Webhook) -> Option<(Cluster, Guest)> {
    if !have(&["libvirtd", "virsh", "qemu-system-x86_64", "unshare", "curl"]) || !am_root() {
        return None;
    }
    let mut cluster = Setup::default().timing("default").prepare();
    let (bin, mails) = (cluster.dir.join("bin"), cluster.dir.join("mails"));
    fs::create_dir_all(&bin).unwrap();
    let script = format!("#!/bin/sh\ncat >> '{}'\n", mails.display());
    write_with_mode(&bin.join("sendmail"), &script, 0o755);
    write_with_mode(&bin.join("virsh"), VIRSH, 0o755);
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    cluster.environment.push(("PATH", path));
    let libvirts = libvirts_of(&mut cluster);
    configure(&cluster, "");
    write_chat_file(&mut cluster, &webhook.url);
    let table = "[notify]\nmail = ['ops@lab.test']\nwebhooks = ['chat']\ndelay = '1s'\n";
    edit(&cluster.config_file(), |text| text + table);
    let guest = Guest::new(DOMAIN, &cluster.disk(A), &cluster.dir).unwrap();
    for node in [A, B] {
        Manner::Idle.install(&cluster.disk(node)).unwrap();
        let disk = cluster.adm(node, &["guest", "xml", RES]).ok();
        guest.define(&libvirts[node], &disk).unwrap();
    }
    cluster.bring_up().unwrap();
    Some((cluster.with_libvirts(libvirts), guest))
}

/// Waits until the exits and kills in the history of `node` are as many as `wanted`, and contain those words.
#[track_caller]
fn assert_history(hosts: &Cluster, node: usize, wanted: &[&str]) {
    let mut texts = Vec::new();
    poll(LIMIT, || {
        let report = hosts.adm(node, &["history", RES, "-o", "json"]);
        let report: Value = serde_json::from_str(&report.stdout).ok()?;
        let entries = report["entries"].as_array()?.iter();
        let exits = entries.filter(|it| it["kind"] == "exit" || it["kind"] == "kill");
        texts = exits.map(|it| it["text"].to_string()).collect();
        (texts.len() >= wanted.len()).then_some(())
    });
    let agrees = texts
        .iter()
        .zip(wanted)
        .all(|(it, words)| it.contains(words));
    assert!(agrees && texts.len() == wanted.len(), "{texts:#?}");
}

#[track_caller]
fn wait_mail(hosts: &Cluster, words: &str) {
    wait_until(&format!("a mail says: {words}"), 3 * LIMIT, || {
        fs::read_to_string(hosts.dir.join("mails")).is_ok_and(|it| it.contains(words))
    });
}

#[test]
fn a_panic_that_looks_like_a_disk_error_is_not_resumed() {
    let webhook = Webhook::serve("127.0.0.1", |_, _| 200);
    let Some((hosts, guest)) = notifying_hosts(&webhook) else {
        return;
    };
    guest.wait_record("boots", |it| it.boots == 1).unwrap();
    hosts.wait_guest(A, "running");
    let early = hosts.dir.join("bin/early");
    fs::write(&early, "").unwrap();
    guest.press(hosts.libvirt(A), Key::Panic).unwrap();
    hosts.wait_problem(A, "W0145", "paused-io");
    assert_eq!(guest.state(hosts.libvirt(A)).unwrap(), "crashed (panicked)");
    fs::remove_file(early).unwrap();
    hosts.wait_problem(A, STAYS_OFF, "web panicked");
}

#[test]
fn each_end_of_a_guest_is_reported_with_its_cause() {
    let webhook = Webhook::serve("127.0.0.1", |_, _| 200);
    let Some((mut hosts, guest)) = notifying_hosts(&webhook) else {
        return;
    };
    let wait_boots = |hosts: &Cluster, boots| {
        guest.wait_record("boots", |it| it.boots == boots).unwrap();
        hosts.wait_guest(A, "running");
    };
    let signal = |signal| kill(Pid::from_raw(hosts.process(A).unwrap()), signal).unwrap();
    wait_boots(&hosts, 1);

    signal(Signal::SIGKILL);
    wait_boots(&hosts, 2);
    wait_mail(&hosts, "the guest web crashed on kvm-a");
    let exit = webhook.wait_exit("the guest web crashed on kvm-a");
    assert!(
        exit["resource"] == RES && exit["cause"] == "crashed" && exit["count"] == 1,
        "{exit}"
    );

    signal(Signal::SIGTERM);
    hosts.wait_problem(A, STAYS_OFF, "twinadm start");
    wait_mail(&hosts, "the guest web shut down on kvm-a, and stays off");
    hosts.adm(B, &["start", RES]).ok();
    wait_boots(&hosts, 3);
    hosts.wait_no_problem(A, STAYS_OFF);

    let panic_with = |action| {
        let words = ["set-lifecycle-action", DOMAIN, "crash", action, "--live"];
        hosts.libvirt(A).virsh(&words).ok();
        guest.press(hosts.libvirt(A), Key::Panic).unwrap();
    };
    panic_with("restart");
    wait_boots(&hosts, 4);
    assert_history(&hosts, A, &["SIGKILL", "SIGTERM", "panicked"]);
    panic_with("preserve");
    hosts.wait_problem(A, STAYS_OFF, "web panicked");
    edit(&hosts.resource_file(), |text| {
        text + "restart = \"always\"\n"
    });
    hosts.adm(A, &["adjust"]).ok();
    wait_boots(&hosts, 5);
    hosts.libvirt(A).virsh(&["destroy", DOMAIN]).ok();
    wait_boots(&hosts, 6);
    edit(&hosts.resource_file(), |text| {
        text.replace("restart = \"always\"\n", "")
    });

    // The guardian freezes the guest of the dead daemon. Then the guest shuts down while no daemon runs at all.
    hosts.wait_both_up_to_date(A);
    hosts.kill(A);
    hosts.wait_guest(B, "running");
    hosts.kill(B);
    kill(Pid::from_raw(hosts.process(B).unwrap()), Signal::SIGTERM).unwrap();
    guest.wait_state(hosts.libvirt(B), "shut off").unwrap();
    hosts.start_all(&[A, B]);
    hosts.wait_problem(B, STAYS_OFF, "twinadm stop");
    hosts.adm(B, &["stop", RES]).ok();
    hosts.wait_no_problem(B, STAYS_OFF);

    assert_history(&hosts, B, &["shut down on kvm-b"]);
    let on_a = [
        "SIGKILL",
        "SIGTERM",
        "panicked",
        "panicked",
        "killed by twinblk on kvm-a: it had crashed",
        "virsh destroy",
        "killed by twinblk on kvm-a: a newer view has taken its disks",
    ];
    assert_history(&hosts, A, &on_a);
}
