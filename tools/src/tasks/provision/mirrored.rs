//! The checks and steps that `volume add`, `volume del` and `resize` share. They start from [`Mirrored`]: a served
//! resource whose replicas are both in sync.
//!
//! All volumes of a resource form one address space, the row. It consists of segments, each of which belongs to one
//! volume; a tombstone segment marks the removal of a volume. The view, which is the state that the voters have agreed
//! on, records the row's total size. A change is first written into the files as a further segment, which "waits" until
//! a new view includes it.
//!
//! Invariant: whatever is written into the files about existing volumes comes from the view. A file that puts a volume
//! at another offset keeps its replica from being attached.
//!
//! Each node's daemon changes its own disks, at a request called a [`DiskOrder`]. Its step is `Look` (only check),
//! `Make` (create or extend), or `Finish`. `Finish` removes the "new" mark, by which a repeated command recognizes an
//! unused disk as its own.

use replicator::types::{
    BLOCK_LEN, BlockCount, BlockIndex, DiskState, NodeId, Segment, VolumeId, VolumeRow,
};
use twinblk_api::{
    Code, DiskOrder, ErrorReport, PartStep, ResourceStatus, SizedDisk, Verb, VolumeUse,
};
use twinblk_host::config::{Config, ResourceConfig, layout_text, size_text};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_host::{rpc, wait};

use super::pool::{self, Place};
use super::{disk_order, request_disks};
use crate::cli::Pool;
use crate::cli::selector::Selector;
use crate::client::orders::snapshot;
use crate::context::{Context, Failure};
use crate::tasks::config::apply;
use crate::tasks::config::edit::{ConfigFile, Table};
use crate::tasks::hosts::ask;
use crate::tasks::resource::status_of;

/// The key under which the task's record has the volume's number. It is set just before the files change, so that a
/// later failure leaves a task to resume.
pub(crate) const VOLUME_KEY: &str = "volume";

/// The purpose of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentKind {
    /// It holds data of a new or enlarged volume.
    Data,
    Tombstone,
}

/// The resource as its files and both daemons have it.
pub(crate) struct Mirrored {
    context: Context,
    pub(crate) config: Config,
    pub(crate) resource: ResourceConfig,
    /// Name of the node that serves it.
    pub(crate) primary: String,
    /// The size of all volumes together, according to the view.
    pub(crate) total: BlockCount,
    /// The first sentence of each refusal, such as "web/1 is not added".
    what: String,
}

impl Mirrored {
    /// Refuses with `what` unless both nodes answer, are in sync, and have the volumes that the files here define.
    pub(crate) fn read(context: &Context, name: &str, what: &str) -> Result<Self, Failure> {
        snapshot(context, Some(name))?;
        let config = context.load_config_for(&[Selector::of(name)])?.config;
        let resource = config.resource(name).cloned().ok_or_else(|| {
            let why = format!("no file in {} defines it", context.config_dir.display());
            Code::NoSuchResource.error(what, why)
        })?;
        let mut mirrored = Self {
            primary: primary(context, &config, name, what)?,
            context: context.clone(),
            config,
            resource,
            total: BlockCount(0),
            what: what.to_owned(),
        };
        let uses = mirrored.await_no_growth()?;
        mirrored.total = BlockCount(uses[0].recorded_blocks.unwrap_or(0));
        mirrored.check_files(&uses)?;
        Ok(mirrored)
    }

    pub(crate) fn name(&self) -> &str {
        &self.resource.name
    }

    pub(crate) fn nodes(&self) -> [&str; 2] {
        [NodeId::A, NodeId::B].map(|node| self.config.node_name(node))
    }

    /// Where each data node creates new disks: in `pools`, or else beside the resource's first disk.
    pub(super) fn places(&self, pools: &[Pool]) -> Result<[Place; 2], ErrorReport> {
        pool::places(&self.config, pools, Some(&self.resource))
    }

    pub(crate) fn refuse(&self, id: Code, why: impl Into<String>) -> ErrorReport {
        id.error(self.what.clone(), why.into())
    }

    /// Bytes of a volume in the view; 0 if it is not part of the resource.
    pub(crate) fn size_of(&self, volume: VolumeId) -> u64 {
        let row = self.resource.row();
        row.place(volume)
            .map_or(0, |place| row.size_of(place, self.total).bytes().0)
    }

    /// The number after that of the last volume in the view.
    pub(crate) fn next_volume(&self) -> u16 {
        let last = self.resource.row().up_to(self.total).ids().last();
        last.map_or(0, |last| last.0.saturating_add(1))
    }

    /// The resource's size in bytes after it grows by `more` bytes. Refuses an invalid size.
    pub(crate) fn total_with(&self, more: u64) -> Result<u64, ErrorReport> {
        const TOTAL_MAX: u64 = 64 << 40;
        let total = self.total.bytes().0.saturating_add(more);
        if more > 0 && more.is_multiple_of(BLOCK_LEN) && total <= TOTAL_MAX {
            return Ok(total);
        }
        let why = "a size is a multiple of 4 KiB, and all volumes together have at most 64 TiB";
        Err(self.refuse(Code::BadValue, why))
    }

    /// Asks the daemon of `node` about a volume and the resource's size.
    pub(crate) fn use_of(&self, node: &str, volume: VolumeId) -> Result<VolumeUse, ErrorReport> {
        ask(
            &self.context,
            node,
            rpc::volume_use(self.name(), volume.0, false),
        )
    }

    /// Has the daemon of `node` search for the guests and clients that would keep the volume from being removed.
    pub(crate) fn users_of(
        &self,
        node: &str,
        volume: VolumeId,
    ) -> Result<Vec<String>, ErrorReport> {
        let request = rpc::volume_use(self.name(), volume.0, true);
        Ok(ask(&self.context, node, request)?.users)
    }

    /// Like [`Self::await_agreed_size`], once no growth is under way: that of an interrupted command goes on in the
    /// daemons.
    fn await_no_growth(&self) -> Result<[VolumeUse; 2], ErrorReport> {
        let mut wait = Wait::new(self.context.timeout.unwrap_or(wait::fixed::REQUEST_MAX));
        let mut has_announced_wait = false;
        loop {
            let uses = self.await_agreed_size()?;
            if uses.iter().all(|known| !known.is_resizing) {
                return Ok(uses);
            }
            if wait.pause().is_err() {
                return Err(self.concurrent_change_error());
            }
            if !std::mem::replace(&mut has_announced_wait, true) {
                let name = self.name();
                self.context.tell(&format!(
                    "waiting for the growth of {name} that is under way"
                ));
            }
        }
    }

    fn concurrent_change_error(&self) -> ErrorReport {
        self.refuse(Code::OrderUnderWay, "another command changes its volumes")
            .next("wait until that has ended, then run the command again")
    }

    /// Waits until both daemons report the same total size, and returns their reports.
    fn await_agreed_size(&self) -> Result<[VolumeUse; 2], ErrorReport> {
        let of = |node: &str| self.use_of(node, VolumeId(0));
        let (mut wait, [a, b]) = (Wait::new(Timeout::Disk), self.nodes());
        loop {
            let uses = [of(a)?, of(b)?];
            let [here, there] = uses.each_ref().map(|known| known.recorded_blocks);
            if here.is_some() && here == there {
                return Ok(uses);
            }
            if wait.pause().is_err() {
                let why = "the nodes do not know the same size of it yet";
                let report = self.refuse(Code::TimedOut, why);
                return Err(report.next(format!("twinadm status {}", self.name())));
            }
        }
    }

    /// Refuses unless each daemon's row is a prefix of the row in the local files, and covers the view's size. The
    /// daemons report a checksum of their row in `volumes`.
    fn check_files(&self, uses: &[VolumeUse; 2]) -> Result<(), ErrorReport> {
        let row = self.resource.row();
        let least = row.up_to(self.total).segments().len();
        for (known, node) in uses.iter().zip(self.nodes()) {
            let mut rows = row
                .beginnings()
                .filter(|prefix| prefix.segments().len() >= least);
            if !rows.any(|prefix| prefix.check(self.resource.id()) == known.volumes) {
                let why =
                    format!("the files here give it other volumes or sizes than it has on {node}");
                let next = format!(
                    "to see the difference: twinadm adjust {} --dry-run",
                    self.name()
                );
                return Err(self.refuse(Code::VolumesDiffer, why).next(next));
            }
        }
        Ok(())
    }

    /// Refuses if the files have an unfinished change: a segment that the view does not include yet. `own` exempts this
    /// command's segment.
    pub(crate) fn check_no_pending_segment(
        &self,
        own: Option<(VolumeId, SegmentKind)>,
    ) -> Result<(), ErrorReport> {
        let row = self.resource.row();
        let own = own.map(|(volume, kind)| (volume, kind == SegmentKind::Tombstone));
        let mut waiting = row.waiting(self.total);
        let Some(other) =
            waiting.find(|segment| Some((segment.volume, segment.is_tombstone)) != own)
        else {
            return Ok(());
        };
        let label = format!("{}/{}", self.name(), other.volume.0);
        let (change, finish, undo) = match other.is_tombstone {
            true => (
                "removal",
                format!("volume del {label}"),
                "the last word of `layout`",
            ),
            false if self.size_of(other.volume) == 0 => {
                ("addition", format!("volume add {label}"), "the volume")
            }
            false => (
                "growth",
                format!("resize {label} --size SIZE --extend"),
                "the last word of `layout`, and restore the volume's `size`",
            ),
        };
        let why = format!("the {change} of {label} is in the files, but not finished");
        Err(self
            .refuse(Code::VolumeWaits, why)
            .next(format!("to finish it: twinadm {finish}"))
            .next(format!(
                "to give it up: in the files delete {undo}; then: twinadm apply"
            )))
    }

    /// Sets the file's `layout` key to the segments of the view, followed by a new one for `volume`.
    pub(crate) fn append_segment(
        &self,
        file: &mut ConfigFile,
        volume: VolumeId,
        kind: SegmentKind,
    ) -> Result<(), ErrorReport> {
        let segment = Segment {
            volume,
            start: BlockIndex(self.total.0),
            is_tombstone: kind == SegmentKind::Tombstone,
        };
        let agreed = self.resource.row().up_to(self.total);
        let row = agreed.then(segment).ok_or_else(|| {
            let why = format!(
                "its layout is full: inner volumes have grown or left {} times",
                VolumeRow::CHANGES_MAX
            );
            self.refuse(Code::NoRoom, why)
                .next("copy its volumes into a new resource")
        })?;
        file.set(Table::Resource, "layout", layout_text(&row))
    }

    /// Has both nodes extend their metadata for `more` bytes. `volume`, a number and a new size, also extends that
    /// volume's disks.
    pub(crate) fn extend(
        &self,
        volume: Option<(u16, u64)>,
        more: u64,
        step: PartStep,
    ) -> Result<String, ErrorReport> {
        let mut order = disk_order(self.name(), self.total_with(more)?);
        order.extend = volume;
        self.send_disk_orders([order.clone(), order], step)
    }

    /// Lets both nodes carry out a step of their orders, and returns what they do or would do.
    pub(crate) fn send_disk_orders(
        &self,
        orders: [DiskOrder; 2],
        step: PartStep,
    ) -> Result<String, ErrorReport> {
        let mut all = Vec::new();
        for (node, order) in self.nodes().into_iter().zip(orders) {
            let steps = request_disks(&self.context, node, DiskOrder { step, ..order }, |_| ())?;
            for text in steps.iter().filter(|_| step == PartStep::Make) {
                self.context.tell(text);
            }
            all.extend(steps);
        }
        Ok(all.join("\n"))
    }

    /// Removes the "new" mark from all disks that are in use, so that no later command overwrites them.
    pub(crate) fn commit_disks(&self) -> Result<(), ErrorReport> {
        for node in [NodeId::A, NodeId::B] {
            for volume in &self.resource.volumes {
                let (replica, size) = (volume.replica(node), self.size_of(volume.id));
                // The metadata of the whole resource belong to volume 0. A volume of size 0 has not joined, and keeps
                // its mark.
                let meta = replica.meta.iter().filter(|_| volume.id.0 == 0);
                for path in meta.chain([&replica.disk]).filter(|_| size > 0) {
                    let mut order = disk_order(self.name(), self.total.bytes().0);
                    let path = path.display().to_string();
                    (order.step, order.create) = (PartStep::Finish, vec![SizedDisk { path, size }]);
                    match request_disks(&self.context, self.config.node_name(node), order, |_| ()) {
                        // That node refuses disk requests from other hosts, so no command of this host has created its
                        // disk.
                        Err(report) if report.id == Code::NotFromElsewhere => {}
                        result => drop(result?),
                    }
                }
            }
        }
        Ok(())
    }

    /// The resource's file, with the size that each volume has in the view.
    pub(crate) fn file(&self) -> Result<ConfigFile, ErrorReport> {
        let mut file = ConfigFile::of_resource(&self.context.config_dir, self.name())?;
        for volume in &self.resource.volumes {
            let size = self.size_of(volume.id);
            if size > 0 && volume.size.map(|listed| listed.0) != Some(size) {
                file.set(Table::Volume(volume.id.0), "size", size_text(size))?;
            }
        }
        Ok(file)
    }

    /// Saves the file, and puts it in force on both nodes.
    pub(crate) fn apply(&self, file: ConfigFile) -> Result<(), ErrorReport> {
        let edited = file.check()?;
        if edited.resource(self.name()) != Some(&self.resource) {
            // The edit is based on the resource's size when it was read, so refuse if that has changed since.
            let [a, b] = self.await_agreed_size()?;
            if a.is_resizing || b.is_resizing || a.recorded_blocks != Some(self.total.0) {
                return Err(self.concurrent_change_error());
            }
        }
        file.save()?;
        apply::apply_resource(&self.context, self.name())
    }

    /// Sends the command `verb` to the Primary's daemon, prints its progress, and returns whether it has changed
    /// anything.
    pub(crate) fn order(&self, verb: Verb) -> Result<bool, ErrorReport> {
        let request = rpc::verb(verb).with_time(self.context.timeout);
        let timeout = Some(request.time());
        let request = request.with_callee_timeout(timeout);
        Ok(ask(&self.context, &self.primary, request)?.changed)
    }
}

/// The node that serves the resource, if both replicas are up to date.
fn primary(
    context: &Context,
    config: &Config,
    name: &str,
    what: &str,
) -> Result<String, ErrorReport> {
    let [a, b] = [NodeId::A, NodeId::B].map(|node| config.node_name(node));
    let status_on = |node| status_of(&context.at(node), name).map(|status| (node, status));
    let then = |verb| format!("twinadm {verb} {name}, then run the command again");
    let both = [status_on(a)?, status_on(b)?];
    let Some((node, status)) = both.into_iter().find(|(_, status)| status.is_primary()) else {
        let report = Code::NoPrimary.error(what, "no node serves it");
        return Err(report.next(then("primary")));
    };
    if !is_first_volume_mirrored(&status) {
        let why = "both replicas must be connected and up to date";
        return Err(Code::NotUpToDate.error(what, why).next(then("wait-sync")));
    }
    Ok(node.to_owned())
}

/// Whether the first volume is up to date on both connected nodes. Only that one is checked, since a later volume may
/// still be waiting to join.
fn is_first_volume_mirrored(status: &ResourceStatus) -> bool {
    let own = status.volumes.first().and_then(|volume| volume.disk);
    let peer = status.peers.first();
    let peer = peer.filter(|peer| peer.is_connected());
    let theirs = peer
        .and_then(|peer| peer.volumes.first())
        .map(|volume| volume.disk);
    [own, theirs] == [Some(DiskState::UpToDate); 2]
}
