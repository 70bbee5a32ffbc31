//! A network that can be cut or disturbed, for `--fault partition` and `cargo xtask chaos`.
//!
//! Between any two nodes `x` and `y` are two doors, each a port for TCP and UDP: one that `x` knows as `y`'s
//! address, and one that `y` knows as `x`'s. What arrives at a door is sent on to the other node's real
//! address. Datagrams leave from the opposite door, so that each node sees the sender that it knows.
//!
//! While a direction is cut, what is sent that way is lost: datagrams are dropped, and TCP connections fall
//! silent. Such a connection is closed once the cut is healed, since its stream may have a gap. The other faults
//! of a link are those of [`LinkFault`].

mod jitter;

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};

use crate::clock::now;
use crate::cluster::NODES;
use crate::ports;
use jitter::Jitter;

/// How often a thread of the relay checks whether it should stop.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How often a held direction checks whether it may go on.
const HELD_LOOK_EVERY: Duration = Duration::from_millis(5);

/// The other end of a connection is gone if it takes nothing for this long, or does not accept it.
const GONE_AFTER: Duration = Duration::from_secs(1);

/// Longest datagram that is passed on, in bytes: no UDP datagram is longer.
const DATAGRAM_LEN_MAX: usize = 65_536;

/// How many datagrams of each direction are kept for [`LinkFault::Replay`]: those of some seconds.
const RECORDED_MAX: usize = 64;

/// Bytes of a stream that are passed on at a time.
const CHUNK_LEN: usize = 64 * 1024;

/// What a link does with the bytes that it should carry in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// Loses them.
    Cut,
    /// Keeps them until the fault is over; then all of them arrive.
    Hold,
    /// Delays each piece by this many milliseconds.
    Delay(u64),
    /// Delays each piece by up to this many milliseconds, at random. Datagrams overtake each other.
    Jitter(u64),
    /// Carries this many kB/s at most.
    Rate(u64),
    /// Damages one byte, after this many others.
    Flip(u64),
    /// Ends the connection after this many bytes, mostly in the middle of a frame.
    End(u64),
    /// Also sends the last datagrams from before the fault, again and again, even if their sender is dead. A stream has
    /// no part that could come again without damage to it.
    Replay,
}

/// The present faults of each direction, `faults[from][to]`, with the number of bytes that each of them has seen.
type LinkFaults = [[Vec<(LinkFault, u64)>; NODES]; NODES];

#[derive(Default)]
struct Switches {
    faults: Mutex<LinkFaults>,
    stop: AtomicBool,
}

impl Switches {
    fn faults(&self) -> MutexGuard<'_, LinkFaults> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has(&self, link: Link, fault: LinkFault) -> bool {
        let faults = self.faults();
        faults[link.0][link.1].iter().any(|it| it.0 == fault)
    }

    fn cut(&self, link: Link) -> bool {
        self.has(link, LinkFault::Cut)
    }

    /// The longest delay by [`LinkFault::Jitter`] at present.
    fn jitter(&self, link: Link) -> Duration {
        let faults = self.faults();
        let millis = faults[link.0][link.1].iter().map(|it| match it.0 {
            LinkFault::Jitter(millis) => millis,
            _ => 0,
        });
        Duration::from_millis(millis.sum())
    }

    /// Does to `bytes` what the link does at present, except for cuts and jitter. Returns how many of them arrive; if
    /// that is not all, the connection ends there.
    fn carry(&self, link: Link, bytes: &mut [u8]) -> usize {
        while self.has(link, LinkFault::Hold) && !self.stopped() {
            thread::park_timeout(HELD_LOOK_EVERY);
        }
        let len = bytes.len() as u64;
        let (mut arrives, mut delay) = (bytes.len(), Duration::ZERO);
        for (fault, seen) in &mut self.faults()[link.0][link.1] {
            let place = |at: u64| {
                let at = at.checked_sub(*seen).filter(|at| *at < len)?;
                usize::try_from(at).ok()
            };
            match *fault {
                LinkFault::Cut | LinkFault::Hold | LinkFault::Jitter(_) | LinkFault::Replay => {}
                LinkFault::Delay(millis) => delay += Duration::from_millis(millis),
                LinkFault::Rate(rate) => delay += Duration::from_micros(len * 1000 / rate),
                LinkFault::Flip(at) => {
                    if let Some(at) = place(at) {
                        bytes[at] ^= 0xff;
                    }
                }
                LinkFault::End(at) => arrives = place(at).unwrap_or(arrives).min(arrives),
            }
            *seen += len;
        }
        thread::park_timeout(delay);
        arrives
    }

    /// Whether no new connection can be made: that takes both directions.
    fn no_way(&self, (from, to): Link) -> bool {
        self.cut((from, to)) || self.cut((to, from))
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }
}

/// One direction between two nodes: the sender, then the receiver.
type Link = (usize, usize);

/// The running relay; its threads end when it is dropped.
#[derive(Default)]
pub struct Relay {
    doors: [[Option<SocketAddr>; NODES]; NODES],
    switches: Arc<Switches>,
    threads: Vec<JoinHandle<()>>,
}

impl Relay {
    /// Opens all doors between nodes with these real addresses. For the others, everything of a node is at the
    /// address that `stand_in` gives: its doors, and the connections that are made for it.
    pub fn start(real: &[SocketAddr], stand_in: impl Fn(usize) -> IpAddr) -> io::Result<Self> {
        let mut relay = Self::default();
        for x in 0..real.len() {
            for y in 0..x {
                let (there, there_tcp, there_udp) = ports::bind_pair(stand_in(y))?;
                let (back, back_tcp, back_udp) = ports::bind_pair(stand_in(x))?;
                relay.doors[x][y] = Some(there);
                relay.doors[y][x] = Some(back);
                let (forth, reverse) = ((x, y), (y, x));
                relay.pass_datagrams(
                    there_udp.try_clone()?,
                    back_udp.try_clone()?,
                    real[y],
                    forth,
                )?;
                relay.pass_datagrams(back_udp, there_udp, real[x], reverse)?;
                relay.pass_streams(there_tcp, back.ip(), real[y], forth)?;
                relay.pass_streams(back_tcp, there.ip(), real[x], reverse)?;
            }
        }
        Ok(relay)
    }

    /// The address under which `from` reaches `to`; `None` if they are the same node, or one is not on this network.
    pub fn door(&self, from: usize, to: usize) -> Option<SocketAddr> {
        self.doors[from][to]
    }

    /// Cuts `node` off from all others, or heals that.
    pub fn isolate(&self, node: usize, cut: bool) {
        for other in (0..NODES).filter(|other| *other != node) {
            self.set(node, other, LinkFault::Cut, cut);
            self.set(other, node, LinkFault::Cut, cut);
        }
    }

    /// Begins or ends a fault in one direction between two nodes. If it began twice, it must also end twice.
    pub fn set(&self, from: usize, to: usize, fault: LinkFault, begins: bool) {
        let mut all = self.switches.faults();
        let faults = &mut all[from][to];
        if begins {
            faults.push((fault, 0));
        } else if let Some(at) = faults.iter().position(|it| it.0 == fault) {
            faults.swap_remove(at);
        }
    }

    /// Ends all faults.
    pub fn mend(&self) {
        *self.switches.faults() = LinkFaults::default();
    }

    fn pass_datagrams(
        &mut self,
        arrive: UdpSocket,
        leave: UdpSocket,
        to: SocketAddr,
        link: Link,
    ) -> io::Result<()> {
        arrive.set_read_timeout(Some(LOOK_EVERY))?;
        let mut jitter = Jitter::new(arrive.local_addr()?.port());
        let switches = Arc::clone(&self.switches);
        self.threads.push(thread::spawn(move || {
            let mut buffer = vec![0; DATAGRAM_LEN_MAX];
            let mut recorded: VecDeque<Vec<u8>> = VecDeque::new();
            while !switches.stopped() {
                if switches.has(link, LinkFault::Replay)
                    && !switches.cut(link)
                    && let Some(old) = recorded.pop_front()
                {
                    drop(leave.send_to(&old, to));
                    recorded.push_back(old);
                }
                while let Some(late) = jitter.take_due(now()) {
                    // A datagram that cannot be sent is lost, like any other that a network drops.
                    drop(leave.send_to(&late, to));
                }
                if jitter
                    .next_due(now())
                    .is_some_and(|left| !readable_within(&arrive, left.min(LOOK_EVERY)))
                {
                    continue;
                }
                let Ok(len) = arrive.recv(&mut buffer) else {
                    continue;
                };
                let arrives = switches.carry(link, &mut buffer[..len]);
                if !switches.has(link, LinkFault::Replay) {
                    recorded.push_back(buffer[..arrives].to_vec());
                    recorded.drain(..recorded.len().saturating_sub(RECORDED_MAX));
                }
                if !switches.cut(link) {
                    jitter.hold(&buffer[..arrives], now(), switches.jitter(link));
                }
            }
        }));
        Ok(())
    }

    fn pass_streams(
        &mut self,
        door: TcpListener,
        source: IpAddr,
        to: SocketAddr,
        link: Link,
    ) -> io::Result<()> {
        door.set_nonblocking(true)?;
        let switches = Arc::clone(&self.switches);
        self.threads.push(thread::spawn(move || {
            // The scope waits for the threads of all connections.
            let switches = &*switches;
            thread::scope(|scope| {
                while !switches.stopped() {
                    let is_called = readable_within(&door, LOOK_EVERY);
                    if switches.no_way(link) {
                        // Nothing is accepted while the link is cut: a client waits, as for a host that does not answer.
                        thread::park_timeout(LOOK_EVERY);
                    } else if is_called
                        && let Ok((near, caller)) = door.accept()
                        && let Ok(far) = dial(SocketAddr::new(source, port_for(caller)), to)
                    {
                        scope.spawn(move || join(&near, &far, link, switches));
                    }
                }
            });
        }));
        Ok(())
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.switches.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}

/// The port from which the relay connects for a caller; 0 is any. Without TLS a daemon on another host proves by a port
/// below 1024 that it is one.
fn port_for(caller: SocketAddr) -> u16 {
    match caller.port() < 1024 && !caller.ip().is_loopback() {
        true => caller.port(),
        false => 0,
    }
}

/// Connects from the address `source`, by which a packet filter knows for whom that is.
fn dial(source: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let flags = SockFlag::SOCK_CLOEXEC;
    let stream = TcpStream::from(socket::socket(
        AddressFamily::Inet,
        SockType::Stream,
        flags,
        None,
    )?);
    // It limits the wait for the connection, too.
    stream.set_write_timeout(Some(GONE_AFTER))?;
    socket::setsockopt(&stream, sockopt::ReuseAddr, &true)?;
    socket::bind(stream.as_raw_fd(), &SockaddrStorage::from(source))?;
    socket::connect(stream.as_raw_fd(), &SockaddrStorage::from(to))?;
    Ok(stream)
}

/// Passes bytes between both connections until they end.
fn join(near: &TcpStream, far: &TcpStream, link: Link, switches: &Switches) -> io::Result<()> {
    for stream in [near, far] {
        stream.set_nonblocking(false)?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(GONE_AFTER))?;
    }
    thread::scope(|scope| {
        scope.spawn(|| pump(far, near, (link.1, link.0), switches));
        pump(near, far, link, switches);
    });
    Ok(())
}

fn pump(mut from: &TcpStream, mut to: &TcpStream, link: Link, switches: &Switches) {
    let mut buffer = vec![0; CHUNK_LEN];
    let mut severed = false;
    let mut jitter = Jitter::new(from.peer_addr().map_or(0, |it| it.port()));
    while !switches.stopped() {
        severed |= switches.cut(link);
        if severed {
            if !switches.cut(link) {
                break;
            }
            thread::park_timeout(LOOK_EVERY);
            continue;
        }
        if !readable_within(&from, LOOK_EVERY) {
            continue;
        }
        match from.read(&mut buffer) {
            Ok(len) if len > 0 => {
                let arrives = switches.carry(link, &mut buffer[..len]);
                thread::park_timeout(jitter.draw(switches.jitter(link)));
                if switches.cut(link) {
                    severed = true;
                } else if to.write_all(&buffer[..arrives]).is_err() || arrives < len {
                    break;
                }
            }
            _ => break,
        }
    }
    drop(from.shutdown(Shutdown::Both));
    drop(to.shutdown(Shutdown::Both));
}

/// Whether the socket can be read or accepted, or has ended, within `limit` or a millisecond.
fn readable_within(socket: &impl AsFd, limit: Duration) -> bool {
    let limit = limit.max(Duration::from_millis(1));
    let mut fds = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
    let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::ZERO);
    poll(&mut fds, timeout).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    struct Bench {
        relay: Relay,
        tcp: Vec<TcpListener>,
        udp: Vec<UdpSocket>,
    }

    fn bench() -> Bench {
        let loopback = IpAddr::from([127, 0, 0, 1]);
        let (mut real, mut tcp, mut udp) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..NODES {
            let pair = ports::bind_pair(loopback).unwrap();
            real.push(pair.0);
            tcp.push(pair.1);
            pair.2.set_read_timeout(Some(TIMEOUT)).unwrap();
            udp.push(pair.2);
        }
        let relay = Relay::start(&real, |_| loopback).unwrap();
        Bench { relay, tcp, udp }
    }

    fn ask(from: &UdpSocket, door: SocketAddr, words: &[u8], to: &UdpSocket) -> Option<SocketAddr> {
        let mut buffer = [0; 64];
        from.send_to(words, door).unwrap();
        let (len, sender) = to.recv_from(&mut buffer).ok()?;
        assert_eq!(&buffer[..len], words);
        Some(sender)
    }

    #[test]
    fn a_datagram_arrives_from_the_address_its_receiver_knows() {
        let bench = bench();
        let sender = ask(
            &bench.udp[0],
            bench.relay.door(0, 1).unwrap(),
            b"hello",
            &bench.udp[1],
        );
        assert_eq!(sender, bench.relay.door(1, 0));
        let answer = ask(&bench.udp[1], sender.unwrap(), b"you too", &bench.udp[0]);
        assert_eq!(answer, bench.relay.door(0, 1));
    }

    #[test]
    fn an_isolated_node_hears_nothing_and_the_others_still_do() {
        let bench = bench();
        bench.relay.isolate(0, true);
        bench.udp[1]
            .set_read_timeout(Some(Duration::from_millis(200)))
            .unwrap();
        assert_eq!(
            ask(
                &bench.udp[0],
                bench.relay.door(0, 1).unwrap(),
                b"lost",
                &bench.udp[1]
            ),
            None
        );
        bench.udp[1].set_read_timeout(Some(TIMEOUT)).unwrap();
        assert!(
            ask(
                &bench.udp[2],
                bench.relay.door(2, 1).unwrap(),
                b"kept",
                &bench.udp[1]
            )
            .is_some()
        );
        bench.relay.isolate(0, false);
        assert!(
            ask(
                &bench.udp[0],
                bench.relay.door(0, 1).unwrap(),
                b"again",
                &bench.udp[1]
            )
            .is_some()
        );
    }

    #[test]
    fn one_direction_is_cut_and_the_other_is_not() {
        let bench = bench();
        let mut near = TcpStream::connect(bench.relay.door(0, 1).unwrap()).unwrap();
        let (mut far, _) = bench.tcp[1].accept().unwrap();
        let mut buffer = [0; 8];
        bench.relay.set(0, 1, LinkFault::Cut, true);
        near.write_all(b"lost").unwrap();
        far.set_read_timeout(Some(Duration::from_millis(200)))
            .unwrap();
        assert!(far.read(&mut buffer).is_err());
        near.set_read_timeout(Some(TIMEOUT)).unwrap();
        far.write_all(b"back").unwrap();
        near.read_exact(&mut buffer[..4]).unwrap();
        assert_eq!(&buffer[..4], b"back");
    }

    #[test]
    fn a_byte_is_damaged_and_a_stream_ends_where_the_fault_says() {
        let bench = bench();
        let mut near = TcpStream::connect(bench.relay.door(0, 1).unwrap()).unwrap();
        let (mut far, _) = bench.tcp[1].accept().unwrap();
        far.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut buffer = [0; 8];
        bench.relay.set(0, 1, LinkFault::Flip(5), true);
        for (sent, arrives) in [(b"abcd", b"abcd"), (b"efgh", b"e\x99gh")] {
            near.write_all(sent).unwrap();
            far.read_exact(&mut buffer[..4]).unwrap();
            assert_eq!(&buffer[..4], arrives);
        }
        bench.relay.set(0, 1, LinkFault::End(3), true);
        near.write_all(b"frame").unwrap();
        let mut rest = Vec::new();
        far.read_to_end(&mut rest).unwrap();
        assert_eq!(rest, b"fra");
    }

    #[test]
    fn what_is_held_or_delayed_arrives_late_and_whole() {
        let bench = bench();
        let door = bench.relay.door(0, 1).unwrap();
        let short = Some(Duration::from_millis(200));
        for fault in [LinkFault::Hold, LinkFault::Delay(500), LinkFault::Rate(1)] {
            bench.relay.set(0, 1, fault, true);
            bench.udp[1].set_read_timeout(short).unwrap();
            assert_eq!(ask(&bench.udp[0], door, &[7; 600], &bench.udp[1]), None);
            bench.relay.set(0, 1, fault, false);
            bench.udp[1].set_read_timeout(Some(TIMEOUT)).unwrap();
            let mut buffer = [0; 1000];
            assert_eq!(bench.udp[1].recv(&mut buffer).unwrap(), 600, "{fault:?}");
        }
    }

    #[test]
    fn with_jitter_all_datagrams_arrive_in_another_order() {
        let bench = bench();
        let door = bench.relay.door(0, 1).unwrap();
        bench.relay.set(0, 1, LinkFault::Jitter(200), true);
        let sent: Vec<u8> = (0..40).collect();
        for nr in &sent {
            bench.udp[0].send_to(&[*nr], door).unwrap();
        }
        let mut arrived = vec![0; sent.len()];
        for byte in arrived.chunks_mut(1) {
            bench.udp[1].recv(byte).unwrap();
        }
        assert_ne!(arrived, sent);
        arrived.sort_unstable();
        assert_eq!(arrived, sent);
    }

    #[test]
    fn earlier_datagrams_arrive_again_although_their_sender_is_silent() {
        let bench = bench();
        let door = bench.relay.door(0, 1).unwrap();
        for words in [b"one", b"two"] {
            assert!(ask(&bench.udp[0], door, words, &bench.udp[1]).is_some());
        }
        bench.relay.set(0, 1, LinkFault::Replay, true);
        let mut buffer = [0; 8];
        for words in [b"one", b"two", b"one"] {
            let (len, sender) = bench.udp[1].recv_from(&mut buffer).unwrap();
            assert_eq!(&buffer[..len], words);
            assert_eq!(Some(sender), bench.relay.door(1, 0));
        }
    }

    #[test]
    fn a_stream_falls_silent_when_cut_and_is_closed_when_healed() {
        let bench = bench();
        let mut near = TcpStream::connect(bench.relay.door(0, 1).unwrap()).unwrap();
        let (mut far, _) = bench.tcp[1].accept().unwrap();
        far.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut buffer = [0; 8];
        near.write_all(b"before").unwrap();
        far.read_exact(&mut buffer[..6]).unwrap();

        bench.relay.isolate(1, true);
        near.write_all(b"during").unwrap();
        far.set_read_timeout(Some(Duration::from_millis(300)))
            .unwrap();
        let silence = far.read(&mut buffer).unwrap_err();
        assert!(matches!(
            silence.kind(),
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
        ));

        bench.relay.isolate(1, false);
        far.set_read_timeout(Some(TIMEOUT)).unwrap();
        let ended = far.read(&mut buffer);
        assert!(
            matches!(ended, Ok(0) | Err(_)),
            "no byte after the gap: {ended:?}"
        );
        let mut near = TcpStream::connect(bench.relay.door(0, 1).unwrap()).unwrap();
        let (mut far, _) = bench.tcp[1].accept().unwrap();
        far.set_read_timeout(Some(TIMEOUT)).unwrap();
        near.write_all(b"after").unwrap();
        far.read_exact(&mut buffer[..5]).unwrap();
    }
}
