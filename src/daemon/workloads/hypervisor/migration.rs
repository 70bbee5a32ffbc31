//! One live migration by libvirt: `virsh migrate`, how far it has come, and how it has ended.
//!
//! Invariant: the guest arrives paused. Only the node that serves its volume lets it run.
//!
//! The command that moves a resource begins a [`LiveMigration`] on the source host, and polls it. The migration is
//! *confirmed* once the target has all of the guest and libvirt will never resume it here. libvirt's status file
//! ([`JobRecord`]) shows that sooner than the end of `virsh` does, which shortens the guest's pause.

mod record;
pub(crate) mod sockets;
mod spice;
mod watch;

use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::time::Duration;

use replicator::io::clock;
use twinblk_api::ResyncStatus;
use twinblk_api::text::resync_line;

pub(crate) use self::record::JobRecord;
use self::watch::{Job, Report, Watch};
pub(crate) use self::watch::{Stuck, memory_timeout};
use twinblk_host::libvirt::{BACKUP_PREFIX, Domain, LibvirtError, Pending};
use twinblk_host::qemu_disks::QemuMonitor;
use twinblk_host::wait::{Deadline, Timeout, Wait, detached};
use twinblk_os::subprocess::tied_command;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::guests::{DomainState, Fault, PauseReason};

/// How often libvirt is asked how far it is.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// How soon it is asked again when the guest has just paused, to learn who has paused it before the migration ends.
const QUERY_INTERVAL_PAUSED: Duration = Duration::from_millis(150);

/// Longest pause between two questions on a slow host.
const QUERY_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// How often the [`JobRecord`] is read. Half of this adds to the guest's pause.
const RECORD_INTERVAL: Duration = Duration::from_millis(10);

/// The guest that is to be migrated.
pub(crate) struct SourceGuest {
    pub(crate) domain: Domain,
    pub(crate) pid: i32,
    pub(crate) record: JobRecord,
    pub(crate) memory_bytes: Option<u64>,
}

/// A migration that was begun.
pub(crate) struct LiveMigration {
    domain: Domain,
    /// The running `virsh migrate`.
    call: Pending,
    record: JobRecord,
    /// The record has confirmed it. libvirt removes the record some time before virsh ends.
    is_confirmed: bool,
    reports: Receiver<Report>,
    /// Judges from `reports` whether the migration is stuck.
    watch: Watch,
    /// Ends the thread that asks libvirt when it is dropped.
    _polling: Sender<()>,
}

/// A migration whose target has all of the guest. libvirt is ending the guest's process here, or has done so.
pub(crate) struct Confirmed {
    /// Somebody had paused the guest on purpose, so it is to stay paused on the target.
    pub(crate) is_paused: bool,
    /// The running `virsh migrate`; `None` if it has ended.
    call: Option<Pending>,
}

/// Why the target does not have the guest.
pub(crate) struct Failure {
    pub(crate) fault: Fault,
    /// Somebody has aborted the job, or the guest has stopped for a disk error.
    pub(crate) was_cancelled: bool,
}

impl LiveMigration {
    /// Begins to migrate the guest. `target`: the URI of the other libvirt, and further arguments.
    pub(crate) fn begin(guest: SourceGuest, target: &[String]) -> Result<Self, Fault> {
        let domain = guest.domain;
        // Abort a running backup job: a domain has one job at a time, and a backup can be repeated. If that fails, the
        // migration reports it.
        domain.end_backup(BACKUP_PREFIX).ok();
        let target = &spice::without_consoles(guest.pid, target);
        // Check for an operator's pause just before the start, since a small guest may be migrated before the first
        // report.
        let is_paused = domain.status()?.state == DomainState::Paused(PauseReason::Other);
        let (_polling, reports) = start_polling(domain.clone())?;
        Ok(Self {
            // `tied_command` ends virsh with this thread, since a migration may take hours.
            call: domain.begin_migration(target, tied_command)?,
            domain,
            record: guest.record,
            is_confirmed: false,
            reports,
            watch: Watch::new(clock::now(), guest.memory_bytes, is_paused),
            _polling,
        })
    }

    /// Waits until libvirt has confirmed the migration or virsh has ended, at most `timeout`. Returns whether it has.
    pub(crate) fn ends_within(&mut self, timeout: Duration) -> bool {
        let deadline = Deadline::after(timeout);
        loop {
            let has_ended = self.call.ends_within(RECORD_INTERVAL);
            self.is_confirmed = self.is_confirmed || self.record.is_confirmed();
            if let Ok(report) = self.reports.try_recv() {
                self.watch.note(clock::now(), report);
            }
            let is_over = has_ended || self.is_confirmed;
            if is_over || deadline.is_over() {
                return is_over;
            }
        }
    }

    /// Checks its progress, without waiting.
    ///
    /// # Errors
    /// Why it will never end.
    pub(crate) fn check(&self) -> Result<(), Stuck> {
        self.watch.verdict(clock::now())
    }

    /// How far it is, in the form of a resync's line; `None` before the first byte.
    pub(crate) fn line(&self) -> Option<String> {
        let progress = self.watch.progress()?;
        let done = progress.memory.saturating_sub(progress.remaining);
        let status = ResyncStatus::new(done, progress.memory, progress.rate, None);
        Some(resync_line(&status))
    }

    /// The result of the migration. Call it once [`Self::ends_within`] has returned `true`.
    pub(crate) fn end(self) -> Result<Confirmed, Failure> {
        let domain = self.domain.clone();
        // Without any progress, QEMU may still describe an earlier migration.
        let has_begun = self.watch.progress().is_some();
        self.outcome().map_err(|error| Failure {
            was_cancelled: has_begun && was_cancelled(&domain),
            fault: error.into(),
        })
    }

    /// Gives the migration up. Returns it if it has succeeded in the last moment.
    pub(crate) fn abort(mut self) -> Option<Confirmed> {
        // Do not wait for the abort alone. A job that libvirt has not begun ends with virsh, and the abort of a just
        // confirmed one gets no answer.
        if let Ok(mut aborting) = self.domain.begin_abort(tied_command) {
            let deadline = detached(|| Deadline::after(Timeout::Query));
            while !aborting.ends_within(Duration::ZERO)
                && !self.ends_within(RECORD_INTERVAL)
                && !deadline.is_over()
            {}
            aborting.finish(Duration::ZERO).ok();
        }
        // Limit the wait: virsh may hang on a dead target while the guest is paused.
        self.ends_within(Timeout::Thread.get());
        self.outcome().ok()
    }

    /// Success if the migration is confirmed or virsh has succeeded. A virsh that still runs without a confirmation is
    /// killed.
    fn outcome(self) -> Result<Confirmed, LibvirtError> {
        let call = match self.is_confirmed {
            true => Some(self.call),
            false => self.call.finish(Duration::ZERO).map(|()| None)?,
        };
        let is_paused = self.watch.is_paused();
        Ok(Confirmed { is_paused, call })
    }
}

impl Confirmed {
    /// Waits until libvirt has cleaned up, at most `timeout`. It does so without virsh, too.
    pub(crate) fn finish(self, timeout: Duration) {
        if let Some(call) = self.call {
            call.finish(timeout).ok();
        }
    }
}

/// Whether the guest's last migration was cancelled, rather than failed. QEMU is asked, since virsh prints no error
/// code, and libvirtd translates its messages.
fn was_cancelled(domain: &Domain) -> bool {
    let migration = domain.command("query-migrate").unwrap_or_default();
    matches!(
        migration["status"].as_str(),
        Some("cancelling" | "cancelled")
    )
}

/// Starts a thread that asks libvirt for reports, until the sender is dropped. Libvirt may take seconds to answer, and
/// a guest that has just arrived must not wait for that.
fn start_polling(domain: Domain) -> Result<(Sender<()>, Receiver<Report>), Fault> {
    let (polling, is_wanted) = channel();
    let (sender, reports) = sync_channel(1);
    let ask = move || {
        let (mut pause, mut state) = (QUERY_INTERVAL, None);
        while Wait::new(pause).recv(&is_wanted).is_timeout() {
            let began = clock::now();
            let report = report_on(&domain);
            let has_changed = core::mem::replace(&mut state, report.state) != report.state;
            pause = match report.state {
                Some(DomainState::Paused(PauseReason::Migration)) if has_changed => {
                    QUERY_INTERVAL_PAUSED
                }
                // Each virsh takes processor time from the migration.
                _ => (clock::now().since(began) * 3).clamp(QUERY_INTERVAL, QUERY_INTERVAL_MAX),
            };
            if sender.send(report).is_err() {
                return;
            }
        }
    };
    spawn_named("guest-migration", STACK_LEN, ask)
        .map_err(|error| Fault::Said(error.to_string()))?;
    Ok((polling, reports))
}

/// Asks libvirt for the domain's state and for the job's progress. These are two calls, since libvirt knows the state
/// even while QEMU does not answer.
fn report_on(domain: &Domain) -> Report {
    let state = domain.recorded_status().ok().map(|status| status.state);
    let job = match domain.migration_progress() {
        Ok(progress) => progress.map_or(Job::NothingSent, Job::Sending),
        Err(_) => Job::Unanswered,
    };
    Report { state, job }
}
