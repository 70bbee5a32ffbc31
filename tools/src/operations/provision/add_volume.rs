//! `volume add`. With a size it also makes the disks, and writes the volume into the files.

use std::path::Path;

use replicator::admin::{
    DiskOrder, ErrorId, ErrorReport, NodePath, OperationKind, PartStep, SizedDisk, Verb, exit,
};
use replicator::types::{NodeId, VolumeId};
use twinblk_host::config::size_text;

use super::lines_of;
use super::mirrored::{Mirrored, VOLUME_KEY, put_done};
use super::new_volumes::read;
use super::pool::{self, Place};
use super::volume_plan::{self, AddStep};
use crate::cli;
use crate::client::orders::give;
use crate::context::{Context, Failure};
use crate::operations::config::apply;
use crate::operations::config::edit::{ConfigFile, Table, per_node};
use crate::operations::task::{self, Intent, Task};

/// Adds a volume to a resource that is served.
///
/// # Errors
/// What was refused or failed. What has been made stays, and the command can be repeated.
pub(crate) fn add_volume(context: &Context, arguments: &cli::VolumeAddArgs) -> Result<u8, Failure> {
    let selector = &arguments.volume;
    let name = selector.resource.as_deref().unwrap_or_default();
    let intent = Intent::new(OperationKind::VolumeAdd, name);
    let Some(size) = arguments.size else {
        let volume = selector.volume.ok_or_else(|| {
            let why = "it names neither a volume of the files nor a size";
            ErrorReport::new(ErrorId::BadCommandLine, "the command is incomplete", why)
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
            match give(context, std::slice::from_ref(selector), add)? {
                code @ (exit::OK | exit::PENDING) => Ok(code),
                code => Err(Failure::Told(code)),
            }
        });
    };
    task::run(context, intent, |task| {
        let mirrored = read(context, name)?;
        let mut arguments = arguments.clone();
        arguments.volume.volume = selector
            .volume
            .or(interrupted_volume(task, &mirrored, size)?);
        let addition = Addition::of(&mirrored, &arguments, size)?;
        task.perform(&addition.plan(context)?, |step| {
            if *step == AddStep::WriteFiles {
                task.set_data(VOLUME_KEY, &addition.volume.0)?;
            }
            Ok(addition.carry_out(context, *step)?)
        })?;
        let label = format!("{name}/{}", addition.volume.0);
        let message = match addition.has_joined {
            true => format!("{label} already belongs to {name}"),
            false => format!("{label} was added: empty, in sync, and exported under this name"),
        };
        put_done(context, name, !addition.has_joined, &message)
    })
}

/// The volume of this `size` that an interrupted command was adding: repeating the command does not add a second one.
fn interrupted_volume(
    task: &Task,
    mirrored: &Mirrored,
    size: u64,
) -> Result<Option<u16>, ErrorReport> {
    Ok(task
        .data(VOLUME_KEY)?
        .filter(|it| mirrored.size_of(VolumeId(*it)) == size))
}

/// The number that [`add_volume`] gives to a volume of this `size`.
pub(crate) fn number_for(
    context: &Context,
    task: &Task,
    name: &str,
    size: u64,
) -> Result<u16, Failure> {
    let mirrored = read(context, name)?;
    Ok(interrupted_volume(task, &mirrored, size)?.unwrap_or_else(|| mirrored.next_volume()))
}

/// The steps of [`add_volume`] with this `size`.
///
/// # Errors
/// What it would refuse.
pub(crate) fn check_addition(
    context: &Context,
    arguments: &cli::VolumeAddArgs,
    size: u64,
) -> Result<Vec<String>, Failure> {
    let mirrored = read(
        context,
        arguments.volume.resource.as_deref().unwrap_or_default(),
    )?;
    Ok(lines_of(
        &Addition::of(&mirrored, arguments, size)?.plan(context)?,
    ))
}

/// A volume that is to be added with new disks, or was added before.
pub(super) struct Addition<'a> {
    mirrored: &'a Mirrored,
    volume: VolumeId,
    size: u64,
    disks: [NodePath; 2],
    orders: [DiskOrder; 2],
    has_joined: bool,
}

impl<'a> Addition<'a> {
    fn of(
        mirrored: &'a Mirrored,
        arguments: &cli::VolumeAddArgs,
        size: u64,
    ) -> Result<Self, ErrorReport> {
        let places = pool::places_beside(&mirrored.config, &arguments.pools, &mirrored.resource)?;
        Self::new(mirrored, arguments.volume.volume, size, &places)
    }

    /// Without a `number` the volume gets the one after the last volume of the view, so that an interrupted command is
    /// continued.
    pub(super) fn new(
        mirrored: &'a Mirrored,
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
            let report = mirrored.refuse(ErrorId::BadValue, why);
            return Err(report.next("leave the number out"));
        }
        let disks = pool::disks(&mirrored.config, places, name, volume.0)?;
        let total = match has_joined {
            true => mirrored.total.bytes().0,
            false => mirrored.total_with(size)?,
        };
        let orders = [0, 1].map(|nr| DiskOrder {
            step: PartStep::Look,
            resource: name.to_owned(),
            create: vec![SizedDisk {
                path: disks[nr].path.clone(),
                size,
            }],
            allocation: places[nr].allocation(),
            extend: None,
            total,
        });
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
        let Some(known) = volumes.find(|it| it.id == self.volume) else {
            return Ok(());
        };
        let is_same =
            |node: NodeId| known.replica(node).disk == Path::new(&self.disks[node.index()].path);
        let has_size = !self.has_joined || self.mirrored.size_of(self.volume) == self.size;
        if is_same(NodeId::A) && is_same(NodeId::B) && has_size {
            return Ok(());
        }
        let name = self.mirrored.name();
        let why = format!(
            "it has a volume {} with other disks or another size",
            self.volume.0
        );
        let report = self.mirrored.refuse(ErrorId::ResourceExists, why);
        Err(report.next(match self.has_joined {
            true => format!("to see its volumes: twinadm status {name}"),
            false => format!(
                "to add that one: twinadm volume add {name}/{}",
                self.volume.0
            ),
        }))
    }

    /// Lets both nodes check the steps that are left, and returns them with their text.
    fn plan(&self, context: &Context) -> Result<Vec<(AddStep, String)>, ErrorReport> {
        let (mirrored, name, volume) = (self.mirrored, self.mirrored.name(), self.volume.0);
        let check = |step| {
            let text = match step {
                AddStep::CreateDisks => {
                    mirrored.check_none_waits(Some((self.volume, false)))?;
                    mirrored
                        .order_disks(context, &self.orders, PartStep::Look)?
                        .join("\n")
                }
                AddStep::WriteFiles => {
                    apply::check_resource(context, name)?;
                    let file = self.file(context)?;
                    file.check()?;
                    format!(
                        "write volume {volume} into {} on both nodes",
                        file.path().display()
                    )
                }
                AddStep::Join => format!("{name}: add volume {volume}, zeroed on both nodes"),
                AddStep::CommitDisks => String::new(),
            };
            Ok((step, text))
        };
        volume_plan::add(self.has_joined)
            .into_iter()
            .map(check)
            .collect()
    }

    fn file(&self, context: &Context) -> Result<ConfigFile, ErrorReport> {
        let mut file = self.mirrored.file(context)?;
        let table = Table::Volume(self.mirrored.name(), self.volume.0);
        let disks = self
            .disks
            .each_ref()
            .map(|it| (it.node.as_str(), it.path.as_str()));
        file.set(table, "size", size_text(self.size))?;
        file.set(table, "disk", per_node(disks))?;
        Ok(file)
    }

    /// Carries out all steps, as one step of an operation that has checked them.
    pub(super) fn make(&self, context: &Context) -> Result<(), ErrorReport> {
        let mut steps = volume_plan::add(self.has_joined).into_iter();
        steps.try_for_each(|it| self.carry_out(context, it))
    }

    fn carry_out(&self, context: &Context, step: AddStep) -> Result<(), ErrorReport> {
        let mirrored = self.mirrored;
        let disks = |step| mirrored.order_disks(context, &self.orders, step).map(drop);
        match step {
            AddStep::CreateDisks => disks(PartStep::Make),
            AddStep::WriteFiles => mirrored.apply(context, self.file(context)?).map(drop),
            AddStep::Join => {
                let add = Verb::VolumeAdd {
                    resource: mirrored.name().to_owned(),
                    volume: self.volume.0,
                    // Both nodes have just found their disks new. A thick volume still holds what earlier ones left.
                    force: true,
                };
                mirrored.order(context, add).map(drop)
            }
            AddStep::CommitDisks => disks(PartStep::Finish),
        }
    }
}
