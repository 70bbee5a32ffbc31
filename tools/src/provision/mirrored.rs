//! A served resource whose replicas are both in sync: what a command needs before it changes the volumes, and the
//! steps that such commands share.
//!
//! Invariant: what is written into the files about existing volumes comes from the view. A file that puts a volume
//! elsewhere keeps its replica from being attached.

use std::time::Duration;

use replicator::admin::{
    DiskOrder, ErrorId, ErrorReport, PartStep, Request, ResourceStatus, Response, Verb, VolumeUse,
    exit,
};
use replicator::types::{
    BLOCK_LEN, BlockCount, ConnectionState, DiskState, NodeId, Role, VolumeId,
};
use serde_json::json;
use twinblk::config::{Config, ResourceConfig, size_text};

use super::{PART_WAIT, at, order_disks};
use crate::apply;
use crate::client::{CONNECT_PATIENCE, Conversation, ask};
use crate::clock::{Deadline, POLL, pause};
use crate::config_edit::{ConfigFile, Table};
use crate::context::{Context, Failure, Output};
use crate::orders::{snapshot, unexpected};
use crate::selector::Selector;

/// How long the Secondary may take to hear of the Primary's view, which every beacon repeats.
const AGREE_TIMEOUT: Duration = Duration::from_secs(10);

/// The resource as its files and both daemons have it.
pub(super) struct Mirrored {
    pub(super) config: Config,
    pub(super) resource: ResourceConfig,
    /// Name of the node that serves it.
    pub(super) primary: String,
    /// Its size in the view.
    pub(super) total: BlockCount,
    /// The refusal's first sentence.
    what: String,
}

impl Mirrored {
    /// Refuses with `what` unless both nodes answer, are in sync, and have the volumes that the files here define.
    pub(super) fn read(context: &Context, name: &str, what: &str) -> Result<Self, Failure> {
        let selector = Selector {
            resource: Some(name.to_owned()),
            volume: None,
            peer: None,
        };
        snapshot(context, Some(name))?;
        let config = context.load_config_for(&[selector])?.config;
        let resource = config.resource(name).cloned().ok_or_else(|| {
            let why = format!("no file in {} defines it", context.config_dir.display());
            ErrorReport::new(ErrorId::NoSuchResource, what, why)
        })?;
        let mut mirrored = Self {
            primary: primary(context, &config, name, what)?,
            config,
            resource,
            total: BlockCount(0),
            what: what.to_owned(),
        };
        let uses = mirrored.agreed(context)?;
        mirrored.total = BlockCount(uses[0].recorded_blocks.unwrap_or(0));
        mirrored.check_files(&uses)?;
        Ok(mirrored)
    }

    pub(super) fn name(&self) -> &str {
        &self.resource.name
    }

    pub(super) fn nodes(&self) -> [&str; 2] {
        [NodeId::A, NodeId::B].map(|node| self.config.node_name(node))
    }

    pub(super) fn refuse(&self, id: ErrorId, why: impl Into<String>) -> ErrorReport {
        ErrorReport::new(id, self.what.clone(), why.into())
    }

    /// Bytes of a volume in the view; 0 if it is not part of the resource.
    pub(super) fn size_of(&self, volume: VolumeId) -> u64 {
        let row = self.resource.row();
        let place = row.ids().position(|it| it == volume);
        place.map_or(0, |place| row.blocks(place, self.total).len().0)
    }

    /// Bytes of the resource with `more` bytes.
    pub(super) fn total_with(&self, more: u64) -> Result<u64, ErrorReport> {
        const TOTAL_MAX: u64 = 64 << 40;
        let total = self.total.bytes().0.saturating_add(more);
        if more > 0 && more.is_multiple_of(BLOCK_LEN) && total <= TOTAL_MAX {
            return Ok(total);
        }
        let why = "a size is a multiple of 4 KiB, and all volumes together have at most 64 TiB";
        Err(self.refuse(ErrorId::BadValue, why))
    }

    /// What both nodes say once they know the same size.
    fn agreed(&self, context: &Context) -> Result<[VolumeUse; 2], ErrorReport> {
        let of = |node: &str| {
            let verb = Verb::VolumeUse {
                resource: self.name().to_owned(),
                volume: 0,
                may_leave: false,
            };
            match ask(&at(context, node), verb)? {
                Response::VolumeUse(it) => Ok(it),
                _ => Err(unexpected()),
            }
        };
        let (deadline, [a, b]) = (Deadline::after(Some(AGREE_TIMEOUT)), self.nodes());
        loop {
            let uses = [of(a)?, of(b)?];
            let [here, there] = uses.each_ref().map(|it| it.recorded_blocks);
            if here.is_some() && here == there {
                return Ok(uses);
            }
            if deadline.is_over() {
                let why = "the nodes do not know the same size of it yet";
                let report = self.refuse(ErrorId::TimedOut, why);
                return Err(report.next(format!("twinadm status {}", self.name())));
            }
            pause(POLL);
        }
    }

    /// Refuses unless the files here have the volumes of both daemons, and perhaps further ones.
    fn check_files(&self, uses: &[VolumeUse; 2]) -> Result<(), ErrorReport> {
        let row = self.resource.row();
        let least = row.up_to(self.total).count();
        for (known, node) in uses.iter().zip(self.nodes()) {
            let mut rows = row.beginnings().filter(|it| it.count() >= least);
            if !rows.any(|it| it.check(self.resource.id()) == known.volumes) {
                let why =
                    format!("the files here give it other volumes or sizes than it has on {node}");
                let next = format!(
                    "to see the difference: twinadm adjust {} --dry-run",
                    self.name()
                );
                return Err(self.refuse(ErrorId::VolumesDiffer, why).next(next));
            }
        }
        Ok(())
    }

    /// Refuses if the files define a volume that waits to join, other than `own`.
    pub(super) fn check_none_waits(&self, own: Option<VolumeId>) -> Result<(), ErrorReport> {
        let mut ids = self.resource.volumes.iter().map(|it| it.id);
        let Some(other) = ids.find(|it| Some(*it) != own && self.size_of(*it) == 0) else {
            return Ok(());
        };
        let label = format!("{}/{}", self.name(), other.0);
        let why = format!("{label} is in the files, but not part of the resource");
        Err(self
            .refuse(ErrorId::VolumeWaits, why)
            .next(format!("to add it: twinadm volume add {label}"))
            .next("or delete it from the files, then: twinadm apply"))
    }

    /// Lets both nodes carry out a step of their orders, and returns what they do or would do.
    pub(super) fn order_disks(
        &self,
        context: &Context,
        orders: &[DiskOrder; 2],
        step: PartStep,
    ) -> Result<Vec<String>, ErrorReport> {
        let mut all = Vec::new();
        for (node, order) in self.nodes().into_iter().zip(orders) {
            let steps = order_disks(context, node, order, step)?;
            for text in steps.iter().filter(|_| step == PartStep::Make) {
                context.tell(text);
            }
            all.extend(steps);
        }
        Ok(all)
    }

    /// The resource's file, with the size that each volume has in the view.
    pub(super) fn file(&self, context: &Context) -> Result<ConfigFile, ErrorReport> {
        let mut file = ConfigFile::of_resource(&context.config_dir, self.name())?;
        for volume in &self.resource.volumes {
            let size = self.size_of(volume.id);
            if size > 0 && volume.size.map(|it| it.0) != Some(size) {
                file.set(
                    Table::Volume(self.name(), volume.id.0),
                    "size",
                    size_text(size),
                )?;
            }
        }
        Ok(file)
    }

    /// Saves the file, and puts it in force on both nodes. Returns whether it has changed.
    pub(super) fn apply(&self, context: &Context, file: ConfigFile) -> Result<bool, ErrorReport> {
        let edited = file.check()?;
        if edited.resource(self.name()).map(ResourceConfig::row) != Some(self.resource.row()) {
            // The file says where the resource ends, which a growth would make wrong.
            let [a, b] = self.agreed(context)?;
            if a.is_resizing || b.is_resizing || a.recorded_blocks != Some(self.total.0) {
                let report = self.refuse(
                    ErrorId::OrderUnderWay,
                    "another command changes its volumes",
                );
                return Err(report.next("wait until that has ended, then run the command again"));
            }
        }
        let changed = file.save()?;
        apply::apply_resource(context, self.name())?;
        Ok(changed)
    }

    /// Gives an order to the Primary, prints its progress, and returns whether it has changed anything.
    pub(super) fn order(&self, context: &Context, verb: Verb) -> Result<bool, ErrorReport> {
        let wait = context.timeout.unwrap_or(PART_WAIT);
        let request = Request {
            verb,
            node: Some(self.primary.clone()),
            timeout_ms: Some(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)),
        };
        let begun = Conversation::begin(&context.run_dir, CONNECT_PATIENCE, &request, Some(wait))?;
        match begun.finish(|message| context.tell(message))? {
            Response::Done { changed, .. } => Ok(changed),
            _ => Err(unexpected()),
        }
    }
}

/// The node that serves the resource, if both replicas are up to date.
fn primary(
    context: &Context,
    config: &Config,
    name: &str,
    what: &str,
) -> Result<String, ErrorReport> {
    let mut primary = None;
    for node in [NodeId::A, NodeId::B].map(|it| config.node_name(it)) {
        let status = snapshot(&at(context, node), Some(name))?.resources;
        let serving = status.into_iter().find(|it| it.role == Some(Role::Primary));
        primary = primary.or(serving.map(|status| (node, status)));
    }
    match primary {
        Some((node, status)) if is_mirrored(&status) => Ok(node.to_owned()),
        Some(_) => {
            let why = "both replicas must be connected and up to date";
            Err(
                ErrorReport::new(ErrorId::NotUpToDate, what, why).next(format!(
                    "twinadm wait-sync {name}, then run the command again"
                )),
            )
        }
        None => Err(
            ErrorReport::new(ErrorId::NoPrimary, what, "no node serves it").next(format!(
                "twinadm primary {name}, then run the command again"
            )),
        ),
    }
}

/// The first volume stands for all: a further one may wait to join.
fn is_mirrored(status: &ResourceStatus) -> bool {
    let own = status.volumes.first().and_then(|it| it.disk);
    let peer = status
        .peers
        .first()
        .filter(|it| it.connection == ConnectionState::Connected);
    let theirs = peer.and_then(|it| it.volumes.first()).map(|it| it.disk);
    [own, theirs] == [Some(DiskState::UpToDate); 2]
}

/// Prints the result in the form that a daemon's answer gets.
pub(super) fn put_done(
    context: &Context,
    name: &str,
    changed: bool,
    message: &str,
) -> Result<u8, Failure> {
    match context.output {
        Output::Plain => context.tell(message),
        Output::Json => {
            let done = json!({ "resource": name, "changed": changed, "message": message });
            context.put_json(&done, true)?;
        }
    }
    Ok(exit::OK)
}
