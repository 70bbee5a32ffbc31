//! Begins and ends the pull-mode backup job of a domain. A job is known by the name of its socket.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use super::{Libvirt, LibvirtError, reply};

/// Begins the names of twinblk's jobs.
pub const BACKUP_PREFIX: &str = "twinblk-";

/// libvirt waits 30 s for another job of the domain.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(120);

impl Libvirt {
    /// Whether the domain is being migrated, saved, dumped or backed up.
    pub fn has_job(&self, domain: &str) -> Result<bool, LibvirtError> {
        let info = self.ask(&["domjobinfo"], &[domain])?;
        Ok(info
            .lines()
            .any(|it| it.starts_with("Job type:") && !it.contains("None")))
    }

    /// Begins the job that this file describes. This goes on if the program is killed, and keeps `lock` open meanwhile.
    pub fn begin_backup(
        &self,
        domain: &str,
        xml: &Path,
        lock: Option<File>,
    ) -> Result<(), LibvirtError> {
        let program = self
            .program(&["backup-begin", "--domain", domain, "--backupxml"])
            .arg(xml);
        let program = program
            .stdin(lock.map_or_else(Stdio::null, Stdio::from))
            .process_group();
        reply("backup-begin", program.run(BEGIN_TIMEOUT)).map(drop)
    }

    /// Whether the domain has a job whose name begins with `prefix`.
    pub fn is_backup_running(&self, domain: &str, prefix: &str) -> Result<bool, LibvirtError> {
        let xml = match self.ask(&["backup-dumpxml"], &[domain]) {
            Err(LibvirtError::NoDomain { .. }) => return Ok(false),
            Err(LibvirtError::Failed { message, .. })
                if message.contains("no domain backup job") =>
            {
                return Ok(false);
            }
            xml => xml?,
        };
        let document = roxmltree::Document::parse(&xml).map_err(|_| LibvirtError::Incomplete)?;
        let mut names = document
            .descendants()
            .filter_map(|it| it.attribute("socket")?.rsplit('/').next());
        Ok(names.any(|it| it.starts_with(prefix)))
    }

    /// Ends that job, if there is one. A migration, or the backup of another program, goes on.
    pub fn end_backup(&self, domain: &str, prefix: &str) -> Result<(), LibvirtError> {
        if self.is_backup_running(domain, prefix)? {
            self.ask(&["domjobabort"], &[domain])?;
        }
        Ok(())
    }
}
