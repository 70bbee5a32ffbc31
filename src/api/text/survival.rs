//! Formats what would become of guests if their host died, for `status` and `guest list`.
//!
//! A guest or service *survives* if the other host would start it without a command. Its line also has the ages of the
//! last backup and the last verify. An *unprotected* guest is a libvirt domain that no resource names, so it never
//! fails over.

use super::{duration, quoted, wrapped};
use crate::{ResourceStatus, Status, Survival, UnprotectedGuest, unix_seconds};

impl Status {
    /// Whether the guest or service of `resource` would survive its host. `None` if the daemon does not say.
    pub fn survival(&self, resource: &str) -> Option<&Survival> {
        let mut all = self.workloads.iter();
        let workload = all.find(|workload| workload.resource == resource)?;
        workload.survival.as_ref()
    }

    /// The ages of the last backup and of the last verify of `resource`, each as one word such as `3h07m`. The status
    /// has the time 0 for `never`.
    pub fn backup_and_verify_age(&self, resource: &ResourceStatus) -> [String; 2] {
        let times = [resource.last_backup_unix_seconds, resource.last_verify()];
        times.map(|time| match (time, unix_seconds(&self.generated)) {
            (Some(0), _) => "never".to_owned(),
            (Some(time), Some(now)) => duration(now.saturating_sub(time)),
            _ => "unknown".to_owned(),
        })
    }
}

impl ResourceStatus {
    /// When the replicas were last compared or copied in full, in seconds since 1970-01-01 UTC; 0 if never.
    pub fn last_verify(&self) -> Option<u64> {
        let known = self.peers.first()?.volumes.first()?.verification.as_ref()?;
        known.last_complete.as_deref().map_or(Some(0), unix_seconds)
    }
}

/// The `survives:` line for the guest or service of `resource`, followed by the reason if there is one. Empty if the
/// status has no verdict for the resource.
pub(super) fn survival_lines(status: &Status, resource: &ResourceStatus) -> Vec<String> {
    let Some(survival) = status.survival(&resource.name) else {
        return Vec::new();
    };
    let ([backup, verify], word) = (status.backup_and_verify_age(resource), survival.word());
    let line = format!("  survives:{word} last-backup:{backup} last-verify:{verify}");
    let remark = survival.remark().map(|text| wrapped("   ", text));
    [vec![line], remark.unwrap_or_default()].concat()
}

/// Names the unprotected guests of each host that has some.
pub(super) fn unprotected_lines(status: &Status) -> Vec<String> {
    let name = |guest: &UnprotectedGuest| {
        let state = if guest.running { "" } else { "(off)" };
        format!("{}{state}", quoted(&guest.domain))
    };
    let lines = status.unprotected.iter().filter_map(|host| {
        let guests = host.guests.as_ref().filter(|guests| !guests.is_empty())?;
        let names = Vec::from_iter(guests.iter().map(name)).join(", ");
        let mark = if host.current { "" } else { " (last known)" };
        let text = format!("on {}{mark}: {names}", host.node);
        Some(wrapped("unprotected", &text))
    });
    lines.flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::healthy;
    use crate::{SurvivalReason, SurvivalVerdict, UnprotectedGuests, Verification, WorkloadStatus};

    #[test]
    fn a_verdict_stands_beside_the_ages_of_backup_and_verify() {
        let mut status = healthy();
        let mut resource = status.resources[0].clone();
        assert!(survival_lines(&status, &resource).is_empty());
        status.workloads.push(WorkloadStatus {
            resource: resource.name.clone(),
            survival: Some(Survival {
                verdict: SurvivalVerdict::No,
                reason: Some(SurvivalReason::Standby),
                text: "kvm-b is in standby".to_owned(),
            }),
            ..WorkloadStatus::default()
        });
        assert_eq!(status.backup_and_verify_age(&resource), ["unknown"; 2]);
        resource.last_backup_unix_seconds = unix_seconds("2026-11-21T13:00:00Z");
        resource.peers[0].volumes[0].verification = Some(Verification::default());
        assert_eq!(
            survival_lines(&status, &resource),
            [
                "  survives:no last-backup:7h04m last-verify:never",
                "    kvm-b is in standby"
            ]
        );
    }

    #[test]
    fn the_guests_of_a_silent_host_are_marked() {
        let host = |node: &str, current, running| UnprotectedGuests {
            node: node.to_owned(),
            current,
            guests: Some(vec![UnprotectedGuest {
                domain: "lab".to_owned(),
                running,
            }]),
        };
        let status = Status {
            unprotected: vec![host("kvm-a", true, false), host("kvm-b", false, true)],
            ..healthy()
        };
        assert_eq!(
            unprotected_lines(&status),
            [
                "unprotected on kvm-a: lab(off)",
                "unprotected on kvm-b (last known): lab"
            ]
        );
    }
}
