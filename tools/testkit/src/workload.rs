//! A guest for tests: it writes numbered blocks as fast as they are answered, and repeats unanswered writes on its next
//! connection, as QEMU does. It panics if a request hangs or fails, or a block is not what it may be.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nbd_frontend::ClientCommand;
use nbd_frontend::proto::reply::ReplyStyle;

use crate::clock::{now, pause};
use crate::nbd::{Cause, Endpoint, Nbd, NbdError};
use crate::pattern::BLOCK_LEN;

/// Number of blocks that are written.
pub const BLOCKS: usize = 256;
/// Has no common divisor with [`BLOCKS`], so that consecutive writes go to different blocks.
const STRIDE: u64 = 37;

/// What the guest does.
pub struct Workload {
    pub export: &'static str,
    /// Tried in turn.
    pub endpoints: Vec<Endpoint>,
    /// Bytes from the start of one block to the next.
    pub spacing: u64,
    /// Writes in each batch. The next batch begins when all are answered.
    pub depth: u64,
    /// Flushes after this many batches; `None`: only at the end.
    pub flush_every: Option<u64>,
    /// Checks each block before it overwrites it.
    pub reads_back: bool,
    /// Pause after each batch, and after a failed attempt to attach.
    pub pauses: [Duration; 2],
    /// Otherwise it ends with its first connection.
    pub reconnects: bool,
    /// An error reply ends the connection, and is no failure of the test.
    pub tolerates_errors: bool,
    /// How long a request may take.
    pub request_timeout: Duration,
    /// How long a test may wait for further writes.
    pub progress_timeout: Duration,
}

/// What the guest has written and seen. Writes are numbered from 1; the arrays have the newest number of each block.
#[derive(Clone)]
pub struct History {
    sent: [u64; BLOCKS],
    pub acknowledged: [u64; BLOCKS],
    /// What was acknowledged before the last flush that succeeded.
    pub flushed: [u64; BLOCKS],
    /// Number of writes in completed batches.
    pub writes: u64,
    pub connections: usize,
    /// Connections that the server ended.
    pub disconnects: usize,
    /// Attempts to attach while nothing listened.
    pub refused: usize,
    /// Attempts that reached a listener, but were not served.
    pub turned_away: usize,
    /// Which endpoint completed the last batch, and when.
    pub last: Option<(usize, Instant)>,
    /// For each change of endpoint, the time between two completed batches.
    pub downtimes: Vec<Duration>,
    /// Part of each block, so that the blocks of two exports differ.
    tag: u64,
    spacing: u64,
}

/// The guest's thread. It is told to end when this is dropped.
pub struct Running {
    stop: Arc<AtomicBool>,
    history: Arc<Mutex<History>>,
    thread: Option<JoinHandle<()>>,
    progress_timeout: Duration,
}

impl Workload {
    /// One write at a time, without pauses.
    pub fn new(export: &'static str, endpoints: Vec<Endpoint>) -> Self {
        Self {
            export,
            endpoints,
            spacing: BLOCK_LEN as u64,
            depth: 1,
            flush_every: None,
            reads_back: false,
            pauses: [Duration::ZERO, Duration::from_millis(5)],
            reconnects: true,
            tolerates_errors: false,
            request_timeout: Duration::from_secs(20),
            progress_timeout: Duration::from_secs(20),
        }
    }

    pub fn start(self) -> Running {
        let history = History {
            sent: [0; BLOCKS],
            acknowledged: [0; BLOCKS],
            flushed: [0; BLOCKS],
            writes: 0,
            connections: 0,
            disconnects: 0,
            refused: 0,
            turned_away: 0,
            last: None,
            downtimes: Vec::new(),
            tag: u64::from(blake3::hash(self.export.as_bytes()).as_bytes()[0]) << 56,
            spacing: self.spacing,
        };
        self.resume(history)
    }

    /// Like [`Self::start`], after the writes of an earlier guest.
    pub fn resume(self, history: History) -> Running {
        let (stop, history) = (Arc::default(), Arc::new(Mutex::new(history)));
        let shared = (Arc::clone(&stop), Arc::clone(&history));
        let progress_timeout = self.progress_timeout;
        let thread = Some(thread::spawn(move || self.run(&shared.0, &shared.1)));
        Running {
            stop,
            history,
            thread,
            progress_timeout,
        }
    }

    fn run(&self, stop: &AtomicBool, history: &Mutex<History>) {
        let endpoints = self.endpoints.iter().enumerate().cycle();
        for (nr, endpoint) in endpoints.take_while(|_| !stop.load(Ordering::Relaxed)) {
            let mut nbd = match Nbd::connect(
                endpoint,
                self.export,
                self.request_timeout,
                ReplyStyle::Simple,
            ) {
                Ok(nbd) => nbd,
                Err(NbdError::Closed(cause)) if self.reconnects => {
                    match cause {
                        Cause::Os(_) => lock(history).refused += 1,
                        _ => lock(history).turned_away += 1,
                    }
                    pause(self.pauses[1]);
                    continue;
                }
                Err(error) => panic!("attaching to {}: {error}", self.export),
            };
            lock(history).connections += 1;
            match self.write(&mut nbd, nr, stop, history) {
                Ok(()) => return,
                Err(NbdError::Closed(_)) => {}
                Err(NbdError::Failed(_)) if self.tolerates_errors => {}
                Err(error) => panic!("writing to {}: {error}", self.export),
            }
            lock(history).disconnects += 1;
            if !self.reconnects {
                return;
            }
        }
    }

    /// Writes until the connection ends or `stop` is set.
    fn write(
        &self,
        nbd: &mut Nbd,
        endpoint: usize,
        stop: &AtomicBool,
        history: &Mutex<History>,
    ) -> Result<(), NbdError> {
        loop {
            let writes = self.write_batch(nbd, history)?;
            lock(history).complete(writes, endpoint);
            let is_last = stop.load(Ordering::Relaxed);
            let is_due = |batches| writes.is_multiple_of(batches * self.depth);
            if is_last || self.flush_every.is_some_and(is_due) {
                nbd.flush()?;
                let mut history = lock(history);
                history.flushed = history.acknowledged;
            }
            if is_last {
                return Ok(());
            }
            pause(self.pauses[0]);
        }
    }

    /// Returns the number of its last write.
    fn write_batch(&self, nbd: &mut Nbd, history: &Mutex<History>) -> Result<u64, NbdError> {
        let before = lock(history).writes;
        let numbers = before + 1..=before + self.depth;
        for block in numbers.clone().map(block_of).filter(|_| self.reads_back) {
            let found = read_block(nbd, block, self.spacing)?;
            let history = lock(history);
            history.assert_allowed(block, &found, history.acknowledged[block]);
        }
        let mut in_flight = Vec::new();
        for number in numbers {
            let (block, mut history) = (block_of(number), lock(history));
            history.sent[block] = number;
            let cookie = nbd.submit(ClientCommand::Write {
                offset: block as u64 * self.spacing,
                data: &(history.tag | number).to_le_bytes().repeat(BLOCK_LEN / 8),
                fua: false,
            })?;
            in_flight.push((cookie, number));
        }
        for _ in 0..self.depth {
            let (cookie, _) = nbd.success()?;
            let sent = in_flight.iter().find(|it| it.0 == cookie);
            let (_, number) = *sent.expect("an answer has a request");
            lock(history).acknowledged[block_of(number)] = number;
        }
        Ok(before + self.depth)
    }
}

impl Running {
    pub fn history(&self) -> History {
        lock(&self.history).clone()
    }

    /// Waits until more than `count` further writes are acknowledged.
    #[track_caller]
    pub fn wait_for_writes(&self, count: u64) {
        let (wanted, deadline) = (self.history().writes + count, now() + self.progress_timeout);
        while lock(&self.history).writes <= wanted {
            let has_ended = self.thread.as_ref().is_none_or(JoinHandle::is_finished);
            assert!(!has_ended && now() < deadline, "the guest writes no more");
            pause(Duration::from_millis(20));
        }
    }

    /// Has it flush and end, unless it has ended with its connection.
    pub fn stop(mut self) -> History {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(Err(panic)) = self.thread.take().map(JoinHandle::join) {
            std::panic::resume_unwind(panic);
        }
        self.history()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl History {
    /// Panics unless each block holds its last acknowledged write, or a later one.
    #[track_caller]
    pub fn assert_acknowledged(&self, nbd: &mut Nbd) {
        self.assert_at_least(nbd, &self.acknowledged, BLOCK_LEN);
    }

    /// Panics unless each piece of `atomic_len` bytes is of a write to its block that is no older than `least` says.
    /// Returns all blocks.
    #[track_caller]
    pub fn assert_at_least(
        &self,
        nbd: &mut Nbd,
        least: &[u64; BLOCKS],
        atomic_len: usize,
    ) -> Vec<u8> {
        assert!(self.writes > 0, "nothing was written");
        let mut all = Vec::new();
        for (block, least) in least.iter().enumerate() {
            let found = read_block(nbd, block, self.spacing).expect("the volume is served");
            for piece in found.chunks(atomic_len) {
                self.assert_allowed(block, piece, *least);
            }
            all.extend(found);
        }
        all
    }

    #[track_caller]
    fn assert_allowed(&self, block: usize, piece: &[u8], least: u64) {
        let word = u64::from_le_bytes(*piece.first_chunk().expect("at least a sector"));
        let (number, allowed) = (word ^ self.tag, least..=self.sent[block]);
        let is_allowed = match word {
            0 => least == 0,
            _ => allowed.contains(&number) && block_of(number) == block,
        };
        let is_whole = piece.chunks(8).all(|it| it == word.to_le_bytes());
        // A block that this guest never sent may hold anything.
        assert!(
            self.sent[block] == 0 || is_allowed && is_whole,
            "block {block} begins with write {number} (whole: {is_whole}), and may have {allowed:?}"
        );
    }

    fn complete(&mut self, writes: u64, endpoint: usize) {
        self.writes = writes;
        let before = self.last.replace((endpoint, now()));
        let moved = before.filter(|(from, _)| *from != endpoint);
        self.downtimes.extend(moved.map(|(_, at)| at.elapsed()));
    }
}

fn block_of(number: u64) -> usize {
    usize::try_from(number.wrapping_mul(STRIDE) % BLOCKS as u64).unwrap_or(0)
}

fn read_block(nbd: &mut Nbd, block: usize, spacing: u64) -> Result<Vec<u8>, NbdError> {
    nbd.read(
        block as u64 * spacing,
        u32::try_from(BLOCK_LEN).unwrap_or(0),
    )
}

fn lock(history: &Mutex<History>) -> MutexGuard<'_, History> {
    history.lock().unwrap_or_else(PoisonError::into_inner)
}
