//! `resize`. With `--extend` it also extends the disks, changes the files, and tells the guest.
//!
//! ```text
//! look on both nodes → disks and metadata → files → the volume grows → the guest
//! ```
//! An inner volume goes on in a new segment, which waits in the files like a further volume until a view includes it.

use replicator::admin::{ErrorId, ErrorReport, PartStep, Verb};
use replicator::types::VolumeId;
use twinblk::config::size_text;

use crate::cli;
use crate::client::orders::{give, put_plan};
use crate::context::{Context, Failure};
use crate::operations::config::apply;
use crate::operations::config::edit::{ConfigFile, Table};
use crate::operations::provision::mirrored::{Mirrored, put_done};

/// Enlarges a volume of a resource that is served.
///
/// # Errors
/// What was refused or failed. What has been done stays, and the command can be repeated.
pub(crate) fn resize(context: &Context, arguments: &cli::Resize) -> Result<u8, Failure> {
    let selector = &arguments.resource;
    let Some(size) = arguments.size.filter(|_| arguments.extend) else {
        return give(context, std::slice::from_ref(selector), |resource, at| {
            Verb::Resize {
                resource,
                volume: at.volume,
                size: arguments.size,
            }
        });
    };
    let name = selector.resource.as_deref().unwrap_or_default();
    let label = selector
        .volume
        .map_or(name.to_owned(), |it| format!("{name}/{it}"));
    let mirrored = Mirrored::read(context, name, &format!("{label} is not enlarged"))?;
    let growth = Growth::new(&mirrored, selector.volume, size)?;
    let steps = growth.look(context)?;
    if context.dry_run {
        return put_plan(context, &steps);
    }
    let is_told = growth.make(context)?;
    let now = if growth.is_left() { "now" } else { "already" };
    let seen = match &mirrored.resource.guest {
        Some(guest) if is_told => format!(", and {} sees that", guest.domain),
        _ if growth.is_left() => "; NBD clients see this when they connect again".to_owned(),
        _ => String::new(),
    };
    let message = format!("{label} is {} {now}{seen}", size_text(size));
    put_done(context, name, growth.is_left() || is_told, &message)
}

/// A volume that is to be enlarged, or was enlarged before.
struct Growth<'a> {
    mirrored: &'a Mirrored,
    volume: VolumeId,
    /// Bytes that it has, and that it is to have.
    from: u64,
    to: u64,
}

impl<'a> Growth<'a> {
    fn new(mirrored: &'a Mirrored, number: Option<u16>, to: u64) -> Result<Self, ErrorReport> {
        let (name, resource) = (mirrored.name(), &mirrored.resource);
        if number.is_none() && resource.volumes.len() > 1 {
            let report = mirrored.refuse(
                ErrorId::NotTheLast,
                "it has several volumes, and the command names none",
            );
            return Err(report.next(format!(
                "twinadm resize {name}/VOL --size {} --extend",
                size_text(to)
            )));
        }
        let volume = VolumeId(number.unwrap_or(0));
        let from = mirrored.size_of(volume);
        if from == 0 {
            let report = mirrored.refuse(ErrorId::NoSuchPart, format!("{name} has no such volume"));
            return Err(report.next(format!("twinadm status {name}")));
        }
        if to < from {
            let why = format!(
                "it is {}: guests may have data beyond {}",
                size_text(from),
                size_text(to)
            );
            return Err(mirrored.refuse(ErrorId::WouldShrink, why));
        }
        if to > from && volume.0 == 0 && resource.has_internal_meta() {
            let report = mirrored.refuse(
                ErrorId::NotTheLast,
                "its metadata is internal, and lies behind it",
            );
            return Err(report.next(
                "make it external first: /usr/share/doc/twinblk/metadata.md, \"Internal metadata\"",
            ));
        }
        Ok(Self {
            mirrored,
            volume,
            from,
            to,
        })
    }

    fn is_left(&self) -> bool {
        self.to > self.from
    }

    /// Lets both nodes carry out a step of the extension.
    fn extend(&self, context: &Context, step: PartStep) -> Result<Vec<String>, ErrorReport> {
        let total = self.mirrored.total_with(self.to - self.from)?;
        let orders = self
            .mirrored
            .extensions(Some((self.volume.0, self.to)), total);
        self.mirrored.order_disks(context, &orders, step)
    }

    fn file(&self, context: &Context) -> Result<ConfigFile, ErrorReport> {
        let mirrored = self.mirrored;
        let mut file = mirrored.file(context)?;
        let row = mirrored.resource.row().up_to(mirrored.total);
        if self.is_left() {
            file.set(
                Table::Volume(mirrored.name(), self.volume.0),
                "size",
                size_text(self.to),
            )?;
            if row.growing() != row.place(self.volume) {
                mirrored.append_segment(&mut file, self.volume, false)?;
            }
        }
        Ok(file)
    }

    /// Checks everything, and returns what is left to do.
    fn look(&self, context: &Context) -> Result<Vec<String>, ErrorReport> {
        let name = self.mirrored.name();
        let mut steps = Vec::new();
        let own = self.is_left().then_some((self.volume, false));
        self.mirrored.check_none_waits(own)?;
        if self.is_left() {
            steps = self.extend(context, PartStep::Look)?;
        }
        apply::check_resource(context, name)?;
        let file = self.file(context)?;
        let size = size_text(self.to);
        if file.check()?.resource(name) != Some(&self.mirrored.resource) {
            steps.push(format!(
                "write the size {size} into {} on both nodes",
                file.path().display()
            ));
        }
        if self.is_left() {
            steps.push(format!(
                "{name}: enlarge volume {} to {size}, and zero the new part on both nodes",
                self.volume.0
            ));
            let guest = self.mirrored.resource.guest.as_ref();
            steps.extend(guest.map(|it| format!("{name}: tell {} the new size", it.domain)));
        }
        Ok(steps)
    }

    /// Does what is left, and returns whether a guest was told.
    fn make(&self, context: &Context) -> Result<bool, ErrorReport> {
        let mirrored = self.mirrored;
        let (resource, volume) = (mirrored.name().to_owned(), self.volume.0);
        if self.is_left() {
            self.extend(context, PartStep::Make)?;
        }
        mirrored.apply(context, self.file(context)?)?;
        if self.is_left() {
            let resize = Verb::Resize {
                resource: resource.clone(),
                volume: Some(volume),
                size: Some(self.to),
            };
            mirrored.order(context, resize)?;
        }
        mirrored.order(context, Verb::RefreshGuest { resource, volume })
    }
}
