//! Records which guests twinblk has paused, so that this daemon process or the next one resumes them.
//!
//! A guest is paused if it would get I/O errors or timeouts while the daemon restarts, or while its I/O is held. Each
//! pause is a file in the run directory, named by the guest's process id. A `flock` on the directory keeps guests from
//! being resumed while others are being paused.
//!
//! Pauses are not stored with the tasks, the durable records of long commands: a pause ends with its host, and must be
//! possible when the state directory is full or hangs, and beside a daemon of an older version.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::workloads::hypervisor::running_guest::Control;
use twinblk_host::files::create_dirs;
use twinblk_host::wait::Wait;
use twinblk_os::process_stat::ProcessStat;
use twinblk_os::state_file::{Format, Kind, StateFile};
use twinblk_policy::guests::Fault;

/// The record of one paused guest, whose disks have to be connected before it runs again. After an upgrade the next
/// version of the daemon reads it, so its format must stay compatible.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pause {
    pub(crate) pid: i32,
    /// The start time of the process, since ids are reused.
    start: u64,
    pub(crate) name: String,
    pub(crate) control: Control,
    pub(crate) resources: Vec<String>,
    /// Whether twinblk has paused it. Otherwise it was paused or asleep already, and is not resumed.
    pub(crate) was_running: bool,
}

impl Pause {
    pub(crate) fn new(
        pid: i32,
        name: String,
        control: Control,
        resources: Vec<String>,
        was_running: bool,
    ) -> io::Result<Self> {
        let start = ProcessStat::of(pid)?.start;
        Ok(Self {
            pid,
            start,
            name,
            control,
            resources,
            was_running,
        })
    }
}

/// The directory with a file for each [`Pause`].
pub(crate) struct Pauses(PathBuf);

impl Pauses {
    pub(crate) fn of(run_dir: &Path) -> Self {
        Self(run_dir.join("paused"))
    }

    /// The pauses whose guests still exist. The files of the others are removed.
    pub(crate) fn all(&self) -> Vec<Pause> {
        let files = fs::read_dir(&self.0).into_iter().flatten().flatten();
        files
            .filter_map(|file| self.get(file.file_name().to_str()?.parse().ok()?).ok()?)
            .collect()
    }

    fn get(&self, pid: i32) -> io::Result<Option<Pause>> {
        let Some(pause) = self.file(pid).read()? else {
            return Ok(None);
        };
        let has_ended = match ProcessStat::of(pid) {
            Ok(stat) => stat.start != pause.start || stat.is_ending,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if has_ended {
            self.file(pid).remove().ok();
        }
        Ok((!has_ended).then_some(pause))
    }

    /// Records a pause. A guest that is still paused from an earlier restart keeps its earlier record, which says that
    /// it was running and has to be resumed.
    pub(crate) fn add(&self, pause: &Pause) -> io::Result<()> {
        if !pause.was_running && self.get(pause.pid)?.is_some() {
            return Ok(());
        }
        self.file(pause.pid).write(pause)
    }

    /// Waits for resumes that are under way, and prevents others until the file is closed.
    pub(crate) fn lock_to_pause(&self, wait: Wait<'_>) -> io::Result<File> {
        self.create()?;
        let lock = File::open(&self.0)?;
        let take = || flock(&lock, FlockOperation::NonBlockingLockExclusive);
        wait.retry(|errno| *errno == Errno::WOULDBLOCK, take)?;
        Ok(lock)
    }

    /// Ends the pause of a process, unless guests are being paused, or `may_run` says no. Returns whether it has ended.
    pub(crate) fn end(&self, pid: i32, may_run: impl FnOnce() -> bool) -> Result<bool, Fault> {
        let lock = File::open(&self.0)
            .ok()
            .filter(|lock| flock(lock, FlockOperation::NonBlockingLockShared).is_ok());
        if lock.is_none() || !may_run() {
            return Ok(false);
        }
        let Ok(Some(pause)) = self.get(pid) else {
            return Ok(false);
        };
        if pause.was_running {
            pause.control.resume()?;
        }
        Ok(self.file(pid).remove().is_ok())
    }

    /// Keeps the guests of `resource` paused until the returned file is closed. A Secondary uses this for guests whose
    /// I/O it forwards to the Primary, while that Primary restarts or moves.
    pub(crate) fn hold(&self, resource: &str) -> io::Result<File> {
        self.create()?;
        let hold = File::create(self.hold_file(resource))?;
        flock(&hold, FlockOperation::LockShared)?;
        Ok(hold)
    }

    /// Whether a file from [`Self::hold`] is still open, so that the guests of `resource` must stay paused.
    pub(crate) fn is_held(&self, resource: &str) -> bool {
        match File::open(self.hold_file(resource)) {
            Ok(hold) => flock(&hold, FlockOperation::NonBlockingLockExclusive).is_err(),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }

    fn create(&self) -> io::Result<()> {
        // Other users could hold the locks.
        create_dirs(&self.0, 0o700)
    }

    fn hold_file(&self, resource: &str) -> PathBuf {
        self.0.join(format!("{resource}.hold"))
    }

    fn file(&self, pid: i32) -> StateFile<Pause> {
        Kind::volatile(Format::JSON).at(&self.0, &pid.to_string())
    }
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_resource_is_held_until_its_last_interruption_is_over() {
        let dir = TestDir::new("holds");
        let pauses = Pauses::of(&dir);
        for hold in ["web"; 2].map(|resource| pauses.hold(resource).unwrap()) {
            assert!(pauses.is_held("web") && !pauses.is_held("mail"));
            flock(&hold, FlockOperation::Unlock).unwrap();
        }
        assert!(!pauses.is_held("web"));
    }

    #[test]
    fn a_pause_is_kept_until_its_guest_is_resumed_or_gone() {
        let dir = TestDir::new("pauses");
        let (pauses, pid) = (Pauses::of(&dir), std::process::id().cast_signed());
        let pause = |was_running| {
            Pause::new(
                pid,
                "web".to_owned(),
                Control::Qmp(dir.join("none")),
                Vec::new(),
                was_running,
            )
            .unwrap()
        };
        let lock = pauses
            .lock_to_pause(Wait::new(std::time::Duration::ZERO))
            .unwrap();
        pauses.add(&pause(true)).unwrap();
        // A second restart finds the guest paused.
        pauses.add(&pause(false)).unwrap();
        assert_eq!(pauses.end(pid, || true), Ok(false));
        flock(&lock, FlockOperation::Unlock).unwrap();
        assert_eq!(pauses.end(pid, || false), Ok(false));
        assert!(pauses.end(pid, || true).is_err(), "it has no monitor");
        assert!(pauses.all()[0].was_running);

        pauses
            .add(&Pause {
                start: 0,
                ..pause(true)
            })
            .unwrap();
        assert!(pauses.all().is_empty());
        pauses.add(&pause(false)).unwrap();
        assert_eq!(pauses.end(pid, || true), Ok(true));
        assert!(pauses.all().is_empty());
    }
}
