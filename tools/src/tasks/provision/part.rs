//! What one node does for `create` or `adopt` (which makes a resource of a disk that has data).
//!
//! The command sends a [`PartOrder`] to each node's daemon, which runs this in a twinadm worker and relays the reply.
//! The order's step says how far to go: `Look` only checks, `Claim` writes the resource's file, `Make` does everything,
//! and `Finish` removes the "new" marks of the disks. Each step is idempotent, since the command is repeated after a
//! failure.
//!
//! ```text
//! check everything → write the file → create disk and metadata space → adjust → create-md → up → check for other writers
//! ```
//!
//! Invariant: nothing that existed before is written to unless it is empty, and an adopted disk is never written to.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use replicator::meta::activity_log::SLOTS_ELASTIC;
use replicator::meta::{Layout, MetaOptions};
use replicator::types::{BlockCount, ByteLen, NodeId};
use twinblk_api::{
    Code, DiskOrigin, ErrorReport, PartOrder, PartReport, PartStep, ResourceStatus, Verb,
};
use twinblk_host::config::{Config, size_text};
use twinblk_host::libvirt::Libvirt;

use super::changes::{DiskChange, DiskChanges};
use super::file::ResourceFile;
use super::target::{DiskTarget, TargetState};
use super::{first_disk, known, metas};
use crate::client::local;
use crate::client::orders::send_order;
use crate::context::{Context, Failure};
use crate::tasks::advice::shell_path;
use crate::tasks::config::adjust::apply_files;
use crate::tasks::guest::{check_no_snapshot, check_not_saved, image_format};
use crate::tasks::replica::create_md::{
    self, Forget, KnownContent, check_no_user, check_no_writer, data_len, is_same, open_locked,
};

/// A worker's reply, with the descriptions of the steps that it has done or would do. `may_be_newest` concerns only
/// `twinadm remove`.
pub(crate) fn part_report(size_bytes: u64, steps: Vec<String>) -> PartReport {
    PartReport {
        size_bytes,
        steps,
        may_be_newest: false,
    }
}

/// Puts the node's name before the error and each piece of advice. On the other node the same path may be the disk with
/// the data, so advice that is followed there could destroy them.
pub(crate) fn attribute_to_node(node: &str, report: ErrorReport) -> ErrorReport {
    let next = report.next.iter().map(|step| format!("on {node}: {step}"));
    ErrorReport {
        what: format!("{node}: {}", report.what),
        next: next.collect(),
        ..report
    }
}

/// The order as this node sees it.
struct LocalResourceOrder<'a> {
    context: &'a Context,
    order: &'a PartOrder,
    disk: DiskTarget,
    meta: DiskTarget,
    file: ResourceFile,
    /// This daemon's status of the resource, if it knows it.
    known: Option<ResourceStatus>,
}

/// Performs the step of `order` on this node. An order without a size only measures the disk that is to be adopted.
pub(crate) fn run_part(context: &Context, order: &PartOrder) -> Result<PartReport, ErrorReport> {
    let here = context.local_node();
    let own = order.disks.iter().position(|disk| disk.node == here);
    let own = own.ok_or_else(|| {
        let what = format!("no disk of {here} is named");
        Code::UnknownNode.error(what, "the request is for other nodes")
    })?;
    let path = Path::new(&order.disks[own].path);
    let known = known(context, &order.resource, &here)?;
    let is_up = known.as_ref().is_some_and(|status| status.up);
    if order.origin == DiskOrigin::Data {
        // Checked in every step, even if the resource is served already: a guest may have returned to its old
        // disk.
        // The daemon is this worker's parent, and may have the disk open.
        let daemon = nix::unistd::getppid().as_raw();
        let is_served = known
            .as_ref()
            .is_some_and(|status| status.up && status.view.is_some());
        check_no_user(path, is_up.then_some(daemon)).map_err(|report| match is_served {
            true => with_bypass_advice(report, &order.resource, &order.disks[1 - own].node),
            false => report,
        })?;
        if !is_up {
            check_free(path)?;
        }
    }
    let Some(size) = order.size else {
        return Ok(part_report(size_of_data(path)?, Vec::new()));
    };
    let meta_len = meta_len(size)?;
    let part = LocalResourceOrder {
        context,
        order,
        disk: DiskTarget::disk(path, size).in_thin_pool(order.thin_pool.as_deref())?,
        meta: DiskTarget::meta(&metas(order, size)[own], meta_len),
        file: ResourceFile::of(&context.config_dir, order, size),
        known,
    };
    if order.step == PartStep::Finish {
        part.disk.finish()?;
        part.meta.finish()?;
        return Ok(part_report(size, Vec::new()));
    }
    let missing = part.look(&here)?;
    if order.step == PartStep::Claim {
        if missing.file {
            part.file.write()?;
        }
        return Ok(part_report(size, Vec::new()));
    }
    if order.step == PartStep::Make {
        part.make(&missing)?;
    }
    Ok(part_report(size, missing.steps))
}

/// Advice for a guest that writes directly to the disk of a served resource. Those writes are neither replicated nor
/// marked dirty, so merely repeating the command would leave two different copies.
fn with_bypass_advice(mut report: ErrorReport, name: &str, peer: &str) -> ErrorReport {
    report.next = vec![
        "shut down the guest that uses it, at once".to_owned(),
        // This comes before the guest can be started again, since it must not fail over to the older copy.
        format!(
            "copy everything to the other node, which lacks what the guest wrote: twinadm invalidate-remote {name} --peer \
         {peer}"
        ),
        format!(
            "give the guest the volume instead of this disk: twinadm guest bind DOMAIN DISK --into {name}"
        ),
    ];
    report
}

/// What is left to do on this node.
struct Missing {
    /// The resource's configuration file is still to be written.
    file: bool,
    /// The volume's disk is among the `changes`.
    disk: bool,
    /// The creation of the disk, of the place for the metadata, or of both.
    changes: DiskChanges,
    /// All remaining steps, as commands for the user to read.
    steps: Vec<String>,
}

impl LocalResourceOrder<'_> {
    fn is_up(&self) -> bool {
        self.known.as_ref().is_some_and(|status| status.up)
    }

    /// Checks everything, and refuses what cannot be done, before anything is changed.
    fn look(&self, here: &str) -> Result<Missing, ErrorReport> {
        self.check_new()?;
        self.check_same_disk()?;
        let file = self.file.is_missing()?;
        let config = self.file.check(file)?;
        check_names(&config, self.order)?;
        let node = local::data_node(&config, here)?;
        if self.order.origin == DiskOrigin::Data && !self.is_up() {
            let libvirt = Libvirt::of(config.node(node));
            check_not_saved(&libvirt, &self.disk.path)?;
            check_no_snapshot(&libvirt, &self.disk.path)?;
        }
        self.check_not_of_other_resource(&config, node)?;
        // An existing file shows that an interrupted run was here, and may have created the disks.
        let file_existed = !file;
        // The disk holds the data to adopt (`Data`), is to be created (`New`), or was named by the operator (`Named`).
        // The argument of `look` permits an existing blank disk. `Ready` means that the disk exists and is usable, and
        // `Free` that it must be created.
        let disk = match self.order.origin {
            DiskOrigin::Data => TargetState::Ready,
            DiskOrigin::New => self.disk.look(file_existed)?,
            DiskOrigin::Named => self.disk.look(true)?,
        };
        if disk == TargetState::Ready && !self.is_up() {
            check_free(&self.disk.path)?;
        }
        let disk = disk == TargetState::Free;
        let mut targets = Vec::from_iter(disk.then(|| self.disk.clone()));
        if self.meta.look(file_existed)? == TargetState::Free {
            targets.push(self.meta.clone());
        }
        let changes = targets.into_iter().map(DiskChange::Create).collect();
        let changes = DiskChanges::new(self.context, changes)?;
        changes.check_room_without_sparse_files()?;
        let mut steps = Vec::from_iter(file.then(|| format!("write {}", self.file.path.display())));
        steps.extend(changes.steps(&config, node));
        if !self.is_up() {
            let name = &self.order.resource;
            steps.push(format!("twinadm create-md {name}"));
            steps.push(format!("twinadm up {name}"));
        }
        Ok(Missing {
            file,
            disk,
            changes,
            steps,
        })
    }

    /// Refuses a resource that was served before. The node then remembers a view of it, the voters' decision on which
    /// replicas are in sync, and that view describes other disks. The exception is the copy of `adopt`, if the view has
    /// only the source node in sync.
    fn check_new(&self) -> Result<(), ErrorReport> {
        match (&self.order.remembered, &self.order.copy_of) {
            (None, _) => Ok(()),
            (Some(view), Some(source)) if view.in_sync == [source.as_str()] => Ok(()),
            (Some(view), _) => Err(served_before_error(&self.order.resource, view.number)),
        }
    }

    /// Refuses if the resource is up on another disk, or with another size. An earlier command may have done
    /// that, and the daemon keeps it until `down`, whatever the files say now.
    fn check_same_disk(&self) -> Result<(), ErrorReport> {
        let Some(known) = self.known.as_ref().filter(|status| status.up) else {
            return Ok(());
        };
        let (disk, size) = first_disk(known);
        if disk.map(Path::new) == Some(&self.disk.path) && size == Some(self.disk.size) {
            return Ok(());
        }
        let name = &self.order.resource;
        let what = format!("{name} is up on another disk than this command names");
        let why = format!(
            "it has {} of {}",
            disk.unwrap_or("none"),
            size.map_or("no known size".to_owned(), size_text)
        );
        Err(Code::ResourceExists.error(what, why).next(format!(
            "if you do not want that one: twinadm down {name}, on this node"
        )))
    }

    /// Refuses a disk that belongs to another resource, under any name.
    fn check_not_of_other_resource(
        &self,
        config: &Config,
        node: NodeId,
    ) -> Result<(), ErrorReport> {
        let others = config.resources.iter();
        for other in others.filter(|other| other.name != self.order.resource) {
            let mut paths = other.replica_paths(node);
            let own = [&self.disk.path, &self.meta.path];
            if let Some(path) = paths.find(|theirs| own.iter().any(|own| is_same(own, theirs))) {
                let what = format!("{} belongs to {}", path.display(), other.name);
                let why = "a disk can belong to one resource only; otherwise the metadata of both would be wrong";
                return Err(Code::DeviceTwice.error(what, why));
            }
        }
        Ok(())
    }

    /// Creates what is missing, has the daemon load the file, writes the metadata, and brings the resource up.
    fn make(&self, missing: &Missing) -> Result<(), ErrorReport> {
        let name = &self.order.resource;
        let wrote = missing.file && self.file.write()?;
        if let Err(report) = missing.changes.make() {
            // Remove the file, so that the command can be repeated with another size, or for other places.
            if wrote {
                self.file.remove();
            }
            return Err(report);
        }
        // `false`: this is no dry run.
        apply_files(self.context, Some(name.clone()), false)?;
        match self.is_up() {
            // Since it was brought up, a guest may have written to the disk, and the metadata know nothing of
            // that.
            true if self.order.origin == DiskOrigin::Data => self.down(false)?,
            true => return self.check_sole_writer(),
            false => {}
        }
        // Only blank metadata are overwritten below: those that an interrupted command left. Others describe
        // an earlier use of the disk.
        // `LeftOvers` lets `create-md` zero the disk, if the device can do that quickly. The initial resync is skipped
        // only if both replicas are known to be all zeroes.
        let holds = match self.order.origin {
            DiskOrigin::Data => KnownContent::Data,
            // Only if this very command made the disk: one from an interrupted command may have been served
            // since. And not for a copy: that is overwritten completely, whatever it holds.
            DiskOrigin::New if missing.disk && self.order.copy_of.is_none() => {
                KnownContent::LeftOvers
            }
            DiskOrigin::New | DiskOrigin::Named => KnownContent::Unknown,
        };
        create_md::make(self.context, name, Forget::Blank, holds)
            .map_err(|failure| self.with_stale_metadata_advice(failure_report(failure)))?;
        let resource = name.clone();
        self.send_to_daemon(Verb::Up { resource })?;
        self.check_sole_writer()
    }

    fn down(&self, force: bool) -> Result<(), ErrorReport> {
        let resource = self.order.resource.clone();
        self.send_to_daemon(Verb::Down { resource, force })
    }

    fn send_to_daemon(&self, verb: Verb) -> Result<(), ErrorReport> {
        let sent = send_order(self.context, &self.order.resource, verb);
        sent.map(drop).map_err(failure_report)
    }

    /// Refuses if another program has the disk open. It may have opened it between the first check and the
    /// daemon's lock, and would write beneath the volume.
    fn check_sole_writer(&self) -> Result<(), ErrorReport> {
        let daemon = nix::unistd::getppid().as_raw();
        check_no_writer(&self.disk.path, Some(daemon)).map_err(|report| {
            let name = &self.order.resource;
            match self.down(true) {
                Ok(()) => report,
                Err(_) => report.next(format!("and now: twinadm down {name} --force")),
            }
        })
    }

    /// Replaces the advice of `create-md` to keep existing metadata, which would be wrong here.
    fn with_stale_metadata_advice(&self, report: ErrorReport) -> ErrorReport {
        if report.id != Code::MetadataExists {
            return report;
        }
        let path = self.meta.path.display();
        let what = format!("{path} has metadata from an earlier use of the disk");
        let why = "it is wrong if anything else has written to the disk since";
        Code::DiskExists.error(what, why).next(format!(
            "if {} has the newest data of all: twinadm wipe-md {}, then run the command again",
            self.disk.path.display(),
            self.order.resource
        ))
    }
}

/// Refuses a disk that is missing, cannot be locked, or has a writer. Writers are searched for before the lock is
/// taken, and again while it is held.
fn check_free(path: &Path) -> Result<(), ErrorReport> {
    check_no_writer(path, None)?;
    let Some(_lock) = open_locked(path, false)? else {
        let what = format!("{} does not exist", path.display());
        let why = "it was named as the disk with the data";
        return Err(Code::DeviceUnusable.error(what, why));
    };
    check_no_writer(path, None)
}

/// The length of a disk that is to be adopted. Refuses one that is not raw, or not a multiple of 4 KiB.
fn size_of_data(path: &Path) -> Result<u64, ErrorReport> {
    check_raw(path)?;
    let len = data_len(path)?.0;
    if len > 0 && len.is_multiple_of(4096) {
        return Ok(len);
    }
    let what = format!("{} has {len} bytes", path.display());
    let why =
        "a volume consists of blocks of 4 KiB, so a guest would lose what is after the last one";
    let whole = len.next_multiple_of(4096).max(4096);
    let longer = match create_md::is_device(path) {
        true => format!("enlarge it to {whole} bytes or more, in steps of 4096"),
        false => format!("enlarge it: truncate -s {whole} {}", shell_path(path)),
    };
    Err(Code::DeviceUnusable.error(what, why).next(longer))
}

/// Refuses a disk image: a guest sees what is in the image, but the volume would be the image file itself.
fn check_raw(path: &Path) -> Result<(), ErrorReport> {
    let mut begin = [0; 8];
    let read = File::open(path).and_then(|file| file.read_exact_at(&mut begin, 0));
    read.map_err(|error| create_md::failed(path, &error))?;
    let Some(format) = image_format(&begin) else {
        return Ok(());
    };
    let what = format!("{} is not a raw disk", path.display());
    let why = format!(
        "it is an image in the format {format}, and guests would see the image file instead of the \
         disk in it"
    );
    Err(Code::DeviceUnusable.error(what, why)
        .next("create a resource (twinadm create), then copy the guest's disk into it: twinadm guest migrate-in"))
}

/// Length in bytes of the metadata for a volume of `size` bytes.
pub(super) fn meta_len(size: u64) -> Result<u64, ErrorReport> {
    let blocks = BlockCount::whole_blocks_in(ByteLen(size));
    let options = MetaOptions::with_slots(SLOTS_ELASTIC).for_new_area(blocks, ByteLen(u64::MAX));
    let layout = Layout::for_volume(blocks, options);
    match layout.filter(|_| blocks.bytes().0 == size && size > 0) {
        Some(layout) => Ok(layout.total().0),
        None => {
            let what = format!("a volume cannot have {}", size_text(size));
            let why = "a size is a multiple of 4 KiB, and at most 64 TiB";
            Err(Code::BadValue.error(what, why))
        }
    }
}

/// Refuses an order that names other nodes than the configuration here: then both nodes would not write the
/// same file.
fn check_names(config: &Config, order: &PartOrder) -> Result<(), ErrorReport> {
    let is_data = |name: &str| config.node_id(name).is_some_and(NodeId::is_data);
    let [a, b] = &order.disks;
    if a.node != b.node && is_data(&a.node) && is_data(&b.node) {
        return Ok(());
    }
    let what = format!("{} and {} are not the two data nodes", a.node, b.node);
    Err(Code::UnknownNode.error(what, "the files here name others"))
}

/// The error for a resource that the voters remember from an earlier use, with the view number `view`.
pub(super) fn served_before_error(name: &str, view: u64) -> ErrorReport {
    let what = format!("{name} was served before, and is not created again");
    let why =
        format!("the nodes have a record of its view {view}, and of the disks that belong to it");
    Code::ResourceExists.error(what, why)
        .next(format!(
            "if nothing has written to its disks since it went down: twinadm up {name}, on both nodes"
        ))
        .next(format!(
            "if a guest has written to one of them: first, on the other node, twinadm create-md {name} --force"
        ))
        .next(format!("to use other disks, if nothing of it is needed: twinadm remove {name}"))
}

/// The error of a step as a report, which the worker sends back to the command.
pub(super) fn failure_report(failure: Failure) -> ErrorReport {
    let why = match failure {
        Failure::Report(report) => return *report,
        Failure::Told(code) => format!("a step ended with exit code {code}"),
        Failure::ReaderGone => "the program that asked has ended".to_owned(),
    };
    Code::PartFailed.error("the resource is not up", why)
}
