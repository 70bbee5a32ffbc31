//! QEMU's parts: its write-blocking mirror, and its block layer as a client.

use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use testkit::cluster::command_behind;
use testkit::network::{Cable, tethered};
use testkit::ports::Ports;
use testkit::process::Background;

use crate::cases::LARGE;
use crate::load::{BLOCK, Kind, Load, Run, WORKING_SET};
use crate::replicas::{Replicas, Storage};
use crate::systems::{RESIDENT, Sockets, System};

/// `qemu-img bench` has no random order. A prime stride, in blocks, visits the whole working set without locality.
const STRIDE: usize = 10_007;

/// The options of QEMU's block node for the first replica.
fn disk_options(replicas: &Replicas, prefix: &str) -> String {
    let is_file = replicas.devices == replicas.files;
    let driver = if is_file { "file" } else { "host_device" };
    let path = replicas.devices[0].display();
    format!(
        "{prefix}driver={driver},{prefix}filename={path},{prefix}aio=native,{prefix}cache.direct=on"
    )
}

/// One disk without a server, with the working set of [`bench`] written once.
pub(crate) fn local(storage: &Storage) -> Result<System> {
    let mut system = System::new(Replicas::make(storage, "local", 1)?, storage.size)?;
    bench(&mut system, LARGE, (WORKING_SET * BLOCK / LARGE.len) as u64)?;
    Ok(system)
}

/// A storage daemon that mirrors to a qemu-nbd over TCP, and serves both NBD and vhost-user. The exports must exist
/// before the mirror starts: attached afterwards they sit below the mirror's filter, and nothing is replicated.
pub(crate) fn mirror(storage: &Storage, cable: Option<&Cable>) -> Result<System> {
    let replicas = Replicas::make(storage, "mirror", 2)?;
    let ports = Ports::take()?;
    let port = ports.all[0];
    let host = cable.map_or(IpAddr::from(Ipv4Addr::LOCALHOST), |_| Cable::address(1));
    let on_host = |nr, program: &str| {
        command_behind(&cable.map_or_else(Vec::new, |it| it.prefix(nr)), program)
    };
    let [nbd, vhost, monitor, pid] = ["nbd", "vhost", "qmp", "pid"].map(|it| storage.dir.join(it));
    let mut secondary = on_host(1, "qemu-nbd");
    secondary
        .args(["-t", "-e", "8", "-f", "raw", "--cache=none", "--aio=native"])
        .args(["-b", &host.to_string(), "-p", &port.to_string()])
        .args(["-x", "dst", "--pid-file"])
        .arg(&pid)
        .arg(&replicas.devices[1]);
    let mut secondary = start_server(secondary, &pid)?;
    let address = |path: &Path| format!("addr.type=unix,addr.path={}", path.display());
    let mut primary = on_host(0, "qemu-storage-daemon");
    primary
        .args(["--blockdev", &format!("node-name=src,{}", disk_options(&replicas, ""))])
        .args(["--blockdev", &format!(
            "driver=nbd,node-name=dst,server.type=inet,server.host={host},server.port={port},export=dst"
        )])
        .args(["--nbd-server", &address(&nbd)])
        .args(["--export", "nbd,id=nbd,name=vol,node-name=src,writable=on"])
        .args(["--export", &format!("vhost-user-blk,id=vhost,{},node-name=src,writable=on", address(&vhost))])
        .args(["--chardev", &format!("socket,id=m,path={},server=on,wait=off", monitor.display())])
        .args(["--monitor", "chardev=m"]);
    let mut primary = start_server(primary, &monitor)?;
    start_mirror(&monitor)?;
    Ok(System {
        sockets: Some(Sockets {
            nbd,
            export: "vol".to_owned(),
            vhost,
        }),
        servers: primary.id().into_iter().chain(secondary.id()).collect(),
        processes: Arc::new((primary, secondary, ports)),
        ..System::new(replicas, storage.size)?
    })
}

/// Serves a volume's NBD export by vhost-user, so that our own client can drive QEMU's NBD client as a guest does.
/// Returns the process and its socket.
pub(crate) fn front(sockets: &Sockets) -> Result<(Background, PathBuf)> {
    let [socket, pid] = ["qemu", "pid"].map(|it| sockets.nbd.with_extension(it));
    // The last one was killed.
    let _removed = std::fs::remove_file(&pid);
    let (nbd, export) = (sockets.nbd.display(), &sockets.export);
    let disk =
        format!("node-name=disk,driver=nbd,server.type=unix,server.path={nbd},export={export}");
    let device = format!(
        "vhost-user-blk,id=disk,node-name=disk,writable=on,addr.type=unix,addr.path={}",
        socket.display()
    );
    let mut daemon = tethered("qemu-storage-daemon");
    daemon.args(["--blockdev", &disk, "--export", &device, "--pidfile"]);

    daemon.arg(&pid);
    Ok((start_server(daemon, &pid)?, socket))
}

/// Makes `requests` requests with `qemu-img bench`. It cannot stamp its writes, so it has a working set of its own.
pub(crate) fn bench(system: &mut System, load: Load, requests: u64) -> Result<Run> {
    let file = match &system.sockets {
        None => disk_options(&system.replicas, "file."),
        Some(Sockets { nbd, export, .. }) => format!(
            "file.driver=nbd,file.server.type=unix,file.server.path={},file.export={export}",
            nbd.display()
        ),
    };
    let (len, depth, window) = (load.len, load.depth, WORKING_SET * BLOCK);
    let step = if len == BLOCK { STRIDE * BLOCK } else { len };
    let mut line = format!("bench -t none -c {requests} -d {depth} -s {len} -S {step}");
    if load.kind != Kind::Read {
        system.ledger.record_unstamped(WORKING_SET..RESIDENT);
        // A byte that changes from run to run, so that a replica which misses writes differs.
        line += &format!(" -w --pattern={}", 1 + system.ledger.random() % 255);
    }
    if load.kind == Kind::WriteFlush {
        line += " --flush-interval=1";
    }
    let output = Command::new("qemu-img")
        .args(line.split(' '))
        .arg("--image-opts")
        .arg(format!("driver=raw,offset={window},size={window},{file}"))
        .output()
        .context("qemu-img")?;
    let [text, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.success(), "qemu-img {line}: {errors}");
    let seconds = text.split("Run completed in ").nth(1);
    let seconds = seconds.and_then(|it| it.split(' ').next()?.parse().ok());
    Ok(Run {
        requests,
        seconds: seconds.with_context(|| format!("qemu-img {line} printed {text}"))?,
        latencies: Vec::new(),
    })
}

/// Starts a server that creates the file `ready` once it listens.
fn start_server(command: Command, ready: &Path) -> Result<Background> {
    let program = format!("{command:?}");
    let server = Background::start(command, &ready.with_file_name(""), true).context(program)?;
    let listens = testkit::wait::holds_within(Duration::from_secs(60), || ready.exists());
    ensure!(listens, "no {}: {}", ready.display(), server.output()?);
    Ok(server)
}

fn start_mirror(monitor: &Path) -> Result<()> {
    const COMMANDS: &str = r#"{"execute":"qmp_capabilities"}
        {"execute":"blockdev-mirror","id":"last","arguments":{"job-id":"m","device":"src","target":"dst","sync":"none","copy-mode":"write-blocking"}}"#;
    let mut stream = UnixStream::connect(monitor)?;
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    writeln!(stream, "{COMMANDS}")?;
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let reply = lines.find(|line| line.contains("\"last\""));
    let reply = reply.context("QEMU does not answer")?;
    ensure!(reply.contains("\"return\""), "blockdev-mirror: {reply}");
    Ok(())
}
