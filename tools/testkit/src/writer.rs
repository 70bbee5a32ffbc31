//! The guest of demo, tests and benchmarks: writes stamped blocks, journals what happens to them, and
//! goes on wherever the volume is served.
//!
//! A block is not touched while a write to it is unanswered: the next request may go over another connection,
//! and nothing orders two connections. A connection that fell silent is still read, because an
//! acknowledgement that comes late is a promise, too.

pub mod connection;
mod plan;
pub mod transport;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::Random;
use crate::clock::now;
use crate::error::{Result, TestError, ensure, failed};
use crate::journal::{self, Entry, Journal};
use crate::parallel::lock;
use crate::pattern::{self, Stamp};
use crate::wait::wait_for;
use connection::{Answer, Connection, Ended, Order};
pub use plan::{Access, Plan, Recovery};
use watch::Watch;

/// Most requests in flight.
pub const DEPTH: usize = 16;
/// After this time without an answer the writer tries the other server. A few fsyncs of a slow disk are
/// shorter, a takeover is longer.
pub const SILENCE_MAX: Duration = Duration::from_millis(300);
/// Most silent connections that are still read; for another one, that which has waited least is closed.
const LISTENED_TO_MAX: usize = 8;
/// Longest wait for something to happen on a connection, unless requests are rarer.
const TURN_MAX: Duration = Duration::from_millis(5);
/// How long the last answers may take once the writer should finish.
const FINISH_LIMIT: Duration = Duration::from_secs(5);
/// How long [`Writer::wait_for_writes`] waits, unless a single request may take longer.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
/// Odd and large, so that consecutive writes of [`Access::Scattered`] are far apart.
const STRIDE: u64 = 0x9e37_79b9_7f4a_7c25;
/// One request in this many is a read of something acknowledged.
const READ_EVERY: u64 = 8;
/// Number of regions that are written to, chosen by the seed, so that a resync copies what a guest's would
/// and not the whole disk. Half of the writes go to the first `HOT_BLOCKS` of a region's `REGION_BLOCKS`, so
/// that blocks are also rewritten.
const REGIONS: u64 = 5;
const REGION_BLOCKS: u64 = 1024;
const HOT_BLOCKS: u64 = 64;

/// What the writer saw so far.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// Writes acknowledged, including those of earlier writers with the same journal.
    pub acknowledged: u64,
    /// Writes that the last answered flush has covered.
    pub flushed: u64,
    /// Requests answered with an error.
    pub errors: u64,
    /// When the last write was acknowledged, and by which node.
    pub last: Option<(Instant, usize)>,
    /// The first acknowledgement of each period in which one node served.
    pub stretches: Vec<(Instant, usize)>,
    /// For each change of the node, the time between two acknowledgements.
    pub downtimes: Vec<Duration>,
    /// Connections that ended after their handshake.
    pub disconnects: usize,
    /// Attempts to connect while nothing listened.
    pub refused: usize,
    /// Attempts that reached a listener, but were not served.
    pub turned_away: usize,
    /// Longest time between two acknowledgements since [`Writer::reset_stall`].
    pub stall: Duration,
    /// Whether [`Writer::note_caches_lost`] has yet to be carried out.
    are_caches_lost: bool,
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
    end: Option<End>,
    failure: Option<String>,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Flush,
    AtOnce,
}

/// The running writer. Dropping it closes the journal without waiting for answers.
pub struct Writer {
    progress: Arc<Mutex<Progress>>,
    thread: Option<JoinHandle<()>>,
    progress_timeout: Duration,
}

impl Writer {
    pub fn start(plan: Plan) -> Result<Self> {
        let journal = Journal::open(&plan.journal).map_err(failed("making the journal"))?;
        let (mut progress, mut sent) = (Progress::default(), 0);
        for entry in journal::read(&plan.journal).map_err(failed("reading the journal"))? {
            sent += u64::from(matches!(entry, Entry::Sent { .. }));
            progress.acknowledged += u64::from(matches!(entry, Entry::Acknowledged { .. }));
        }
        let (progress, timeout) = (Arc::new(Mutex::new(progress)), plan.timeout);
        let shared = Arc::clone(&progress);
        let thread = thread::spawn(move || Work::new(plan, sent, journal, shared).run());
        Ok(Self {
            progress,
            thread: Some(thread),
            progress_timeout: timeout.max(PROGRESS_TIMEOUT),
        })
    }

    /// Waits until more than `count` further writes are acknowledged.
    pub fn wait_for_writes(&self, count: u64) -> Result<()> {
        let wanted = self.progress().acknowledged + count;
        wait_for("writes are acknowledged", self.progress_timeout, || {
            self.check()?;
            Ok((self.progress().acknowledged > wanted).then_some(()))
        })
    }

    /// Returns [`Progress::longest_wait`], including the request under way, and resets it.
    pub fn take_longest_wait(&self) -> Result<Duration> {
        self.wait_for_writes(0)?;
        Ok(std::mem::take(&mut lock(&self.progress).longest_wait))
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

    /// Has the journal say that no replica kept its cache, and waits for that. The nodes that have lost it must be dead:
    /// then what they had answered is in the journal before it.
    pub fn note_caches_lost(&self) -> Result<()> {
        lock(&self.progress).are_caches_lost = true;
        wait_for("the power cut is noted", self.progress_timeout, || {
            self.check()?;
            Ok((!self.progress().are_caches_lost).then_some(()))
        })
    }

    /// The node that has acknowledged last, or else the first one.
    pub fn serving(&self) -> usize {
        self.progress().last.map_or(0, |(_, node)| node)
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
    pub fn check(&self) -> Result<()> {
        if !self.thread.as_ref().is_some_and(JoinHandle::is_finished) {
            return Ok(());
        }
        let why = self.progress().failure;
        Err(TestError::Writer(
            why.unwrap_or("its connection or thread ended".to_owned()),
        ))
    }

    /// Stops sending, waits for the answers, flushes, and closes the journal.
    pub fn finish(mut self) -> Result<Progress> {
        self.end(End::Flush)
    }

    fn end(&mut self, end: End) -> Result<Progress> {
        lock(&self.progress).end = Some(end);
        if let Some(Err(_)) = self.thread.take().map(JoinHandle::join) {
            return Err(TestError::Writer("it panicked".to_owned()));
        }
        let progress = self.progress();
        match progress.failure {
            Some(why) => Err(TestError::Writer(why)),
            None => Ok(progress),
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // An error was reported already, or comes too late to matter.
        drop(self.end(End::AtOnce));
    }
}

/// The thread's own state.
struct Work {
    plan: Plan,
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
    /// The write after which the next flush is due.
    next_flush: Option<u64>,
    /// Blocks that [`Plan::reads_back`] has yet to read.
    unread: BTreeSet<u64>,
    /// Blocks whose request has ended with its connection. They are written next.
    unanswered: BTreeSet<u64>,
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
    fn new(plan: Plan, sequence: u64, journal: Journal, progress: Arc<Mutex<Progress>>) -> Self {
        let random = Random::new(plan.seed);
        Self {
            next_flush: plan.flush_every.map(|writes| sequence + writes),
            plan,
            unread: BTreeSet::new(),
            unanswered: BTreeSet::new(),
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

    fn run(mut self) {
        let written = self.write();
        let closed = self.journal.close();
        lock(&self.progress).failure = written.and(closed).err().map(|error| error.to_string());
    }

    fn write(&mut self) -> Result<()> {
        loop {
            let end = lock(&self.progress).end;
            match end {
                None => self.turn(true)?,
                Some(End::Flush) => return self.finish(),
                Some(End::AtOnce) => return Ok(()),
            }
        }
    }

    fn fails_over(&self) -> bool {
        self.plan.recovery == Recovery::Failover
    }

    /// Waits for the outstanding answers, then flushes. A writer that fails over gives up silently: what is not
    /// answered is simply not acknowledged.
    fn finish(&mut self) -> Result<()> {
        let deadline = now() + FINISH_LIMIT + self.plan.timeout;
        self.flushed = None;
        while now() < deadline && (self.fails_over() || self.current.is_some()) {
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
        let may_give_up = self.fails_over() || self.current.is_none();
        ensure(may_give_up, "the last flush hangs")
    }

    /// Connects if needed, sends what is due, handles what arrived.
    fn turn(&mut self, may_send: bool) -> Result<()> {
        let at = now();
        let is_away = lock(&self.progress).is_away;
        let may_send = may_send && !is_away;
        if is_away {
            self.current.take_if(|it| it.outstanding() == 0);
            self.silent.retain(|it| it.outstanding() > 0);
        } else if self.current.is_none() && at >= self.next_try {
            self.connect(at)?;
        }
        // Connecting may have blocked.
        let at = now();
        if may_send && !self.survey(at)? {
            self.send_due(at)?;
        }
        let wait = match self.plan.pace {
            Some(pace) => {
                let due = self.next_request.saturating_duration_since(at);
                due.clamp((pace / 2).max(Duration::from_millis(1)), TURN_MAX.max(pace))
            }
            None if self.current.is_none() => self.plan.retry_after,
            None => TURN_MAX,
        };
        let everyone = self.current.iter_mut().chain(&mut self.silent);
        connection::wait(everyone, wait).map_err(failed("polling the connections"))?;
        self.note_waits(now());
        let are_caches_lost = lock(&self.progress).are_caches_lost;
        // Everything that a dead node has sent is there to be received.
        self.receive()?;
        if may_send {
            self.probe(now())?;
        }
        if are_caches_lost {
            let acknowledged = lock(&self.progress).acknowledged;
            self.journal.note(&Entry::CachesLost { acknowledged })?;
            lock(&self.progress).are_caches_lost = false;
        }
        self.leave_if_silent(now())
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

    fn connect(&mut self, at: Instant) -> Result<()> {
        let node = self.next_node;
        self.next_try = at + self.plan.retry_after;
        match (self.plan.dial)(&self.plan.endpoints[node], &self.plan.export) {
            Ok(transport) => {
                self.current = Some(self.watch.admit(Connection::new(node, transport, now())));
            }
            Err(error) if self.plan.recovery == Recovery::Stop => {
                return Err(TestError::io("connecting", error));
            }
            Err(_) => {
                lock(&self.progress).refused += 1;
                self.try_other(node);
            }
        }
        Ok(())
    }

    /// The current connection has ended.
    fn on_disconnect(&mut self, connection: &Connection, was_attached: bool) {
        self.try_other(connection.node());
        if !self.fails_over() {
            self.unanswered.append(&mut self.busy);
        }
        let mut progress = lock(&self.progress);
        match (was_attached, connection.is_reset) {
            (true, _) => progress.disconnects += 1,
            (false, true) => progress.refused += 1,
            (false, false) => progress.turned_away += 1,
        }
        if self.plan.recovery == Recovery::Stop {
            progress.end = Some(End::AtOnce);
        }
    }

    fn try_other(&mut self, node: usize) {
        self.next_node = (node + 1) % self.plan.endpoints.len();
    }

    fn send_due(&mut self, at: Instant) -> Result<()> {
        // A request for a busy block is left out, so the depth alone would not end the loop.
        for _ in 0..self.plan.depth {
            let Some(connection) = self.current.as_ref().filter(|_| at >= self.next_request) else {
                break;
            };
            if !connection.is_attached() || connection.outstanding() >= self.plan.depth {
                break;
            }
            self.send_one(at)?;
            let Some(pace) = self.plan.pace else {
                continue;
            };
            let nanos = u64::try_from(pace.as_nanos()).unwrap_or(u64::MAX);
            let jitter = nanos / 2 + self.random.below(nanos);
            // No burst makes up for a stall.
            let earliest = at.checked_sub(pace).unwrap_or(at);
            self.next_request = self.next_request.max(earliest) + Duration::from_nanos(jitter);
        }
        Ok(())
    }

    fn send_one(&mut self, at: Instant) -> Result<()> {
        let draw = self.random.next_u64();
        let block = self.choose_block(draw);
        let Some(connection) = &mut self.current else {
            return Ok(());
        };
        let node = connection.node();
        if let Some(mean) = self.plan.flush_every
            && self.next_flush == Some(self.sequence)
        {
            self.next_flush = Some(self.sequence + 1 + self.random.below(2 * mean - 1));
            let acknowledged = lock(&self.progress).acknowledged;
            drop(connection.send(Order::Flush { acknowledged }, at));
            return Ok(());
        }
        if self.unread.contains(&block) {
            return self.send_read(block, at);
        }
        let is_read = self.plan.access == Access::Regions && draw.is_multiple_of(READ_EVERY);
        if is_read && !self.readable.is_empty() {
            let block = self.readable[self.random.index(self.readable.len())];
            return self.send_read(block, at);
        }
        if !self.busy.insert(block) {
            return Ok(());
        }
        self.unanswered.remove(&block);
        self.sequence += 1;
        let stamp = Stamp {
            run: self.plan.run,
            block,
            sequence: self.sequence,
        };
        // Noted before it is sent, so that every write on a disk is in the journal.
        self.journal.note(&Entry::Sent {
            sequence: self.sequence,
            block,
            node,
        })?;
        // A send that fails shows when the connection is read; the write stays unanswered.
        drop(connection.send(Order::Write { stamp }, at));
        Ok(())
    }

    /// Reads a block, unless a request for it is unanswered.
    fn send_read(&mut self, block: u64, at: Instant) -> Result<()> {
        if let Some(connection) = &mut self.current
            && self.busy.insert(block)
        {
            let floor = self.acknowledged.get(&block).copied().unwrap_or(0);
            self.journal.note(&Entry::Asked { block })?;
            drop(connection.send(Order::Read { block, floor }, at));
        }
        Ok(())
    }

    fn choose_block(&mut self, draw: u64) -> u64 {
        if let Some(block) = self.unanswered.first() {
            return *block;
        }
        if let Access::Scattered { spacing } = self.plan.access {
            return self.sequence.wrapping_mul(STRIDE) % self.plan.blocks * spacing;
        }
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

    fn receive(&mut self) -> Result<()> {
        if let Some(mut connection) = self.current.take() {
            let was_attached = connection.is_attached();
            if self.receive_from(&mut connection)? {
                self.on_disconnect(&connection, was_attached);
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
    fn receive_from(&mut self, connection: &mut Connection) -> Result<bool> {
        let mut answers = Vec::new();
        let mut ended = matches!(connection.receive(now(), &mut answers), Err(Ended));
        for answer in answers {
            match answer.result {
                Err(_) if self.plan.tolerates_errors => ended = true,
                Err(words) if !self.fails_over() => return Err(TestError::Unexpected(words)),
                _ => {
                    self.watch_answer(connection, &answer)?;
                    self.on_answer(connection.node(), answer)?;
                }
            }
        }
        Ok(ended)
    }

    fn on_answer(&mut self, node: usize, answer: Answer) -> Result<()> {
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
                self.unread
                    .extend(self.plan.reads_back.then_some(stamp.block));
                self.note_acknowledged(node);
                Entry::Acknowledged {
                    sequence: stamp.sequence,
                    node,
                }
            }
            (Order::Read { block, floor }, Ok(bytes)) => {
                self.busy.remove(&block);
                self.unread.remove(&block);
                let seen = pattern::decode(&bytes).sequence(self.plan.run, block);
                Entry::Read {
                    block,
                    floor,
                    seen,
                    node,
                }
            }
            (Order::Probe { .. }, Ok(_)) => Entry::ProbeAnswered { node },
            // Who refuses does not serve.
            (Order::Probe { .. }, Err(_)) => return Ok(()),
            (order, Err(words)) => {
                lock(&self.progress).errors += 1;
                let sequence = match order {
                    Order::Write { stamp } => stamp.sequence,
                    _ => 0,
                };
                Entry::Failed { sequence, words }
            }
            (Order::Flush { acknowledged }, Ok(_)) => {
                self.flushed = Some(acknowledged);
                lock(&self.progress).flushed = acknowledged;
                Entry::Flushed { acknowledged, node }
            }
        };
        self.journal.note(&entry)
    }

    fn note_acknowledged(&self, node: usize) {
        let at = now();
        let mut progress = lock(&self.progress);
        progress.acknowledged += 1;
        match progress.last {
            Some((before, same)) => {
                progress.stall = progress.stall.max(at.saturating_duration_since(before));
                if same != node {
                    progress.downtimes.push(at - before);
                    progress.stretches.push((at, node));
                }
            }
            None => progress.stretches.push((at, node)),
        }
        progress.last = Some((at, node));
    }

    fn leave_if_silent(&mut self, at: Instant) -> Result<()> {
        let Some(connection) = self
            .current
            .take_if(|connection| connection.silent_for(at) > self.plan.timeout)
        else {
            return Ok(());
        };
        if !self.fails_over() {
            let (what, limit) = ("the server answers".to_owned(), self.plan.timeout);
            return Err(TestError::Waited { what, limit });
        }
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
        Ok(())
    }
}

/// The first block of a region in a volume of so many `blocks`. A region keeps its place for the whole run; two of them
/// may share one.
pub fn region_start(seed: u64, blocks: u64, region: u64) -> u64 {
    let places = (blocks / REGION_BLOCKS).max(1);
    Random::new(seed ^ region).below(places) * REGION_BLOCKS
}

#[cfg(test)]
mod tests;
