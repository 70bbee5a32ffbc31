//! Notifications of a whole cluster, by curl and by a sendmail that stores each mail in a file.

use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, thread};

use serde_json::{Value, json};
use test_common::files::{edit, write_with_mode};

use crate::admin::adjust::write_resource;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, RES, Setup};
use crate::support::programs::{Ran, have, program, run, twinadm, wait_for, wait_until};
use crate::support::webhook::{Webhook, write_chat_file};

const TIMEOUT: Duration = Duration::from_secs(90);
const REQUESTS_MAX: usize = 100;
const SECRET: &str = "hunter2";
const MAIL_UNIT: &str = include_str!("../../../tools/packaging/systemd/twinblk-sendmail@.service");

const SENDMAIL: &str = r#"#!/bin/sh
cd "${0%/*}" || exit
[ -e full ] && { echo "the spool is full" >&2; exit 75; }
{ echo "$@"; cat; } > "new.$$" && mv "new.$$" "mail/$$"
"#;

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
    let mut cluster = Setup::default()
        .timing("default")
        .disk_len(8 << 20)
        .prepare();
    let (bin, webhooks) = (cluster.dir.join("bin"), cluster.dir.join("etc/webhooks"));
    fs::create_dir_all(bin.join("mail")).unwrap();
    fs::create_dir(&webhooks).unwrap();
    write_with_mode(&bin.join("sendmail"), SENDMAIL, 0o755);
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    serve_mail_socket(&bin.join("socket"), path.clone());
    cluster
        .environment
        .extend([("PATH", path), ("no_proxy", "127.0.0.1".to_owned())]);
    let webhook = Webhook::serve("127.0.0.1", |head, _| {
        match head.contains(&format!("X-Key: \"{SECRET}\\")) {
            true => 204,
            false => 401,
        }
    });
    let url = format!("{}/{SECRET}", webhook.url);
    let next = |event: &str| {
        let body = webhook.wait(|_| true);
        assert_eq!(body["event"], event, "{body}");
        body
    };
    let chat = format!("{url}\nX-Key: \"{SECRET}\\\n");
    write_with_mode(&webhooks.join("chat"), &chat, 0o644);
    let table = "[notify]\nmail = ['ops@lab.test']\nfrom = 'lab@lab.test'\nwebhooks = ['chat']\ndelay = '20s'\n";
    edit(&cluster.config_file(), |text| text + table);
    write_resource(&cluster, "vm-db");
    cluster.adm_on_both(&["create-md", "vm-db"]);
    cluster.bring_up().unwrap();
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
    cluster.start(B).unwrap();
    cluster.wait_problem(B, "W0329", "the spool is full");
    fs::remove_file(bin.join("full")).unwrap();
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
    assert!((0..3).all(|node| !cluster.log_text(node).contains(SECRET)));
}

/// The line that `notify test` advises to add to a webhook's file.
#[track_caller]
fn advised_line(output: &str) -> &str {
    let line = output.split('`').nth(1);
    line.unwrap_or_else(|| panic!("no advice in {output}"))
}

fn cluster_with_chat(file: &str) -> Cluster {
    let mut cluster = Setup::default()
        .timing("default")
        .disk_len(8 << 20)
        .prepare();
    write_chat_file(&mut cluster, file);
    let table = "[notify]\nwebhooks = ['chat']\ndelay = '1s'\n";
    edit(&cluster.config_file(), |text| text + table);
    cluster
}

#[test]
fn an_advised_format_is_accepted_and_other_nodes_deliver_for_a_host_that_cannot() {
    if !have(&["curl"]) {
        return;
    }
    // Like Discord, it wants `content`. It is unavailable except for messages with the words in `admitted`.
    let admitted = Arc::new(Mutex::new("TEST"));
    let words = Arc::clone(&admitted);
    let webhook = Webhook::serve("127.0.0.1", move |_, body| match body["content"].as_str() {
        None => 400,
        Some(text) if text.contains(*words.lock().unwrap()) => 200,
        Some(_) => 503,
    });
    let wait = |words: &str| webhook.wait(|body| body["content"].to_string().contains(words));
    let url = format!("{}/api/webhooks/1/{SECRET}", webhook.url);
    let mut cluster = cluster_with_chat(&url);
    cluster.bring_up().unwrap();

    let refusal = cluster.adm(A, &["notify", "test"]).exits(1);
    write_chat_file(&mut cluster, &format!("{url}\n{}", advised_line(&refusal)));
    cluster.adm(A, &["notify", "test"]).ok();
    wait("TEST: kvm-a can notify you");

    *admitted.lock().unwrap() = "kvm-b has delivered this message, because kvm-a could not";
    cluster.kill(ARBITRATOR);
    wait("PROBLEM: the arbitrator arb does not answer");
    cluster.wait_problem(A, "W0329", "HTTP status 503");
    cluster.wait_problem(B, "W0365", "kvm-a cannot notify by webhook chat");

    *admitted.lock().unwrap() = "arb has delivered this message";
    cluster.start(ARBITRATOR).unwrap();
    wait("RESOLVED: arb is back");

    *admitted.lock().unwrap() = "";
    test_all_nodes(&cluster).ok();
    for node in [A, B] {
        cluster.wait_no_problem(node, "W0329");
        cluster.wait_no_problem(node, "W0365");
    }
}

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
#[ignore = "needs the server of ntfy, which Debian has from version 13"]
fn a_real_ntfy_is_recognised_and_shows_the_message() {
    if !have(&["curl", "ntfy"]) {
        return;
    }
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr();
    let address = free.unwrap().to_string();
    let url = format!("http://{address}/ops");
    let mut cluster = cluster_with_chat(&url);
    let config = cluster.dir.join("ntfy.yml");
    fs::write(&config, format!("listen-http: \"{address}\"\n")).unwrap();
    let mut ntfy = Command::new("ntfy");
    let _server = Server(
        ntfy.args(["serve", "--config"])
            .arg(config)
            .spawn()
            .unwrap(),
    );
    wait_until("ntfy listens", TIMEOUT, || {
        TcpStream::connect(&address).is_ok()
    });
    cluster.bring_up().unwrap();

    let output = cluster.adm(A, &["notify", "test"]).ok();
    write_chat_file(&mut cluster, &format!("{url}\n{}", advised_line(&output)));
    assert_eq!(
        cluster.adm(A, &["notify", "test"]).ok(),
        "kvm-a: webhook chat: sent\n"
    );
    cluster.kill(ARBITRATOR);
    let poll = format!("{url}/json?poll=1");
    let shown = wait_for("ntfy has the problem", TIMEOUT, || {
        let all = program("curl", &["--silent", "--noproxy", "*", &poll]).ok();
        let mut all = all
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        all.find(|it| it["title"] == "[twinblk lab] PROBLEM: the arbitrator arb does not answer")
    });
    assert_eq!(shown["priority"], 4);
    let text = shown["message"].as_str().unwrap();
    assert!(
        text.starts_with("warning [W0137]: the arbitrator arb does not answer\n  why "),
        "{text}"
    );
}
