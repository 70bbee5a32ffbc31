//! Keeps SPICE consoles from lengthening the pause of a live migration.
//!
//! QEMU stops a guest only once its console has taken all screen updates, which a sleeping laptop delays by up to 30 s.
//! libvirt then keeps the source's QEMU for up to 10 s, until the console has gone over to the target. The guest may
//! continue only after that QEMU has ended. So consoles are disconnected first, and none is handed over.

use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use crate::workloads::hypervisor::command_line;
use replicator::io::pidfd::PidFd;
use rustix::process::{PidfdGetfdFlags, pidfd_getfd};
use twinblk_host::procfs;

/// The arguments that switch the handover of consoles off. libvirt hands a console over only if this URI is one for
/// SPICE, and nothing ever connects to it.
const NO_HANDOVER: [&str; 2] = ["--graphicsuri", "vnc://localhost"];

/// Disconnects the consoles of the QEMU `pid`, and returns `arguments` for a `virsh migrate` that waits for none.
/// Changes nothing if they ask for a handover.
pub(super) fn without_consoles(pid: i32, arguments: &[String]) -> Vec<String> {
    let mut arguments = arguments.to_vec();
    let line = command_line::read(pid).unwrap_or_default();
    let asks_for_handover = |word: &String| word.starts_with(NO_HANDOVER[0]);
    if let Some(server) = command_line::value_of(&line, "-spice")
        && !arguments.iter().any(asks_for_handover)
    {
        tracing::info!(
            pid,
            "disconnecting any SPICE console of the guest for its migration"
        );
        if let Err(error) = disconnect(pid, server) {
            tracing::warn!(%error, pid, "the guest's SPICE consoles cannot be disconnected");
        }
        arguments.extend(NO_HANDOVER.map(str::to_owned));
    }
    arguments
}

/// Ends the connections of the SPICE server whose `-spice` options are `server`. QEMU's monitor can do that only if the
/// server has a password. So this duplicates each socket of the process, and shuts down those of the server.
fn disconnect(pid: i32, server: &str) -> std::io::Result<()> {
    let process = PidFd::open(pid)?;
    for file in procfs::open_files(pid)? {
        if file.target.to_string_lossy().starts_with("socket:") {
            match pidfd_getfd(process.as_fd(), file.fd, PidfdGetfdFlags::empty()) {
                // It was closed meanwhile.
                Err(rustix::io::Errno::BADF) => {}
                socket => disconnect_client(socket?, server),
            }
        }
    }
    Ok(())
}

/// Shuts `socket` down if it is a connection to this SPICE server, by TCP or by a Unix socket. A listening socket has
/// no peer address, and is left alone.
fn disconnect_client(socket: OwnedFd, server: &str) {
    let has = |option: String| server.split(',').any(|own| own == option);
    let tcp = TcpStream::from(socket);
    if let (Ok(local), Ok(_), Ok(_)) = (tcp.local_addr(), tcp.peer_addr(), tcp.nodelay())
        && ["port", "tls-port"]
            .iter()
            .any(|key| has(format!("{key}={}", local.port())))
    {
        tcp.shutdown(Shutdown::Both).ok();
    }
    let unix = UnixStream::from(OwnedFd::from(tcp));
    if let (Ok(local), Ok(_)) = (unix.local_addr(), unix.peer_addr())
        && local
            .as_pathname()
            .is_some_and(|path| has(format!("addr={}", path.display())))
    {
        unix.shutdown(Shutdown::Both).ok();
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::os::unix::net::UnixListener;
    use std::process::Command;

    use test_common::TestDir;

    use super::*;

    #[test]
    fn only_the_connections_of_the_server_end_and_it_accepts_new_ones() {
        let dir = TestDir::new("spice");
        let path = dir.join("s");
        let unix = UnixListener::bind(&path).unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = tcp.local_addr().unwrap();
        for (server, ended) in [
            (format!("port={},addr=::", address.port()), [true, false]),
            (format!("unix=on,addr={}", path.display()), [false, true]),
            (format!("tls-port={}", address.port()), [true, false]),
            (format!("port={}0", address.port()), [false, false]),
        ] {
            let _clients = (
                TcpStream::connect(address).unwrap(),
                UnixStream::connect(&path).unwrap(),
            );
            let (mut remote, mut local) = (tcp.accept().unwrap().0, unix.accept().unwrap().0);
            for socket in [tcp.as_fd(), unix.as_fd(), remote.as_fd(), local.as_fd()] {
                disconnect_client(socket.try_clone_to_owned().unwrap(), &server);
            }
            let written = [remote.write_all(b"x"), local.write_all(b"x")];
            assert_eq!(written.map(|result| result.is_err()), ended, "{server}");
        }
    }

    #[test]
    fn a_process_loses_its_console_unless_a_handover_is_asked_for() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut console = TcpStream::connect(address).unwrap();
        let mut served = listener.accept().unwrap().0;
        let end = || OwnedFd::from(served.try_clone().unwrap());
        let words = [
            "-c",
            "echo; read line",
            "-spice",
            &format!("port={}", address.port()),
        ];
        let mut qemu = Command::new("sh")
            .args(words)
            .stdin(end())
            .stdout(end())
            .spawn()
            .unwrap();
        console.read_exact(&mut [0]).unwrap();
        let pid = i32::try_from(qemu.id()).unwrap();

        let own = ["--graphicsuri=spice://b".to_owned()];
        assert_eq!(without_consoles(pid, &own), own);
        served.write_all(b"x").unwrap();
        assert_eq!(without_consoles(pid, &[]), NO_HANDOVER);
        served.write_all(b"x").unwrap_err();
        qemu.wait().unwrap();
    }
}
