//! `guest xml`: prints the disk elements for a resource.

use replicator::admin::exit;

use crate::cli::selector::VolumeName;
use crate::cli::{OneResource, Transport};
use crate::client::local;
use crate::context::{Context, Failure};
use crate::operations::guest::{disk, reconnects, socket_of, target_after, vhost_user};

/// Name of the disk in the guest, if the configuration has none.
const TARGET: &str = "vda";

/// Prints the disk element of the volume, or one for each volume of the resource.
///
/// # Errors
/// If the configuration is invalid or has no such resource.
pub(super) fn xml(
    context: &Context,
    arguments: &OneResource,
    transport: Transport,
) -> Result<u8, Failure> {
    let config = context.load_config()?.config;
    let named = VolumeName::parse(&arguments.resource)?;
    let resource = local::resource(&config, named.resource)?;
    let index = named.index_in(resource.volumes.iter().map(|it| it.id.0))?;
    let count = named.number.map_or(resource.volumes.len(), |_| 1);
    let target = resource.guest.as_ref().and_then(|it| it.target.as_deref());
    let first = target.unwrap_or(TARGET);
    // A volume keeps its target when an earlier one is removed.
    let row = resource.row();
    let places = row.disk_places().skip(index).take(count);
    if transport == Transport::VhostUser {
        vhost_user::check_target(first)?;
        let sockets = vhost_user::sockets(context, resource)?;
        for (nr, socket) in places.zip(sockets.iter().skip(index)) {
            context.put(&vhost_user::disk(socket, &target_after(first, nr)))?;
        }
        context.tell(&format!(
            "the domain also needs {}",
            vhost_user::SHARED_MEMORY
        ));
        return Ok(exit::OK);
    }
    let socket = socket_of(context, &config, &resource.name)?;
    let reconnects = reconnects();
    for (nr, volume) in places.zip(&resource.volumes[index..]) {
        let export = match nr {
            0 => resource.name.clone(),
            _ => format!("{}/{}", resource.name, volume.id.0),
        };
        context.put(&disk(
            &export,
            &socket,
            &target_after(first, nr),
            reconnects,
        ))?;
    }
    Ok(exit::OK)
}
