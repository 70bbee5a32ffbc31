//! File locks that an unprivileged user cannot use to block this program.
//!
//! Whoever may read a file or directory may `flock` it, so any user could block `twinadm set` with
//! `flock /etc/twinblk`. Root's scripts and older versions take that same lock, and must still be waited for. So there
//! are two locks:
//!
//! - a *guard*, a file that only the directory's owner can open, keeps the programs of this version apart;
//! - the *public* lock, a plain `flock` on the file or directory itself, is taken as well. It is waited for only while
//!   a *trusted* process holds it: one of root, of this user or of the directory's owner. If anybody else holds it, it
//!   is skipped.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, Flock, FlockArg, OFlag, openat};
use nix::sys::stat::{Mode, fstatat};
use nix::unistd::{UnlinkatFlags, geteuid, unlinkat};

use crate::files::open_with;
use crate::procfs;
use crate::wait::Wait;

/// Name of the guard of a directory, and suffix of that of a file.
const GUARD: &str = ".guard";

/// Why a lock was not taken.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process has not released it in time.
    #[error("another process holds its lock")]
    Held {
        /// Its process id, if that is known.
        holder: Option<u32>,
    },
    /// The system refused.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An exclusive lock that waits only for privileged processes. It ends with its process.
#[derive(Debug)]
pub struct PrivilegedLock {
    // Declared first, and so released before the guard: the guard's next holder then finds the public lock free.
    _public: Option<Flock<File>>,
    _guard: Option<Guard>,
}

impl PrivilegedLock {
    /// Locks a directory.
    ///
    /// # Errors
    /// If it cannot be opened, or stays locked for `timeout`.
    pub fn on_directory(path: &Path, timeout: Duration) -> Result<Self, LockError> {
        let directory = open_directory(path)?;
        let trusted = trusted_uids(&directory)?;
        Self::take(&directory, GUARD, &directory, &trusted, timeout)
    }

    /// Locks the file `name` in the directory `path` without waiting, and creates it if it is missing.
    ///
    /// # Errors
    /// If it cannot be opened, or is locked.
    pub fn on_file(path: &Path, name: &str) -> Result<Self, LockError> {
        let directory = open_directory(path)?;
        let (file, trusted) = (open_private(&directory, name)?, trusted_uids(&directory)?);
        let guard = format!("{name}{GUARD}");
        Self::take(&directory, &guard, &file, &trusted, Duration::ZERO)
    }

    /// Takes the guard, then the public lock. Provided that the guard is held, the public lock is skipped if two
    /// searches in a row find no trusted process that holds it.
    fn take(
        directory: &File,
        guard: &str,
        public: &File,
        trusted: &[u32],
        timeout: Duration,
    ) -> Result<Self, LockError> {
        let mut wait = Wait::new(timeout).fast();
        let guard = Guard::take(directory, guard, trusted, &mut wait)?;
        let (mut holder, mut was_untrusted) = (None, false);
        let public = loop {
            if let Some(lock) = try_lock(public)? {
                break Some(lock);
            }
            let inode = public.metadata()?.ino();
            holder = holder
                .filter(|pid| holds(*pid, inode))
                .or_else(|| find_holder(inode, trusted));
            // Without a guard, only the public lock keeps others out.
            let is_untrusted = holder.is_none() && guard.is_some();
            match (is_untrusted, was_untrusted) {
                (true, true) => break None,
                // Try once more: a trusted holder may have released the lock during the search.
                (true, false) => {}
                (false, _) => wait.pause().map_err(|_| LockError::Held { holder })?,
            }
            was_untrusted = is_untrusted;
        };
        Ok(Self {
            _public: public,
            _guard: guard,
        })
    }
}

/// A locked file that is removed with its lock, so that none stays among the administrator's files.
#[derive(Debug)]
struct Guard {
    directory: File,
    name: String,
    _lock: Flock<File>,
}

impl Guard {
    /// Creates and locks the guard file, waiting for its holder. `None` if the file cannot be created, as on a
    /// filesystem that is full or read-only.
    fn take(
        directory: &File,
        name: &str,
        trusted: &[u32],
        wait: &mut Wait<'_>,
    ) -> Result<Option<Self>, LockError> {
        loop {
            let Ok(file) = open_private(directory, name) else {
                return Ok(None);
            };
            let Some(lock) = try_lock(&file)? else {
                let holder = || find_holder(file.metadata().ok()?.ino(), trusted);
                wait.pause()
                    .map_err(|_| LockError::Held { holder: holder() })?;
                continue;
            };
            // The lock counts only if the name still leads to this file. Its last holder may have removed it since it
            // was opened; then try again.
            let named = fstatat(directory, name, AtFlags::AT_SYMLINK_NOFOLLOW);
            if named.map(|stat| stat.st_ino) == Ok(file.metadata()?.ino()) {
                return Ok(Some(Self {
                    directory: directory.try_clone()?,
                    name: name.to_owned(),
                    _lock: lock,
                }));
            }
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // A failure is harmless, since the next holder reuses the file.
        let name = self.name.as_str();
        unlinkat(&self.directory, name, UnlinkatFlags::NoRemoveDir).ok();
    }
}

fn open_directory(path: &Path) -> io::Result<File> {
    open_with(path, OFlag::O_DIRECTORY)
}

/// Opens a file, or creates it for the owner of `directory` alone.
fn open_private(directory: &File, name: &str) -> io::Result<File> {
    let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let mode = Mode::S_IRUSR | Mode::S_IWUSR;
    let file = File::from(openat(directory, name, flags, mode)?);
    // Root may work in the directory of a daemon that has its own user. That user could plant a hard link.
    if file.metadata()?.nlink() == 1 {
        fchown(&file, Some(directory.metadata()?.uid()), None).ok();
    }
    Ok(file)
}

/// The users whose locks are waited for: root, this process's user, and the owner of `directory`.
fn trusted_uids(directory: &File) -> io::Result<[u32; 3]> {
    Ok([0, geteuid().as_raw(), directory.metadata()?.uid()])
}

fn try_lock(file: &File) -> io::Result<Option<Flock<File>>> {
    match Flock::lock(file.try_clone()?, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(Some(lock)),
        Err((_, Errno::EWOULDBLOCK | Errno::EINTR)) => Ok(None),
        Err((_, errno)) => Err(errno.into()),
    }
}

/// A process of a `trusted` user that holds a lock on the file with this inode.
fn find_holder(inode: u64, trusted: &[u32]) -> Option<u32> {
    procfs::pids()
        .map(i32::cast_unsigned)
        .filter(|pid| real_uid(*pid).is_some_and(|uid| trusted.contains(&uid)))
        .find(|pid| holds(*pid, inode) && !is_setuid(*pid))
}

fn real_uid(pid: u32) -> Option<u32> {
    let status = procfs::read(pid.cast_signed(), "status").ok()?;
    let uids = procfs::field(&status, "Uid")?;
    uids.split_whitespace().next()?.parse().ok()
}

/// Whether the process runs a setuid program. Such a holder is not trusted: any user can pass a lock to `sudo`, which
/// is root while it asks for a password.
fn is_setuid(pid: u32) -> bool {
    let program = fs::metadata(procfs::path(pid.cast_signed(), "exe"));
    program.is_ok_and(|file| file.mode() & Mode::S_ISUID.bits() != 0)
}

/// Whether process `pid` holds a lock on `inode`, judged by its open files. `/proc/locks` names only the process that
/// took a lock, which has exited after a shell's `flock 9`. So that is only the fallback for a process whose files are
/// hidden from this user.
fn holds(pid: u32, inode: u64) -> bool {
    let Ok(files) = procfs::open_files(pid.cast_signed()) else {
        let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
        return locks.lines().any(|line| locker(line, inode) == Some(pid));
    };
    // Skip descriptors without a path: reading the `fdinfo` of an io_uring or epoll takes kernel locks of its owner.
    files.filter(|file| file.target.is_absolute()).any(|file| {
        let info = file.info();
        let mut locks = info.lines().filter_map(|line| line.strip_prefix("lock:"));
        locks.any(|line| locker(line, inode).is_some())
    })
}

/// The process in a line like `1: FLOCK ADVISORY WRITE 812 fe:01:4711 0 EOF`, if that is about `inode`. The device is
/// not compared: on btrfs and overlayfs, `stat` reports another one.
fn locker(line: &str, inode: u64) -> Option<u32> {
    let [_, "FLOCK", _, _, pid, file, ..] = Vec::from_iter(line.split_whitespace())[..] else {
        return None;
    };
    let is_meant = file.rsplit(':').next()?.parse::<u64>() == Ok(inode);
    pid.parse().ok().filter(|_| is_meant)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;

    use test_common::TestDir;

    use super::*;

    /// Takes the lock as a program for which the user of this test is unprivileged.
    fn take_as_other(path: &Path, timeout: Duration) -> Result<PrivilegedLock, LockError> {
        let directory = open_directory(path)?;
        PrivilegedLock::take(&directory, GUARD, &directory, &[], timeout)
    }

    fn flock(path: &Path, kind: FlockArg) -> Option<Flock<File>> {
        Flock::lock(File::open(path).unwrap(), kind).ok()
    }

    #[test]
    fn a_plain_flock_counts_only_if_its_user_is_privileged() {
        for kind in [FlockArg::LockExclusive, FlockArg::LockShared] {
            let dir = TestDir::new("lock");
            let _script = flock(&dir, kind).unwrap();
            let refused = PrivilegedLock::on_directory(&dir, Duration::ZERO);
            assert!(
                matches!(refused, Err(LockError::Held { holder: Some(_) })),
                "{refused:?}"
            );
            take_as_other(&dir, Duration::ZERO).unwrap();
        }
    }

    #[test]
    fn a_plain_flock_is_kept_out_and_no_file_stays() {
        let dir = TestDir::new("lock");
        let lock = PrivilegedLock::on_directory(&dir, Duration::ZERO).unwrap();
        assert!(flock(&dir, FlockArg::LockSharedNonblock).is_none());
        assert_eq!(fs::metadata(dir.join(GUARD)).unwrap().mode() & 0o077, 0);
        drop(lock);
        assert!(flock(&dir, FlockArg::LockExclusiveNonblock).is_some());
        assert_eq!(fs::read_dir(&*dir).unwrap().count(), 0);
    }

    #[test]
    fn programs_that_pass_an_unprivileged_holder_still_exclude_each_other() {
        let dir = TestDir::new("lock");
        let _stranger = flock(&dir, FlockArg::LockExclusive).unwrap();
        // As a killed holder leaves it.
        fs::write(dir.join(GUARD), "").unwrap();
        let is_held = AtomicBool::new(false);
        let work = || {
            for _ in 0..5 {
                let _lock = take_as_other(&dir, Duration::from_secs(60)).unwrap();
                assert!(!is_held.swap(true, Ordering::SeqCst));
                thread::yield_now();
                is_held.store(false, Ordering::SeqCst);
            }
        };
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(work);
            }
        });
    }

    #[test]
    fn without_a_guard_every_holder_counts() {
        let dir = TestDir::new("lock");
        fs::create_dir(dir.join(GUARD)).unwrap();
        let first = take_as_other(&dir, Duration::ZERO).unwrap();
        let second = take_as_other(&dir, Duration::ZERO);
        assert!(matches!(second, Err(LockError::Held { holder: None })));
        drop(first);
        take_as_other(&dir, Duration::ZERO).unwrap();
    }

    #[test]
    fn a_new_lock_file_is_private_and_excludes_an_older_version_in_both_directions() {
        let dir = TestDir::new("lock");
        let (take, file) = (|| PrivilegedLock::on_file(&dir, "lock"), dir.join("lock"));
        let lock = take().unwrap();
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o077, 0);
        assert!(take().is_err() && flock(&file, FlockArg::LockExclusiveNonblock).is_none());
        drop(lock);
        let _older = flock(&file, FlockArg::LockExclusiveNonblock).unwrap();
        assert!(take().is_err());
    }
}
