//! What a libvirt domain needs for a disk with `--transport vhost-user`.

use std::path::{Path, PathBuf};

use replicator::admin::ErrorReport;
use replicator::admin::text::quoted;
use twinblk_control::guests::definition::{Backing, Inventory, VHOST_USER, escaped, shares_memory};
use twinblk_host::config::{Config, ResourceConfig};
use twinblk_host::libvirt::{Libvirt, Xml, if_defined};

use super::defined::is_export_of;
use super::disk::{Found, unfit};
use super::driver;
use crate::client::orders::snapshot;
use crate::context::Context;
use crate::operations::resource::{find, status_of};

/// The element of a domain that lets the daemon reach the guest's buffers.
pub(crate) const SHARED_MEMORY: &str =
    "<memoryBacking><source type='memfd'/><access mode='shared'/></memoryBacking>";

/// Absolute paths of the sockets of all volumes.
///
/// # Errors
/// If the resource has none.
pub(crate) fn sockets(
    context: &Context,
    resource: &ResourceConfig,
) -> Result<Vec<PathBuf>, ErrorReport> {
    let name = &resource.name;
    if !resource.vhost_user {
        let what = format!("{name} is not served over vhost-user");
        return Err(unfit(&what, "its table lacks `vhost-user = true`")
            .next(format!("twinadm set {name}.vhost-user true --restart")));
    }
    Ok(paths(context, resource))
}

/// Like [`sockets`], even if they are not served yet.
pub(crate) fn paths(context: &Context, resource: &ResourceConfig) -> Vec<PathBuf> {
    let mut resource = resource.clone();
    resource.vhost_user = true;
    let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
    let sockets = resource.vhost_sockets(&context.run_dir);
    sockets.into_iter().map(absolute).collect()
}

/// The part of a disk element that names a socket. Without `reconnect` a restart of the daemon would cost the guest its
/// disk.
pub(crate) fn backing(socket: &Path) -> Backing {
    let path = escaped(&socket.display().to_string());
    Backing {
        kind: VHOST_USER,
        driver: driver("raw", ""),
        source: format!(
            "<source type='unix' path='{path}'>\n    <reconnect enabled='yes' timeout='1'/>\n  </source>"
        ),
    }
}

/// The disk element for one volume.
pub(crate) fn disk(socket: &Path, target: &str) -> String {
    super::element(&backing(socket), target, "virtio")
}

/// Refuses a disk that is not on the virtio bus.
pub(crate) fn check_target(target: &str) -> Result<(), ErrorReport> {
    if target.starts_with("vd") {
        return Ok(());
    }
    let what = format!("{target} cannot use vhost-user");
    Err(
        unfit(&what, "only virtio disks can, whose names begin with vd")
            .next("use --transport nbd"),
    )
}

/// Refuses a disk that the guest could not use over vhost-user. `format`: that of its data.
pub(crate) fn check_disk(found: &Found<'_>, format: &str) -> Result<(), ErrorReport> {
    check_target(&found.disk.target)?;
    let what = format!("{} stays as it is", found.name());
    if format != "raw" {
        let why =
            format!("its format is {format}, and over vhost-user the guest sees the raw volume");
        return Err(unfit(&what, &why).next("use --transport nbd"));
    }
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
pub(crate) fn check_copy(found: &Found<'_>) -> Result<(), ErrorReport> {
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

/// Refuses to give up the sockets of `resource` while a guest may need them: the next start of a daemon would close them.
pub(crate) fn check_unused(
    context: &Context,
    config: &Config,
    resource: &ResourceConfig,
) -> Result<(), ErrorReport> {
    let (name, here) = (&resource.name, snapshot(context, None)?);
    let what = format!("{name} keeps its vhost-user sockets");
    if let Some(guest) = super::libvirt_table(resource) {
        let libvirt = Libvirt::of(config.node_id(&here.node).and_then(|it| config.node(it)));
        // A guest that libvirt does not know needs nothing.
        let defined = if_defined(libvirt.domain(&guest.domain).xml(Xml::Next))?.unwrap_or_default();
        let disks = Inventory::of(&defined).unwrap_or_default().disks;
        if disks
            .iter()
            .any(|it| it.is_vhost_user && it.source.iter().any(|it| is_export_of(it, name)))
        {
            return Err(
                unfit(&what, "its guest would not start without them").next(format!(
                    "to switch it back: twinadm guest transport {} nbd",
                    quoted(&guest.domain)
                )),
            );
        }
    }
    let primary = find(&here, name).and_then(|own| own.view_primary.as_ref());
    let there = status_of(&context.at(primary.unwrap_or(&here.node)), name)?;
    let runs = there.guest.is_some_and(|guest| guest.pid.is_some());
    let mut volumes = there.volumes.iter();
    match volumes
        .any(|volume| volume.export_vhost_user.is_some() && (runs || volume.nbd_clients > 0))
    {
        true => Err(unfit(
            &what,
            "a guest runs on it, and may have been started with them",
        )
        .next("leave them, since they do no harm; or stop the guest, and run the command again")),
        false => Ok(()),
    }
}
