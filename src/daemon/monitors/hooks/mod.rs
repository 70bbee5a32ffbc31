//! Hooks: the administrator's programs, called when something has happened, or asked before it does
//! (docs/dev/design.md#administration).
//!
//! One thread watches the status and queues the calls that are due. Two others run them in order, one of them only
//! those about roles: a failover script does not wait for a notification. Nothing in the daemon waits for these
//! hooks except its orderly stop, and that not for long.
//!
//! Only two hooks are asked, and may say no: `pre_promote` and `fence`. The thread that watches starts a thread for
//! each of their calls. The board is the daemon's shared state, and its generation counts its changes. No hook can
//! delay a write.

mod fence;
mod triggers;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use replicator::io::clock;
use serde_json::json;
use twinblk_api::{Code, Status};
use twinblk_host::wait::{Wait, fixed};

use self::fence::Fencer;
use self::triggers::{Call, Observer};
use crate::commands::role::pre_promote::PrePromoteRunner;
use crate::hooks::{DIRECTORY, defect, run};
use crate::monitors::scheduler::Node;
use crate::state::board::Board;
use crate::state::daemon::timing;
use crate::state::fences::Fences;
use crate::state::hook_state::Installed;
use crate::tasks::report::without_scratch;
use twinblk_os::subprocess;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_quorum::controller::Input;

/// Most calls that wait in a queue; further ones are dropped, which is logged. A hundred resources that change hosts at
/// once need two calls each.
const CALLS_MAX: usize = 1024;

/// Longest pause between two looks at the status, and at whether there are any hooks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How far the hook threads have got, for an orderly stop that waits for them.
#[derive(Default)]
struct Progress {
    /// The calls that follow from the board up to this generation are queued.
    seen: AtomicU64,
    /// How many calls about roles wait or run.
    roles: AtomicUsize,
    /// The daemon stops, so the next look at the status is the last.
    is_ending: AtomicBool,
}

/// Holds back the hooks before a restart of the daemon: while it is shut, no hook is started.
#[derive(Default)]
struct Barrier {
    is_shut: Mutex<bool>,
    opens: Condvar,
}

impl Barrier {
    fn set(&self, is_shut: bool) {
        *self.is_shut.lock().unwrap_or_else(PoisonError::into_inner) = is_shut;
        self.opens.notify_all();
    }

    fn pass(&self) {
        let is_shut = self.is_shut.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.opens.wait_while(is_shut, |is_shut| *is_shut));
    }
}

/// Controls the threads that run hooks.
pub(crate) struct HooksThread {
    board: Board,
    progress: Arc<Progress>,
    barrier: Arc<Barrier>,
    /// Closed when the last call has ended.
    ended: Receiver<()>,
}

struct QueuedCall {
    call: Call,
    status: Arc<Status>,
}

/// The queues of calls that wait. Those about roles have their own: the mail server may be a guest that just died,
/// and a hook that waits for it must not delay the move of an address to the new host.
struct Queues {
    progress: Arc<Progress>,
    roles: SyncSender<QueuedCall>,
    others: SyncSender<QueuedCall>,
}

impl Queues {
    /// Queues a call. Returns false if its queue is full.
    fn push(&self, queued: QueuedCall) -> bool {
        let (queue, of_roles) = match queued.call.hook.is_of_roles() {
            true => (&self.roles, 1),
            false => (&self.others, 0),
        };
        self.progress.roles.fetch_add(of_roles, Ordering::AcqRel);
        let is_queued = queue.try_send(queued).is_ok();
        if !is_queued {
            self.progress.roles.fetch_sub(of_roles, Ordering::AcqRel);
        }
        is_queued
    }
}

/// Starts the threads. Call this before this node can become Primary, which may need the consent of `pre-promote`.
pub(crate) fn start(
    node: Arc<Node>,
    fences: Arc<Fences>,
    pre_promote: PrePromoteRunner,
) -> io::Result<HooksThread> {
    let board = node.daemon.board.clone();
    let directory = node.daemon.config_dir().join(DIRECTORY);
    let watcher = HookWatcher {
        node: Arc::clone(&node),
        pre_promote: Arc::new(pre_promote),
        fencer: Arc::new(Fencer { node, fences }),
    };
    watcher.note_installed(Installed::within(&directory));
    let (ending_sender, ended) = mpsc::channel();
    let barrier = Arc::<Barrier>::default();
    let progress = Arc::<Progress>::default();
    let queue = || {
        let (sender, queue) = mpsc::sync_channel(CALLS_MAX);
        let runner = Runner {
            directory: directory.clone(),
            barrier: Arc::clone(&barrier),
        };
        // Dropped when the thread ends, which is what an orderly stop waits for.
        let ending: mpsc::Sender<()> = ending_sender.clone();
        let progress = Arc::clone(&progress);
        let run = move || {
            let _ending = ending;
            for queued in queue {
                runner.run(&queued);
                let of_roles = usize::from(queued.call.hook.is_of_roles());
                let counted = progress.roles.fetch_sub(of_roles, Ordering::AcqRel);
                debug_assert!(counted >= of_roles, "a call is counted before it is queued");
            }
        };
        spawn_named("hooks", STACK_LEN, run)?;
        io::Result::Ok(sender)
    };
    let queues = Queues {
        progress: Arc::clone(&progress),
        roles: queue()?,
        others: queue()?,
    };
    spawn_named("hooks-look", STACK_LEN, move || {
        watcher.watch_status(&queues)
    })?;
    Ok(HooksThread {
        board,
        progress,
        barrier,
        ended,
    })
}

impl HooksThread {
    /// Starts no more hooks, because the daemon is about to start its program again. The next process calls them for
    /// what is still true then. If that start fails, [`Self::stop`] makes the calls that were held back.
    pub(crate) fn hold_back(&self) {
        self.barrier.set(true);
    }

    /// Waits until the hooks for the present roles have run, at most [`fixed::STOP_HOOKS`]. There is time for that:
    /// this node still answers its peer, and no guest depends on a lease that runs out meanwhile.
    pub(crate) fn settle(&self) {
        let newest = self.board.read(|board| board.generation);
        let progress = &self.progress;
        let have_role_hooks_run = || {
            progress.seen.load(Ordering::Acquire) >= newest
                && progress.roles.load(Ordering::Acquire) == 0
        };
        Wait::new(fixed::STOP_HOOKS).until(have_role_hooks_run);
    }

    /// Runs the last hooks, such as `post-demote`, and waits for them. With `with_guests`, guests are waiting for the
    /// daemon to return, so the wait is shorter.
    pub(crate) fn stop(self, with_guests: bool) {
        self.barrier.set(false);
        self.progress.is_ending.store(true, Ordering::Release);
        self.board.announce();
        let timeout = match with_guests {
            true => fixed::EXIT_STEP,
            false => fixed::STOP_HOOKS,
        };
        if Wait::new(timeout).recv(&self.ended).is_timeout() {
            tracing::warn!("hooks are still running; the daemon does not wait for them");
        }
    }
}

/// Follows the status, and starts or queues the hooks that are due.
struct HookWatcher {
    node: Arc<Node>,
    pre_promote: Arc<PrePromoteRunner>,
    fencer: Arc<Fencer>,
}

impl HookWatcher {
    /// The watcher's loop. After each change of the board it asks the veto hooks and queues the due calls, until
    /// [`Progress::is_ending`] is set.
    fn watch_status(&self, queues: &Queues) {
        let (node, ending) = (&self.node, &queues.progress.is_ending);
        let directory = node.daemon.config_dir().join(DIRECTORY);
        let mut observer = None;
        let mut seen = 0;
        // Fence nobody right after the start: a live peer needs up to the failure detection time to be heard.
        let fences_from = clock::now().plus(timing(node.daemon.config().quorum.timing).suspicion);
        loop {
            let last = ending.load(Ordering::Acquire);
            // Only a directory that is certainly absent counts as empty: an unreadable one may hold a hook `fence`.
            let found = std::fs::metadata(&directory).map_err(|error| error.kind());
            if found.map_or_else(
                |kind| kind == io::ErrorKind::NotFound,
                |entry| !entry.is_dir(),
            ) {
                observer = None;
                self.note_installed(Installed::default());
                // Without hooks no call is ever due, so every generation counts as handled.
                queues.progress.seen.store(u64::MAX, Ordering::Release);
            } else {
                self.note_installed(Installed::within(&directory));
                // Read the generation before the status, so that a change in between causes another pass instead of
                // being missed.
                seen = node.daemon.read(|board| board.generation);
                let status = Arc::new(node.reporter.status(None));
                self.pre_promote.ask_pre_promote(&status);
                if clock::now() >= fences_from {
                    self.fencer.start_fence_attempt_if_due(&status);
                }
                // The scratch resource of `twinadm qualify` fails on purpose, and triggers no hooks.
                let status = Arc::unwrap_or_clone(status);
                let status = Arc::new(without_scratch(&node.daemon.board, status));
                let observer = observer.get_or_insert_with(Observer::default);
                for call in observer.update(clock::now(), &status) {
                    let queued = QueuedCall {
                        call,
                        status: Arc::clone(&status),
                    };
                    let name = queued.call.hook.name();
                    if !queues.push(queued) {
                        tracing::error!(
                            "{name}: {CALLS_MAX} calls of hooks are already waiting; it is not called"
                        );
                    }
                }
                queues.progress.seen.store(seen, Ordering::Release);
            }
            if last {
                return;
            }
            let deadline = observer.as_ref().and_then(Observer::next_deadline);
            let wait = deadline.map_or(CHECK_INTERVAL, |at| {
                at.since(clock::now()).min(CHECK_INTERVAL)
            });
            let follows = observer.is_some();
            node.daemon.board.wait_batched(wait, |board| {
                let changed = follows && board.generation != seen;
                (changed || ending.load(Ordering::Acquire)).then_some(())
            });
        }
    }

    /// Tells the controller, which decides on promotions, and the board whether `pre-promote` and `fence` are
    /// installed, if that has changed.
    fn note_installed(&self, installed: Installed) {
        let node = &self.node;
        if node.daemon.read(|board| board.hooks.installed) != installed {
            node.quorum.tell(Input::Asks(installed.pre_promote));
            self.fencer.fences.note_installed(installed);
        }
    }
}

/// Runs the calls of one queue.
struct Runner {
    directory: PathBuf,
    barrier: Arc<Barrier>,
}

impl Runner {
    fn run(&self, queued: &QueuedCall) {
        self.barrier.pass();
        let hook = queued.call.hook;
        let path = self.directory.join(hook.name());
        let about = queued.call.resource.as_deref().unwrap_or("the cluster");
        let outcome = match run::is_there(&path) {
            Ok(false) => return,
            Ok(true) => {
                let (status, call) = (&queued.status, &queued.call);
                let problem = call.problem.as_ref().map_or("", Code::code);
                let variables = [
                    ("TWINBLK_HOOK", hook.name()),
                    ("TWINBLK_NODE", status.node.as_str()),
                    ("TWINBLK_RESOURCE", call.resource.as_deref().unwrap_or("")),
                    ("TWINBLK_PROBLEM", problem),
                ];
                let input = stdin_for(queued);
                run::run(subprocess::command(&path), &variables, &input, fixed::HOOK)
                    .map_err(|why| defect::find(&path).map_or(why.to_string(), run::cannot_run))
            }
            Err(refusal) => Err(refusal.to_string()),
        };
        match outcome {
            Ok(()) => tracing::info!("{about}: hook {} was called", hook.name()),
            Err(why) => tracing::warn!("{about}: hook {}: {why}", path.display()),
        }
    }
}

/// The line for the hook's standard input.
fn stdin_for(queued: &QueuedCall) -> Vec<u8> {
    let (status, call) = (&queued.status, &queued.call);
    let details = json!({ "problem": call.problem.as_ref().map(Code::code) });
    run::stdin_line(call.hook.name(), status, call.resource.as_deref(), &details)
}

#[cfg(test)]
mod tests;
