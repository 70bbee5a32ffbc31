//! What a libvirt domain needs for a disk with `--transport vhost-user`.

use std::path::{Path, PathBuf};

use replicator::admin::ErrorReport;
use replicator::admin::text::quoted;
use twinblk::config::ResourceConfig;
use twinblk::guests::definition::{Backing, VHOST_USER, escaped, shares_memory};

use super::disk::{Found, unfit};
use super::driver;
use crate::context::Context;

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
            .next("add that line on both nodes, then on one after the other: twinadm reexec"));
    }
    let absolute = |it: PathBuf| std::path::absolute(&it).unwrap_or(it);
    Ok(resource
        .vhost_sockets(&context.run_dir)
        .into_iter()
        .map(absolute)
        .collect())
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
    let (
        Backing {
            kind,
            driver,
            source,
        },
        target,
    ) = (backing(socket), escaped(target));
    format!(
        "<disk type='{kind}' device='disk' snapshot='no'>\n  {driver}\n  {source}\n  <target dev='{target}' bus='virtio'/>\n</disk>\n"
    )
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
    Err(unfit(&what, why).next(
        "shut the guest down, `twinadm guest bind` the disk without --transport, and start it",
    ))
}
