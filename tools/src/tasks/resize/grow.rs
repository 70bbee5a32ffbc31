//! `twinadm resize`: enlarges a volume of a served resource. Without `--extend` it only asks the daemon. With it, this
//! also extends the disks of both nodes, changes the configuration files, and tells the guest.
//!
//! All volumes of a resource form one address space, which grows only at its end. So a volume that is not the last one
//! continues in a new segment at the end. That segment is written into the files first, and takes effect once the
//! voters commit a view (the resource's agreed state) with the larger size.

use replicator::types::VolumeId;
use serde_json::json;
use twinblk_api::{Code, ErrorReport, PartStep, TaskKind, Verb};
use twinblk_host::config::size_text;

use crate::cli;
use crate::client::orders::give;
use crate::context::{Context, Failure};
use crate::tasks::config::apply;
use crate::tasks::config::edit::{ConfigFile, Table};
use crate::tasks::provision::mirrored::{Mirrored, SegmentKind, VOLUME_KEY};
use crate::tasks::provision::volume_plan::{self, GrowStep};
use crate::tasks::task::{self, Intent, described};

/// Enlarges a volume of a resource that is served.
///
/// # Errors
/// What was refused or failed. What has been done stays, and the command can be repeated.
pub(crate) fn resize(context: &Context, arguments: &cli::Resize) -> Result<u8, Failure> {
    let selector = &arguments.resource;
    let order = |resource, volume| Verb::Resize {
        resource,
        volume,
        size: arguments.size,
    };
    let Some(size) = arguments.size.filter(|_| arguments.extend) else {
        let selectors = std::slice::from_ref(selector);
        return give(context, selectors, |resource, at| {
            order(resource, at.volume)
        });
    };
    let name = selector.resource.as_deref().unwrap_or_default();
    let label = selector
        .volume
        .map_or(name.to_owned(), |number| format!("{name}/{number}"));
    let intent = Intent::new(TaskKind::Resize, name).subject(selector.volume.unwrap_or(0));
    task::run(context, intent, |task| {
        // `Mirrored` is the resource as both daemons have it. Reading it refuses unless both nodes are in sync.
        let mirrored = Mirrored::read(context, name, &format!("{label} is not enlarged"))?;
        let growth = Growth::new(&mirrored, selector.volume, size)?;
        let mut is_guest_notified = false;
        task.perform(&growth.plan(context)?, |step| {
            let (resource, volume) = (name.to_owned(), growth.volume.0);
            match step {
                GrowStep::ExtendDisks => _ = growth.extend(PartStep::Make)?,
                GrowStep::WriteFiles => {
                    task.set_data(VOLUME_KEY, &volume)?;
                    mirrored.apply(growth.file()?)?;
                }
                GrowStep::Grow => _ = mirrored.order(order(resource, Some(volume)))?,
                GrowStep::RefreshGuest => {
                    is_guest_notified = mirrored.order(Verb::RefreshGuest { resource, volume })?
                }
            }
            Ok(())
        })?;
        let now = if growth.has_to_grow() {
            "now"
        } else {
            "already"
        };
        let visibility = match &mirrored.resource.guest {
            Some(guest) if is_guest_notified => format!(", and {} sees that", guest.domain),
            _ if growth.has_to_grow() => {
                "; NBD clients see this when they connect again".to_owned()
            }
            _ => String::new(),
        };
        let message = format!("{label} is {} {now}{visibility}", size_text(size));
        let changed = growth.has_to_grow() || is_guest_notified;
        context.tell_as(json!({ "resource": name, "changed": changed }), &message)
    })
}

/// A volume that is to be enlarged, or was enlarged before.
struct Growth<'a> {
    mirrored: &'a Mirrored,
    volume: VolumeId,
    /// The volume's present size in bytes; `to` is the requested one.
    from: u64,
    to: u64,
    steps: Vec<GrowStep>,
}

impl<'a> Growth<'a> {
    fn new(mirrored: &'a Mirrored, number: Option<u16>, to: u64) -> Result<Self, ErrorReport> {
        let (name, resource) = (mirrored.name(), &mirrored.resource);
        if number.is_none() && resource.volumes.len() > 1 {
            let why = "it has several volumes, and the command names none";
            let size = size_text(to);
            let next = format!("twinadm resize {name}/VOL --size {size} --extend");
            return Err(mirrored.refuse(Code::NotTheLast, why).next(next));
        }
        let volume = VolumeId(number.unwrap_or(0));
        let from = mirrored.size_of(volume);
        if from == 0 {
            let report = mirrored.refuse(Code::NoSuchPart, format!("{name} has no such volume"));
            return Err(report.next(format!("twinadm status {name}")));
        }
        let Some(steps) = volume_plan::grow(from, to) else {
            let [from, to] = [from, to].map(size_text);
            let why = format!("it is {from}: guests may have data beyond {to}");
            return Err(mirrored.refuse(Code::WouldShrink, why));
        };
        if to > from && volume.0 == 0 && resource.has_internal_meta() {
            let why = "its metadata is internal, and lies behind it";
            return Err(mirrored.refuse(Code::NotTheLast, why).next(
                "make it external first: /usr/share/doc/twinblk/metadata.md, \"Internal metadata\"",
            ));
        }
        Ok(Self {
            mirrored,
            volume,
            from,
            to,
            steps,
        })
    }

    fn has_to_grow(&self) -> bool {
        self.to > self.from
    }

    /// Has both nodes check (`Look`) or perform (`Make`) the extension of their disks, and returns the description of
    /// that.
    fn extend(&self, step: PartStep) -> Result<String, ErrorReport> {
        let volume = Some((self.volume.0, self.to));
        self.mirrored.extend(volume, self.to - self.from, step)
    }

    /// The resource's configuration file with the new size, not yet saved.
    fn file(&self) -> Result<ConfigFile, ErrorReport> {
        let mirrored = self.mirrored;
        let mut file = mirrored.file()?;
        // The address space as the voters have committed it, without a segment that is only in the files so far.
        let row = mirrored.resource.row().up_to(mirrored.total);
        if self.has_to_grow() {
            file.set(Table::Volume(self.volume.0), "size", size_text(self.to))?;
            // Only the volume at the end of the address space grows in place. Any other needs a new segment there.
            if row.growing() != row.place(self.volume) {
                mirrored.append_segment(&mut file, self.volume, SegmentKind::Data)?;
            }
        }
        Ok(file)
    }

    /// Lets both nodes check the steps, and returns them with their text.
    fn plan(&self, context: &Context) -> Result<Vec<(GrowStep, String)>, ErrorReport> {
        let (name, resource) = (self.mirrored.name(), &self.mirrored.resource);
        let (volume, size) = (self.volume.0, size_text(self.to));
        // The files must have no unfinished change of the volumes, except this growth from an interrupted run.
        let own = self
            .has_to_grow()
            .then_some((self.volume, SegmentKind::Data));
        self.mirrored.check_no_pending_segment(own)?;
        described(self.steps.clone(), |step| {
            Ok(match step {
                GrowStep::ExtendDisks => self.extend(PartStep::Look)?,
                GrowStep::WriteFiles => {
                    apply::check_resource(context, name)?;
                    let file = self.file()?;
                    // A step with an empty description still runs, but is not listed. Here the file has the size
                    // already.
                    match file.check()?.resource(name) == Some(resource) {
                        true => String::new(),
                        false => format!(
                            "write the size {size} into {} on both nodes",
                            file.path().display()
                        ),
                    }
                }
                GrowStep::Grow => format!(
                    "{name}: enlarge volume {volume} to {size}, and zero the new part on both nodes"
                ),
                GrowStep::RefreshGuest => match &resource.guest {
                    Some(guest) if self.has_to_grow() => {
                        format!("{name}: tell {} the new size", guest.domain)
                    }
                    _ => String::new(),
                },
            })
        })
    }
}
