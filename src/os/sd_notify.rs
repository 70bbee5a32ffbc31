//! Tells the service manager that the daemon is ready, and gives it sockets to keep: the part of sd_notify(3) that
//! is needed.

use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;

use nix::sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg};

/// Environment variable with the address of the service manager's socket. Unset without a service manager.
pub(crate) const VARIABLE: &str = "NOTIFY_SOCKET";

/// Sends `state` to the service manager. Does nothing without one.
///
/// # Errors
/// As [`notify`].
pub fn tell_manager(state: &str) -> io::Result<()> {
    match std::env::var_os(VARIABLE) {
        Some(socket) => notify(&socket, state),
        None => Ok(()),
    }
}

/// Sends `state` (such as `READY=1`) to the socket that `NOTIFY_SOCKET` names: a path, or an
/// abstract name after `@`.
///
/// # Errors
/// When the socket is not there or does not take it.
pub fn notify(socket: &OsStr, state: &str) -> io::Result<()> {
    send(socket, state, &[], MsgFlags::empty())
}

/// Gives the service manager a descriptor to keep under `name` (`FDSTORE=1`). The service gets it back at its next
/// start. Never waits.
///
/// # Errors
/// When the socket is not there or does not take it at once.
pub fn keep(socket: &OsStr, name: &str, fd: BorrowedFd<'_>) -> io::Result<()> {
    let state = format!("FDSTORE=1\nFDNAME={name}");
    let fds = [fd.as_raw_fd()];
    let control = [ControlMessage::ScmRights(&fds)];
    send(socket, &state, &control, MsgFlags::MSG_DONTWAIT)
}

/// Tells the service manager that it need not keep `name` any more. Never waits: if the manager keeps it anyway,
/// the next start finds that the socket's path does not lead to it.
///
/// # Errors
/// As [`keep`].
pub fn forget(socket: &OsStr, name: &str) -> io::Result<()> {
    let state = format!("FDSTOREREMOVE=1\nFDNAME={name}");
    send(socket, &state, &[], MsgFlags::MSG_DONTWAIT)
}

fn send(
    socket: &OsStr,
    state: &str,
    control: &[ControlMessage<'_>],
    flags: MsgFlags,
) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => UnixAddr::new_abstract(name)?,
        None => UnixAddr::new(socket)?,
    };
    let from = UnixDatagram::unbound()?;
    let text = [IoSlice::new(state.as_bytes())];
    sendmsg(from.as_raw_fd(), &text, control, flags, Some(&address))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::SocketAddr;

    use super::*;

    #[test]
    fn an_abstract_socket_gets_the_state() {
        let name = format!("twinblk-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let manager = UnixDatagram::bind_addr(&address).unwrap();
        notify(OsStr::new(&format!("@{name}")), "READY=1").unwrap();
        let mut buffer = [0; 16];
        let len = manager.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..len], b"READY=1");
        notify(OsStr::new("/nonexistent/socket"), "READY=1").unwrap_err();
    }

    #[test]
    fn a_manager_that_does_not_listen_holds_nobody_up() {
        let name = format!("twinblk-notify-full-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let _manager = UnixDatagram::bind_addr(&address).unwrap();
        let socket = format!("@{name}");
        let full = std::iter::repeat_with(|| forget(OsStr::new(&socket), "a"))
            .take(100_000)
            .find_map(Result::err);
        assert_eq!(full.unwrap().kind(), io::ErrorKind::WouldBlock);
    }
}
