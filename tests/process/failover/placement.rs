//! A resource goes back to the node it is preferred on, and stays where an operator put it.

use serde_json::Value;

use crate::guests::add_guest;
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{am_root, have, poll, wait_for};

fn word(cluster: &Cluster, node: usize) -> Option<String> {
    let status = cluster.query(node)?;
    Some(status["placement"]["word"].as_str()?.to_owned())
}

#[track_caller]
fn wait_word(cluster: &Cluster, node: usize, wanted: &str) {
    wait_for(wanted, TIMEOUT, || {
        (word(cluster, node)? == wanted).then_some(())
    });
}

fn place(cluster: &Cluster, node: usize) -> String {
    let ran = cluster.adm(node, &["why", RES, "-o", "json"]);
    let why: Value = serde_json::from_str(&ran.stdout).unwrap();
    why["placement"]["text"].as_str().unwrap_or("").to_owned()
}

/// After a failure the resource returns to its preferred node. A move by hand holds until `up`, also across a
/// restart.
#[test]
fn a_resource_goes_home_by_itself_and_stays_where_people_put_it() {
    let mut cluster = Setup::default()
        .resource("prefer = \"kvm-a\"\nhold-down = \"500ms\"\n")
        .serving();
    wait_word(&cluster, A, "home");
    wait_word(&cluster, B, "not-here");

    cluster.fail_over_to(B);
    wait_word(&cluster, B, "not-ready");
    let shown = cluster.adm(B, &["status", RES]);
    assert_contains!(shown.stdout, "prefer:kvm-a failback:not-ready");
    cluster.start(A).unwrap();
    cluster.wait_both_up_to_date(A);
    wait_for("the reason is noted", TIMEOUT, || {
        let told = cluster.adm(B, &["history", RES]).stdout;
        told.contains("back to its preferred node").then_some(())
    });

    let moved = cluster.adm(A, &["move", RES, NAMES[B]]);
    assert!(
        moved.code == Some(0)
            && moved
                .stderr
                .contains("only after: twinadm up vm-web --node kvm-a"),
        "{moved:?}"
    );
    cluster.wait_both_up_to_date(B);
    for node in [A, B] {
        wait_word(&cluster, node, "by-hand");
    }
    // The move by hand survives a restart.
    cluster.kill(A);
    cluster.rejoin(A);
    wait_word(&cluster, B, "by-hand");
    wait_for("the other node knows it, too", TIMEOUT, || {
        place(&cluster, A)
            .contains("moved to kvm-b by hand at")
            .then_some(())
    });
    let up = cluster.adm(A, &["up", RES]);
    assert_contains!(up.stderr, "its preferred node counts again");
    cluster.wait_both_up_to_date(A);
}

/// A full disk does not prevent a move. Its record is written once there is room.
#[test]
fn a_move_says_that_it_is_not_recorded_and_is_recorded_later() {
    let cluster = Setup::default().resource("prefer = \"kvm-a\"\n").serving();
    let obstacle = cluster.state_dir(A).join("placement.new");
    std::fs::create_dir(&obstacle).unwrap();
    let moved = cluster.adm(A, &["move", RES, NAMES[B]]);
    assert!(
        moved.code == Some(0) && moved.stderr.contains("before it can record this"),
        "{moved:?}"
    );
    std::fs::remove_dir(&obstacle).unwrap();
    wait_for("the move is recorded", TIMEOUT, || {
        let text = std::fs::read_to_string(cluster.state_dir(A).join("placement")).ok()?;
        text.contains("away vm-web").then_some(())
    });
}

/// `prefer` and `failback` can be adjusted while the resource serves.
#[test]
fn a_preference_is_adjusted_while_it_serves() {
    let cluster = Setup::default()
        .resource("prefer = \"kvm-b\"\nhold-down = \"0s\"\nfailback = \"never\"\n")
        .serving();
    wait_word(&cluster, A, "never");
    for node in [A, B] {
        let file = cluster.dir.join("etc/resources.d/vm-web.toml");
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, text.replace("\"never\"", "\"when-synced\"")).unwrap();
        cluster.adm(node, &["adjust", RES]).ok();
    }
    // The node was chosen by hand, with `primary`.
    wait_word(&cluster, A, "by-hand");
    cluster.adm(A, &["up", RES]).ok();
    cluster.wait_both_up_to_date(B);
}

/// Waits until `node` reaches the address of `[quorum] ping`, or does not.
#[track_caller]
fn wait_reached(cluster: &Cluster, node: usize, wanted: bool) {
    wait_for("what is reached", TIMEOUT, || {
        let ran = cluster.adm(node, &["status", "-o", "json"]);
        let status: Value = serde_json::from_str(&ran.stdout).ok()?;
        (status["cluster"]["ping"][0]["reached"] == wanted).then_some(())
    });
}

/// Lets `kvm-a` lose the address of `[quorum] ping`. Both hosts ping the same one, such as a gateway, so this drops the
/// requests of one daemon, which carry its process id.
fn lose_network(cluster: &Cluster) {
    for node in [A, B] {
        wait_reached(cluster, node, true);
    }
    cluster
        .nft("add table inet lan; add chain inet lan out { type filter hook output priority 0; }");
    let asker = cluster.pid(A) & 0xFFFF;
    cluster.nft(&format!(
        "add rule inet lan out icmp id {asker} icmp type echo-request drop"
    ));
    wait_reached(cluster, A, false);
}

/// Story: a host with a hundred guests lost its LAN. They shut down one after the other, and each took a minute.
#[test]
fn guests_on_a_host_without_their_network_shut_down_together() {
    require!(am_root() && have(&["ip", "nft"]));
    // With short timeouts, a stalled disk looks like a failed peer, and then the guests stay for another minute.
    let setup = Setup::default()
        .timing("default")
        .firewalled()
        .quorum("ping = [\"127.0.0.2\"]\n");
    // Long enough to see both guests stopping, also on a busy machine.
    let on_demote = "on-demote = \"shutdown:12s,destroy\"\n";
    let Some(hosts) = setup.running(on_demote) else {
        return;
    };
    add_guest(&hosts, "vm-mail", on_demote);
    // A resource that the peer cannot take yet would leave later.
    for node in [A, B] {
        hosts.adm(node, &["wait-sync", "vm-mail"]).ok();
    }
    let wait_both = |node: usize, state: &str| {
        let found = poll(TIMEOUT * 3, || {
            let ran = hosts.adm(node, &["status", "-o", "json"]);
            let status: Value = serde_json::from_str(&ran.stdout).ok()?;
            let mut guests = status["resources"]
                .as_array()?
                .iter()
                .map(|it| &it["guest"]);
            let is_so = |it: &Value| it["state"] == state && it["node"] == NAMES[node];
            guests.all(is_so).then_some(())
        });
        let history = |name| hosts.adm(A, &["history", name]).stdout;
        let newest = |name| {
            history(name)
                .lines()
                .rev()
                .take(4)
                .collect::<Vec<_>>()
                .join(" | ")
        };
        assert!(
            found.is_some(),
            "not both are {state} on {}\n{}\n{}\n{}",
            NAMES[node],
            newest(RES),
            newest("vm-mail"),
            hosts.logs()
        );
    };
    wait_both(A, "running");
    lose_network(&hosts);
    wait_both(A, "stopping");
    wait_both(B, "running");
}

/// The Primary's host does not reach an address that the other host reaches: the resource moves there without
/// an order, and returns only once its preferred host reaches the address again.
#[test]
fn a_host_that_lost_the_guests_network_gives_them_to_the_other() {
    require!(am_root() && have(&["ip", "nft"]));
    let cluster = Setup::default()
        .firewalled()
        .quorum("ping = [\"127.0.0.2\"]\n")
        .resource("prefer = \"kvm-a\"\nhold-down = \"500ms\"\n")
        .serving();
    lose_network(&cluster);
    let told = cluster.adm(A, &["status"]);
    assert_contains!(told.stdout, "127.0.0.2 of [quorum] ping");
    // Five lost answers, ten seconds of waiting, and a question to the other host every five seconds.
    wait_for("the other host serves", TIMEOUT * 3, || {
        (cluster.query(B)?["role"] == "Primary").then_some(())
    });
    wait_for("it is told why", TIMEOUT, || {
        let told = cluster.adm(A, &["history", RES]);
        let why = "kvm-a does not reach 127.0.0.2, but kvm-b does";
        told.stdout.contains(why).then_some(())
    });
    wait_word(&cluster, B, "network");

    cluster.nft("delete table inet lan");
    cluster.wait_both_up_to_date(A);
}
