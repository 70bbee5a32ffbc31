//! Caches libvirt's answers about all guests, so that probing an idle guest does not cost a run of `virsh`.
//!
//! One thread starts `virsh event`, which ends when any guest changes, and then asks libvirt about all guests at once.
//!
//! Invariant: a cached answer is returned only while a `virsh event` is still waiting that was started before libvirt
//! was asked. Otherwise there is no answer, and the caller asks libvirt about its guest separately.

use std::collections::BTreeMap;
use std::io;
use std::process::Child;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::poll::PollTimeout;
use nix::sys::signal::Signal;
use replicator::io::clock;
use replicator::io::pidfd::PidFd;

use crate::workloads::backend::Answer;
use twinblk_host::libvirt::Libvirt;
use twinblk_host::wait::Wait;
use twinblk_os::subprocess::tied_command;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::guests::condition::DomainStatus;
use twinblk_policy::guests::{DomainState, PauseReason};

/// Time for `virsh event` to begin to wait, which usually takes some hundredths of a second. In case it took longer,
/// libvirt is asked a second time soon after the first one.
const BEGINS_WITHIN: Duration = Duration::from_secs(1);

/// How often libvirt is asked while nothing changes: it reports no change of a guest's disks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(50);

/// Pause after a wait that ended early. It grows while guests change all the time, or libvirt does not answer.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Answers by the names of domains.
pub(crate) type Answers = BTreeMap<String, Answer>;

/// What is known of all guests.
#[derive(Debug, Default)]
pub(crate) struct Overview {
    state: Mutex<State>,
    stopping: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// Empty if something may have changed.
    answers: Answers,
    /// The `virsh event` that waits.
    events: Option<Arc<PidFd>>,
    stopped: bool,
}

impl Overview {
    /// Starts the thread that asks `libvirt`. `domains` returns the names of the guests.
    pub(crate) fn start(
        libvirt: Libvirt,
        domains: impl Fn() -> Vec<String> + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let overview = Arc::new(Self::default());
        let own = Arc::clone(&overview);
        let run = move || {
            let mut pause = PAUSE;
            while !own.stops_within(pause) {
                let began = clock::now();
                let events =
                    (!domains().is_empty()).then(|| libvirt.await_lifecycle_event(tied_command));
                if let Some(Ok(events)) = events {
                    own.watch(events, || ask_about(&libvirt, &domains()));
                }
                pause = match clock::now().since(began) >= PAUSE_MAX {
                    true => Duration::ZERO,
                    false => PAUSE_MAX.min(pause * 2 + PAUSE),
                };
            }
        };
        spawn_named("guests-events", STACK_LEN, run)?;
        Ok(overview)
    }

    /// Ends the thread and its `virsh event`, without waiting for them.
    pub(crate) fn stop(&self) {
        let mut state = self.lock();
        state.stopped = true;
        if let Some(events) = &state.events {
            events.signal(Signal::SIGKILL).ok();
        }
        drop(state);
        self.stopping.notify_all();
    }

    /// What libvirt has said about a guest, if nothing has changed since.
    pub(crate) fn answer(&self, domain: &str) -> Option<Answer> {
        let state = self.lock();
        // Check `virsh event` here, too: the thread notices its end late while it waits for a slow libvirt.
        let is_still_valid = state
            .events
            .as_ref()
            .is_some_and(|events| !events.has_ended());
        let answer = state.answers.get(domain)?;
        is_still_valid.then(|| answer.clone())
    }

    /// Keeps answers up to date until `events` ends, or `ask` returns none.
    fn watch(&self, mut events: Child, ask: impl Fn() -> Answers) {
        let process = i32::try_from(events.id()).map(PidFd::open);
        if let Ok(Ok(process)) = process {
            let process = Arc::new(process);
            self.lock().events = Some(Arc::clone(&process));
            let ends_within = |time: Duration| {
                let timeout = PollTimeout::try_from(time).unwrap_or(PollTimeout::MAX);
                process.wait(timeout)
            };
            let mut wait = BEGINS_WITHIN;
            while !self.stops_within(Duration::ZERO) && !ends_within(wait) {
                let answers = ask();
                if answers.is_empty() || process.has_ended() {
                    break;
                }
                self.lock().answers = answers;
                wait = REFRESH_INTERVAL.min(wait * 8);
            }
        }
        let mut state = self.lock();
        state.answers.clear();
        state.events = None;
        drop(state);
        events.kill().ok();
        events.wait().ok();
    }

    /// Whether the thread has to end, now or within this time.
    fn stops_within(&self, time: Duration) -> bool {
        Wait::new(time)
            .watch(&self.state, &self.stopping, |state| {
                state.stopped.then_some(())
            })
            .is_known()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Each value is set as a whole, so the state is valid even after a panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Asks libvirt about all `domains` at once. Guests in a transient state are left out, so their callers ask separately.
fn ask_about(libvirt: &Libvirt, domains: &[String]) -> Answers {
    let at = clock::now();
    let statuses = libvirt.statuses(domains).unwrap_or_default().into_iter();
    let answers = statuses.filter_map(|(name, (status, xml))| {
        let answer = Answer {
            at,
            status,
            definition: xml.into(),
        };
        is_stable(status).then_some((name, answer))
    });
    answers.collect()
}

/// Whether a status holds until libvirt's next event.
fn is_stable(status: DomainStatus) -> bool {
    matches!(
        status.state,
        DomainState::Running | DomainState::Off(_) | DomainState::Paused(PauseReason::Other)
    )
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::thread;

    use super::*;
    use twinblk_policy::guests::Ended;

    /// Ends when its input is closed, as `virsh event` does when a guest changes.
    fn events() -> Child {
        let mut cat = Command::new("cat");
        cat.stdin(Stdio::piped()).stdout(Stdio::null());
        cat.spawn().unwrap()
    }

    fn off() -> Answers {
        let answer = Answer {
            at: clock::now(),
            status: DomainState::Off(Ended::Never).into(),
            definition: "<domain/>".into(),
        };
        BTreeMap::from([("web".to_owned(), answer)])
    }

    #[test]
    fn a_pause_without_a_reason_is_not_cached() {
        let codes = [(1, 1), (5, 2), (3, 1), (3, 0)];
        let cached =
            codes.map(|(state, reason)| is_stable(DomainStatus::of_codes(state, reason).unwrap()));
        assert_eq!(cached, [true, true, true, false]);
    }

    #[test]
    fn answers_count_until_a_guest_changes() {
        let overview = Overview::default();
        let mut waits = events();
        let change = waits.stdin.take();
        thread::scope(|scope| {
            let watch = scope.spawn(|| overview.watch(waits, off));
            while overview.answer("web").is_none() {
                assert!(!watch.is_finished(), "there was no answer");
                overview.stops_within(Duration::from_millis(10));
            }
            assert!(overview.answer("mail").is_none());
            drop(change);
            watch.join().unwrap();
        });
        assert!(overview.answer("web").is_none());
    }

    /// Story: a guest stopped with a disk error while libvirt took seconds to answer, and still counted as running.
    #[test]
    fn an_answer_is_void_before_the_thread_notices_the_change() {
        let mut waits = events();
        let process = PidFd::open(i32::try_from(waits.id()).unwrap()).unwrap();
        let overview = Overview::default();
        *overview.lock() = State {
            answers: off(),
            events: Some(Arc::new(process)),
            stopped: false,
        };
        assert!(overview.answer("web").is_some());
        drop(waits.stdin.take());
        waits.wait().unwrap();
        assert!(overview.answer("web").is_none());
    }

    /// Both end the wait at once, and leave no process behind.
    #[test]
    fn a_libvirt_that_hangs_and_a_daemon_that_stops_are_not_waited_for() {
        let hangs = Overview::default();
        hangs.watch(events(), Answers::new);
        assert!(hangs.answer("web").is_none());

        let stops = Overview::default();
        stops.watch(events(), || {
            stops.stop();
            off()
        });
        assert!(stops.answer("web").is_none());
        stops.watch(events(), || unreachable!("it has stopped"));
    }
}
