//! The scheduler and the clocks. One thread runs at a time, until it blocks. When all are blocked, time jumps to the
//! next deadline. So a timeout of a minute costs no minute, and a busy machine changes no result.

use std::cell::{Cell, RefCell, UnsafeCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::CStr;
use std::os::fd::RawFd;
use std::ptr::null_mut;
use std::time::Duration;

use libc::{c_char, c_int, c_long, c_void, pollfd, pthread_attr_t, pthread_t, timespec};

use super::processes::{self, INIT, Pid};
use super::{CURRENT, Hooks, Host, Kernel, call_site, current, fail, kernel};

/// The hosts have been up for this long when a simulation begins.
const UPTIME: Duration = Duration::from_secs(36_000);

/// Reading a clock takes this long, so that a loop which waits for it ends.
const TICK: Duration = Duration::from_nanos(100);

/// A timer of the product fires at most this late.
const SLACK_MAX: Duration = Duration::from_millis(512);

const DAY_SECONDS: u64 = 86_400;

type Start = extern "C" fn(*mut c_void) -> *mut c_void;

pub(super) struct Thread {
    pub(super) kernel: &'static RefCell<Kernel>,
    pub(super) hooks: &'static dyn Hooks,
    pub(super) pid: Cell<Pid>,
    pub(super) host: Cell<Host>,
    pub(super) name: RefCell<String>,
    /// The site of the call that this thread serves, or that has started it.
    pub(super) origin: Cell<u64>,
    /// Since then, only its timers have woken it.
    idle_since: Cell<Option<Duration>>,
    start: Cell<Option<(Start, *mut c_void)>>,
    turn: UnsafeCell<libc::sem_t>,
    has_timed_out: Cell<bool>,
}

/// What a thread waits for, besides its deadline.
pub(super) enum Event {
    Never,
    Futex(c_long),
    End(pthread_t),
    Ready(Vec<pollfd>),
}

struct Blocked {
    thread: &'static Thread,
    event: Event,
    deadline: Option<Duration>,
}

pub(super) struct Scheduler {
    pub(super) now: Duration,
    /// The next real midnight, so that no file's time is in the future.
    booted: Duration,
    runnable: VecDeque<&'static Thread>,
    blocked: Vec<Blocked>,
    /// Each timerfd is an eventfd, which is signalled at this time.
    pub(super) timers: BTreeMap<RawFd, Duration>,
    /// The addresses of the threads that have not ended. These also serve as their `pthread_t`.
    alive: BTreeSet<pthread_t>,
    /// The real thread that ran last, if it is ending.
    ending: Option<pthread_t>,
}

impl Scheduler {
    pub(super) fn new() -> Self {
        // SAFETY: it accepts a null pointer.
        let seconds = unsafe { libc::time(null_mut()) }.cast_unsigned();
        Self {
            now: UPTIME,
            booted: Duration::from_secs(seconds.next_multiple_of(DAY_SECONDS)),
            runnable: VecDeque::new(),
            blocked: Vec::new(),
            timers: BTreeMap::new(),
            alive: BTreeSet::new(),
            ending: None,
        }
    }

    /// The threads of `pid` never run again.
    pub(super) fn remove(&mut self, pid: Pid) {
        self.runnable.retain(|thread| thread.pid.get() != pid);
        self.blocked
            .retain(|blocked| blocked.thread.pid.get() != pid);
    }

    fn wake(&mut self, count_max: usize, is_due: impl FnMut(&mut Blocked) -> bool) -> usize {
        let before = self.runnable.len();
        let due = self.blocked.extract_if(.., is_due).take(count_max);
        self.runnable.extend(due.map(|blocked| blocked.thread));
        self.runnable.len() - before
    }

    fn next(&mut self) -> &'static Thread {
        loop {
            if let Some(thread) = self.runnable.pop_front() {
                return thread;
            }
            if self.wake_ready() == 0 {
                self.advance();
            }
        }
    }

    fn wake_ready(&mut self) -> usize {
        let mut all = Vec::new();
        for blocked in &self.blocked {
            if let Event::Ready(fds) = &blocked.event {
                all.extend_from_slice(fds);
            }
        }
        // SAFETY: pointer and length are those of `all`.
        if unsafe { libc::poll(all.as_mut_ptr(), all.len() as _, 0) } == 0 {
            return 0;
        }
        let mut rest = &all[..];
        self.wake(usize::MAX, |blocked| match &blocked.event {
            Event::Ready(fds) => rest
                .split_off(..fds.len())
                .unwrap()
                .iter()
                .any(|fd| fd.revents != 0),
            _ => false,
        })
    }

    fn advance(&mut self) {
        let deadlines = self.blocked.iter().filter_map(|blocked| blocked.deadline);
        let next = deadlines.chain(self.timers.values().copied()).min();
        let now = next.expect("no deadlock").max(self.now);
        self.now = now;
        // SAFETY: it takes integers.
        self.timers
            .retain(|fd, due| *due > now || unsafe { libc::eventfd_write(*fd, 1) } != 0);
        self.wake(usize::MAX, |blocked| {
            let is_due = blocked.deadline.is_some_and(|deadline| deadline <= now);
            if is_due {
                blocked.thread.has_timed_out.set(true);
            }
            is_due
        });
    }
}

impl Thread {
    pub(super) fn new(
        kernel: &'static RefCell<Kernel>,
        hooks: &'static dyn Hooks,
        pid: Pid,
        host: Host,
        name: &str,
    ) -> &'static Self {
        let thread = Box::leak(Box::new(Self {
            kernel,
            hooks,
            pid: pid.into(),
            host: host.into(),
            name: name.to_owned().into(),
            origin: Cell::new(0),
            idle_since: Cell::new(None),
            start: Cell::new(None),
            // SAFETY: a semaphore consists of integers.
            turn: unsafe { std::mem::zeroed() },
            has_timed_out: false.into(),
        }));
        // SAFETY: the semaphore never moves.
        unsafe { libc::sem_init(thread.turn.get(), 0, 0) };
        thread
    }

    fn id(&self) -> pthread_t {
        std::ptr::from_ref(self).addr() as _
    }

    fn give_turn(&self) {
        // SAFETY: the semaphore is initialised.
        unsafe { libc::sem_post(self.turn.get()) };
    }

    fn await_turn(&self) {
        // SAFETY: the semaphore is initialised.
        while unsafe { libc::sem_wait(self.turn.get()) } != 0 {}
        kernel(|kernel| {
            // The destructors of its thread-local variables still use the statics of its process.
            if let Some(ending) = kernel.scheduler.ending.take() {
                // SAFETY: nothing else joins or detaches a real thread.
                unsafe { libc::pthread_join(ending, null_mut()) };
            }
            kernel.processes.switch_to(self.pid.get());
        });
    }
}

extern "C" fn run(thread: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` passes a leaked `Thread`.
    let thread = unsafe { &*thread.cast::<Thread>() };
    CURRENT.set(Some(thread));
    thread.await_turn();
    let (start, argument) = thread.start.take().unwrap();
    start(argument);
    let next = kernel(|Kernel { scheduler, .. }| {
        // SAFETY: it takes no arguments.
        scheduler.ending = Some(unsafe { libc::pthread_self() });
        scheduler.alive.remove(&thread.id());
        scheduler.wake(
            1,
            |blocked| matches!(blocked.event, Event::End(id) if id == thread.id()),
        );
        scheduler.next()
    });
    CURRENT.set(None);
    next.give_turn();
    null_mut()
}

/// Lets other threads run. Returns whether `event` came before the deadline.
pub(super) fn block(event: Event, deadline: Option<Duration>) -> bool {
    let thread = current();
    let next = kernel(|Kernel { scheduler, .. }| {
        scheduler.blocked.push(Blocked {
            thread,
            event,
            deadline,
        });
        scheduler.next()
    });
    if next.id() != thread.id() {
        next.give_turn();
        thread.await_turn();
    }
    if !thread.has_timed_out.get() {
        thread.idle_since.set(None);
    }
    !thread.has_timed_out.take()
}

/// When a timer fires. The longer a thread is idle, the coarser its timers become. So idle threads wake together, and
/// one that polls for a minute costs little.
pub(super) fn with_slack(deadline: Duration) -> Duration {
    let since = current().idle_since.get().unwrap_or_else(now);
    current().idle_since.set(Some(since));
    let step = deadline.saturating_sub(since).min(SLACK_MAX).as_millis();
    match step.checked_ilog2() {
        Some(bits) if deadline > now() => {
            let rounded = (deadline.as_millis() + 1).next_multiple_of(1 << bits);
            rounded.try_into().map_or(deadline, Duration::from_millis)
        }
        _ => deadline,
    }
}

pub(super) fn block_forever() -> ! {
    block(Event::Never, None);
    unreachable!()
}

/// Virtual time since the hosts booted.
pub(crate) fn now() -> Duration {
    kernel(|kernel| kernel.scheduler.now)
}

pub(crate) fn sleep(time: Duration) {
    block(Event::Never, now().checked_add(time));
}

pub(crate) fn sleep_with_slack(time: Duration) {
    block(Event::Never, now().checked_add(time).map(with_slack));
}

/// Starts a thread that outlives the calling process.
pub(crate) fn background(work: impl FnOnce() + Send + 'static) {
    spawn_in(INIT, work);
}

pub(super) fn spawn_in(pid: Pid, work: impl FnOnce() + Send + 'static) {
    extern "C" fn start(work: *mut c_void) -> *mut c_void {
        // SAFETY: it is the box that `spawn_in` has leaked.
        let work = unsafe { Box::from_raw(work.cast::<Box<dyn FnOnce()>>()) };
        work();
        null_mut()
    }
    // Not by `std::thread`, which would take the thread's id from the statics of the wrong process.
    let work: Box<Box<dyn FnOnce()>> = Box::new(Box::new(work));
    let own = current().pid.replace(pid);
    // SAFETY: `start` takes over `work`.
    let error =
        unsafe { pthread_create(&mut 0, std::ptr::null(), start, Box::into_raw(work).cast()) };
    assert_eq!(error, 0);
    current().pid.set(own);
}

pub(super) fn duration(time: &timespec) -> Duration {
    Duration::new(
        time.tv_sec.cast_unsigned(),
        time.tv_nsec.try_into().unwrap(),
    )
}

/// The two operations that the standard library uses.
unsafe fn futex(
    address: c_long,
    operation: c_int,
    value: c_int,
    deadline: *const timespec,
) -> c_long {
    // SAFETY: the pointers are valid, as futex(2) requires.
    unsafe {
        match operation & libc::FUTEX_CMD_MASK {
            libc::FUTEX_WAKE => kernel(|kernel| {
                let waits = |blocked: &mut Blocked| matches!(blocked.event, Event::Futex(own) if own == address);
                // The statics of several processes have the same address, so one waiter may be the wrong one.
                kernel.scheduler.wake(usize::MAX, waits).try_into().unwrap()
            }),
            libc::FUTEX_WAIT_BITSET if *(address as *const c_int) != value => fail(libc::EAGAIN),
            libc::FUTEX_WAIT_BITSET => {
                match block(
                    Event::Futex(address),
                    deadline.as_ref().map(duration).map(with_slack),
                ) {
                    true => 0,
                    false => fail(libc::ETIMEDOUT),
                }
            }
            _ => panic!("futex operation {operation} is not simulated"),
        }
    }
}

#[allow(
    clippy::cast_possible_truncation,
    reason = "the upper half of the register is undefined"
)]
fn int(argument: c_long) -> c_int {
    argument as c_int
}

interpose! { real;
    fn syscall(number: c_long, a: c_long, b: c_long, c: c_long, d: c_long, e: c_long, f: c_long) -> c_long {
        match number {
            libc::SYS_futex => futex(a, int(b), int(c), d as _),
            libc::SYS_pidfd_open => processes::pidfd_open(int(a)).into(),
            libc::SYS_pidfd_send_signal => processes::pidfd_signal(int(a), int(b)).into(),
            // Without io_uring, the daemon uses its portable backend.
            libc::SYS_io_uring_setup | libc::SYS_sched_setattr => fail(libc::ENOSYS),
            _ => real(number, a, b, c, d, e, f),
        }
    }
    fn pthread_create(id: *mut pthread_t, attributes: *const pthread_attr_t, start: Start, data: *mut c_void) -> c_int {
        let Thread { kernel: shared, hooks, pid, host, name, .. } = current();
        let thread = Thread::new(shared, *hooks, pid.get(), host.get(), &name.borrow());
        thread.origin.set(call_site());
        thread.start.set(Some((start, data)));
        assert_eq!(real(&mut 0, attributes, run, std::ptr::from_ref(thread).cast_mut().cast()), 0);
        *id = thread.id();
        kernel(|Kernel { scheduler, .. }| {
            scheduler.alive.insert(thread.id());
            scheduler.runnable.push_back(thread);
        });
        0
    }
    fn pthread_join(id: pthread_t, result: *mut *mut c_void) -> c_int {
        if kernel(|kernel| kernel.scheduler.alive.contains(&id)) {
            block(Event::End(id), None);
        }
        0
    }
    fn pthread_detach(id: pthread_t) -> c_int { 0 }
    fn pthread_setname_np(id: pthread_t, name: *const c_char) -> c_int {
        current().name.replace(CStr::from_ptr(name).to_string_lossy().into_owned());
        real(id, name)
    }
    fn sched_yield() -> c_int { 0 }
    fn sched_setscheduler(pid: Pid, policy: c_int, parameters: *const c_void) -> c_int { 0 }
    fn clock_gettime(clock: c_int, time: *mut timespec) -> c_int {
        let now = kernel(|Kernel { scheduler, .. }| {
            scheduler.now += TICK;
            scheduler.now + if clock == libc::CLOCK_REALTIME { scheduler.booted } else { Duration::ZERO }
        });
        *time = timespec { tv_sec: now.as_secs().cast_signed(), tv_nsec: now.subsec_nanos().into() };
        0
    }
    fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int {
        sleep_with_slack(duration(&*time));
        0
    }
    fn clock_nanosleep(clock: c_int, flags: c_int, time: *const timespec, left: *mut timespec) -> c_int {
        assert_eq!(flags, 0);
        nanosleep(time, left)
    }
    fn timerfd_create(clock: c_int, flags: c_int) -> c_int { libc::eventfd(0, flags) }
    fn timerfd_settime(fd: c_int, flags: c_int, new: *const libc::itimerspec, old: *mut c_void) -> c_int {
        let due = with_slack(now() + duration(&(*new).it_value));
        kernel(|kernel| kernel.scheduler.timers.insert(fd, due));
        0
    }
}
