//! The tunnel of `migrate-to = "peer"`: whom it admits, and what happens when it fails.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use serde_json::{Value, json};

use super::{begin_move, migrate_by, wait_only_on};
use crate::failover::pre_promote_hook::put_hook;
use crate::guests::LIMIT;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{have_own_hosts, wait_until};

/// Resets the connections with bulk priority, once they have carried a part of the guest's memory.
const BREAK_MIDWAY: &str = "add table inet midway
    add chain inet midway out { type filter hook output priority 0; }
    add rule inet midway out meta priority 0:2 tcp flags & rst == 0 quota over 200 kbytes reject with tcp reset";

/// Has the daemon of `from` send a request to `kvm-b`. Returns the first line of the answer, and the connection.
fn request(hosts: &Cluster, from: usize, mut request: Value) -> (String, BufReader<UnixStream>) {
    (request["resource"], request["node"]) = (RES.into(), NAMES[B].into());
    let mut socket = UnixStream::connect(hosts.control_socket(from)).unwrap();
    socket.set_read_timeout(Some(3 * LIMIT)).unwrap();
    writeln!(socket, "{request}").unwrap();
    let (mut line, mut reader) = (String::new(), BufReader::new(socket));
    reader.read_line(&mut line).unwrap();
    (line, reader)
}

fn only_the_peer_is_admitted_while_it_is_awaited(hosts: &Cluster) {
    let open = |from, ticket: u64| {
        request(
            hosts,
            from,
            json!({"verb": "tunnel", "ticket": ticket, "stream": "libvirt"}),
        )
    };
    assert_contains!(open(A, 7).0, "awaits no such migration");
    let (said, awaited) = request(hosts, A, json!({"verb": "await-guest", "ticket": 7}));
    assert_contains!(said, "awaits the guest");
    assert_contains!(open(A, 8).0, "awaits no such migration");
    for other in [ARBITRATOR, B] {
        assert_contains!(open(other, 7).0, "only the daemon of another host");
    }
    let (mut said, mut stream) = open(A, 7);
    assert_contains!(said, "\"connected\"");
    drop(awaited);
    stream.read_line(&mut said).unwrap();
    assert_contains!(said, "kvm-b disconnected");
}

fn wait_for_no_sockets(hosts: &Cluster) {
    for node in [A, B] {
        let of_libvirt = hosts.dir.join(format!("libvirt-{node}/run/libvirt"));
        for (dir, prefix) in [(of_libvirt, "twinblk-"), (hosts.run_dir(node), "tunnel-")] {
            wait_until("the tunnel's sockets are gone", LIMIT, || {
                let mut entries = fs::read_dir(&dir).unwrap().flatten();
                !entries.any(|it| it.file_name().to_string_lossy().starts_with(prefix))
            });
        }
    }
}

#[test]
fn the_tunnel_admits_only_an_awaited_peer_and_the_guest_survives_its_break() {
    require!(have_own_hosts());
    let Some(hosts) = Setup::default().timing("relaxed").firewalled().tunnelled() else {
        return;
    };
    let (cluster, process) = (&hosts, hosts.process(A));
    cluster.nft(BREAK_MIDWAY);
    let said = cluster.adm(A, &["move", RES, NAMES[B]]).exits(1);
    assert_contains!(said, "E1016", "the tunnel broke", "--restart");
    cluster.nft("delete table inet midway");
    wait_only_on(&hosts, A, 1);
    assert_eq!(hosts.process(A), process);
    wait_until("libvirt has ended the migration", LIMIT, || {
        hosts
            .libvirt(B)
            .virsh(&["list", "--name"])
            .ok()
            .trim()
            .is_empty()
            && hosts.guest(B).is_some_and(|it| it["pid"].is_null())
    });

    only_the_peer_is_admitted_while_it_is_awaited(&hosts);
    assert_contains!(
        request(&hosts, A, json!({"verb": "tunnel-check"})).0,
        "libvirt answers"
    );

    // The way of a guest whose name is too long for a socket.
    migrate_by(&hosts, "peer", "--p2p --tunnelled");
    let mut watchers = Vec::new();
    wait_until(
        "watchers have taken all slots of clients",
        3 * LIMIT,
        || {
            let (said, watcher) = request(&hosts, A, json!({"verb": "events2", "now": false}));
            watchers.push(watcher);
            said.contains("E1007")
        },
    );
    cluster.adm(A, &["move", RES, NAMES[B]]).ok();
    wait_only_on(&hosts, B, 1);
    wait_for_no_sockets(&hosts);
}

#[test]
fn backups_and_a_node_replacement_wait_for_a_live_move() {
    let Some(hosts) = Setup::default().timing("relaxed").tunnelled() else {
        return;
    };
    let (cluster, dir) = (&hosts, hosts.dir.display());
    // The move stays at its beginning until all commands have met it.
    let hold =
        format!("touch {dir}/held; timeout 60 sh -c 'until [ -e {dir}/go ]; do sleep 0.1; done'");
    put_hook(&cluster.dir.join("etc"), "pre-promote", &hold);
    for node in [A, B] {
        wait_until("the hook is found", LIMIT, || {
            let status = cluster.ask_status_of_all(node);
            status.is_some_and(|it| it["cluster"]["veto_hooks"][0] == "pre-promote")
        });
    }
    let order = begin_move(&hosts);
    wait_until("the move is held", LIMIT, || {
        cluster.dir.join("held").exists()
    });

    let target = format!("{dir}/backups");
    let backup = ["backup", RES, "--to", &target, "--scheduled", "12h"];
    let replace = ["node", "replace", NAMES[B]];
    let commands = [(A, &backup[..]), (B, &backup), (A, &replace)];
    let commands = commands.map(|(node, words)| {
        let mut command = cluster.adm_command(node, words);
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(child.stderr.take().unwrap()).lines();
        assert_contains!(
            said.next().unwrap().unwrap(),
            "waiting for the move of vm-web"
        );
        (child, said)
    });
    fs::write(cluster.dir.join("go"), "").unwrap();

    order.join().unwrap().ok();
    for (mut child, said) in commands {
        let said = Vec::from_iter(said.map_while(Result::ok));
        assert!(child.wait().unwrap().success(), "{said:?}");
    }
    wait_only_on(&hosts, B, 1);
    let made = [1, 2].map(|it| {
        cluster
            .dir
            .join(format!("backups/backup-{it:06}.json"))
            .exists()
    });
    assert_eq!(made, [true, false]);
    for node in [A, B] {
        cluster.wait_no_problem(node, "W0315");
    }
}
