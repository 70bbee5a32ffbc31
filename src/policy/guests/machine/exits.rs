//! Finds out how each process of a guest (a virtual machine, or a service) has ended, and reports that once.
//!
//! The kernel says only that a process is gone. If twinblk has killed it, or was waiting for its shutdown, that is the
//! cause. Otherwise the hypervisor knows, though perhaps only seconds later. A guest may also end while the daemon is
//! being upgraded, so the process is part of the state that survives a restart ([`ExitMemo`]).
//!
//! An exit that nobody asked for stays *unacknowledged* until the guest runs again, an operator stops it, or the peer
//! serves its disks. Whether the guest is restarted is decided in `downtime.rs`.

use replicator::types::Instant;
use serde::{Deserialize, Serialize};

use super::downtime::EXIT_REASON_TIMEOUT;
use crate::guests::exit::{Exit, Kill};
use crate::guests::facts::{DomainState, Ended, Fault, ProcessId};

/// Limit of the queue of exits to report. The daemon empties it after each input, which adds two at most.
const UNREPORTED_MAX: usize = 8;

/// What the state machine knows about the process of a guest that belongs to this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Alive {
    pub(super) id: ProcessId,
    /// It runs, or is about to: it is not merely a paused QEMU that a tool has started to copy disks.
    pub(super) is_started: bool,
    pub(super) runs: bool,
    pub(super) has_panicked: bool,
    /// The hypervisor has reset it after a panic, and says so until the guest is next paused.
    pub(super) was_reset: Option<bool>,
    /// The cause to assume if the process ends now: a command's shutdown request (`Requested`), one whose command has
    /// stopped waiting (`Late`), or a migration. `None` if no exit is expected.
    pub(super) expected: Option<Exit>,
}

/// The process whose exit is not known yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Watched {
    pid: i32,
    /// The start time of the process, which tells it from a later one with the same pid.
    start: u64,
    was_started: bool,
    expected: Option<Exit>,
    /// A kernel panic of the guest was already reported, and the hypervisor still shows it. It is not reported again.
    has_known_panic: bool,
}

impl Watched {
    fn id(self) -> ProcessId {
        let Self { pid, start, .. } = self;
        ProcessId { pid, start }
    }
}

/// What is known about the exits of a guest. It survives a restart of the daemon, but not a reboot of the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitMemo {
    watched: Option<Watched>,
    /// How the newest process has ended. If `watched` is set, too, the process still exists, but has panicked or is
    /// being killed.
    last: Option<Exit>,
    /// The last unexpected exit, until the guest runs again, an operator stops it, or the peer serves its disks.
    unacknowledged: Option<Exit>,
}

/// The exits of one guest.
#[derive(Clone, Debug, Default)]
pub(super) struct Exits {
    memo: ExitMemo,
    /// When the watched process was first missed.
    gone_since: Option<Instant>,
    unreported: Vec<Exit>,
}

impl Exits {
    pub(super) fn recall(&mut self, memo: ExitMemo) {
        self.memo = memo;
    }

    pub(super) fn memo(&self) -> ExitMemo {
        self.memo
    }

    /// Updates the record from a process that exists. A new process ends the watch of its predecessor. A kernel panic
    /// of the guest is reported once.
    pub(super) fn note_alive(&mut self, alive: Alive) {
        let before = self.memo.watched.filter(|watched| watched.id() == alive.id);
        if before.is_none() {
            self.end_watch(self.presumed_exit());
            self.memo.last = None;
        }
        // Keep expecting `Migrated` while the source process frees its memory, which may outlast the move command.
        let migrated = before.and_then(|watched| watched.expected);
        let migrated = migrated.filter(|exit| *exit == Exit::Migrated && !alive.runs);
        let had_known_panic = before.is_some_and(|watched| watched.has_known_panic);
        self.memo.watched = Some(Watched {
            pid: alive.id.pid,
            start: alive.id.start,
            was_started: alive.is_started || before.is_some_and(|watched| watched.was_started),
            expected: alive.expected.or(migrated),
            has_known_panic: alive.has_panicked || alive.was_reset.unwrap_or(had_known_panic),
        });
        // A reset takes less time than a probe, so the panic itself is seldom seen.
        if alive.was_reset == Some(true) && !had_known_panic {
            self.report(Exit::Panicked);
        }
        match self.memo.last {
            None if alive.has_panicked => self.record(Exit::Panicked),
            None if alive.is_started => self.acknowledge(),
            // The hypervisor has reset it.
            Some(Exit::Panicked) if alive.runs => self.memo.last = None,
            _ => {}
        }
    }

    /// Notes an order to end the watched process by force. Only the first one counts.
    pub(super) fn note_kill(&mut self, kill: Kill) {
        if !matches!(self.memo.last, Some(Exit::Killed(_) | Exit::Migrated)) {
            self.record(Exit::Killed(kill));
        }
    }

    /// Notes that the watched process is exiting because its guest has migrated. It may outlast its lease.
    pub(super) fn note_departed(&mut self) {
        self.record(Exit::Migrated);
    }

    /// Notes that the process has survived an order to end it, which is not repeated.
    pub(super) fn withdraw_kill(&mut self) {
        self.memo
            .last
            .take_if(|exit| matches!(exit, Exit::Killed(_)));
    }

    /// Reports the kill of a process that never was this node's guest.
    pub(super) fn note_other_kill(&mut self, kill: Kill) {
        self.report(Exit::Killed(kill));
    }

    /// Notes that the guest has no process. `kill` is set if its guardian, the process that kills it once this node's
    /// lease has expired, has ended it or must have.
    pub(super) fn note_gone(&mut self, now: Instant, kill: Option<Kill>) {
        let Some(watched) = self.memo.watched else {
            return;
        };
        self.gone_since.get_or_insert(now);
        if let Some(kill) = kill {
            self.note_kill(kill);
        }
        // The cause is known without the hypervisor: a recorded kill or panic, or else the pending stop request.
        if self.memo.last.is_some() || watched.expected == Some(Exit::Requested) {
            self.end_watch(Some(Exit::Requested));
        }
    }

    /// Determines the cause of an exit from the hypervisor's report. The watch continues if the hypervisor has not
    /// noticed the exit yet, or is silent for less than [`EXIT_REASON_TIMEOUT`].
    pub(super) fn explain(&mut self, now: Instant, domain: &Result<DomainState, Fault>) {
        let (Some(watched), Some(since)) = (self.memo.watched, self.gone_since) else {
            return;
        };
        let exit = match domain {
            Ok(DomainState::Off(how)) => match how {
                // `ByHand` is a clean shutdown, `ByOthers` a destroy or save, and `Never` means that the hypervisor
                // knows of no run. Destroying a tool's paused QEMU is no exit of the guest.
                Ended::ByHand if watched.expected == Some(Exit::Late) => Some(Exit::Late),
                Ended::ByHand => Some(Exit::Shutdown),
                Ended::ByOthers => watched.was_started.then_some(Exit::Destroyed),
                Ended::Migrated => Some(Exit::Migrated),
                Ended::Crashed => Some(Exit::Crashed),
                Ended::Never => self.presumed_exit(),
            },
            Err(_) if now.since(since) >= EXIT_REASON_TIMEOUT => self.presumed_exit(),
            Ok(_) | Err(_) => return,
        };
        self.end_watch(exit);
    }

    /// Notes that the process was a start that failed, which is reported as such.
    pub(super) fn note_failed_start(&mut self) {
        self.end_watch(None);
    }

    /// How the watched process has ended if the hypervisor does not say.
    fn presumed_exit(&self) -> Option<Exit> {
        let watched = self.memo.watched.filter(|watched| watched.was_started)?;
        Some(watched.expected.unwrap_or(Exit::Unknown))
    }

    fn expected(&self) -> Option<Exit> {
        self.memo.watched?.expected
    }

    /// Ends the watch. `exit` counts unless a panic or a kill has been recorded.
    fn end_watch(&mut self, exit: Option<Exit>) {
        if let (Some(_), None, Some(exit)) = (self.memo.watched, self.memo.last, exit) {
            self.record(exit);
        }
        (self.memo.watched, self.gone_since) = (None, None);
    }

    /// Stores `exit` as the newest one, and queues it for reporting. An unexpected exit becomes unacknowledged, unless
    /// a stop was requested anyway.
    fn record(&mut self, exit: Exit) {
        self.memo.last = Some(exit);
        if self.expected() == Some(Exit::Requested) {
            self.acknowledge();
        } else if exit.is_unexpected() {
            self.memo.unacknowledged = Some(exit);
        }
        self.report(exit);
    }

    /// Queues `exit` for the daemon, unless it is routine: a requested shutdown or a migration.
    fn report(&mut self, exit: Exit) {
        if !exit.is_routine() && self.unreported.len() < UNREPORTED_MAX {
            self.unreported.push(exit);
        }
    }

    pub(super) fn acknowledge(&mut self) {
        self.memo.unacknowledged = None;
    }

    pub(super) fn unacknowledged(&self) -> Option<Exit> {
        self.memo.unacknowledged
    }

    pub(super) fn last(&self) -> Option<Exit> {
        self.memo.last
    }

    /// The process whose exit has no cause yet. It may still exist.
    pub(super) fn watched(&self) -> Option<ProcessId> {
        self.memo.watched.map(Watched::id)
    }

    pub(super) fn gone_since(&self) -> Option<Instant> {
        self.gone_since
    }

    pub(super) fn take_unreported(&mut self) -> Vec<Exit> {
        core::mem::take(&mut self.unreported)
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.gone_since.is_none() || self.memo.watched.is_some());
        assert!(self.memo.unacknowledged.is_none_or(Exit::is_unexpected));
    }
}
