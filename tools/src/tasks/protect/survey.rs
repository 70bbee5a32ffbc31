//! Collects the facts from which [`super::plan`] plans `guest protect` and `guest release`: the domain from libvirt,
//! the resources from the configuration, and their state from both daemons. Changes nothing.
//!
//! [`facts`] reads what both commands need. The `for_` functions add what is costly or specific to one command.
//!
//! The *checkpoint* is the saved state of an interrupted run. A guest is *managed* if its resource has a `[guest]`
//! table, so that it fails over. A *pool* is the volume group, thin pool or directory in which new disks are created.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use twinblk_api::{ErrorReport, GuestCheckReport, HostRequirement, Problem, VolumeStatus};
use twinblk_host::config::MigrationConfig;
use twinblk_host::files::free_bytes;
use twinblk_host::libvirt::defined::defined_with;
use twinblk_host::lvm::{self, Volume};
use twinblk_host::rpc;
use twinblk_policy::guests::definition::{Source, WritableDisk};

use super::added_disks::further_disks;
use super::checkpoint::Checkpoint;
use super::domain::Domain;
use super::image::Image;
use super::plan::{Facts, ProtectFacts, ReleaseFacts, Resource, is_on};
use crate::cli::{Protect, Release};
use crate::client::orders::snapshot;
use crate::context::Failure;
use crate::tasks::guest::defined::defined_with_export;
use crate::tasks::guest::{is_blank, socket_of};
use crate::tasks::hosts::{Hosts, ask};
use crate::tasks::provision::next_volume;
use crate::tasks::replica::create_md::failed;
use crate::tasks::resource::status_of;

/// Where disks go if nothing names a better place.
const IMAGES: &str = "/var/lib/libvirt/images";

/// Why a guest is not migrated live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NoMigration {
    /// A daemon cannot tunnel a migration to its peer.
    NoTunnel,
    /// The daemons have found these reasons.
    Blocked(Vec<Problem>),
    /// The daemons could not assess a migration, but the guest gets the host's CPU model, and the hosts' models differ.
    OtherCpu,
}

/// Reads the domain `name` and all resources. The checkpoint and the sizes of the disks are added later.
pub(super) fn facts(hosts: &Hosts<'_>, name: &str) -> Result<Facts, ErrorReport> {
    let status = snapshot(hosts.context, None)?;
    let resources = hosts.config.resources.iter().map(|configured| {
        let known = status.resource(&configured.name);
        let volumes = known.iter().flat_map(|status| &status.volumes);
        Resource {
            name: configured.name.clone(),
            guest: configured.guest.clone(),
            is_primary: known.is_some_and(|it| it.is_primary()),
            generation: known
                .and_then(|status| status.data_generation.clone())
                .unwrap_or_default(),
            sizes: sizes_of(volumes),
            ..Resource::default()
        }
    });
    // Only the directory of the sockets is needed, so any name will do.
    let mut socket_dir = socket_of(hosts.context, &hosts.config, "any")?;
    socket_dir.pop();
    let domain = Domain::read(&hosts.libvirt, name)?;
    Ok(Facts {
        domain,
        resources: resources.collect(),
        socket_dir,
        has_snapshots: hosts.domain(name).has_snapshots()?,
        has_checkpoints: hosts.domain(name).has_checkpoints()?,
        ..Facts::default()
    })
}

/// The disks that a command copies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Copied {
    /// `protect`: the disks that are not volumes of the guest's resource.
    LocalDisks,
    /// `release`: the disks that are volumes of the guest's resource.
    Volumes,
}

/// Adds the sizes of the `copied` disks to `facts`, and returns those disks.
fn measure(
    hosts: &Hosts<'_>,
    facts: &mut Facts,
    copied: Copied,
) -> Result<Vec<WritableDisk>, ErrorReport> {
    let (own, are_volumes) = (facts.own_name(), copied == Copied::Volumes);
    // Measure nothing for a managed guest that is not served here: the plan refuses that, and this host may lack
    // the disks.
    let is_not_served_here = own
        .and_then(|name| facts.resource(name))
        .is_some_and(|resource| resource.guest.is_some() && !resource.is_primary);
    let disks = facts.domain.all_disks().filter(|_| !is_not_served_here);
    let disks = disks.filter(|disk| own.is_some_and(|name| is_on(disk, name)) == are_volumes);
    let disks: Vec<_> = disks.cloned().collect();
    for disk in disks
        .iter()
        .filter(|disk| are_volumes || !disk.is_vhost_user)
    {
        let bytes = match &disk.source {
            // libvirt cannot measure the export of a guest that is off.
            Some(Source::Export { name, .. }) if are_volumes => size_of_export(hosts, name)?,
            _ => facts.domain.capacity(&hosts.libvirt, &disk.target)?,
        };
        facts.capacities.insert(disk.target.clone(), bytes);
        if let Some(Ok(bytes)) =
            Image::of(&facts.domain, &disk.target).map(|image| image.data_bytes())
        {
            facts.data_bytes.insert(disk.target.clone(), bytes);
        }
    }
    Ok(disks)
}

fn size_of_export(hosts: &Hosts<'_>, export: &str) -> Result<u64, ErrorReport> {
    let (resource, number) = export.split_once('/').unwrap_or((export, ""));
    let mut volumes = status_of(hosts.context, resource)?.volumes.into_iter();
    let volume = volumes.find(|volume| number.is_empty() || volume.volume.to_string() == number);
    Ok(volume.and_then(|volume| volume.size_bytes).unwrap_or(0))
}

/// If the guest has gained disks since its resource was created, adds what is needed to choose volumes for them: the
/// next volume number, and which volumes of an interrupted run are still all zeroes.
pub(super) fn for_added_disks(hosts: &Hosts<'_>, facts: &mut Facts) -> Result<(), Failure> {
    let Some(nr) = own_index(facts).filter(|nr| facts.resources[*nr].is_primary) else {
        return Ok(());
    };
    let (name, checkpoint) = (&facts.resources[nr].name, facts.checkpoint.as_ref());
    let further: Vec<_> =
        further_disks(facts, name, checkpoint.map_or(&[], |begun| &begun.disks)).collect();
    if further.is_empty() {
        return Ok(());
    }
    let next = next_volume(hosts.context, name)?;
    let is_waiting = |target: &str| {
        let mut disks = further.iter();
        disks.any(|disk| disk.target == target && disk.mirror.is_none())
    };
    let socket = PathBuf::from(facts.socket(name));
    let is_blank = |volume: &u16| is_blank(&socket, &format!("{name}/{volume}")).unwrap_or(false);
    let added = checkpoint.iter().flat_map(|begun| &begun.added);
    // An interrupted run may have created a volume without recording that. It may be reused only if it is all zeroes.
    let unconfirmed =
        added.filter(|disk| !disk.is_scratch && disk.volume < next && is_waiting(&disk.target));
    let blank = unconfirmed
        .map(|disk| disk.volume)
        .filter(is_blank)
        .collect();
    let status = status_of(hosts.context, name)?;
    let resource = &mut facts.resources[nr];
    // The volume of an interrupted command may have joined only now.
    resource.sizes = sizes_of(status.volumes.iter());
    (resource.next_volume, resource.blank_volumes) = (next, blank);
    Ok(())
}

/// Measures the disks to copy, and asks both hosts about the guest. Also returns why live migration stays off, if it
/// does.
pub(super) fn for_protect(
    hosts: &Hosts<'_>,
    facts: &mut Facts,
    arguments: &Protect,
    blockers: Option<&[Problem]>,
) -> Result<(ProtectFacts, Option<NoMigration>), ErrorReport> {
    let node = hosts.config.node(hosts.node);
    let copied = measure(hosts, facts, Copied::LocalDisks)?;
    let domain = arguments.domain.as_str();
    if let Some(own) = own_index(facts).map(|nr| &mut facts.resources[nr]) {
        own.other_user = defined_with_export(node, &own.name, domain)?;
    }
    let shared = copied.iter().find_map(|disk| {
        let other = defined_with(node, path_of(disk)?, Some(domain)).transpose()?;
        Some(other.map(|other| (disk.target.clone(), other)))
    });
    let shared = shared.transpose()?;
    // The peer must have no other domain that conflicts with this name and UUID.
    let identity = HostRequirement::Identity {
        name: facts.domain.name().to_owned(),
        uuid: facts.domain.uuid().to_owned(),
    };
    // Each answer also has its host's CPU model and migration URIs.
    let there = ask(hosts.context, &hosts.peer, rpc::guest_check(vec![identity]))?;
    let here = ask(hosts.context, &hosts.here, rpc::guest_check(Vec::new()))?;
    let migration = migration(&facts.domain, blockers, &here, &there);
    let pools = arguments.pools.iter();
    let more = ProtectFacts {
        name: arguments.resource.clone(),
        pools: pools
            .map(|pool| (pool.node.clone(), pool.place.clone()))
            .collect(),
        default_pool: copied
            .first()
            .map(|disk| path_of(disk).and_then(pool_of).unwrap_or_else(usual_pool)),
        is_insecure: hosts.config.is_insecure(),
        shared,
        peer: hosts.peer.clone(),
        unmet: there.unmet,
        migration: migration.clone().ok(),
    };
    Ok((more, migration.err()))
}

/// Measures the guest's volumes, and lists the files and the free space of the destination directory.
pub(super) fn for_release(
    hosts: &Hosts<'_>,
    facts: &mut Facts,
    arguments: &Release,
) -> Result<ReleaseFacts, ErrorReport> {
    let begun = facts.checkpoint.as_ref().and_then(Checkpoint::directory);
    let directory = match &arguments.directory {
        Some(named) => std::path::absolute(named).unwrap_or_default(),
        None => begun.cloned().unwrap_or_else(|| IMAGES.into()),
    };
    let mut more = ReleaseFacts::default();
    let unusable = |error| failed(&directory, &error);
    if !measure(hosts, facts, Copied::Volumes)?.is_empty() {
        if directory.try_exists().map_err(unusable)? {
            for entry in fs::read_dir(&directory).map_err(unusable)? {
                more.files.push(entry.map_err(unusable)?.path());
            }
        }
        more.free_bytes = free_bytes(&directory).map_err(unusable)?;
    }
    Ok(ReleaseFacts { directory, ..more })
}

/// The position of the guest's resource in `facts.resources`.
fn own_index(facts: &Facts) -> Option<usize> {
    let name = facts.own_name()?;
    facts.resources.iter().position(|own| own.name == name)
}

fn sizes_of<'a>(volumes: impl Iterator<Item = &'a VolumeStatus>) -> BTreeMap<u16, u64> {
    volumes
        .filter_map(|own| Some((own.volume, own.size_bytes?)))
        .collect()
}

pub(super) fn path_of(disk: &WritableDisk) -> Option<&Path> {
    match &disk.source {
        Some(Source::Path(path)) => Some(Path::new(path)),
        _ => None,
    }
}

/// The thin pool, volume group or directory that has this disk.
fn pool_of(disk: &Path) -> Option<String> {
    if !disk.starts_with("/dev") {
        return Some(disk.parent()?.to_str()?.to_owned());
    }
    let volume = Volume::of(disk)?;
    Some(match volume.thin_pool().ok()? {
        Some(pool) => format!("{}/{pool}", volume.group),
        None => volume.group,
    })
}

/// The default pool for a guest whose disk is a partition or on a server: the only volume group, or else libvirt's
/// image directory.
fn usual_pool() -> String {
    match lvm::groups().as_deref() {
        Ok([only]) => only.clone(),
        _ => IMAGES.to_owned(),
    }
}

/// The guest's live migration setting, or why it gets none. Both hosts get the same `migrate-to`, so it has to work in
/// both directions. `blockers` is `None` if the daemons did not report any list.
fn migration(
    domain: &Domain,
    blockers: Option<&[Problem]>,
    here: &GuestCheckReport,
    there: &GuestCheckReport,
) -> Result<MigrationConfig, NoMigration> {
    match blockers {
        Some(blockers @ [_, ..]) => return Err(NoMigration::Blocked(blockers.to_vec())),
        None if domain.defined.passes_host_cpu && here.cpu_model != there.cpu_model => {
            return Err(NoMigration::OtherCpu);
        }
        _ => {}
    }
    let (to, options) = (MigrationConfig::PEER.to_owned(), Vec::new());
    if !here.migration_uris.contains(&to) || !there.migration_uris.contains(&to) {
        return Err(NoMigration::NoTunnel);
    }
    Ok(MigrationConfig { to, options })
}
