//! One live migration by libvirt: `virsh migrate`, how far it has come, and whether it will ever end.
//!
//! Invariant: the guest arrives paused. Only the node that serves its volume lets it run.

pub(crate) mod sockets;

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TrySendError, channel, sync_channel};
use std::time::Duration;

use replicator::admin::ResyncStatus;
use replicator::admin::text::{duration, resync_line, size};
use replicator::io::clock;
use replicator::types::Instant;

use super::virsh::{ANSWER_PATIENCE, Virsh};
use crate::daemon::os::subprocess::tied_command;
use crate::daemon::os::threads::{STACK_LEN, spawn_named};
use twinblk_control::guests::Fault;
use twinblk_host::libvirt::virsh_command;
use twinblk_host::libvirt::{Libvirt, LibvirtError, reply};
use twinblk_host::program::{Program, Running};

/// Options of every migration. With the last two, QEMU slows a guest down that changes its memory faster than the link
/// takes it, and gives up if the guest stops for a disk error.
const OPTIONS: [&str; 4] = ["--live", "--suspend", "--auto-converge", "--abort-on-error"];

/// How often libvirt is asked how far it is.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Longest pause between two questions on a slow host; well below [`STALL_MAX`].
const ASK_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Time until the first byte must have left: the target may have to allocate all of the guest's memory first.
const BEGIN_PATIENCE: Duration = Duration::from_secs(120);

/// Longest time in which nothing is sent after that. The guest may be paused meanwhile.
const STALL_MAX: Duration = Duration::from_secs(20);

/// A migration is given up when it has sent this many times the guest's memory. By then QEMU has slowed the guest down
/// as far as it can: it takes a tenth more at every second pass.
const PASSES_MAX: u64 = 30;

/// Time for virsh to end when the migration was aborted. It may wait for a dead host, while the guest is paused.
const ABORT_PATIENCE: Duration = Duration::from_secs(5);

/// A migration that was begun.
pub(crate) struct LiveMigration {
    virsh: Virsh,
    call: Running,
    news: Receiver<Progress>,
    watch: Watch,
    /// Ends the thread that asks libvirt when it is dropped.
    _asking: Sender<()>,
}

/// How far a migration is; all in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Progress {
    /// Sent so far. Memory that the guest changes meanwhile is sent again.
    sent: u64,
    remaining: u64,
    memory: u64,
    /// In a second.
    rate: Option<u64>,
}

/// Judges by its progress whether a migration will end.
struct Watch {
    last: Option<Progress>,
    /// When more was last found to have been sent, or when the migration began.
    moved_at: Instant,
}

impl LiveMigration {
    /// Begins to migrate `domain` from the libvirt at `uri`. `target`: the URI of the other libvirt, and further
    /// arguments.
    pub(crate) fn begin(uri: &str, domain: &str, target: &[String]) -> Result<Self, Fault> {
        let virsh = Virsh {
            domain: domain.to_owned(),
            ..Virsh::of_host(uri)
        };
        // A domain has one job at a time, and a backup can be repeated. If it stays, the migration reports that.
        Libvirt::new(uri)
            .end_backup(domain, twinblk_host::libvirt::BACKUP_PREFIX)
            .ok();
        let (_asking, news) = keep_asking(virsh.clone())?;
        let words = ["migrate"].into_iter().chain(OPTIONS).chain([domain]);
        let words: Vec<&str> = words.chain(target.iter().map(String::as_str)).collect();
        // It may take hours, and must not outlive this thread.
        let migrate = Program::from(virsh_command(&Libvirt::new(uri), tied_command, &words));
        Ok(Self {
            call: migrate.spawn().map_err(LibvirtError::NotRun)?,
            virsh,
            news,
            watch: Watch::new(clock::now()),
            _asking,
        })
    }

    /// Waits until virsh has ended, at most `patience`. Returns whether it has.
    pub(crate) fn ends_within(&mut self, patience: Duration) -> bool {
        self.call.ends_within(patience)
    }

    /// Checks its progress, without waiting.
    ///
    /// # Errors
    /// Why it will never end.
    pub(crate) fn check(&mut self) -> Result<(), Stuck> {
        let now = clock::now();
        if let Ok(progress) = self.news.try_recv() {
            self.watch.note(now, progress);
        }
        self.watch.verdict(now)
    }

    /// How far it is, in the form of a resync's line; `None` before the first byte.
    pub(crate) fn line(&self) -> Option<String> {
        let Progress {
            remaining,
            memory,
            rate,
            ..
        } = self.watch.last?;
        let done = memory.saturating_sub(remaining);
        Some(resync_line(&ResyncStatus::new(done, memory, rate, None)))
    }

    /// How it has ended. Success means that the target has all of the guest, and that the guest has ended here.
    pub(crate) fn end(self) -> Result<(), Fault> {
        reply("migrate", self.call.finish(Duration::ZERO))?;
        Ok(())
    }

    /// Like [`Self::end`], but gives the migration up first. It may still have succeeded in the last moment.
    pub(crate) fn abort(self) -> Result<(), Fault> {
        // If libvirt has not begun it yet, it ends with virsh.
        let words = ["domjobabort", &self.virsh.domain];
        self.virsh.run(&words, ANSWER_PATIENCE).ok();
        reply("migrate", self.call.finish(ABORT_PATIENCE))?;
        Ok(())
    }
}

/// Why a migration will never end.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stuck {
    #[error("libvirt has sent nothing of it within {}", duration(.0.as_secs()))]
    NotBegun(Duration),
    #[error("nothing was sent for {}", duration(.0.as_secs()))]
    Stalled(Duration),
    #[error("it changes its memory faster than the link takes it: {} were sent", size(*.sent))]
    Diverging { sent: u64 },
}

/// Starts a thread that asks libvirt for the progress, until the sender is dropped. Libvirt may take seconds to answer,
/// and a guest that has just arrived must not wait for that.
fn keep_asking(virsh: Virsh) -> Result<(Sender<()>, Receiver<Progress>), Fault> {
    let (asking, is_wanted) = channel();
    let (tell, news) = sync_channel(1);
    let ask = move || {
        let mut pause = ASK_EVERY;
        while is_wanted.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let began = clock::now();
            let said = virsh.run(
                &["domjobinfo", &virsh.domain, "--rawstats"],
                ANSWER_PATIENCE,
            );
            // Each virsh takes processor time from the migration.
            pause = (clock::now().since(began) * 3).clamp(ASK_EVERY, ASK_PAUSE_MAX);
            let progress = said.ok().and_then(|said| Progress::parse(&said));
            if let Some(Err(TrySendError::Disconnected(_))) = progress.map(|it| tell.try_send(it)) {
                return;
            }
        }
    };
    spawn_named("guest-migration", STACK_LEN, ask).map_err(|it| Fault::Said(it.to_string()))?;
    Ok((asking, news))
}

impl Progress {
    /// Parses the output of `domjobinfo --rawstats`; `None` if nothing was sent yet.
    fn parse(said: &str) -> Option<Self> {
        let number = |name: &str| {
            let mut fields = said.lines().filter_map(|line| line.split_once(':'));
            let (_, value) = fields.find(|(field, _)| *field == name)?;
            value.trim().parse::<u64>().ok()
        };
        Some(Self {
            sent: number("memory_processed").filter(|sent| *sent > 0)?,
            remaining: number("memory_remaining")?,
            memory: number("memory_total")?,
            rate: number("memory_bps"),
        })
    }
}

impl Watch {
    fn new(now: Instant) -> Self {
        Self {
            last: None,
            moved_at: now,
        }
    }

    fn note(&mut self, now: Instant, progress: Progress) {
        if self.last.is_none_or(|last| last.sent < progress.sent) {
            self.moved_at = now;
        }
        self.last = Some(progress);
    }

    fn verdict(&self, now: Instant) -> Result<(), Stuck> {
        let still = now.since(self.moved_at);
        match self.last {
            None if still >= BEGIN_PATIENCE => Err(Stuck::NotBegun(still)),
            Some(_) if still >= STALL_MAX => Err(Stuck::Stalled(still)),
            Some(last) if last.sent / PASSES_MAX > last.memory => {
                Err(Stuck::Diverging { sent: last.sent })
            }
            None | Some(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn sent(sent: u64) -> Progress {
        Progress {
            sent,
            remaining: 300,
            memory: 1000,
            rate: None,
        }
    }

    #[test]
    fn progress_is_read_from_what_virsh_prints() {
        let said = "Job type: 2\n\noperation: 5\ntime_elapsed: 1204\ndata_total: 1000\nmemory_total: 1000\n\
                    memory_processed: 700\nmemory_remaining: 300\n";
        assert_eq!(Progress::parse(said), Some(sent(700)));
        let with_rate = Progress::parse(&format!("{said}memory_bps: 50\n"));
        assert_eq!(with_rate.unwrap().rate, Some(50));
        assert_eq!(Progress::parse(&said.replace("700", "0")), None);
        assert_eq!(Progress::parse("Job type: 0\n"), None);
    }

    #[test]
    fn a_slow_migration_goes_on_and_one_that_stands_still_is_given_up() {
        let mut now = Instant(0);
        let mut watch = Watch::new(now);
        now = now.plus(BEGIN_PATIENCE - SECOND);
        assert_eq!(watch.verdict(now), Ok(()));
        assert!(watch.verdict(now.plus(SECOND)).is_err());
        for bytes in 1..1000 {
            watch.note(now, sent(bytes));
            now = now.plus(STALL_MAX - SECOND);
            watch.note(now, sent(bytes));
            assert_eq!(watch.verdict(now), Ok(()));
        }
        assert!(watch.verdict(now.plus(SECOND)).is_err());
    }

    #[test]
    fn a_guest_that_outruns_the_link_is_given_up() {
        let now = Instant(0);
        let mut watch = Watch::new(now);
        watch.note(now, sent(1000 * PASSES_MAX));
        assert_eq!(watch.verdict(now), Ok(()));
        watch.note(now, sent(1000 * (PASSES_MAX + 1)));
        assert!(watch.verdict(now).is_err());
    }
}
