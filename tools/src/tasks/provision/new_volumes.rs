//! Adds volumes to an existing resource on behalf of `guest protect`, which then copies a guest's disks into them.
//!
//! Unlike `volume add`, this checks the space for several volumes together before it creates the first. It also knows
//! how much data each will get, so a directory of sparse files may be overcommitted, with a warning.

use replicator::types::{VolumeId, VolumeRow};
use twinblk_api::text::size;
use twinblk_api::{Code, ErrorReport};

use super::add_volume::{Addition, join_text};
use super::mirrored::{Mirrored, SegmentKind};
use super::pool::Place;
use super::request_disks;
use crate::cli::Pool;
use crate::context::{Context, Failure};
use crate::tasks::config::apply;

/// A volume that is to be added for one disk of the guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NewVolume {
    pub(crate) number: u16,
    pub(crate) size_bytes: u64,
    /// How much of it the copy fills.
    pub(crate) data_bytes: u64,
}

/// The served resource `name`. Refuses unless both replicas are in sync.
pub(super) fn read(context: &Context, name: &str) -> Result<Mirrored, Failure> {
    Mirrored::read(context, name, &format!("{name} gets no further volume"))
}

/// The number of the resource's next volume.
///
/// # Errors
/// Unless both replicas are in sync.
pub(crate) fn next_volume(context: &Context, name: &str) -> Result<u16, Failure> {
    Ok(read(context, name)?.next_volume())
}

/// Checks that all volumes can be added, and returns the steps that are left. Changes nothing.
///
/// # Errors
/// If a node is away, a path is taken, or a pool is too small.
pub(crate) fn check_volumes(
    context: &Context,
    name: &str,
    pools: &[Pool],
    volumes: &[NewVolume],
) -> Result<Vec<String>, Failure> {
    let mirrored = read(context, name)?;
    let places = mirrored.places(pools)?;
    let mut missing = volumes.to_vec();
    // A volume has size 0 until it has joined the resource, so this drops those that an earlier run has added.
    missing.retain(|new| mirrored.size_of(VolumeId(new.number)) == 0);
    let Some(first) = missing.first() else {
        return Ok(Vec::new());
    };
    // Refuse if the files hold an unfinished change of the volumes, other than the addition of this one.
    mirrored.check_no_pending_segment(Some((VolumeId(first.number), SegmentKind::Data)))?;
    let configured = mirrored.resource.volumes.iter();
    let joined = configured.filter(|volume| volume.id.0 < first.number);
    if joined.count() + missing.len() > VolumeRow::VOLUMES_MAX {
        let why = format!("a resource has at most {}", VolumeRow::VOLUMES_MAX);
        return Err(mirrored.refuse(Code::BadValue, why).into());
    }
    apply::check_resource(context, name)?;
    let total = mirrored.total_with(size_of_all(&missing))?;
    let mut steps = Vec::new();
    for place in &places {
        steps.extend(look_at_place(context, name, place, &missing, total)?);
    }
    steps.extend(missing.iter().map(|new| join_text(name, new.number)));
    Ok(steps)
}

/// Makes what is missing of a volume that [`check_volumes`] has accepted.
///
/// # Errors
/// What has failed. The same call continues.
pub(crate) fn ensure_volume(
    context: &Context,
    name: &str,
    pools: &[Pool],
    volume: NewVolume,
) -> Result<(), Failure> {
    let mirrored = read(context, name)?;
    let places = mirrored.places(pools)?;
    Ok(Addition::new(mirrored, Some(volume.number), volume.size_bytes, &places)?.make()?)
}

/// Has the node of `place`, a pool for new disks, check that it can create `volumes`. Returns the steps that it would
/// take, and prints its warnings. `total` is the resource's size in bytes afterwards. If a directory lacks room for the
/// full sizes, room for the data is enough.
pub(super) fn look_at_place(
    context: &Context,
    name: &str,
    place: &Place,
    volumes: &[NewVolume],
    total: u64,
) -> Result<Vec<String>, ErrorReport> {
    let node = &place.node;
    let warn = |message: &str| context.tell_result(&format!("{node}: {message}"));
    let look = |bytes: fn(&NewVolume) -> u64| {
        let sizes = Vec::from_iter(volumes.iter().map(|volume| (volume.number, bytes(volume))));
        request_disks(context, node, place.order(name, &sizes, total), warn)
    };
    match look(|new| new.size_bytes) {
        Err(report) if report.id == Code::NoRoom && place.is_directory() => {
            look(|new| new.data_bytes)?;
            warn(&format!(
                "there is room for the present data, but not for the {} to which they may grow: watch the free space",
                size(size_of_all(volumes))
            ));
            let step =
                |new: &NewVolume| format!("{node}: overcommit {}", place.disk(name, new.number));
            Ok(volumes.iter().map(step).collect())
        }
        looked => looked,
    }
}

fn size_of_all(volumes: &[NewVolume]) -> u64 {
    let sizes = volumes.iter().map(|volume| volume.size_bytes);
    sizes.fold(0, u64::saturating_add)
}
