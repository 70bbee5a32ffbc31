//! Looks for the files that guests need.
//!
//! A file server that is gone blocks everybody who asks for its files, so each path has a thread, and never two.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use crate::daemon::os::threads::{WAITER_STACK_LEN, spawn_named};
use crate::guests::definition::needs::Need;
use crate::policy::readiness::guest::{Fact, Lack, Supply};

const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The magic numbers of NFS, CIFS, SMB2, CephFS, GFS2, OCFS2, and FUSE as GlusterFS uses it.
const SHARED_FILESYSTEMS: [u32; 7] = [
    0x6969,
    0xff53_4d42,
    0xfe53_4d42,
    0x00c3_6400,
    0x0116_1970,
    0x7461_636f,
    0x6573_5546,
];

/// Where helpers of QEMU are installed, apart from `PATH`.
const HELPER_DIRECTORIES: [&str; 2] = ["/usr/libexec", "/usr/lib/qemu"];

/// The facts about those of `needs` that are files.
pub(super) fn facts(needs: &[Need]) -> impl Iterator<Item = Fact> {
    needs.iter().filter_map(|need| {
        let (supply, implied) = match need {
            Need::File { path, .. } | Need::Directory(path) | Need::Path(path) => {
                let (need, place) = (need.clone(), path.clone());
                let answer =
                    unless_hung(path, REPLY_TIMEOUT, move || look(&need, Path::new(&place)));
                answer.unwrap_or((Supply::Lacking(Lack::Silent), None))
            }
            Need::Program(name) if is_installed(name) => (Supply::Present, None),
            Need::Program(_) => (Supply::Lacking(Lack::Missing), None),
            _ => return None,
        };
        Some(Fact {
            need: need.clone(),
            supply,
            implies: Vec::from_iter(implied),
        })
    })
}

pub(super) fn changed_at(path: &str) -> Option<i64> {
    Some(fs::metadata(path).ok()?.mtime())
}

/// The paths whose threads have missed their time, and still wait.
fn hung() -> MutexGuard<'static, BTreeSet<String>> {
    static HUNG: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    HUNG.lock().unwrap_or_else(PoisonError::into_inner)
}

fn unless_hung<T: Send + 'static>(
    path: &str,
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    if hung().contains(path) {
        return None;
    }
    let ((sender, receiver), own) = (sync_channel(1), path.to_owned());
    let run = move || {
        sender.send(work()).ok();
        hung().remove(&own);
    };
    spawn_named("guest-files", WAITER_STACK_LEN, run).ok()?;
    receiver.recv_timeout(timeout).ok().or_else(|| {
        // Under the lock, so that a thread that ends now leaves no entry behind.
        let mut hung = hung();
        let late = receiver.try_recv().ok();
        hung.extend(late.is_none().then(|| path.to_owned()));
        late
    })
}

fn look(need: &Need, path: &Path) -> (Supply, Option<Need>) {
    let metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return (Supply::Lacking(Lack::Missing), None);
        }
        // A file server may deny root what it allows QEMU's user.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return (Supply::Remote, None),
        Err(error) => return (Supply::Lacking(Lack::Rejected(error.to_string())), None),
    };
    let filesystem = statfs(path).ok().map(|it| it.filesystem_type());
    let is_shared = filesystem
        .and_then(|it| u32::try_from(it.0).ok())
        .is_some_and(|it| SHARED_FILESYSTEMS.contains(&it));
    let rejected = |why: &str| Supply::Lacking(Lack::Rejected(why.to_owned()));
    let supply = match need {
        Need::Directory(_) if !metadata.is_dir() => rejected("it is not a directory"),
        Need::File { .. } if metadata.is_dir() => rejected("it is a directory"),
        // Debian empties /tmp at boot, also where it is on a disk.
        Need::File { .. }
            if filesystem == Some(TMPFS_MAGIC) || path.parent() == Some(Path::new("/tmp")) =>
        {
            Supply::Lacking(Lack::LostAtBoot)
        }
        _ if is_shared => Supply::Remote,
        _ => Supply::Present,
    };
    let is_qcow2 = matches!(need, Need::File { is_qcow2: true, .. }) && metadata.is_file();
    (supply, is_qcow2.then(|| backing_file(path)).flatten())
}

/// The local backing file that the header of a qcow2 image names.
fn backing_file(image: &Path) -> Option<Need> {
    let (file, mut header) = (File::open(image).ok()?, [0; 20]);
    file.read_exact_at(&mut header, 0).ok()?;
    let offset = u64::from_be_bytes(header[8..16].try_into().ok()?);
    let len = u32::from_be_bytes(header[16..].try_into().ok()?);
    if !header.starts_with(b"QFI\xfb") || offset == 0 || !(1..1024).contains(&len) {
        return None;
    }
    let mut name = vec![0; len as usize];
    file.read_exact_at(&mut name, offset).ok()?;
    let name = String::from_utf8(name)
        .ok()
        .filter(|it| it.starts_with('/') || !it.contains(':'))?;
    Some(Need::input(image.parent()?.join(name).to_str()?, true))
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut directories = std::env::split_paths(&path).chain(HELPER_DIRECTORIES.map(Into::into));
    directories.any(|it| it.join(program).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_hangs_holds_one_thread_and_delays_no_other() {
        let ((release, released), long) = (sync_channel::<()>(0), Duration::from_secs(60));
        assert_eq!(
            unless_hung("/nas", Duration::ZERO, move || released.recv()),
            None
        );
        assert_eq!(unless_hung("/nas", long, || 1), None);
        assert_eq!(unless_hung("/local", long, || 2), Some(2));
        drop(release);
        let deadline = replicator::io::clock::now().plus(long);
        while unless_hung("/nas", long, || ()).is_none() {
            assert!(
                replicator::io::clock::now() < deadline,
                "it is never asked for again"
            );
            std::thread::yield_now();
        }
    }
}
