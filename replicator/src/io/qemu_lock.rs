//! The byte locks by which QEMU and its tools share an image, so that `qemu-img convert` cannot overwrite a replica.
//!
//! QEMU ignores `flock` and `O_EXCL`. It has numbered permissions, such as write and resize. It takes a shared OFD lock
//! on byte 100 + n of the image if it uses permission n, and on byte 200 + n if nobody else may. It then looks for the
//! opposite locks of others. Both sides lock before they look, so at least one of two programs that start together sees
//! the other.

use std::ops::Range;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::statfs::fstatfs;

/// The bytes for permissions that are used; those that are denied to others follow at [`DENIED`].
const USED: Range<libc::off_t> = 100..200;
const DENIED: libc::off_t = 200;
/// Numbers of the permissions.
const WRITE: libc::off_t = 1;
const RESIZE: libc::off_t = 3;

/// NFS, CIFS and SMB2 (statfs(2)). They turn `flock` into a lock of all bytes, which keeps QEMU out already, and which
/// these locks would collide with.
const NETWORK_FILESYSTEMS: [i64; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];

/// Makes QEMU refuse to write to `file` or to resize it, until the file is closed.
///
/// # Errors
/// If the filesystem has no such locks, or another program has locked the whole file.
pub fn deny_writers(file: &impl AsFd) -> Result<(), Errno> {
    share(file, DENIED + WRITE)?;
    share(file, DENIED + RESIZE)
}

/// Tells QEMU that `file` is being written, so that it does not take a torn copy for a backup, except with `-U`.
pub(super) fn announce_writer(file: &impl AsFd) -> Result<(), Errno> {
    share(file, USED.start + WRITE)
}

/// Whether QEMU, or an attached replica, has announced that it writes to `file` through another open file.
pub fn has_other_writer(file: &impl AsFd) -> bool {
    let mut lock = byte_lock(libc::F_WRLCK, USED.start + WRITE);
    // A lock of the whole file is another program's, and says nothing about writes.
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok()
        && i32::from(lock.l_type) == libc::F_RDLCK
        && USED.contains(&lock.l_start)
}

fn share(file: &impl AsFd, byte: libc::off_t) -> Result<(), Errno> {
    if NETWORK_FILESYSTEMS.contains(&fstatfs(file)?.filesystem_type().0) {
        return Ok(());
    }
    fcntl(file, FcntlArg::F_OFD_SETLK(&byte_lock(libc::F_RDLCK, byte))).map(drop)
}

#[allow(
    clippy::cast_possible_truncation,
    reason = "the types of locks are 0 to 2"
)]
fn byte_lock(kind: libc::c_int, byte: libc::off_t) -> libc::flock {
    libc::flock {
        l_type: kind as _,
        l_whence: 0,
        l_start: byte,
        l_len: 1,
        l_pid: 0,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::super::tests::scratch::Scratch;
    use super::*;

    #[test]
    fn only_another_open_file_that_announces_writes_is_a_writer() {
        let scratch = Scratch::on_disk();
        let path = scratch.file("a.img", 8192);
        let [own, other] = [(); 2].map(|()| File::open(&path).unwrap());
        announce_writer(&own).unwrap();
        deny_writers(&other).unwrap();
        assert!(!has_other_writer(&own) && has_other_writer(&other));

        let whole = libc::flock {
            l_len: 0,
            ..byte_lock(libc::F_RDLCK, 0)
        };
        fcntl(&other, FcntlArg::F_OFD_SETLK(&whole)).unwrap();
        assert!(!has_other_writer(&own));
        drop(own);
        assert!(!has_other_writer(&other));
    }
}
