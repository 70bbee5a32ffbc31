//! Notifications of a whole cluster, by curl and by a sendmail that stores each mail in a file.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use test_common::files::{edit, write_with_mode};

use crate::admin::adjust::write_resource;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, RES, Setup};
use crate::support::programs::{Ran, have, run, twinadm, wait_for, wait_until};

const TIMEOUT: Duration = Duration::from_secs(90);
const REQUESTS_MAX: usize = 100;
const SECRET: &str = "hunter2";
const MAIL_UNIT: &str = include_str!("../../../tools/packaging/systemd/twinblk-sendmail@.service");

const SENDMAIL: &str = r#"#!/bin/sh
cd "${0%/*}" || exit
[ -e full ] && { echo "the spool is full" >&2; exit 75; }
{ echo "$@"; cat; } > "new.$$" && mv "new.$$" "mail/$$"
"#;

/// Returns a URL, and the bodies that are posted to it with the secret.
fn serve_webhook() -> (String, Receiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/{SECRET}", listener.local_addr().unwrap());
    let (posted, bodies) = channel();
    thread::spawn(move || {
        for stream in listener.incoming().take(REQUESTS_MAX).flatten() {
            let mut reader = BufReader::new(&stream);
            let head = Vec::from_iter(
                (&mut reader)
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|it| !it.is_empty()),
            );
            if !head.contains(&format!("X-Key: \"{SECRET}\\")) {
                continue;
            }
            let len = head
                .iter()
                .find_map(|it| it.strip_prefix("Content-Length: ")?.parse().ok());
            posted
                .send(serde_json::from_reader(reader.take(len.unwrap())).unwrap())
                .ok();
            (&stream).write_all(b"HTTP/1.1 204 No Content\r\n\r\n").ok();
        }
    });
    (url, bodies)
}

/// Runs the command of the packaged unit for each connection.
fn serve_mail_socket(socket: &Path, path: String) {
    let listener = UnixListener::bind(socket).unwrap();
    let command = MAIL_UNIT
        .lines()
        .find_map(|it| it.strip_prefix("ExecStart="))
        .unwrap()
        .replace("$$", "$");
    thread::spawn(move || {
        for stream in listener
            .incoming()
            .take(REQUESTS_MAX)
            .flatten()
            .map(OwnedFd::from)
        {
            let mut shell = Command::new("sh");
            shell
                .args(["-c", &command])
                .env("PATH", &path)
                .stdin(stream.try_clone().unwrap());
            shell.stdout(stream).status().unwrap();
        }
    });
}

/// Waits until there are `count` mails of that event, and checks that there are no more.
#[track_caller]
fn wait_mails(cluster: &Cluster, event: &str, count: usize) -> String {
    let mails = wait_for("the mail arrives", TIMEOUT, || {
        let files = fs::read_dir(cluster.dir.join("bin/mail"))
            .unwrap()
            .flatten();
        let mails = files.map(|it| fs::read_to_string(it.path()).unwrap());
        let mails =
            Vec::from_iter(mails.filter(|it| it.contains(&format!("X-Twinblk-Event: {event}\n"))));
        (mails.len() >= count).then_some(mails)
    });
    assert_eq!(mails.len(), count, "{mails:?}");
    mails.concat()
}

/// Without the `--node` that the kit adds.
fn test_all_nodes(cluster: &Cluster) -> Ran {
    run(Command::new(twinadm())
        .args(["notify", "test", "--run-dir"])
        .arg(cluster.run_dir(A)))
}

fn reconfigure(cluster: &Cluster, nodes: &[usize], old: &str, new: &str) {
    edit(&cluster.config_file(), |text| text.replace(old, new));
    for node in nodes {
        cluster.adm(*node, &["adjust"]).ok();
    }
}

#[test]
fn a_power_cut_causes_one_message_and_its_end_another() {
    if !have(&["curl"]) {
        return;
    }
    let mut cluster = Cluster::new(&Setup::default().timing("default").disk_len(8 << 20));
    let (bin, webhooks) = (cluster.dir.join("bin"), cluster.dir.join("etc/webhooks"));
    fs::create_dir_all(bin.join("mail")).unwrap();
    fs::create_dir(&webhooks).unwrap();
    write_with_mode(&bin.join("sendmail"), SENDMAIL, 0o755);
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    serve_mail_socket(&bin.join("socket"), path.clone());
    cluster
        .environment
        .extend([("PATH", path), ("no_proxy", "127.0.0.1".to_owned())]);
    let (url, bodies) = serve_webhook();
    let next = |event: &str| {
        let body = bodies.recv_timeout(TIMEOUT).unwrap();
        assert_eq!(body["event"], event, "{body}");
        body
    };
    let chat = format!("{url}\nX-Key: \"{SECRET}\\\n");
    write_with_mode(&webhooks.join("chat"), &chat, 0o644);
    let table = "[notify]\nmail = ['ops@lab.test']\nfrom = 'lab@lab.test'\nwebhooks = ['chat']\ndelay = '20s'\n";
    edit(&cluster.config_file(), |text| text + table);
    write_resource(&cluster, "vm-db");
    cluster.adm_on_both(&["create-md", "vm-db"]);
    cluster.bring_up();
    cluster.adm_on_both(&["up", "vm-db"]);
    cluster.adm(A, &["primary", "vm-db"]).ok();
    cluster.adm(A, &["wait-sync", "all"]).ok();
    cluster.kill(ARBITRATOR);
    cluster.start_with(ARBITRATOR, |it| {
        it.env("TWINBLK_SENDMAIL_SOCKET", bin.join("socket"))
    });

    // Each node shows what it cannot deliver, until a test succeeds.
    cluster.wait_problem(ARBITRATOR, "W0329", "mode 600");
    wait_until("all voters are met", TIMEOUT, || {
        [A, B].into_iter().all(|node| {
            let status = cluster.ask_status(node);
            status.is_some_and(|it| it["cluster"]["voters_seen"] == 3)
        })
    });
    fs::write(bin.join("full"), "").unwrap();
    assert_contains!(test_all_nodes(&cluster).exits(1), "E0553", "6 of 6");
    cluster.wait_problem(ARBITRATOR, "W0329", "the spool is full");
    fs::remove_file(bin.join("full")).unwrap();
    write_with_mode(&webhooks.join("chat"), &chat, 0o600);
    test_all_nodes(&cluster).ok();
    for node in [A, B, ARBITRATOR] {
        next("test");
        cluster.wait_no_problem(node, "W0329");
    }
    let head = "-i -t -f lab@lab.test\nFrom: lab@lab.test\nTo: ops@lab.test\n";
    assert_eq!(wait_mails(&cluster, "test", 3).matches(head).count(), 3);

    // From here on one receiver hangs. Moves are no failovers.
    let hung = TcpListener::bind("127.0.0.1:0").unwrap();
    write_with_mode(
        &webhooks.join("hung"),
        format!("http://{}/{SECRET}", hung.local_addr().unwrap()),
        0o600,
    );
    reconfigure(&cluster, &[A, B], "['chat']", "['hung', 'chat']");
    for (node, name) in [(B, "kvm-b"), (A, "kvm-a")] {
        cluster.adm(A, &["move", RES, name]).ok();
        cluster.wait_both_up_to_date(node);
    }

    fs::write(bin.join("full"), "").unwrap();
    cluster.fail_over_to(B);
    wait_until("both fail over", TIMEOUT, || {
        cluster
            .adm(B, &["role", "vm-db"])
            .stdout
            .starts_with("Primary")
    });
    reconfigure(&cluster, &[B], "'20s'", "'3s'");
    assert_eq!(next("problem")["failovers"], json!(["vm-db", RES]));

    // A crash loses no queued message, and repeats no delivered one.
    cluster.wait_problem(B, "W0329", "the spool is full");
    let log = cluster.log(B);
    wait_until("it is recorded", TIMEOUT, || {
        fs::read_to_string(&log)
            .unwrap()
            .contains("notified by webhook chat")
    });
    cluster.kill(B);
    fs::remove_file(bin.join("full")).unwrap();
    cluster.start(B);
    let subject = "Subject: [twinblk lab] PROBLEM: kvm-a does not answer; vm-db, vm-web failed over to kvm-b\n";
    assert_contains!(wait_mails(&cluster, "problem", 1), subject);
    cluster.rejoin(A);
    assert_eq!(
        next("resolved")["title"],
        "[twinblk lab] RESOLVED: kvm-a is back"
    );
    wait_mails(&cluster, "resolved", 1);

    cluster.kill_all(&[A, B]);
    reconfigure(&cluster, &[ARBITRATOR], "'3s'", "'1s'");
    assert_eq!(next("problem")["node"], "arb");
    assert_contains!(
        wait_mails(&cluster, "problem", 2),
        "neither kvm-a nor kvm-b answers"
    );
    assert!(
        cluster
            .full_logs()
            .unwrap()
            .iter()
            .all(|(_, log)| !log.contains(SECRET))
    );
}
