//! `twinadm guest xml`: prints the libvirt `<disk>` elements with which a guest uses a resource's volumes, over NBD or
//! vhost-user, for pasting into a domain definition. A *target* is a disk's name in the guest, such as `vda`.
//!
//! The [`DiskPolicy`] sets their cache mode and their queue, which for SCSI is their controller's. Elements that the
//! domain needs besides its disks are named on stderr.

use twinblk_api::exit;

use crate::cli::selector::VolumeName;
use crate::cli::{CacheChoice, GuestXml, Transport};
use crate::client::local;
use crate::context::{Context, Failure};
use crate::tasks::guest::disk::unfit;
use crate::tasks::guest::fit::DiskPolicy;
use crate::tasks::guest::replication::Replication;
use crate::tasks::guest::{Endpoint, QemuVersions, target_after, vhost_user};

/// Name of the disk in the guest, if the configuration has none.
const TARGET: &str = "vda";

/// A stand-in for the domain's SCSI controller. The queue settings of SCSI disks belong in this element, so it is
/// passed to the queue policy along with the disks, and shown only if the policy has changed it.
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
    let index = named.index_in(resource.volumes.iter().map(|volume| volume.id.0))?;
    let count = named.number.map_or(resource.volumes.len(), |_| 1);
    let target = resource.guest.as_ref().and_then(|it| it.target.as_deref());
    let first = target.unwrap_or(TARGET);
    // Targets are counted by each volume's place in the resource's `row`, the list of its volumes that includes removed
    // ones. So a volume keeps its target when an earlier one is removed.
    let row = resource.row();
    let places = row.disk_places().skip(index).take(count);
    let targets = Vec::from_iter(places.map(|nr| target_after(first, nr)));
    let mut disks = String::new();
    for (target, volume) in targets.iter().zip(&resource.volumes[index..]) {
        disks += &Endpoint::of(context, &config, resource, volume.id, over.transport)?.disk(target);
        if over.transport == Transport::VhostUser
            && let Err(why) = vhost_user::check_disk(&disks, target, None)
        {
            let what = format!("{target} cannot use vhost-user");
            return Err(unfit(&what, &why.to_string())
                .next("use --transport nbd")
                .into());
        }
    }
    if over.transport == Transport::VhostUser {
        QemuVersions::ask(context, &config).refuse_old()?;
    }
    // The policy depends on how the resource is replicated: a slow link gets a short queue, and the cache mode follows
    // the protocol and the write caches of the backing disks.
    let replication = Replication::survey(context, &config, Some(&resource.name));
    let cache = Some(CacheChoice::Auto);
    let policy = DiskPolicy::chosen(&replication, &resource.name, *queue, cache);
    // The empty string stands for the disks' earlier XML, which new disks do not have.
    let fitted = policy.fit("", &(disks + CONTROLLER), &targets);
    policy.check(&fitted, &targets)?;
    // The controller was appended last, and is one line.
    let (disks, controller) = fitted.xml.rsplit_once('\n').unwrap_or_default();
    context.put(&format!("{disks}\n"))?;
    let memory = (over.transport == Transport::VhostUser).then_some(vhost_user::SHARED_MEMORY);
    if let Some(element) = memory.or((controller != CONTROLLER).then_some(controller)) {
        context.tell(&format!("the domain also needs {element}"));
    }
    policy.tell(context, &fitted);
    Ok(exit::OK)
}
