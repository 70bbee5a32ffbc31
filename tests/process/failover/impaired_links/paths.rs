//! Paths between hosts of their own that lose packets, lead through a router, or have a stale NAT entry.

use std::fs;
use std::time::Duration;

use testkit::clock::pause;
use testkit::cluster::command_behind;
use testkit::network::Net;
use testkit::parallel::Workers;

use super::{PROBED_WITHIN, uses};
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, Setup, TIMEOUT};
use crate::support::programs::{am_root, have, wait_for};

fn prepared() -> Option<Cluster> {
    (am_root() && have(&["ip", "nft"]))
        .then(|| Setup::default().own_hosts().timing("default").prepare())
}

fn run_on(cluster: &Cluster, node: usize, script: &str) {
    let mut shell = command_behind(&cluster.host_prefix(node), "sh");
    assert!(
        shell.args(["-ec", script]).status().unwrap().success(),
        "{script}"
    );
}

fn wait_voters(cluster: &Cluster, count: u8) {
    for node in [A, B] {
        wait_for("that many voters are seen", TIMEOUT * 2, || {
            (cluster.typed_status(node, None)?.cluster.voters_seen == count).then_some(())
        });
    }
}

#[test]
fn loss_in_one_direction_is_reported_by_both_hosts_and_avoided() {
    let Some(mut cluster) = prepared() else {
        return;
    };
    cluster.bring_up().unwrap();
    cluster.wait_status(A, "it uses the backplane", uses(0));
    // Heartbeats and an idle session have no packets of this size, so only the probes can notice.
    let large = ["meta length > 1200".to_owned()];
    cluster
        .change_network(|network| network.lose(&large, &[Net::Backplane], &[(A, B)]))
        .unwrap();
    for (node, other) in [(A, B), (B, A)] {
        let problem = cluster.wait_problem(node, "W0432", "of its large packets");
        assert!(
            problem.is_alarm()
                && problem
                    .what
                    .contains(&Net::Backplane.host(other).to_string())
        );
    }
    cluster.wait_status_within(PROBED_WITHIN, A, "it uses the LAN", uses(1));
    cluster.attach(A).write(0, &[7; 4096]).unwrap();
    cluster.wait_both_up_to_date(A);
}

#[test]
fn foreign_traffic_that_delays_a_path_is_reported_by_both_hosts_and_avoided() {
    let Some(mut cluster) = prepared() else {
        return;
    };
    cluster.bring_up().unwrap();
    cluster.wait_status(A, "it uses the backplane", uses(0));
    for node in [A, B] {
        wait_for("the usual round trips are known", TIMEOUT, || {
            let status = cluster.ask_status_of_all(node)?;
            let paths = status["paths"].as_array()?;
            let is_known = |path: &serde_json::Value| path["round_trip_seconds"].is_number();
            (!paths.is_empty() && paths.iter().all(is_known)).then_some(())
        });
    }
    let port = cluster.change_network(|network| network.congest(Net::Backplane, B));
    let port = std::sync::Arc::new(port.unwrap());
    let _traffic = Workers::start(1, move |_, continues| {
        while continues() {
            port.fill();
            pause(Duration::from_millis(20));
        }
    });
    for node in [A, B] {
        cluster.wait_problem(node, "W0432", "ms for a round trip, instead of");
    }
    cluster.wait_status_within(PROBED_WITHIN, A, "it uses the LAN", uses(1));
}

/// Its address resembles those of the backplane, and the route to it appears while the daemons run.
#[test]
fn an_arbitrator_behind_a_router_is_reached_from_the_lan() {
    let Some(mut cluster) = prepared() else {
        return;
    };
    let router = Net::Lan.host(ARBITRATOR).to_string();
    for node in [A, B, ARBITRATOR] {
        let file = cluster.config_dir(node).join("twinblk.toml");
        fs::write(
            &file,
            fs::read_to_string(&file)
                .unwrap()
                .replace(&router, "10.20.0.13"),
        )
        .unwrap();
    }
    let filter = "ip address add 10.20.0.13/32 dev lan
        nft 'table ip router { chain in { type filter hook input priority 0; ip saddr 10.9.0.0/24 drop; }; }'";
    run_on(&cluster, ARBITRATOR, filter);
    cluster.start_all(&[A, B, ARBITRATOR]);
    wait_voters(&cluster, 2);
    for node in [A, B] {
        run_on(
            &cluster,
            node,
            &format!("ip route add 10.20.0.0/24 via {router}"),
        );
    }
    wait_voters(&cluster, 3);
    cluster.passed_on(A, ARBITRATOR, &["status"]).ok();
}

/// The rule that misled the beacons is gone, but their entries stay. The flows of the answers are dead, too.
#[test]
fn stale_nat_entries_do_not_keep_the_arbitrator_away() {
    let Some(mut cluster) = prepared() else {
        return;
    };
    let rules = "nft 'table ip engine {
        chain old { udp dport 7790 redirect to :7791; }
        chain in { type nat hook prerouting priority -100; jump old; udp dport 7792 redirect to :7793; }
        chain out { type filter hook output priority 0; udp sport 7790 drop; }
    }'";
    run_on(&cluster, ARBITRATOR, rules);
    cluster.start_all(&[A, B, ARBITRATOR]);
    wait_voters(&cluster, 2);
    run_on(&cluster, ARBITRATOR, "nft flush chain ip engine old");
    wait_voters(&cluster, 3);
}
