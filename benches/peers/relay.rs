//! The bare relay: what is left of twinblk without everything that makes it safe. It has the same event loop and
//! buffers, and hands each write to its disk and its peer. It has no engine, locks, checksums, tracking or limits.
//!
//! Nobody could use it. It shows what this machine allows: a speed that it misses, no tuning of the engine can reach.

mod server;

use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;

use anyhow::{Result, bail};

use crate::replicas::{Replicas, Setup};
use crate::systems::{Children, System};

/// Names of its systems in the tables.
pub(crate) const OF_TWO: &str = "bare relay, two disks";
pub(crate) const OF_ONE: &str = "bare relay, one disk";

/// First argument with which this program is a relay. The others: its role, its disk, and the port of its peer if it
/// has one.
const VERB: &str = "relay";
const PRIMARY: &str = "primary";
const SECONDARY: &str = "secondary";

/// Serves until it is killed, if this process was started as a relay.
pub(crate) fn serve_if_ordered() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        [VERB, PRIMARY, disk] => server::primary(Path::new(disk), None),
        [VERB, PRIMARY, disk, port] => server::primary(Path::new(disk), Some(port.parse()?)),
        [VERB, SECONDARY, disk] => server::secondary(Path::new(disk)),
        [VERB, ..] => bail!("a relay is started by the benchmark only"),
        _ => Ok(()),
    }
}

/// Starts a relay on one disk, or two that mirror.
pub(crate) fn start(setup: &Setup<'_>, mirrors: bool) -> Result<System> {
    let sides = 1 + usize::from(mirrors);
    let replicas = Replicas::make(setup, &format!("relay-{sides}"), sides)?;
    let socket = setup.dir.join(format!("relay-{sides}.sock"));
    let mut children = Children::default();
    // Each gets its listening socket as its standard input, so nobody has to wait until it listens.
    let mut begin =
        |role: &str, disk: &Path, port: Option<u16>, listener: OwnedFd| -> Result<u32> {
            let mut command = Command::new(std::env::current_exe()?);
            command.args([VERB, role]).arg(disk);
            command.args(port.map(|port| port.to_string()));
            children.start_with(&mut command, listener.into())
        };
    let (mut servers, mut port) = (Vec::new(), None);
    if let Some(disk) = replicas.devices.get(1) {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        port = Some(listener.local_addr()?.port());
        servers.push(begin(SECONDARY, disk, None, listener.into())?);
    }
    let listener = UnixListener::bind(&socket)?.into();
    servers.insert(0, begin(PRIMARY, &replicas.devices[0], port, listener)?);
    Ok(System {
        name: if mirrors { OF_TWO } else { OF_ONE }.to_owned(),
        own: false,
        mirrors,
        socket,
        export: server::EXPORT,
        vhost_user: false,
        images: replicas.files.clone(),
        servers,
        processes: Rc::new(children),
        _replicas: Some(replicas),
    })
}
