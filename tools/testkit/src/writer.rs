//! The guest of demo and campaigns: writes stamped blocks, journals what happens to them, and
//! goes on wherever the volume is served.
//!
//! A block is not touched while a write to it is unanswered: the next request may go over another connection,
//! and nothing orders two connections. A connection that fell silent is still read, because an
//! acknowledgement that comes late is a promise, too.

pub mod connection;
pub mod transport;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::Random;
use crate::clock::now;
use crate::error::TestError;
use crate::journal::{Entry, Journal};
use crate::pattern::{self, Stamp};
use connection::{Answer, Connection, Ended, Order};
use transport::{Dial, Nbd};
use watch::Watch;

/// Most requests in flight.
pub const DEPTH: usize = 16;
/// After this time without an answer the writer tries the other server. A few fsyncs of a slow disk are
/// shorter, a takeover is longer.
pub const SILENCE_MAX: Duration = Duration::from_millis(300);
/// Time between two attempts to connect.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// Most silent connections that are still read; for another one, that which has waited least is closed.
const LISTENED_TO_MAX: usize = 8;
/// Longest wait for something to happen on a connection, unless requests are rarer.
const TURN_MAX: Duration = Duration::from_millis(5);
/// How long the last answers may take once the writer should finish.
const FINISH_LIMIT: Duration = Duration::from_secs(5);
/// One request in this many is a read of something acknowledged.
const READ_EVERY: u64 = 8;
/// Number of regions that are written to, chosen by the seed, so that a resync copies what a guest's would
/// and not the whole disk. Half of the writes go to the first `HOT_BLOCKS` of a region's `REGION_BLOCKS`, so
/// that blocks are also rewritten.
const REGIONS: u64 = 5;
const REGION_BLOCKS: u64 = 1024;
const HOT_BLOCKS: u64 = 64;

/// How busy a writer is.
#[derive(Clone, Copy)]
pub struct Load {
    /// Mean time between two requests; the seed makes it between half and one and a half of this.
    pace: Duration,
    /// One request in this many is a flush, if the plan wants them: a few a second.
    flush_every: u64,
    /// Most requests in flight: [`DEPTH`] or fewer.
    depth: usize,
}

impl Load {
    const FULL: Self = Self {
        pace: Duration::from_micros(400),
        flush_every: 512,
        depth: DEPTH,
    };
    /// For many clusters on one machine.
    pub const LIGHT: Self = Self {
        pace: Duration::from_millis(20),
        flush_every: 24,
        depth: 4,
    };
}

/// The configuration of a writer.
pub struct Plan {
    /// Id of this run, which is part of every stamp.
    pub run: u64,
    /// Decides blocks, order and pace.
    pub seed: u64,
    /// Sockets of the nodes that may serve the volume, in the order of trying.
    pub sockets: Vec<PathBuf>,
    /// Export name.
    pub export: String,
    /// Blocks of the volume.
    pub blocks: u64,
    /// Path of the journal; an existing one is continued.
    pub journal: PathBuf,
    /// The first write gets a higher number than this, which no earlier writer of the run has exceeded.
    pub after: u64,
    /// Flushes now and then, and not only at the end.
    pub flushes: bool,
    /// Asks a node that it has left once more, when the other one has answered.
    pub probes: bool,
    /// Reads back what was not flushed before it writes to another node.
    pub surveys: bool,
}

/// What the writer saw so far.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Writes that the last answered flush has covered.
    pub flushed: u64,
    /// Requests answered with an error.
    pub errors: u64,
    /// When the last write was acknowledged, and by which node.
    pub last: Option<(Instant, usize)>,
    /// The first acknowledgement of each period in which one node served.
    pub stretches: Vec<(Instant, usize)>,
    /// Longest time between two acknowledgements since [`Writer::reset_stall`].
    pub stall: Duration,
    /// Whether [`Writer::note_caches_lost`] has yet to be carried out.
    pub are_caches_lost: bool,
    /// When the oldest request was sent that is not answered, on any connection that is still open.
    pub owed_since: Option<Instant>,
    /// Longest time that a request has waited since [`Writer::note_healed`], for its answer or the end of its connection.
    pub longest_wait: Duration,
    /// Probes sent.
    pub probes: u64,
    /// How often it has read back something from a node that must hold a prefix.
    pub surveys: u64,
    /// The nodes that need not hold one.
    disordered: BTreeSet<usize>,
    healed: Option<Instant>,
    is_away: bool,
    finish: bool,
}

/// The running writer.
pub struct Writer {
    progress: Arc<Mutex<Progress>>,
    thread: Option<JoinHandle<Result<(), TestError>>>,
}

impl Writer {
    pub fn start(plan: Plan) -> Result<Self, TestError> {
        Self::start_with(plan, Load::FULL)
    }

    /// Like [`Self::start`], with another load.
    pub fn start_with(plan: Plan, load: Load) -> Result<Self, TestError> {
        Self::spawn(plan, load, Nbd::dial)
    }

    /// Like [`Self::start`], with sockets of any protocol.
    pub fn start_through(plan: Plan, dial: Dial) -> Result<Self, TestError> {
        Self::spawn(plan, Load::FULL, dial)
    }

    fn spawn(plan: Plan, load: Load, dial: Dial) -> Result<Self, TestError> {
        let journal = Journal::open(&plan.journal)
            .map_err(|error| TestError::io("making the journal", error))?;
        let progress = Arc::new(Mutex::new(Progress::default()));
        let shared = Arc::clone(&progress);
        let thread = thread::spawn(move || Work::new(plan, load, dial, journal, shared).run());
        Ok(Self {
            progress,
            thread: Some(thread),
        })
    }

    pub fn progress(&self) -> Progress {
        lock(&self.progress).clone()
    }

    /// Forgets the longest stall so far.
    pub fn reset_stall(&self) {
        lock(&self.progress).stall = Duration::ZERO;
    }

    /// All faults are over: from now on [`Progress::longest_wait`] counts, also for requests that were sent before.
    pub fn note_healed(&self) {
        lock(&self.progress).healed = Some(now());
    }

    /// Has the journal say that no replica kept its cache. The nodes that have lost it are dead, and none of them is
    /// started before [`Progress::are_caches_lost`] is over: then what they had answered is in the journal before it.
    pub fn note_caches_lost(&self) {
        lock(&self.progress).are_caches_lost = true;
    }

    /// This node may come to have a write without an earlier one. No prefix is demanded of it from now on.
    pub fn note_disorder(&self, node: usize) {
        lock(&self.progress).disordered.insert(node);
    }

    /// Has the writer close its connections once nothing is unanswered on them, or connect again.
    pub fn set_away(&self, is_away: bool) {
        lock(&self.progress).is_away = is_away;
    }

    /// Fails if the writer ended by itself.
    pub fn check(&mut self) -> Result<(), TestError> {
        if self.thread.as_ref().is_some_and(JoinHandle::is_finished) {
            self.join()?;
            return Err(TestError::Writer("without a reason".to_owned()));
        }
        Ok(())
    }

    /// Stops sending, waits for the answers, flushes, and closes the journal.
    pub fn finish(mut self) -> Result<Progress, TestError> {
        lock(&self.progress).finish = true;
        self.join()?;
        Ok(self.progress())
    }

    fn join(&mut self) -> Result<(), TestError> {
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(result)) => result,
            Some(Err(_)) => Err(TestError::Writer("it panicked".to_owned())),
            None => Ok(()),
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        lock(&self.progress).finish = true;
        // An error was reported already, or comes too late to matter.
        drop(self.join());
    }
}

/// The thread's own state.
struct Work {
    plan: Plan,
    load: Load,
    dial: Dial,
    journal: Journal,
    progress: Arc<Mutex<Progress>>,
    random: Random,
    /// The connection that requests are sent on.
    current: Option<Connection>,
    /// Connections that fell silent and are still read.
    silent: Vec<Connection>,
    next_node: usize,
    next_try: Instant,
    next_request: Instant,
    sequence: u64,
    /// Last acknowledged write of each block.
    acknowledged: BTreeMap<u64, u64>,
    /// The blocks in `acknowledged`, for reads to choose from.
    readable: Vec<u64>,
    /// Blocks with an unanswered request.
    busy: BTreeSet<u64>,
    /// How many writes had been acknowledged when the last flush was sent that was answered.
    flushed: Option<u64>,
    watch: Watch,
}

impl Work {
    fn new(
        plan: Plan,
        load: Load,
        dial: Dial,
        journal: Journal,
        progress: Arc<Mutex<Progress>>,
    ) -> Self {
        let random = Random::new(plan.seed);
        let sequence = plan.after;
        Self {
            plan,
            load,
            dial,
            journal,
            progress,
            random,
            current: None,
            silent: Vec::new(),
            next_node: 0,
            next_try: now(),
            next_request: now(),
            sequence,
            acknowledged: BTreeMap::new(),
            readable: Vec::new(),
            busy: BTreeSet::new(),
            flushed: None,
            watch: Watch::default(),
        }
    }

    fn run(mut self) -> Result<(), TestError> {
        while !lock(&self.progress).finish {
            self.turn(true)?;
        }
        self.finish()?;
        self.journal
            .close()
            .map_err(|error| TestError::io("writing the journal", error))
    }

    /// Waits for the outstanding answers, then flushes. Gives up after [`FINISH_LIMIT`]: what is not answered
    /// is simply not acknowledged.
    fn finish(&mut self) -> Result<(), TestError> {
        let deadline = now() + FINISH_LIMIT;
        self.flushed = None;
        while now() < deadline {
            self.turn(false)?;
            let acknowledged = lock(&self.progress).acknowledged;
            if self.flushed == Some(acknowledged) {
                return Ok(());
            }
            let idle = self
                .current
                .as_mut()
                .filter(|it| it.is_attached() && it.outstanding() == 0);
            if let Some(connection) = idle {
                // The connection may end before the answer. Then the next one flushes again.
                drop(connection.send(Order::Flush { acknowledged }, now()));
            }
        }
        Ok(())
    }

    /// Connects if needed, sends what is due, handles what arrived.
    fn turn(&mut self, may_send: bool) -> Result<(), TestError> {
        let at = now();
        let is_away = lock(&self.progress).is_away;
        let may_send = may_send && !is_away;
        if is_away {
            self.current.take_if(|it| it.outstanding() == 0);
            self.silent.retain(|it| it.outstanding() > 0);
        } else if self.current.is_none() && at >= self.next_try {
            self.connect(at);
        }
        // Connecting may have blocked.
        let at = now();
        if may_send && !self.survey(at)? {
            self.send_due(at)?;
        }
        let wait_min = (self.load.pace / 2).max(Duration::from_millis(1));
        let wait = self
            .next_request
            .saturating_duration_since(at)
            .clamp(wait_min, TURN_MAX.max(self.load.pace));
        let everyone = self.current.iter_mut().chain(&mut self.silent);
        connection::wait(everyone, wait)
            .map_err(|error| TestError::io("polling the connections", error))?;
        self.note_waits(now());
        let are_caches_lost = lock(&self.progress).are_caches_lost;
        // Everything that a dead node has sent is there to be received.
        self.receive()?;
        if may_send {
            self.probe(now())?;
        }
        if are_caches_lost {
            let acknowledged = lock(&self.progress).acknowledged;
            note(&mut self.journal, &Entry::CachesLost { acknowledged })?;
            lock(&self.progress).are_caches_lost = false;
        }
        self.leave_if_silent(now());
        Ok(())
    }

    fn note_waits(&self, at: Instant) {
        let everyone = self.current.iter().chain(&self.silent);
        let owed_since = everyone.filter_map(Connection::owed_since).min();
        let mut progress = lock(&self.progress);
        progress.owed_since = owed_since;
        if let Some((sent, healed)) = owed_since.zip(progress.healed) {
            let wait = at.saturating_duration_since(sent.max(healed));
            progress.longest_wait = progress.longest_wait.max(wait);
        }
    }

    fn connect(&mut self, at: Instant) {
        let node = self.next_node;
        self.next_try = at + RETRY_AFTER;
        match (self.dial)(&self.plan.sockets[node], &self.plan.export) {
            Ok(transport) => {
                self.current = Some(self.watch.admit(Connection::new(node, transport, now())));
            }
            Err(_) => self.try_other(node),
        }
    }

    fn try_other(&mut self, node: usize) {
        self.next_node = (node + 1) % self.plan.sockets.len();
    }

    fn send_due(&mut self, at: Instant) -> Result<(), TestError> {
        while at >= self.next_request {
            let Some(connection) = &self.current else {
                break;
            };
            if !connection.is_attached() || connection.outstanding() >= self.load.depth {
                break;
            }
            self.send_one(at)?;
            let pace = u64::try_from(self.load.pace.as_nanos()).unwrap_or(u64::MAX);
            let jitter = pace / 2 + self.random.below(pace);
            // No burst makes up for a stall.
            let earliest = at.checked_sub(self.load.pace).unwrap_or(at);
            self.next_request = self.next_request.max(earliest) + Duration::from_nanos(jitter);
        }
        Ok(())
    }

    fn send_one(&mut self, at: Instant) -> Result<(), TestError> {
        let draw = self.random.next_u64();
        let block = self.choose_block(draw);
        let Some(connection) = &mut self.current else {
            return Ok(());
        };
        let node = connection.node();
        if self.plan.flushes && self.random.below(self.load.flush_every) == 0 {
            let acknowledged = lock(&self.progress).acknowledged;
            drop(connection.send(Order::Flush { acknowledged }, at));
            return Ok(());
        }
        if draw.is_multiple_of(READ_EVERY) && !self.readable.is_empty() {
            let index = self
                .random
                .below(u64::try_from(self.readable.len()).unwrap_or(u64::MAX));
            let block = self.readable[usize::try_from(index).unwrap_or(0)];
            return self.send_read(block, at);
        }
        if !self.busy.insert(block) {
            return Ok(());
        }
        self.sequence += 1;
        let stamp = Stamp {
            run: self.plan.run,
            block,
            sequence: self.sequence,
        };
        // Noted before it is sent, so that every write on a disk is in the journal.
        note(
            &mut self.journal,
            &Entry::Sent {
                sequence: self.sequence,
                block,
                node,
            },
        )?;
        // A send that fails shows when the connection is read; the write stays unanswered.
        drop(connection.send(Order::Write { stamp }, at));
        Ok(())
    }

    /// Reads a block, unless a request for it is unanswered.
    fn send_read(&mut self, block: u64, at: Instant) -> Result<(), TestError> {
        if let Some(connection) = &mut self.current
            && self.busy.insert(block)
        {
            let floor = self.acknowledged.get(&block).copied().unwrap_or(0);
            note(&mut self.journal, &Entry::Asked { block })?;
            drop(connection.send(Order::Read { block, floor }, at));
        }
        Ok(())
    }

    fn choose_block(&mut self, draw: u64) -> u64 {
        let region = self.random.below(REGIONS);
        let range = if draw.is_multiple_of(2) {
            REGION_BLOCKS
        } else {
            HOT_BLOCKS
        };
        let within = self.random.below(range);
        let start = region_start(self.plan.seed, self.plan.blocks, region);
        (start + within).min(self.plan.blocks - 1)
    }

    fn receive(&mut self) -> Result<(), TestError> {
        if let Some(mut connection) = self.current.take() {
            let ended = self.receive_from(&mut connection)?;
            if ended {
                self.try_other(connection.node());
            } else {
                self.current = Some(connection);
            }
        }
        for mut connection in std::mem::take(&mut self.silent) {
            if !self.receive_from(&mut connection)? {
                self.silent.push(connection);
            }
        }
        Ok(())
    }

    /// Handles all answers that have arrived; returns true if the connection has ended.
    fn receive_from(&mut self, connection: &mut Connection) -> Result<bool, TestError> {
        let mut answers = Vec::new();
        let ended = matches!(connection.receive(now(), &mut answers), Err(Ended));
        for answer in answers {
            self.watch_answer(connection, &answer)?;
            self.on_answer(connection.node(), answer)?;
        }
        Ok(ended)
    }

    fn on_answer(&mut self, node: usize, answer: Answer) -> Result<(), TestError> {
        let entry = match (answer.order, answer.result) {
            (Order::Write { stamp }, Ok(_)) => {
                self.busy.remove(&stamp.block);
                if self
                    .acknowledged
                    .insert(stamp.block, stamp.sequence)
                    .is_none()
                {
                    self.readable.push(stamp.block);
                }
                self.note_acknowledged(node);
                Entry::Acknowledged {
                    sequence: stamp.sequence,
                    node,
                }
            }
            (Order::Write { stamp }, Err(words)) => {
                lock(&self.progress).errors += 1;
                Entry::Failed {
                    sequence: stamp.sequence,
                    words,
                }
            }
            (Order::Read { block, floor }, Ok(bytes)) => {
                self.busy.remove(&block);
                let seen = pattern::decode(&bytes).sequence(self.plan.run, block);
                Entry::Read {
                    block,
                    floor,
                    seen,
                    node,
                }
            }
            (Order::Read { .. } | Order::Flush { .. }, Err(words)) => {
                lock(&self.progress).errors += 1;
                Entry::Failed { sequence: 0, words }
            }
            (Order::Probe { .. }, Ok(_)) => Entry::ProbeAnswered { node },
            // Who refuses does not serve.
            (Order::Probe { .. }, Err(_)) => return Ok(()),
            (Order::Flush { acknowledged }, Ok(_)) => {
                self.flushed = Some(acknowledged);
                lock(&self.progress).flushed = acknowledged;
                Entry::Flushed { acknowledged, node }
            }
        };
        note(&mut self.journal, &entry)
    }

    fn note_acknowledged(&self, node: usize) {
        let at = now();
        let mut progress = lock(&self.progress);
        progress.acknowledged += 1;
        match progress.last {
            Some((before, same)) => {
                progress.stall = progress.stall.max(at.saturating_duration_since(before));
                if same != node {
                    progress.stretches.push((at, node));
                }
            }
            None => progress.stretches.push((at, node)),
        }
        progress.last = Some((at, node));
    }

    fn leave_if_silent(&mut self, at: Instant) {
        let Some(connection) = self
            .current
            .take_if(|connection| connection.silent_for(at) > SILENCE_MAX)
        else {
            return;
        };
        self.try_other(connection.node());
        if connection.is_attached() {
            if self.silent.len() == LISTENED_TO_MAX {
                // The request that waits longest stays, or no wait could ever seem long.
                let since = |nr: &usize| self.silent[*nr].owed_since().unwrap_or(at);
                let least = (0..LISTENED_TO_MAX).max_by_key(since);
                self.silent.remove(least.unwrap_or_default());
            }
            self.silent.push(connection);
        }
    }
}

/// The first block of a region in a volume of so many `blocks`. A region keeps its place for the whole run; two of them
/// may share one.
pub fn region_start(seed: u64, blocks: u64, region: u64) -> u64 {
    let places = (blocks / REGION_BLOCKS).max(1);
    Random::new(seed ^ region).below(places) * REGION_BLOCKS
}

fn note(journal: &mut Journal, entry: &Entry) -> Result<(), TestError> {
    journal
        .note(entry)
        .map_err(|error: io::Error| TestError::io("writing the journal", error))
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
