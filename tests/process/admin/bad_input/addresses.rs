//! Addresses and names as real hosts have them: link-local, behind NAT, with a domain.

use std::fs;

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, Setup, TIMEOUT};
use crate::support::programs::{am_root, have, program, run};

/// Two network namespaces with a cable between the interface `left` of the first and `right` of the second.
struct Link([String; 2]);

impl Link {
    fn new(cluster: &Cluster, addresses: [&str; 2]) -> Self {
        let test = cluster.dir.file_name().unwrap().display();
        let link = Self(["left", "right"].map(|side| format!("{test}-{side}")));
        for name in &link.0 {
            program("ip", &["netns", "add", name]).ok();
        }
        link.plug(["left", "right"], addresses);
        link
    }

    /// Adds a cable between two new interfaces.
    fn plug(&self, interfaces: [&str; 2], addresses: [&str; 2]) {
        let [left, right] = interfaces;
        let other = &self.0[1];
        self.run(
            0,
            &format!("ip link add {left} type veth peer name {right} netns {other}"),
        );
        for (side, interface) in interfaces.into_iter().enumerate() {
            self.run(
                side,
                &format!("ip address add {} dev {interface}", addresses[side])
                    .replace("/64", "/64 nodad"),
            );
            self.run(side, &format!("ip link set {interface} up"));
            self.run(side, "ip link set lo up");
        }
    }

    fn prefix(&self, side: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.0[side]]
            .map(str::to_owned)
            .to_vec()
    }

    fn run(&self, side: usize, command: &str) -> String {
        let words = ["netns", "exec", &self.0[side]]
            .into_iter()
            .chain(command.split(' '));
        program("ip", &words.collect::<Vec<_>>()).ok()
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        for name in &self.0 {
            program("ip", &["netns", "del", name]);
        }
    }
}

fn with_tls() -> Cluster {
    Setup::default().tls("required").prepare()
}

fn edit(cluster: &Cluster, from: &str, to: &str) {
    let path = cluster.config_file();
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.contains(from), "{from} is not in {text}");
    fs::write(path, text.replace(from, to)).unwrap();
}

fn set_address(cluster: &Cluster, node: usize, address: &str) {
    edit(
        cluster,
        &format!("\"127.0.0.1:{}\"", cluster.ports[node]),
        address,
    );
}

/// Each node is asked through `asked`, and must report the same digest of the cluster's tables.
fn assert_same_files(cluster: &Cluster, asked: usize) {
    for node in [A, B, ARBITRATOR] {
        crate::support::programs::wait_for("the node answers", TIMEOUT, || {
            (cluster.passed_on(asked, node, &["status"]).code == Some(0)).then_some(())
        });
        assert_eq!(cluster.adm(node, &["adjust", "--dry-run"]).ok(), "");
    }
    let doctor = cluster.adm(asked, &["doctor"]);
    let told = doctor.stdout + &doctor.stderr;
    assert!(told.contains("arb") && !told.contains("W0162"), "{told}");
}

#[test]
fn nodes_join_and_replicate_over_link_local_addresses() {
    require!(am_root() && have(&["ip", "ss"]));
    let mut cluster = with_tls();
    let link = Link::new(&cluster, ["fe80::a/64", "fe80::b/64"]);
    cluster.wrappers = [0, 1, 1].map(|side| link.prefix(side));
    set_address(&cluster, A, "\"[fe80::a%unplugged]:7001\"");
    let refused = super::refused_start(&cluster, A).exits(1);
    assert_contains!(refused, "no interface of that name");
    edit(&cluster, "%unplugged", "%left");
    set_address(&cluster, B, "\"[fe80::b%right]:7002\"");
    set_address(&cluster, ARBITRATOR, "\"[fe80::b%right]:7003\"");
    let each = "listen = { kvm-a = \"127.0.0.1:9001\", kvm-b = \"127.0.0.1:9002\", arb = \"\" }";
    edit(&cluster, "listen = \"\"", each);
    cluster.bring_up().unwrap();
    cluster.attach(A).write(0, &[3; 4096]).unwrap();
    assert_same_files(&cluster, B);
    let ports = |side| {
        let listening = link.run(side, "ss -ltn");
        [":9001", ":9002", ":9943"].map(|port| listening.contains(port))
    };
    assert_eq!(
        [ports(0), ports(1)],
        [[true, false, false], [false, true, false]]
    );
    assert_eq!(cluster.kill_and_compare_disks()[..4096], [3; 4096]);
}

#[test]
fn an_interface_that_comes_late_or_is_made_anew_is_used_without_a_restart() {
    require!(am_root() && have(&["ip"]));
    let mut cluster = with_tls();
    let link = Link::new(&cluster, ["10.77.0.1/24", "10.77.0.2/24"]);
    cluster.wrappers = [0, 1, 0].map(|side| link.prefix(side));
    set_address(&cluster, A, r#""[fe80::a%back]:7001", "10.77.0.1:7001""#);
    set_address(&cluster, B, r#""[fe80::b%back]:7002", "10.77.0.2:7002""#);
    set_address(&cluster, ARBITRATOR, "\"10.77.0.1:7003\"");
    cluster.bring_up().unwrap();
    for fill in [1, 2] {
        link.plug(["back"; 2], ["fe80::a/64", "fe80::b/64"]);
        link.run(1, "ip link set right down");
        cluster.wait_status_within(4 * TIMEOUT, B, "the direct link is used", |status| {
            let path = &status["peers"][0]["paths"][0];
            path["up"] == true && path["used"] == true
        });
        // Not `wait_both_up_to_date`, which also wants all voters: B reaches the arbitrator only over `right`.
        cluster.wait_status_within(4 * TIMEOUT, A, "both replicas are in sync", |status| {
            let peer = &status["peers"][0];
            peer["connection"] == "Connected"
                && peer["volumes"][0]["disk"] == "UpToDate"
                && status["in_sync"]
                    .as_array()
                    .is_some_and(|nodes| nodes.len() == 2)
        });
        cluster.attach(A).write(0, &[fill; 4096]).unwrap();
        link.run(1, "ip link set right up");
        link.run(0, "ip link del back");
        cluster.wait_status_within(4 * TIMEOUT, B, "its loss is noticed", |status| {
            status["peers"][0]["paths"][0]["up"] == false
        });
    }
    assert_eq!(cluster.kill_and_compare_disks()[..4096], [2; 4096]);
}

#[test]
fn an_arbitrator_behind_nat_votes_with_the_same_file_as_the_hosts() {
    require!(am_root() && have(&["ip", "nft"]));
    let mut cluster = with_tls();
    let link = Link::new(&cluster, ["10.77.0.1/24", "10.77.0.3/24"]);
    link.run(0, "ip route add 10.77.1.99 via 10.77.0.3");
    link.run(1, "nft add table ip nat");
    link.run(
        1,
        "nft add chain ip nat before { type nat hook prerouting priority dstnat ; }",
    );
    link.run(
        1,
        "nft add rule ip nat before ip daddr 10.77.1.99 dnat to 10.77.0.3",
    );
    link.run(
        1,
        "nft add chain ip nat after { type nat hook postrouting priority srcnat ; }",
    );
    link.run(
        1,
        "nft add rule ip nat after oifname right snat to 10.77.1.99",
    );
    cluster.wrappers = [0, 0, 1].map(|side| link.prefix(side));
    set_address(&cluster, A, "\"10.77.0.1:7001\"");
    set_address(&cluster, B, "\"10.77.0.1:7002\"");
    set_address(&cluster, ARBITRATOR, "\"10.77.1.99:7003\"");
    cluster.bring_up().unwrap();
    assert_same_files(&cluster, A);
    assert_same_files(&cluster, ARBITRATOR);
    cluster.adm(ARBITRATOR, &["reexec"]).ok();
    cluster.fail_over_to(B);
}

#[test]
fn a_host_name_with_a_domain_or_capitals_gets_a_hint_that_works() {
    let cluster = Setup::default().prepare();
    for name in ["KVM-A", "kvm-a.example.org"] {
        let told = run(cluster.daemon(A).args(["--node", name])).exits(3);
        assert_contains!(told, "--node kvm-a;");
    }
    let resource = fs::read_to_string(cluster.resource_file()).unwrap();
    let rename = |to: &str| {
        let text = resource.replace(&format!("{} =", NAMES[A]), &format!("{to} ="));
        fs::write(cluster.resource_file(), text).unwrap();
    };
    edit(&cluster, "[node.kvm-a]", "[node.kvm-a.example.org]");
    rename("kvm-a.example.org");
    let told = cluster.adm(A, &["check"]).exits(3);
    for hint in [
        "quotes: [node.\"kvm-a.example.org\"]",
        "quotes: \"kvm-a.example.org\"",
    ] {
        assert!(
            told.contains(hint) && !told.contains("unknown key"),
            "{told}"
        );
    }
    edit(
        &cluster,
        "[node.kvm-a.example.org]",
        "[node.\"kvm-a.example.org\"]",
    );
    rename("\"kvm-a.example.org\"");
    cluster.adm(A, &["check"]).ok();
}
