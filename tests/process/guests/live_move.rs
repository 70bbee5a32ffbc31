//! `move`, `node drain` and failback with a guest that is migrated live (`migrate-to`).

mod conditions;
mod large;
mod speed;
mod tunnel;

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fs, io};

use test_common::files::edit;

use super::pause::with_longest_pause;
use super::{DOMAIN, LIMIT};
use crate::admin::concurrent_commands::{ABOUT_ROLES, Crowd, seeds};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{Ran, have, hold_for, occupy, program, run, wait_for, wait_until};

/// Options with which the guest's memory goes straight to the target.
pub(super) const DIRECT: &str = "--migrateuri unix://{dir}/{node}.memory";

/// Options with which it goes to the test instead: see [`Halted`].
const SWALLOWED: &str = "--migrateuri tcp://{address}:{port} --listen-address 127.0.0.200";

/// A `migrate-to` that bypasses the tunnel.
const BY_URI: &str = "qemu+unix:///system?socket={dir}/{node}.libvirt";

fn table(to: &str, options: &str) -> String {
    // The nodes of one machine have different paths, unlike two hosts.
    format!(
        "migrate-to = \"{to}\"\nmigrate-options = \"--xml {{dir}}/{{node}}.xml {options}\"\non-demote = \"destroy\"\n"
    )
}

impl Setup {
    /// Two hosts, and a guest on `kvm-a` that is migrated when it is moved.
    pub(crate) fn live(self, options: &str) -> Option<Cluster> {
        self.running(&table(BY_URI, options))
            .map(with_one_definition)
    }

    /// Like [`Self::live`], through the cluster's own TLS.
    fn tunnelled(self) -> Option<Cluster> {
        self.tls("required")
            .running(&table("peer", ""))
            .map(with_one_definition)
    }
}

/// Changes `migrate-to` and `migrate-options` on both hosts.
fn migrate_by(hosts: &Cluster, to: &str, options: &str) {
    let table = table(to, options).replace("{dir}", &hosts.dir.display().to_string());
    edit(&hosts.resource_file(), |text| {
        text[..text.find("migrate-to").unwrap()].to_owned() + &table
    });
    hosts.adm_on_both(&["adjust"]);
}

fn with_one_definition(hosts: Cluster) -> Cluster {
    let words = ["dumpxml", "--migratable", DOMAIN];
    let definition = hosts.libvirt(A).virsh(&words).ok();
    let socket = |node| hosts.nbd_socket(node).display().to_string();
    for node in [A, B] {
        let own = definition.replace(&socket(A), &socket(node));
        fs::write(host_file(&hosts, node, "xml"), own).unwrap();
        symlink(
            hosts.libvirt(node).socket(),
            host_file(&hosts, node, "libvirt"),
        )
        .unwrap();
    }
    // Defined separately on both hosts, they have different UUIDs, and libvirt takes them for two guests.
    let file = host_file(&hosts, B, "xml").display().to_string();
    let again = format!("undefine {DOMAIN}; define {file}");
    hosts.libvirt(B).virsh(&[&again]).ok();
    hosts
}

fn host_file(hosts: &Cluster, node: usize, ending: &str) -> PathBuf {
    hosts.dir.join(format!("{}.{ending}", NAMES[node]))
}

/// Begins to move the guest from `kvm-a` to `kvm-b`.
fn begin_move(hosts: &Cluster) -> JoinHandle<Ran> {
    let mut command = hosts.adm_command(A, &["move", RES, NAMES[B]]);
    thread::spawn(move || run(&mut command))
}

/// Waits until the guest runs on `node` alone, and has booted `boots` times.
#[track_caller]
fn wait_only_on(hosts: &Cluster, node: usize, boots: u32) {
    hosts.wait_guest(node, "running");
    hosts.wait_boots(node, boots);
    wait_for("the other one has ended", LIMIT, || {
        hosts.process(1 - node).is_none().then_some(())
    });
}

/// A move at its narrowest moment: `kvm-a` has paused the guest and sent all of it, and `kvm-b` has nothing yet. The
/// test is the network between the two, and swallows everything.
struct Halted {
    order: JoinHandle<Ran>,
    /// As long as it is open, `kvm-a` waits for an answer.
    _network: TcpStream,
}

impl Halted {
    fn begin(hosts: &Cluster) -> Self {
        Self::during(hosts, || begin_move(hosts))
    }

    /// `order` begins a command that causes a migration.
    fn during(hosts: &Cluster, order: impl FnOnce() -> JoinHandle<Ran>) -> Self {
        let port = hosts.nbd_address(B).port();
        let listener = occupy(|| TcpListener::bind((Ipv4Addr::LOCALHOST, port)));
        listener.set_nonblocking(true).unwrap();
        let order = order();
        let (network, _) = wait_for("the guest is being sent", 3 * LIMIT, || {
            listener.accept().ok()
        });
        let mut sent = network.try_clone().unwrap();
        thread::spawn(move || io::copy(&mut sent, &mut io::sink()));
        wait_for("it is paused", LIMIT, || {
            let said = hosts.libvirt(A).virsh(&["domstate", DOMAIN]).stdout;
            (said.trim() == "paused").then_some(())
        });
        hosts.wait_guest(B, "incoming");
        Self {
            order,
            _network: network,
        }
    }

    /// Waits until the order has given the migration up, and returns what it says.
    fn fails(self) -> String {
        let said = self.order.join().unwrap().exits(1);
        assert_contains!(said, "E1016");
        said
    }
}

/// Story: a host is emptied for an upgrade, and gets its guest back. The guest boots only once, and fails over all the
/// same.
#[test]
fn a_guest_is_moved_drained_and_brought_back_without_a_boot() {
    let setup = Setup::default()
        .timing("default")
        .resource("prefer = \"kvm-a\"\nhold-down = \"500ms\"\n");
    let Some(mut hosts) = setup.tunnelled() else {
        return;
    };
    let drained = hosts
        .adm(A, &["node", "drain", NAMES[A], "--wait", "--live-only"])
        .exits(0);
    assert_contains!(drained, "web migrates live", "migrating web to kvm-b");
    assert_eq!(hosts.process(A), None);
    wait_only_on(&hosts, B, 1);

    hosts.adm(A, &["node", "resume", NAMES[A]]).ok();
    // A failback has several steps: the decision, the migration and the release.
    hosts.wait_guest_within(3 * LIMIT, A, "running");
    wait_only_on(&hosts, A, 1);

    let (moved, pause) =
        with_longest_pause(&hosts, || hosts.adm(A, &["move", RES, NAMES[B]]).exits(0));
    println!("the guest did not write for {} ms", pause.as_millis());
    assert_contains!(moved, "web was migrated live");
    wait_only_on(&hosts, B, 1);
    // With libvirt 9.0 it would have been paused if it had lost its connection.
    let logs = hosts.logs();
    assert!(!logs.contains("paused-io"), "{logs}");

    hosts.wait_both_up_to_date(B);
    hosts.lose(B);
    wait_only_on(&hosts, A, 2);
}

/// Story: the SSH key in `migrate-to` was replaced. The plan of a drain said that the guest migrates live, and the drain
/// then failed on a host that it had half emptied.
#[test]
fn a_plan_promises_no_migration_by_a_uri_that_reaches_nothing() {
    let Some(hosts) = Setup::default().live(DIRECT) else {
        return;
    };
    let drain = |options: &[&str]| hosts.adm(A, &[&["node", "drain", NAMES[A]], options].concat());
    assert_contains!(drain(&["-n"]).stdout, "web migrates live");

    fs::remove_file(host_file(&hosts, B, "libvirt")).unwrap();
    let why = "migrate-to does not reach the libvirt of kvm-b";
    for refused in [drain(&["-n"]), drain(&[])] {
        assert_contains!(refused.exits(4), why, "kvm-b.libvirt", "--restart");
    }
    wait_only_on(&hosts, A, 1);
    assert_contains!(drain(&["-n", "--restart"]).stdout, "web reboots", why);
}

/// Story: the target loses power in the last moment of a migration, and the guest goes on where it was. When the target
/// is back, the migration is repeated, and now the source dies. What the target has of the guest is worth nothing: the
/// guest boots there, and finds everything that it had written.
#[test]
fn whoever_dies_in_the_middle_of_a_migration_the_other_host_runs_the_guest() {
    let Some(mut hosts) = Setup::default().timing("default").live(SWALLOWED) else {
        return;
    };
    let process = hosts.process(A);
    let halted = Halted::begin(&hosts);
    hosts.lose(B);
    halted.fails();
    wait_only_on(&hosts, A, 1);
    assert_eq!(hosts.process(A), process);

    hosts.start_libvirt(B);
    hosts.rejoin(B);
    let halted = Halted::begin(&hosts);
    let incoming = hosts.process(B);
    hosts.lose(A);
    wait_only_on(&hosts, B, 2);
    assert_ne!(hosts.process(B), incoming);
    drop(halted);
}

/// Story: the target's daemon dies, and its libvirt goes on. If the migration did, too, the guest would arrive where its
/// volume cannot follow.
#[test]
fn a_migration_is_given_up_when_the_nodes_lose_each_other() {
    let Some(mut hosts) = Setup::default().timing("default").live(SWALLOWED) else {
        return;
    };
    let process = hosts.process(A);
    // Nor must it arrive on a host that was drained meanwhile, and is about to be switched off.
    let halted = Halted::begin(&hosts);
    for node in [A, B] {
        let refused = hosts.adm(node, &["reexec"]).exits(4);
        assert_contains!(refused, "is being migrated");
    }
    hosts.adm(A, &["suspend-io", RES]).exits(4);
    hosts.adm(B, &["node", "drain", NAMES[B]]).ok();
    let said = halted.fails();
    assert_contains!(said, "kvm-b awaits it no longer");
    wait_only_on(&hosts, A, 1);

    let halted = Halted::begin(&hosts);
    hosts.kill(B);
    let said = halted.fails();
    assert_contains!(said, "kvm-b");
    hosts.start(B).unwrap();
    wait_only_on(&hosts, A, 1);
    assert_eq!(hosts.process(A), process);
}

/// Story: ssh to the other host hangs, and fails in the end. Meanwhile somebody starts a QEMU there.
#[test]
fn a_target_that_awaits_a_guest_takes_no_write_and_the_guest_may_be_restarted_instead() {
    require!(have(&["qemu-io"]));
    let Some(hosts) = Setup::default().tls("off").timing("default").live(DIRECT) else {
        return;
    };
    let disguised = hosts.dir.join("qemu-system-x86_64");
    symlink(
        program("sh", &["-c", "command -v qemu-io"]).ok().trim(),
        &disguised,
    )
    .unwrap();
    let uri = hosts.nbd_uri(B);
    let qemu = |order: &str| run(Command::new(&disguised).args(["-f", "raw", "-c", order, &uri]));
    let signature = "read -P 0x55 510 1";
    assert_ne!(qemu(signature).code, Some(0), "nobody is awaited");

    fs::remove_file(host_file(&hosts, B, "libvirt")).unwrap();
    let silent = UnixListener::bind(host_file(&hosts, B, "libvirt")).unwrap();
    let order = begin_move(&hosts);
    hosts.wait_guest(A, "running-migrating");
    qemu(signature).ok();
    assert_ne!(qemu("write -P 7 1M 4k").code, Some(0));
    let tool = program("qemu-io", &["-f", "raw", "-c", signature, &uri]);
    assert_contains!(tool.stderr, "not Primary");

    drop(silent);
    let said = order.join().unwrap().exits(1);
    assert_contains!(said, "E1016", "--restart");
    wait_only_on(&hosts, A, 1);
    wait_until("nobody is awaited any more", LIMIT, || {
        qemu(signature).code != Some(0)
    });
    // The failure is a problem until the peer's libvirt can be reached again.
    hosts.wait_problem(A, "W0319", "live migration");
    fs::remove_file(host_file(&hosts, B, "libvirt")).unwrap();
    symlink(hosts.libvirt(B).socket(), host_file(&hosts, B, "libvirt")).unwrap();
    hosts.wait_no_problem(A, "W0319");

    migrate_by(&hosts, "peer", "");
    assert_contains!(
        begin_move(&hosts).join().unwrap().exits(1),
        "E1016",
        "it needs TLS"
    );

    hosts.adm(A, &["move", RES, NAMES[B], "--restart"]).ok();
    wait_only_on(&hosts, B, 2);
    assert_eq!(hosts.attach(B).read(1 << 20, 4096).unwrap(), [0; 4096]);
}

/// Story: the network between the two libvirts swallows everything, while the nodes hear each other well. Later the
/// guest is on its way to its preferred node over that network, and the operator calls it back.
#[test]
fn a_migration_shows_how_far_it_is_and_is_given_up_when_it_stands_still() {
    let setup = Setup::default().resource("prefer = \"kvm-b\"\nhold-down = \"500ms\"\n");
    let Some(hosts) = setup.live(SWALLOWED) else {
        return;
    };
    let process = hosts.process(A);
    let said = Halted::begin(&hosts).fails();
    let shown = ["web [=", "% ", "MiB", "nothing was sent for"];
    assert!(shown.iter().all(|it| said.contains(it)), "{said}");
    wait_only_on(&hosts, A, 1);

    let mut up = hosts.adm_command(A, &["up", RES]);
    let _halted = Halted::during(&hosts, || thread::spawn(move || run(&mut up)));
    hosts.adm(A, &["move", RES, NAMES[A]]).ok();
    wait_for("the failback is given up", LIMIT, || {
        let logs = hosts.logs();
        logs.contains("an operator has chosen this host")
            .then_some(())
    });
    wait_only_on(&hosts, A, 1);
    assert_eq!(hosts.process(A), process);
}

/// As in [`crate::admin::concurrent_commands`]. The guest never runs twice, and in the end it runs where its volume is.
#[test]
#[ignore = "never the same twice: a command"]
fn a_crowd_of_operators_leaves_one_guest() {
    let Some(mut hosts) = Setup::default().live(DIRECT) else {
        return;
    };
    let moves = ["move RES PEER", "move RES SELF", "move RES PEER --restart"].repeat(4);
    let orders = &[ABOUT_ROLES, &moves].concat();
    for seed in seeds() {
        let crowd = Crowd {
            orders,
            timeout: "4s",
            seed,
        };
        thread::scope(|scope| {
            let operators = scope.spawn(|| crowd.operate(&hosts));
            wait_for("all orders are answered", 10 * LIMIT, || {
                hosts.assert_one_guest();
                operators.is_finished().then_some(())
            });
        });
        let primary = crowd.mend(&mut hosts);
        hosts.wait_guest(primary, "running");
        let (boots, _) = wait_for("the volume is read", LIMIT, || hosts.counters(primary));
        println!("the guest has booted {boots} times");
        wait_for("the guest writes, and is alone", LIMIT, || {
            let before = hosts.counters(primary)?;
            hold_for(Duration::from_millis(200), || hosts.assert_one_guest());
            let is_alone = hosts.process(1 - primary).is_none();
            (hosts.counters(primary)? > before && is_alone).then_some(())
        });
    }
}

#[test]
fn a_forced_stop_ends_a_migration_and_the_guest_on_both_hosts() {
    let Some(hosts) = Setup::default().timing("relaxed").live(SWALLOWED) else {
        return;
    };
    let halted = Halted::begin(&hosts);
    hosts.adm(B, &["stop", RES, "--force"]).ok();
    assert_eq!(hosts.process(A), None);
    assert_contains!(halted.order.join().unwrap().stderr, "E1017");
    wait_until("the target has ended", LIMIT, || hosts.process(B).is_none());
    hosts.adm(A, &["start", RES]).ok();
    wait_only_on(&hosts, A, 2);
}
