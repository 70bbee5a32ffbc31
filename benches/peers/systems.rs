//! The systems that are compared. Each serves a volume on a Unix socket. The mirrors write synchronously to
//! two disks, over TCP on loopback; the plain exports write to one or to none.
//!
//! All of them run at the same time, but only one at a time has something to do.

use std::any::Any;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::load::{self, Load, Run, Written};
use crate::replicas::{Replicas, Setup};
use crate::twinblk::Build;

/// A running system.
pub(crate) struct System {
    pub(crate) name: String,
    /// It is twinblk. The others are compared with the first twinblk of their kind.
    pub(crate) own: bool,
    /// Writes are on two disks when they are answered, or soon after.
    pub(crate) mirrors: bool,
    pub(crate) socket: PathBuf,
    pub(crate) export: &'static str,
    /// The socket speaks vhost-user instead of NBD.
    pub(crate) vhost_user: bool,
    /// The files that must hold what was written.
    pub(crate) images: Vec<PathBuf>,
    /// Process ids of the servers on the write path: the primary, and the secondary of a mirror.
    pub(crate) servers: Vec<u32>,
    /// The processes, which end with the last system that needs them: a `Cluster` for twinblk, else [`Children`].
    pub(crate) processes: Rc<dyn Any>,
    /// Dropped last, since the processes hold the devices.
    pub(crate) _replicas: Option<Replicas>,
}

impl System {
    /// Puts a load on it: see [`load::run`].
    pub(crate) fn run(
        &self,
        load: Load,
        written: &mut Written,
        goes_on: impl FnMut(u64) -> bool,
    ) -> Result<Run> {
        match self.vhost_user {
            true => crate::vhost::run(&self.socket, load, written, goes_on),
            false => load::run(&self.socket, self.export, load, written, goes_on),
        }
    }
}

/// Processes that are killed when this is dropped.
#[derive(Default)]
pub(crate) struct Children(pub(crate) Vec<Child>);

impl Drop for Children {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _killed = child.kill();
            let _reaped = child.wait();
        }
    }
}

impl Children {
    pub(crate) fn start(&mut self, command: &mut Command) -> Result<u32> {
        self.start_with(command, Stdio::null())
    }

    pub(crate) fn start_with(&mut self, command: &mut Command, input: Stdio) -> Result<u32> {
        let program = command.get_program().to_string_lossy().into_owned();
        let child = command.stdin(input).spawn().context(program)?;
        let pid = child.id();
        self.0.push(child);
        Ok(pid)
    }
}

/// Starts everything that is available here; prints what is not, and leaves it out.
pub(crate) fn all(setup: &Setup<'_>) -> Result<Vec<System>> {
    let mut systems = crate::twinblk::start(setup, &Build::own()?)?;
    for mirrors in [true, false] {
        systems.push(crate::relay::start(setup, mirrors)?);
    }
    type Start = fn(&Setup<'_>) -> Result<System>;
    let others: [(&str, Start); 9] = [
        ("qemu-storage-daemon", |setup| {
            crate::qemu::mirror(setup, false)
        }),
        ("qemu-storage-daemon", |setup| {
            crate::qemu::mirror(setup, true)
        }),
        ("qemu-storage-daemon", crate::qemu::quorum),
        ("qemu-nbd", |setup| {
            crate::qemu::nbd(setup, "qemu-nbd native", "native")
        }),
        ("qemu-nbd", |setup| {
            crate::qemu::nbd(setup, "qemu-nbd io_uring", "io_uring")
        }),
        ("qemu-nbd", |setup| {
            let dir = &setup.dir.join("plain");
            std::fs::create_dir_all(dir)?;
            let setup = Setup {
                dir,
                loops: false,
                ..*setup
            };
            crate::qemu::nbd(&setup, "qemu-nbd native, plain file", "native")
        }),
        ("nbdkit", |setup| nbdkit(setup, "nbdkit file (page cache)")),
        ("nbdkit", |setup| nbdkit(setup, "nbdkit memory")),
        ("nbdkit", |setup| {
            nbdkit(setup, "nbdkit null (keeps nothing)")
        }),
    ];
    for (program, start) in others {
        if Command::new(program).arg("--version").output().is_err() {
            eprintln!("{program} is not installed: left out");
            continue;
        }
        systems.push(start(setup)?);
    }
    Ok(systems)
}

fn nbdkit(setup: &Setup<'_>, name: &'static str) -> Result<System> {
    let plugin = name.split(' ').nth(1).unwrap_or_default();
    let socket = setup.dir.join(format!("nbdkit-{plugin}.sock"));
    let replicas = match plugin {
        "file" => Some(Replicas::make(setup, "nbdkit", 1)?),
        _ => None,
    };
    let what = match &replicas {
        Some(replicas) => replicas.devices[0].display().to_string(),
        None => setup.size.to_string(),
    };
    let mut children = Children::default();
    let mut command = Command::new("nbdkit");
    command
        .args(["-f", "-U"])
        .arg(&socket)
        .args([plugin, &what]);
    let servers = vec![children.start(&mut command)?];
    wait_until("nbdkit listens", || socket.exists())?;
    Ok(System {
        name: name.to_owned(),
        own: false,
        mirrors: false,
        socket,
        export: "",
        vhost_user: false,
        images: replicas.iter().flat_map(|it| it.files.clone()).collect(),
        servers,
        processes: Rc::new(children),
        _replicas: replicas,
    })
}

pub(crate) fn free_port() -> Result<u16> {
    let held = std::net::TcpListener::bind("127.0.0.1:0")?;
    Ok(held.local_addr()?.port())
}

pub(crate) fn wait_until(what: &str, ready: impl Fn() -> bool) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !ready() {
        if Instant::now() > deadline {
            bail!("gave up waiting: {what}");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}
