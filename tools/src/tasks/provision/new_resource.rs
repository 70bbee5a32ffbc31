//! Creates a resource with several volumes on behalf of a command that then copies data into it, such as `guest
//! protect`.
//!
//! It runs the steps of `create` for volume 0, and those of `volume add` for each further volume. "Thin" means that the
//! copy fills only a part of each volume, so sparse files may be larger than the free space.

use replicator::types::VolumeRow;
use twinblk_api::{Code, ErrorReport};

use super::add_volume::{Addition, join_text};
use super::create::Creation;
use super::mirrored::Mirrored;
use super::new_volumes::{NewVolume, look_at_place};
use super::part::meta_len;
use super::{known, plan};
use crate::cli::selector::Selector;
use crate::cli::{self, Pool};
use crate::client::wait::Goal;
use crate::context::{Context, Failure};
use crate::tasks::resource::await_goal;
use crate::tasks::task::lines_of;

/// A resource to make on both nodes. The node that answers serves it at first.
#[derive(Clone, Debug)]
pub(crate) struct NewResource {
    pub(crate) name: String,
    /// Bytes of volumes 0, 1 and so on.
    pub(crate) sizes: Vec<u64>,
    /// How many bytes of each volume the copy fills.
    pub(crate) data_bytes: Vec<u64>,
    /// As for `create`; empty: the only volume group of this host.
    pub(crate) pools: Vec<Pool>,
}

/// Checks that the resource can be made or completed, and returns the steps that are left. Changes nothing.
///
/// # Errors
/// If a node is away, the name or a path is taken, or a pool is too small.
pub(crate) fn check_thin_resource(
    context: &Context,
    new: &NewResource,
) -> Result<Vec<String>, Failure> {
    plan_resource(context, new).map(|(_, steps)| steps)
}

/// Makes what is missing of the resource, and serves it. Writes nothing to stdout, and ignores `--dry-run`.
///
/// # Errors
/// What was refused or failed. What has been made stays, and the same call continues.
pub(crate) fn ensure_thin_resource(context: &Context, new: &NewResource) -> Result<(), Failure> {
    let context = &super::substep_context(context);
    // Plan quietly, since `check_thin_resource` has printed the warnings already.
    let quiet = super::quiet_substep_context(context);
    let (mut creation, _) = plan_resource(&quiet, new)?;
    creation.parts.context = context.clone();
    for step in plan::create(creation.already_exists) {
        creation.carry_out(step)?;
    }
    let name = &new.name;
    let mut first = Selector::of(name);
    first.volume = Some(0);
    for (number, size) in (0..).zip(&new.sizes).skip(1) {
        // A volume can be added only while both replicas are in sync. The two daemons learn of that at different times,
        // so wait for each.
        for place in &creation.places {
            await_goal(&context.at(&place.node), first.clone(), Goal::InSync)?;
        }
        let mirrored = Mirrored::read(context, name, &format!("{name}/{number} is not added"))?;
        Addition::new(mirrored, Some(number), *size, &creation.places)?.make()?;
    }
    Ok(())
}

/// Checks the resource on both nodes. Returns the creation of its first volume, and the descriptions of all remaining
/// steps.
fn plan_resource(context: &Context, new: &NewResource) -> Result<(Creation, Vec<String>), Failure> {
    let (name, count) = (&new.name, new.sizes.len());
    if !(1..=VolumeRow::VOLUMES_MAX).contains(&count) {
        let what = format!("{name} cannot have {count} volumes");
        let why = format!("a resource has 1 to {}", VolumeRow::VOLUMES_MAX);
        return Err(Code::BadValue.error(what, why).into());
    }
    let total = new.sizes.iter().copied().fold(0, u64::saturating_add);
    for size in new.sizes.iter().chain([&total]) {
        meta_len(*size)?;
    }
    let first = cli::Create {
        resource: name.clone(),
        size: new.sizes[0],
        prefer: None,
        pools: new.pools.clone(),
    };
    let creation = Creation::new(context, &first)?;
    let (joined, mut steps) = match creation.already_exists {
        true => (joined(context, new, &creation)?, Vec::new()),
        false => (0, lines_of(&creation.plan()?)),
    };
    if joined == count {
        return Ok((creation, steps));
    }
    let volumes = (0..).zip(new.sizes.iter().zip(&new.data_bytes));
    let volumes = volumes.map(|(number, (&size_bytes, &data_bytes))| NewVolume {
        number,
        size_bytes,
        data_bytes,
    });
    let missing: Vec<_> = volumes.skip(joined).collect();
    for place in &creation.places {
        let mut further = look_at_place(context, name, place, &missing, total)?;
        further.retain(|step| !steps.contains(step));
        steps.extend(further);
    }
    steps.extend((joined.max(1)..count).map(|number| join_text(name, number)));
    Ok((creation, steps))
}

/// How many volumes the existing resource serves already; a volume that is configured but not yet served has no size.
/// Refuses unless the resource's volumes match the first volumes of `new` in number, size and path.
fn joined(context: &Context, new: &NewResource, creation: &Creation) -> Result<usize, ErrorReport> {
    let (name, place) = (&new.name, &creation.places[0]);
    let volumes = known(context, name, &place.node)?.map(|status| status.volumes);
    let volumes = volumes.unwrap_or_default();
    let is_prefix_of_new = volumes.iter().enumerate().all(|(nr, volume)| {
        let has_size = new
            .sizes
            .get(nr)
            .is_some_and(|size| volume.size_bytes.is_none_or(|bytes| bytes == *size));
        has_size
            && usize::from(volume.volume) == nr
            && volume.disk_path == Some(place.disk(name, volume.volume))
    });
    if !is_prefix_of_new {
        let what = format!("{name} exists already");
        let report = Code::ResourceExists.error(what, "it has other volumes");
        return Err(report.next("give the new resource another name"));
    }
    Ok(volumes
        .iter()
        .filter(|volume| volume.size_bytes.is_some())
        .count())
}
