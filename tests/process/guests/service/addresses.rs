//! Floating addresses in networks that are not set up in the plainest way. Network N is 10.0.N.0/24 on the interface
//! `netN`; the hosts are .1 and .2 in it, and the client is .200.

use std::fs;

use nix::unistd::gettid;

use super::{LIMIT, ip, mac_of, on_host};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{have, have_own_hosts, run, wait_until};

const NOT_READY: &str = "W0320";
const NETWORKS: usize = 6;

const ADDRESSES: &str = "address = [
    { ip = '10.0.0.50/24', dev = 'net0', mac = '02:00:00:00:aa:00' },
    { ip = '10.0.1.50/32', dev = 'net1', mac = '02:00:00:00:aa:01' },
    { ip = 'fd01::50/64', dev = 'net1', mac = '02:00:00:00:aa:02' },
    { ip = '10.0.2.150/25', dev = 'net2' },
    { ip = '10.0.3.50/16', dev = 'net3' },
    { ip = '10.0.4.50/24', dev = 'net4' },
    { ip = 'fd04::50/48', dev = 'net4' },
    { ip = '10.0.5.50/24', dev = 'br5' },
]";

/// Puts `net5` into a bridge, and sets filters and defaults that a macvlan device does not work with.
const HOST: &str = "
    ip link add br5 type bridge; ip address flush net5; ip address add 10.0.5.$N/24 dev br5
    ip link set net5 master br5; ip link set br5 up
    ip address add fd04::$N/64 dev net4 nodad
    sysctl net.ipv4.conf.all.arp_filter=1 net.ipv4.conf.all.rp_filter=1
    sysctl net.ipv4.conf.default.arp_ignore=8 net.ipv6.conf.default.disable_ipv6=1";

#[track_caller]
fn sh(cluster: &Cluster, node: usize, script: &str) -> String {
    run(&mut on_host(cluster, node, &["sh", "-ec", script])).ok()
}

fn connect(cluster: &Cluster) {
    for net in 0..NETWORKS {
        ip(&format!(
            "link add net{net} up address 02:00:00:00:bb:0{net} type bridge"
        ));
        ip(&format!("address add 10.0.{net}.200/24 dev net{net}"));
        for node in [A, B] {
            let (port, client, nr) = (format!("port{net}-{node}"), gettid(), node + 1);
            let cable = format!(
                "ip link add net{net} up type veth peer name {port} netns {client}
                ip address add 10.0.{net}.{nr}/24 dev net{net}"
            );
            sh(cluster, node, &cable);
            ip(&format!("link set {port} master net{net} up"));
        }
    }
    for node in [A, B] {
        sh(cluster, node, &format!("N={}{HOST}", node + 1));
    }
    ip("address add fd01::200/64 dev net1 nodad");
    // These are within the prefix of the service, but not within that of the host.
    ip("address add fd04:0:0:9::200/48 dev net4 nodad");
    ip("address add 10.0.99.200/32 dev net3");
    ip("route add 10.0.3.50 dev net3 src 10.0.99.200");
}

/// How the host routes its own connections.
fn own_routes(cluster: &Cluster, node: usize) -> String {
    let script = "for net in 0 1 2 3 4 5 99; do ip route get 10.0.$net.200 2>&1 || true; done";
    sh(cluster, node, script)
}

/// Waits until `node` runs the service, and reaches each address as a client that has not heard of it.
fn reach_all(cluster: &Cluster, node: usize) {
    cluster.wait_status_within(LIMIT, node, "it runs", |it| {
        it["guest"]["state"] == "running"
    });
    for line in ADDRESSES.lines().filter(|it| it.contains("ip =")) {
        let values: Vec<_> = line.split(['\'', '/']).collect();
        ip(&format!("neighbour flush to {}", values[1]));
        let mac = mac_of(values[1]);
        assert!(values.get(6).is_none_or(|it| *it == mac), "{line}: {mac}");
    }
}

#[test]
fn an_address_is_reachable_or_reported_and_leaves_the_hosts_traffic_alone() {
    require!(have(&["sysctl"]) && have_own_hosts());
    let mut cluster = Setup::default().timing("default").own_hosts().prepare();
    connect(&cluster);
    let file = cluster.resource_file();
    let table = format!("[resource.{RES}.service]\n{ADDRESSES}\n");
    fs::write(&file, fs::read_to_string(&file).unwrap() + &table).unwrap();
    let traces = "ip rule; ip -6 rule; ip -4 route show table all | cut -d' ' -f1-5 | sort";
    let (routes, untouched) = (own_routes(&cluster, A), sh(&cluster, A, traces));
    let faults = "ip link add br0 type bridge; ip link set net0 master br0; ip link set net1 down
        ip link set net2 arp off; sysctl net.ipv4.conf.net3.arp_ignore=8 net.ipv6.conf.net4.disable_ipv6=1";
    sh(&cluster, B, faults);
    ip("link set port5-1 down");
    cluster.bring_up().unwrap();
    reach_all(&cluster, A);
    assert_eq!(own_routes(&cluster, A), routes);

    // The host's address returns after that of the service, as from a slow DHCP server; and the sysctls are reloaded.
    let renew = "ip address del 10.0.4.1/24 dev net4; ip address add 10.0.4.1/24 dev net4";
    sh(&cluster, A, "sysctl net.ipv4.conf.net0.arp_ignore=0");
    sh(&cluster, A, renew);
    wait_until("the keeper has repaired both", LIMIT, || {
        own_routes(&cluster, A) == routes
            && sh(&cluster, A, "sysctl -n net.ipv4.conf.net0.arp_ignore") == "1\n"
    });
    ip("link set port0-0 down");

    let repairs = [
        ("net1 is down", "ip link"),
        ("ARP is off on net2", "ip link"),
        ("net3.arp_ignore = 8", "sysctl -w"),
        ("IPv6 is disabled on net4", "sysctl -w"),
    ];
    for (words, start) in repairs {
        let problem = cluster.wait_problem(B, NOT_READY, words);
        cluster.follow(B, &problem.next.join("\n"), start);
    }
    cluster.wait_problem(B, NOT_READY, "net0 is a port of br0");
    sh(&cluster, B, "ip link del br0");
    let refused = cluster.adm(A, &["move", RES, NAMES[B]]).exits(4);
    assert_contains!(refused, "net5 has no carrier");
    ip("link set port5-1 up");
    cluster.wait_no_problem(B, NOT_READY);

    cluster.wait_problem(A, NOT_READY, "is unreachable on kvm-a: net0 has no carrier");
    cluster.adm(A, &["move", RES, NAMES[B]]).ok();
    reach_all(&cluster, B);
    assert_eq!(sh(&cluster, A, traces), untouched);

    // Without its record nobody could fence the service, so it starts afresh.
    let keeper = cluster.status(B).unwrap()["guest"]["pid"].take();
    let record = format!("guardian/{RES}.service.json");
    fs::remove_file(cluster.run_dir(B).join(record)).unwrap();
    cluster.wait_status_within(LIMIT, B, "it runs again", |it| {
        it["guest"]["state"] == "running" && it["guest"]["pid"] != keeper
    });
    reach_all(&cluster, B);
}
