//! Keeps `twinadm apply` from accepting a resource definition with which this node's replica could not be attached
//! after the next restart, such as one with a wrong disk path or other volumes.
//!
//! A [`Survey`] reads the metadata and disks that the old and the new definition name, on a thread of its own because a
//! disk may hang. The pure function [`replica_fit::judge`] decides, and this file words its refusals. Nothing is
//! changed.
//!
//! The *row* is the table that lays a resource's volumes end to end, and a *place* is a volume's position in it.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::{Arc, mpsc};

use replicator::engine::KnownReplicas;
use replicator::meta::{ReplicaState, Superblock};
use replicator::types::{BlockCount, ByteLen, DiskState, NodeId, VolumeRow};
use twinblk_api::{Code, ErrorReport};

use crate::state::daemon::Daemon;
use twinblk_host::config::{ResourceConfig, VolumeConfig, layout_text, size_text};
use twinblk_host::disk_owner::{Content, content_of, neighbours, owner_among, superblock_in};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_host::{disk_identity, disk_users, system_error};
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::replica_fit::{self, Disk, Facts, Metadata, Misfit, Replica};

/// Refuses definitions with which a replica of this node would not attach. Only changed ones cost any I/O.
pub(super) fn check<'a>(
    daemon: &Daemon,
    definitions: impl Iterator<Item = &'a ResourceConfig>,
) -> Result<(), ErrorReport> {
    let in_force: Arc<[_]> = daemon.resources().all().into();
    for new in definitions {
        let old = daemon.resources().with_id(new.id());
        if old.as_ref().is_some_and(|old| has_same_storage(old, new)) {
            continue;
        }
        let is_attached = daemon.read(|board| {
            let disk = board.shard_state(new.id())?.engine.disk;
            Some(!matches!(
                disk,
                DiskState::Diskless | DiskState::Failed | DiskState::Detaching
            ))
        });
        let survey = Survey {
            node: daemon.node(),
            old,
            new: new.clone(),
            known: daemon.board.marks(new.id()).known,
            is_attached,
            in_force: Arc::clone(&in_force),
        };
        let (done, verdict) = mpsc::channel();
        spawn_named("apply-survey", STACK_LEN, move || {
            drop(done.send(survey.judge()))
        })
        .map_err(|error| {
            system_error::without_device("no thread can be started".to_owned(), &error)
        })?;
        match Wait::new(Timeout::Disk).recv(&verdict).result() {
            Ok(verdict) => verdict.map_err(|it| refusal(daemon, new, &it))?,
            // The survey timed out, but the replica is detached: the new definition may replace the very disk that
            // hangs.
            Err(_) if is_attached == Some(false) => {}
            Err(_) => {
                let what = format!(
                    "the file of {} cannot be checked on {}",
                    new.name,
                    daemon.name()
                );
                return Err(Code::FileMisfit
                    .error(what, "its disks do not answer")
                    .next("run the command again")
                    .next(detach_step(daemon, new)));
            }
        }
    }
    Ok(())
}

/// Whether both have the same volumes, sizes and paths.
fn has_same_storage(old: &ResourceConfig, new: &ResourceConfig) -> bool {
    let storage = |volume: &VolumeConfig| (volume.id, volume.size, volume.replicas.clone());
    old.layout == new.layout
        && old
            .volumes
            .iter()
            .map(storage)
            .eq(new.volumes.iter().map(storage))
}

/// The inputs for checking one changed definition, `new`, against this node's disks.
struct Survey {
    node: NodeId,
    /// The definition in force; `None` for a new resource.
    old: Option<Arc<ResourceConfig>>,
    new: ResourceConfig,
    /// What this node remembers of the resource apart from its disks: its size, and the ids of its replica.
    known: KnownReplicas,
    /// `None`: the resource is down.
    is_attached: Option<bool>,
    /// The definitions in force of all resources, whose disks the new one must not take.
    in_force: Arc<[Arc<ResourceConfig>]>,
}

impl Survey {
    /// Gathers the facts about metadata and disks, and has them judged. May block on a disk.
    fn judge(&self) -> Result<(), Misfit> {
        let (node, new) = (self.node, &self.new);
        let is_own = |it: &Superblock| it.node == node && self.recorded_row(it).is_some();
        let has_data = |superblock: &Superblock| superblock.state != ReplicaState::Blank;
        let old_superblock = (self.old.as_ref())
            .and_then(|it| superblock_in(&it.meta(node)))
            .filter(is_own);
        let found = superblock_in(&new.meta(node));
        let is_of_other_resource = |found: &Superblock| {
            let mut others = self.in_force.iter().filter(|it| it.name != new.name);
            has_data(found) && others.any(|it| row_in(found, it).is_some())
        };
        // The resource's size: as this node remembers it, or else from its old metadata.
        let blocks = self.known.blocks.map(BlockCount);
        let Some(blocks) = blocks.or(old_superblock
            .as_ref()
            .filter(|it| has_data(it))
            .map(|it| it.size))
        else {
            // It has no data yet, unless it is another resource that was renamed.
            return found
                .filter(is_of_other_resource)
                .map_or(Ok(()), |_| Err(Misfit::ForeignMetadata));
        };
        // The metadata are of this node and resource, and of the replica that was last attached or that the cluster's
        // view names, if this node remembers one.
        let is_expected = |it: &Superblock| {
            let KnownReplicas { last, named, .. } = self.known;
            is_own(it) && (last.is_none() || [last, named].contains(&Some(it.replica)))
        };
        let replica = self.replica(old_superblock.is_some());
        // Classify what is at the new metadata location. Other data there may be overwritten only if this replica is
        // being replaced anyway, and they belong to no other resource.
        let metadata = match &found {
            _ if self
                .old
                .as_ref()
                .is_some_and(|it| it.meta(node) == new.meta(node)) =>
            {
                Metadata::Own
            }
            Some(it) if is_expected(it) => Metadata::Own,
            Some(it)
                if has_data(it) && (replica == Replica::Working || is_of_other_resource(it)) =>
            {
                Metadata::Foreign
            }
            _ => Metadata::Empty,
        };
        let superblock = found.filter(is_expected).or(old_superblock);
        let (superblock, row) = (superblock.as_ref(), new.row());
        let running = self.old.as_ref().filter(|_| self.is_attached == Some(true));
        let recorded = superblock
            .filter(|it| it.size >= blocks)
            .and_then(|it| self.recorded_row(it));
        let disks = row.disk_places().zip(&new.volumes);
        replica_fit::judge(&Facts {
            disks: disks
                .map(|(place, volume)| self.disk(volume, place, superblock, blocks))
                .collect(),
            recorded: recorded.or(running.map(|it| it.row())),
            configured: new.row(),
            blocks,
            replica,
            metadata,
            is_only_copy: self.known.only_copy,
            changes_peer_paths: self.changes_peer_paths(),
        })
    }

    /// The row that `superblock` was written for, if it belongs to the new or the old definition.
    fn recorded_row(&self, superblock: &Superblock) -> Option<VolumeRow> {
        row_in(superblock, &self.new).or_else(|| row_in(superblock, self.old.as_ref()?))
    }

    /// The state of the present replica. One that is not attached counts as lost if its metadata or a disk is missing.
    fn replica(&self, has_metadata: bool) -> Replica {
        let mut volumes = self.old.iter().flat_map(|it| &it.volumes);
        let is_whole = has_metadata && volumes.all(|it| it.replica(self.node).disk.exists());
        match self.is_attached {
            Some(true) => Replica::Working,
            _ if !is_whole => Replica::Lost,
            Some(false) => Replica::Detached,
            None => Replica::Working,
        }
    }

    fn old_volume(&self, new: &VolumeConfig) -> Option<&VolumeConfig> {
        self.old.as_ref()?.volumes.iter().find(|it| it.id == new.id)
    }

    fn changes_peer_paths(&self) -> bool {
        let peer = self.node.peer();
        let differs = |new| {
            self.old_volume(new)
                .is_some_and(|old| old.replica(peer) != new.replica(peer))
        };
        self.new.volumes.iter().any(differs)
    }

    /// Classifies the device at the new `disk` path of a volume. `blocks` is the size of the whole resource.
    fn disk(
        &self,
        volume: &VolumeConfig,
        place: usize,
        superblock: Option<&Superblock>,
        blocks: BlockCount,
    ) -> Disk {
        let (path, row) = (&volume.replica(self.node).disk, self.new.row());
        let Some(len) = len_of(path) else {
            return Disk::Missing;
        };
        // The number of volumes that are part of the resource already. Later ones wait for `volume add`.
        let joined = row.up_to(blocks).count();
        let devices = superblock.map_or(&[][..], |it| &it.devices[..joined.min(it.devices.len())]);
        let found = disk_identity::at(path);
        let had_this_disk =
            |old: &VolumeConfig| disk_users::is_same(&old.replica(self.node).disk, path);
        // The identity that the metadata record for this volume decides. Without one, the old definition's path does.
        let is_own = match devices.get(place) {
            Some(known) if found.is_other_than(known) => false,
            Some(known) if found.is_known() && found == *known => true,
            _ => self.old_volume(volume).is_some_and(had_this_disk),
        };
        if !is_own {
            let is_recorded_for_volume = |at: usize| {
                row.disk_index(at).is_some() && found.is_known() && devices[at] == found
            };
            let mut others = self
                .new
                .volumes
                .iter()
                .filter(|it| it.id != volume.id && !found.is_known());
            if (0..devices.len()).any(is_recorded_for_volume)
                || others.any(|it| self.old_volume(it).is_some_and(had_this_disk))
            {
                return Disk::OfOtherVolume;
            }
            let others = neighbours(
                self.in_force.iter().map(|it| &**it),
                self.node,
                &self.new.name,
            );
            if let Some(owner) = owner_among(&others, path, &found) {
                return Disk::OfResource(owner.to_owned());
            }
        }
        // Only the row's last segment is open-ended. The disk must hold all its earlier ones, even if not yet in
        // effect.
        let needs = row.mapped_blocks(place, blocks.max(BlockCount(row.last_start().0)));
        let has = BlockCount::whole_blocks_in(len);
        if has < needs {
            return Disk::TooShort { has, needs };
        }
        if is_own || place >= joined {
            return Disk::Own;
        }
        match content_of(path) {
            Ok(Content::Known(what)) => Disk::Occupied(what),
            Ok(Content::Nothing | Content::Unknown) => Disk::Empty,
            Err(_) => Disk::Missing,
        }
    }
}

/// The volumes that metadata of `resource` were written for; `None` if they are another resource's.
fn row_in(superblock: &Superblock, resource: &ResourceConfig) -> Option<VolumeRow> {
    let configured = resource.row();
    let mut rows = superblock
        .row
        .iter()
        .cloned()
        .chain(configured.beginnings());
    rows.find(|it| it.identity(resource.id()) == superblock.resource)
}

fn len_of(path: &Path) -> Option<ByteLen> {
    let kind = fs::metadata(path).ok()?.file_type();
    // Opening a FIFO would wait for a writer.
    let mut file = (kind.is_file() || kind.is_block_device())
        .then(|| File::open(path))?
        .ok()?;
    file.seek(SeekFrom::End(0)).ok().map(ByteLen)
}

fn detach_step(daemon: &Daemon, resource: &ResourceConfig) -> String {
    format!(
        "to give this replica up for a new one, first, while it is up: twinadm detach {} --node {}",
        resource.name,
        daemon.name()
    )
}

fn refusal(daemon: &Daemon, new: &ResourceConfig, misfit: &Misfit) -> ErrorReport {
    let (name, node, meta) = (&new.name, daemon.name(), new.meta(daemon.node()));
    let size = |blocks: BlockCount| size_text(blocks.bytes().0);
    let (why, step) = match misfit {
        Misfit::Volumes(row, blocks) => {
            let sizes = row
                .ids()
                .enumerate()
                .map(|(place, id)| (id.0, row.size_of(place, *blocks)));
            let sizes = sizes.filter(|it| it.1.0 > 0);
            let mut has = Vec::from_iter(
                sizes.map(|(id, blocks)| format!("volume {id} of {}", size(blocks))),
            );
            has.extend((!row.is_plain()).then(|| format!("layout = \"{}\"", layout_text(row))));
            let step = "to change volumes, use `resize --extend`, `volume add` or `volume del`";
            (
                format!(
                    "the file has other volumes than the replica, which has {}",
                    has.join(", ")
                ),
                Some(step.to_owned()),
            )
        }
        Misfit::Disk(at, disk) => {
            let (fault, step) = match disk {
                Disk::Occupied(what) => (
                    format!("is another disk, and holds {what}"),
                    Some(detach_step(daemon, new)),
                ),
                Disk::OfOtherVolume => ("belongs to another of its volumes".to_owned(), None),
                Disk::OfResource(owner) => (format!("belongs to {owner}"), None),
                Disk::TooShort { has, needs } => (
                    format!("has {}, but needs {}", size(*has), size(*needs)),
                    Some("or enlarge the disk first".to_owned()),
                ),
                Disk::Missing | Disk::Own | Disk::Empty => (
                    "is no readable file or block device".to_owned(),
                    Some("or create the disk first".to_owned()),
                ),
            };
            let volume = &new.volumes[*at];
            let path = volume.replica(daemon.node()).disk.display();
            (
                format!("{path}, the `disk` of volume {}, {fault}", volume.id.0),
                step,
            )
        }
        Misfit::NoMetadata if meta.is_internal() => (
            format!(
                "its metadata is not behind this `size` of {}",
                meta.path.display()
            ),
            None,
        ),
        Misfit::NoMetadata => (
            format!("its metadata is not in {meta}"),
            Some(detach_step(daemon, new)),
        ),
        Misfit::ForeignMetadata => (
            format!("{meta} has the metadata of another resource or replica"),
            None,
        ),
        Misfit::ReplacesOnlyCopy => (
            "the file names other devices than those of the only up-to-date replica".to_owned(),
            Some(format!("to replace them, first: twinadm wait-sync {name}")),
        ),
        Misfit::ReplacesBothCopies => (
            "the file names other devices on both nodes, so no replica would be left".to_owned(),
            Some(format!(
                "replace one node's disk at a time: disk = {{ {node} = \"NEW\", {} = \"OLD\" }}",
                daemon.peer_name()
            )),
        ),
    };
    let what = format!("the files are not applied: {name} would not attach on {node}");
    let report = Code::FileMisfit.error(what, why).next(format!(
        "correct its file before a daemon restarts; this shows the changes: twinadm adjust {name} --dry-run"
    ));
    report.steps(step)
}
