//! Predicts what becomes of a resource and its guest while its Primary hears no other node, for `what-if switch` and
//! `qualify`. Does no I/O.
//!
//! For example, the only switch reboots. The Primary's *lease*, the peer's promise not to take over, then expires, so
//! its guests must not keep running. Most are frozen, and continue if the network returns within their `freeze-limit`.
//! But a guest with a passed-through network card is killed, and its administrator wants to know that beforehand.

use replicator::types::GuestPhase;
use twinblk_api::{ResourceStatus, Status};

/// The effect of the network outage on one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    /// The Primary has the only copy in sync, so it needs no lease.
    Unaffected,
    /// No managed guest runs, and requests are not served.
    Held,
    /// The guest is paused, for at most this time.
    Frozen { limit_seconds: u64 },
    /// The guest or service cannot be frozen, so it is killed.
    Killed(Reason),
    /// The host does not say whether it can freeze the guest.
    Unknown,
}

/// Why a workload is not frozen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Service,
    ZeroLimit,
    Obstacle(String),
}

impl Outage {
    /// `host` is the status of the node that serves `resource`.
    pub(crate) fn of(host: &Status, resource: &ResourceStatus) -> Self {
        if resource.in_sync == [host.node.as_str()] {
            return Self::Unaffected;
        }
        let guest = resource.guest.as_ref();
        let is_off = |phase| matches!(phase, GuestPhase::Off | GuestPhase::Blocked);
        let Some(guest) = guest.filter(|guest| !is_off(guest.phase())) else {
            return Self::Held;
        };
        let mut workloads = host.workloads.iter();
        let workload = workloads.find(|workload| workload.resource == resource.name);
        let obstacle = workload.and_then(|workload| workload.freeze_obstacle.clone());
        match (
            workload.and_then(|workload| workload.freeze_limit_seconds),
            obstacle,
        ) {
            _ if guest.service => Self::Killed(Reason::Service),
            (_, Some(obstacle)) => Self::Killed(Reason::Obstacle(obstacle)),
            (Some(0), None) => Self::Killed(Reason::ZeroLimit),
            (Some(limit_seconds), None) => Self::Frozen { limit_seconds },
            (None, None) => Self::Unknown,
        }
    }
}

impl Reason {
    pub(crate) fn words(&self) -> &str {
        match self {
            Self::Service => "a service is never frozen",
            Self::ZeroLimit => "its freeze-limit is zero",
            Self::Obstacle(obstacle) => obstacle,
        }
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::{GuestStatus, Status, WorkloadStatus};

    use super::Outage::{Frozen, Held, Killed, Unaffected, Unknown};
    use super::*;

    #[test]
    fn a_freeze_is_promised_only_if_the_host_confirms_that_it_can() {
        let card = Reason::Obstacle("card".to_owned());
        for (in_sync, state, service, limit, obstacle, expected) in [
            (
                "a b",
                "running",
                false,
                Some(9),
                None,
                Frozen { limit_seconds: 9 },
            ),
            (
                "b",
                "paused",
                false,
                Some(9),
                None,
                Frozen { limit_seconds: 9 },
            ),
            ("a", "running", true, None, None, Unaffected),
            ("a b", "off", false, None, None, Held),
            (
                "a b",
                "running",
                true,
                Some(9),
                None,
                Killed(Reason::Service),
            ),
            (
                "a b",
                "running",
                false,
                Some(0),
                None,
                Killed(Reason::ZeroLimit),
            ),
            ("a b", "running", false, Some(9), Some("card"), Killed(card)),
            ("a b", "running", false, None, None, Unknown),
            ("a b", "unknown", false, None, None, Unknown),
        ] {
            let workload = WorkloadStatus {
                freeze_limit_seconds: limit,
                freeze_obstacle: obstacle.map(str::to_owned),
                ..WorkloadStatus::default()
            };
            let mut host = Status {
                node: "a".to_owned(),
                schema: String::new(),
                generated: String::new(),
                cluster: Default::default(),
                resources: Vec::new(),
                ..Status::default()
            };
            host.workloads.push(workload);
            let resource = ResourceStatus {
                in_sync: in_sync.split(' ').map(str::to_owned).collect(),
                guest: Some(GuestStatus {
                    state: state.to_owned(),
                    service,
                    ..GuestStatus::default()
                }),
                ..ResourceStatus::default()
            };
            assert_eq!(Outage::of(&host, &resource), expected, "{resource:?}");
        }
    }
}
