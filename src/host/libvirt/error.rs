//! Classifies the failures of `virsh`.
//!
//! Only the messages of `virsh` itself are English in the C locale. Those of libvirtd are in the language of its host,
//! and come without a code. So they are shown, but nothing is decided from them: ask libvirt for the state instead.
//!
//! The file also converts these errors into an `ErrorReport` with advice for the user, and into a `Fault`, the error of
//! any operation on a guest, with or without libvirt.

use std::time::Duration;

use twinblk_api::{Code, ErrorReport};

use crate::program::{Output, ProgramError};
use crate::wait::SCALE_KEY;
use twinblk_policy::guests::Fault;

/// How `virsh` begins the lines that report a missing connection.
const CONNECTION_ERRORS: [&str; 5] = [
    "error: failed to connect to the hypervisor",
    "error: Failed to reconnect to the hypervisor",
    "error: Reconnected to the hypervisor",
    "error: Disconnected from ",
    "error: no valid connection",
];

/// Why a command for libvirt failed. Only `NoDomain` and `Failed` are answers; after the others the result is unknown.
#[derive(Debug, thiserror::Error)]
pub enum LibvirtError {
    #[error("virsh cannot be run: {0}")]
    NotRun(ProgramError),
    #[error("libvirt did not answer within {} s", timeout.as_secs())]
    TimedOut { verb: String, timeout: Duration },
    #[error("{message}")]
    NoDomain { message: String },
    #[error("{message}")]
    Failed { verb: String, message: String },
    #[error("the answer of virsh is incomplete")]
    Incomplete,
    /// There was no connection, or it was lost.
    #[error("{message}")]
    Unreachable { verb: String, message: String },
}

impl LibvirtError {
    /// An error for an operation that was definitely refused.
    pub(super) fn refused(verb: &str, message: impl Into<String>) -> Self {
        let (verb, message) = (verb.to_owned(), message.into());
        Self::Failed { verb, message }
    }
}

/// `None` if libvirt has answered that it has no such domain.
pub fn if_defined<T>(result: Result<T, LibvirtError>) -> Result<Option<T>, LibvirtError> {
    match result {
        Err(LibvirtError::NoDomain { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Like [`reply`] for several commands. If libvirt restarts meanwhile, `virsh` reconnects and succeeds, although replies
/// are missing.
pub(super) fn batch_reply(
    verb: &str,
    result: Result<Output, ProgramError>,
) -> Result<String, LibvirtError> {
    let check = |output: Output| match connection_error(&String::from_utf8_lossy(&output.stderr))
        .is_some()
    {
        true => Err(ProgramError::Failed(Box::new(output))),
        false => Ok(output),
    };
    reply(verb, result.and_then(check))
}

/// The first line of `stderr` that reports a missing or lost connection.
fn connection_error(stderr: &str) -> Option<&str> {
    let mut lines = stderr.lines();
    lines.find(|line| {
        CONNECTION_ERRORS
            .iter()
            .any(|start| line.starts_with(start))
    })
}

/// The output of a `virsh` that has run `verb`.
pub(super) fn reply(
    verb: &str,
    result: Result<Output, ProgramError>,
) -> Result<String, LibvirtError> {
    result.and_then(Output::success).map_err(|error| {
        let verb = verb.to_owned();
        match error {
            ProgramError::Failed(output) => {
                classify_stderr(verb, &String::from_utf8_lossy(&output.stderr))
            }
            ProgramError::TimedOut { timeout, .. } => LibvirtError::TimedOut { verb, timeout },
            ProgramError::TooMuchOutput(_) => LibvirtError::Failed {
                verb,
                message: error.to_string(),
            },
            ProgramError::NotInstalled | ProgramError::Io(_) => LibvirtError::NotRun(error),
        }
    })
}

/// Builds the error for a `virsh` that has failed. The message is the last line of `stderr`, unless the connection was
/// lost: that is then the cause. After a failure to connect, the last line has the reason.
fn classify_stderr(verb: String, stderr: &str) -> LibvirtError {
    let connection = connection_error(stderr);
    let lost = connection.filter(|line| *line != CONNECTION_ERRORS[0]);
    let last = stderr.lines().map(str::trim).rfind(|line| !line.is_empty());
    let cause = lost.or(last).unwrap_or("virsh printed no reason");
    let message = cause.trim_start_matches("error: ").to_owned();
    match connection {
        Some(_) => LibvirtError::Unreachable { verb, message },
        None if stderr.contains("failed to get domain") => LibvirtError::NoDomain { message },
        None => LibvirtError::Failed { verb, message },
    }
}

impl From<LibvirtError> for Fault {
    fn from(error: LibvirtError) -> Self {
        match error {
            LibvirtError::TimedOut { .. } => Self::TimedOut,
            LibvirtError::NoDomain { .. } => Self::NoDomain,
            _ => Self::Said(error.to_string()),
        }
    }
}

impl From<LibvirtError> for ErrorReport {
    fn from(error: LibvirtError) -> Self {
        let (id, why) = (Code::LibvirtFailed, error.to_string());
        match error {
            LibvirtError::NotRun(cause) => id.error( "virsh failed", cause.to_string())
                .next("run this command on the host of the guest"),
            LibvirtError::NoDomain { .. } => {
                Code::NoSuchGuest.error( "libvirt has no such guest", why)
            }
            // Under AppArmor, libvirt 9.0 fails to release the disk that a block copy has left.
            LibvirtError::Failed { verb, .. } if verb == "blockcopy" => id.error(
                "virsh blockcopy failed",
                why)
            .next(
                "if libvirt counts the new disk as in use, since this guest has used it before, \
                 shut the guest down and start it",
            ),
            LibvirtError::TimedOut { verb, .. } => {
                id.error( format!("virsh {verb} failed"), why)
                    .next("check that libvirt answers: virsh list")
                    .next(format!("on a slow host, raise {SCALE_KEY}"))
            }
            LibvirtError::Unreachable { verb, .. } => {
                id.error( format!("virsh {verb} failed"), why).next(
                    "check that libvirt runs and accepts this user, then run the command again",
                )
            }
            LibvirtError::Failed { verb, .. } => id.error( format!("virsh {verb} failed"), why),
            LibvirtError::Incomplete => id.error( "virsh failed", why),
        }
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::exit;

    use super::*;

    #[test]
    fn an_unknown_domain_is_told_from_other_failures() {
        let error = |stderr| classify_stderr("start".to_owned(), stderr);
        let unknown = "error: failed to get domain 'web'\nerror: Domain not found\n\n";
        assert_eq!(Fault::from(error(unknown)), Fault::NoDomain);
        let report = ErrorReport::from(error(unknown));
        assert_eq!((report.id.code(), report.exit), ("E0704", exit::NOT_FOUND));
        assert_eq!(report.why, "Domain not found");
        let failed = "error: Failed to start domain 'web'\nerror: internal error: no disk\n\n";
        assert_eq!(
            Fault::from(error(failed)),
            Fault::Said("internal error: no disk".to_owned())
        );
        assert_eq!(ErrorReport::from(error(failed)).exit, exit::FAILED);
    }

    #[test]
    fn a_libvirt_that_restarts_during_a_lookup_has_not_denied_the_domain() {
        let lost = "error: Disconnected from qemu:///system due to end of file\nerror: failed to get domain 'web'\n";
        let batch = Output {
            status: Default::default(),
            stdout: "qemu:///system\n".into(),
            stderr: format!("{lost}error: Reconnected to the hypervisor\n").into(),
            is_truncated: false,
        };
        for error in [
            classify_stderr(String::new(), lost),
            batch_reply("uri", Ok(batch)).unwrap_err(),
        ] {
            assert!(matches!(error, LibvirtError::Unreachable { .. }));
            assert!(error.to_string().starts_with("Disconnected"), "{error}");
        }
    }

    #[test]
    fn a_copy_back_to_a_disk_that_libvirt_has_not_released_needs_a_restart() {
        let said =
            "error: Angeforderter Vorgang ist ungültig: /dev/vg0/web wird bereits verwendet\n";
        let advice = |verb: &str| {
            ErrorReport::from(classify_stderr(verb.to_owned(), said))
                .next
                .concat()
        };
        assert!(advice("blockcopy").contains("shut the guest down and start it"));
        assert!(advice("start").contains("virsh domstate"));
    }
}
