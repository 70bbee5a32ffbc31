//! Judges by libvirt's reports whether a migration will end, and whether its guest is meant to stay paused.
//!
//! For example, a network that swallows everything leaves the guest paused for as long as TCP tries. Such a migration
//! is given up, but not one whose libvirt is merely slow to report.

use std::time::Duration;

use replicator::types::Instant;
use twinblk_api::text::{duration, size};

use twinblk_host::libvirt::MigrationProgress as Progress;
use twinblk_host::wait::{Timeout, scaled};
use twinblk_policy::guests::{DomainState, PauseReason};

/// Time to allocate or free a GiB. Without huge pages the kernel needs up to a third of it on an idle host.
const TIME_PER_GIB: Duration = Duration::from_secs(1);

/// Longest time in which nothing is sent, after the first byte. The guest may be paused meanwhile.
const STALL_MAX: Duration = Duration::from_secs(20);

/// Longest time without a report on the progress while the guest may be paused. At least one question has timed out
/// by then.
const SILENCE_MAX: Duration = Duration::from_secs(35);

/// A migration is given up when it has sent this many times the guest's memory. By then QEMU has slowed the guest down
/// as far as it can: it takes a tenth more at every second pass.
const PASSES_MAX: u64 = 30;

/// The longest time that a host may take to allocate or free this much memory.
pub(crate) fn memory_timeout(memory_bytes: Option<u64>) -> Duration {
    let gib = u32::try_from(memory_bytes.unwrap_or(0) >> 30).unwrap_or(u32::MAX);
    scaled(TIME_PER_GIB * gib) + Timeout::Storage
}

/// libvirt's answer about the progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Unanswered,
    NothingSent,
    Sending(Progress),
}

/// One poll of libvirt: the domain's state (`None` without an answer), then the job's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) state: Option<DomainState>,
    pub(super) job: Job,
}

/// Whether somebody has paused the guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pause {
    No,
    /// The guest is paused, but it is unknown by whom: libvirt blames the migration for every pause during it.
    /// `remaining` is the memory that was still to be sent.
    Unexplained {
        remaining: u64,
    },
    Deliberate,
}

/// Why a migration will never end.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stuck {
    #[error("libvirt has sent nothing of it within {}", duration(.0.as_secs()))]
    NotBegun(Duration),
    #[error("nothing was sent for {}", duration(.0.as_secs()))]
    Stalled(Duration),
    #[error("libvirt on this host has not reported the progress for {}", duration(.0.as_secs()))]
    Silent(Duration),
    #[error("it changes its memory faster than the link takes it: {} were sent", size(*.sent))]
    Diverging { sent: u64 },
}

/// What the reports on one migration have shown.
pub(super) struct Watch {
    /// See [`memory_timeout`].
    memory_timeout: Duration,
    last: Option<Progress>,
    /// When the count of sent bytes last grew. This and the next two times start at the beginning of the migration.
    progressed_at: Instant,
    /// When libvirt last reported the progress.
    answered_at: Instant,
    /// When libvirt last reported that the guest runs.
    ran_at: Instant,
    pause: Pause,
}

impl Watch {
    pub(super) fn new(now: Instant, memory_bytes: Option<u64>, is_paused: bool) -> Self {
        Self {
            memory_timeout: memory_timeout(memory_bytes),
            last: None,
            progressed_at: now,
            answered_at: now,
            ran_at: now,
            pause: match is_paused {
                true => Pause::Deliberate,
                false => Pause::No,
            },
        }
    }

    pub(super) fn progress(&self) -> Option<Progress> {
        self.last
    }

    /// Whether somebody has paused the guest, and not only QEMU for the last pages.
    pub(super) fn is_paused(&self) -> bool {
        self.pause == Pause::Deliberate
    }

    /// Takes a new report into account.
    pub(super) fn note(&mut self, now: Instant, report: Report) {
        self.pause = self.pause.after(report);
        if report.state == Some(DomainState::Running) {
            self.ran_at = now;
        }
        if report.job != Job::Unanswered {
            self.answered_at = now;
        }
        if let Job::Sending(progress) = report.job {
            if self.last.is_none_or(|last| last.sent < progress.sent) {
                self.progressed_at = now;
            }
            self.last = Some(progress);
        }
    }

    /// Fails if the migration has not begun, has stalled, cannot converge, or libvirt has been silent for too long.
    pub(super) fn verdict(&self, now: Instant) -> Result<(), Stuck> {
        // Count a stall only up to libvirt's last answer: its silence does not show that nothing was sent.
        let stalled_for = self.answered_at.since(self.progressed_at);
        let silence = now.since(self.answered_at);
        // QEMU answers nothing while it prepares a large memory for dirty logging, which harms no guest that runs.
        let silence_max = match now.since(self.ran_at) < scaled(SILENCE_MAX) || self.is_paused() {
            true => self.memory_timeout,
            false => scaled(SILENCE_MAX),
        };
        match self.last {
            _ if silence >= silence_max => Err(Stuck::Silent(silence)),
            None if stalled_for >= self.memory_timeout => Err(Stuck::NotBegun(stalled_for)),
            Some(_) if stalled_for >= scaled(STALL_MAX) => Err(Stuck::Stalled(stalled_for)),
            Some(last) if last.sent / PASSES_MAX > last.memory => {
                Err(Stuck::Diverging { sent: last.sent })
            }
            None | Some(_) => Ok(()),
        }
    }
}

impl Pause {
    /// The state after `report`. QEMU pauses the guest itself for the last pages, but sends those in one step, during
    /// which it answers nothing. So if a paused guest is seen with two different amounts of memory remaining, somebody
    /// else has paused it.
    fn after(self, report: Report) -> Self {
        let remaining = match report.job {
            Job::Sending(progress) => progress.remaining,
            Job::Unanswered | Job::NothingSent => 0,
        };
        match (report.state, self) {
            (Some(DomainState::Running), _) => Self::No,
            (Some(DomainState::Paused(PauseReason::Other)), _) => Self::Deliberate,
            (Some(DomainState::Paused(PauseReason::Migration)), before) if remaining > 0 => {
                match before {
                    Self::No => Self::Unexplained { remaining },
                    _ if before == (Self::Unexplained { remaining }) => before,
                    _ => Self::Deliberate,
                }
            }
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const START: Instant = Instant(0);
    const RUNS: Option<DomainState> = Some(DomainState::Running);
    const HELD: Option<DomainState> = Some(DomainState::Paused(PauseReason::Migration));

    fn progress(sent: u64, remaining: u64) -> Progress {
        Progress {
            sent,
            remaining,
            memory: 1000,
            rate: None,
        }
    }

    fn report(state: Option<DomainState>, sent: u64, remaining: u64) -> Report {
        let job = Job::Sending(progress(sent, remaining));
        Report { state, job }
    }

    /// Repeats `report` every second. Returns after how many the migration is given up, and why.
    fn given_up(mut watch: Watch, report: Report) -> (u32, Stuck) {
        let mut seconds = 1..10_000;
        let found = seconds.find_map(|seconds| {
            let now = START.plus(SECOND * seconds);
            watch.note(now, report);
            Some((seconds, watch.verdict(now).err()?))
        });
        found.unwrap()
    }

    fn sending() -> Watch {
        let mut watch = Watch::new(START, None, false);
        watch.note(START, report(RUNS, 1, 300));
        watch
    }

    #[test]
    fn the_target_of_a_larger_guest_has_longer_to_allocate_its_memory() {
        let (state, job) = (RUNS, Job::NothingSent);
        for (gib, seconds) in [(0, 120), (512, 632)] {
            let watch = Watch::new(START, Some(gib << 30), false);
            let expected = (seconds, Stuck::NotBegun(SECOND * seconds));
            assert_eq!(given_up(watch, Report { state, job }), expected);
        }
    }

    #[test]
    fn a_slow_migration_goes_on_and_one_that_stands_still_is_given_up() {
        let (mut watch, mut now) = (sending(), START);
        for bytes in 2..1000 {
            watch.note(now, report(RUNS, bytes, 300));
            now = now.plus(STALL_MAX - SECOND);
            watch.note(now, report(RUNS, bytes, 300));
            assert_eq!(watch.verdict(now), Ok(()));
        }
        let expected = (20, Stuck::Stalled(STALL_MAX));
        assert_eq!(given_up(sending(), report(HELD, 1, 300)), expected);
    }

    #[test]
    fn a_libvirt_that_does_not_report_is_no_stall_and_is_borne_longer_while_the_guest_runs() {
        let job = Job::Unanswered;
        for (state, seconds) in [(None, 35), (HELD, 35), (RUNS, 120)] {
            let expected = (seconds, Stuck::Silent(SECOND * seconds));
            assert_eq!(given_up(sending(), Report { state, job }), expected);
        }
    }

    #[test]
    fn a_guest_that_outruns_the_link_is_given_up() {
        let mut watch = sending();
        watch.note(START, report(RUNS, 1000 * PASSES_MAX, 300));
        assert_eq!(watch.verdict(START), Ok(()));
        watch.note(START, report(RUNS, 1000 * (PASSES_MAX + 1), 300));
        assert!(watch.verdict(START).is_err());
    }

    #[test]
    fn a_pause_by_somebody_is_told_from_that_for_the_last_pages() {
        let by_hand = Some(DomainState::Paused(PauseReason::Other));
        let cases: [(bool, &[_], bool); 7] = [
            (
                false,
                &[(RUNS, 600), (HELD, 40), (HELD, 40), (HELD, 0)],
                false,
            ),
            (false, &[(RUNS, 600), (HELD, 0), (None, 0)], false),
            (
                false,
                &[(RUNS, 600), (HELD, 500), (HELD, 400), (HELD, 0)],
                true,
            ),
            (false, &[(by_hand, 600)], true),
            (
                false,
                &[(HELD, 500), (HELD, 400), (RUNS, 300), (HELD, 40)],
                false,
            ),
            (true, &[(HELD, 0), (None, 0)], true),
            (true, &[(RUNS, 600), (HELD, 0)], false),
        ];
        for (was_paused, reports, is_paused) in cases {
            let mut watch = Watch::new(START, None, was_paused);
            for (state, remaining) in reports {
                watch.note(START, report(*state, 1, *remaining));
            }
            assert_eq!(watch.is_paused(), is_paused, "{was_paused}, {reports:?}");
        }
    }
}
