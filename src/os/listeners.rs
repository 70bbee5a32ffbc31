//! Listening sockets that outlive this process: NBD clients that connect while the daemon restarts wait in them
//! instead of being refused.
//!
//! A daemon receives them at its start: from its previous run, which made room for this one (`twinadm reexec`),
//! from the service manager, which kept them (`FDSTORE=1` of sd_notify(3)), or from a socket unit
//! (sd_listen_fds(3)). Sockets of a previous run carry a name of ours; all others are known by the address they are
//! bound to.
//!
//! Invariant: a Unix socket is reused only if its path still leads to it. This is tested by connecting; the name of
//! one of ours also says which file it was.
//!
//! [`InheritedSockets`] holds the sockets that this process has received, until the resources claim them.
//! [`KeptListeners`] holds duplicates of those in use, for the next run. A socket is *own* if a twinblk daemon created
//! it, and *given* if a socket unit did.
//!
//! [`reexec_with_sockets`] executes the next run with these descriptors. It can also pass on descriptors that keep
//! disks locked meanwhile ([`DISK_LOCK`]).

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, UnixAddr, connect, getsockname, getsockopt,
    socket, sockopt,
};
use replicator::io::inherited;

use super::sd_notify;
use crate::guarded::Guarded;

/// Environment variable for the next run: the process that the descriptors are for, then `;NUMBER=NAME` for each.
const VARIABLE: &str = "TWINBLK_LISTENERS";
/// The service manager's variables for the same purpose: process, number of descriptors, and their names.
const MANAGER_PID: &str = "LISTEN_PID";
const MANAGER_COUNT: &str = "LISTEN_FDS";
const MANAGER_NAMES: &str = "LISTEN_FDNAMES";
/// How many descriptors the service manager keeps for this service at most. If it is 0, those sent to it are not
/// kept.
const MANAGER_STORE: &str = "FDSTORE";
/// Number of the first descriptor that the service manager passes.
const MANAGER_FIRST: RawFd = 3;

/// How many inherited descriptors are accepted. A resource has one.
const INHERITED_MAX: usize = 4096;

/// Prefix of the names of our Unix sockets. Device and inode number of the socket's file follow, each after a dot
/// and in hexadecimal. They tell our sockets from a unit's, which is by default named after the unit and may begin
/// the same.
const OWN_UNIX: &str = "twinblk-nbd";
const OWN_TCP: &str = "twinblk-nbd-tcp";
/// Name of sockets that we did not create but pass on to the next run.
const GIVEN: &str = "given";
/// Name of descriptors that are no sockets, but keep a disk locked until the next run has attached it.
pub const DISK_LOCK: &str = "disk-lock";

/// The program of this process, even if its file was deleted or replaced.
const THIS_PROGRAM: &str = "/proc/self/exe";

/// Whether an earlier run of this daemon has become this one, by [`reexec_with_sockets`].
pub fn is_reexecuted() -> bool {
    let own = std::env::var(VARIABLE).unwrap_or_default();
    own.split(';').next() == Some(std::process::id().to_string().as_str())
}

/// Where a socket listens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ListenAddress {
    /// A Unix socket at this path.
    Unix(PathBuf),
    /// A TCP socket at this address.
    Tcp(SocketAddr),
}

impl ListenAddress {
    fn path(&self) -> Option<&Path> {
        match self {
            Self::Unix(path) => Some(path),
            Self::Tcp(_) => None,
        }
    }

    /// Whether this is the Unix socket at `wanted`, whose directory may be spelled differently.
    fn is_at(&self, wanted: &Path) -> bool {
        self.path().is_some_and(|bound| is_same(bound, wanted))
    }
}

impl std::fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unix(path) => path.display().fmt(f),
            Self::Tcp(address) => address.fmt(f),
        }
    }
}

/// A listening socket that this process was started with.
#[derive(Debug)]
pub struct Inherited {
    /// The socket.
    pub fd: OwnedFd,
    /// Whether an earlier run of this daemon made it, and not a socket unit. Only then may its path be removed.
    pub own: bool,
}

/// All listening sockets that this process was started with.
#[derive(Debug, Default)]
pub struct InheritedSockets {
    sockets: BTreeMap<ListenAddress, Inherited>,
    /// Whether the service manager returned a socket that it had been given to keep.
    kept_by_manager: bool,
    disk_locks: Vec<OwnedFd>,
}

impl InheritedSockets {
    /// Takes the descriptors that the environment names, and closes those that are not listening sockets.
    pub fn take() -> Self {
        let mut sockets = Self::default();
        let [own, pid, count, names] = [VARIABLE, MANAGER_PID, MANAGER_COUNT, MANAGER_NAMES]
            .map(|name| std::env::var(name).unwrap_or_default());
        let me = std::process::id();
        let managers = parse_managers(&pid, &count, &names, me);
        sockets.kept_by_manager = managers
            .iter()
            .any(|(_, name)| is_own_unix(name) || name == OWN_TCP);
        let all = parse_own(&own, me).into_iter().chain(managers);
        for (number, name) in all.take(INHERITED_MAX) {
            match inherited::take(number) {
                Ok(fd) if name == DISK_LOCK => sockets.disk_locks.push(fd),
                Ok(fd) => sockets.add(fd, &name),
                Err(_) => {}
            }
        }
        sockets
    }

    /// Takes the descriptors named [`DISK_LOCK`].
    pub fn take_disk_locks(&mut self) -> Vec<OwnedFd> {
        std::mem::take(&mut self.disk_locks)
    }

    /// Adds an inherited descriptor, unless it is no listening stream socket, or its path now leads to another socket.
    fn add(&mut self, fd: OwnedFd, name: &str) {
        let listens = getsockopt(&fd, sockopt::AcceptConn) == Ok(true)
            && getsockopt(&fd, sockopt::SockType) == Ok(SockType::Stream);
        let Some(address) = address_of(&fd).filter(|_| listens) else {
            return;
        };
        let (own, leads_here) = match &address {
            ListenAddress::Unix(path) => {
                let own = is_own_unix(name);
                let same_file = !own || own_name(path).is_ok_and(|own| own == name);
                (own, same_file && leads_to(path, &fd))
            }
            ListenAddress::Tcp(_) => (name == OWN_TCP, true),
        };
        if leads_here {
            self.sockets.insert(address, Inherited { fd, own });
        } else if !own {
            // It belongs to the service manager, which passes it again until its unit is restarted.
            tracing::warn!(
                place = %address,
                name,
                "a socket is not used, because its path does not lead to it"
            );
        } else if let Some(manager) = std::env::var_os(sd_notify::VARIABLE) {
            // The socket is our own, and stale. Have the service manager drop it, or it would return at each start.
            sd_notify::forget(&manager, name).ok();
        }
    }

    /// Whether the service manager has returned sockets that it was given to keep.
    pub fn were_kept_by_manager(&self) -> bool {
        self.kept_by_manager
    }

    /// Closes TCP sockets that listen at any address but `wanted`. Call it before anything is bound: a socket of
    /// the previous run could occupy the port that the new address needs.
    pub fn close_tcp_sockets_except(&mut self, wanted: Option<SocketAddr>) {
        let manager = std::env::var_os(sd_notify::VARIABLE);
        self.sockets.retain(|address, socket| {
            let ListenAddress::Tcp(bound) = address else {
                return true;
            };
            if Some(*bound) == wanted {
                return true;
            }
            tracing::info!(address = %bound, "a socket that is no longer needed is closed");
            if let Some(manager) = manager.as_ref().filter(|_| socket.own) {
                sd_notify::forget(manager, OWN_TCP).ok();
            }
            false
        });
    }

    /// Takes the Unix sockets in `directory` that we did not create, with their paths.
    pub fn take_given(&mut self, directory: &Path) -> Vec<(PathBuf, Inherited)> {
        let is_there = |address: &ListenAddress| {
            let name = address.path().and_then(Path::file_name);
            name.is_some_and(|name| address.is_at(&directory.join(name)))
        };
        self.sockets
            .extract_if(.., |address, socket| !socket.own && is_there(address))
            .filter_map(|(address, socket)| Some((address.path()?.to_owned(), socket)))
            .collect()
    }

    /// The socket that listens at `path`. It stays in the list.
    pub fn at_path(&self, path: &Path) -> Option<&Inherited> {
        let found = self.sockets.iter().find(|(address, _)| address.is_at(path));
        found.map(|(_, socket)| socket)
    }

    /// Takes the socket that listens at `path`, if `wanted` accepts it.
    pub fn take_path(
        &mut self,
        path: &Path,
        wanted: impl Fn(&Inherited) -> bool,
    ) -> Option<Inherited> {
        let mut found = self
            .sockets
            .extract_if(.., |address, socket| address.is_at(path) && wanted(socket));
        found.next().map(|(_, socket)| socket)
    }

    /// Takes the socket that listens at `address`.
    pub fn take_address(&mut self, address: SocketAddr) -> Option<TcpListener> {
        let inherited = self.sockets.remove(&ListenAddress::Tcp(address))?;
        Some(TcpListener::from(inherited.fd))
    }

    /// Closes the sockets that nobody took. For those of our own it also deletes the file and has the service
    /// manager forget them.
    pub fn close(self, kept_listeners: &KeptListeners) {
        for (address, Inherited { own, .. }) in self.sockets {
            tracing::info!(place = %address, "a socket that is no longer needed is closed");
            match address {
                ListenAddress::Unix(path) if own => {
                    if let Ok(name) = own_name(&path) {
                        kept_listeners.tell_manager_to_forget(&name);
                    }
                    fs::remove_file(path).ok();
                }
                ListenAddress::Tcp(_) if own => kept_listeners.tell_manager_to_forget(OWN_TCP),
                ListenAddress::Unix(_) | ListenAddress::Tcp(_) => {}
            }
        }
    }
}

/// Whether a client that connects to `path` reaches `listener`; tested by connecting. If clients already wait in
/// `listener`, it is enough that the path leads to some socket.
fn leads_to(path: &Path, listener: &OwnedFd) -> bool {
    let (kind, flags) = (
        SockType::Stream,
        SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC,
    );
    let connected = UnixAddr::new(path).and_then(|address| {
        let probe = socket(AddressFamily::Unix, kind, flags, None)?;
        connect(probe.as_raw_fd(), &address)?;
        Ok(probe)
    });
    // The queue of waiting clients is full.
    if matches!(connected, Err(Errno::EAGAIN)) {
        return true;
    }
    let mut fds = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
    connected.is_ok() && matches!(poll(&mut fds, PollTimeout::ZERO), Ok(1))
}

/// Whether both paths have the same file name in the same directory.
fn is_same(bound: &Path, wanted: &Path) -> bool {
    let directory = |path: &Path| path.parent().and_then(|dir| dir.canonicalize().ok());
    bound == wanted
        || bound.file_name() == wanted.file_name()
            && directory(bound).is_some_and(|dir| Some(dir) == directory(wanted))
}

fn address_of(fd: &OwnedFd) -> Option<ListenAddress> {
    let raw = fd.as_fd().as_raw_fd();
    if let Ok(address) = getsockname::<UnixAddr>(raw) {
        return address
            .path()
            .map(|path| ListenAddress::Unix(path.to_owned()));
    }
    let address: SockaddrStorage = getsockname(raw).ok()?;
    let v4 = address
        .as_sockaddr_in()
        .map(|v4| SocketAddr::V4((*v4).into()));
    let v6 = || {
        address
            .as_sockaddr_in6()
            .map(|v6| SocketAddr::V6((*v6).into()))
    };
    v4.or_else(v6).map(ListenAddress::Tcp)
}

/// Name of our socket at `path`. It contains device and inode, so that another file at that path is another socket.
fn own_name(path: &Path) -> io::Result<String> {
    let file = fs::symlink_metadata(path)?;
    Ok(format!("{OWN_UNIX}.{:x}.{:x}", file.dev(), file.ino()))
}

fn is_own_unix(name: &str) -> bool {
    let is_number = |text: &str| u64::from_str_radix(text, 16).is_ok();
    name.strip_prefix(OWN_UNIX)
        .and_then(|rest| rest.strip_prefix('.'))
        .and_then(|rest| rest.split_once('.'))
        .is_some_and(|(device, file)| is_number(device) && is_number(file))
}

/// Parses [`VARIABLE`] into descriptors and their names. The result is empty unless the variable is meant for process
/// `me`.
fn parse_own(text: &str, me: u32) -> Vec<(RawFd, String)> {
    let mut parts = text.split(';');
    if parts.next().and_then(|pid| pid.parse().ok()) != Some(me) {
        return Vec::new();
    }
    parts
        .filter_map(|part| {
            let (number, name) = part.split_once('=')?;
            Some((number.parse().ok()?, name.to_owned()))
        })
        .collect()
}

/// Parses the variables of sd_listen_fds(3) into descriptors and their names. The result is empty unless they are meant
/// for process `me`.
fn parse_managers(pid: &str, count: &str, names: &str, me: u32) -> Vec<(RawFd, String)> {
    let count = count.parse().unwrap_or(0_usize).min(INHERITED_MAX);
    if pid.parse() != Ok(me) {
        return Vec::new();
    }
    let names = names.split(':').chain(std::iter::repeat(""));
    (MANAGER_FIRST..)
        .zip(names)
        .take(count)
        .map(|(number, name)| (number, name.to_owned()))
        .collect()
}

/// Keeps a second handle of each listening socket, in this process and with the service manager.
#[derive(Debug)]
pub struct KeptListeners {
    manager: Option<OsString>,
    /// Whether the service manager keeps what it is sent, as far as is known.
    manager_keeps: bool,
    kept: Guarded<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    /// Name and descriptor of each socket. The key is its use: `/RESOURCE` or `tcp`.
    sockets: BTreeMap<String, (String, OwnedFd)>,
    /// The daemon is shutting down. Stopping a resource no longer drops its socket, since the next run needs it.
    closed: bool,
    /// Whether a socket was sent to the service manager.
    sent: bool,
}

impl KeptListeners {
    /// Holds no socket yet. Sockets are also sent to the service manager, if there is one. `kept_some`: the manager
    /// has returned kept sockets at this start.
    pub fn of_this_process(kept_some: bool) -> Self {
        let store_limit = std::env::var(MANAGER_STORE).unwrap_or_default();
        Self {
            manager: std::env::var_os(sd_notify::VARIABLE),
            manager_keeps: kept_some || store_limit.parse().is_ok_and(|limit: u64| limit > 0),
            kept: Guarded::default(),
        }
    }

    /// Keeps the NBD socket of a resource. `own` says that a twinblk daemon created it.
    pub fn keep_unix(&self, resource: &str, path: &Path, fd: OwnedFd, own: bool) {
        let name = match own {
            true => own_name(path),
            false => Ok(GIVEN.to_owned()),
        };
        match name {
            Ok(name) => self.keep(format!("/{resource}"), name, fd),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "a socket cannot be kept for the next start")
            }
        }
    }

    /// Keeps the TCP listener of NBD.
    pub fn keep_tcp(&self, listener: &TcpListener) {
        match listener.as_fd().try_clone_to_owned() {
            Ok(fd) => self.keep("tcp".to_owned(), OWN_TCP.to_owned(), fd),
            Err(error) => {
                tracing::warn!(%error, "the NBD listener cannot be kept for the next start")
            }
        }
    }

    fn keep(&self, key: String, name: String, fd: OwnedFd) {
        let mut kept = self.kept.lock();
        // The service manager has the sockets of its own units anyway.
        if let Some(manager) = self.manager.as_ref().filter(|_| name != GIVEN) {
            match sd_notify::keep(manager, &name, fd.as_fd()) {
                Ok(()) => kept.sent = true,
                Err(error) => tracing::info!(%error, "the service manager does not keep sockets"),
            }
        }
        kept.sockets.insert(key, (name, fd));
    }

    /// Stops keeping the NBD socket of a resource. One that we did not create is still kept.
    pub fn forget(&self, resource: &str) {
        let mut kept = self.kept.lock();
        if kept.closed {
            return;
        }
        let key = format!("/{resource}");
        if kept.sockets.get(&key).is_none_or(|(name, _)| name == GIVEN) {
            return;
        }
        if let Some((name, _)) = kept.sockets.remove(&key) {
            drop(kept);
            self.tell_manager_to_forget(&name);
        }
    }

    fn tell_manager_to_forget(&self, name: &str) {
        if let Some(manager) = &self.manager {
            sd_notify::forget(manager, name).ok();
        }
    }

    /// Whether the next run will receive the sockets from the service manager.
    pub fn is_stored_with_manager(&self) -> bool {
        self.manager_keeps && self.kept.lock().sent
    }

    /// Makes [`Self::forget`] do nothing from now on: all sockets kept now are for the next run.
    pub fn close(&self) {
        self.kept.lock().closed = true;
    }

    /// Takes all sockets that are kept, with their names.
    pub fn take(&self) -> Vec<(String, OwnedFd)> {
        std::mem::take(&mut self.kept.lock().sockets)
            .into_values()
            .collect()
    }
}

/// Replaces this process with `program`, which gets the same arguments and the sockets. If that fails, reports the
/// error to `report_error` and starts the present program again. Returns only if both fail.
pub fn reexec_with_sockets(
    program: &Path,
    sockets: &[(String, OwnedFd)],
    report_error: impl Fn(&io::Error),
) -> io::Error {
    let mut text = std::process::id().to_string();
    for (name, fd) in sockets {
        // Stays open across the exec.
        if let Err(errno) = fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty())) {
            return errno.into();
        }
        write!(text, ";{}={name}", fd.as_raw_fd()).ok();
    }
    let start = |file: &Path| {
        Command::new(file)
            // The next run finds its program file by this name.
            .arg0(program)
            .args(std::env::args_os().skip(1))
            .env(VARIABLE, &text)
            .env_remove(MANAGER_PID)
            .env_remove(MANAGER_COUNT)
            .env_remove(MANAGER_NAMES)
            .exec()
    };
    report_error(&start(program));
    start(Path::new(THIS_PROGRAM))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;
    use test_common::TestDir;

    #[test]
    fn only_what_is_meant_for_this_process_is_taken() {
        let named = |list: &[(RawFd, &str)]| -> Vec<(RawFd, String)> {
            list.iter()
                .map(|(nr, name)| (*nr, (*name).to_owned()))
                .collect()
        };
        assert_eq!(parse_own("7;4=a;9=b.1", 7), named(&[(4, "a"), (9, "b.1")]));
        assert_eq!(parse_own("8;4=a", 7), []);
        for text in ["", "7", "7;", "7;=", "7;x=a", "a;4=b"] {
            assert_eq!(parse_own(text, 7), [], "{text}");
        }
        let managers = |count, names| parse_managers("7", count, names, 7);
        assert_eq!(managers("2", "a:b"), named(&[(3, "a"), (4, "b")]));
        assert_eq!(managers("2", ""), named(&[(3, ""), (4, "")]));
        assert_eq!(managers("x", "a"), []);
        assert_eq!(managers("99999999", "").len(), INHERITED_MAX);
        assert_eq!(parse_managers("8", "1", "a", 7), []);
        assert_eq!(parse_managers("", "1", "a", 7), []);
    }

    #[test]
    fn a_socket_is_used_again_only_if_its_path_leads_to_it() {
        let dir = TestDir::new("listeners");
        let path = dir.join("a.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let name = own_name(&path).unwrap();
        let socket = || listener.as_fd().try_clone_to_owned().unwrap();
        let mut sockets = InheritedSockets::default();
        sockets.add(socket(), &name);
        let detour = dir.join("../").join(dir.file_name().unwrap());
        assert!(sockets.at_path(&path).is_some());
        assert!(sockets.at_path(&detour.join("a.sock")).is_some());
        assert!(sockets.take_path(&path, |it| it.own).is_some());
        assert!(sockets.at_path(&path).is_none());
        sockets.add(socket(), "vm-web");
        assert!(sockets.take_path(&path, |it| !it.own).is_some());
        while_nobody_waits_in(&listener);
        // Another socket takes the path. The old file is kept, since its inode number might otherwise be reused.
        let aside = dir.join("aside");
        fs::rename(&path, &aside).unwrap();
        let _other = UnixListener::bind(&path).unwrap();
        for name in [&name, &own_name(&path).unwrap(), "vm-web"] {
            sockets.add(socket(), name);
            assert!(sockets.at_path(&path).is_none(), "{name}");
        }
    }

    fn while_nobody_waits_in(listener: &UnixListener) {
        listener.set_nonblocking(true).unwrap();
        while listener.accept().is_ok() {}
    }

    #[test]
    fn what_does_not_listen_is_not_taken() {
        let (reader, _writer) = nix::unistd::pipe().unwrap();
        let mut sockets = InheritedSockets::default();
        sockets.add(reader, "a");
        let (one, _other) = std::os::unix::net::UnixStream::pair().unwrap();
        sockets.add(OwnedFd::from(one), "a");
        assert!(sockets.sockets.is_empty());
    }

    #[test]
    fn what_is_closed_is_not_forgotten() {
        let kept = KeptListeners {
            manager: None,
            manager_keeps: true,
            kept: Guarded::default(),
        };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let fd = || listener.as_fd().try_clone_to_owned().unwrap();
        kept.keep_unix("a", Path::new("/"), fd(), true);
        kept.keep_unix("b", Path::new("/"), fd(), false);
        kept.keep_tcp(&listener);
        kept.keep_unix("c", Path::new("/"), fd(), true);
        for resource in ["b", "c"] {
            kept.forget(resource);
        }
        kept.close();
        kept.forget("a");
        let names: Vec<String> = kept.take().into_iter().map(|it| it.0).collect();
        assert_eq!(names.len(), 3);
        assert!(
            is_own_unix(&names[0]) && names[1..] == [GIVEN, OWN_TCP],
            "{names:?}"
        );
    }

    #[test]
    fn a_unit_may_be_called_almost_like_our_sockets() {
        assert!(is_own_unix("twinblk-nbd.1f.3a9"));
        for name in [
            "twinblk-nbd.socket",
            "twinblk-nbd-vm-web.socket",
            "twinblk-nbd",
            "twinblk-nbd.1f",
            "twinblk-nbd.1f.x.socket",
            "twinblk-nbd-tcp",
            "",
        ] {
            assert!(!is_own_unix(name), "{name}");
        }
        let dir = TestDir::new("units");
        let path = dir.join("a.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let mut sockets = InheritedSockets::default();
        sockets.add(listener.into(), "twinblk-nbd-a.socket");
        let given = sockets.take_given(&dir);
        assert!(
            matches!(&given[..], [(at, Inherited { own: false, .. })] if *at == path),
            "{given:?}"
        );
    }

    #[test]
    fn what_listens_elsewhere_is_not_in_the_way_of_its_successor() {
        let everywhere = TcpListener::bind("0.0.0.0:0").unwrap();
        let port = everywhere.local_addr().unwrap().port();
        let here = SocketAddr::from(([127, 0, 0, 1], port));
        let mut sockets = InheritedSockets::default();
        sockets.add(everywhere.into(), OWN_TCP);
        TcpListener::bind(here).unwrap_err();
        sockets.close_tcp_sockets_except(Some(here));
        // A child that another test has just forked holds a copy of the closed socket until its exec.
        let bind = |_| {
            let bound = TcpListener::bind(here);
            if bound.is_err() {
                poll(&mut [], 10_u8).ok();
            }
            bound.ok()
        };
        let listener = (0..1000).find_map(bind).unwrap();
        sockets.add(listener.into(), OWN_TCP);
        sockets.close_tcp_sockets_except(Some(here));
        assert!(sockets.take_address(here).is_some());
    }

    /// The test starts itself as a process that then tries to become a program that does not exist.
    #[test]
    fn a_program_that_cannot_be_started_leaves_the_one_that_runs() {
        const STAGE: &str = "TWINBLK_TEST_BECOMES";
        if std::env::var_os(VARIABLE).is_some() {
            return;
        }
        if std::env::var_os(STAGE).is_some() {
            let error = reexec_with_sockets(Path::new("/nonexistent/twinblkd"), &[], |_| {});
            panic!("{error}");
        }
        let ended = Command::new(std::env::current_exe().unwrap())
            .arg("a_program_that_cannot_be_started_leaves_the_one_that_runs")
            .env(STAGE, "")
            .output()
            .unwrap();
        assert!(ended.status.success(), "{ended:?}");
    }
}
