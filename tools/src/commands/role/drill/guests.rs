//! Observes the guests before and after a failover drill (`twinadm drill isolate`), to report which were killed and
//! whether they run again. Only a resource's Primary knows the state of its guest, so both data nodes are asked.

use std::collections::BTreeMap;

use replicator::types::{GuestPhase, Role};
use twinblk_api::GuestStatus;

use crate::client;
use crate::context::Context;
use twinblk_host::rpc;
use twinblk_host::wait::{Deadline, Wait};

/// The guests by resource, each as the Primary reports it.
pub(super) type Guests = BTreeMap<String, GuestStatus>;

/// Asks each of `nodes`. One that does not answer is left out.
pub(super) fn observe(nodes: &[Context]) -> Guests {
    let statuses = nodes
        .iter()
        .filter_map(|node| client::query(node, rpc::status(None)).ok());
    let resources = statuses.flat_map(|status| status.resources);
    let served = resources.filter(|resource| resource.role == Some(Role::Primary));
    served
        .filter_map(|resource| Some((resource.name, resource.guest?)))
        .collect()
}

/// Waits until each guest that ran `before` runs again, or is `Blocked`, which means that it cannot be started. Returns
/// the last observation, also at the deadline.
pub(super) fn wait_until_settled(nodes: &[Context], before: &Guests, deadline: Deadline) -> Guests {
    let mut wait = Wait::new(deadline);
    loop {
        let now = observe(nodes);
        let is_settled = |name| {
            now.get(name)
                .is_some_and(|guest| runs(guest) || guest.phase() == GuestPhase::Blocked)
        };
        let mut ran = before.iter().filter(|(_, guest)| runs(guest));
        if ran.all(|(name, _)| is_settled(name)) || wait.pause().is_err() {
            return now;
        }
    }
}

pub(super) fn runs(guest: &GuestStatus) -> bool {
    guest.phase().is_running()
}

/// The node on which the guest's process has ended between two observations. Without a process id, only a change of the
/// node shows it.
pub(super) fn killed_on(before: &GuestStatus, after: &GuestStatus) -> Option<String> {
    let had_process = before.pid.is_some() || runs(before);
    let is_same = before.node == after.node && before.pid == after.pid;
    before.node.clone().filter(|_| had_process && !is_same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_was_killed_if_its_process_is_another_one() {
        let guest = |node: &str, state: &str, pid| GuestStatus {
            node: Some(node.to_owned()),
            state: state.to_owned(),
            pid,
            ..GuestStatus::default()
        };
        let before = guest("kvm-a", "running", Some(7));
        assert_eq!(killed_on(&before, &before), None);
        for after in [
            guest("kvm-a", "running", Some(8)),
            guest("kvm-a", "blocked", None),
            guest("kvm-b", "running", Some(7)),
        ] {
            assert_eq!(killed_on(&before, &after).as_deref(), Some("kvm-a"));
        }
        let started = guest("kvm-b", "running", Some(9));
        assert_eq!(killed_on(&guest("kvm-a", "off", None), &started), None);
    }
}
