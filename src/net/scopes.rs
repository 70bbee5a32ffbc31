//! Keeps link-local addresses working when their interface comes late, or is made anew, as `ifup` does with a bond.
//!
//! The kernel knows an interface by its index, which is new each time. The configuration keeps the *scope* that an
//! address got at the start, so that addresses stay comparable. [`current`] translates it for a system call, and
//! [`configured`] translates the kernel's answer back.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::{fs, io};

use nix::net::if_::if_nametoindex;
use nix::sys::socket::{SockaddrStorage, bind};
use socket2::SockRef;

use twinblk_os::guarded::Guarded;

/// The scopes of interfaces that are missing at the start begin here, far above any real index.
const FIRST_MISSING: u32 = 1 << 30;

/// The index of the loopback interface, in every network namespace.
const LOOPBACK: u32 = 1;

static INTERFACES: Guarded<Vec<Interface>> = Guarded::new(Vec::new());

struct Interface {
    name: String,
    scope: u32,
    /// Its newest known index, or `scope` until it has had one.
    index: u32,
    /// The sockets that listen on it.
    sockets: Vec<OwnedFd>,
}

/// The scope of the addresses on this interface, which need not exist yet.
pub fn scope_of(name: &str) -> u32 {
    let mut all = INTERFACES.lock();
    if let Some(known) = all.iter().find(|known| known.name == name) {
        return known.scope;
    }
    let unused = all.iter().map(|known| known.scope + 1);
    let scope = if_nametoindex(name).unwrap_or_else(|_| unused.fold(FIRST_MISSING, u32::max));
    all.push(Interface {
        name: name.to_owned(),
        scope,
        index: scope,
        sockets: Vec::new(),
    });
    scope
}

/// A configured address as the kernel knows it now.
pub fn current(address: SocketAddr) -> SocketAddr {
    translate(address, |known| (known.scope, known.index))
}

/// The inverse of [`current`].
pub(super) fn configured(address: SocketAddr) -> SocketAddr {
    translate(address, |known| (known.index, known.scope))
}

/// Replaces the scope of an IPv6 address. `pair` gives, for each known interface, the value to look for and its
/// replacement.
fn translate(mut address: SocketAddr, pair: fn(&Interface) -> (u32, u32)) -> SocketAddr {
    if let SocketAddr::V6(scoped) = &mut address
        && let Some((_, to)) = (INTERFACES.lock().iter())
            .map(pair)
            .find(|(from, _)| *from == scoped.scope_id())
    {
        scoped.set_scope_id(to);
    }
    address
}

/// Binds a socket with `IP_FREEBIND` to a configured address, even if its interface is missing.
pub(super) fn bind_freely(socket: &impl AsFd, address: SocketAddr) -> io::Result<()> {
    let fd = socket.as_fd().as_raw_fd();
    match current(address) {
        // `bind` needs an interface that exists, but `SO_BINDTOIFINDEX` takes any index. So bind on loopback, and then
        // attach the socket to the placeholder index, until `follow` finds the real interface.
        SocketAddr::V6(mut scoped) if scoped.scope_id() >= FIRST_MISSING => {
            let index = scoped.scope_id();
            scoped.set_scope_id(LOOPBACK);
            bind(fd, &SockaddrStorage::from(scoped))?;
            attach(socket, index)
        }
        address => Ok(bind(fd, &SockaddrStorage::from(address))?),
    }
}

fn attach(socket: &impl AsFd, index: u32) -> io::Result<()> {
    SockRef::from(socket).bind_device_by_index_v6(NonZeroU32::new(index))
}

/// Has a socket that is bound to `address` follow its interface, for as long as this process lives.
pub fn keep_attached(socket: &impl AsFd, address: SocketAddr) -> io::Result<()> {
    let mut all = INTERFACES.lock();
    if let SocketAddr::V6(scoped) = address
        && let Some(interface) = all
            .iter_mut()
            .find(|known| known.scope == scoped.scope_id())
    {
        interface.sockets.push(socket.as_fd().try_clone_to_owned()?);
    }
    Ok(())
}

/// Looks for interfaces with a new index, and moves their sockets there. Unlike rtnetlink, this waits for no lock.
pub(super) fn follow() {
    if INTERFACES.lock().is_empty() {
        return;
    }
    let table = fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
    for interface in INTERFACES.lock().iter_mut() {
        let Some(index) =
            index_in(&table, &interface.name).filter(|index| *index != interface.index)
        else {
            continue;
        };
        interface.index = index;
        let mut sockets = interface.sockets.iter();
        match sockets.try_for_each(|socket| attach(socket, index)) {
            Ok(()) => tracing::info!("the interface {} is new, and is used", interface.name),
            Err(error) => tracing::warn!(
                %error,
                "the interface {} is new; to use it, restart the daemon: twinadm reexec",
                interface.name
            ),
        }
    }
}

/// Finds the index of the interface `name` in the text of `/proc/net/if_inet6`. Each line has an address, the index of
/// its interface in hexadecimal, three more numbers, and the name.
fn index_in(table: &str, name: &str) -> Option<u32> {
    table.lines().find_map(|line| {
        let words = Vec::from_iter(line.split_whitespace());
        let index = words.get(1).filter(|_| words.last() == Some(&name))?;
        u32::from_str_radix(index, 16).ok()
    })
}
