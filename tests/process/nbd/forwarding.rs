//! A Secondary that passes its NBD clients on to the Primary.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nbd_frontend::ClientCommand;
use testkit::nbd::{Nbd, NbdError};

use crate::nbd::tcp::{option, reply};
use crate::support::cluster::{A, B, Cluster, LIMIT, NAMES, RES, Setup, TIMEOUT, Tcp};
use crate::support::programs::{have, now, program, wait_for, wait_until};
use crate::support::records::reboot;

fn serving() -> Cluster {
    Setup::default().resource("forward = true\n").serving()
}

/// A separate process between the test and an NBD socket. The daemon takes it for a newly started guest; the
/// test process is older than any daemon that it starts.
struct Carrier {
    process: Child,
    socket: PathBuf,
}

/// The first reply to a GO that succeeds.
const INFO: u32 = 3;

const CARRY_FROM: &str = "TWINBLK_TEST_CARRY_FROM";
const CARRY_TO: &str = "TWINBLK_TEST_CARRY_TO";

impl Carrier {
    fn new(cluster: &Cluster, node: usize) -> Self {
        Self::of_program(cluster, node, &std::env::current_exe().unwrap())
    }

    /// One that the daemon takes for a program of QEMU, and so keeps on record.
    fn like_qemu(cluster: &Cluster, node: usize) -> Self {
        let link = cluster.dir.join("qemu-nbd");
        std::os::unix::fs::symlink(std::env::current_exe().unwrap(), &link).unwrap();
        Self::of_program(cluster, node, &link)
    }

    fn of_program(cluster: &Cluster, node: usize, program: &Path) -> Self {
        static COUNTER: AtomicU32 = AtomicU32::new(0);
        let nr = COUNTER.fetch_add(1, Ordering::Relaxed);
        let socket = cluster.dir.join(format!("carrier-{nr}"));
        let process = Command::new(program)
            .args(["--exact", "nbd::forwarding::carry", "--ignored"])
            .env(CARRY_FROM, &socket)
            .env(CARRY_TO, cluster.nbd_socket(node))
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        wait_for("the carrier listens", TIMEOUT, || {
            socket.exists().then_some(())
        });
        Self { process, socket }
    }

    fn attach(&self) -> Result<Nbd, NbdError> {
        Nbd::attach(&self.socket, RES, LIMIT)
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// The process that [`Carrier`] starts; not a test by itself.
#[test]
#[ignore = "started by the tests that need another process"]
fn carry() {
    let (Some(from), Some(to)) = (std::env::var_os(CARRY_FROM), std::env::var_os(CARRY_TO)) else {
        return;
    };
    // A socket has its name before it listens, and the test connects as soon as it sees that name.
    let hidden = Path::new(&from).with_extension("new");
    let listener = UnixListener::bind(&hidden).unwrap();
    std::fs::rename(hidden, from).unwrap();
    for client in listener.incoming() {
        let (client, server) = (
            client.unwrap(),
            UnixStream::connect(Path::new(&to)).unwrap(),
        );
        let (reader, writer) = (client.try_clone().unwrap(), server.try_clone().unwrap());
        std::thread::spawn(move || pour(reader, writer));
        std::thread::spawn(move || pour(server, client));
    }
}

fn pour(mut from: UnixStream, mut to: UnixStream) {
    let mut buffer = vec![0; 1 << 20];
    while let Ok(count @ 1..) = from.read(&mut buffer)
        && to.write_all(&buffer[..count]).is_ok()
    {}
    to.shutdown(Shutdown::Write).ok();
}

/// A paused guest of the Secondary is resumed on this answer.
#[test]
fn a_local_client_does_not_count_as_a_forwarded_one() {
    let cluster = serving();
    let (carrier, _local) = (Carrier::new(&cluster, B), cluster.attach(A));
    let reply = |count: usize| {
        let request =
            serde_json::json!({ "verb": "check-forwarded", "resource": RES, "count": count });
        cluster.ask_json(A, &request).unwrap()["reply"].take()
    };
    let _forwarded = carrier.attach().unwrap();
    wait_until("it is counted", TIMEOUT, || reply(1) == "done");
    assert_eq!(reply(2), "error");
}

#[test]
fn no_tool_writes_beside_a_guest_of_either_host() {
    let cluster = Setup::default()
        .timing("default")
        .tcp(Tcp::Clear)
        .resource("forward = true\n")
        .serving();
    let qemu = cluster.dir.join("qemu-system-x86");
    std::os::unix::fs::symlink(std::env::current_exe().unwrap(), &qemu).unwrap();
    let by_tcp = || Nbd::attach_tcp(cluster.nbd_address(A), RES, LIMIT).unwrap();
    let (carrier, mut earlier) = (Carrier::new(&cluster, B), by_tcp());
    let tools = || [cluster.attach(A), carrier.attach().unwrap()];
    // During a live migration, the guest is on both hosts.
    for hosts in [&[A][..], &[A, B], &[B]] {
        let guests = Vec::from_iter(
            hosts
                .iter()
                .map(|host| Carrier::of_program(&cluster, *host, &qemu)),
        );
        let mut disks = Vec::from_iter(guests.iter().map(|guest| guest.attach().unwrap()));
        for disk in disks.iter_mut().chain([&mut earlier]) {
            disk.write(0, &[1; 4096]).unwrap();
        }
        for mut tool in tools() {
            tool.write(0, &[2; 4096]).unwrap_err();
            assert_eq!(tool.read(0, 4096).unwrap(), [1; 4096]);
        }
        // It may be a guest, which survives a lost connection but no error.
        let mut later = by_tcp();
        later.write(0, &[2; 4096]).unwrap_err();
        later.read(0, 4096).unwrap_err();
        assert_eq!(by_tcp().read(0, 4096).unwrap(), [1; 4096]);
        drop(guests);
        wait_until("the resent write succeeds", TIMEOUT, || {
            by_tcp().write(0, &[3; 4096]).is_ok()
        });
        for mut tool in tools() {
            wait_until("the tool writes", TIMEOUT, || {
                tool.write(0, &[3; 4096]).is_ok()
            });
        }
    }
}

/// What a client of the Secondary writes is on both replicas, and both nodes' clients see one volume.
#[test]
fn a_client_of_the_secondary_works_on_the_primarys_volume() {
    let cluster = serving();
    let carrier = Carrier::new(&cluster, B);
    let mut here = cluster.attach(A);
    let mut there = carrier.attach().unwrap();
    there.write(4096, &[0x21; 8192]).unwrap();
    assert_eq!(here.read(4096, 8192).unwrap(), [0x21; 8192]);
    here.write(8192, &[0x22; 4096]).unwrap();
    assert_eq!(there.read(8192, 4096).unwrap(), [0x22; 4096]);
    // More than one buffer on the way holds, in both directions.
    let long: Vec<u8> = (0..5 << 20).map(|at: u32| at.to_le_bytes()[1]).collect();
    there.write(16 << 20, &long).unwrap();
    assert_eq!(there.read(16 << 20, 5 << 20).unwrap(), long);
    there.flush().unwrap();
    for node in [A, B] {
        let disk = std::fs::read(cluster.disk(node)).unwrap();
        assert!(disk[16 << 20..21 << 20] == long, "replica of {node}");
    }
    let clients = |node| {
        let status = cluster.query(node)?;
        status["volumes"][0]["nbd_clients"].as_u64()
    };
    wait_until("both count their clients", TIMEOUT, || {
        (clients(A), clients(B)) == (Some(2), Some(1))
    });
    // `down` on the Secondary is refused because of the client, as on the Primary, and names it.
    let refused = cluster.adm(B, &["down", RES]).exits(4);
    let its = format!("process {}", carrier.process.id());
    assert_contains!(refused, &its);
    // The Primary knows that the peer passes one of its clients on.
    let refused = cluster.adm(A, &["secondary", RES]).exits(4);
    assert_contains!(refused, "passed on by the peer");
    // A client that closed in order is not counted any more.
    drop(there);
    wait_until("it has left", TIMEOUT, || {
        (clients(A), clients(B)) == (Some(1), Some(0))
    });
}

/// A script sends its writes and closes without reading the answers: all writes are carried out.
#[test]
fn what_was_sent_before_a_goodbye_is_passed_on_though_nobody_listens() {
    const COUNT: u64 = 400;
    let cluster = serving();
    let carrier = Carrier::new(&cluster, B);
    let mut here = cluster.attach(A);
    for round in 1..8 {
        let mut there = carrier.attach().unwrap();
        for nr in 0..COUNT {
            let (offset, data, fua) = (nr * 512, &[round; 512][..], false);
            there
                .submit(ClientCommand::Write { offset, data, fua })
                .unwrap();
        }
        there.leave().unwrap();
        wait_for("all of it is written", TIMEOUT, || {
            let found = here.read(0, u32::try_from(COUNT * 512).unwrap()).unwrap();
            found.iter().all(|it| *it == round).then_some(())
        });
    }
}

/// Real clients, each a new process, work through the Secondary without noticing it.
#[test]
fn programs_work_through_the_secondary() {
    require!(have(&["qemu-img", "fio"]));
    let cluster = serving();
    let uri = cluster.nbd_uri(B);
    let verified = program(
        "fio",
        &[
            "--name=verify",
            "--ioengine=nbd",
            &format!("--uri={uri}"),
            "--rw=randwrite",
            "--bs=4k",
            "--iodepth=16",
            "--size=8m",
            "--verify=crc32c",
            "--verify_fatal=1",
            "--verify_state_save=0",
        ],
    )
    .ok();
    assert_contains!(verified, "err= 0");
    let primary = cluster.nbd_uri(A);
    let compare = ["compare", "-f", "raw", "-F", "raw", &uri, &primary];
    program("qemu-img", &compare).ok();
}

/// A guest that this node served when it was superseded is not passed on: another copy of the guest may run
/// where the volume is now. A guest that was started later is passed on.
#[test]
fn whoever_was_superseded_is_not_passed_on() {
    let mut cluster = serving();
    let old = Carrier::new(&cluster, A);
    old.attach().unwrap().write(0, &[0x41; 4096]).unwrap();
    cluster.kill(A);
    let on_b = cluster.attach_once_served(B, LIMIT);
    cluster.rejoin(A);
    // The old guest still tries to reconnect.
    let refused = old.attach().err();
    assert!(matches!(refused, Some(NbdError::Closed(_))), "{refused:?}");
    let new = Carrier::new(&cluster, A);
    assert_eq!(new.attach().unwrap().read(0, 4096).unwrap(), [0x41; 4096]);
    // The same holds after an orderly change of roles: this node does not know what the guest still has in
    // flight.
    drop(on_b);
    let guest = Carrier::new(&cluster, B);
    guest.attach().unwrap().write(0, &[0x42; 4096]).unwrap();
    cluster.adm(B, &["secondary", RES, "--force"]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    guest.attach().err().unwrap();
    let guest = Carrier::new(&cluster, B);
    // Both nodes have just changed roles, and connect again.
    let mut nbd = wait_for("it is passed on", TIMEOUT, || guest.attach().ok());
    assert_eq!(nbd.read(0, 4096).unwrap(), [0x42; 4096]);
}

/// Story: a guest was passed on when the Primary lost power, and with it acknowledged writes. It was passed on no
/// more, but got the volume when that was moved to its own host: its next flush succeeded (R17).
#[test]
fn whoever_was_passed_on_when_writes_were_lost_does_not_get_the_volume_here_either() {
    let mut cluster = serving();
    let old = Carrier::like_qemu(&cluster, B);
    let mut there = old.attach().unwrap();
    there.write(0, &[0x51; 4096]).unwrap();
    cluster.adm(B, &["disconnect", RES]).ok();
    cluster.attach(A).write(4096, &[0x52; 4096]).unwrap();
    cluster.kill(A);
    assert!(!reboot(&cluster, A), "its replica was open");
    cluster.start(A).unwrap();
    assert_eq!(cluster.wait_primary(A)["lossy"], true);
    cluster.adm(B, &["connect", RES]).ok();
    cluster.wait_both_up_to_date(A);
    cluster.adm(A, &["move", RES, NAMES[B]]).ok();
    cluster.wait_primary(B);
    assert!(old.attach().is_err());
    wait_for("the log says why", TIMEOUT, || {
        cluster.logs().find("lost acknowledged writes")
    });
    Carrier::new(&cluster, B).attach().unwrap();
}

/// Clients that are passed on are cut off when the Primary dies, and are served by the survivor when they
/// reconnect.
#[test]
fn a_takeover_cuts_those_who_were_passed_on() {
    let mut cluster = serving();
    let carrier = Carrier::new(&cluster, B);
    let mut there = carrier.attach().unwrap();
    there.write(0, &[0x31; 4096]).unwrap();
    cluster.kill(A);
    let ended = there.read(0, 4096).unwrap_err();
    assert!(matches!(ended, NbdError::Closed(_)), "{ended:?}");
    // Nobody serves yet: refused soon, not left waiting.
    let begun = now();
    let early = carrier.attach();
    assert!(begun.elapsed() < Duration::from_millis(1500));
    drop(early);
    let mut own = wait_for("the survivor serves", TIMEOUT, || carrier.attach().ok());
    assert_eq!(own.read(0, 4096).unwrap(), [0x31; 4096]);
    own.write(0, &[0x32; 4096]).unwrap();
}

/// Story: the volume of a migrated guest followed it. QEMU connected again in the moment in which no node served, was
/// refused, and tried again only a second later.
#[test]
fn a_client_that_comes_before_its_volume_is_served_when_that_is_here() {
    let cluster = serving();
    let is_served = |_| {
        cluster.adm(A, &["secondary", RES]).ok();
        let carrier = Carrier::new(&cluster, B);
        let threads = || {
            std::fs::read_dir(format!("/proc/{}/task", carrier.process.id()))
                .unwrap()
                .count()
        };
        let before = threads();
        let mut early = UnixStream::connect(&carrier.socket).unwrap();
        wait_until("the carrier has connected", TIMEOUT, || threads() > before);
        early.set_read_timeout(Some(LIMIT)).unwrap();
        cluster.adm(B, &["primary", RES]).ok();
        early.read_exact(&mut [0; 18]).unwrap();
        early.write_all(&3_u32.to_be_bytes()).unwrap();
        early.write_all(&option(7, &[0; 6])).unwrap();
        let is_served = reply(&mut early) == INFO;
        drop((early, carrier));
        cluster.wait_both_up_to_date(B);
        is_served || {
            cluster.adm(B, &["move", RES, NAMES[A]]).ok();
            cluster.wait_both_up_to_date(A);
            false
        }
    };
    // A busy machine may take longer for the promotion than the client is kept waiting.
    assert!((0..20).any(is_served));
}

/// A client that does not read its answers delays no other client, even after a long time.
#[test]
fn a_client_that_does_not_read_holds_up_itself_alone() {
    let cluster = serving();
    let carrier = Carrier::new(&cluster, B);
    let mut idle = carrier.attach().unwrap();
    for _ in 0..32 {
        let (offset, len) = (0, 1 << 20);
        idle.submit(ClientCommand::Read { offset, len }).unwrap();
    }
    idle.send().unwrap();
    let mut other = carrier.attach().unwrap();
    // Longer than the timeout of an unanswered request that was passed on to another node.
    let begun = now();
    let mut nr = 0;
    while begun.elapsed() < Duration::from_secs(12) {
        nr += 1;
        other.write(nr % 1000 * 4096, &[9; 4096]).unwrap();
    }
    for _ in 0..32 {
        assert!(idle.answer().unwrap().result.is_ok());
    }
}

/// Without `forward = true` no client is passed on.
#[test]
fn without_the_key_a_secondary_refuses() {
    let cluster = Setup::default().serving();
    assert!(Carrier::new(&cluster, B).attach().is_err());
}
