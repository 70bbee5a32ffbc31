//! Copies bulk data in both directions between a local socket and a TLS connection, on a thread that does nothing else.
//!
//! Each direction holds about one chunk, and reads the next only when that is written. Neither waits for the other.
//!
//! This is the tunnel for a live migration. It runs at a low CPU and network priority, so that it does not delay
//! heartbeats (*beacons*) or the data path threads (*shards*).

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use nix::poll::{PollFd, PollFlags};
use nix::sys::socket::{setsockopt, sockopt};
use replicator::types::Instant;
use rustix::process::{getpriority_process, setpriority_process};
use rustls::Connection;

use super::forward::disable_user_timeout;
use super::wire::Wire;
use twinblk_os::polling::poll_until;

/// Large enough for few system calls, and small enough that its copies stay in the processor's cache.
const CHUNK_LEN: usize = 128 << 10;

/// The kernel doubles this. It fills 25 Gbit/s at a round trip of 0.3 ms, and bounds what a beacon or a replicated
/// write finds ahead of it in any queue: 8 ms at 1 Gbit/s.
const SEND_BUFFER_LEN: usize = 512 << 10;

/// `TC_PRIO_BULK` (linux/pkt_sched.h).
const PRIORITY: i32 = 2;

/// A shard that shares a processor with this thread gets three quarters of it.
const NICE: i32 = 5;

/// The side that has failed.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    #[error("local socket: {0}")]
    Local(io::Error),
    #[error("connection: {0}")]
    Remote(io::Error),
}

/// The result of one attempt to copy in one direction: progress, an empty source, a full destination, or the end of the
/// stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Moved,
    AwaitsInput,
    AwaitsRoom,
    Ended,
}

/// Both sockets, and the buffer of each direction.
struct Duplex {
    local: UnixStream,
    /// rustls asks for 4 KiB at a time.
    remote: BufReader<TcpStream>,
    tls: Connection,
    outgoing: Vec<u8>,
    has_local_ended: bool,
    incoming: Vec<u8>,
    /// The part of `incoming` that `local` has not taken yet.
    undelivered: Range<usize>,
}

/// Copies until both directions have ended, or until `stop` is readable or closed. Lowers this thread's priority.
pub fn copy(local: UnixStream, wire: Wire, stop: BorrowedFd<'_>) -> Result<(), Broken> {
    let mut duplex = Duplex::new(local, wire).map_err(Broken::Remote)?;
    getpriority_process(None)
        .and_then(|nice| setpriority_process(None, nice + NICE))
        .ok();
    loop {
        let (sent, received) = (duplex.send()?, duplex.receive()?);
        if [sent, received] == [Step::Ended; 2] {
            return Ok(());
        }
        let (local, remote) = (duplex.local.as_fd(), duplex.remote.get_ref().as_fd());
        let mut fds = vec![PollFd::new(stop, PollFlags::POLLIN)];
        let mut deadline = None;
        for (step, from, to) in [(sent, local, remote), (received, remote, local)] {
            match step {
                // More data may be ready, so only check `stop`, and do not block.
                Step::Moved => deadline = Some(Instant::ZERO),
                Step::AwaitsInput => fds.push(PollFd::new(from, PollFlags::POLLIN)),
                Step::AwaitsRoom => fds.push(PollFd::new(to, PollFlags::POLLOUT)),
                Step::Ended => {}
            }
        }
        poll_until(&mut fds, deadline);
        if fds[0].any() == Some(true) {
            return Ok(());
        }
    }
}

impl Duplex {
    fn new(local: UnixStream, wire: Wire) -> io::Result<Self> {
        let (tls, remote) = wire.into_parts();
        let mut tls = tls.ok_or_else(|| io::Error::other("it has no TLS"))?;
        tls.set_buffer_limit(None);
        disable_user_timeout(&remote)?;
        setsockopt(&remote, sockopt::Priority, &PRIORITY)?;
        for socket in [remote.as_fd(), local.as_fd()] {
            // Without CAP_NET_ADMIN the limit is `net.core.wmem_max`.
            setsockopt(&socket, sockopt::SndBufForce, &SEND_BUFFER_LEN)
                .or_else(|_| setsockopt(&socket, sockopt::SndBuf, &SEND_BUFFER_LEN))?;
        }
        remote.set_nonblocking(true)?;
        local.set_nonblocking(true)?;
        Ok(Self {
            local,
            remote: BufReader::with_capacity(CHUNK_LEN, remote),
            tls,
            outgoing: vec![0; CHUNK_LEN],
            has_local_ended: false,
            incoming: vec![0; CHUNK_LEN],
            undelivered: 0..0,
        })
    }

    /// Encrypts one chunk from the local socket, unless the previous one is still unsent, and writes to the connection.
    fn send(&mut self) -> Result<Step, Broken> {
        if !self.tls.wants_write() {
            if self.has_local_ended {
                return Ok(Step::Ended);
            }
            match unless_blocked(self.local.read(&mut self.outgoing)).map_err(Broken::Local)? {
                None => return Ok(Step::AwaitsInput),
                Some(0) => {
                    self.has_local_ended = true;
                    self.tls.send_close_notify();
                }
                Some(len) => {
                    let taken = self.tls.writer().write_all(&self.outgoing[..len]);
                    taken.map_err(Broken::Remote)?;
                }
            }
        }
        let written =
            unless_blocked(self.tls.write_tls(self.remote.get_mut())).map_err(Broken::Remote)?;
        Ok(written.map_or(Step::AwaitsRoom, |_| Step::Moved))
    }

    /// Decrypts one chunk, unless the previous one is still undelivered, and writes to the local socket.
    fn receive(&mut self) -> Result<Step, Broken> {
        if self.undelivered.is_empty() {
            match unless_blocked(self.decrypt()).map_err(Broken::Remote)? {
                None => return Ok(Step::AwaitsInput),
                Some(0) => {
                    self.local
                        .shutdown(Shutdown::Write)
                        .map_err(Broken::Local)?;
                    return Ok(Step::Ended);
                }
                Some(len) => self.undelivered = 0..len,
            }
        }
        let bytes = &self.incoming[self.undelivered.clone()];
        let Some(len) = unless_blocked(self.local.write(bytes)).map_err(Broken::Local)? else {
            return Ok(Step::AwaitsRoom);
        };
        self.undelivered.start += len;
        Ok(Step::Moved)
    }

    /// Fills `incoming` like a read. A connection that ends without TLS's closing message is an error.
    fn decrypt(&mut self) -> io::Result<usize> {
        let mut filled = 0;
        while filled < CHUNK_LEN {
            match unless_blocked(self.tls.reader().read(&mut self.incoming[filled..]))? {
                Some(0) => break,
                Some(len) => filled += len,
                None if filled > 0 && self.remote.buffer().is_empty() => break,
                None => {
                    self.tls.read_tls(&mut self.remote)?;
                    self.tls.process_new_packets().map_err(io::Error::other)?;
                }
            }
        }
        Ok(filled)
    }
}

/// `None` if the call would have blocked.
fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;
    use std::time::Duration;

    use replicator::io::clock;
    use replicator::types::NodeId;

    use super::*;
    use crate::security::testing::keys_of;
    use twinblk_host::config::Tls;
    use twinblk_host::identity::authority::Authority;

    fn wires() -> [Wire; 2] {
        let authority = Authority::new("lab", 5).unwrap();
        let keys = |node: NodeId| keys_of(&authority, 5, node, Tls::Required).peers(node.peer());
        let client = Connection::Client(keys(NodeId::A).call(NodeId::B.index()).unwrap());
        let server = Connection::Server(keys(NodeId::B).accept().unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let deadline = clock::now().plus(Duration::from_secs(120));
        [(near, client), (listener.accept().unwrap().0, server)]
            .map(|(socket, tls)| thread::spawn(move || Wire::Clear(socket).secure(tls, deadline)))
            .map(|it| it.join().unwrap().unwrap())
    }

    /// The other end of the local socket, the pipe that stops the copy, and its thread.
    fn start(
        wire: Wire,
    ) -> (
        UnixStream,
        io::PipeWriter,
        thread::JoinHandle<Result<(), Broken>>,
    ) {
        let (outer, inner) = UnixStream::pair().unwrap();
        let (stop, running) = io::pipe().unwrap();
        (
            outer,
            running,
            thread::spawn(move || copy(inner, wire, stop.as_fd())),
        )
    }

    #[test]
    fn an_echo_longer_than_all_buffers_returns_whole_after_the_sender_has_ended() {
        let [(mut near, _a, first), (far, _b, second)] = wires().map(start);
        let bytes = Vec::from_iter(0..251_u8).repeat(100_003);
        let (mut sender, sent) = (near.try_clone().unwrap(), bytes.clone());
        thread::spawn(move || io::copy(&mut &far, &mut &far));
        thread::spawn(move || {
            sender.write_all(&sent).unwrap();
            sender.shutdown(Shutdown::Write).unwrap();
        });
        let mut echo = Vec::new();
        near.read_to_end(&mut echo).unwrap();
        assert!(echo == bytes);
        first.join().unwrap().unwrap();
        second.join().unwrap().unwrap();
    }

    #[test]
    fn a_stop_on_one_side_is_a_break_on_the_other() {
        let [(mut near, _a, first), (_far, running, second)] = wires().map(start);
        drop(running);
        second.join().unwrap().unwrap();
        assert!(matches!(first.join().unwrap(), Err(Broken::Remote(_))));
        assert_eq!(near.read(&mut [0]).unwrap(), 0);
    }
}
