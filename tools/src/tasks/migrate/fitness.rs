//! The safety checks of `guest bind`, `unbind`, `migrate-in` and `migrate-out`, which give a guest's disk other
//! storage. Changes nothing.
//!
//! They refuse a destination (a volume, device or file) that belongs to another guest or resource, has the wrong size,
//! or holds data that would be lost. They also refuse changes after which a failover would start the guest on stale
//! data.

use std::fs::OpenOptions;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::libc::O_EXCL;
use replicator::types::{ByteLen, NodeId, Role};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, ResourceStatus, exit};
use twinblk_host::config::{Config, ResourceConfig, size_text};
use twinblk_host::libvirt::defined::uses;
use twinblk_host::overlay::lies_on;
use twinblk_policy::guests::definition::{Source, sources};

use super::plan::Destination;
use crate::cli::selector::VolumeName;
use crate::cli::{CopyTo, GuestDisk};
use crate::client::orders::snapshot;
use crate::context::Context;
use crate::tasks::advice::shell_path;
use crate::tasks::guest::disk::{LibvirtDisk, RelatedCommands, unfit};
use crate::tasks::guest::is_blank;
use crate::tasks::replica::create_md::{
    check_no_writer, failed as path_failed, first_byte, is_device, is_same,
};
use crate::tasks::replica::ownership::{NewOwner, Overwrite, RecordedDisks, check};

/// The name of the first resource with a guest for which `is_wanted(resource, domain)` holds. Such a guest is managed:
/// twinblk starts it wherever the resource is served.
///
/// The local files are searched first, and then the configuration that each daemon has in force, since the two may
/// differ. An unreachable node is skipped.
pub(crate) fn resource_with_guest(
    context: &Context,
    config: &Config,
    is_wanted: impl Fn(&str, &str) -> bool,
) -> Result<Option<String>, ErrorReport> {
    let starts = |name: &str, domain: &str| is_wanted(name, domain).then(|| name.to_owned());
    let mut configured = config.resources.iter();
    let mut found = configured.find_map(|own| starts(&own.name, &own.guest.as_ref()?.domain));
    let mut nodes = [NodeId::A, NodeId::B].into_iter();
    while let (None, Some(node)) = (&found, nodes.next()) {
        let mut in_force = match snapshot(&context.at(config.node_name(node)), None) {
            Err(report) if report.exit == exit::UNREACHABLE => continue,
            status => status?.resources.into_iter(),
        };
        found = in_force.find_map(|own| starts(&own.name, &own.guest?.domain));
    }
    Ok(found)
}

/// Checks that a guest's disk may move from a resource to `path`.
///
/// Refuses if twinblk starts this guest with a resource, since a failover would bring the old data back. Also refuses a
/// `path` that is configured as a disk of a resource, which nothing else may write to.
pub(crate) fn check_may_leave_resource(
    context: &Context,
    config: &Config,
    found: &LibvirtDisk<'_>,
    path: &Path,
) -> Result<(), ErrorReport> {
    let what = format!("{} stays as it is", found.name());
    let domain = &found.disk.domain;
    if let Some(name) = resource_with_guest(context, config, |_, started| started == domain)? {
        let why = format!(
            "twinblk starts this guest where {name} is served, with the data that {name} has then"
        );
        return Err(unfit(&what, &why)
            .next(format!(
                "twinadm down {name} on both nodes, take [resource.{name}.guest] out of its files"
            ))
            .next(format!(
                "then on both: twinadm adjust, twinadm up {name}; here: twinadm primary {name}, virsh start \
                 {}, and this command again", quoted(domain)
            )));
    }
    for resource in &config.resources {
        let replicas = resource.volumes.iter().flat_map(|volume| &volume.replicas);
        let mut paths = replicas.flat_map(|replica| replica.all());
        if paths.any(|theirs| theirs == path || is_same(theirs, path)) {
            let why = format!(
                "{} is configured as a disk of {}",
                path.display(),
                resource.name
            );
            return Err(unfit(&what, &why).next(format!(
                "if {0} is not needed any more (its disks are kept): twinadm remove {0}",
                resource.name
            )));
        }
    }
    Ok(())
}

/// Refuses the destination `place` if the guest `other` of this host is defined with it, running or not: both would
/// write to it. `--yes` overrides this.
pub(crate) fn check_no_other_guest(
    context: &Context,
    found: &LibvirtDisk<'_>,
    place: &str,
    other: Option<String>,
) -> Result<(), ErrorReport> {
    let Some(other) = other.filter(|_| !context.yes) else {
        return Ok(());
    };
    let what = format!("{} stays as it is", found.name());
    let why = format!("{place} is the disk of {other}");
    Err(Code::DiskOfOthers
        .error(what, why)
        .next("name the right disk")
        .next(format!(
            "if {other} is never started again with it: run the same command with --yes"
        )))
}

/// Refuses a volume that is another disk of the same guest.
pub(crate) fn check_export_unused(
    found: &LibvirtDisk<'_>,
    volume: VolumeName<'_>,
) -> Result<(), ErrorReport> {
    let (resource, export) = (volume.resource, volume.export());
    let is_same_volume = |source: &Source| match source {
        Source::Export { name, .. } => {
            VolumeName::parse(name).is_ok_and(|other| other.export() == export)
        }
        Source::Path(_) | Source::Volume { .. } => false,
    };
    let others = sources(&found.other_disks()).unwrap_or_default();
    match others.iter().any(is_same_volume) {
        true => Err(used_twice(found, &export)
            .next(format!("or name another volume: --into {resource}/VOL"))),
        false => Ok(()),
    }
}

/// Refuses a device or file that is another disk of the same guest.
pub(crate) fn check_path_unused(found: &LibvirtDisk<'_>, path: &Path) -> Result<(), ErrorReport> {
    match uses(&found.libvirt, &found.other_disks(), path)? {
        true => Err(used_twice(found, &path.to_string_lossy())),
        false => Ok(()),
    }
}

fn used_twice(found: &LibvirtDisk<'_>, place: &str) -> ErrorReport {
    let what = format!("{} stays as it is", found.name());
    let why = format!("{place} is another disk of the same guest, which this one would overwrite");
    let list = format!(
        "name the right disk: virsh domblklist {}",
        quoted(&found.disk.domain)
    );
    Code::DiskOfOthers.error(what, why).next(list)
}

/// Checks the destination volume `named` of `migrate-in`. Refuses if its resource is not served here, or if the volume
/// is in use, has another length than the guest's disk, or holds data. The volume is read through the NBD `socket`.
/// `yes_lose` is `--yes-lose`, which permits overwriting data.
pub(crate) fn check_resource(
    context: &Context,
    resource: &ResourceStatus,
    named: VolumeName<'_>,
    found: &LibvirtDisk<'_>,
    socket: &Path,
    yes_lose: Option<&str>,
) -> Result<(), ErrorReport> {
    let (name, len) = (&resource.name, found.len()?);
    let export = named
        .number
        .map_or(name.clone(), |number| format!("{name}/{number}"));
    let what = format!("{} is not copied into {export}", found.name());
    let (domain, target) = (quoted(&found.disk.domain), quoted(&found.disk.target));
    if named.number.is_none() && resource.volumes.len() > 1 {
        let report = unfit(&what, &format!("{name} has several volumes"));
        return Err(report.next(format!("name one of them: --into {name}/VOL")));
    }
    let volume =
        &resource.volumes[named.index_in(resource.volumes.iter().map(|own| own.volume))?];
    if resource.role != Some(Role::Primary) {
        let report = unfit(&what, "it is not Primary on this node");
        return Err(report.next(format!("twinadm primary {name}")));
    }
    if let (Some(own), Some(disk)) = (found.path(), &volume.disk_path)
        && is_same(&own, Path::new(disk))
    {
        return Err(bypass_error(&what, resource, &export, found));
    }
    let size = volume.size_bytes.unwrap_or(0);
    if size != len {
        return Err(size_mismatch_error(&what, &export, size, found.disk, len));
    }
    if volume.nbd_clients > 0 {
        return Err(unfit(&what, "another client has it open").next(format!(
            "if it is a copy that was abandoned: virsh blockjob {domain} {target} --abort"
        )));
    }
    // `--yes-lose` must name the current view (the quorum's numbered decision on who is Primary), so that an old
    // command line cannot overwrite newer data.
    let confirmation = format!("{name}@{}", resource.view.unwrap_or(0));
    if yes_lose == Some(&confirmation) {
        return Ok(());
    }
    context.tell(&format!("{export}: checking whether it is empty"));
    let blank = is_blank(socket, &named.export());
    match blank.map_err(|error| unfit(&what, &format!("it cannot be read: {error}")))? {
        true => Ok(()),
        false => {
            let why = format!("{export} holds data, which would be lost");
            let report = Code::NeedsYes.error(what, why);
            Err(report.next(format!(
                "if nothing in {export} is needed: twinadm guest migrate-in {domain} {target} --into {export} \
                 --yes-lose={confirmation}"
            )))
        }
    }
}

/// The error for a guest that has opened the resource's backing disk directly, so that its writes bypass replication.
fn bypass_error(
    what: &str,
    resource: &ResourceStatus,
    export: &str,
    found: &LibvirtDisk<'_>,
) -> ErrorReport {
    let name = &resource.name;
    let why = format!(
        "it is the disk of {name}: the guest writes to it directly, and the other node does not get these writes"
    );
    let peer = resource.peers.first().map_or("NODE", |peer| &peer.node);
    unfit(what, &why)
        .next("shut the guest down at once")
        .next(format!("then: {}", RelatedCommands::of(found, export).bind))
        .next(format!(
            "and copy everything to the other node: twinadm invalidate-remote {name} --peer {peer}"
        ))
}

/// The error for a volume `name` of `size` bytes, and a guest's `disk` of `len` bytes.
fn size_mismatch_error(
    what: &str,
    name: &str,
    size: u64,
    disk: &GuestDisk,
    len: u64,
) -> ErrorReport {
    let (has, wants) = (size_text(size), size_text(len));
    let why = format!(
        "it has {has}, but the disk has {wants}: QEMU cannot switch a guest to a disk of another size"
    );
    let report = unfit(what, &why);
    let whole = len.next_multiple_of(4096);
    if whole == len {
        return report.next(format!("create it with `size = \"{wants}\"`"));
    }
    // A volume is made of blocks of 4 KiB.
    report
        .next(format!(
            "first make the guest's disk a little larger: virsh blockresize {} {} {whole}B",
            quoted(&disk.domain),
            quoted(&disk.target)
        ))
        .next(format!(
            "then create {name} with `size = \"{}\"`",
            size_text(whole)
        ))
}

/// Checks that a guest's disk may be bound to `resource` without a copy. Refuses a resource that is configured for
/// another guest. Also refuses if the guest writes to an overlay on top of the resource's disk, whose data the resource
/// lacks.
pub(crate) fn check_bind_target(
    context: &Context,
    (resource, node): (&ResourceConfig, NodeId),
    found: &LibvirtDisk<'_>,
) -> Result<(), ErrorReport> {
    let (name, domain) = (&resource.name, &found.disk.domain);
    let what = format!("{} does not become {name}", found.name());
    let other = resource
        .guest
        .as_ref()
        .filter(|guest| guest.domain != *domain);
    if let Some(other) = other {
        let why = format!(
            "according to its file, {name} is the disk of {}",
            other.domain
        );
        let next = format!("name the resource of {domain}, or correct [resource.{name}.guest]");
        return Err(unfit(&what, &why).next(next));
    }
    let Some(file) = found.path().filter(|_| !context.yes) else {
        return Ok(());
    };
    let mut disks = resource.data_disks(node);
    let Some(disk) = disks.find(|disk| lies_on(&file, disk)) else {
        return Ok(());
    };
    let file = file.to_string_lossy();
    let why = format!(
        "since a snapshot of {}, {domain} writes to {file}: that data would be missing",
        disk.display()
    );
    Err(unfit(&what, &why)
        .next(format!(
            "if nothing has served {name} since: twinadm down {name} on both nodes, qemu-img commit {}, and \
             start again from this disk (/usr/share/doc/twinblk/troubleshooting.md)", quoted(&file)
        ))
        .next("if nothing in that file is needed: run the same command with --yes"))
}

/// Checks the destination of `migrate-out`, for a disk of `len` bytes. Accepts an unused device or file that is blank
/// and has that length, or a path where a file can be created. A destination with data is accepted only with
/// `--yes-overwrite`.
pub(super) fn inspect_destination(
    config: &Config,
    found: &LibvirtDisk<'_>,
    order: &CopyTo,
    len: u64,
) -> Result<Destination, ErrorReport> {
    let path = &order.to.path;
    let shown = path.display();
    if !path.exists() && path.is_absolute() && !is_device(path) {
        return Ok(Destination::Missing);
    }
    check_no_writer(path, None)?;
    let look = || {
        // For a device this fails while it is mounted, or part of something else.
        let flags = if is_device(path) { O_EXCL } else { 0 };
        let mut file = OpenOptions::new()
            .read(true)
            .custom_flags(flags)
            .open(path)?;
        let own = file.seek(SeekFrom::End(0))?;
        Ok((own, first_byte(&file, 0, ByteLen(own))?))
    };
    let (own, data) = look().map_err(|error| path_failed(path, &error))?;
    let what = format!("the guest is not copied to {shown}");
    if own != len {
        let [own, len] = [own, len].map(size_text);
        let why = format!("it has {own}, but the disk has {len}");
        return Err(unfit(&what, &why));
    }
    let GuestDisk { domain, target } = &order.to.disk;
    let typable = shell_path(path);
    let again = RelatedCommands::of(found, &path.to_string_lossy()).migrate_out;
    let owner = NewOwner {
        config,
        node: found.node,
        resource: None,
        recorded: &RecordedDisks::default(),
    };
    let typed = order.yes_overwrite.as_ref();
    let copy = Overwrite {
        with: &format!("a copy of {target} of {domain}"),
        again: &again,
        yes_overwrite: typed.map_or(&[], std::slice::from_ref),
    };
    // Refuse a destination that belongs to a resource or a guest, and recognizable data without `--yes-overwrite`.
    check(owner, path, copy)?;
    // `data` is the offset of the first non-zero byte of the destination. So this also catches data that no tool
    // recognizes.
    if data.is_some() && typed != Some(path) {
        let why = format!("{shown} holds data, which would be lost");
        let next = format!("if nothing on it is needed: {again} --yes-overwrite={typable}");
        return Err(Code::DiskNotEmpty.error(what, why).next(next));
    }
    Ok(Destination::Unused)
}
