//! Turns errors of system calls into reports for the user. It distinguishes a failed device from a system limit or a
//! wrong path, so that nobody is told to replace a good disk.
//!
//! An `ErrorReport` has an id (`Code`), says `what` failed and `why`, and lists the `next` steps. Each id has default
//! steps, which the first call of `next()` replaces.

use std::io;

use nix::errno::Errno;
use twinblk_api::{Code, ErrorReport};

/// What to do about `errno` if no device is to blame for it; `None` if one may be.
pub fn remedy(errno: Errno) -> Option<&'static str> {
    Some(match errno {
        Errno::ENOSPC => "free some space there: df -h, df -i, or lvs for a thin pool",
        Errno::EDQUOT => "free some space there, or raise the quota",
        Errno::EFBIG => {
            "use a file system that allows files of that size, or raise the limit: ulimit -f"
        }
        Errno::EMFILE => "raise the limit of open files: ulimit -n, or LimitNOFILE= of the service",
        Errno::ENFILE => "raise the system's limit of open files: sysctl fs.file-max",
        Errno::ENOMEM | Errno::ENOBUFS => {
            "free some memory, or raise the limit: MemoryMax= of the service"
        }
        Errno::EAGAIN => {
            "try again; if it stays, raise the limit of tasks: ulimit -u, or TasksMax= of the service"
        }
        Errno::EROFS => "make it writable; if it became read-only by itself, see the kernel log",
        Errno::EACCES | Errno::EPERM => {
            "check its owner and mode, and the rules of AppArmor or SELinux"
        }
        Errno::ENOENT | Errno::ENOTDIR | Errno::EISDIR | Errno::ELOOP | Errno::ENAMETOOLONG => {
            "correct the path"
        }
        Errno::ETXTBSY | Errno::EBUSY => "stop the program that uses it",
        Errno::ENOLCK | Errno::EOPNOTSUPP | Errno::ENOSYS => {
            "use a local file system, such as ext4 or XFS, or a block device"
        }
        _ => return None,
    })
}

/// The error of an operation on a disk or file. It blames the device only if `error` allows that.
pub fn report(what: impl Into<String>, error: &io::Error) -> ErrorReport {
    match error.raw_os_error().map(Errno::from_raw).and_then(remedy) {
        Some(_) => without_device(what, error),
        None => Code::DeviceFailed.error(what, error.to_string()),
    }
}

/// The error of an operation that concerns no device, such as starting a thread.
pub fn without_device(what: impl Into<String>, error: &io::Error) -> ErrorReport {
    let report = Code::SystemRefused.error(what, error.to_string());
    let remedy = error.raw_os_error().map(Errno::from_raw).and_then(remedy);
    remedy.into_iter().fold(report, ErrorReport::next)
}

/// The error of writing into a directory that the user or the configuration has named.
pub fn unwritable(what: impl Into<String>, error: &io::Error) -> ErrorReport {
    let id = match error.kind() {
        io::ErrorKind::PermissionDenied => Code::Permission,
        _ => Code::DirectoryUnusable,
    };
    id.error(what, error.to_string())
}

/// Limits that any operation can reach, whatever its object.
const LIMITS: [Errno; 4] = [Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM, Errno::ENOBUFS];

/// Reasons why a directory cannot be used that no change of its permissions removes.
const NOT_PERMISSIONS: [Errno; 9] = [
    Errno::ENOSPC,
    Errno::EDQUOT,
    Errno::EFBIG,
    Errno::EROFS,
    Errno::EAGAIN,
    Errno::ENOLCK,
    Errno::ENOTDIR,
    Errno::ELOOP,
    Errno::ENAMETOOLONG,
];

/// Corrects a report that blames a file, a daemon or another program for a limit of the system. Each report passes
/// here before it is printed. By then its cause is text, since it may come from another process or node.
pub fn attribute(mut report: ErrorReport) -> ErrorReport {
    let is_named = |errno: &Errno| quotes(&report, *errno);
    let blames_directory = report.id == Code::DirectoryUnusable;
    if let Some(step) = LIMITS.into_iter().find(is_named).and_then(remedy) {
        if blames_directory {
            return Code::SystemRefused
                .error(report.what, report.why)
                .next(step);
        }
        // Put the remedy first. Calling `next` drops the id's default steps, but steps that were given for this
        // particular case stay, since they may say how to resume.
        report = report.next(step);
        report.next.retain(|other| other != step);
        report.next.insert(0, step.to_owned());
    } else if report.next == Code::DirectoryUnusable.next()
        && let Some(step) = NOT_PERMISSIONS.into_iter().find(is_named).and_then(remedy)
    {
        report = report.next(step);
    }
    report
}

/// Whether `report` quotes this error of the system, as the standard library or nix prints it. The description does not
/// count, since it depends on the C library of the node that made the report.
fn quotes(report: &ErrorReport, errno: Errno) -> bool {
    let text = format!("{} {}", report.what, report.why);
    text.contains(&format!("(os error {})", errno as i32)) || text.contains(&format!("{errno:?}: "))
}

/// The remedy, if `error` is a limit that says nothing about the file or device in use.
pub(crate) fn limit_remedy(error: &io::Error) -> Option<&'static str> {
    let errno = error.raw_os_error().map(Errno::from_raw);
    remedy(errno.filter(|errno| LIMITS.contains(errno))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_not_blamed_on_the_object_that_met_it() {
        for (id, errno, step) in [
            (Code::DirectoryUnusable, Errno::EMFILE, "ulimit -n"),
            (Code::DirectoryUnusable, Errno::ENOSPC, "free some space"),
            (Code::DirectoryUnusable, Errno::EACCES, "writable"),
            (Code::DaemonUnreachable, Errno::ENFILE, "fs.file-max"),
            (Code::LibvirtFailed, Errno::ENOMEM, "free some memory"),
        ] {
            let of_other_libc = format!("Other words (os error {})", errno as i32);
            for why in [
                io::Error::from(errno).to_string(),
                errno.to_string(),
                of_other_libc,
            ] {
                let report = attribute(id.error("it failed", why));
                assert!(
                    matches!(&report.next[..], [only] if only.contains(step)),
                    "{report:?}"
                );
                assert_eq!(attribute(report.clone()), report);
            }
        }
    }

    #[test]
    fn only_an_error_of_a_device_advises_to_replace_it() {
        let of = |errno: Errno| report("it cannot be used", &errno.into());
        assert_eq!(of(Errno::EIO).id, Code::DeviceFailed);
        for (errno, remedy) in [
            (Errno::ENOSPC, "free some space"),
            (Errno::EMFILE, "ulimit -n"),
            (Errno::EFBIG, "ulimit -f"),
            (Errno::ENOTDIR, "correct the path"),
        ] {
            let report = of(errno);
            assert_eq!(report.id, Code::SystemRefused);
            assert!(
                matches!(&report.next[..], [only] if only.contains(remedy)),
                "{report:?}"
            );
        }
    }
}
