//! The errors of the LVM client: extracts the reason from a failed command's output, and turns each error into an
//! `ErrorReport` with the next step for the administrator.

use serde_json::Value;
use twinblk_api::{Code, ErrorReport};

use super::Volume;
use crate::config::size_text;
use crate::program::ProgramError;

/// Why a command for LVM failed.
#[derive(Debug, thiserror::Error)]
pub enum LvmError {
    #[error("{cause}")]
    NotRun {
        program: &'static str,
        cause: ProgramError,
    },
    #[error("{message}")]
    Failed {
        program: &'static str,
        message: String,
    },
    #[error("its report is not as expected")]
    BadReport { program: &'static str },
    #[error("it does not list {0}")]
    NoVolume(Volume),
    #[error("{} are free, but {} are needed", size_text(*free), size_text(*needed))]
    NoRoom {
        group: String,
        free: u64,
        needed: u64,
    },
    #[error("{1}")]
    UnfitPool(Volume, PoolDefect),
    #[error("install thin-provisioning-tools")]
    NoThinDelta,
    #[error("versions 1.0.0 to 1.0.5 overlook changes")]
    UnreliableThinDelta,
}

/// Why a volume cannot hold thin replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PoolDefect {
    #[error("it is not a thin pool")]
    NotThin,
    #[error("it does not zero new chunks, so guests could read old data")]
    NotZeroing,
    #[error("it is not active")]
    Inactive,
}

impl LvmError {
    pub(super) fn of(program: &'static str, cause: ProgramError) -> Self {
        let ProgramError::Failed(output) = cause else {
            return Self::NotRun { program, cause };
        };
        let message = reason(&output.stdout, &output.stderr);
        let message = message.unwrap_or_else(|| "it printed no reason".to_owned());
        Self::Failed { program, message }
    }

    pub(super) fn mentions(&self, words: &str) -> bool {
        matches!(self, Self::Failed { message, .. } if message.contains(words))
    }
}

impl From<LvmError> for ErrorReport {
    fn from(error: LvmError) -> Self {
        let report = |what: String| Code::VolumeManager.error(what, error.to_string());
        let failed = |program: &str| report(format!("{program} failed"));
        match &error {
            LvmError::NotRun {
                program,
                cause: ProgramError::NotInstalled,
            } => failed(program)
                .next("to use files instead of LVM, name a directory: --pool /srv/images"),
            // LVM refuses some changes to an active volume that has snapshots, and advises deactivating it. The daemon
            // has it open, so the advice here is to remove the snapshots.
            LvmError::Failed { program, .. } if error.mentions("Snapshot origin") => {
                failed(program).next("remove its snapshots first: twinadm snapshot list RES")
            }
            LvmError::NotRun { program, .. }
            | LvmError::Failed { program, .. }
            | LvmError::BadReport { program } => failed(program),
            LvmError::NoVolume(_) => failed("lvs"),
            LvmError::NoThinDelta | LvmError::UnreliableThinDelta => failed("thin_delta"),
            LvmError::NoRoom { group, .. } => {
                report(format!("{group} does not have enough free space"))
                    .next("extend the group (vgextend), or name another place or a smaller size")
            }
            LvmError::UnfitPool(pool, defect) => report(format!("{pool} cannot hold the volume"))
                .next(match defect {
                    PoolDefect::NotZeroing => format!("lvchange -Zy {pool}"),
                    PoolDefect::Inactive => format!("lvchange -ay {pool}"),
                    PoolDefect::NotThin => format!(
                        "to list the thin pools: lvs -S segtype=thin-pool {}",
                        pool.group
                    ),
                }),
        }
    }
}

/// Why a command failed: its first error, since the others follow from that. From 2.03.26 on, LVM puts the errors of a
/// command with JSON output into that output instead of standard error.
fn reason(stdout: &[u8], stderr: &[u8]) -> Option<String> {
    let report: Value = serde_json::from_slice(stdout).unwrap_or_default();
    let log = report["log"].as_array().into_iter().flatten();
    let errors = log.filter(|entry| entry["log_type"] == "error");
    let logged = errors.filter_map(|entry| entry["log_message"].as_str());
    let stderr = String::from_utf8_lossy(stderr);
    let mut lines = logged.chain(stderr.lines()).map(str::trim);
    let reason = lines.find(|line| !line.is_empty() && !line.starts_with("WARNING"));
    reason.map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_found_in_the_report_or_on_standard_error() {
        let report = br#"{"report": [{"lv": []}], "log": [
            {"log_type": "warn", "log_message": "Device has a new size."},
            {"log_type": "error", "log_message": "Volume group \"vg9\" not found"},
            {"log_type": "error", "log_message": "Cannot process volume group vg9"}]}"#;
        let expected = Some("Volume group \"vg9\" not found");
        assert_eq!(reason(report, b"").as_deref(), expected);
        let stderr = b"  WARNING: old header\n  Volume group \"vg9\" not found\n";
        assert_eq!(reason(br#"{"report": []}"#, stderr).as_deref(), expected);
        assert_eq!(reason(b"", b"\n"), None);
    }
}
