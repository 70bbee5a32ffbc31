//! Freezes a guest so that nothing but its guardian can thaw it, by tracing all its threads with ptrace. Without such a
//! freeze, a guest whose lease has expired must be killed (G1).
//!
//! A guest may stay frozen for minutes while its successor runs on the other host. Anybody's SIGCONT would end a
//! SIGSTOP, and systemd may thaw a cgroup. A traced thread continues only when its tracer lets it, and the kernel kills
//! it if the tracer dies. Tracing may block, so it has a thread of its own, and never delays a kill.
//!
//! That thread shows by its name that the freeze is complete. So the daemon and the warden get their confirmation from
//! the kernel ([`is_frozen`]), and it cannot outlive the freeze.
//!
//! The guardian is the process that stops one guest when the host's lease expires; this code runs in it. The warden is
//! the process that feeds the host's watchdog. Both the daemon and the warden kill a guest without a lease unless its
//! freeze is confirmed.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ffi::CStr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use replicator::io::{clock, ptrace, realtime};
use replicator::types::Instant;

use super::{freeze_obstacle, process};
use twinblk_host::procfs;
use twinblk_os::guarded::Guarded;
use twinblk_os::subprocess::name_process;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::guests::ProcessId;

/// The name of a tracer whose guest is frozen.
const FROZEN: &CStr = c"twinblk-frozen";

/// How often a freeze or a thaw is checked until it is complete.
const PENDING_INTERVAL: Duration = Duration::from_millis(5);
/// How often a frozen guest is checked.
const FROZEN_INTERVAL: Duration = Duration::from_millis(100);

/// How much later than the rest of QEMU the guest's processors are thawed. The timeouts of its drivers are due at once,
/// so QEMU first has to deliver the replies that are waiting.
const PROCESSOR_DELAY: Duration = Duration::from_millis(100);

/// Whether a guardian keeps the process frozen. Never blocks.
pub(crate) fn is_frozen(pid: i32) -> bool {
    let status = procfs::read(pid, "status").unwrap_or_default();
    let tracer = procfs::field(&status, "TracerPid").and_then(|number| number.parse().ok());
    tracer.is_some_and(|tracer| name_of(tracer).trim_ascii_end() == FROZEN.to_bytes())
}

fn name_of(thread: i32) -> Vec<u8> {
    fs::read(format!("/proc/{thread}/comm")).unwrap_or_default()
}

/// Whether `thread` runs a virtual CPU. With `debug-threads=on`, which libvirt sets, QEMU gives these threads names
/// such as `CPU 0/KVM`.
fn is_processor(thread: i32) -> bool {
    let name = name_of(thread);
    name.starts_with(b"CPU ") || name.starts_with(b"ALL CPUs")
}

/// What the guardian wants of its tracer, and how far a freeze is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    /// The guest may run until this end of its lease. A thaw that is delayed beyond it does not take place.
    RunsUntil(Instant),
    Freezing,
    Frozen,
    Finished,
}

/// The tracer of one guest.
pub(super) struct Tracer {
    goal: Arc<Guarded<Goal>>,
    thread: JoinHandle<()>,
}

impl Tracer {
    /// Starts the thread. The guest is traced only while it is frozen.
    pub(super) fn start(guest: ProcessId) -> io::Result<Self> {
        let goal = Arc::new(Guarded::new(Goal::RunsUntil(Instant::ZERO)));
        let shared = Arc::clone(&goal);
        let threads = Threads {
            guest,
            traced: BTreeMap::new(),
        };
        let thread = spawn_named("tracer", STACK_LEN, move || threads.serve(&shared))?;
        Ok(Self { goal, thread })
    }

    pub(super) fn freeze(&self) {
        let mut goal = self.goal.lock();
        if matches!(*goal, Goal::RunsUntil(_)) {
            *goal = Goal::Freezing;
            self.thread.thread().unpark();
        }
    }

    /// Lets the guest run under a lease that ends at `until`. Returns whether that ends a freeze.
    pub(super) fn thaw(&self, until: Instant) -> bool {
        let before = core::mem::replace(&mut *self.goal.lock(), Goal::RunsUntil(until));
        let was_frozen = !matches!(before, Goal::RunsUntil(_));
        if was_frozen {
            self.thread.thread().unpark();
        }
        was_frozen
    }

    pub(super) fn is_confirmed(&self) -> bool {
        *self.goal.lock() == Goal::Frozen
    }

    /// When [`Self::is_confirmed`] has to be checked again.
    pub(super) fn check_interval(&self) -> Option<Duration> {
        match *self.goal.lock() {
            Goal::Freezing => Some(PENDING_INTERVAL),
            Goal::Frozen => Some(FROZEN_INTERVAL),
            Goal::RunsUntil(_) | Goal::Finished => None,
        }
    }

    /// Thaws the guest and ends the tracer thread. Call it before this process exits, since the kernel would kill a
    /// guest that is still traced. May block.
    pub(super) fn finish(self) {
        *self.goal.lock() = Goal::Finished;
        self.thread.thread().unpark();
        self.thread.join().ok();
    }
}

/// A traced thread.
#[derive(Clone, Copy)]
enum Traced {
    /// It was told to stop, and will do so before it next runs in user mode.
    Interrupted,
    /// It has stopped, perhaps with a signal that it has to get later.
    Stopped(Option<Signal>),
}

/// The threads of the guest, as the tracer's thread holds them.
struct Threads {
    guest: ProcessId,
    traced: BTreeMap<i32, Traced>,
}

impl Threads {
    /// The tracer thread's loop: halts or releases the guest's threads as `goal` says, and shows a complete freeze in
    /// its own name.
    fn serve(mut self, goal: &Guarded<Goal>) {
        realtime::schedule_current_thread().ok();
        let mut thaw_began = None;
        loop {
            self.collect();
            let wanted = *goal.lock();
            let freezes = matches!(wanted, Goal::Freezing | Goal::Frozen);
            // A device that prevents a freeze, such as a passed-through one, may have been plugged in since the
            // daemon's last check.
            let can_stay_frozen =
                |pid| wanted == Goal::Frozen || freeze_obstacle::of_process(pid).is_none();
            let is_frozen = freezes && self.halt().is_ok() && can_stay_frozen(self.guest.pid);
            name_process(if is_frozen { FROZEN } else { c"tracer" });
            let now = clock::now();
            match wanted {
                Goal::Freezing | Goal::Frozen => {
                    thaw_began = None;
                    if let state @ (Goal::Freezing | Goal::Frozen) = &mut *goal.lock() {
                        *state = if is_frozen {
                            Goal::Frozen
                        } else {
                            Goal::Freezing
                        };
                    }
                }
                Goal::Finished if self.traced.is_empty() => return,
                // Release all threads, the processors included, with no deadline.
                Goal::Finished => self.release(Instant::NEVER, true),
                Goal::RunsUntil(until) => {
                    self.release(
                        until,
                        now.since(*thaw_began.get_or_insert(now)) >= PROCESSOR_DELAY,
                    );
                }
            }
            match wanted {
                Goal::RunsUntil(_) if self.traced.is_empty() => thread::park(),
                _ if is_frozen => thread::park_timeout(FROZEN_INTERVAL),
                _ => thread::park_timeout(PENDING_INTERVAL),
            }
        }
    }

    /// Halts threads until a listing shows no new one. That ends, since a halted thread starts no other.
    fn halt(&mut self) -> io::Result<()> {
        if process::hold(self.guest).is_none() || process::is_dying(self.guest)? {
            return Err(Errno::ESRCH.into());
        }
        loop {
            let (count, mut is_complete) = (self.traced.len(), true);
            for entry in fs::read_dir(format!("/proc/{}/task", self.guest.pid))? {
                let thread = entry?.file_name().to_string_lossy().parse();
                let thread = thread.map_err(|_| Errno::EINVAL)?;
                if let Entry::Vacant(place) = self.traced.entry(thread) {
                    match ptrace::halt(thread) {
                        Ok(()) => _ = place.insert(Traced::Interrupted),
                        // It may have started another thread before it ended.
                        Err(Errno::ESRCH) => is_complete = false,
                        Err(errno) => return Err(errno.into()),
                    }
                }
            }
            if is_complete && self.traced.len() == count {
                return Ok(());
            }
        }
    }

    /// Notes which threads have stopped, and reaps those that have ended: a killed guest exists until then.
    fn collect(&mut self) {
        self.traced.retain(|thread, state| {
            let flags = WaitPidFlag::WNOHANG | WaitPidFlag::__WALL;
            *state = match waitpid(Pid::from_raw(*thread), Some(flags)) {
                Ok(WaitStatus::StillAlive) => *state,
                Ok(WaitStatus::Exited(..) | WaitStatus::Signaled(..)) | Err(Errno::ECHILD) => {
                    return false;
                }
                Ok(WaitStatus::Stopped(_, signal)) => Traced::Stopped(Some(signal)),
                Ok(_) | Err(_) => Traced::Stopped(None),
            };
            true
        });
    }

    /// Lets the stopped threads continue, as long as the lease that ends at `until` runs.
    fn release(&mut self, until: Instant, with_processors: bool) {
        self.traced.retain(|thread, state| match *state {
            Traced::Stopped(signal) if with_processors || !is_processor(*thread) => {
                clock::now() >= until || ptrace::release(*thread, signal).is_err()
            }
            Traced::Stopped(_) | Traced::Interrupted => true,
        });
    }
}
