//! Has libvirt's hook refuse a guest that names the disk of an attached replica.
//!
//! The daemon holds QEMU-compatible file locks on the backing disks of each attached replica, to keep other writers
//! out. But such locks belong to the device node, and libvirt gives each QEMU a `/dev` of its own. So a guest that is
//! defined with a replica's logical volume would not see them, and its writes would bypass replication. The hook runs
//! in the host's `/dev`, where it does see the locks.

use std::path::Path;

use nix::fcntl::OFlag;
use replicator::io::qemu_lock::has_other_writer;
use twinblk_api::{Code, ErrorReport};

use twinblk_host::config::{self, Earlier, ResourceConfig};
use twinblk_host::disk_users::is_same;
use twinblk_host::files::open_with;
use twinblk_policy::guests::definition::disks_needed;

/// The refusal to start `domain`, if a disk of its `definition` is locked and belongs to a resource.
pub(super) fn refusal(config_dir: &Path, domain: &str, definition: &str) -> Option<ErrorReport> {
    let disks = disks_needed(definition).into_iter();
    let mut locked = disks.filter(|(_, path)| is_locked(Path::new(path)));
    locked.find_map(|(target, path)| {
        let usable = config::load_usable(config_dir, Earlier::default()).ok()?;
        let resources = usable.checked.config.resources;
        let owner = resources
            .iter()
            .find(|resource| has_disk(resource, Path::new(&path)))?;
        let name = &owner.name;
        let what = format!("twinblk refuses to start {domain}");
        let why = format!(
            "its disk {target} is {path}, which holds a replica of {name}, and its writes would not be replicated"
        );
        let next = format!("replace that disk by the one that this prints: twinadm guest xml {name}");
        Some(Code::LibvirtActionRefused.error(what, why).next(next))
    })
}

fn is_locked(disk: &Path) -> bool {
    // Without `O_NONBLOCK`, a FIFO would wait for a writer, and an optical drive would close its tray.
    open_with(disk, OFlag::O_NONBLOCK).is_ok_and(|file| has_other_writer(&file))
}

/// The hook does not know which node it runs on, so the paths of both count.
fn has_disk(resource: &ResourceConfig, disk: &Path) -> bool {
    let replicas = resource.volumes.iter().flat_map(|volume| &volume.replicas);
    let mut paths = replicas.flat_map(|replica| replica.meta.iter().chain([&replica.disk]));
    paths.any(|path| is_same(path, disk))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use replicator::io::Disk;
    use test_common::TestDir;

    use super::*;

    #[test]
    fn only_a_guest_with_the_disk_of_an_attached_replica_is_refused() {
        let dir = TestDir::new("locked-replica");
        let [replica, meta, shared] =
            ["web.img", "web.md", "shared.img"].map(|name| dir.join(name));
        let text = format!(
            "config-version = 1\n[cluster]\nname = 'lab'\n[net]\ntls = 'off'\n\
             [node.a]\naddress = ['127.0.0.1:1']\n[node.b]\naddress = ['127.0.0.2:1']\n\
             [[resource.web.volume]]\nid = 0\ndisk = '{}'\nmeta = '{}'\n",
            replica.display(),
            meta.display()
        );
        fs::write(dir.join("twinblk.toml"), text).unwrap();
        let refusal_with = |disk: &Path| {
            let definition = format!(
                "<domain><devices><disk type='block'><source dev='{}'/><target dev='vda'/></disk></devices></domain>",
                disk.display()
            );
            refusal(&dir, "plain", &definition)
        };
        let attached = [&replica, &shared].map(|path| {
            fs::write(path, [0; 8192]).unwrap();
            assert!(refusal_with(path).is_none());
            Disk::open(path).unwrap()
        });
        assert!(
            refusal_with(&replica)
                .unwrap()
                .why
                .contains("a replica of web")
        );
        assert!(refusal_with(&shared).is_none());
        drop(attached);
    }
}
