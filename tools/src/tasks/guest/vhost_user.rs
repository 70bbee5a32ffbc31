//! Checks whether a libvirt guest can use, or may stop using, vhost-user for its disks.
//!
//! With vhost-user the daemon serves the guest's virtio queues directly, in place of QEMU's NBD client. So the guest's
//! memory must be shared, the disk must be a raw virtio disk, and nothing in QEMU's block layer (image formats,
//! encryption, block copy) applies to it.

use twinblk_api::ErrorReport;
use twinblk_api::text::quoted;
use twinblk_host::config::{Config, ResourceConfig};
use twinblk_host::libvirt::{Libvirt, Xml, if_defined};
use twinblk_policy::guests::definition::{
    VhostUse, disk_of, is_virtio, shares_memory, vhost_user_obstacle,
};

use super::disk::{LibvirtDisk, unfit};
use crate::client::orders::snapshot;
use crate::context::Context;
use crate::tasks::resource::status_of;

/// The element of a domain that lets the daemon reach the guest's buffers.
pub(crate) const SHARED_MEMORY: &str =
    "<memoryBacking><source type='memfd'/><access mode='shared'/></memoryBacking>";

/// Why a disk cannot use vhost-user.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unfit {
    #[error("{0} is no virtio disk, and only those can use vhost-user")]
    Bus(String),
    #[error("{0} is {1}, and over vhost-user the guest sees the raw volume")]
    Format(String, String),
    #[error("{0} has <{1}>, which libvirt refuses for vhost-user")]
    Element(String, &'static str),
    #[error(
        "it has no disk on its resource's first volume, by whose socket the daemons would recognise it"
    )]
    NoFirstVolume,
    #[error("its definition cannot be edited")]
    Unreadable,
}

impl Unfit {
    pub(crate) fn report(&self, domain: &str) -> ErrorReport {
        let next = match self {
            Self::Format(..) | Self::Element(_, "encryption" | "slices") => {
                "keep NBD for this guest".to_owned()
            }
            _ => format!(
                "change that, then run the command again: virsh edit {}",
                quoted(domain)
            ),
        };
        unfit(&format!("{domain} stays as it is"), &self.to_string()).next(next)
    }
}

/// Refuses a disk of `definition` that could not use vhost-user. If the disk is about to get new storage, `format` is
/// the image format of that storage.
pub(crate) fn check_disk(
    definition: &str,
    target: &str,
    format: Option<&str>,
) -> Result<(), Unfit> {
    let disk = disk_of(definition, target).ok_or(Unfit::Unreadable)?;
    // An element in the old `<source>`, such as encryption, is an obstacle only if that source stays.
    let in_source = disk.source_needs.filter(|_| format.is_none());
    let (name, format) = (target.to_owned(), format.unwrap_or(&disk.top.format));
    match in_source.or_else(|| vhost_user_obstacle(definition, target)) {
        _ if format != "raw" => Err(Unfit::Format(name, format.to_owned())),
        Some(element) => Err(Unfit::Element(name, element)),
        None if is_virtio(definition, target) => Ok(()),
        None => Err(Unfit::Bus(name)),
    }
}

/// Whether the guest of `resource` uses vhost-user from its next start on.
pub(crate) fn is_defined(
    libvirt: &Libvirt,
    resource: &ResourceConfig,
) -> Result<bool, ErrorReport> {
    let Some(guest) = super::libvirt_table(resource) else {
        return Ok(false);
    };
    let defined = if_defined(libvirt.domain(&guest.domain).xml(Xml::Next))?;
    Ok(defined.is_some_and(|xml| VhostUse::of(&xml).on(&resource.name).is_used()))
}

/// Refuses to bind a disk that the guest could not use over vhost-user. `format` is the image format of the volume's
/// data.
pub(crate) fn check_bind(found: &LibvirtDisk<'_>, format: &str) -> Result<(), ErrorReport> {
    check_disk(&found.definition, &found.disk.target, Some(format))
        .map_err(|why| why.report(&found.disk.domain))?;
    let what = format!("{} stays as it is", found.name());
    if !shares_memory(&found.other_disks()) {
        let why = "vhost-user needs the guest's memory to be shared, in a memfd or in huge pages";
        let domain = quoted(&found.disk.domain);
        return Err(unfit(&what, why).next(format!(
            "add {SHARED_MEMORY} to the domain: virsh edit {domain}"
        )));
    }
    Ok(())
}

/// Refuses to copy a disk that uses vhost-user.
pub(crate) fn check_copy(found: &LibvirtDisk<'_>) -> Result<(), ErrorReport> {
    if !found.defined.is_vhost_user {
        return Ok(());
    }
    let what = format!("{} is not copied", found.name());
    let why = "it uses vhost-user, so its data do not pass through QEMU, which makes the copy";
    Err(unfit(&what, why).next(format!(
        "switch it to NBD, and start it anew: twinadm guest transport {} nbd",
        quoted(&found.disk.domain)
    )))
}

/// Refuses to unset the resource's configuration key `vhost-user` while a guest may need the vhost-user sockets.
/// Without the key, QEMU's group may lose access to them.
pub(crate) fn check_unused(
    context: &Context,
    config: &Config,
    resource: &ResourceConfig,
) -> Result<(), ErrorReport> {
    let (name, here) = (&resource.name, snapshot(context, None)?);
    let what = format!("{name} keeps `vhost-user`, which gives QEMU's group access to its sockets");
    if let Some(guest) = super::libvirt_table(resource) {
        let libvirt = Libvirt::of(config.node_named(&here.node));
        if is_defined(&libvirt, resource)? {
            let domain = quoted(&guest.domain);
            let next = format!("to switch it back: twinadm guest transport {domain} nbd");
            return Err(unfit(&what, "its guest would not start without them").next(next));
        }
    }
    // A running guest may use the sockets although its definition no longer does, so ask the Primary.
    let primary = here
        .resource(name)
        .and_then(|own| own.view_primary.as_ref());
    let there = status_of(&context.at(primary.unwrap_or(&here.node)), name)?;
    let runs = there.guest.is_some_and(|guest| guest.pid.is_some());
    let mut served = there
        .volumes
        .iter()
        .filter(|own| own.export_vhost_user.is_some());
    if !served.any(|volume| runs || volume.nbd_clients > 0) {
        return Ok(());
    }
    let why = "a guest runs on it, and may have been started with them";
    let next = "leave them, since they do no harm; or stop the guest, and run the command again";
    Err(unfit(&what, why).next(next))
}
