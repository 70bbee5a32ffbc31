//! Gathers the facts for `twinadm doctor` that need direct access to this host. From libvirt it reads whether each
//! guest's disks survive a restart of the daemon, and whether the guest autostarts. From the file modes it finds the
//! NBD sockets that QEMU's user may not open.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::unistd::{Group, User};
use replicator::types::NodeId;
use twinblk_api::Status;
use twinblk_host::config::Config;
use twinblk_host::libvirt::{Libvirt, LibvirtError, Xml};
use twinblk_policy::guests::definition::{ConnectionKind, connections};

use super::judge::{DiskSettings, Guest, Guests, InaccessibleSocket};
use crate::client::bench::export_of;
use crate::client::local::{data_node, node_name};
use crate::context::Context;

/// Users as which libvirt runs QEMU: on Debian, and on other distributions.
const QEMU_USERS: [&str; 2] = ["libvirt-qemu", "qemu"];

/// The configuration, and the data node of this host; `None` on the arbitrator, or if `--node` names another node.
pub(super) fn this_host(context: &Context) -> Option<(Config, NodeId)> {
    let name = node_name(context, "doctor").ok()?;
    let config = context.usable_config()?;
    let node = data_node(&config, &name).ok()?;
    Some((config, node))
}

/// Guests of this host that use a resource; `None` if there are none, or this host has no libvirt.
pub(super) fn guests(context: &Context, status: &Status) -> Option<Guests> {
    let (config, node) = this_host(context)?;
    let libvirt = Libvirt::for_checks(config.node(node)?);
    let mut can_reconnect = None;
    let mut check_guest = |name: &str, resource: &str, home: Option<String>| {
        let domain = libvirt.domain(name);
        // Only the definition for the next start is checked. The daemon itself reports on the running QEMU (W0333).
        let Some(disks) = disk_settings(&domain.xml(Xml::Next)?, resource) else {
            return Ok(None);
        };
        Ok(Some(Guest {
            domain: name.to_owned(),
            resource: resource.to_owned(),
            home,
            disks,
            can_reconnect: *can_reconnect
                .get_or_insert_with(|| libvirt.supports_reconnect() != Some(false)),
            autostart: domain.autostarts()?,
        }))
    };
    let mut guests = Guests::default();
    for resource in &status.resources {
        let Some(guest) = resource.guest.as_ref().filter(|guest| !guest.service) else {
            continue;
        };
        // With `replicate-state` (`state_copy` is set), the Primary's definition is copied to the other host, so the
        // advice names the Primary as the `home` on which to edit it. Otherwise each host keeps its own.
        let home = resource
            .view_primary
            .clone()
            .filter(|_| guest.state_copy.is_some());
        match check_guest(&guest.domain, &resource.name, home) {
            Ok(found) => guests.checked.extend(found),
            // The guest is not defined on this host, so there is nothing to check here.
            Err(LibvirtError::NoDomain { .. }) => {}
            Err(LibvirtError::Failed { .. } | LibvirtError::Incomplete) => {
                guests.is_incomplete = true
            }
            Err(error) => {
                // If libvirt fails at once and for the first guest, the host may simply have none. That is not reported
                // as an incomplete check.
                let is_slow = matches!(error, LibvirtError::TimedOut { .. });
                guests.is_incomplete |= is_slow || !guests.checked.is_empty();
                // libvirt itself is unreachable or hangs, so each further guest would fail, too, perhaps as slowly.
                break;
            }
        }
    }
    (guests.is_incomplete || !guests.checked.is_empty()).then_some(guests)
}

/// The weakest settings among the disks that are volumes of the resource; `None` if the domain has none. Pure.
fn disk_settings(xml: &str, resource: &str) -> Option<DiskSettings> {
    let mut ours = connections(xml).ok()?;
    // The target of a block copy (`is_mirror`) is not a disk of the guest yet. Exports are named `RES` or `RES/VOL`.
    ours.retain(|disk| !disk.is_mirror && disk.export.split('/').next() == Some(resource));
    let ours = ours.iter().map(|disk| match disk.kind {
        ConnectionKind::Nbd { delay_secs, pauses } => DiskSettings {
            reconnect_delay: delay_secs,
            pauses,
            loses_vhost_user: false,
        },
        ConnectionKind::VhostUser { reconnects } => DiskSettings {
            // vhost-user has no such delay and fails no requests. These values are neutral in the reduction below.
            reconnect_delay: Some(u64::MAX),
            pauses: true,
            loses_vhost_user: !reconnects,
        },
    });
    ours.reduce(|one, other| DiskSettings {
        reconnect_delay: one.reconnect_delay.min(other.reconnect_delay),
        pauses: one.pauses && other.pauses,
        loses_vhost_user: one.loses_vhost_user || other.loses_vhost_user,
    })
}

/// NBD sockets of this host that QEMU may not open, whether a guest uses them yet or not. `None` if this host has no
/// user for QEMU, or nothing is up.
pub(super) fn denied_sockets(
    context: &Context,
    status: &Status,
) -> Option<Vec<InaccessibleSocket>> {
    let exports = status
        .resources
        .iter()
        .filter_map(|resource| export_of(resource.volumes.first()?));
    let sockets = Vec::from_iter(exports.map(|(socket, _)| socket));
    if sockets.is_empty() || node_name(context, "doctor").is_err() {
        return None;
    }
    let user = QEMU_USERS
        .iter()
        .find_map(|name| User::from_name(name).ok().flatten())?;
    let denied = sockets
        .into_iter()
        .filter(|path| may_write(Path::new(path), &user) == Some(false));
    let with_user = |path| InaccessibleSocket {
        path,
        user: user.name.clone(),
    };
    Some(denied.map(with_user).collect())
}

/// Whether the file's mode lets `user` write to it; `None` if there is no file.
fn may_write(path: &Path, user: &User) -> Option<bool> {
    let found = fs::metadata(path).ok()?;
    let in_group = || {
        let group = Group::from_gid(found.gid().into()).ok().flatten();
        found.gid() == user.gid.as_raw() || group.is_some_and(|it| it.mem.contains(&user.name))
    };
    let write_bit = match found.uid() == user.uid.as_raw() {
        true => 0o200,
        false if in_group() => 0o020,
        false => 0o002,
    };
    Some(found.mode() & write_bit != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOMAIN: &str = "<domain><devices><disk type='file'><source file='/cd.iso'/></disk>\
        <disk type='network'><driver error_policy='stop'/><source protocol='nbd' name='vm-db' index='2'><host transport='unix' socket='/s'/>\
        </source></disk>\
        <disk type='network'><source protocol=\"nbd\" name=\"vm-web\"><host transport='unix' socket='/s'/>\
        <reconnect enabled='yes' delay='30'/></source></disk></devices></domain>";

    #[test]
    fn the_delay_is_that_of_the_resources_own_disk() {
        let settings =
            |xml: &str, name| disk_settings(xml, name).map(|it| (it.reconnect_delay, it.pauses));
        assert_eq!(settings(DOMAIN, "vm-web"), Some((Some(30), false)));
        assert_eq!(settings(DOMAIN, "vm-db"), Some((None, true)));
        assert_eq!(settings(DOMAIN, "vm"), None);
        assert_eq!(settings("<source ", "vm"), None);
        let reports_reads = DOMAIN.replace("<driver ", "<driver rerror_policy='report' ");
        assert_eq!(settings(&reports_reads, "vm-db"), Some((None, false)));
        let two_volumes = DOMAIN.replace("'vm-db'", "'vm-web/1'");
        assert_eq!(settings(&two_volumes, "vm-web"), Some((None, false)));
    }

    #[test]
    fn a_vhost_user_disk_has_to_reconnect() {
        let loses = |inside: &str, name| {
            let source = format!(
                "<source type='unix' path='/run/twinblk/vhost/vm.2.sock'>{inside}</source>"
            );
            let xml = format!("<domain><disk type='vhostuser'>{source}</disk></domain>");
            disk_settings(&xml, name).map(|it| it.loses_vhost_user)
        };
        assert_eq!(loses("", "vm"), Some(true));
        assert_eq!(
            loses("<reconnect enabled='yes' timeout='1'/>", "vm"),
            Some(false)
        );
        assert_eq!(loses("", "vm-web"), None);
    }
}
