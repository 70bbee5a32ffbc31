//! A daemon that starts again under running guests: `reexec`, stop and start, the service manager's
//! store of descriptors, and its socket units.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use replicator::io::inherited;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use test_common::files::sparse_file;
use testkit::nbd::{Nbd, NbdError};
use testkit::writer::Writer;

use crate::alone::nbd_abuse::descriptors;
use crate::support::cluster::{A, B, Cluster, RES, Setup, TIMEOUT, Tcp};
use crate::support::programs::{have, now, program, wait_for, wait_until};

const LIMIT: Duration = Duration::from_secs(20);
/// How long a client waits for the daemon to serve again.
const RETURN_TIMEOUT: Duration = Duration::from_millis(900);

/// A guest on `kvm-a`. It tries again at once, so that it notices any moment in which nothing listens.
fn start_guest(cluster: &Cluster) -> Writer {
    let mut workload = cluster.workload(&[A]);
    workload.retry_after = Duration::ZERO;
    Writer::start(workload).unwrap()
}

/// Connects by TCP, again and again.
struct Knocker {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<usize>,
}

impl Knocker {
    fn start(address: SocketAddr) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopping = Arc::clone(&stop);
        let knock = move || {
            let mut refused = 0;
            while !stopping.load(Ordering::Relaxed) {
                let mut greeting = [0; 18];
                match TcpStream::connect(address) {
                    // It does not matter whether it is answered or cut off.
                    Ok(mut stream) => drop(stream.read(&mut greeting)),
                    Err(error) => {
                        refused += usize::from(error.kind() == ErrorKind::ConnectionRefused);
                    }
                }
                thread::park_timeout(Duration::from_millis(2));
            }
            refused
        };
        let thread = thread::spawn(knock);
        Self { stop, thread }
    }

    /// How often it was refused.
    fn end(self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

/// QEMU with a guest's disk, which it exports to fio; fio writes and verifies again and again.
struct Qemu {
    stop: Arc<AtomicBool>,
    /// Number of finished runs of fio.
    runs: Arc<AtomicU64>,
    fio: Option<JoinHandle<()>>,
    storage: Child,
}

impl Qemu {
    fn start(cluster: &Cluster) -> Option<Self> {
        if !have(&["fio", "qemu-storage-daemon"]) {
            return None;
        }
        let (disk, own) = (cluster.nbd_socket(A), cluster.dir.join("qemu.sock"));
        let (disk, own_path) = (disk.display(), own.display());
        let blockdev = format!(
            "driver=nbd,node-name=disk,server.type=unix,server.path={disk},export={RES},reconnect-delay=300"
        );
        let storage = Command::new("qemu-storage-daemon")
            .args(["--blockdev", &blockdev, "--nbd-server"])
            .arg(format!("addr.type=unix,addr.path={own_path}"))
            .args([
                "--export",
                "type=nbd,id=disk,node-name=disk,name=disk,writable=on",
            ])
            .spawn()
            .unwrap();
        let uri = format!("--uri=nbd+unix:///disk?socket={own_path}");
        wait_for("QEMU has the disk", LIMIT, || own.exists().then_some(()));
        let stop = Arc::new(AtomicBool::new(false));
        let runs = Arc::new(AtomicU64::new(0));
        let (stopping, count) = (Arc::clone(&stop), Arc::clone(&runs));
        let fio = thread::spawn(move || {
            while !stopping.load(Ordering::Relaxed) {
                // These blocks are behind those that the other guest writes.
                program("fio", &[FIO, &[uri.as_str()]].concat()).ok();
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        Some(Self {
            stop,
            runs,
            fio: Some(fio),
            storage,
        })
    }

    /// Waits until fio writes again. QEMU doubles its pause after each attempt, so after the daemon's return it may
    /// stay away for as long again as the daemon did.
    fn goes_on(&self) {
        let before = self.runs.load(Ordering::Relaxed);
        wait_for("fio writes through QEMU", LIMIT * 3, || {
            let over = self.fio.as_ref().is_none_or(JoinHandle::is_finished);
            assert!(!over, "fio failed");
            (self.runs.load(Ordering::Relaxed) > before + 1).then_some(())
        });
    }

    /// Ends fio, and checks that no write failed and that each was read back.
    fn end(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.fio.take().unwrap().join().unwrap();
    }
}

impl Drop for Qemu {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.storage.kill().ok();
        self.storage.wait().ok();
    }
}

const FIO: &[&str] = &[
    "--name=verify",
    "--ioengine=nbd",
    "--rw=randwrite",
    "--bs=4k",
    "--iodepth=16",
    "--offset=1m",
    "--size=1m",
    "--verify=crc32c",
    "--verify_fatal=1",
    "--verify_state_save=0",
];

/// Story: `twinblkd` is upgraded while a guest writes. The daemon restarts in its place twice; then it is stopped and
/// started, and killed and started. The guest and QEMU reconnect and never see an error, and the resync copies only
/// what changed.
#[test]
fn a_guest_that_writes_sees_no_error_when_the_daemon_starts_again() {
    let mut cluster = Setup::default().timing("default").tcp(Tcp::Clear).serving();
    let plan = cluster.adm(A, &["reexec", "--dry-run"]);
    assert!(
        plan.code == Some(14) && plan.stdout.contains(RES),
        "{plan:?}"
    );
    // On a busy machine the peer might take over before the daemon has started, but this test is about the start.
    cluster
        .adm(B, &["maintenance", "on", "--node", "kvm-b"])
        .ok();
    let qemu = Qemu::start(&cluster);
    let guest = start_guest(&cluster);
    guest.wait_for_writes(50).unwrap();
    let (pid, before) = (cluster.pid(A), descriptors(&cluster));
    let knocker = Knocker::start(cluster.nbd_address(A));
    let mut in_time = true;
    for _ in 0..2 {
        qemu.iter().for_each(Qemu::goes_on);
        let begun = now();
        let again = cluster.adm(A, &["reexec"]);
        in_time &= begun.elapsed() < RETURN_TIMEOUT;
        println!("{} in {:?}", again.stderr.trim(), begun.elapsed());
        assert_eq!(again.code, Some(0), "{again:?}");
        assert_contains!(again.stderr, RES);
        guest.wait_for_writes(50).unwrap();
    }
    assert_eq!(knocker.end(), 0, "somebody found nobody listening by TCP");
    assert!(
        Path::new(&format!("/proc/{pid}")).exists(),
        "it is the same process"
    );
    wait_until("nothing more is open than before", TIMEOUT, || {
        descriptors(&cluster) <= before
    });
    // With files that a daemon could not start with, nothing happens.
    let broken = cluster.config_file();
    let valid = fs::read_to_string(&broken).unwrap();
    fs::write(&broken, format!("{valid}\nprefered = 1\n")).unwrap();
    let refused = cluster.adm(A, &["reexec"]).exits(4);
    assert_contains!(refused, "E0454", "E0103");
    fs::write(&broken, valid).unwrap();
    guest.wait_for_writes(50).unwrap();
    let seen = guest.finish().unwrap();
    assert_eq!((seen.refused, seen.disconnects), (0, 2));
    // A client that is turned away comes back late: QEMU waits a second. On a busy machine a start may take longer
    // than clients are kept waiting.
    assert!(!in_time || seen.turned_away == 0);
    cluster.assert_acknowledged(RES, cluster.attach(A));
    let status = cluster.wait_both_up_to_date(A);
    let last = &status["peers"][0]["volumes"][0]["last_resync"];
    assert!(last["copied_bytes"].as_u64().unwrap() <= 16 << 20, "{last}");

    let guest = start_guest(&cluster);
    guest.wait_for_writes(50).unwrap();
    qemu.iter().for_each(Qemu::goes_on);
    cluster.terminate(A, LIMIT);
    cluster.start(A).unwrap();
    guest.wait_for_writes(50).unwrap();
    qemu.iter().for_each(Qemu::goes_on);
    cluster.restart(A);
    guest.wait_for_writes(50).unwrap();
    let seen = guest.finish().unwrap();
    assert_eq!(seen.disconnects, 2);
    qemu.into_iter().for_each(Qemu::end);
    cluster.assert_acknowledged(RES, cluster.attach(A));
    cluster.wait_both_up_to_date(A);
    for node in [B, crate::support::cluster::ARBITRATOR] {
        cluster.adm(node, &["reexec"]).ok();
    }
    cluster.wait_both_up_to_date(A);
}

/// Story: files were changed for later, and the daemon is upgraded first. A start applies the files as they are. So
/// it is refused if it would take a guest's disk away or exchange it; other changes are applied.
#[test]
fn a_start_that_would_change_a_guests_disk_is_refused() {
    let mut cluster = Setup::default().serving();
    let mut guest = Nbd::attach(&cluster.nbd_socket(A), RES, LIMIT).unwrap();
    guest.write(0, &[7; 4096]).unwrap();
    let file = cluster.resource_file();
    let old = fs::read_to_string(&file).unwrap();
    let (disk, other) = (cluster.disk(A), cluster.dir.join("other.img"));
    let len = fs::metadata(&disk).unwrap().len();
    sparse_file(&other, len);
    let [disk, other] = [disk, other].map(|it| it.display().to_string());
    fs::write(&file, old.replace(&disk, &other)).unwrap();
    let kept = cluster.adm(A, &["adjust"]).ok();
    assert!(
        kept.contains("replace-disk") && !kept.contains("twinadm down"),
        "{kept}"
    );
    let refused = cluster.adm(A, &["reexec"]).exits(4);
    let next = format!("twinadm replace-disk {RES} kvm-a:{other}");
    assert_contains!(refused, "E0454", &next);
    cluster.adm(B, &["reexec"]).ok();
    fs::remove_file(&file).unwrap();
    let refused = cluster.adm(A, &["reexec"]).exits(4);
    assert_contains!(refused, &format!("twinadm down {RES}"));
    assert_eq!(guest.read(0, 4096).unwrap(), [7; 4096]);
    // After a kill nothing can refuse the start: the daemon reports what it does not serve any more.
    cluster.restart(B);
    let told = cluster.adm(B, &["status"]).ok();
    assert_contains!(told, &format!("status: {RES} was up on kvm-b"));
    fs::write(&file, &old).unwrap();
    cluster.adm(B, &["adjust"]).ok();
    let told = cluster.adm(B, &["status"]).ok();
    assert!(!told.contains("was up on"), "{told}");
    cluster.follow(B, &told, "twinadm up");
    cluster.wait_both_up_to_date(A);
    let head = format!("[resource.{RES}]\n");
    fs::write(
        &file,
        old.replace(&head, &format!("{head}forward = true\n")),
    )
    .unwrap();
    cluster.adm(A, &["reexec"]).ok();
    assert_eq!(cluster.adm(A, &["adjust", "--dry-run"]).ok(), "");
    let mut guest = Nbd::attach(&cluster.nbd_socket(A), RES, LIMIT).unwrap();
    assert_eq!(guest.read(0, 4096).unwrap(), [7; 4096]);
    // The same disk under another name, as after `vgrename`.
    cluster.wait_both_up_to_date(A);
    let renamed = cluster.dir.join("renamed.img").display().to_string();
    fs::rename(&disk, &renamed).unwrap();
    fs::write(&file, old.replace(&disk, &renamed)).unwrap();
    let waits = cluster.adm(A, &["adjust"]).ok();
    assert!(
        waits.contains("at the next start") && !waits.contains("replace-disk"),
        "{waits}"
    );
    cluster.adm(A, &["reexec"]).ok();
    let mut guest = Nbd::attach(&cluster.nbd_socket(A), RES, LIMIT).unwrap();
    assert_eq!(guest.read(0, 4096).unwrap(), [7; 4096]);
    let status = cluster.wait_both_up_to_date(A);
    let last = &status["peers"][0]["volumes"][0]["last_resync"];
    assert!(last["checked_bytes"].as_u64().unwrap() < len, "{last}");
}

/// Story: the root disk takes no more writes, which a running daemon does not notice. A new process could not start,
/// so the old one stays.
#[test]
fn no_start_is_begun_that_could_not_write_its_voter_store() {
    let mut cluster = Setup::default().serving();
    cluster.kill(B);
    let path = cluster.state_dir(B).join("voter-store");
    let disk = memfd_create(
        "voter-store",
        MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING,
    )
    .unwrap();
    let mut store = fs::File::from(disk.try_clone().unwrap());
    store.write_all(&fs::read(&path).unwrap()).unwrap();
    fs::remove_file(&path).unwrap();
    let at = format!("/proc/{}/fd/{}", std::process::id(), disk.as_raw_fd());
    std::os::unix::fs::symlink(at, &path).unwrap();
    fs::remove_file(path.with_extension("origin")).ok();
    cluster.rejoin(B);
    cluster.adm(B, &["reexec"]).ok();
    cluster.wait_both_up_to_date(A);
    fcntl_add_seals(&disk, SealFlags::WRITE).unwrap();
    let refused = cluster.adm(B, &["reexec"]).exits(4);
    assert_contains!(refused, "E0454", "voter store");
    cluster.adm(B, &["role", RES]).ok();
}

/// Receives the next socket that the daemon stores with the service manager, and its name.
fn next_kept(manager: &UnixDatagram) -> (String, OwnedFd) {
    loop {
        let mut text = [0; 512];
        let mut control = nix::cmsg_space!([i32; 4]);
        let mut pieces = [std::io::IoSliceMut::new(&mut text)];
        let raw = manager.as_fd().as_raw_fd();
        let got = recvmsg::<()>(raw, &mut pieces, Some(&mut control), MsgFlags::empty()).unwrap();
        let fds = got.cmsgs().unwrap().find_map(|it| match it {
            ControlMessageOwned::ScmRights(fds) => fds.first().copied(),
            _ => None,
        });
        let len = got.bytes;
        let state = String::from_utf8_lossy(&text[..len]).into_owned();
        if let Some(fd) = fds {
            let name = state.lines().find_map(|line| line.strip_prefix("FDNAME="));
            assert_contains!(state, "FDSTORE=1");
            return (name.unwrap().to_owned(), inherited::take(fd).unwrap());
        }
    }
}

/// Story: `systemctl restart`. The service manager keeps the socket meanwhile, and new clients wait in its queue.
#[test]
fn a_client_waits_in_the_socket_that_the_service_manager_keeps() {
    require!(have(&["bash"]));
    let mut cluster = Setup::default().timing("default").serving();
    let path = cluster.dir.join("notify.sock");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(LIMIT)).unwrap();
    // The peer must not take over: this test is about the sockets.
    cluster
        .adm(B, &["maintenance", "on", "--node", "kvm-b"])
        .ok();
    cluster.kill(A);
    cluster.start_with(A, |daemon| {
        daemon.env("NOTIFY_SOCKET", &path).env("FDSTORE", "16")
    });
    let (name, socket) = next_kept(&manager);
    let mut guest = cluster.attach_once_served(A, LIMIT);
    guest.write(0, &[5; 512]).unwrap();
    cluster.terminate(A, LIMIT);
    assert!(guest.read(0, 512).is_err());
    let at = cluster.nbd_socket(A);
    let waiting = thread::spawn(move || Nbd::attach(&at, RES, LIMIT));
    fcntl(&socket, FcntlArg::F_SETFD(FdFlag::empty())).unwrap();
    let script = format!(
        "exec 3<&{}; export LISTEN_PID=$$ LISTEN_FDS=1 LISTEN_FDNAMES={name}; exec \"$@\"",
        socket.as_raw_fd()
    );
    cluster.start_with(A, |daemon| {
        wrap(daemon, &["bash", "-c", &script, "manager"])
    });
    let mut guest = waiting.join().unwrap().unwrap();
    assert_eq!(guest.read(0, 512).unwrap(), [5; 512]);
    drop((guest, socket));
    cluster.adm(A, &["down", RES]).ok();
    assert!(
        !cluster.nbd_socket(A).exists(),
        "its path goes with the resource"
    );
}

/// Changes the command so that `words` start it.
pub(crate) fn wrap<'a>(command: &'a mut Command, words: &[&str]) -> &'a mut Command {
    let mut wrapped = Command::new(words[0]);
    wrapped
        .args(&words[1..])
        .arg(command.get_program())
        .args(command.get_args());
    *command = wrapped;
    command
}

/// Story: a socket unit. The first client starts the daemon, and the socket stays after `down`: clients that come
/// then are refused at once.
#[test]
fn a_socket_of_the_service_manager_starts_the_daemon_and_stays() {
    require!(have(&["systemd-socket-activate"]));
    let mut cluster = Setup::default().timing("default").serving();
    cluster
        .adm(B, &["maintenance", "on", "--node", "kvm-b"])
        .ok();
    cluster.kill(A);
    let socket = cluster.nbd_socket(A);
    let listen = format!("--listen={}", socket.display());
    cluster.start_with(A, |daemon| {
        wrap(
            daemon,
            &["systemd-socket-activate", &listen, "--fdname=vm-web"],
        )
    });
    let mut guest = wait_for("the first client is served", TIMEOUT, || {
        Nbd::attach(&socket, RES, LIMIT).ok()
    });
    guest.write(0, &[6; 512]).unwrap();
    drop(guest);
    cluster.wait_primary(A);
    cluster.adm(A, &["reexec"]).ok();
    let mut guest = Nbd::attach(&socket, RES, LIMIT).unwrap();
    assert_eq!(guest.read(0, 512).unwrap(), [6; 512]);
    drop(guest);
    cluster.adm(A, &["down", RES]).ok();
    assert!(socket.exists(), "it is not ours");
    let begun = now();
    assert!(matches!(
        Nbd::attach(&socket, RES, LIMIT),
        Err(NbdError::Closed(_))
    ));
    assert!(begun.elapsed() < LIMIT);
    cluster.adm(A, &["up", RES]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    let mut guest = Nbd::attach(&socket, RES, LIMIT).unwrap();
    assert_eq!(guest.read(0, 512).unwrap(), [6; 512]);
}
