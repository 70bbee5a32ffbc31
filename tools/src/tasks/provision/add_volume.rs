//! `twinadm volume add`: adds a volume to a resource that is being served.
//!
//! Without `--size`, the volume is in the configuration files already, and the daemon is only asked to add it. With
//! `--size`, the command creates a disk on each node, writes the volume into the files, and lets it join: the voters
//! commit a view (the agreed state of the resource) whose size includes it. Last, the disks lose the "new" mark that
//! lets a repeated command reuse them.
//!
//! Each node's daemon creates its own disk, at a request called a [`DiskOrder`]. The request's step is `Look` (only
//! check), `Make` (create the disk) or `Finish` (remove the "new" mark).

use std::fmt::Display;
use std::path::Path;

use replicator::types::{NodeId, VolumeId};
use serde_json::json;
use twinblk_api::{Code, DiskOrder, ErrorReport, NodePath, PartStep, TaskKind, Verb};
use twinblk_host::config::size_text;

use super::mirrored::{Mirrored, SegmentKind, VOLUME_KEY};
use super::new_volumes::read;
use super::pool::{self, Place};
use super::volume_plan::{self, AddStep};
use crate::cli;
use crate::client::orders::give;
use crate::context::{Context, Failure};
use crate::tasks::config::apply;
use crate::tasks::config::edit::{ConfigFile, Table, per_node};
use crate::tasks::task::{self, Intent, Task, described};

/// Adds a volume to a resource that is served.
///
/// # Errors
/// What was refused or failed. What has been made stays, and the command can be repeated.
pub(crate) fn add_volume(context: &Context, arguments: &cli::VolumeAddArgs) -> Result<u8, Failure> {
    let selector = &arguments.volume;
    let name = selector.resource.as_deref().unwrap_or_default();
    let intent = Intent::new(TaskKind::VolumeAdd, name);
    let Some(size) = arguments.size else {
        let volume = selector.volume.ok_or_else(|| {
            let why = "it names neither a volume of the files nor a size";
            Code::BadCommandLine
                .error("the command is incomplete", why)
                .next(format!("twinadm volume add {name} --size SIZE"))
                .next(format!("twinadm volume add {name}/VOL"))
        })?;
        let force = arguments.force;
        let add = |resource, _: &_| Verb::VolumeAdd {
            resource,
            volume,
            force,
        };
        return task::run(context, intent, |_| {
            task::fail_unless_ok(give(context, std::slice::from_ref(selector), add)?)
        });
    };
    task::run(context, intent, |task| {
        let addition = Addition::of(context, task, arguments, size)?;
        task.perform(&addition.plan(context)?, |step| {
            // Save the volume's number in the task's record, so that a repeated command continues with this volume.
            if *step == AddStep::WriteFiles {
                task.set_data(VOLUME_KEY, &addition.volume.0)?;
            }
            Ok(addition.carry_out(*step)?)
        })?;
        let label = format!("{name}/{}", addition.volume.0);
        let message = match addition.has_joined {
            true => format!("{label} already belongs to {name}"),
            false => format!("{label} was added: empty, in sync, and exported under this name"),
        };
        context.tell_as(
            json!({ "resource": name, "changed": !addition.has_joined }),
            &message,
        )
    })
}

/// The line of a plan for the step in which a new volume joins its resource.
pub(super) fn join_text(resource: &str, volume: impl Display) -> String {
    format!("{resource}: add volume {volume}, zeroed on both nodes")
}

/// A volume that is to be added with new disks, or was added before.
pub(crate) struct Addition {
    /// The served resource, with both replicas in sync.
    mirrored: Mirrored,
    pub(crate) volume: VolumeId,
    size: u64,
    /// The volume's disk on each data node.
    disks: [NodePath; 2],
    /// The request that makes each node create its disk.
    orders: [DiskOrder; 2],
    /// Whether the view includes the volume already, after an earlier run.
    has_joined: bool,
}

impl Addition {
    /// The addition that `arguments` ask for. If an interrupted command was adding a volume of this `size`, this
    /// continues with that volume instead of adding a second one.
    pub(crate) fn of(
        context: &Context,
        task: &Task,
        arguments: &cli::VolumeAddArgs,
        size: u64,
    ) -> Result<Self, Failure> {
        let selector = &arguments.volume;
        let mirrored = read(context, selector.resource.as_deref().unwrap_or_default())?;
        let has_size = |number: &u16| mirrored.size_of(VolumeId(*number)) == size;
        let number = selector.volume.or(task.data(VOLUME_KEY)?.filter(has_size));
        let places = mirrored.places(&arguments.pools)?;
        let addition = Self::new(mirrored, number, size, &places)?;
        let (config, name) = (&addition.mirrored.config, addition.mirrored.name());
        let number = addition.volume.0;
        if addition.has_joined {
            pool::check_in_pools(context, config, &arguments.pools, name, Some(number))?;
        }
        context.note(json!({ "volume": number, "disks": addition.disks }));
        Ok(addition)
    }

    /// Without a `number` the volume gets the one after the last volume of the view, so that an interrupted command is
    /// continued.
    pub(super) fn new(
        mirrored: Mirrored,
        number: Option<u16>,
        size: u64,
        places: &[Place; 2],
    ) -> Result<Self, ErrorReport> {
        let name = mirrored.name();
        let next = mirrored.next_volume();
        let volume = VolumeId(number.unwrap_or(next));
        let has_joined = mirrored.size_of(volume) > 0;
        if !has_joined && volume.0 < next {
            let why = format!("its next volume needs a number from {next} on");
            let report = mirrored.refuse(Code::BadValue, why);
            return Err(report.next("leave the number out"));
        }
        let (disks, total) = match has_joined {
            // `replace-disk` may have given its disks other names.
            true => (
                pool::disks_of_volume(&mirrored.config, &[], name, volume.0)?,
                mirrored.total.bytes().0,
            ),
            false => (
                pool::disks(&mirrored.config, places, name, volume.0)?,
                mirrored.total_with(size)?,
            ),
        };
        let orders = [0, 1].map(|node| places[node].order(name, &[(volume.0, size)], total));
        let addition = Self {
            mirrored,
            volume,
            size,
            disks,
            orders,
            has_joined,
        };
        addition.check_not_another()?;
        Ok(addition)
    }

    /// Refuses if the files have a volume of this number with other disks, or if it has joined with another size.
    fn check_not_another(&self) -> Result<(), ErrorReport> {
        let mut volumes = self.mirrored.resource.volumes.iter();
        let Some(known) = volumes.find(|volume| volume.id == self.volume) else {
            return Ok(());
        };
        let is_same =
            |node: NodeId| known.replica(node).disk == Path::new(&self.disks[node.index()].path);
        let has_size = !self.has_joined || self.mirrored.size_of(self.volume) == self.size;
        if is_same(NodeId::A) && is_same(NodeId::B) && has_size {
            return Ok(());
        }
        let (name, number) = (self.mirrored.name(), self.volume.0);
        let why = format!("it has a volume {number} with other disks or another size");
        let report = self.mirrored.refuse(Code::ResourceExists, why);
        Err(report.next(match self.has_joined {
            true => format!("to see its volumes: twinadm status {name}"),
            false => format!("to add that one: twinadm volume add {name}/{number}"),
        }))
    }

    /// Lets both nodes check the steps that are left, and returns them with their text.
    pub(crate) fn plan(&self, context: &Context) -> Result<Vec<(AddStep, String)>, ErrorReport> {
        let (mirrored, name, volume) = (&self.mirrored, self.mirrored.name(), self.volume.0);
        described(volume_plan::add(self.has_joined), |step| match step {
            AddStep::CreateDisks => {
                // No other change of the volumes may be pending in the files.
                mirrored.check_no_pending_segment(Some((self.volume, SegmentKind::Data)))?;
                mirrored.send_disk_orders(self.orders.clone(), PartStep::Look)
            }
            AddStep::WriteFiles => {
                apply::check_resource(context, name)?;
                let file = self.file()?;
                file.check()?;
                let path = file.path().display();
                Ok(format!("write volume {volume} into {path} on both nodes"))
            }
            AddStep::Join => Ok(join_text(name, volume)),
            AddStep::CommitDisks => Ok(String::new()),
        })
    }

    /// The resource's configuration file with the new volume, not yet saved.
    fn file(&self) -> Result<ConfigFile, ErrorReport> {
        let mut file = self.mirrored.file()?;
        let table = Table::Volume(self.volume.0);
        file.set(table, "size", size_text(self.size))?;
        let [a, b] = &self.disks;
        let disks = [a, b].map(|disk| (disk.node.as_str(), disk.path.as_str()));
        file.set(table, "disk", per_node(disks))?;
        Ok(file)
    }

    /// Carries out all steps, as one step of a task that has checked them.
    pub(super) fn make(&self) -> Result<(), ErrorReport> {
        let mut steps = volume_plan::add(self.has_joined).into_iter();
        steps.try_for_each(|step| self.carry_out(step))
    }

    fn carry_out(&self, step: AddStep) -> Result<(), ErrorReport> {
        let mirrored = &self.mirrored;
        let disks = |step| mirrored.send_disk_orders(self.orders.clone(), step);
        match step {
            AddStep::CreateDisks => disks(PartStep::Make).map(drop),
            AddStep::WriteFiles => mirrored.apply(self.file()?),
            AddStep::Join => {
                let add = Verb::VolumeAdd {
                    resource: mirrored.name().to_owned(),
                    volume: self.volume.0,
                    // Skip the check for data: both nodes have just confirmed that their disks are new, but a thick
                    // logical volume still holds bytes of deleted ones.
                    force: true,
                };
                mirrored.order(add).map(drop)
            }
            AddStep::CommitDisks => disks(PartStep::Finish).map(drop),
        }
    }
}
