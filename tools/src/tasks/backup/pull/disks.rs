//! For a backup through QEMU (libvirt's pull mode, used when the storage has no snapshots): finds in a running guest's
//! definition the disk that belongs to each volume of the resource, and builds the XML for `virsh backup-begin`. Does
//! no I/O.
//!
//! QEMU exports a disk as the guest sees it. That equals the volume only for a plain raw disk on the resource's NBD
//! socket, so anything else is refused. A *target* is a disk's name in the guest, such as `vda`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use twinblk_policy::guests::definition::{Inventory, Source, disk_of, escaped};

/// Why QEMU cannot export a volume byte for byte.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unexportable {
    #[error("the disk {0} uses vhost-user, so QEMU does not see its writes")]
    VhostUser(String),
    #[error(
        "the disk {0} is no plain raw volume, so QEMU would export other data than the volume holds"
    )]
    NotRaw(String),
    #[error("the disk {0} writes to an overlay instead of its volume")]
    Overlay(String),
    #[error("the disk {0} shares its volume with another one")]
    Shared(String),
    #[error("it has no disk on the resource's NBD socket")]
    NoDisk,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Disks {
    /// The disk of each volume that the guest can write to.
    pub(super) targets: BTreeMap<u16, String>,
    /// The resource's NBD socket.
    pub(super) socket: PathBuf,
}

impl Disks {
    pub(super) fn of(definition: &str, resource: &str) -> Result<Self, Unexportable> {
        let (mut targets, mut found) = (BTreeMap::new(), None);
        for target in Inventory::of(definition)
            .unwrap_or_default()
            .disks
            .into_iter()
            .map(|it| it.target)
        {
            let Some(disk) = disk_of(definition, &target) else {
                continue;
            };
            if disk
                .beneath
                .iter()
                .any(|it| volume_of(it.source.as_ref(), resource).is_some())
            {
                return Err(Unexportable::Overlay(target));
            }
            match volume_of(disk.top.source.as_ref(), resource) {
                // This disk is not a volume of the resource.
                None => {}
                Some(_) if disk.is_vhost_user => return Err(Unexportable::VhostUser(target)),
                Some(_)
                    if disk.top.format != "raw"
                        || disk.is_encrypted
                        || disk.source_needs.is_some() =>
                {
                    return Err(Unexportable::NotRaw(target));
                }
                Some((volume, _)) if targets.contains_key(&volume) => {
                    return Err(Unexportable::Shared(target));
                }
                Some((volume, socket)) => {
                    found = Some(socket.into());
                    targets.insert(volume, target);
                }
            }
        }
        Ok(Self {
            targets,
            socket: found.ok_or(Unexportable::NoDisk)?,
        })
    }

    /// The XML for `virsh backup-begin`. QEMU exports each disk on `socket` under its target name, and saves the blocks
    /// that the guest overwrites meanwhile in the file `scratch(volume)`. Other disks take no part.
    pub(super) fn job_xml(&self, socket: &Path, scratch: impl Fn(u16) -> PathBuf) -> String {
        let text = |path: &Path| escaped(&path.to_string_lossy());
        let disk = |(volume, target): (&u16, &String)| {
            let (target, file) = (escaped(target), text(&scratch(*volume)));
            format!(
                "<disk name='{target}' backup='yes' type='file'><scratch file='{file}'/></disk>"
            )
        };
        let (socket, disks) = (
            text(socket),
            String::from_iter(self.targets.iter().map(disk)),
        );
        format!(
            "<domainbackup mode='pull'><server transport='unix' socket='{socket}'/><disks>{disks}</disks></domainbackup>"
        )
    }
}

/// If `source` is an NBD export of `resource`: its volume, and the socket that serves it. Exports are named `RES/VOL`,
/// or `RES` for volume 0. On the resource's own socket, the empty name means volume 0, too.
fn volume_of<'a>(source: Option<&'a Source>, resource: &str) -> Option<(u16, &'a str)> {
    let Source::Export {
        name,
        socket: Some(socket),
    } = source?
    else {
        return None;
    };
    let is_default = name.is_empty() && socket.ends_with(&format!("/{resource}.sock"));
    let (of, volume) = name.split_once('/').unwrap_or((name, "0"));
    (is_default || of == resource).then_some((volume.parse().ok()?, socket))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(name: &str) -> String {
        format!(
            "<source protocol='nbd' name='{name}'><host transport='unix' socket='/n/r.sock'/></source>"
        )
    }

    fn beside_vda(kind: &str, body: &str) -> Result<Vec<u16>, Unexportable> {
        let first = source("r");
        let definition = format!(
            "<domain><name>d</name><devices><disk type='network'>{first}<target dev='vda'/></disk>\
             <disk type='{kind}'>{body}<target dev='vdb'/></disk></devices></domain>"
        );
        Disks::of(&definition, "r").map(|it| it.targets.into_keys().collect())
    }

    #[test]
    fn only_raw_disks_that_pass_through_qemu_are_exported() {
        let (third, vdb) = (source("r/3"), || "vdb".to_owned());
        assert_eq!(beside_vda("network", &third), Ok(vec![0, 3]));
        assert_eq!(beside_vda("network", &source("r2/3")), Ok(vec![0]));
        assert_eq!(
            beside_vda("network", &source("")),
            Err(Unexportable::Shared(vdb()))
        );
        assert_eq!(
            beside_vda("network", &format!("<driver type='qcow2'/>{third}")),
            Err(Unexportable::NotRaw(vdb()))
        );
        let overlay =
            format!("<source file='/o'/><backingStore type='network'>{third}</backingStore>");
        assert_eq!(
            beside_vda("file", &overlay),
            Err(Unexportable::Overlay(vdb()))
        );
        assert_eq!(
            beside_vda(
                "vhostuser",
                "<source type='unix' path='/n/vhost/r.3.sock'/>"
            ),
            Err(Unexportable::VhostUser(vdb()))
        );
    }
}
