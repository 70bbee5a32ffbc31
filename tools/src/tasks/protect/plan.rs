//! Plans `guest protect`, which moves a libvirt guest's disks to a replicated resource, and `guest release`, which
//! moves them back to image files. No I/O: the survey supplies the [`Facts`], and the result is a list of steps or a
//! refusal.
//!
//! A guest is managed, and so fails over, if its resource has a `[guest]` table in the configuration. The checkpoint is
//! the saved state of an interrupted run; with it, the plan has only the steps that are left.
//!
//! Invariant: the guest has that table only while all its disks, its definition and its state (UEFI variables, TPM) are
//! on the peer. So writing a new table is the last step of `protect`, and removing it is the first step of `release`. A
//! guest that is managed already writes to an additional volume only once the peer's definition names that volume.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use replicator::types::{BLOCK_LEN, ResourceId};
use twinblk_api::UnmetRequirement;
use twinblk_host::config::{GuestConfig, MigrationConfig};
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::definition::{
    Source, WritableDisk, allows_snapshots, check_disk, sources, state_files,
};

use super::added_disks::{added_disks, further_disks};
use super::checkpoint::{Checkpoint, Direction};
use super::domain::Domain;
use super::refusal::ProtectRefusal;
use super::switchover::{Transfer, next_action};
use crate::tasks::guest::defined::{is_export_of, local_export};
use crate::tasks::guest::export_name;
use crate::tasks::provision::NewVolume;

/// Longest part of a domain's name in that of its resource. The path of the socket has to fit into 107 bytes.
const NAME_LEN_MAX: usize = 48;

/// A configured resource, as this host has it.
#[derive(Clone, Debug, Default)]
pub(super) struct Resource {
    pub(super) name: String,
    pub(super) guest: Option<GuestConfig>,
    pub(super) is_primary: bool,
    /// The id of its data generation, which tells it from another resource of the same name.
    pub(super) generation: String,
    /// Bytes of its volumes, by their numbers.
    pub(super) sizes: BTreeMap<u16, u64>,
    /// The number of its next volume. Known only if the guest needs one.
    pub(super) next_volume: u16,
    /// Those of the checkpoint's added volumes that were found to hold only zeroes.
    pub(super) blank_volumes: Vec<u16>,
    /// Another domain of this host whose definition has a volume of this resource. Surveyed only for the guest's own
    /// resource.
    pub(super) other_user: Option<String>,
}

/// The surveyed state on which both commands decide.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub(super) domain: Domain,
    pub(super) checkpoint: Option<Checkpoint>,
    pub(super) resources: Vec<Resource>,
    /// Directory of the NBD sockets.
    pub(super) socket_dir: PathBuf,
    /// Bytes of the disks that have to be copied, by their names in the guest.
    pub(super) capacities: BTreeMap<String, u64>,
    /// How many of those bytes hold data, where that is known.
    pub(super) data_bytes: BTreeMap<String, u64>,
    pub(super) has_snapshots: bool,
    pub(super) has_checkpoints: bool,
    /// The names of the resources that unfinished `protect` commands for other guests are using. A default name avoids
    /// them.
    pub(super) claimed: Vec<String>,
}

/// The further facts that only `protect` needs.
#[derive(Clone, Debug, Default)]
pub(super) struct ProtectFacts {
    /// `--resource`.
    pub(super) name: Option<String>,
    /// The `--pool` arguments, each an optional node and a place. If given, they replace the pools in the checkpoint.
    pub(super) pools: Vec<(Option<String>, String)>,
    /// Where the guest's first disk is, in the form of `--pool`.
    pub(super) default_pool: Option<String>,
    /// The hosts talk in clear text, so the daemons do not exchange the guest's state.
    pub(super) is_insecure: bool,
    /// A disk that is to be copied, but that another domain uses too: its name in this guest, and that domain.
    pub(super) shared: Option<(String, String)>,
    pub(super) peer: String,
    /// The requirements of the guest that the peer does not meet.
    pub(super) unmet: Vec<UnmetRequirement>,
    /// The live migration setting for the `[guest]` table; `None` if the guest cannot be migrated live.
    pub(super) migration: Option<MigrationConfig>,
}

/// The further facts that only `release` needs: the destination directory, the files in it, and its free space.
#[derive(Clone, Debug, Default)]
pub(super) struct ReleaseFacts {
    pub(super) directory: PathBuf,
    pub(super) files: Vec<PathBuf>,
    pub(super) free_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    CreateResource(Vec<NewVolume>),
    AddVolumes(Vec<NewVolume>),
    /// Put `snapshot='no'` on these disks, which are volumes already.
    ForbidSnapshots(Vec<String>),
    /// Copy these disks, and switch the guest to the copies. This also resumes a guest that an interrupted run has
    /// paused, so the list may be empty.
    Switch(Vec<Transfer>),
    WaitForSync,
    DisableAutostart,
    /// Send the guest's definition, UEFI variables and TPM state to the peer.
    SendState,
    /// Write the `[guest]` table, with `migrate-to` if a migration setting is given.
    Manage(Option<MigrationConfig>),
    /// Remove the `[guest]` table.
    Unmanage,
    /// End the mirror of this disk, which `protect` has begun.
    CancelCopy(String),
    /// Undefine the guest on the peer.
    ForgetOnPeer,
    /// Delete the resource, which has only a partial copy.
    DeletePartial,
}

/// The steps of a command, and the checkpoint that is saved before the first of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) checkpoint: Checkpoint,
    /// Empty if there is nothing to do.
    pub(super) steps: Vec<Step>,
}

impl Facts {
    /// Name of the resource that the guest has, or is getting.
    pub(super) fn own_name(&self) -> Option<&str> {
        let manages = |resource: &&Resource| self.table_in(resource).is_some();
        let has_disk = |resource: &&Resource| self.has_disk_on(&resource.name);
        let all = || self.resources.iter();
        let found = all().find(manages).or_else(|| all().find(has_disk));
        let begun = self
            .checkpoint
            .as_ref()
            .map(|begun| begun.resource.as_str());
        begun.or(found.map(|resource| resource.name.as_str()))
    }

    /// Name of the resource that `protect` works on. `named`: `--resource`.
    pub(super) fn resource_name(&self, named: Option<&str>) -> String {
        let name = self.own_name().or(named).map(str::to_owned);
        name.unwrap_or_else(|| self.default_name())
    }

    /// `vm-DOMAIN`. A hash of the domain's name is appended if that name has non-ASCII letters, which the resource's
    /// name loses, or if `vm-DOMAIN` belongs to another guest.
    fn default_name(&self) -> String {
        let (domain, kept) = (self.domain.name(), sanitized(self.domain.name()));
        let plain = format!("vm-{kept}");
        if domain.is_ascii() && self.guest_of(&plain).is_none() && !self.claimed.contains(&plain) {
            return plain;
        }
        let hash = format!("{:06x}", ResourceId::of_name(domain).0 & 0xff_ffff);
        let words = kept[..kept.len().min(NAME_LEN_MAX - 1 - hash.len())].split('-');
        let words = words.filter(|word| !word.is_empty());
        let words = String::from_iter(words.flat_map(|word| [word, "-"]));
        format!("vm-{words}{hash}")
    }

    /// Whether an interrupted `protect` has created the guest's resource, and the guest has never used it.
    pub(super) fn has_partial_resource(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(|begun| {
            let is_same = match &begun.direction {
                Direction::Protect { generation, .. } => {
                    let resource = self.resource(&begun.resource);
                    resource.is_some_and(|found| generation.as_ref() == Some(&found.generation))
                }
                // An interrupted `release` has compared the generations before it saved `is_partial`. That cannot be
                // repeated, since its deletion of the resource erases the generation.
                Direction::Release { .. } => true,
            };
            begun.is_partial == Some(true)
                && is_same
                && !self.has_disk_on(&begun.resource)
                && self.guest_of(&begun.resource).is_none()
        })
    }

    /// Whether a disk of the guest is a volume of `resource`, now or from its next start on.
    pub(super) fn has_disk_on(&self, resource: &str) -> bool {
        self.domain.all_disks().any(|disk| is_on(disk, resource))
    }

    pub(super) fn resource(&self, name: &str) -> Option<&Resource> {
        self.resources.iter().find(|resource| resource.name == name)
    }

    pub(super) fn guest_of(&self, resource: &str) -> Option<&GuestConfig> {
        self.resource(resource)?.guest.as_ref()
    }

    /// The resource's `[guest]` table, if it names this libvirt domain.
    fn table_in<'a>(&self, resource: &'a Resource) -> Option<&'a GuestConfig> {
        let table = resource.guest.as_ref();
        table.filter(|table| table.domain == self.domain.name() && table.qemu.is_none())
    }

    /// Whether the guest fails over with this resource.
    pub(super) fn is_managed_by(&self, resource: &str) -> bool {
        self.resource(resource)
            .is_some_and(|resource| self.table_in(resource).is_some())
    }

    pub(super) fn socket(&self, resource: &str) -> String {
        let path = self.socket_dir.join(format!("{resource}.sock"));
        path.display().to_string()
    }

    /// The move of the disk `target` to a volume of `resource`.
    pub(super) fn transfer(&self, resource: &str, volume: u16, target: &str) -> Transfer {
        Transfer {
            target: target.to_owned(),
            to: Source::Export {
                name: export_name(resource, volume),
                socket: Some(self.socket(resource)),
            },
        }
    }

    /// Bytes of the volume for a disk: whole blocks.
    pub(super) fn volume_size(&self, target: &str) -> u64 {
        let bytes = self.capacities.get(target).copied().unwrap_or(0);
        bytes.div_ceil(BLOCK_LEN).saturating_mul(BLOCK_LEN)
    }

    /// Refuses, before anything is changed, the transfers that [`next_action`] would refuse during the copy. Also
    /// refuses a guest with libvirt snapshots or backup checkpoints, which a raw copy would lose.
    fn check_copy(&self, transfers: &[Transfer]) -> Result<(), ProtectRefusal> {
        if transfers
            .iter()
            .all(|transfer| transfer.is_done(&self.domain))
        {
            return Ok(());
        }
        refuse_if(self.has_snapshots, || ProtectRefusal::Snapshots)?;
        refuse_if(self.has_checkpoints, || ProtectRefusal::Checkpoints)?;
        next_action(&self.domain, transfers, None, true).map(drop)
    }
}

/// Whether the disk is a volume of the resource.
pub(super) fn is_on(disk: &WritableDisk, resource: &str) -> bool {
    is_local_export(disk.source.as_ref(), resource)
}

/// Whether the disk is a volume of the resource from the next start on.
pub(super) fn is_defined_on(domain: &Domain, target: &str, resource: &str) -> bool {
    let disk = domain.defined.disk(target);
    disk.is_some_and(|disk| is_on(disk, resource))
}

fn is_local_export(source: Option<&Source>, resource: &str) -> bool {
    source.is_some_and(|source| local_export(source).is_some() && is_export_of(source, resource))
}

/// The remaining steps of `guest protect`; none if the guest is fully protected.
pub(super) fn protect(facts: &Facts, more: &ProtectFacts) -> Result<Plan, ProtectRefusal> {
    let domain = &facts.domain;
    let mut checkpoint = protect_checkpoint(facts, more)?;
    let Direction::Protect { pools, generation } = &mut checkpoint.direction else {
        return Err(ProtectRefusal::ReleaseUnderWay);
    };
    if !more.pools.is_empty() {
        pools.clone_from(&more.pools);
    }
    let generation = generation.clone();
    let name = checkpoint.resource.clone();
    let resource = facts.resource(&name);
    let table = resource.and_then(|resource| facts.table_in(resource));
    let is_primary = resource.is_some_and(|resource| resource.is_primary);
    let is_already_protected =
        facts.checkpoint.is_none() && table.is_some_and(|table| table.replicate_state);
    let migration = more.migration.clone();
    let migration = migration.filter(|_| table.is_none_or(|table| table.migration.is_none()));
    // On the Secondary there is nothing to do for a protected guest, unless it has gained a disk.
    if is_already_protected && !is_primary && further_disks(facts, &name, &[]).next().is_none() {
        let steps = Vec::new();
        return Ok(Plan { checkpoint, steps });
    }
    refuse_if(more.is_insecure, || ProtectRefusal::Insecure)?;
    // The checkpoint gets the resource's data generation once the resource is created. Until then, disks that the
    // guest has gained join its first disks. Afterwards they become additional volumes.
    let must_create = generation.is_none() && !checkpoint.disks.is_empty();
    if must_create {
        let further =
            further_disks(facts, &name, &checkpoint.disks).map(|disk| disk.target.clone());
        let further: Vec<_> = further.collect();
        checkpoint.disks.extend(further);
    } else if let Some(resource) = resource {
        checkpoint.added = added_disks(facts, &checkpoint, resource);
    }
    // An external snapshot has put an overlay file in front of a volume, so the guest's writes bypass replication.
    if let Err(Fault::BypassesReplication { target, .. }) =
        check_disk(&domain.live_definition, &facts.socket(&name))
    {
        return Err(ProtectRefusal::Overlay(target));
    }
    check_guest(domain, &checkpoint)?;
    if !must_create {
        let is_same = |made: &String| resource.is_some_and(|resource| resource.generation == *made);
        let is_not_served_here = resource.is_some() && !is_primary;
        refuse_if(is_not_served_here, || {
            ProtectRefusal::NotPrimary(name.clone())
        })?;
        refuse_if(!generation.as_ref().is_none_or(is_same), || {
            ProtectRefusal::Replaced(name.clone())
        })?;
    }
    // Refuse a resource whose `[guest]` table names another guest, or that another domain is defined with.
    let named = facts.guest_of(&name).filter(|_| table.is_none());
    let other = named
        .map(|guest| &guest.domain)
        .or(resource.and_then(|resource| resource.other_user.as_ref()));
    if let Some(other) = other.cloned() {
        return Err(ProtectRefusal::OtherGuest {
            resource: name,
            other,
        });
    }
    let transfers = transfers_of(facts, &checkpoint);
    facts.check_copy(&transfers)?;
    let volumes = new_volumes(facts, &checkpoint, resource.filter(|_| !must_create))?;
    if let Some((target, other)) = more.shared.clone() {
        return Err(ProtectRefusal::Shared { target, other });
    }
    refuse_if(!more.unmet.is_empty(), || ProtectRefusal::PeerLacks {
        peer: more.peer.clone(),
        unmet: more.unmet.clone(),
    })?;
    let on_volumes = domain
        .defined
        .disks
        .iter()
        .filter(|disk| is_on(disk, &name));
    let mut allowing_snapshots = Vec::from_iter(on_volumes.map(|disk| disk.target.clone()));
    allowing_snapshots.retain(|target| allows_snapshots(&domain.definition, target));
    let must_switch = !transfers.is_empty() || checkpoint.hold.is_some();
    let is_needed = !is_already_protected
        || must_switch
        || !allowing_snapshots.is_empty()
        || migration.is_some()
        || domain.autostarts;
    let must_manage = !is_already_protected || migration.is_some();
    let manage = must_manage.then_some(Step::Manage(migration));
    // An existing table is updated first, since the peer refuses the guest's state while that table lacks
    // `replicate-state`. A new table is written last.
    let (first, last) = match table {
        Some(_) => (manage, None),
        None => (None, manage),
    };
    let provision = match must_create {
        true => Some(Step::CreateResource(volumes)),
        false => (!volumes.is_empty()).then_some(Step::AddVolumes(volumes)),
    };
    let steps = [
        provision,
        first,
        must_switch.then_some(Step::Switch(transfers)),
        (!allowing_snapshots.is_empty()).then_some(Step::ForbidSnapshots(allowing_snapshots)),
        Some(Step::WaitForSync),
        domain.autostarts.then_some(Step::DisableAutostart),
        Some(Step::SendState),
        last,
    ];
    let steps = steps.into_iter().flatten().filter(|_| is_needed).collect();
    Ok(Plan { checkpoint, steps })
}

/// The checkpoint of the interrupted command, or a new one. A guest that has a resource keeps it, and new volumes then
/// go beside that resource's disks.
fn protect_checkpoint(facts: &Facts, more: &ProtectFacts) -> Result<Checkpoint, ProtectRefusal> {
    let own = facts.own_name();
    if let Some(own) = own.filter(|own| more.name.as_ref().is_some_and(|named| named != own)) {
        return Err(ProtectRefusal::OtherResource(own.to_owned()));
    }
    if let Some(checkpoint) = &facts.checkpoint {
        return Ok(checkpoint.clone());
    }
    let resource = facts.resource_name(more.name.as_deref());
    let is_taken = own.is_none() && facts.resource(&resource).is_some();
    refuse_if(is_taken, || ProtectRefusal::NameTaken(resource.clone()))?;
    let disks = facts.domain.all_disks().filter(|_| own.is_none());
    let pool = more.default_pool.clone().filter(|_| own.is_none());
    Ok(Checkpoint {
        resource,
        disks: disks.map(|disk| disk.target.clone()).collect(),
        direction: Direction::Protect {
            pools: Vec::from_iter(pool.map(|place| (None, place))),
            generation: None,
        },
        hold: None,
        added: Vec::new(),
        is_partial: Some(own.is_none()),
    })
}

/// Refuses a guest that is transient, has a managed save or has no writable disk. Also refuses one of which a part
/// would stay behind in a failover: a host device, unsupported state, or a disk that is neither copied nor a volume
/// already.
pub(super) fn check_guest(domain: &Domain, checkpoint: &Checkpoint) -> Result<(), ProtectRefusal> {
    refuse_if(!domain.is_persistent, || ProtectRefusal::Transient)?;
    refuse_if(domain.has_saved_state, || ProtectRefusal::SavedState)?;
    let inventories = || domain.live.iter().chain([&domain.defined]);
    if let Some(device) = inventories()
        .flat_map(|inventory| &inventory.local_devices)
        .next()
    {
        return Err(ProtectRefusal::LocalDevice(device.clone()));
    }
    state_files(&domain.definition).map_err(ProtectRefusal::State)?;
    refuse_if(domain.all_disks().next().is_none(), || {
        ProtectRefusal::NoDisk
    })?;
    for disk in domain.all_disks() {
        let target = &disk.target;
        let mut others = domain.all_disks().filter(|other| other.target != *target);
        // Two targets with one source mean that the definition has given a disk of the running guest another target.
        let is_renamed = disk.source.is_some() && others.any(|other| other.source == disk.source);
        refuse_if(is_renamed, || ProtectRefusal::Edited(target.clone()))?;
        if checkpoint.copies(target) {
            continue;
        }
        refuse_if(!is_on(disk, &checkpoint.resource), || {
            ProtectRefusal::AddedMeanwhile(target.clone())
        })?;
        let stays = is_defined_on(domain, target, &checkpoint.resource);
        refuse_if(!stays, || ProtectRefusal::Edited(target.clone()))?;
    }
    Ok(())
}

/// The disks that `protect` copies, with the numbers of their volumes.
pub(super) fn numbered_disks(checkpoint: &Checkpoint) -> impl Iterator<Item = (u16, &String)> {
    let added = checkpoint
        .added
        .iter()
        .map(|disk| (disk.volume, &disk.target));
    (0..).zip(&checkpoint.disks).chain(added)
}

/// The volumes that are still to be created. `existing` is the resource, if it has the volumes of its first disks
/// already. Refuses a disk whose size no longer matches its volume.
fn new_volumes(
    facts: &Facts,
    checkpoint: &Checkpoint,
    existing: Option<&Resource>,
) -> Result<Vec<NewVolume>, ProtectRefusal> {
    let mut volumes = Vec::new();
    for (number, target) in numbered_disks(checkpoint) {
        let transfer = facts.transfer(&checkpoint.resource, number, target);
        if transfer.is_done(&facts.domain) {
            continue;
        }
        let size_bytes = facts.volume_size(target);
        // An added volume is marked `is_scratch` only once it is fully created.
        let mut added = checkpoint.added.iter();
        let is_unfinished = added.any(|disk| disk.volume == number && !disk.is_scratch);
        let data_bytes = facts.data_bytes.get(target);
        match existing.filter(|_| !is_unfinished) {
            Some(resource) => refuse_if(resource.sizes.get(&number) != Some(&size_bytes), || {
                ProtectRefusal::Resized {
                    target: target.clone(),
                    volume: format!("{}/{number}", resource.name),
                }
            })?,
            None => volumes.push(NewVolume {
                number,
                size_bytes,
                data_bytes: data_bytes.map_or(size_bytes, |bytes| size_bytes.min(*bytes)),
            }),
        }
    }
    Ok(volumes)
}

/// The remaining steps of `guest release`. It also undoes an interrupted `protect`.
pub(super) fn release(facts: &Facts, more: &ReleaseFacts) -> Result<Plan, ProtectRefusal> {
    let domain = &facts.domain;
    let name = facts.own_name().map(str::to_owned);
    let name = name.ok_or(ProtectRefusal::NotProtected)?;
    let resource = facts.resource(&name);
    let interrupted = facts.checkpoint.as_ref();
    let interrupted =
        interrupted.and_then(|interrupted| Some((interrupted.directory()?, &interrupted.disks)));
    let directory = &more.directory;
    let mut disks = interrupted.map_or_else(Vec::new, |(_, disks)| disks.clone());
    disks.retain(|target| domain.disk(target).is_some());
    // The files of an earlier attempt in another directory, such as one that ran out of space.
    let mut abandoned = Vec::new();
    if let Some((earlier, _)) = interrupted.filter(|(earlier, _)| *earlier != directory) {
        let has_left =
            |target: &String| domain.disk(target).is_some_and(|disk| !is_on(disk, &name));
        refuse_if(disks.iter().any(has_left), || {
            ProtectRefusal::OtherDirectory(earlier.clone())
        })?;
        let place =
            |target: String| Source::Path(file_of(earlier, &name, &target).display().to_string());
        abandoned.extend(disks.drain(..).map(place));
    }
    let mut needed = 0;
    let volumes = Vec::from_iter(domain.disks().iter().filter(|disk| is_on(disk, &name)));
    for WritableDisk { target, .. } in &volumes {
        if !disks.contains(target) {
            let file = file_of(directory, &name, target);
            refuse_if(more.files.contains(&file), || {
                ProtectRefusal::FileExists(file.clone())
            })?;
            needed += facts.capacities.get(target).copied().unwrap_or(0);
            disks.push(target.clone());
        }
    }
    // Refuse if the definition has a volume of the resource that none of the copies replaces.
    let copied = disks
        .iter()
        .filter_map(|target| domain.defined.disk(target));
    let copied: Vec<_> = copied.filter_map(|disk| disk.source.as_ref()).collect();
    let defined = sources(&domain.definition).unwrap_or_default();
    let is_left_on_volume =
        |source: &Source| is_local_export(Some(source), &name) && !copied.contains(&source);
    refuse_if(defined.iter().any(is_left_on_volume), || {
        ProtectRefusal::VolumeStays(name.clone())
    })?;
    let is_managed = facts.is_managed_by(&name);
    let is_primary = resource.is_some_and(|resource| resource.is_primary);
    let must_be_primary = is_managed || !volumes.is_empty();
    refuse_if(must_be_primary && !is_primary, || {
        ProtectRefusal::NotPrimary(name.clone())
    })?;
    refuse_if(needed > more.free_bytes, || ProtectRefusal::NoRoom {
        directory: directory.clone(),
        needed,
        free: more.free_bytes,
    })?;
    let transfers = transfers_to(directory, &name, &disks);
    // Cancel the mirrors of an interrupted `protect`, and those into an abandoned directory. The new copies are checked
    // against the state after that.
    let is_cancelled = |disk: &WritableDisk| {
        let destination = disk
            .mirror
            .as_ref()
            .and_then(|mirror| mirror.destination.as_ref());
        is_local_export(destination, &name)
            || destination.is_some_and(|place| abandoned.contains(place))
    };
    let mut after = facts.clone();
    let mut cancels = Vec::new();
    for disk in after
        .domain
        .live
        .iter_mut()
        .flat_map(|live| &mut live.disks)
    {
        if is_cancelled(disk) {
            disk.mirror = None;
            cancels.push(Step::CancelCopy(disk.target.clone()));
        }
    }
    after.check_copy(&transfers)?;
    // An interrupted run may have removed the `[guest]` table from the local file, while the daemons still have it.
    let may_have_table = is_managed
        || !volumes.is_empty() && resource.is_some_and(|resource| resource.guest.is_none());
    let mut steps = Vec::from_iter(may_have_table.then_some(Step::Unmanage));
    steps.extend(cancels);
    steps.push(Step::Switch(transfers));
    steps.extend(is_primary.then_some(Step::ForgetOnPeer));
    let is_partial = facts.has_partial_resource();
    steps.extend(is_partial.then_some(Step::DeletePartial));
    let checkpoint = Checkpoint {
        direction: Direction::Release {
            directory: directory.clone(),
        },
        hold: facts.checkpoint.as_ref().and_then(|begun| begun.hold),
        resource: name,
        disks,
        added: Vec::new(),
        is_partial: Some(is_partial),
    };
    Ok(Plan { checkpoint, steps })
}

/// Where the command moves each disk.
pub(super) fn transfers_of(facts: &Facts, checkpoint: &Checkpoint) -> Vec<Transfer> {
    let name = &checkpoint.resource;
    match &checkpoint.direction {
        Direction::Protect { .. } => numbered_disks(checkpoint)
            .map(|(number, target)| facts.transfer(name, number, target))
            .collect(),
        Direction::Release { directory } => transfers_to(directory, name, &checkpoint.disks),
    }
}

fn transfers_to(directory: &Path, resource: &str, targets: &[String]) -> Vec<Transfer> {
    let transfer = |target: &String| Transfer {
        target: target.clone(),
        to: Source::Path(file_of(directory, resource, target).display().to_string()),
    };
    targets.iter().map(transfer).collect()
}

fn file_of(directory: &Path, resource: &str, target: &str) -> PathBuf {
    directory.join(format!("{resource}-{}.raw", sanitized(target)))
}

/// A name of libvirt as a part of that of a resource or a file.
fn sanitized(name: &str) -> String {
    let kept = |letter: char| match letter.is_ascii_alphanumeric() || letter == '_' {
        true => letter,
        false => '-',
    };
    name.chars().map(kept).take(NAME_LEN_MAX).collect()
}

fn refuse_if(holds: bool, refusal: impl FnOnce() -> ProtectRefusal) -> Result<(), ProtectRefusal> {
    match holds {
        true => Err(refusal()),
        false => Ok(()),
    }
}
