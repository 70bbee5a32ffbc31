//! Has the kernel report changes of a set of files, by inotify(7).
//!
//! For example, QEMU writes a guest's UEFI variables in place, while swtpm renames a new file over the old one. So each
//! file is watched for writes, and its directory for new names. Writes to other files of that directory, such as a
//! guest's image, wake nobody.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;

use super::polling::await_input;
use super::threads::{WAITER_STACK_LEN, spawn_named};

/// Watches a set of files, and sets a flag when any of them may have changed. The inotify descriptor and the thread
/// that reads it are created only when there is a first file to watch.
#[derive(Default)]
pub struct FileWatch {
    inotify: Option<Arc<OwnedFd>>,
    descriptors: BTreeSet<i32>,
    has_changed: Arc<AtomicBool>,
}

impl FileWatch {
    pub fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Acquire)
    }

    /// Whether a file may have changed since the last call.
    pub fn take_change(&self) -> bool {
        self.has_changed.swap(false, Ordering::AcqRel)
    }

    /// Watches these files and no others. Call it again after each change, since a file that was replaced has a new
    /// inode, which needs a new watch. `wake` runs whenever [`Self::has_changed`] becomes true. Only the `wake` of the
    /// first call that names a file is kept.
    pub fn watch(
        &mut self,
        files: &BTreeSet<PathBuf>,
        wake: impl Fn() + Send + 'static,
    ) -> io::Result<()> {
        let inotify = match &self.inotify {
            Some(inotify) => inotify,
            None if files.is_empty() => return Ok(()),
            None => &*self.inotify.insert(start(&self.has_changed, wake)?),
        };
        let mut descriptors = BTreeSet::new();
        for file in files {
            let written = WatchFlags::MODIFY | WatchFlags::DONT_FOLLOW;
            descriptors.extend(inotify::add_watch(inotify, file, written).ok());
            // The file's directory may not exist yet, since libvirt creates a TPM's directories at the guest's first
            // start. So watch the nearest of three ancestors that exists.
            let named = WatchFlags::CREATE | WatchFlags::MOVED_TO;
            let mut directories = file.ancestors().skip(1).take(3);
            descriptors
                .extend(directories.find_map(|path| inotify::add_watch(inotify, path, named).ok()));
        }
        for stale in self.descriptors.difference(&descriptors) {
            // The kernel has removed the watch of a deleted file already.
            inotify::remove_watch(inotify, *stale).ok();
        }
        self.descriptors = descriptors;
        Ok(())
    }
}

/// Creates the inotify descriptor, and a thread that sets `has_changed` at any event. The thread ends at the first
/// event after the [`FileWatch`] was dropped.
fn start(
    has_changed: &Arc<AtomicBool>,
    wake: impl Fn() + Send + 'static,
) -> io::Result<Arc<OwnedFd>> {
    // rustix bypasses libc, so the descriptor is duplicated through libc. The tests in `tests/sweep/` simulate
    // processes by intercepting libc, and close only the descriptors that they have seen there.
    let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?.try_clone()?;
    let inotify = Arc::new(inotify);
    let (events, has_changed) = (Arc::clone(&inotify), Arc::downgrade(has_changed));
    spawn_named("file-watch", WAITER_STACK_LEN, move || {
        let mut buffer = [0_u8; 4096];
        loop {
            await_input([events.as_fd()], None);
            match (
                rustix::io::read(&events, &mut buffer),
                has_changed.upgrade(),
            ) {
                (Ok(_), Some(flag)) if !flag.swap(true, Ordering::AcqRel) => wake(),
                (Ok(_) | Err(Errno::AGAIN | Errno::INTR), Some(_)) => {}
                _ => return,
            }
        }
    })?;
    Ok(inotify)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_file_that_is_written_replaced_or_created_wakes_the_watcher() {
        let changes: [fn(&TestDir) -> io::Result<()>; 3] = [
            |dir| fs::write(dir.join("nvram/vars"), "new"),
            |dir| fs::rename(dir.join("fresh"), dir.join("nvram/vars")),
            |dir| fs::create_dir(dir.join("swtpm/uuid")),
        ];
        for change in changes {
            let dir = TestDir::new("file-watch");
            for directory in ["nvram", "swtpm"] {
                fs::create_dir(dir.join(directory)).unwrap();
            }
            for file in ["nvram/vars", "fresh"] {
                fs::write(dir.join(file), "old").unwrap();
            }
            let files = ["nvram/vars", "swtpm/uuid/tpm2/state"].map(|file| dir.join(file));
            let (mut watch, (wake, woken)) = (FileWatch::default(), channel());
            let wake = move || wake.send(()).unwrap_or_default();
            watch.watch(&files.into(), wake).unwrap();
            assert!(!watch.has_changed());
            change(&dir).unwrap();
            woken.recv_timeout(Duration::from_secs(60)).unwrap();
            assert!(watch.take_change());
        }
    }
}
