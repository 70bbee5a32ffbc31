//! Sends messages over one connection and times their answers, for `bench net`.
//!
//! One side sends messages of equal length, the other answers each with as many bytes as an acknowledgement has.
//! With one unanswered message at a time this measures latency, with many it measures throughput. Only answered
//! messages count: bytes in a buffer have not arrived.
//!
//! Neither side can block the other for ever: the answers fit into any socket's buffer, however many messages are
//! unanswered.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Histogram, Instant, SplitMix64};

/// Length of an answer in bytes: the header of a frame, which is all of an acknowledgement.
pub(crate) const ANSWER_LEN: usize = 64;

/// How messages are sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Length of a message in bytes.
    pub(crate) message_len: usize,
    /// How many messages may be unanswered at once.
    pub(crate) window: usize,
    /// With this, the window begins at one message, and grows only while answers take no longer. So the queues on the
    /// path stay short, however deep they are.
    pub(crate) latency_max: Option<Duration>,
}

impl Load {
    /// The window after an answer that took `latency`.
    fn adapt(&self, window: usize, latency: Duration) -> usize {
        match self.latency_max {
            Some(max) if latency > max => (window - 1).max(1),
            _ => (window + 1).min(self.window),
        }
    }
}

/// The period that counts: answers that arrive from `from` on, and before `until`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) from: Instant,
    pub(crate) until: Instant,
}

/// Sends messages until the span is over or `stop` is set. Returns how long each answer took, in nanoseconds.
///
/// # Errors
/// If the connection fails; then nothing that was measured on it counts.
pub(crate) fn measure(
    stream: &mut (impl Read + Write),
    load: Load,
    span: Span,
    stop: &AtomicBool,
) -> io::Result<Histogram> {
    let message = noise(load.message_len);
    let mut answer = [0; ANSWER_LEN];
    let mut unanswered = VecDeque::with_capacity(load.window);
    let mut latencies = Histogram::default();
    let mut window = load.latency_max.map_or(load.window, |_| 1);
    while clock::now() < span.until && !stop.load(Ordering::Relaxed) {
        if unanswered.len() < window {
            unanswered.push_back(clock::now());
            stream.write_all(&message)?;
            continue;
        }
        if !fill(stream, &mut answer, span.until)? {
            break;
        }
        let now = clock::now();
        let sent: Instant = unanswered.pop_front().unwrap_or(now);
        window = load.adapt(window, now.since(sent));
        if now >= span.from && now < span.until {
            let nanos = now.since(sent).as_nanos();
            latencies.add(u64::try_from(nanos).unwrap_or(u64::MAX));
        }
    }
    Ok(latencies)
}

/// Answers messages of this length until the other side closes or `deadline` has come.
///
/// # Errors
/// If the connection fails.
pub(crate) fn answer(
    stream: &mut (impl Read + Write),
    message_len: usize,
    deadline: Instant,
) -> io::Result<()> {
    let mut message = vec![0; message_len];
    while fill(stream, &mut message, deadline)? {
        stream.write_all(&[0; ANSWER_LEN])?;
    }
    Ok(())
}

/// Fills `bytes`. `false` if the connection ended before the first byte, or if `deadline` has come.
fn fill(stream: &mut impl Read, bytes: &mut [u8], deadline: Instant) -> io::Result<bool> {
    let mut filled = 0;
    while filled < bytes.len() {
        match stream.read(&mut bytes[filled..]) {
            Ok(0) if filled == 0 => return Ok(false),
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        if clock::now() >= deadline {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Pseudorandom bytes, which nothing on the way can compress.
fn noise(len: usize) -> Vec<u8> {
    let mut random = SplitMix64::new(1);
    (0..len)
        .map(|_| random.next_u64().to_be_bytes()[0])
        .collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::thread;

    use super::*;

    /// Runs both sides over a socket pair, and returns what was measured.
    fn run(load: Load, millis: u64) -> Histogram {
        let (mut here, mut there) = UnixStream::pair().unwrap();
        let now = clock::now();
        let span = Span {
            from: now,
            until: now.plus(Duration::from_millis(millis)),
        };
        let late = now.plus(Duration::from_secs(60));
        let answering = thread::spawn(move || answer(&mut there, load.message_len, late));
        let latencies = measure(&mut here, load, span, &AtomicBool::new(false)).unwrap();
        drop(here);
        // The connection was cut in the middle of a message or between two.
        answering.join().unwrap().unwrap_or(());
        latencies
    }

    #[test]
    fn answers_are_counted_one_at_a_time_and_many_at_once() {
        for (message_len, window) in [(4096, 1), (256 << 10, 16)] {
            let load = Load {
                message_len,
                window,
                latency_max: None,
            };
            // On a machine that is busy with other things it takes longer until there is something to count.
            let latencies = (0..8)
                .map(|doubled| run(load, 100 << doubled))
                .find(|latencies| latencies.total() > 10)
                .unwrap_or_else(|| panic!("too few answers: {load:?}"));
            assert!(latencies.per_mille(500) > 0);
        }
    }

    #[test]
    fn a_paced_window_settles_where_the_queue_is_as_long_as_allowed() {
        let load = Load {
            message_len: 64,
            window: 64,
            latency_max: Some(Duration::from_millis(100)),
        };
        let settled = |millis_each: u64| {
            let latency = |window: usize| Duration::from_millis(millis_each * window as u64);
            (0..200).fold(1, |window, _| load.adapt(window, latency(window)))
        };
        assert_eq!([1, 500].map(settled), [64, 1]);
        assert!((10..=11).contains(&settled(10)));
    }

    #[test]
    fn what_is_never_answered_does_not_count() {
        let (mut here, _there) = UnixStream::pair().unwrap();
        here.set_read_timeout(Some(Duration::from_millis(20)))
            .unwrap();
        let now = clock::now();
        let span = Span {
            from: now,
            until: now.plus(Duration::from_secs(60)),
        };
        let load = Load {
            message_len: 64,
            window: 4,
            latency_max: None,
        };
        measure(&mut here, load, span, &AtomicBool::new(false)).unwrap_err();
        let stopped = measure(&mut here, load, span, &AtomicBool::new(true)).unwrap();
        assert_eq!(stopped.total(), 0);
    }

    #[test]
    fn the_answering_side_ends_at_its_deadline() {
        let (mut here, mut there) = UnixStream::pair().unwrap();
        here.write_all(&[0; 128]).unwrap();
        answer(&mut there, 64, clock::now()).unwrap();
    }
}
