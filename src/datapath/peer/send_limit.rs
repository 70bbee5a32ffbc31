//! Keeps a resync, or writes under protocols A and B, from filling the queue of a link that other resources use.
//!
//! The replication engine limits the large writes in flight under protocol C, but not this traffic. TCP would queue
//! milliseconds of it in the network device, ahead of another resource's synchronous write. So the socket's send
//! buffer, which has all bytes that the other host has not acknowledged, is cut to what one round trip and a short
//! queue hold. The rest waits in the daemon's send queue for this connection, where it delays nobody else.

use core::time::Duration;

use replicator::io::{Socket, TcpPath};
use replicator::types::Instant;

/// The limit is adapted this often.
const PERIOD: Duration = Duration::from_millis(50);
/// Beyond the round trip, a connection may queue what it sends in this time at its recent rate, plus [`QUEUE_LEN`]
/// bytes. That fixed part makes the rates of several connections converge.
const QUEUE_TIME: Duration = Duration::from_millis(1);
const QUEUE_LEN: u64 = 64 << 10;
/// With fewer segments under way, TCP waits for delayed acknowledgements.
const SEGMENTS_MIN: u64 = 8;
/// The lowest rate that the limit allows, in bytes a microsecond (8 MB/s), even if another program fills the network's
/// queue and so lengthens the round trip. The resync's throttle has about the same floor.
const RATE_MIN: u128 = 8;

/// Adapts the send buffer of one connection to its measured rate and round trip.
#[derive(Debug, Default)]
pub(super) struct SendLimit {
    /// When the period began, and the bytes that were sent since.
    began: Instant,
    sent: u64,
    /// [`TcpPath::busy_micros`] when it was last read.
    busy_micros: u32,
    is_set: bool,
}

impl SendLimit {
    /// Notes `len` sent bytes, and sets or lifts the limit once in each [`PERIOD`]. `yields` says whether the engine
    /// wants the limit. A connection that has sent little gets none.
    pub(super) fn note_sent(
        &mut self,
        now: Instant,
        socket: &Socket,
        len: usize,
        yields: impl FnOnce() -> bool,
    ) {
        self.sent += len as u64;
        let time = now.since(self.began);
        if time < PERIOD {
            return;
        }
        let sent = core::mem::take(&mut self.sent);
        let path = (sent > QUEUE_LEN && yields()).then(|| socket.tcp_path());
        let limit = path.flatten().and_then(|path| {
            // Pauses of the sender say nothing about the link's rate.
            let before = core::mem::replace(&mut self.busy_micros, path.busy_micros);
            let busy = Duration::from_micros(path.busy_micros.wrapping_sub(before).into());
            (!busy.is_zero()).then(|| limit_for(sent, busy.min(time), &path))
        });
        if limit.is_some() || self.is_set {
            socket.limit_send_buffer(limit);
        }
        (self.began, self.is_set) = (now, limit.is_some());
    }
}

/// The limit in bytes for a link that has `sent` so many in `time`. A quarter more of the round trip allows for jitter.
fn limit_for(sent: u64, time: Duration, path: &TcpPath) -> u64 {
    let held = path.least_round_trip * 5 / 4 + QUEUE_TIME;
    let bytes = u128::from(sent) * held.as_nanos() / time.as_nanos();
    let bytes = bytes.max(RATE_MIN * path.round_trip.as_micros());
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    bytes.saturating_add(QUEUE_LEN.max(SEGMENTS_MIN * path.segment_len))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use nix::sys::socket::{getsockopt, sockopt};
    use replicator::io::open_backend;

    use super::*;

    /// The rate at which a link of `rate` settles, whose round trip of `micros` has `foreign` more in the queue of
    /// another program; and the microseconds that it adds to the queue beyond [`QUEUE_LEN`].
    fn settled(rate: u64, micros: u64, foreign: u64) -> (u64, u64) {
        let path = TcpPath {
            least_round_trip: Duration::from_micros(micros),
            round_trip: Duration::from_micros(micros + foreign),
            busy_micros: 0,
            segment_len: 1448,
        };
        let limit = |reached: u64| limit_for(reached / 20, PERIOD, &path);
        let next = |reached, _| (limit(reached) * 1_000_000 / (micros + foreign)).min(rate);
        let reached = (0..30).fold(0, next);
        let held = (limit(reached) - QUEUE_LEN) * 1_000_000 / rate;
        (reached, held.saturating_sub(micros))
    }

    #[test]
    fn the_limit_opens_until_any_link_is_full_and_then_queues_little() {
        for rate in [12_000_000, 119_000_000, 2_975_000_000] {
            for micros in [50, 1000, 10_000] {
                let (reached, queue) = settled(rate, micros, 0);
                assert_eq!(reached, rate, "{micros}");
                assert!(queue <= 1000 + micros / 4, "{rate} {micros}: {queue}");
            }
        }
    }

    #[test]
    fn a_resync_goes_on_beside_the_queue_of_another_program() {
        assert!(settled(119_000_000, 100, 50_000).0 >= 8 << 20);
    }

    #[test]
    fn the_kernel_tells_for_how_long_a_connection_was_busy_and_only_a_yielding_one_is_limited() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut other, _) = listener.accept().unwrap();
        let own = stream.try_clone().unwrap().into();
        let socket = open_backend().unwrap().adopt(own).unwrap();
        // The kernel counts in ticks, so a busy moment shows only if a tick falls into it.
        let path = (0..10_000_000).find_map(|_| {
            stream.write_all(&[1; 4096]).unwrap();
            other.read_exact(&mut [0; 4096]).unwrap();
            socket.tcp_path().filter(|it| it.busy_micros > 0)
        });
        let path = path.unwrap();
        assert!((500..1 << 16).contains(&path.segment_len), "{path:?}");
        assert!(path.least_round_trip < Duration::from_secs(1), "{path:?}");

        let buffer = || getsockopt(&socket, sockopt::SndBuf).unwrap();
        let (mut limit, before) = (SendLimit::default(), buffer());
        let mut is_set_after = |periods, yields| {
            let now = Instant::ZERO.plus(PERIOD * periods);
            limit.note_sent(now, &socket, 1 << 20, || yields);
            limit.is_set
        };
        assert!(!is_set_after(1, false) && buffer() == before);
        assert!(is_set_after(2, true));
        assert!(!is_set_after(3, false));
    }
}
