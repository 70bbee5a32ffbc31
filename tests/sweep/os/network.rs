//! TCP and UDP over Unix sockets, whose abstract names hold the IPv4 addresses. Unlike loopback, these deliver at once,
//! have no timers, and need no free port.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::RawFd;
use std::ptr::null_mut;

use libc::{
    AF_INET, AF_UNIX, MSG_DONTWAIT, POLLIN, POLLOUT, c_int, c_void, sockaddr, sockaddr_in,
    sockaddr_un,
};

use super::descriptors::{owned, when_ready};
use super::files::{rooted, unrooted};
use super::processes::{Pid, own_pid};
use super::{Delivery, call_site, current, fail, host, kernel, outside, thread_name};

/// A ping has no port, and arrives at this one.
const ECHO_PORT: u16 = 7;

const EPHEMERAL_PORTS_BEGIN: u16 = 10_000;

const PATH_OFFSET: usize = std::mem::offset_of!(sockaddr_un, sun_path);

#[derive(Default)]
pub(super) struct Network {
    ports_used: u16,
    /// By the address of their end of the connection.
    callers: BTreeMap<SocketAddrV4, Caller>,
}

#[derive(Default)]
struct Caller {
    pid: Pid,
    thread: String,
    site: u64,
    gets_answers: bool,
    /// How often the called side has read something after it had sent something.
    turns: usize,
    has_reply: bool,
}

impl Caller {
    /// With TLS, a request follows the replies to two preambles and to the client's hello.
    fn is_request(&mut self, bytes: &[u8]) -> bool {
        let is_new_turn = std::mem::take(&mut self.has_reply);
        self.turns += usize::from(is_new_turn);
        bytes.starts_with(br#"{"verb""#) || is_new_turn && self.turns == 3
    }
}

/// The real address of a socket.
struct Name {
    raw: sockaddr_un,
    len: u32,
}

impl Name {
    fn new(path: &[u8]) -> Self {
        let mut raw = sockaddr_un {
            sun_family: AF_UNIX.try_into().unwrap(),
            sun_path: [0; 108],
        };
        for (to, from) in raw.sun_path[..path.len()].iter_mut().zip(path) {
            *to = *from as _;
        }
        Self {
            raw,
            len: (PATH_OFFSET + path.len()).try_into().unwrap(),
        }
    }

    fn of(address: SocketAddrV4) -> Self {
        kernel(|kernel| Self::new(format!("\0{} {address}", kernel.root.display()).as_bytes()))
    }

    /// `port` replaces port 0.
    unsafe fn translate(address: *const sockaddr, port: impl FnOnce() -> u16) -> Self {
        // SAFETY: the family tells the type, and a path ends with a zero.
        unsafe {
            if c_int::from((*address).sa_family) == AF_UNIX {
                return Self::new(rooted(address.byte_add(PATH_OFFSET).cast()).as_bytes_with_nul());
            }
            let address = address.cast::<sockaddr_in>().read_unaligned();
            let ip = Ipv4Addr::from_bits(u32::from_be(address.sin_addr.s_addr));
            let port = if address.sin_port == 0 {
                port()
            } else {
                u16::from_be(address.sin_port)
            };
            Self::of(SocketAddrV4::new(
                if ip.is_unspecified() { own_ip() } else { ip },
                port,
            ))
        }
    }

    /// The name that `call` writes, and its result.
    fn from_call<T>(call: impl FnOnce(*mut sockaddr, *mut u32) -> T) -> (Self, T) {
        let mut name = Self::new(&[0; 108]);
        let result = outside(|| call((&raw mut name.raw).cast(), &raw mut name.len));
        (name, result)
    }

    fn pointer(&self) -> *const sockaddr {
        (&raw const self.raw).cast()
    }

    fn path(&self) -> &[u8] {
        let len = (self.len as usize).saturating_sub(PATH_OFFSET);
        // SAFETY: `len` is within the array.
        unsafe { std::slice::from_raw_parts(self.raw.sun_path.as_ptr().cast(), len) }
    }

    fn address(&self) -> Option<SocketAddrV4> {
        str::from_utf8(self.path())
            .ok()?
            .rsplit_once(' ')?
            .1
            .parse()
            .ok()
    }
}

fn own_ip() -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, u8::try_from(host()).unwrap() + 1)
}

fn new_port() -> u16 {
    kernel(|kernel| {
        kernel.network.ports_used += 1;
        EPHEMERAL_PORTS_BEGIN + kernel.network.ports_used
    })
}

/// `None` for a socket with a path.
fn local_address(fd: RawFd) -> Option<SocketAddrV4> {
    // SAFETY: the pointers are to a `Name`.
    Name::from_call(|name, len| unsafe { libc::getsockname(fd, name, len) })
        .0
        .address()
}

/// Gives the socket an address, unless it has one.
fn autobind(fd: RawFd) -> SocketAddrV4 {
    local_address(fd).unwrap_or_else(|| {
        let address = SocketAddrV4::new(own_ip(), new_port());
        let name = Name::of(address);
        // SAFETY: pointer and length are those of `name`.
        outside(|| unsafe { libc::bind(fd, name.pointer(), name.len) });
        address
    })
}

/// `None` unless `fd` is an accepted connection.
fn with_caller<T>(fd: RawFd, work: impl FnOnce(&mut Caller) -> T) -> Option<T> {
    // SAFETY: the pointers are to a `Name`.
    let address = Name::from_call(|name, len| unsafe { libc::getpeername(fd, name, len) })
        .0
        .address()?;
    kernel(|kernel| kernel.network.callers.get_mut(&address).map(work))
}

/// Makes a call that returns an address of `fd` or of its peer, and translates that into `out`.
unsafe fn with_address<T: Ord + Default>(
    fd: RawFd,
    out: *mut sockaddr,
    len: *mut u32,
    call: impl FnOnce(*mut sockaddr, *mut u32) -> T,
) -> T {
    let (name, result) = Name::from_call(call);
    if out.is_null() || result < T::default() {
        return result;
    }
    // SAFETY: `out` has `len` bytes, which suffice for the family of `fd`.
    unsafe {
        let unbound = name
            .path()
            .is_empty()
            .then_some(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0));
        if let Some(address) = local_address(fd).and(name.address()).or(unbound) {
            out.cast::<sockaddr_in>().write_unaligned(sockaddr_in {
                sin_family: AF_INET.try_into().unwrap(),
                sin_port: address.port().to_be(),
                sin_addr: libc::in_addr {
                    s_addr: address.ip().to_bits().to_be(),
                },
                sin_zero: [0; 8],
            });
            *len = size_of::<sockaddr_in>().try_into().unwrap();
        } else {
            let name = Name::new(&unrooted(name.path()));
            *len = name.len.min(*len);
            out.cast::<u8>()
                .copy_from(name.pointer().cast(), *len as usize);
        }
    }
    result
}

interpose! { real;
    fn socket(family: c_int, kind: c_int, protocol: c_int) -> RawFd {
        match family {
            AF_UNIX | AF_INET => owned(real(AF_UNIX, kind, 0)),
            _ => fail(libc::EAFNOSUPPORT),
        }
    }
    fn bind(fd: RawFd, address: *const sockaddr, len: u32) -> c_int {
        let name = Name::translate(address, new_port);
        match name.address() {
            Some(address) if *address.ip() != own_ip() => fail(libc::EADDRNOTAVAIL),
            _ => real(fd, name.pointer(), name.len),
        }
    }
    fn connect(fd: RawFd, address: *const sockaddr, len: u32) -> c_int {
        let (own, name) = (autobind(fd), Name::translate(address, || 0));
        let (pid, thread, site) = (own_pid(), thread_name(), call_site());
        let caller = Caller { pid, thread, site, gets_answers: true, ..Caller::default() };
        kernel(|kernel| kernel.network.callers.insert(own, caller));
        real(fd, name.pointer(), name.len)
    }
    fn accept4(fd: RawFd, out: *mut sockaddr, len: *mut u32, flags: c_int) -> RawFd {
        when_ready(fd, POLLIN, 0, || owned(with_address(fd, out, len, |name, len| real(fd, name, len, flags))))
    }
    fn getsockname(fd: RawFd, out: *mut sockaddr, len: *mut u32) -> c_int {
        with_address(fd, out, len, |name, len| real(fd, name, len))
    }
    fn getpeername(fd: RawFd, out: *mut sockaddr, len: *mut u32) -> c_int {
        with_address(fd, out, len, |name, len| real(fd, name, len))
    }
    fn recv(fd: RawFd, buffer: *mut u8, capacity: usize, flags: c_int) -> isize {
        let len = when_ready(fd, POLLIN, flags, || real(fd, buffer, capacity, flags));
        let bytes = std::slice::from_raw_parts(buffer, len.try_into().unwrap_or(0));
        let note_request = |caller: &mut Caller| caller.is_request(bytes).then(|| (caller.thread.clone(), caller.site));
        let request = if bytes.is_empty() { None } else { with_caller(fd, note_request).flatten() };
        let Some((name, site)) = request else { return len };
        if thread_name() == "control-client" {
            current().name.replace(name);
            current().origin.set(site);
        }
        if local_address(fd).is_some() {
            match current().hooks.request(bytes, fd) {
                Delivery::Normal => {}
                Delivery::Reset => {
                    libc::shutdown(fd, libc::SHUT_RDWR);
                    return fail(libc::ECONNRESET);
                }
                Delivery::Unanswered => _ = with_caller(fd, |caller| caller.gets_answers = false),
            }
        }
        len
    }
    fn send(fd: RawFd, buffer: *const u8, len: usize, flags: c_int) -> isize {
        let note_reply = |caller: &mut Caller| {
            caller.has_reply = true;
            caller.gets_answers
        };
        match with_caller(fd, note_reply) {
            Some(false) => len.cast_signed(),
            _ => when_ready(fd, POLLOUT, flags, || real(fd, buffer, len, flags | MSG_DONTWAIT)),
        }
    }
    fn recvfrom(fd: RawFd, buffer: *mut u8, capacity: usize, flags: c_int, out: *mut sockaddr, len: *mut u32) -> isize {
        let receive = |name, len| real(fd, buffer, capacity, flags, name, len);
        when_ready(fd, POLLIN, flags, || with_address(fd, out, len, receive))
    }
    fn sendto(fd: RawFd, buffer: *const u8, len: usize, flags: c_int, to: *const sockaddr, to_len: u32) -> isize {
        autobind(fd);
        let name = Name::translate(to, || ECHO_PORT);
        real(fd, buffer, len, flags | MSG_DONTWAIT, name.pointer(), name.len)
    }
    fn setsockopt(fd: RawFd, level: c_int, option: c_int, value: *const c_void, len: u32) -> c_int {
        // A Unix socket refuses the options of TCP.
        real(fd, level, option, value, len).max(0)
    }
    fn getsockopt(fd: RawFd, level: c_int, option: c_int, value: *mut c_void, len: *mut u32) -> c_int {
        let result = real(fd, level, option, value, len);
        if (result, level, option) == (0, libc::SOL_SOCKET, libc::SO_PEERCRED) {
            (*value.cast::<libc::ucred>()).pid = with_caller(fd, |caller| caller.pid).unwrap_or(0);
        }
        result
    }
    fn getifaddrs(list: *mut *mut c_void) -> c_int {
        *list = null_mut();
        0
    }
}
