//! Starts, watches and aborts a libvirt domain's *job*: a live migration or a pull-mode backup. A domain has at most
//! one at a time.
//!
//! In a pull-mode backup, QEMU exports a point-in-time view of the guest's disks on an NBD socket, which the backup
//! reads.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use super::{Domain, Launcher, LibvirtError, Result, Xml, field, reply};
use crate::program::{Program, Running};
use crate::wait::{Timeout, time_left};
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::with_pending_stop;

/// The prefix of the names of twinblk's backup jobs. libvirt has no job names, so the file name of the job's NBD socket
/// serves as one.
pub const BACKUP_PREFIX: &str = "twinblk-";

/// Prints fields whose names no locale changes.
const JOB_INFO: &str = "domjobinfo --rawstats";

/// `VIR_DOMAIN_JOB_NONE` and `VIR_DOMAIN_JOB_OPERATION_BACKUP` of `libvirt-domain.h`.
const JOB_NONE: u32 = 0;
const OPERATION_BACKUP: u32 = 9;

/// How far a migration is; all in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MigrationProgress {
    /// Sent so far. Memory that the guest changes meanwhile is sent again.
    pub sent: u64,
    /// Dirty at present.
    pub remaining: u64,
    /// The guest's memory.
    pub memory: u64,
    /// Bytes sent per second.
    pub rate: Option<u64>,
}

/// A command without a timeout of its own, whose caller watches its progress.
#[derive(Debug)]
pub struct Pending {
    verb: &'static str,
    virsh: Running,
}

impl Pending {
    fn start(verb: &'static str, program: Program) -> Result<Self> {
        let virsh = program.spawn().map_err(LibvirtError::NotRun)?;
        Ok(Self { verb, virsh })
    }

    /// Waits at most `timeout`, and returns whether it has ended.
    pub fn ends_within(&mut self, timeout: Duration) -> bool {
        self.virsh.ends_within(timeout)
    }

    /// Waits for its result, or kills `virsh` after `timeout`.
    pub fn finish(self, timeout: Duration) -> Result<()> {
        reply(self.verb, self.virsh.finish(timeout)).map(drop)
    }
}

impl Domain {
    /// Whether it is being migrated, saved, dumped or backed up.
    pub fn has_job(&self) -> Result<bool> {
        Ok(self.job()?.is_some())
    }

    /// The `virDomainJobOperation` of its current job, if it has one.
    fn job(&self) -> Result<Option<u32>> {
        job_in(&self.query(JOB_INFO, &[])?)
    }

    /// Begins a live migration, after which the guest is paused. `target` holds further arguments of `virsh migrate`:
    /// the URI of the other libvirt, and the administrator's options. QEMU slows a guest down that changes its memory
    /// faster than the link takes it, and gives up if the guest stops for a disk error.
    pub fn begin_migration(&self, target: &[String], launcher: Launcher) -> Result<Pending> {
        let mut words = vec!["--live", "--suspend", "--auto-converge", "--abort-on-error"];
        words.push(self.name());
        words.extend(target.iter().map(String::as_str));
        let has_own_definition = target.iter().any(|word| word.starts_with("--xml"));
        match (!has_own_definition).then(|| self.definition_for_target()) {
            Some(Some(definition)) => {
                words.extend(["--xml", "/dev/stdin"]);
                let program = self.program("migrate", &words, launcher).input(definition);
                Pending::start("migrate", program)
            }
            _ => self.spawn("migrate", &words, launcher),
        }
    }

    /// The definition for the migration's target, if it should differ from the live one. A guest that was moved onto
    /// twinblk while running lacks `error_policy='stop'`, which only a new QEMU can get. With it, a crash of the daemon
    /// pauses the guest instead of failing its I/O.
    ///
    /// `None` also if libvirt does not answer. The guest then migrates unchanged, and the target's daemon gives it a
    /// reconnect delay.
    fn definition_for_target(&self) -> Option<String> {
        let live = self.query("dumpxml --migratable --security-info", &[]);
        with_pending_stop(&live.ok()?, || self.xml(Xml::Next).ok())
    }

    /// The progress of the running migration; `None` if nothing was sent yet.
    pub fn migration_progress(&self) -> Result<Option<MigrationProgress>> {
        Ok(progress_in(&self.query(JOB_INFO, &[])?))
    }

    /// Begins to abort its job.
    pub fn begin_abort(&self, launcher: Launcher) -> Result<Pending> {
        self.spawn("domjobabort", &["--", self.name()], launcher)
    }

    fn spawn(&self, verb: &'static str, words: &[&str], launcher: Launcher) -> Result<Pending> {
        Pending::start(verb, self.program(verb, words, launcher))
    }

    fn program(&self, verb: &str, words: &[&str], launcher: Launcher) -> Program {
        Program::from(self.libvirt.command(launcher, &[verb])).args(words)
    }

    /// Begins the backup that this file describes. `virsh` continues even if this process is killed, and keeps `lock`
    /// open until it ends.
    pub fn begin_backup(&self, xml: &Path, lock: Option<File>) -> Result<()> {
        let words = ["backup-begin", "--domain", self.name(), "--backupxml"];
        let program = (self.libvirt.program(&words).arg(xml))
            .stdin(lock.map_or_else(Stdio::null, Stdio::from))
            .process_group();
        reply("backup-begin", program.run(time_left(Timeout::Storage))).map(drop)
    }

    /// Whether it has a backup job whose name begins with `prefix`.
    pub fn is_backup_running(&self, prefix: &str) -> Result<bool> {
        let xml = match self.query("backup-dumpxml", &[]) {
            Err(LibvirtError::NoDomain { .. }) => return Ok(false),
            Err(LibvirtError::Failed { .. }) if self.has_no_backup() => return Ok(false),
            xml => xml?,
        };
        let document = roxmltree::Document::parse(&xml).or(Err(LibvirtError::Incomplete))?;
        let mut names = document
            .descendants()
            .filter_map(|node| node.attribute("socket")?.rsplit('/').next());
        Ok(names.any(|name| name.starts_with(prefix)))
    }

    /// Whether it is certain that the domain has no backup job.
    fn has_no_backup(&self) -> bool {
        match self.job() {
            Ok(operation) => operation != Some(OPERATION_BACKUP),
            Err(_) => matches!(self.condition(), Ok(Condition::Off)),
        }
    }

    /// Aborts the backup job whose name begins with `prefix`, if there is one. A migration, or another program's
    /// backup, continues.
    pub fn end_backup(&self, prefix: &str) -> Result<()> {
        if self.is_backup_running(prefix)? {
            self.change("domjobabort", &[], Timeout::Disk)?;
        }
        Ok(())
    }
}

/// The `virDomainJobOperation` of the job, if there is one.
fn job_in(info: &str) -> Result<Option<u32>> {
    let kind: u32 = field(info, "Job type:").ok_or(LibvirtError::Incomplete)?;
    Ok((kind != JOB_NONE).then(|| field(info, "operation:").unwrap_or_default()))
}

fn progress_in(info: &str) -> Option<MigrationProgress> {
    Some(MigrationProgress {
        sent: field(info, "memory_processed:").filter(|sent| *sent > 0)?,
        remaining: field(info, "memory_remaining:")?,
        memory: field(info, "memory_total:")?,
        rate: field(info, "memory_bps:"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_read_from_what_virsh_prints() {
        let info = "Job type: 2\n\noperation: 5\nmemory_total: 1000\nmemory_processed: 700\nmemory_remaining: 300\n";
        let read = progress_in(info).unwrap();
        assert_eq!(
            (read.sent, read.remaining, read.memory, read.rate),
            (700, 300, 1000, None)
        );
        let with_rate = progress_in(&format!("{info}memory_bps: 50\n"));
        assert_eq!(with_rate.unwrap().rate, Some(50));
        assert_eq!(progress_in(&info.replace("700", "0")), None);
        assert_eq!(progress_in("Job type: 0\n"), None);
    }

    #[test]
    fn a_job_is_known_by_its_numbers() {
        let job = |info| job_in(info).ok();
        assert_eq!(job("Job type: 0\n\n"), Some(None));
        let backup = "Job type: 2\n\noperation: 9\ntime_elapsed: 31\n";
        assert_eq!(job(backup), Some(Some(OPERATION_BACKUP)));
        assert_eq!(job("Job type: 2\n\n"), Some(Some(0)));
        assert_eq!(job(""), None);
    }
}
