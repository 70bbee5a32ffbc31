//! Starts QEMU's systems: a mirror, a quorum, and a plain export.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, bail};

use crate::replicas::{Replicas, Setup};
use crate::systems::{Children, System, free_port, wait_until};

/// The mirror in write-blocking mode towards a second machine's qemu-nbd. The export must exist on the
/// source node before the mirror starts: attached afterwards it sits below the mirror's filter, nothing
/// is replicated, and it looks three times as fast.
pub(crate) fn mirror(setup: &Setup<'_>, vhost_user: bool) -> Result<System> {
    let (short, name) = match vhost_user {
        true => ("mirror-vhost", "QEMU mirror, vhost-user"),
        false => ("mirror", "QEMU mirror, write-blocking"),
    };
    let started = pair(setup, short, vhost_user, |_| "src".to_owned())?;
    let mut qmp = Qmp::connect(&started.monitor)?;
    qmp.execute(r#"{"execute":"qmp_capabilities"}"#)?;
    qmp.execute(
        r#"{"execute":"blockdev-mirror","arguments":{"job-id":"m","device":"src","target":"dst","sync":"none","copy-mode":"write-blocking"}}"#,
    )?;
    Ok(started.system(name))
}

/// A quorum of both nodes that needs both.
pub(crate) fn quorum(setup: &Setup<'_>) -> Result<System> {
    let started = pair(setup, "quorum", false, |command| {
        let quorum = "driver=quorum,node-name=both,vote-threshold=2,children.0=src,children.1=dst";
        command.args(["--blockdev", quorum]);
        "both".to_owned()
    })?;
    Ok(started.system("QEMU quorum of 2"))
}

struct Pair {
    socket: PathBuf,
    vhost_user: bool,
    monitor: PathBuf,
    servers: Vec<u32>,
    children: Children,
    replicas: Replicas,
}

impl Pair {
    fn system(self, name: &'static str) -> System {
        System {
            name: name.to_owned(),
            own: false,
            mirrors: true,
            socket: self.socket,
            export: "vol",
            vhost_user: self.vhost_user,
            images: self.replicas.files.clone(),
            servers: self.servers,
            processes: Rc::new(self.children),
            _replicas: Some(self.replicas),
        }
    }
}

/// Starts a storage daemon with the local node `src` and the node `dst`, which is served by another machine's
/// qemu-nbd. It exports the node that `top` returns.
fn pair(
    setup: &Setup<'_>,
    name: &str,
    vhost_user: bool,
    top: impl FnOnce(&mut Command) -> String,
) -> Result<Pair> {
    let replicas = Replicas::make(setup, name, 2)?;
    let mut children = Children::default();
    let port = free_port()?;
    let mut secondary = Command::new("qemu-nbd");
    secondary
        .args(["-t", "-e", "8", "-f", "raw", "--cache=none"])
        .args(["--discard=unmap", "--aio=native", "-b", "127.0.0.1"])
        .args(["-p", &port.to_string(), "-x", "dst"])
        .arg(&replicas.devices[1]);
    let secondary = children.start(&mut secondary)?;
    wait_until("qemu-nbd listens", || {
        TcpStream::connect(("127.0.0.1", port)).is_ok()
    })?;
    let driver = if setup.loops { "host_device" } else { "file" };
    let [socket, monitor] =
        ["nbd", "qmp"].map(|what| setup.dir.join(format!("{name}-{what}.sock")));
    let mut primary = Command::new("qemu-storage-daemon");
    primary
        .args(["--chardev", &format!("socket,id=m,path={},server=on,wait=off", monitor.display())])
        .args(["--monitor", "chardev=m"])
        .args(["--blockdev", &format!(
            "driver={driver},node-name=src,filename={},aio=native,cache.direct=on,discard=unmap",
            replicas.devices[0].display()
        )])
        .args(["--blockdev", &format!(
            "driver=nbd,node-name=dst,server.type=inet,server.host=127.0.0.1,server.port={port},export=dst"
        )]);
    let exported = top(&mut primary);
    let address = format!("addr.type=unix,addr.path={}", socket.display());
    let export = match vhost_user {
        true => format!("vhost-user-blk,{address},num-queues=4"),
        false => {
            primary.args(["--nbd-server", &address]);
            "nbd,name=vol".to_owned()
        }
    };
    primary.args([
        "--export",
        &format!("{export},id=e,node-name={exported},writable=on"),
    ]);
    let primary = children.start(&mut primary)?;
    wait_until("qemu-storage-daemon answers", || {
        monitor.exists() && socket.exists()
    })?;
    Ok(Pair {
        socket,
        vhost_user,
        monitor,
        servers: vec![primary, secondary],
        children,
        replicas,
    })
}

/// Starts qemu-nbd alone.
pub(crate) fn nbd(setup: &Setup<'_>, name: &'static str, aio: &str) -> Result<System> {
    let replicas = Replicas::make(setup, aio, 1)?;
    let socket = setup.dir.join(format!("qemu-{aio}.sock"));
    let mut children = Children::default();
    let mut command = Command::new("qemu-nbd");
    command
        .args([
            "-t",
            "-e",
            "8",
            "-f",
            "raw",
            "--cache=none",
            "--discard=unmap",
        ])
        .args(["-x", "vol", &format!("--aio={aio}"), "-k"])
        .args([&socket, &replicas.devices[0]]);
    let servers = vec![children.start(&mut command)?];
    wait_until("qemu-nbd listens", || UnixStream::connect(&socket).is_ok())?;
    Ok(System {
        name: name.to_owned(),
        own: false,
        mirrors: false,
        socket,
        export: "vol",
        vhost_user: false,
        images: replicas.files.clone(),
        servers,
        processes: Rc::new(children),
        _replicas: Some(replicas),
    })
}

struct Qmp(BufReader<UnixStream>);

impl Qmp {
    fn connect(path: &Path) -> Result<Self> {
        let stream = UnixStream::connect(path)?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        let mut qmp = Self(BufReader::new(stream));
        let mut greeting = String::new();
        qmp.0.read_line(&mut greeting)?;
        Ok(qmp)
    }

    fn execute(&mut self, command: &str) -> Result<()> {
        self.0
            .get_mut()
            .write_all(format!("{command}\n").as_bytes())?;
        loop {
            let mut line = String::new();
            self.0.read_line(&mut line)?;
            if line.contains("\"return\"") {
                return Ok(());
            }
            if line.is_empty() || line.contains("\"error\"") {
                bail!("{command}: {line}");
            }
        }
    }
}
