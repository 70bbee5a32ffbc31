//! Finds the devices in a guest's libvirt domain XML that forbid keeping it frozen instead of killing it.
//!
//! A host that loses its *lease*, the peer's promise not to take over, must halt its guest. Freezing the QEMU process
//! saves a reboot if the lease comes back, but is safe only if that halts all the guest's effects and blocks nothing
//! that the other host needs. For example, a network card that DPDK serves goes on sending from the guest's memory, and
//! a frozen guest keeps its lock on shared storage.

use roxmltree::Node;

use super::Source;
use super::xml::{child, read, target_of};
use crate::guests::freeze::FreezeObstacle;

/// The first reason why a guest with this definition must not stay frozen; `None` if there is none. A definition that
/// cannot be parsed counts as an obstacle.
pub fn freeze_obstacle(domain: &str) -> Option<FreezeObstacle> {
    read(domain, |tree| tree.all_elements().find_map(obstacle_of))
        .unwrap_or(Some(FreezeObstacle::Unknown))
}

/// The obstacle that one element causes. Only direct children of `<devices>` can cause one.
fn obstacle_of<'a>(device: Node<'a, 'a>) -> Option<FreezeObstacle> {
    use FreezeObstacle::{Device, SharedStorage};
    device
        .parent()
        .filter(|parent| parent.has_tag_name("devices"))?;
    let kind = device.attribute("type").unwrap_or_default();
    match (device.tag_name().name(), kind) {
        // Real hardware, or another process, operates these devices, and continues while QEMU is frozen.
        (name @ "hostdev", kind)
        | (name @ "interface", kind @ ("hostdev" | "vdpa" | "vhostuser")) => {
            Some(Device(format!("<{name} type='{kind}'>")))
        }
        // libvirt's `<lease>` is a lock of sanlock or virtlockd, and unrelated to twinblk's lease.
        ("lease", _) => Some(SharedStorage("<lease>".to_owned())),
        ("disk", kind) if child(device, "readonly").is_none() => {
            // An export behind a Unix socket is one of twinblk's volumes, of which the other host has its own replica.
            // Any other network disk, shareable disk or LUN may be the very storage that the other host has to open.
            let is_volume = Source::within(device).is_some_and(|source| source.is_local_export());
            let is_shared = matches!(kind, "network" | "vhostuser")
                || child(device, "shareable").is_some()
                || device.attribute("device") == Some("lun");
            let target = target_of(device).unwrap_or("a disk");
            (is_shared && !is_volume).then(|| SharedStorage(target.to_owned()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passed_through_devices_and_foreign_shared_disks_are_obstacles() {
        let found = |device: &str| {
            freeze_obstacle(&format!("<domain><devices>{device}</devices></domain>"))
        };
        for device in [
            "<hostdev type='pci'/>",
            "<interface type='vhostuser'/>",
            "<lease/>",
            "<disk type='network'><source protocol='rbd' name='a/b'/></disk>",
            "<disk type='block'><source dev='/dev/sdb'/><shareable/></disk>",
            "<damaged",
        ] {
            assert!(found(device).is_some(), "{device}");
        }
        for device in [
            "<interface type='bridge'/>",
            "<disk type='network'><source protocol='nbd' name='web'><host socket='/run/web.sock'/></source></disk>",
            "<disk type='vhostuser'><source type='unix' path='/run/twinblk/vhost/web.sock'/></disk>",
            "<disk type='network'><source protocol='https' name='a.iso'/><readonly/></disk>",
            "<disk type='file'><source file='/srv/swap.img'/></disk>",
        ] {
            assert_eq!(found(device), None, "{device}");
        }
        assert_eq!(freeze_obstacle("/run/web.sock"), None, "without libvirt");
    }
}
