//! Lets the daemon tell a `twinadm` process that hangs from one that is waiting on purpose.
//!
//! A *task* is a long command of which the daemon keeps a record; its process holds a lock file. The daemon reports a
//! task as stalled if it makes no progress. So the process writes signs of life into the lock files of its tasks: a
//! file's mtime is a heartbeat, and its text says what the process waits for, such as an answer at its terminal. Unlike
//! a request on the control socket, that works while the daemon restarts.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens};
use twinblk_host::guarded::Guarded;

static LOCK_FILES: Guarded<Vec<PathBuf>> = Guarded::new(Vec::new());

pub(crate) fn register(lock_file: &Path) {
    LOCK_FILES.lock().push(lock_file.to_owned());
}

pub(crate) fn unregister(lock_file: &Path) {
    LOCK_FILES.lock().retain(|path| path != lock_file);
}

/// Notes a sign of life, such as a progress line of a daemon that works for this process.
pub(crate) fn heartbeat() {
    let now = Timespec {
        tv_sec: 0,
        tv_nsec: UTIME_NOW,
    };
    let times = Timestamps {
        last_access: now,
        last_modification: now,
    };
    change(|file| Ok(futimens(&file, &times)?));
}

/// While this lives, the process waits on purpose, for any time.
#[must_use]
pub(crate) struct Waiting(());

impl Waiting {
    /// `what` completes "waiting for".
    pub(crate) fn begin(what: &str) -> Self {
        change(|mut file| file.write_all(what.as_bytes()));
        Self(())
    }

    pub(crate) fn for_answer() -> Self {
        Self::begin("an answer at its terminal")
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        change(|file| file.set_len(0));
    }
}

/// Applies `edit` to each lock file. Errors are ignored: they cost a false alarm at worst.
fn change(edit: impl Fn(File) -> io::Result<()>) {
    for path in LOCK_FILES.lock().iter() {
        File::options().write(true).open(path).and_then(&edit).ok();
    }
}
