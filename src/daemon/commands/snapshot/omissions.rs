//! Finds a guest's *omissions*: the disks, devices and directories that it writes to outside its resource, which a
//! snapshot or backup therefore lacks.
//!
//! This file asks libvirt each time, instead of using the daemon's periodic checks. Their findings are seconds old:
//! they would miss a disk that was just plugged in, and name one that has just become a volume.

use std::collections::BTreeSet;
use std::slice::from_ref;

use twinblk_api::{ContentQuery, ErrorReport, OmittedStorage};

use super::Subject;
use crate::readiness::{HostCheck, libvirt_failed};
use twinblk_host::libvirt::Xml;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::definition::needs::{Footprint, StoreKind};
use twinblk_policy::guests::definition::{Inventory, Source, XmlError};
use twinblk_policy::readiness::guest::{GuestFinding, assess};

/// The omissions of the resource's libvirt guest; empty if it has no such guest.
pub(super) fn find(context: Subject<'_>) -> Result<Vec<OmittedStorage>, ErrorReport> {
    let (daemon, resource) = (context.daemon, context.resource);
    let Some(guest) = context.domain() else {
        return Ok(Vec::new());
    };
    let found = find_here(context, &guest.domain);
    let mut found = found.map_err(|fault| libvirt_failed(daemon, &fault))?;
    // With `forward`, the guest may run on the Secondary and send its I/O here. Only the peer's libvirt then knows its
    // present disks.
    let runs_here = context.local().has_guest();
    if resource.forward && !runs_here && context.local().is_primary() && context.is_connected() {
        found.extend(context.query_peer(ContentQuery::Omissions)?.omissions);
    }
    Ok(Vec::from_iter(found))
}

/// The omissions according to this host's libvirt, in the running guest and in the definition for its next start.
fn find_here(context: Subject<'_>, domain: &str) -> Result<BTreeSet<OmittedStorage>, Fault> {
    let daemon = context.daemon;
    let libvirt = daemon.libvirt().patient();
    let mut definitions = libvirt.definitions(&[domain], [Xml::Next, Xml::Live])?;
    let unreadable = |error| Fault::Said(format!("its definition cannot be read: {error}"));
    let (mut found, mut has_directory) = (BTreeSet::new(), false);
    for definition in definitions.remove(domain).ok_or(Fault::NoDomain)? {
        found.extend(outside(&definition, &context.resource.name).map_err(unreadable)?);
        let stores = Footprint::of(&definition).map_err(unreadable)?.stores;
        has_directory |= stores
            .iter()
            .any(|store| store.kind == StoreKind::Directory);
    }
    if has_directory {
        // A shared directory is no omission if it is mounted from a file server. The XML does not show that, so survey
        // the host's mounts, and take only the directories that are found to be unreplicated.
        let mut check = HostCheck::patient(daemon);
        let guest = check.guests(&[domain])?.pop().flatten();
        let guest = guest.ok_or(Fault::NoDomain)?;
        let host = check.survey(daemon, from_ref(&guest))?;
        for finding in assess(&guest, &[], &host) {
            if let GuestFinding::NotReplicated { store, .. } = finding
                && store.kind == StoreKind::Directory
            {
                let (target, place) = (store.target, Some(store.place));
                found.insert(OmittedStorage { target, place });
            }
        }
    }
    Ok(found)
}

/// The writable disks and devices of a definition that are no volumes of `resource`.
fn outside(definition: &str, resource: &str) -> Result<Vec<OmittedStorage>, XmlError> {
    let disks = Inventory::of(definition)?.disks.into_iter();
    let disks = disks.filter_map(|disk| {
        // twinblk's exports are called `RESOURCE` or `RESOURCE/VOLUME`. `return None` skips such a disk, while a
        // `place` of `None` is an omission whose location is unknown.
        let place = match disk.source {
            // The socket of a resource exports volume 0 under the empty name, too.
            Some(Source::Export { name, socket }) if name.is_empty() => match socket {
                Some(socket) if socket.ends_with(&format!("/{resource}.sock")) => return None,
                socket => socket,
            },
            Some(Source::Export { name, .. }) if name.split('/').next() == Some(resource) => {
                return None;
            }
            Some(Source::Export { name, .. } | Source::Path(name)) => Some(name),
            Some(Source::Volume { pool, volume }) => Some(format!("{pool}/{volume}")),
            None => None,
        };
        let target = disk.target;
        Some(OmittedStorage { target, place })
    });
    // The inventory lacks LUNs, persistent memory and drives on QEMU's command line, which the footprint has.
    let devices = Footprint::of(definition)?
        .stores
        .into_iter()
        .filter(|store| {
            let owner = store
                .export
                .as_ref()
                .and_then(|name| name.split('/').next());
            store.kind == StoreKind::Device && owner != Some(resource)
        });
    let devices = devices.map(|store| OmittedStorage {
        target: store.target,
        place: Some(store.place),
    });
    Ok(disks.chain(devices).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_writable_but_the_resources_own_volumes_is_omitted() {
        let export = |name: &str| {
            format!(
                "<source protocol='nbd' name='{name}'><host transport='unix' socket='/n/r.sock'/></source>"
            )
        };
        let overlay = format!(
            "<source file='/top'/><backingStore>{}</backingStore>",
            export("r/2")
        );
        for (attributes, body, is_omitted) in [
            ("", export("r"), false),
            ("", export("r/1"), false),
            ("", export(""), false),
            ("", "<source file='/ro'/><readonly/>".to_owned(), false),
            ("device='cdrom'", "<source file='/iso'/>".to_owned(), false),
            ("", export("r2"), true),
            ("", overlay, true),
            ("", "<source file='/plain'/>".to_owned(), true),
            ("", "<source protocol='rbd' name='p/i'/>".to_owned(), true),
            ("device='lun'", "<source dev='/dev/sdb'/>".to_owned(), true),
        ] {
            let definition = format!(
                "<domain><devices><disk {attributes}>{body}<target dev='vdb'/></disk></devices></domain>"
            );
            let found = outside(&definition, "r").unwrap();
            assert_eq!(found.len(), usize::from(is_omitted), "{body}");
        }
        assert!(outside("<domain>", "r").is_err());
    }
}
