//! Waits until a libvirt guest of this host is in a stable state, before a command copies or attaches its disks.
//!
//! - A guest that is shutting down is awaited, since a copy would end with its QEMU.
//! - A running guest whose NBD connection was lost in a daemon restart is made to reconnect, since a copy would fail at
//!   its first read. The daemon does that only for the guests that it manages, and `guest migrate-out` is for the
//!   others.
//! - A guest that the daemon has frozen, or keeps paused until its disks are back, is refused.

use replicator::types::GuestPhase;
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, GuestStatus, ResourceStatus};
use twinblk_host::libvirt::{Libvirt, Xml};
use twinblk_host::qemu_disks::{
    Export, READS_TO_CONNECT, RECONNECT_TIMEOUT, exports_without_delay, nbd_nodes, read_node,
};
use twinblk_host::wait::{Timeout, Wait, scaled};
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::condition::{Action, Condition, END_TIMEOUT, Treatment, treatment};

use crate::client;
use crate::context::Context;

/// Returns when the guest is in a state in which `action`, the calling command, can work on its disks. The guest is
/// neither resumed nor woken. A dry run does not wait.
pub(crate) fn settle(
    context: &Context,
    libvirt: &Libvirt,
    domain: &str,
    action: Action,
) -> Result<(), ErrorReport> {
    if context.dry_run {
        return Ok(());
    }
    if halted_domains(context).contains(&domain.to_owned()) {
        let why = "it is frozen, or paused until it has its disks again";
        return Err(Code::GuestHalted
            .error(format!("{domain} is left as it is"), why)
            .next("it continues by itself; to see what it waits for: twinadm status"));
    }
    // libvirt answers nothing about a domain while it waits for its QEMU to exit, which it does for up to 40 s.
    let slow_domain = libvirt.patient().domain(domain);
    let mut wait = Wait::new(context.timeout.unwrap_or(scaled(END_TIMEOUT))).slow();
    let (mut start_wait, mut has_announced_wait) = (None, false);
    loop {
        let (condition, resources) = (slow_domain.condition()?, resources(context));
        // From the end of a guest's process until the daemon knows how it ended, it shows the guest as starting.
        if guest_in(&resources, domain).is_some_and(|guest| guest.phase() == GuestPhase::Starting) {
            let start_wait = start_wait.get_or_insert_with(|| Wait::new(Timeout::Query).slow());
            if start_wait.pause().is_ok() {
                continue;
            }
        }
        // Go on if the guest is off, wait if it is shutting down, and otherwise repair its NBD connections.
        match treatment(with_status(condition, domain, &resources), action) {
            Treatment::Offline => return Ok(()),
            Treatment::AwaitOff => {}
            _ => return reconnect(context, libvirt, domain),
        }
        if !std::mem::replace(&mut has_announced_wait, true) {
            context.tell(&format!("waiting until {domain} has shut down"));
        }
        if wait.pause().is_err() {
            let what = format!("{domain} is left as it is");
            let report = Code::TimedOut.error(what, "it is still shutting down");
            return Err(report.next("run the command again, or give it a longer --timeout"));
        }
    }
}

/// The guests that the daemon has frozen, or keeps paused for their disks. libvirt may report them as running, and
/// waits for ever if it has to ask their QEMU.
pub(crate) fn halted_domains(context: &Context) -> Vec<String> {
    let Ok(status) = client::status_if_running(context) else {
        return Vec::new();
    };
    let halted = status.resources.into_iter().filter_map(|resource| {
        let is_paused = status.cluster.self_check.iter().any(|problem| {
            problem.is(Code::GuestAwaitsDisks)
                && problem.is_alarm()
                && problem.resource.as_ref() == Some(&resource.name)
        });
        resource
            .guest
            .filter(|guest| is_paused || guest.phase() == GuestPhase::Frozen)
    });
    halted.map(|guest| guest.domain).collect()
}

/// The status of the local daemon's resources; empty if no daemon runs.
fn resources(context: &Context) -> Vec<ResourceStatus> {
    client::status_if_running(context).map_or_default(|status| status.resources)
}

fn guest_in<'a>(resources: &'a [ResourceStatus], domain: &str) -> Option<&'a GuestStatus> {
    let mut guests = resources
        .iter()
        .filter_map(|resource| resource.guest.as_ref());
    guests.find(|guest| !guest.service && guest.domain == domain)
}

/// Adds to libvirt's `condition` what only the daemon knows: that it has asked the guest to shut down, or that the
/// process of a guest that is off still exists.
fn with_status(condition: Condition, domain: &str, resources: &[ResourceStatus]) -> Condition {
    let guest = guest_in(resources, domain).filter(|guest| guest.pid.is_some());
    match (condition, guest.map(|guest| guest.phase())) {
        (Condition::Off, Some(_)) | (_, Some(GuestPhase::Killing)) => Condition::Exiting,
        (_, Some(GuestPhase::Stopping)) => Condition::ShuttingDown,
        _ => condition,
    }
}

/// Whether `export` is a volume that this host serves, and that has no client.
fn is_unconnected(export: &Export, resources: &[ResourceStatus]) -> bool {
    let mut served = resources.iter().filter(|resource| resource.is_primary());
    served.any(|resource| {
        let first = resource.volumes.first().map_or(0, |volume| volume.volume);
        let number = export.volume_in(&resource.name, first);
        (resource.volumes.iter())
            .any(|volume| Some(volume.volume) == number && volume.nbd_clients == 0)
    })
}

/// Makes QEMU read from each disconnected NBD disk that has no reconnect delay, until the daemon reports a client for
/// it. QEMU reconnects such a disk only at its next request, which an idle guest may never send.
fn reconnect(context: &Context, libvirt: &Libvirt, domain: &str) -> Result<(), ErrorReport> {
    let refusal = |why: String| {
        let what = format!("{domain} has lost the connection to a disk");
        Code::LibvirtFailed
            .error(what, why)
            .next("the daemon's log says why it refuses a client: journalctl -u twinblkd")
            .next(format!(
                "a new start connects it again: virsh shutdown {0}; then: virsh start {0}",
                quoted(domain)
            ))
    };
    let failed = |fault| match fault {
        Fault::Said(why) => refusal(why),
        _ => refusal("its QEMU does not answer".to_owned()),
    };
    let monitor = libvirt.domain(domain);
    let mut exports = exports_without_delay(&monitor.xml(Xml::Live)?);
    let mut wait = Wait::new(scaled(RECONNECT_TIMEOUT))
        .slow()
        .repeating(READS_TO_CONNECT);
    while !exports.is_empty() {
        let resources = resources(context);
        exports.retain(|export| is_unconnected(export, &resources));
        let Some(Export { name, .. }) = exports.first() else {
            break;
        };
        for node in nbd_nodes(&monitor).map_err(failed)? {
            if exports.iter().any(|export| export.name == node.export.name) {
                read_node(&monitor, &node.name).map_err(failed)?;
            }
        }
        wait.pause()
            .map_err(|_| refusal(format!("its QEMU does not connect to {name} again")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use replicator::types::Role;
    use twinblk_api::VolumeStatus;

    use super::*;

    fn resource(phase: GuestPhase, pid: Option<i32>) -> [ResourceStatus; 1] {
        let guest = GuestStatus {
            domain: "db".to_owned(),
            state: phase.word().to_owned(),
            pid,
            ..GuestStatus::default()
        };
        let volume = |(volume, nbd_clients)| VolumeStatus {
            volume,
            nbd_clients,
            ..VolumeStatus::default()
        };
        [ResourceStatus {
            name: "vm-db".to_owned(),
            role: Some(Role::Primary),
            guest: Some(guest),
            volumes: [(0, 1), (3, 0)].map(volume).to_vec(),
            ..ResourceStatus::default()
        }]
    }

    #[test]
    fn a_guest_is_awaited_from_the_request_to_shut_down_until_its_process_is_gone() {
        use Condition::{Off, Paused, Running};
        for (condition, phase, pid, expected) in [
            (Running, GuestPhase::Running, Some(7), Treatment::Proceed),
            (Running, GuestPhase::Stopping, Some(7), Treatment::AwaitOff),
            // It is about to be resumed for its shutdown.
            (Paused, GuestPhase::Stopping, Some(7), Treatment::AwaitOff),
            (Running, GuestPhase::StopFailed, Some(7), Treatment::Proceed),
            (Running, GuestPhase::Killing, Some(7), Treatment::AwaitOff),
            (Off, GuestPhase::Running, Some(7), Treatment::AwaitOff),
            (Off, GuestPhase::Off, None, Treatment::Offline),
        ] {
            let resources = resource(phase, pid);
            let refined = with_status(condition, "db", &resources);
            assert_eq!(
                treatment(refined, Action::Backup),
                expected,
                "{condition:?} {phase:?}"
            );
            assert_eq!(with_status(condition, "other", &resources), condition);
        }
    }

    #[test]
    fn only_a_served_volume_without_a_client_is_reconnected() {
        let mut resources = resource(GuestPhase::Running, None);
        let export = |name: &str| Export {
            name: name.to_owned(),
            socket: String::new(),
        };
        let names = ["vm-db", "vm-db/3", "vm-db/4", "vm-web/3"];
        let found = names.map(|name| is_unconnected(&export(name), &resources));
        assert_eq!(found, [false, true, false, false]);
        resources[0].role = Some(Role::Secondary);
        assert!(!is_unconnected(&export("vm-db/3"), &resources));
    }
}
