//! The io_uring backend.
//!
//! One `io_uring_enter` per turn: it submits everything queued since the last one and waits. Where completions follow
//! each other so closely that sleeping costs more than it saves, it polls first (docs/dev/design.md#polling). The ring
//! is set up for a single issuer with deferred task work if the kernel can (6.1), and otherwise with what the kernel
//! has. Kernels that lack one of the few operations used here get the portable backend.
//!
//! A *turn* is one iteration of the event loop. To save wake-ups, a turn may wait briefly for several completions
//! ([`Goal`]): *prompt* sends, which are short enough to complete during submission, and further disk completions that
//! are worth *gathering*. Each of these guesses is suspended for a while if it proves wrong ([`Trust`]). *Inline*
//! operations are those on files in memory, which the loop's thread performs itself.
#![allow(
    unsafe_code,
    reason = "listed in the project's rules: memory is lent to the kernel here"
)]

mod guesses;
mod polling;

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, Probe, cqueue, opcode, squeue};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::sys::socket::SockaddrLike;

use self::guesses::Trust;
use self::polling::{Awaited, Load, Polling};
use super::file_work::{FileWork, zero_flags};
use super::op::{Completion, Done, FileRoute, Op, OpKey, Socket, Token};
use super::send_batch::{BATCH_PIECES_MAX, SendBatch};
use super::waker::Waker;
use super::{Backend, BackendKind, Polled, Wait};
use crate::types::slab::{Key, Slab};

/// Submissions that fit between two `enter`s; when full, an extra `enter` makes room.
const SUBMISSIONS: u32 = 1024;
/// Completions that fit; beyond it the kernel keeps them in a list (`IORING_FEAT_NODROP`).
const COMPLETIONS: u32 = 4096;
/// If inline operations will move more bytes than this, queued submissions are handed to the kernel first:
/// moving 64 KiB takes about as long as the `enter` that would be saved.
const INLINE_BYTES_FIRST_MAX: usize = 64 << 10;
/// More operations than this on files in memory go on the ring. It hands them to a kernel thread, which costs
/// as much as carrying them out here, but needs one `enter` for all instead of a call for each.
const INLINE_OPS_MAX: usize = 4;
/// A send up to this length completes while it is submitted, unless the peer does not read.
const PROMPT_SEND_LEN_MAX: usize = 32 << 10;
/// How long such sends are awaited together with the first other completion, in case they are not prompt after
/// all. This time is seldom used up: see [`Trust`].
const PROMPT_TIME: Duration = Duration::from_millis(1);
/// How long completions of disks and of the peer are gathered: less than another wake-up costs on an idle
/// processor core, and negligible beside any network.
const GATHER_TIME: Duration = Duration::from_micros(50);
/// For this many disk operations in flight, one more completion is awaited.
const GATHER_FILE_OPS: usize = 8;
/// While it polls, disks get their operations this many at a time, and begin while the loop prepares the next ones.
const POLL_FILE_OPS: usize = 8;

/// Kernel threads the ring may use for operations that block: flushes always do, and writes where they wait for
/// the filesystem. The default is four for each processor, and one hung disk would take them all. Threads are
/// created only when needed, so a high limit costs nothing while nothing hangs. This one is enough for all that
/// guests have in flight on many hung disks at once; each thread then costs about 20 KiB.
const BLOCKED_WORKERS_MAX: u32 = 2048;

/// How long a dropped ring waits for operations that were cancelled. Disk operations cannot be cancelled; the
/// memory of those that have not ended by then is never reused.
const DROP_WAIT: Duration = Duration::from_secs(2);

/// User data of submissions whose completion nobody awaits. Never the key of an operation.
const USER_DATA_NOBODY: u64 = 0;
/// User data of the read of the waker's counter. Never a key: its generation is 0.
const USER_DATA_WAKER: u64 = 1;

/// The io_uring backend.
pub struct Ring {
    ring: IoUring,
    ops: Slab<Pending>,
    /// Completions taken early from a full completion queue, for the next turn to handle: user data and result.
    aside: VecDeque<(u64, i32)>,
    /// Spare message headers: stable addresses for what the kernel reads at submission.
    #[allow(
        clippy::vec_box,
        reason = "the addresses must stay while they move between owners"
    )]
    messages: Vec<Box<MessageHeader>>,
    files: FileWork,
    waker: Waker,
    /// What the kernel reads the waker's counter into; boxed, because the ring may move.
    waker_count: Box<u64>,
    waker_armed: bool,
    /// Whether the last turn returned without entering the kernel.
    skipped: bool,
    /// The ring is being dropped: no operation is submitted again.
    closing: bool,
    /// Whether the kernel continues short transfers by itself, and reports what it had moved if it cannot
    /// continue (6.1). Older kernels lose that count, and the next bytes would land in the wrong place.
    kernel_reports_partial_count: bool,
    /// Operations on files in flight on the ring.
    file_ops: usize,
    /// Short sends submitted by this turn and not completed yet.
    prompt_sends: usize,
    /// Whether short sends have recently completed during submission, as guessed.
    prompt_send_guess: Trust,
    /// Whether waiting for further completions has recently yielded them in time.
    gathering_pays: Trust,
    polling: Polling,
    load: Load,
    /// Operations on files that were queued since the kernel was last entered.
    fresh_file_ops: usize,
}

/// What a turn waits for.
#[derive(Clone, Copy)]
struct Goal {
    /// Short sends that should be complete already.
    sends: usize,
    /// Completions worth gathering beyond the first.
    more: usize,
}

impl Goal {
    /// Any one completion.
    const FIRST: Self = Self { sends: 0, more: 0 };

    fn count(self) -> usize {
        1 + self.sends + self.more
    }

    /// How long to wait for all of them.
    fn time(self) -> Duration {
        if self.more > 0 {
            GATHER_TIME
        } else {
            PROMPT_TIME
        }
    }
}

/// An operation in flight on the ring. It owns all memory that the kernel may access for it.
struct Pending {
    token: Token,
    op: Op,
    moved: usize,
    /// A kernel worker starts it, without a try on this thread ([`super::nowait`]).
    by_worker: bool,
    message: Option<Box<MessageHeader>>,
}

struct MessageHeader {
    header: libc::msghdr,
    pieces: Vec<libc::iovec>,
}

impl Ring {
    /// A ring with the best set-up this kernel has.
    ///
    /// # Errors
    /// When io_uring is forbidden (sysctl, seccomp), missing, or too old.
    pub fn new() -> io::Result<Self> {
        let ring = set_up()?;
        let operations = check_operations(&ring)?;
        allow_blocked_workers(&ring);
        let waker = Waker::new()?;
        let mut ring = Self {
            // This operation came with the same kernel version (6.1) as the corrected count.
            kernel_reports_partial_count: operations.is_supported(opcode::SendMsgZc::CODE),
            closing: false,
            file_ops: 0,
            prompt_sends: 0,
            prompt_send_guess: Trust::default(),
            gathering_pays: Trust::default(),
            polling: Polling::default(),
            load: Load::default(),
            fresh_file_ops: 0,
            ring,
            ops: Slab::default(),
            aside: VecDeque::new(),
            messages: Vec::new(),
            files: FileWork::new(waker.clone()),
            waker,
            waker_count: Box::new(0),
            waker_armed: false,
            skipped: false,
        };
        ring.arm_waker();
        Ok(ring)
    }

    fn arm_waker(&mut self) {
        let address = (&raw mut *self.waker_count).cast();
        let entry = opcode::Read::new(Fd(self.waker.fd().as_raw_fd()), address, 8)
            .build()
            .user_data(USER_DATA_WAKER);
        // SAFETY: the eventfd and the boxed counter are owned by `self`, whose `drop` waits for
        // this read or leaks them.
        unsafe { self.push(&entry) };
        self.waker_armed = true;
    }

    /// # Safety
    /// What the entry points to must stay valid until its completion.
    unsafe fn push(&mut self, entry: &squeue::Entry) {
        loop {
            // SAFETY: passed on to the caller.
            if unsafe { self.ring.submission().push(entry) }.is_ok() {
                return;
            }
            // Full: hand over what is there. If that fails the next `turn` reports it; here only
            // a transient shortage (EAGAIN, EBUSY, EINTR) can be waited out by trying again. Some
            // kernels take nothing before there is room for completions.
            if let Err(error) = self.ring.submit() {
                tracing::debug!(%error, "submitting to make room");
                self.set_aside();
            }
        }
    }

    /// Takes the completions that are there, to make room for others; the next `turn` handles them.
    fn set_aside(&mut self) {
        let completions = self.ring.completion();
        self.aside
            .extend(completions.map(|entry| (entry.user_data(), entry.result())));
    }

    fn next_completion(&mut self) -> Option<(u64, i32)> {
        let fresh = |entry: cqueue::Entry| (entry.user_data(), entry.result());
        let aside = self.aside.pop_front();
        aside.or_else(|| self.ring.completion().next().map(fresh))
    }

    /// Queues the rest of an operation.
    fn push_op(&mut self, key: Key) {
        let Some(pending) = self.ops.get_mut(key) else {
            return;
        };
        if matches!(pending.op, Op::Send { .. }) && pending.message.is_none() {
            pending.message = Some(self.messages.pop().unwrap_or_default());
        }
        let mut entry = pending
            .entry(self.kernel_reports_partial_count)
            .user_data(key.to_u64());
        if pending.by_worker {
            entry = entry.flags(squeue::Flags::ASYNC);
        }
        // SAFETY: every pointer in the entry is into heap memory owned by the `Pending` (its
        // buffer, payload, batch, boxed header or boxed address), which stays in the slab, whatever
        // moves around it, until the completion of this key is reaped or the ring is dropped, and
        // `drop` waits or leaks. `msghdr` and `iovec`s are read by the kernel during submission.
        unsafe { self.push(&entry) };
    }

    /// Chooses how many completions this turn waits for. Short sends complete before the wait begins, and waking up for
    /// them alone would be a useless turn; so they are added to the count. A wait that is short anyway ends with the
    /// first completion.
    fn goal(&self, wait: Wait) -> Goal {
        let short = wait.timeout.is_some_and(|timeout| timeout <= PROMPT_TIME);
        if short {
            return Goal::FIRST;
        }
        // `for_two`: a write waits for both the local disk and the peer, so the first completion alone is useless.
        let pair = usize::from(wait.for_two && self.file_ops > 0);
        let more = pair.max(self.file_ops / GATHER_FILE_OPS);
        Goal {
            sends: if self.prompt_send_guess.holds() {
                self.prompt_sends
            } else {
                0
            },
            more: if self.gathering_pays.holds() { more } else { 0 },
        }
    }

    /// Submits what is queued without waiting.
    fn hand_over(&mut self) -> Result<(), Errno> {
        let result = self.ring.submit();
        Self::after_enter(result)
    }

    /// Submits what is queued, and has the kernel post the completions that it has deferred. Does not wait.
    fn fetch(&mut self) -> Result<(), Errno> {
        let queued = len32(self.ring.submission().len());
        let flags = EnterFlags::GETEVENTS.bits();
        // SAFETY: no argument is passed, and each queued entry keeps what it points to (see `push`).
        let result =
            unsafe { (self.ring.submitter()).enter::<libc::sigset_t>(queued, 0, flags, None) };
        Self::after_enter(result)
    }

    /// Submits what is queued, and looks for a completion for [`Load::poll_time`] without sleeping. Returns whether
    /// there is one besides those of short sends, or work in `queues`.
    fn poll(&mut self, queues: &mut dyn Polled) -> Result<bool, Errno> {
        let sends = self.prompt_sends;
        // Queues that always have work must not keep the kernel from posting completions.
        let is_deferred = self.ring.submission().taskrun();
        if is_deferred || !self.ring.submission().is_empty() {
            self.fetch()?;
        }
        if queues.poll() || self.ring.completion().len() > sends {
            // Work was ready before polling began, so this counts as neither a successful nor a failed poll.
            return Ok(true);
        }
        let (begin, time) = (super::clock::now(), self.load.poll_time());
        loop {
            match self.load {
                // The kernel often wakes a thread on the core of its waker, so the worker or the guest that the loop
                // waits for may be waiting for the loop.
                Load::Single => std::thread::yield_now(),
                // A yield may forfeit the rest of a time slice, which a stream needs.
                Load::Bulk => std::hint::spin_loop(),
            }
            if self.ring.submission().taskrun() {
                self.fetch()?;
            }
            let has_found = queues.poll() || self.ring.completion().len() > sends;
            let now = super::clock::now();
            if has_found || now.since(begin) >= time {
                let awaited = Awaited::with(self.file_ops);
                self.polling.note_poll(awaited, begin, now, has_found);
                return Ok(has_found);
            }
        }
    }

    /// Submits what is queued, and waits. Several completions are awaited only for [`Goal::time`], even if the
    /// turn then ends without any. The kernel could go on waiting for the first one by itself (`min_wait`), but
    /// from 6.12 to 6.18 it may miss that one: then one client that does not read would hold up the requests of
    /// all others until the timeout (liburing issues 1477 and 1504).
    fn enter(&mut self, wait: Wait, goal: Goal) -> Result<(), Errno> {
        let timeout = if goal.count() > 1 {
            let time = goal.time();
            Some(wait.timeout.map_or(time, |timeout| timeout.min(time)))
        } else {
            wait.timeout
        };
        let timeout = timeout.map(Timespec::from);
        let mut args = SubmitArgs::new();
        if let Some(timeout) = &timeout {
            args = args.timespec(timeout);
        }
        let result = self.ring.submitter().submit_with_args(goal.count(), &args);
        Self::after_enter(result)
    }

    fn after_enter(result: io::Result<usize>) -> Result<(), Errno> {
        match result.map_err(|error| error.raw_os_error().map(Errno::from_raw)) {
            // ETIME: the timeout. EINTR: a signal. EBUSY, EAGAIN: completions must be reaped
            // first, then it goes on.
            Ok(_) | Err(Some(Errno::ETIME | Errno::EINTR | Errno::EBUSY | Errno::EAGAIN)) => Ok(()),
            Err(errno) => Err(errno.unwrap_or(Errno::EIO)),
        }
    }

    /// Takes all completions, and notes whether the guesses about them were right.
    fn reap(&mut self, goal: Goal, done: &mut Vec<Completion>) {
        let before = done.len();
        self.reap_all(done);
        self.prompt_send_guess.note_turn();
        self.gathering_pays.note_turn();
        if goal.sends > 0 {
            self.prompt_send_guess.note(self.prompt_sends == 0);
        }
        if goal.more > 0 {
            self.gathering_pays
                .note(done.len() - before >= goal.count());
        }
        (self.prompt_sends, self.fresh_file_ops) = (0, 0);
    }

    fn reap_all(&mut self, done: &mut Vec<Completion>) {
        while let Some((user_data, result)) = self.next_completion() {
            match user_data {
                USER_DATA_NOBODY => {}
                USER_DATA_WAKER => {
                    self.waker_armed = false;
                    self.waker.note_consumed();
                    self.arm_waker();
                }
                key => self.complete(Key::from_u64(key), result, done),
            }
        }
    }

    /// Handles one completion entry. Resubmits the operation after a short transfer or a transient error, passes it to
    /// the thread pool if the ring could not run it safely, and otherwise appends its completion to `done`.
    fn complete(&mut self, key: Key, result: i32, done: &mut Vec<Completion>) {
        let Some(pending) = self.ops.get_mut(key) else {
            tracing::error!(key = key.to_u64(), "completion of an unknown operation");
            return;
        };
        if result < 0 && !self.closing && pending.reroute(Errno::from_raw(-result)) {
            return self.push_op(key);
        }
        let result = match usize::try_from(result) {
            // A flush is never repeated: the first one may have consumed the error, and the success of a second
            // one would prove nothing.
            Err(_)
                if matches!(Errno::from_raw(-result), Errno::EINTR | Errno::EAGAIN)
                    && !matches!(pending.op, Op::Sync { .. })
                    && !self.closing =>
            {
                return self.push_op(key);
            }
            // Operations on files are never cancelled here. The kernel found no thread for this one, and has
            // not begun it.
            Err(_)
                if Errno::from_raw(-result) == Errno::ECANCELED
                    && pending.op.file().is_some()
                    && !self.closing =>
            {
                return self.resubmit_to_thread_pool(key);
            }
            Err(_) => Err(Errno::from_raw(-result)),
            Ok(_) if matches!(pending.op, Op::Accept { .. }) => {
                // SAFETY: a successful accept returns a new descriptor that nobody else owns.
                Ok(Done::Accepted(Socket::new(unsafe {
                    OwnedFd::from_raw_fd(result)
                })))
            }
            Ok(_) if matches!(pending.op, Op::Readable { .. }) => Ok(Done::Count(0)),
            Ok(count) => {
                pending.moved += count;
                if count > 0 && pending.moved < pending.op.wanted() && !self.closing {
                    return self.push_op(key);
                }
                // The write may have passed a new layer that ignores FUA.
                if !self.closing && pending.op.fua().is_some_and(|fua| !fua.confirm()) {
                    return self.resubmit_to_thread_pool(key);
                }
                Ok(Done::Count(pending.moved))
            }
        };
        if let Some(Pending {
            token, op, message, ..
        }) = self.ops.remove(key)
        {
            self.note_completed(&op);
            self.messages.extend(message);
            done.push(Completion { token, op, result });
        }
    }
}

/// Submission to the ring or to the thread pool, and the counts of operations in flight from which a [`Goal`] is made.
impl Ring {
    /// Gives the operation, from its beginning, to threads of this process; it waits there until a thread can
    /// be created.
    fn resubmit_to_thread_pool(&mut self, key: Key) {
        if let Some(Pending { token, op, .. }) = self.ops.remove(key) {
            self.note_completed(&op);
            self.files.submit(token, op, FileRoute::Threads);
        }
    }

    fn note_submitted(&mut self, op: &Op) {
        match op {
            Op::Send { batch, .. } if batch.len() <= PROMPT_SEND_LEN_MAX => self.prompt_sends += 1,
            _ if op.file().is_some() => {
                self.file_ops += 1;
                self.load = Load::of(self.file_ops, op.wanted());
            }
            _ => {}
        }
    }

    fn note_completed(&mut self, op: &Op) {
        match op {
            // A send of an earlier turn may be counted here as one of this turn: at worst, one turn is useless.
            Op::Send { batch, .. } if batch.len() <= PROMPT_SEND_LEN_MAX => {
                self.prompt_sends = self.prompt_sends.saturating_sub(1);
            }
            _ if op.file().is_some() => self.file_ops -= 1,
            _ => {}
        }
    }

    fn submit_to_ring(&mut self, token: Token, op: Op) -> OpKey {
        self.note_submitted(&op);
        let key = self.ops.insert(Pending {
            token,
            by_worker: op.nowait().is_some_and(|it| !it.begin()),
            op,
            moved: 0,
            message: None,
        });
        self.push_op(key);
        OpKey(key)
    }
}

impl Backend for Ring {
    fn kind(&self) -> BackendKind {
        BackendKind::IoUring
    }

    fn waker(&self) -> Waker {
        self.waker.clone()
    }

    fn adopt(&self, fd: OwnedFd) -> Result<Socket, Errno> {
        // On a non-blocking socket the ring would report EAGAIN instead of waiting by itself.
        let flags = OFlag::from_bits_retain(fcntl(&fd, FcntlArg::F_GETFL)?);
        fcntl(&fd, FcntlArg::F_SETFL(flags - OFlag::O_NONBLOCK))?;
        Ok(Socket::new(fd))
    }

    fn submit(&mut self, token: Token, op: Op) -> OpKey {
        if let Some(route) = op.route()
            && route != FileRoute::Ring
        {
            self.files.submit(token, op, route);
            return OpKey::default();
        }
        self.fresh_file_ops += usize::from(op.file().is_some());
        let key = self.submit_to_ring(token, op);
        // While the loop busy-polls, submit in small batches, so that the disk starts before the turn ends.
        if self.fresh_file_ops >= POLL_FILE_OPS && self.polling.pays(Awaited::with(self.file_ops)) {
            self.fresh_file_ops = 0;
            // If that fails, the next `turn` reports it.
            self.hand_over().ok();
        }
        key
    }

    fn cancel(&mut self, OpKey(key): OpKey) {
        if self.ops.get(key).is_some() {
            let entry = opcode::AsyncCancel::new(key.to_u64())
                .build()
                .user_data(USER_DATA_NOBODY);
            // SAFETY: the entry points to nothing.
            unsafe { self.push(&entry) };
        }
    }

    fn turn(&mut self, wait: Wait, done: &mut Vec<Completion>) -> Result<(), Errno> {
        self.turn_with(wait, &mut (), done)
    }

    fn turn_with(
        &mut self,
        wait: Wait,
        queues: &mut dyn Polled,
        done: &mut Vec<Completion>,
    ) -> Result<(), Errno> {
        if self.files.inline_len() > INLINE_OPS_MAX {
            while let Some((token, op)) = self.files.take_inline() {
                self.submit_to_ring(token, op);
            }
        }
        if self.files.inline_bytes() > INLINE_BYTES_FIRST_MAX {
            self.hand_over()?;
        }
        let inline = self.files.inline_len() > 0;
        self.files.run_inline(done);
        self.files.collect(done);
        // Operations that follow from these completions may join those already queued in one `enter`. But never
        // twice in a row, or inline work that leads to more inline work would starve everything else.
        if inline && !self.skipped {
            self.skipped = true;
            return Ok(());
        }
        self.skipped = false;
        let wait = wait.unless(!done.is_empty() || !self.aside.is_empty());
        let has_time = wait.timeout.is_none_or(|timeout| timeout > PROMPT_TIME);
        let (awaited, begin) = (Awaited::with(self.file_ops), super::clock::now());
        if has_time && self.polling.pays(awaited) && self.poll(queues)? {
            self.reap(Goal::FIRST, done);
        } else {
            // Time spent polling counts towards the timeout, since the thread may have been preempted meanwhile.
            let polled = super::clock::now().since(begin);
            let timeout = wait.timeout.map(|timeout| timeout.saturating_sub(polled));
            let wait = Wait { timeout, ..wait }.unless(queues.arm());
            let goal = self.goal(wait);
            self.enter(wait, goal)?;
            if has_time {
                self.polling.note_sleep(awaited, begin, super::clock::now());
            }
            self.reap(goal, done);
        }
        self.files.collect(done);
        Ok(())
    }

    fn in_flight(&self) -> usize {
        self.ops.len() + self.files.in_flight()
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.closing = true;
        for key in self.ops.keys() {
            self.cancel(OpKey(key));
        }
        self.waker.wake();
        let begin = super::clock::now();
        let mut done = Vec::new();
        let (wait, goal) = (Wait::at_most(Duration::from_millis(50)), Goal::FIRST);
        while !self.ops.is_empty() && super::clock::now().since(begin) < DROP_WAIT {
            if self.enter(wait, goal).is_err() {
                break;
            }
            self.reap(goal, &mut done);
            done.clear();
        }
        if !self.ops.is_empty() {
            tracing::error!(
                operations = self.ops.len(),
                "dropping a ring with operations that do not end; their memory is given up"
            );
            std::mem::forget(std::mem::take(&mut self.ops));
        }
        // The waker's read is always in flight; eight bytes are not worth waiting for.
        Box::leak(std::mem::take(&mut self.waker_count));
    }
}

impl Default for MessageHeader {
    fn default() -> Self {
        // SAFETY: msghdr consists of integers and pointers, for which zeroes are valid.
        let header = unsafe { std::mem::zeroed() };
        Self {
            header,
            pieces: Vec::new(),
        }
    }
}

impl MessageHeader {
    /// Makes the header point to what is left of the batch after the first `moved` bytes.
    fn point_to(&mut self, batch: &SendBatch, moved: usize) {
        let rest = batch.slices(moved).take(BATCH_PIECES_MAX);
        self.pieces.clear();
        self.pieces.extend(rest.map(|slice| libc::iovec {
            iov_base: slice.as_ptr().cast_mut().cast(),
            iov_len: slice.len(),
        }));
        self.header.msg_iov = self.pieces.as_mut_ptr();
        self.header.msg_iovlen = self.pieces.len() as _;
    }
}

impl Pending {
    /// Leaves a read or write to a worker if `errno` only refuses its NOWAIT; returns whether it did. The block layer
    /// refuses before the disk sees the request, so no failed write is repeated, which could hide its error. The same
    /// error from a worker is the disk's own.
    fn reroute(&mut self, errno: Errno) -> bool {
        let Some(nowait) = self.op.nowait().filter(|_| !self.by_worker) else {
            return false;
        };
        match errno {
            Errno::EOPNOTSUPP => nowait.note_refusal(),
            // The device is suspended, or its queue is full. Further tries would spin for as long.
            Errno::EAGAIN => {}
            _ => return false,
        }
        self.by_worker = true;
        true
    }

    /// The submission for what is left of the operation. `all`: the kernel continues until everything is moved.
    fn entry(&mut self, all: bool) -> squeue::Entry {
        let moved = self.moved;
        let wait_all = if all { libc::MSG_WAITALL } else { 0 };
        match &mut self.op {
            Op::Read { file, offset, buf } => {
                let rest = &mut buf.as_mut()[moved..];
                opcode::Read::new(Fd(file.raw()), rest.as_mut_ptr(), len32(rest.len()))
                    .offset(*offset + moved as u64)
                    .build()
            }
            Op::Write {
                file,
                offset,
                payload,
                durable,
            } => {
                let rest = &payload[moved..];
                opcode::Write::new(Fd(file.raw()), rest.as_ptr(), len32(rest.len()))
                    .offset(*offset + moved as u64)
                    .rw_flags(if *durable { libc::RWF_DSYNC } else { 0 })
                    .build()
            }
            Op::FindExtents { .. } => unreachable!("extents are looked for by threads"),
            Op::Sync { file } => opcode::Fsync::new(Fd(file.raw()))
                .flags(FsyncFlags::DATASYNC)
                .build(),
            Op::Zero {
                file,
                offset,
                len,
                mode,
            } => opcode::Fallocate::new(Fd(file.raw()), *len)
                .offset(*offset)
                .mode(zero_flags(*mode).bits())
                .build(),
            Op::Recv {
                socket,
                buf,
                start,
                end,
                fill,
            } => {
                let free = &mut buf.as_mut()[*start + moved..*end];
                opcode::Recv::new(Fd(socket.raw()), free.as_mut_ptr(), len32(free.len()))
                    .flags(if *fill { wait_all } else { 0 })
                    .build()
            }
            Op::Send { socket, batch } => {
                let message = self.message.get_or_insert_default();
                message.point_to(batch, moved);
                opcode::SendMsg::new(Fd(socket.raw()), &raw const message.header)
                    .flags((libc::MSG_NOSIGNAL | wait_all).unsigned_abs())
                    .build()
            }
            Op::Accept { listener } => opcode::Accept::new(
                Fd(listener.raw()),
                std::ptr::null_mut(),
                std::ptr::null_mut(),
            )
            .flags(libc::SOCK_CLOEXEC)
            .build(),
            Op::Connect { socket, address } => {
                opcode::Connect::new(Fd(socket.raw()), address.as_ptr(), address.len()).build()
            }
            Op::Readable { fd } => {
                opcode::PollAdd::new(Fd(fd.as_raw_fd()), libc::POLLIN.unsigned_abs().into()).build()
            }
        }
    }
}

/// One step moves at most what 32 bits hold; the next step continues a larger operation.
fn len32(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(1 << 30)
}

/// Tries set-ups from the best to the plainest.
fn set_up() -> io::Result<IoUring> {
    let deferred = |builder: &mut io_uring::Builder| {
        builder
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag();
    };
    let cooperative = |builder: &mut io_uring::Builder| {
        builder.setup_coop_taskrun().setup_taskrun_flag();
    };
    let plain = |_: &mut io_uring::Builder| {};
    let tries: [&dyn Fn(&mut io_uring::Builder); 3] = [&deferred, &cooperative, &plain];
    let mut last = io::Error::from(io::ErrorKind::Unsupported);
    for adjust in tries {
        let mut builder = IoUring::builder();
        builder.setup_clamp().setup_cqsize(COMPLETIONS);
        adjust(&mut builder);
        match builder.build(SUBMISSIONS) {
            Ok(ring) => return Ok(ring),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Raises the number of threads for operations that block, which works since Linux 5.15. On older kernels, one
/// hung disk may hold up the flushes of others.
fn allow_blocked_workers(ring: &IoUring) {
    // 0 leaves the limit for sockets unchanged.
    let mut limits = [BLOCKED_WORKERS_MAX, 0];
    if let Err(error) = ring.submitter().register_iowq_max_workers(&mut limits) {
        tracing::info!(%error, "the ring's threads stay few: one hung disk may hold up others");
    }
}

/// Refuses kernels that lack something this file uses without asking. Returns which operations the kernel supports.
fn check_operations(ring: &IoUring) -> io::Result<Probe> {
    let params = ring.params();
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    let needed = [
        opcode::Read::CODE,
        opcode::Write::CODE,
        opcode::Fsync::CODE,
        opcode::Fallocate::CODE,
        opcode::Recv::CODE,
        opcode::SendMsg::CODE,
        opcode::Accept::CODE,
        opcode::Connect::CODE,
        opcode::PollAdd::CODE,
        opcode::AsyncCancel::CODE,
    ];
    let complete = needed.iter().all(|&code| probe.is_supported(code))
        && params.is_feature_nodrop()
        && params.is_feature_submit_stable()
        && params.is_feature_ext_arg();
    let too_old = || {
        io::Error::new(
            io::ErrorKind::Unsupported,
            "this kernel's io_uring is too old",
        )
    };
    complete.then_some(probe).ok_or_else(too_old)
}

#[cfg(test)]
mod tests;
