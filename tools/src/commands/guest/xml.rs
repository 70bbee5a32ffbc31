//! `guest xml`: prints the disk elements for a resource.

use replicator::admin::exit;

use crate::cli::selector::VolumeName;
use crate::cli::{GuestXml, QueueChoice, Transport};
use crate::client::local;
use crate::context::{Context, Failure};
use crate::operations::guest::queue::QueuePolicy;
use crate::operations::guest::{disk, reconnects, socket_of, target_after, vhost_user};

/// Name of the disk in the guest, if the configuration has none.
const TARGET: &str = "vda";

/// SCSI disks have their queue in this element, which the domain has already.
const CONTROLLER: &str =
    "<controller type='scsi' index='0' model='virtio-scsi'><driver/></controller>";

/// Prints the disk element of the volume, or one for each volume of the resource.
///
/// # Errors
/// If the configuration is invalid or has no such resource.
pub(super) fn xml(context: &Context, GuestXml { over, queue }: &GuestXml) -> Result<u8, Failure> {
    let config = context.load_config()?.config;
    let named = VolumeName::parse(&over.arguments.resource)?;
    let resource = local::resource(&config, named.resource)?;
    let index = named.index_in(resource.volumes.iter().map(|it| it.id.0))?;
    let count = named.number.map_or(resource.volumes.len(), |_| 1);
    let target = resource.guest.as_ref().and_then(|it| it.target.as_deref());
    let first = target.unwrap_or(TARGET);
    // A volume keeps its target when an earlier one is removed.
    let row = resource.row();
    let places = row.disk_places().skip(index).take(count);
    let places = Vec::from_iter(places);
    let targets = Vec::from_iter(places.iter().map(|nr| target_after(first, *nr)));
    let mut disks = String::new();
    if over.transport == Transport::VhostUser {
        vhost_user::check_target(first)?;
        let sockets = vhost_user::sockets(context, resource)?;
        for (target, socket) in targets.iter().zip(sockets.iter().skip(index)) {
            disks += &vhost_user::disk(socket, target);
        }
    } else {
        let socket = socket_of(context, &config, &resource.name)?;
        let reconnects = reconnects();
        for ((nr, target), volume) in places.iter().zip(&targets).zip(&resource.volumes[index..]) {
            let export = match nr {
                0 => resource.name.clone(),
                _ => format!("{}/{}", resource.name, volume.id.0),
            };
            disks += &disk(&export, &socket, target, reconnects);
        }
    }
    let policy = QueuePolicy::new(context, &config, queue.unwrap_or(QueueChoice::Auto));
    let fitted = policy.fit("", &(disks + CONTROLLER), &targets);
    policy.check(&fitted, &targets)?;
    let (disks, controller) = fitted.xml.rsplit_once('\n').unwrap_or_default();
    context.put(&format!("{disks}\n"))?;
    let memory = (over.transport == Transport::VhostUser).then_some(vhost_user::SHARED_MEMORY);
    if let Some(element) = memory.or((controller != CONTROLLER).then_some(controller)) {
        context.tell(&format!("the domain also needs {element}"));
    }
    policy.tell(context, &fitted);
    Ok(exit::OK)
}
