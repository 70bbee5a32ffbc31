//! Finds out which replicas are on dm-crypt, so that `doctor` can compare the hosts. A host that was set up again, or a
//! pool whose filesystem was not mounted, can leave one replica unencrypted, and nothing else would show that.

use twinblk_api::Reply;
use twinblk_host::disk_encryption::of_disk;

use crate::state::daemon::Daemon;

/// Answers the request `encryption`: for each volume, named `RESOURCE/NUMBER`, whether its disk on this node is
/// encrypted, or `None` if that cannot be found out. The arbitrator has no disks, and lists none.
pub(crate) fn describe(daemon: &Daemon) -> Reply {
    let (node, resources) = (daemon.node(), daemon.resources().all());
    let held = resources.iter().filter(|_| node.is_data());
    let volumes = held.flat_map(|resource| {
        resource.volumes.iter().map(move |volume| {
            let name = format!("{}/{}", resource.name, volume.id.0);
            (name, of_disk(&volume.replica(node).disk))
        })
    });
    Reply::Encryption {
        volumes: volumes.collect(),
    }
}
