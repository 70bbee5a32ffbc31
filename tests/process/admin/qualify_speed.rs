//! The stage `speed` of `qualify`: it names a black hole and a slow voter, spares a guest, and suggests what works.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::guests::DOMAIN;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup, Topology};
use crate::support::programs::{am_root, have, program};

/// The result of a run.
struct Qualified(Value);

impl Qualified {
    fn run(cluster: &Cluster, code: i32) -> Self {
        let mut words = vec!["qualify", "--only", "speed", "--yes", "-o", "json"];
        let pools = [A, B].map(|node| {
            let pool = cluster.dir.join(format!("pool-{node}"));
            fs::create_dir_all(&pool).unwrap();
            format!("{}:{}", NAMES[node], pool.display())
        });
        words.extend(pools.iter().flat_map(|pool| ["--pool", pool.as_str()]));
        let ran = cluster.adm(A, &words);
        assert_eq!(ran.code, Some(code), "{ran:?}");
        let result = Self(serde_json::from_str(&ran.stdout).unwrap());
        println!("{}\n{}", result.checks("").join("\n"), result.commands());
        result
    }

    /// The checks whose line `VERDICT ID SUBJECT: MESSAGE` begins with `start`.
    fn checks(&self, start: &str) -> Vec<String> {
        let checks = self.0["stages"][0]["checks"].as_array().unwrap().iter();
        let lines = checks.map(|check| {
            let [verdict, id, subject, message] = ["verdict", "id", "subject", "message"]
                .map(|field| check[field].as_str().unwrap_or("-"));
            format!("{verdict} {id} {subject}: {message}")
        });
        lines.filter(|line| line.starts_with(start)).collect()
    }

    fn commands(&self) -> String {
        let all = self.0["suggestions"].as_array().unwrap().iter();
        Vec::from_iter(all.map(|it| it["command"].as_str().unwrap())).join("\n")
    }
}

fn drop_packets(cluster: &Cluster, matching: &[String]) {
    cluster.nft("flush ruleset; add table inet bad");
    cluster.nft("add chain inet bad link { type filter hook input priority 0; }");
    for rule in matching {
        cluster.nft(&format!("add rule inet bad link {rule} drop"));
    }
}

#[test]
fn large_packets_that_are_lost_are_named_with_their_path_and_direction() {
    require!(am_root() && have(&["ip", "nft"]));
    let setup = Setup::default().topology(Topology::TwoPaths);
    let cluster = setup.timing("default").tls("required").serving();
    let [a, _, arbitrator] = cluster.ports;

    // Nothing else shows these two: the data take the first path, and votes are small.
    let rules = [
        format!("ip daddr 127.2.0.0/16 tcp dport {a} meta length > 1500"),
        format!("tcp dport {arbitrator} meta length > 1500"),
    ];
    drop_packets(&cluster, &rules);
    let failed = Qualified::run(&cluster, 1).checks("failed").join("\n");
    assert_contains!(
        failed,
        "kvm-b to kvm-a, path 2: large packets are lost",
        "kvm-a to arb, path 1: large packets are lost"
    );
    assert!(!failed.contains("kvm-a to kvm-b"), "{failed}");
    assert!(!failed.contains("kvm-b to kvm-a, path 1"), "{failed}");

    // Not even a TLS handshake gets through.
    drop_packets(&cluster, &["meta l4proto tcp meta length > 200".to_owned()]);
    let result = Qualified::run(&cluster, 1);
    for path in [1, 2] {
        let start = format!("failed path kvm-a to kvm-b, path {path}: large packets are lost");
        assert_eq!(result.checks(&start).len(), 1);
    }
    assert_eq!(result.checks("skipped stage").len(), 1);
}

#[test]
fn a_slow_arbitrator_fails_until_the_suggested_timing_is_set() {
    require!(am_root() && have(&["strace"]));
    let cluster = Setup::default().timing("default").serving();
    let mut strace = Command::new("strace")
        .args(["-f", "-o/dev/null", "-etrace=fsync,fdatasync"])
        .arg("-einject=fsync,fdatasync:delay_exit=1100000")
        .arg(format!("-p{}", cluster.pid(ARBITRATOR)))
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = BufReader::new(strace.stderr.take().unwrap()).lines();
    assert_contains!(said.next().unwrap().unwrap(), "attached");

    let result = Qualified::run(&cluster, 1);
    let failed = result.checks("failed");
    assert_eq!(failed.len(), 1);
    assert_contains!(failed[0], "voter-disk arb: the disk is too slow");
    cluster.follow(A, &result.commands(), "twinadm set quorum.timing relaxed");
    cluster.wait_both_up_to_date(A);
    let result = Qualified::run(&cluster, 0);
    assert_contains!(result.checks("").join("\n"), "arb: ", "allows 3.3");
    drop(cluster);
    strace.wait().unwrap();
}

/// The link's queue holds more than a lease's time of data, and beacons wait in it like everything else.
#[test]
fn a_guest_keeps_its_peer_on_a_slow_link_with_a_deep_queue_and_the_suggestions_work() {
    require!(am_root() && have(&["ip", "nft", "tc"]));
    let setup = Setup::default().timing("default").firewalled();
    let Some(hosts) = setup.running("on-demote = \"destroy\"\n") else {
        return;
    };
    let cluster = &hosts;
    // This refuses to run on the machine's own network.
    drop_packets(cluster, &[]);
    let run = |name, words: &str| program(name, &Vec::from_iter(words.split(' '))).ok();
    run("ip", "link set lo mtu 1500");
    run(
        "tc",
        "qdisc add dev lo root tbf rate 16mbit burst 128k latency 5s",
    );
    let before = cluster.wait_both_up_to_date(A);

    let result = Qualified::run(cluster, 0);
    let after = cluster.wait_both_up_to_date(A);
    for field in ["/view", "/peers/0/reconnects", "/guest/pid"] {
        assert_eq!(
            after.pointer(field).unwrap(),
            before.pointer(field).unwrap(),
            "{field}"
        );
    }
    for (id, count) in [
        ("link", 2),
        ("disk", 2),
        ("volume", 2),
        ("commit-beside-stream", 1),
    ] {
        assert_eq!(result.checks(&format!("passed {id} ")).len(), count, "{id}");
    }
    assert!(result.checks("passed flushes").is_empty());
    assert_contains!(
        result.checks("passed bottleneck")[0],
        "streams are limited by the link"
    );

    run("tc", "qdisc del dev lo root");
    cluster.follow(A, &result.commands(), "twinadm set net.compression");
    let config = fs::read_to_string(cluster.config_file()).unwrap();
    assert_contains!(config, "compression = \"lz4\"");
    cluster.follow(A, &result.commands(), "twinadm guest transport");
    cluster.adm(A, &["restart", RES]).ok();
    hosts.wait_boots(A, 2);
    let definition = hosts.libvirt(A).virsh(&["dumpxml", DOMAIN]).ok();
    assert_contains!(definition, "type='vhostuser'");
}
