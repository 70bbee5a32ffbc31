//! `twinadm guest bind` and `guest unbind`: repoint one disk in the libvirt definition of a guest that is shut off.
//! `bind` points it to a twinblk volume, over NBD or vhost-user; `unbind` points it to a plain file or device.
//!
//! No data are copied, unlike with `guest migrate-in` and `migrate-out`: the new storage must already hold the disk's
//! contents. So most of this file checks that the new storage is not in use by another guest, and is not the target of
//! an interrupted copy. `LibvirtDisk` is the guest's disk as libvirt defines it now, and a `Backing` is the XML that
//! replaces its source.

use std::fs::File;

use twinblk_api::text::quoted;
use twinblk_api::{TaskKind, exit};
use twinblk_host::libvirt::defined::defined_with;
use twinblk_policy::guests::definition::Backing;

use crate::cli::selector::VolumeName;
use crate::cli::{IntoResource, ToPath, Transport};
use crate::client::local;
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};
use crate::tasks::guest::defined::defined_with_export;
use crate::tasks::guest::disk::{LibvirtDisk, RelatedCommands};
use crate::tasks::guest::format::{NewSource, format_of};
use crate::tasks::guest::{Endpoint, QemuVersions, backing_of_path, driver, vhost_user};
use crate::tasks::migrate::check_no_partial_copy;
use crate::tasks::migrate::fitness::{
    check_bind_target, check_export_unused, check_may_leave_resource, check_no_other_guest,
    check_path_unused,
};
use crate::tasks::replica::create_md::{check_no_writer, failed as path_failed};

/// `guest bind`.
///
/// # Errors
/// If the guest runs, or has no such disk.
pub(crate) fn bind(
    context: &Context,
    arguments: &IntoResource,
    transport: Transport,
) -> Result<u8, Failure> {
    let config = context.load_config()?.config;
    let named = VolumeName::parse(&arguments.resource)?;
    let (name, export) = (named.resource, &named.export());
    let resource = local::resource(&config, name)?;
    let found = LibvirtDisk::here(context, &config, &arguments.disk)?;
    let node = found.node;
    let index = named.index_in(resource.volumes.iter().map(|volume| volume.id.0))?;
    let volume = &resource.volumes[index];
    let endpoint = Endpoint::of(context, &config, resource, volume.id, transport)?;
    let backing = |format: &str| endpoint.backing(format, " error_policy='stop'");
    // `guest migrate-in` records its copy as a task of the kind `Protect`.
    check_no_partial_copy(context, &TaskKind::Protect, &arguments.disk)?;
    if found.is_defined_with(&backing(&found.defined.top.format)) {
        return context.unchanged(&format!("{} is {export} already", found.name()));
    }
    found.check_guest_off(&RelatedCommands::of(&found, &arguments.resource).migrate_in)?;
    // Refuse a resource that is configured for another guest, and a guest that writes to an overlay on top of the
    // resource's disk, whose data the resource lacks.
    check_bind_target(context, (resource, node), &found)?;
    let other = defined_with_export(config.node(node), name, &arguments.disk.domain)?;
    check_no_other_guest(context, &found, name, other)?;
    // Refuse a volume that is another disk of the same guest.
    check_export_unused(&found, named)?;
    let new = NewSource {
        data: &volume.replica(node).disk,
        resource: Some(name),
    };
    let format = format_of(context, &found, new)?;
    let backing = backing(&format);
    if transport == Transport::VhostUser {
        vhost_user::check_bind(&found, &format)?;
        QemuVersions::ask(context, &config).refuse_old()?;
        return redefine(context, &found, &backing, export);
    }
    let code = redefine(context, &found, &backing, export)?;
    // An error policy that the definition has already is kept. Any policy but `stop` lets the guest see I/O errors
    // while its volume is not served, so the user is told.
    if let Some(other) = found
        .defined
        .read_error_policy
        .as_ref()
        .filter(|policy| *policy != "stop")
    {
        context.tell_result(&format!(
            "it keeps rerror_policy='{other}', so reads may fail while its volume is not served"
        ));
    }
    match found.defined.error_policy.as_deref() {
        Some("stop") => {}
        None => context.tell_result(
            "it also gets error_policy='stop': while its volume is not served, the guest pauses instead of getting I/O \
             errors",
        ),
        Some(other) => context.tell_result(&format!(
            "it keeps error_policy='{other}', so the guest may get I/O errors while the daemon restarts; to pause it \
             instead, write 'stop' there: virsh edit {}",
            quoted(&arguments.disk.domain)
        )),
    }
    Ok(code)
}

/// `guest unbind`.
///
/// # Errors
/// If the guest runs, or has no such disk, or the place does not exist.
pub(crate) fn unbind(context: &Context, arguments: &ToPath) -> Result<u8, Failure> {
    let config = context.load_config()?.config;
    let found = LibvirtDisk::here(context, &config, &arguments.disk)?;
    let path = arguments.path.display().to_string();
    if found.is_at(&arguments.path) {
        return context.unchanged(&format!("{} is {path} already", found.name()));
    }
    found.check_guest_off(&RelatedCommands::of(&found, &path).migrate_out)?;
    // Refuse if twinblk starts this guest with a resource, since a failover would bring the old data back, or if the
    // path is a backing disk of a resource.
    check_may_leave_resource(context, &config, &found, &arguments.path)?;
    check_path_unused(&found, &arguments.path)?;
    // `guest migrate-out` records its copy as a task of the kind `Release`.
    check_no_partial_copy(context, &TaskKind::Release, &arguments.disk)?;
    let domain = Some(arguments.disk.domain.as_str());
    let other = defined_with(config.node(found.node), &arguments.path, domain)?;
    check_no_other_guest(context, &found, &path, other)?;
    check_no_writer(&arguments.path, None)?;
    File::open(&arguments.path).map_err(|error| path_failed(&arguments.path, &error))?;
    let new = NewSource {
        data: &arguments.path,
        resource: None,
    };
    let driver = driver(&format_of(context, &found, new)?, "");
    redefine(
        context,
        &found,
        &backing_of_path(&arguments.path, driver),
        &path,
    )
}

/// Gives the disk the new `backing` in libvirt's persistent definition. `place` names that storage in the message.
fn redefine(
    context: &Context,
    found: &LibvirtDisk<'_>,
    backing: &Backing,
    place: &str,
) -> Result<u8, Failure> {
    let told = format!(
        "{} will be {place} from its next start on; no data was copied",
        found.name()
    );
    if context.dry_run {
        return put_plan(context, &[told]);
    }
    found.define(context, backing)?;
    context.tell_result(&told);
    Ok(exit::OK)
}
