//! Freezes a guest's cgroup after its SIGSTOP, and thaws it after its SIGCONT or SIGKILL (docs/dev/design.md#guests).
//!
//! A guest is stopped when its host loses the lease, since the peer may start it. SIGSTOP alone is weak: any process
//! can undo it with SIGCONT, and helpers such as swtpm do not get it. The cgroup freezer closes both gaps. But the
//! kernel has one lock for all cgroups, which others may hold for long, so a separate thread does all cgroup
//! operations.
//!
//! Invariant: no signal waits for a cgroup.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use nix::sys::signal::Signal;

use super::cgroup::{Cgroup, Version};
use super::process::hold;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::guests::ProcessId;

/// What `status` says of a guest that only gets signals.
const BY_SIGNAL: &str = "signal";

/// The freezer of one process of a guest. Its thread ends when this is dropped.
pub(super) struct Freezer {
    process: ProcessId,
    shared: Arc<Shared>,
    wake: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    /// Whether the cgroup should be frozen. Only the newest request counts.
    frozen: AtomicBool,
    /// The freezing method for `status`: `cgroup2`, `cgroup1` or `signal`.
    method: OnceLock<&'static str>,
}

impl Freezer {
    /// Starts the thread, which looks for the cgroup of `process`, the guest of `resource`. The cgroup is neither
    /// frozen nor thawed until a signal is noted.
    pub(super) fn start(resource: &str, process: ProcessId) -> Self {
        let shared = Arc::new(Shared::default());
        let (wake, woken) = sync_channel(1);
        let (own, name) = (Arc::clone(&shared), resource.to_owned());
        let run = move || own.serve(&name, process, &woken);
        let thread = spawn_named("freezer", STACK_LEN, run).inspect_err(|error| {
            tracing::warn!(%error, resource, "no thread for its guest's cgroup: only SIGSTOP can freeze it");
            shared.method.set(BY_SIGNAL).ok();
        });
        Self {
            process,
            shared,
            wake,
            thread: thread.ok(),
        }
    }

    /// Replaces `freezer` if the guest's process has changed, and drops it if there is no process.
    pub(super) fn follow(freezer: &mut Option<Self>, resource: &str, process: Option<ProcessId>) {
        if freezer.as_ref().map(|freezer| freezer.process) != process {
            *freezer = process.map(|process| Self::start(resource, process));
        }
    }

    /// Has the cgroup follow a signal that the guest has just got: SIGSTOP freezes it, and any other signal thaws it.
    /// Never blocks.
    ///
    /// After SIGKILL it is thawed: cgroup v1 lets no frozen process die, and helpers have to notice their guest's end.
    /// The guest executes no more instructions then.
    pub(super) fn note_signal(&self, signal: Signal) {
        let frozen = signal == Signal::SIGSTOP;
        self.shared.frozen.store(frozen, Ordering::SeqCst);
        // If the channel is full, the thread has yet to read the flag.
        self.wake.try_send(()).ok();
    }

    /// How the guest is frozen, in the words of `status`; `None` until that is known.
    pub(super) fn method(&self) -> Option<&'static str> {
        self.shared.method.get().copied()
    }

    /// Waits until all requests are carried out, for a process that is about to end. May block.
    pub(super) fn finish(self) {
        drop(self.wake);
        if let Some(thread) = self.thread {
            thread.join().ok();
        }
    }
}

impl Shared {
    fn serve(&self, resource: &str, process: ProcessId, woken: &Receiver<()>) {
        let by_signal = |why| {
            self.method.set(BY_SIGNAL).ok();
            tracing::info!(resource, "only SIGSTOP can freeze its guest: {why}");
        };
        let cgroup = match Cgroup::of(process.pid) {
            // Check that the process still lives. Otherwise its id may have been reused, and this may be another
            // process's cgroup.
            Ok(cgroup) if hold(process).is_some() => cgroup,
            Ok(_) => return,
            Err(why) => return by_signal(why),
        };
        match cgroup.check() {
            Ok(()) => {
                let method = match cgroup.version {
                    Version::Two => "cgroup2",
                    Version::One => "cgroup1",
                };
                self.method.set(method).ok();
                let dir = cgroup.dir.display();
                tracing::info!(resource, "its guest can be frozen by the cgroup {dir}");
            }
            // The cgroup may have been frozen before a foreign process entered it, so it is still thawed on request.
            Err(why) => by_signal(why),
        }
        while woken.recv().is_ok() {
            let (done, what) = match self.frozen.load(Ordering::SeqCst) {
                true => (cgroup.freeze(), "frozen, so SIGSTOP has to do"),
                false => (cgroup.thaw(), "thawed"),
            };
            if let Err(why) = done {
                tracing::warn!(resource, "the cgroup of its guest is not {what}: {why}");
            }
        }
        // Somebody else may have killed a frozen guest. Its helpers would stay frozen for ever.
        if hold(process).is_none() {
            cgroup.thaw().ok();
        }
    }
}
