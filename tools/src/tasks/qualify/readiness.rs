//! The stage `readiness` of `twinadm qualify`: runs `twinadm doctor`, and converts its findings into checks. It runs on
//! both hosts, since each sees only its own libvirt, LVM and security module.

use serde::{Deserialize, Serialize};
use twinblk_api::{Code, Severity};
use twinblk_host::wait::{Deadline, Timeout};

use super::child;
use super::outcome::Check;
use super::probe::Probe;
use super::run::{Run, failed};
use crate::context::{Context, Failure};
use crate::tasks::provision::answering;

/// The checks of `doctor` whose warnings mean that a failover would not work, or could lose writes.
const DECISIVE: [&str; 5] = ["nodes", "caches", "syncs", "votes", "MTU"];

/// The warnings that `doctor` gives on a drained host and on its peer, merely because of the drain.
const DRAIN_WARNINGS: [Code; 2] = [Code::Standby, Code::NoFailover];

/// The JSON of `doctor`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DoctorReport {
    checks: Vec<DoctorCheck>,
}

#[derive(Debug, Serialize, Deserialize)]
struct DoctorCheck {
    check: String,
    found: Vec<DoctorFinding>,
    /// The summary of a check without findings.
    words: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct DoctorFinding {
    id: String,
    what: String,
    why: String,
    next: Vec<String>,
    severity: Severity,
}

/// Runs `doctor` on both hosts, and records its findings. `needs_drain` is set for `--power-cut`, which requires a
/// drained host, so that the [`DRAIN_WARNINGS`] count as passed.
pub(super) fn run(run: &Run, is_peer_usable: bool, needs_drain: bool) -> Result<(), Failure> {
    let mut all = Vec::new();
    for node in run.both() {
        if node == run.peer && !is_peer_usable {
            run.record(Check::skipped("doctor", "it cannot be reached reliably").about(node));
            continue;
        }
        run.step(&format!("running doctor on {node}"));
        match run.probe::<DoctorReport>(node, Probe::Doctor) {
            Ok(diagnosis) => all.extend(diagnosis.checks),
            Err(failure) => {
                run.check_in()?;
                run.record(failed("doctor", &failure).about(node));
            }
        }
    }
    run.record_all(judge(&all, needs_drain));
    Ok(())
}

pub(super) fn doctor_here(context: &Context) -> Result<DoctorReport, Failure> {
    let (words, deadline) = (["doctor"], Deadline::after(2 * Timeout::Change.get()));
    let check_in = || match deadline.is_over() {
        true => {
            let why = "LVM or libvirt may hang";
            Err(Code::TimedOut.error("doctor has not ended", why).into())
        }
        false => Ok(()),
    };
    let node = answering(context)?;
    let printed = child::run(context, &node, &words, None, check_in)?;
    // The exit code of `doctor` is not zero if it has findings, so only missing JSON counts as a failure to run it.
    printed.value().map_err(|_| printed.error(&words).into())
}

/// Makes one check of each finding, and a passed one of each check of `doctor` that has no finding on either host. A
/// finding that both hosts report is listed once. Pure.
fn judge(all: &[DoctorCheck], needs_drain: bool) -> Vec<Check> {
    let mut checks: Vec<Check> = Vec::new();
    for examined in all {
        let name = examined.check.as_str();
        let id = format!("doctor-{}", name.to_lowercase().replace(' ', "-"));
        if checks.iter().any(|check| check.id == id) {
            continue;
        }
        let same = all.iter().filter(|other| other.check == name);
        let mut found: Vec<&DoctorFinding> = Vec::new();
        for finding in same.flat_map(|other| &other.found) {
            if found.iter().all(|known| known.what != finding.what) {
                found.push(finding);
            }
        }
        if found.is_empty() {
            checks.push(Check::passed(&id, examined.words.as_deref().unwrap_or("")));
        }
        checks.extend(found.into_iter().map(|finding| {
            let message = format!("{}: {}", finding.what, finding.why);
            let check = match finding.severity {
                _ if needs_drain && DRAIN_WARNINGS.iter().any(|code| code.code() == finding.id) => {
                    return Check::passed(
                        &id,
                        format!("as the power cut requires, {}", finding.what),
                    );
                }
                Severity::Note => Check::warning(&id, message),
                Severity::Warning if !DECISIVE.contains(&name) => Check::warning(&id, message),
                Severity::Warning | Severity::Critical => Check::failed(&id, message),
            };
            check.next(finding.next.join("; "))
        }));
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::super::outcome::Verdict;
    use super::*;

    fn examined(check: &str, found: &[(&str, Severity)]) -> DoctorCheck {
        let finding = |(what, severity): &(&str, Severity)| DoctorFinding {
            id: (*what).to_owned(),
            what: (*what).to_owned(),
            why: "why".to_owned(),
            next: vec!["next".to_owned()],
            severity: *severity,
        };
        DoctorCheck {
            check: check.to_owned(),
            found: found.iter().map(finding).collect(),
            words: found.is_empty().then(|| "well".to_owned()),
        }
    }

    #[test]
    fn findings_of_both_hosts_are_listed_once_and_only_dangerous_ones_fail() {
        let checks = judge(
            &[
                examined("thin pools", &[]),
                examined("LVM", &[]),
                examined("caches", &[("sda", Severity::Warning)]),
                examined("syncs", &[("overlay", Severity::Note)]),
                examined("resources", &[("web", Severity::Critical)]),
                examined("thin pools", &[]),
                examined("LVM", &[("kvm-b scans", Severity::Warning)]),
                examined("caches", &[("sda", Severity::Warning)]),
            ],
            false,
        );
        let seen = Vec::from_iter(checks.iter().map(|it| (it.id.as_str(), it.verdict)));
        let expected = [
            ("doctor-thin-pools", Verdict::Passed),
            ("doctor-lvm", Verdict::Warning),
            ("doctor-caches", Verdict::Failed),
            ("doctor-syncs", Verdict::Warning),
            ("doctor-resources", Verdict::Failed),
        ];
        assert_eq!(seen, expected);
    }

    #[test]
    fn the_drain_that_a_power_cut_requires_is_no_warning() {
        for id in [Code::Standby, Code::NoFailover] {
            let drained = [examined("cluster", &[(id.code(), Severity::Warning)])];
            let verdicts = [true, false].map(|needs_drain| judge(&drained, needs_drain)[0].verdict);
            assert_eq!(verdicts, [Verdict::Passed, Verdict::Warning]);
            assert_eq!(judge(&drained, true)[0].next, None);
        }
    }
}
