//! Decides how twinblk's libvirt hook answers when libvirt is about to start, restore or receive a guest that uses a
//! replicated resource.
//!
//! Example: a guest's memory is saved on host A, the guest then runs on B, and later libvirt restores the saved memory
//! on A. Its stale page cache would corrupt the newer disk. Only this hook can prevent that, so a restore is
//! refused unless the daemon knows that nothing was written since the save.
//!
//! A start or an incoming migration on a host that cannot serve the disk fails in any case. Refusing it here only gives
//! a better error message, so in doubt it is allowed.

use twinblk_api::LibvirtOperation;

/// Where a resource is served, as this node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Served {
    /// This node is Primary, or is about to be again after a restart.
    Here,
    /// The other node is Primary.
    OnPeer,
    /// It is up, and has no Primary.
    Nowhere,
    /// It is down on this node.
    Down,
    /// The daemon does not run, does not answer, or is of a version without the hook.
    Unknown,
}

/// How a libvirt domain relates to one resource whose configuration has a `[guest]` table.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// The table names this domain.
    pub is_named: bool,
    /// A volume of the resource is among its disks.
    pub has_volume: bool,
    /// Where the resource is served.
    pub served: Served,
    /// The setting `forward`: as Secondary, this node passes a guest's I/O on to the Primary.
    pub forwards: bool,
    /// `twinadm move` is migrating the guest to this node.
    pub is_awaited: bool,
    /// The volumes are known to be as they were when the memory was saved that libvirt is about to restore.
    pub is_save_current: bool,
}

/// The hook's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookDecision {
    /// Let libvirt proceed.
    Allow,
    /// Let libvirt proceed. Also find the guest's process now and give it a guardian, the process that fences it if
    /// this node's lease expires.
    Guard,
    /// Make the operation fail.
    Refuse(HookRefusal),
}

/// Why an operation is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookRefusal {
    /// The saved memory may be older than the disk.
    SavedMemory,
    /// The migration was not started by `twinadm move`, and this node does not forward I/O.
    UnawaitedMigration,
    /// This node neither serves the resource nor forwards to a Primary.
    NotPrimary,
}

/// The answer to `operation` with regard to one resource.
pub fn decide(operation: LibvirtOperation, facts: Facts) -> HookDecision {
    let is_guest = facts.is_named && facts.has_volume;
    match operation {
        LibvirtOperation::Restore if is_guest && facts.is_save_current => match facts.served {
            Served::Here => HookDecision::Allow,
            _ => HookDecision::Refuse(HookRefusal::NotPrimary),
        },
        // A matching name or a matching disk suffices for a refusal: the guest may have been renamed, or saved with the
        // disks that it had before `twinadm guest protect` moved it onto volumes.
        LibvirtOperation::Restore if facts.is_named || facts.has_volume => {
            HookDecision::Refuse(HookRefusal::SavedMemory)
        }
        // Not this resource's guest, twinblk's own migration, or a case of doubt.
        _ if !is_guest || facts.is_awaited || facts.served == Served::Unknown => {
            HookDecision::Allow
        }
        LibvirtOperation::Started => HookDecision::Guard,
        LibvirtOperation::Migrate if !facts.forwards => {
            HookDecision::Refuse(HookRefusal::UnawaitedMigration)
        }
        // libvirt is about to start QEMU, which needs a node that serves its disk or forwards to one.
        LibvirtOperation::Prepare => match facts.served {
            Served::Here => HookDecision::Allow,
            Served::OnPeer if facts.forwards => HookDecision::Allow,
            _ => HookDecision::Refuse(HookRefusal::NotPrimary),
        },
        _ => HookDecision::Allow,
    }
}

#[cfg(test)]
mod tests {
    use super::LibvirtOperation::{Migrate, Prepare, Restore, Started};
    use super::Served::{Down, Here, Nowhere, OnPeer, Unknown};
    use super::*;

    fn all_facts() -> impl Iterator<Item = Facts> {
        let with = |served| {
            (0..32).map(move |bits| Facts {
                is_named: bits & 1 != 0,
                has_volume: bits & 2 != 0,
                forwards: bits & 4 != 0,
                is_awaited: bits & 8 != 0,
                is_save_current: bits & 16 != 0,
                served,
            })
        };
        [Here, OnPeer, Nowhere, Down, Unknown]
            .into_iter()
            .flat_map(with)
    }

    fn is_refused(operation: LibvirtOperation, facts: Facts) -> bool {
        matches!(decide(operation, facts), HookDecision::Refuse(_))
    }

    #[test]
    fn only_current_memory_meets_a_volume_and_a_started_guest_is_never_refused() {
        for facts in all_facts() {
            let is_safe = facts.is_named && facts.is_save_current && facts.served == Here;
            if facts.has_volume {
                assert_eq!(is_refused(Restore, facts), !is_safe, "{facts:?}");
            }
            assert!(!is_refused(Started, facts), "{facts:?}");
        }
    }

    #[test]
    fn other_guests_are_left_alone() {
        for facts in all_facts().filter(|facts| !facts.is_named && !facts.has_volume) {
            for operation in [Prepare, Started, Restore, Migrate] {
                assert_eq!(decide(operation, facts), HookDecision::Allow, "{facts:?}");
            }
        }
    }

    #[test]
    fn the_guest_starts_and_arrives_only_where_it_can_have_its_disk() {
        for facts in all_facts().filter(|facts| facts.is_named && facts.has_volume) {
            let refused = match (facts.served, facts.forwards) {
                _ if facts.is_awaited => [false, false],
                (Unknown, _) | (Here | OnPeer, true) => [false, false],
                (Here, false) => [false, true],
                (Nowhere | Down, true) => [true, false],
                (OnPeer | Nowhere | Down, false) => [true, true],
            };
            let found = [Prepare, Migrate].map(|operation| is_refused(operation, facts));
            assert_eq!(found, refused, "{facts:?}");
        }
    }
}
