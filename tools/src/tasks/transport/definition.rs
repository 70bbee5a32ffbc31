//! Edits the XML of a libvirt guest so that a replicated disk uses the other transport: NBD, or vhost-user. For
//! `twinadm guest transport`. No I/O.

use twinblk_host::config::ResourceConfig;
use twinblk_policy::guests::definition::{Inventory, VhostUse, disk_with, with_shared_memory};

use crate::cli::selector::VolumeName;
use crate::tasks::guest::defined::local_export;
use crate::tasks::guest::vhost_user::{Unfit, check_disk};
use crate::tasks::guest::{EXPORT_TUNING, Endpoint, with_storage};

/// A guest's disk that is a twinblk volume, reached through a Unix socket. `target` is its libvirt name, such as `vda`.
pub(super) struct VolumeDisk {
    pub(super) target: String,
    /// Its index among the configured volumes of its resource.
    pub(super) index: usize,
}

/// The writable disks in `definition` that are volumes of `resource`.
pub(super) fn volumes_in(definition: &str, resource: &ResourceConfig) -> Vec<VolumeDisk> {
    let inventory = Inventory::of(definition).unwrap_or_default();
    let volumes = inventory.disks.into_iter().filter_map(|disk| {
        let (export, _) = local_export(disk.source.as_ref()?)?;
        let named = VolumeName::parse(export).ok()?;
        let numbers = resource.volumes.iter().map(|volume| volume.id.0);
        let (index, target) = (named.index_in(numbers).ok()?, disk.target);
        (named.resource == resource.name).then_some(VolumeDisk { target, index })
    });
    volumes.collect()
}

/// The definition with the disk `target` on the endpoint `to`. For vhost-user it also adds shared memory and
/// `<reconnect>`, which a disk that was written by hand may lack. Shared memory stays on the way back to NBD, since
/// other devices may need it.
pub(super) fn switched(definition: &str, target: &str, to: &Endpoint) -> Result<String, Unfit> {
    let old = VhostUse::of(disk_with(definition, target).ok_or(Unfit::Unreadable)?);
    // Whether the disk uses the requested transport already. `old` describes its present use of vhost-user.
    let is_there = match to {
        Endpoint::Nbd { .. } => !old.is_used(),
        Endpoint::VhostUser(_) => {
            check_disk(definition, target, None)?;
            old.is_used() && !old.lacks_reconnect()
        }
    };
    let new = match is_there {
        true => definition.to_owned(),
        false => with_storage(definition, target, &to.backing("raw", EXPORT_TUNING))
            .ok_or(Unfit::Unreadable)?,
    };
    match to {
        Endpoint::VhostUser(_) if !is_there || VhostUse::of(&new).lacks_memory => {
            with_shared_memory(&new).ok_or(Unfit::Unreadable)
        }
        _ => Ok(new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bus_decides_and_not_the_name_and_a_second_switch_only_repairs() {
        let to = Endpoint::VhostUser("/run/vhost/db.sock".into());
        let on = |target: &str, bus: &str| {
            let disk = format!(
                "<disk><source protocol='nbd'/><target dev='{target}' bus='{bus}'/></disk>"
            );
            switched(
                &format!("<domain><devices>{disk}</devices></domain>"),
                target,
                &to,
            )
        };
        assert_eq!(on("vda", "sata"), Err(Unfit::Bus("vda".to_owned())));
        let fit = on("hdc", "virtio").unwrap();
        assert!(VhostUse::of(&fit).is_used());
        for edited in [
            fit.clone(),
            fit.replace("'yes'", "'no'"),
            fit.replace("memfd", "file"),
        ] {
            assert_eq!(switched(&edited, "hdc", &to).unwrap(), fit);
        }
    }
}
