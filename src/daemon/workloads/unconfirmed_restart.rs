//! Lets guests survive a planned restart of the daemon that the peer has not confirmed.
//!
//! Normally the peer records the restart on disk and grants a long lease, under which guests keep running. A peer that
//! has not confirmed may wait, too, but forgets that if it is restarted itself. So a guest must not run beyond its
//! ordinary lease (P2). The old daemon process stops it with SIGSTOP instead, and postpones the kill by its guardian
//! and the warden, the two processes that enforce the lease. The next daemon process thaws the guest once it is Primary
//! again, or kills it if the peer has served the volume in between.

use nix::sys::signal::Signal;
use replicator::io::clock;
use replicator::types::Instant;

use super::kill_note::KillNote;
use super::watchdog::Warden;
use super::{GUARDIANS, process, tracer};
use crate::state::daemon::{Daemon, timing};
use crate::state::guardian_links::guests_in;
use twinblk_policy::guests::ResourceRole;
use twinblk_policy::guests::exit::Kill;
use twinblk_quorum::controller::restart::restart_lease;

/// Freezes each guest that has only an ordinary lease, and postpones its kill to the end of the long lease. Call it
/// after the threads that renew leases and supervise guests have ended, since they would undo both.
pub(crate) fn freeze_guests(daemon: &Daemon, warden: &Warden) {
    let timing = timing(daemon.config().quorum.timing);
    let guardians = daemon.run_dir().join(GUARDIANS);
    let now = clock::now();
    let (ordinary, long) = (now.plus(timing.lease), now.plus(restart_lease(&timing)));
    let mut postponed = Vec::new();
    for resource in daemon.resources().all() {
        // Services are left out: the kernel would still answer on the IP addresses of a frozen service.
        let is_guest = (resource.guest.as_ref()).is_some_and(|guest| guest.service.is_none());
        let links = daemon.resources().guards_of(resource.id());
        let Some(links) = links.filter(|links| is_guest && !links.is_released()) else {
            continue;
        };
        // Skip a resource that is not Primary here (`None`), or whose lease is longer than an ordinary one, so that its
        // guest may run on. A guest whose lease is over is left to its guardian: the peer may not be waiting at all.
        if links
            .until()
            .is_none_or(|until| until > ordinary || until <= now)
        {
            continue;
        }
        let guests = guests_in(&guardians, &resource.name).into_iter();
        let mut alive = guests.filter_map(process::hold);
        if alive.all(|guest| guest.signal(Signal::SIGSTOP).is_ok()) {
            links.set_until(Some(long));
            postponed.push((resource.id(), long));
        }
    }
    warden.tell(&postponed);
}

/// Whether a guest that an earlier daemon process has left may run: this node serves again, with a lease, and nobody
/// else has served since. Its state machine would thaw it only after a probe, which a frozen QEMU lets time out.
pub(super) fn may_thaw(role: ResourceRole, now: Instant) -> bool {
    let ResourceRole::Primary(activation) = role else {
        return false;
    };
    // `taken` is 0 unless, since this daemon process started, this node has become Primary after the peer was, or after
    // a loss of writes.
    activation.serves && activation.taken == 0 && activation.lease.is_none_or(|until| until > now)
}

/// Kills the frozen guests that an earlier daemon process has left, if their memory is stale: the peer is or was
/// Primary meanwhile, writes were lost, or an operator has stopped the resource. The kill does not wait for the
/// hypervisor, since the daemon might restart again, and its next process might not know that they are stale (G3).
pub(super) fn kill_superseded(daemon: &Daemon, resource: &str, role: ResourceRole) {
    let is_superseded = match role {
        ResourceRole::Primary(activation) => activation.taken > 0,
        ResourceRole::Secondary { superseded } => superseded,
    };
    if !is_superseded {
        return;
    }
    let guardians = daemon.run_dir().join(GUARDIANS);
    for id in guests_in(&guardians, resource) {
        if let Some(guest) = process::hold(id).filter(|_| tracer::is_frozen(id.pid)) {
            guest.signal(Signal::SIGKILL).ok();
            KillNote::new(&guardians, resource)
                .write(id, Kill::Superseded)
                .ok();
        }
    }
}

/// Thaws the guests of `resource`, without asking their state machine.
pub(super) fn thaw_guests(daemon: &Daemon, resource: &str) {
    let guests = guests_in(&daemon.run_dir().join(GUARDIANS), resource);
    for guest in guests.into_iter().filter_map(process::hold) {
        // Fails only if the guest has just ended.
        guest.signal(Signal::SIGCONT).ok();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use twinblk_policy::guests::{ActivationFacts, PrimaryChange};

    #[test]
    fn only_a_guest_with_a_lease_and_current_memory_is_thawed_before_its_probe() {
        let now = clock::now();
        let thaws = |change: &dyn Fn(&mut ActivationFacts)| {
            let mut facts = ActivationFacts {
                number: 1,
                taken: 0,
                lossy: false,
                change: PrimaryChange::None,
                serves: true,
                lease: Some(now.plus(Duration::from_secs(1))),
            };
            change(&mut facts);
            may_thaw(ResourceRole::Primary(facts), now)
        };
        assert!(thaws(&|_| ()));
        assert!(thaws(&|it| it.lease = None));
        assert!(!thaws(&|it| it.lease = Some(now)));
        assert!(!thaws(&|it| it.taken = 1));
        assert!(!thaws(&|it| it.serves = false));
        assert!(!may_thaw(
            ResourceRole::Secondary { superseded: false },
            now
        ));
    }
}
