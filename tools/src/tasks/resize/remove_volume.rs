//! `twinadm volume del`: removes a volume from a served resource. Its disks keep their data.
//!
//! All volumes form one address space, whose size is part of the view, the state that the voters agree on. The last
//! volume of a resource without a `layout` key is removed by a view with a smaller size. The daemon arranges that
//! alone, and earlier versions understand it. Any other volume leaves a hole, and a tombstone is appended to the
//! layout: a small segment that says which volume is gone.

use replicator::types::{VolumeId, VolumeRow};
use serde_json::json;
use twinblk_api::{Code, ErrorReport, PartStep, TaskKind, TaskRecord, Verb};
use twinblk_host::config::ResourceConfig;

use crate::cli;
use crate::client::orders::give;
use crate::context::{Context, Failure};
use crate::tasks::config::apply;
use crate::tasks::config::edit::{ConfigFile, Table};
use crate::tasks::provision::mirrored::{Mirrored, SegmentKind, VOLUME_KEY};
use crate::tasks::provision::volume_plan::{self, DeleteStep};
use crate::tasks::task::{self, Intent, Task};

/// `volume del`: asks for confirmation first, since only the administrator knows which guests of other hosts have the
/// volume.
///
/// # Errors
/// If the removal is not confirmed, or a daemon refuses it or cannot be reached.
pub(crate) fn volume_del(context: &Context, arguments: &cli::VolumeDel) -> Result<u8, Failure> {
    let selector = &arguments.volume;
    let name = selector.resource.as_deref().unwrap_or_default();
    let label = format!("{name}/{}", selector.volume.unwrap_or_default());
    let step = format!("remove {label}, which no guest of any host needs any more");
    if !context.dry_run && !context.agrees(&step) {
        let what = format!("{label} is not removed: this was not confirmed");
        let why = "afterwards no client can open it, also none on other hosts";
        let next = format!("twinadm volume del {label} --yes");
        return Err(Code::NeedsYes.error(what, why).next(next).into());
    }
    let volume = VolumeId(selector.volume.unwrap_or_default());
    let config = context.usable_config();
    let resource = config.as_ref().and_then(|config| config.resource(name));
    let intent = Intent::new(TaskKind::VolumeDel, name).subject(volume.0);
    if resource.is_some_and(|resource| needs_tombstone(resource, volume)) {
        return task::run(context, intent, |task| {
            remove_by_tombstone(context, task, name, volume)
        });
    }
    let selectors = std::slice::from_ref(selector);
    // No tombstone is needed, so the daemon does everything. `give` sends it the request, and prints the answer.
    let removal = |resource, _: &_| removal_request(resource, volume.0);
    let order = || give(context, selectors, removal);
    // The daemon records this request as a task of its own. A task is begun here only to close the record of an
    // interrupted run, from a time when the volume was not the last one.
    let is_earlier_run = |record: &TaskRecord| {
        let is_same = record.resource == name && record.subject == volume.0.to_string();
        record.kind == TaskKind::VolumeDel && is_same && record.is_interrupted()
    };
    let unfinished = task::unfinished(context).unwrap_or_default();
    if !unfinished.iter().any(is_earlier_run) {
        return order();
    }
    task::run(context, intent, |_| task::fail_unless_ok(order()?))
}

/// Extends the metadata for a tombstone, writes it into the files, has the voters commit the removal, and deletes the
/// volume from the files.
fn remove_by_tombstone(
    context: &Context,
    task: &Task,
    name: &str,
    volume: VolumeId,
) -> Result<u8, Failure> {
    let label = format!("{name}/{}", volume.0);
    // `Mirrored` is the resource as both daemons have it. Reading it refuses unless both nodes are in sync.
    let mirrored = Mirrored::read(context, name, &format!("{label} is not removed"))?;
    let is_in_view = mirrored.size_of(volume) > 0;
    // After an interrupted run, the volume may have left the view while the configuration files still name it.
    let is_named = mirrored.resource.volumes.iter().any(|own| own.id == volume);
    let row = mirrored.resource.row();
    // Neither in the view nor tombstoned: the volume is only in the files, waiting to be added.
    if !is_in_view
        && row
            .place(volume)
            .and_then(|place| row.tombstone(place))
            .is_none()
    {
        let report = mirrored.refuse(Code::VolumeWaits, "it has not been added yet");
        return Err(report
            .next("delete it from the files, then: twinadm apply")
            .into());
    }
    let (mut steps, number) = (Vec::new(), volume.0);
    for step in volume_plan::delete(is_in_view, is_named) {
        let text = match step {
            DeleteStep::ExtendMetadata => check_removal(&mirrored, volume)?,
            DeleteStep::WriteTombstone => {
                format!("write a tombstone for volume {number} into the files of both nodes")
            }
            DeleteStep::Leave if is_in_view => {
                format!("{name}: remove volume {number}; its disks keep their data")
            }
            DeleteStep::DeleteFromFiles if is_named => {
                format!("delete volume {number} from the files of both nodes")
            }
            DeleteStep::Leave | DeleteStep::DeleteFromFiles => String::new(),
        };
        steps.push((step, text));
    }
    apply::check_resource(context, name)?;
    task.perform(&steps, |step| {
        match step {
            DeleteStep::ExtendMetadata => {
                _ = mirrored.extend(None, VolumeRow::TOMBSTONE.bytes().0, PartStep::Make)?
            }
            DeleteStep::WriteTombstone => {
                task.set_data(VOLUME_KEY, &number)?;
                mirrored.apply(with_tombstone(&mirrored, volume)?)?;
            }
            DeleteStep::Leave => _ = mirrored.order(removal_request(name.to_owned(), number))?,
            DeleteStep::DeleteFromFiles => {
                let mut file = ConfigFile::of_resource(&context.config_dir, name)?;
                file.remove_table(Table::Volume(number));
                file.save()?;
                apply::apply_resource(context, name)?;
            }
        }
        Ok(())
    })?;
    for node in mirrored.nodes() {
        // `is_named`: the daemon's configuration still has the volume, as happens while another command works on the
        // resource.
        if mirrored.use_of(node, volume)?.is_named {
            let what = format!("{label} is gone, but {node} has not released its disk");
            let report = Code::OrderUnderWay.error(what, "another command is under way");
            return Err(report.next("run the command again").into());
        }
    }
    let message =
        format!("{label} is gone: both nodes have released its disks, which keep their data");
    context.tell_as(json!({ "resource": name, "changed": is_named }), &message)
}

fn removal_request(resource: String, volume: u16) -> Verb {
    Verb::VolumeDel { resource, volume }
}

/// Whether the volume is not the last one, or the resource has a `layout` already. The first volume, at position 0,
/// never gets a tombstone.
fn needs_tombstone(resource: &ResourceConfig, volume: VolumeId) -> bool {
    let row = resource.row();
    let place = row.place(volume).filter(|place| *place > 0);
    place.is_some_and(|place| resource.layout.is_some() || place < row.last_place())
}

/// Checks that the volume can be removed, and returns the description of the metadata extension that its tombstone
/// needs.
fn check_removal(mirrored: &Mirrored, volume: VolumeId) -> Result<String, ErrorReport> {
    mirrored.check_no_pending_segment(Some((volume, SegmentKind::Tombstone)))?;
    let steps = mirrored.extend(None, VolumeRow::TOMBSTONE.bytes().0, PartStep::Look)?;
    // Look for users of the volume. The Primary checks this again, but a refusal now leaves the files unchanged.
    for node in mirrored.nodes() {
        let users = mirrored.users_of(node, volume)?;
        if !users.is_empty() {
            let why = format!("{node}: {}", users.join("; "));
            return Err(mirrored.refuse(Code::StillServed, why).next(
                "on each host that defines the guest: virsh detach-disk GUEST TARGET --persistent; then run the command again",
            ));
        }
    }
    with_tombstone(mirrored, volume)?.check()?;
    Ok(steps)
}

fn with_tombstone(mirrored: &Mirrored, volume: VolumeId) -> Result<ConfigFile, ErrorReport> {
    let mut file = mirrored.file()?;
    mirrored.append_segment(&mut file, volume, SegmentKind::Tombstone)?;
    Ok(file)
}
