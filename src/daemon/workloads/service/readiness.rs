//! Collects what this host has of a service's needs, for the readiness monitor and for the check before a start.
//!
//! A service needs mount points, filesystem drivers, network interfaces and systemd units. The daemon checks them
//! regularly on both hosts, so that `status` warns before a failover would fail. This file gathers the [`Facts`], and
//! the policy's [`judge`] turns them into findings.

pub(super) mod text;

use std::path::Path;

use twinblk_api::{Code, Problem, ReadinessReport};

use super::error::ServiceError;
use super::{RecordFile, addresses, mounts, units};
use crate::workloads::GUARDIANS;
use twinblk_host::config::ServiceDefinition;
use twinblk_policy::readiness::service::{Effect, Facts, Lack, ServiceFinding, judge};

/// Why this host could not run the service usably, whatever its role. It may wait for systemd, but never for a volume.
pub(crate) fn report(
    run_dir: &Path,
    node: &str,
    resource: &str,
    config: &ServiceDefinition,
) -> ReadinessReport {
    let mut report = ReadinessReport::default();
    match facts(&RecordFile::new(&run_dir.join(GUARDIANS), resource), config) {
        Ok(facts) => {
            for finding in judge(&facts) {
                let list = match finding.effect() {
                    Effect::NoStart | Effect::Unreachable => &mut report.obstacles,
                    Effect::NoStartAfterBoot | Effect::Impaired => &mut report.warnings,
                };
                let problem = text::problem(&finding, node, resource, facts.is_here);
                // Several addresses may share an interface, and then give the same problem.
                if !list.contains(&problem) {
                    list.push(problem);
                }
            }
        }
        Err(error) => {
            let what = format!("{node} cannot check what the service {resource} needs: {error}");
            let problem = Problem::new(Code::HostNotReady, what);
            report.warnings.push(problem.about(resource));
        }
    }
    report
}

/// Fails if one of the facts forbids a start.
pub(super) fn check_startable(facts: &Facts) -> Result<(), ServiceError> {
    let forbids = |finding: &ServiceFinding| finding.effect() == Effect::NoStart;
    judge(facts)
        .into_iter()
        .find(forbids)
        .map_or(Ok(()), |finding| Err(ServiceError::NotReady(finding)))
}

pub(super) fn facts(file: &RecordFile, config: &ServiceDefinition) -> Result<Facts, ServiceError> {
    let was_here = file.exists();
    let mut facts = Facts {
        mounts: mounts::facts(&config.mounts, was_here)?,
        lacks: mounts::lacks(&config.mounts),
        ..addresses::facts(&config.addresses)?
    };
    match config.units.is_empty() || units::has_systemd() {
        true => facts.units = units::facts(&config.units)?,
        false => facts.lacks.push(Lack::Systemd),
    }
    // The service's record file exists while the service is on this host, whose mounts and addresses are then its own
    // and no conflict. Check again, since it may have started while the facts were collected.
    facts.is_here = was_here || file.exists();
    Ok(facts)
}
