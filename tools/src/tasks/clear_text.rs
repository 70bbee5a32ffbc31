//! Finds out whether a guest's disk or a replica is encrypted, and where a copy of it would be stored.
//!
//! Commands that copy data, such as `guest protect` and `snapshot clone`, pass both answers to [`super::exposure`],
//! which refuses to copy encrypted data to unencrypted storage. The whole backing chain of an image is examined: an
//! unencrypted overlay may have an encrypted backing file, and the copy contains the data of both. A source counts as
//! encrypted if QEMU encrypts it, or if its host sees dm-crypt below it; an image on NFS, for example, does not.

use std::collections::BTreeMap;
use std::path::PathBuf;

use twinblk_api::ErrorReport;
use twinblk_host::{disk_encryption, rpc};
use twinblk_policy::guests::definition::{Inventory, disk_of};

use super::exposure::{Cipher, Location, check_stays_encrypted, cipher_unknown};
use super::guest::defined::{is_export_of, local_export};
use super::hosts::Hosts;
use super::provision::disks_of_volume;
use crate::cli::Pool;
use crate::client;
use crate::context::{Context, Failure};

/// Where `volume` of `resource` is on both hosts, or where `pools` would put it.
pub(super) fn replicas_of(
    hosts: &Hosts<'_>,
    resource: &str,
    volume: u16,
    pools: &[Pool],
) -> Result<[Location; 2], ErrorReport> {
    let disks = disks_of_volume(&hosts.config, pools, resource, volume)?;
    Ok(disks.map(|disk| match disk.node == hosts.here {
        true => Location::here(disk.path),
        false => Location::on(&disk.node, disk.path),
    }))
}

/// What encrypts the disk `target` in the `definition` of a guest of this host, or an image of its backing chain.
pub(super) fn cipher_of_disk(
    hosts: &Hosts<'_>,
    definition: &str,
    target: &str,
) -> Result<Option<Cipher>, ErrorReport> {
    let disks = Inventory::of(definition).unwrap_or_default().disks;
    let Some(disk) = disk_of(definition, target) else {
        return Ok(None);
    };
    // `disk` tells only of the top image. The inventory tells of the whole backing chain, but lacks read-only disks.
    let mut writable = disks.iter().filter(|other| other.target == target);
    if disk.is_encrypted || writable.any(|chain| chain.is_encrypted) {
        return Ok(Some(Cipher::Qemu));
    }
    let layers = std::iter::once(disk.top).chain(disk.beneath);
    let sources = Vec::from_iter(layers.filter_map(|layer| layer.source));
    // The files and devices of these layers, and of further backing files that only the images' headers name.
    let mut paths = hosts.libvirt.images_of(&sources)?;
    // A layer that is an NBD export of a twinblk resource is stored on that resource's backing disks.
    let exports = sources.iter().filter(|it| local_export(it).is_some());
    for resource in &hosts.config.resources {
        if exports.clone().any(|it| is_export_of(it, &resource.name)) {
            paths.extend(resource.data_disks(hosts.node).cloned());
        }
    }
    let cipher_of = |path: &PathBuf| Cipher::if_on_dm_crypt(disk_encryption::of_disk(path));
    Ok(paths.iter().find_map(cipher_of))
}

/// dm-crypt, if `node` says that it lies below one of its replicas of `resource`. Refuses if `node` does not answer.
pub(crate) fn cipher_of_replica(
    context: &Context,
    node: &str,
    resource: &str,
) -> Result<Option<Cipher>, ErrorReport> {
    let answer = client::send(context, Some(node), rpc::encryption());
    cipher_in(answer.map_err(ErrorReport::from), resource)
}

/// The cipher of `resource` in a host's `answer`, which tells for each `RESOURCE/VOLUME` whether it is encrypted.
fn cipher_in(
    answer: Result<BTreeMap<String, Option<bool>>, ErrorReport>,
    resource: &str,
) -> Result<Option<Cipher>, ErrorReport> {
    let volumes = answer.map_err(|it| cipher_unknown(it, resource))?;
    let mut own =
        (volumes.into_iter()).filter(|(name, _)| name.split('/').next() == Some(resource));
    Ok(own.find_map(|(_, is_encrypted)| Cipher::if_on_dm_crypt(is_encrypted)))
}

/// Refuses to copy an encrypted `resource` into a `new` one in `pools` that are not. Without pools, the copy is made
/// beside its source.
pub(crate) fn check_clone(
    context: &Context,
    resource: &str,
    new: &str,
    pools: &[Pool],
) -> Result<(), Failure> {
    if pools.is_empty() {
        return Ok(());
    }
    let disks = disks_of_volume(&context.load_config()?.config, pools, new, 0)?;
    let ask = |node: &str| cipher_of_replica(context, node, resource);
    let cipher = ask(&disks[0].node)?.or(ask(&disks[1].node)?);
    let targets = disks.map(|disk| Location::on(&disk.node, disk.path));
    Ok(check_stays_encrypted(context, resource, cipher, targets)?)
}

/// The encryption that a replacement disk has to preserve. `old` says whether the replaced disk is encrypted. It is
/// `None` if that is unknown, as for a disk that is gone; then the peer's replica decides, since it is the source of
/// the resync.
pub(crate) fn cipher_of_replaced(
    old: Option<bool>,
    of_peer: impl FnOnce() -> Result<Option<Cipher>, ErrorReport>,
) -> Result<Option<Cipher>, ErrorReport> {
    old.map_or_else(of_peer, |_| Ok(Cipher::if_on_dm_crypt(old)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peer_decides_for_a_replaced_disk_only_if_that_is_gone() {
        let crypt = Some(Cipher::DmCrypt);
        for (old, of_peer, expected) in [
            (Some(true), None, crypt),
            (Some(false), crypt, None),
            (None, crypt, crypt),
            (None, None, None),
        ] {
            assert_eq!(
                cipher_of_replaced(old, || Ok(of_peer)),
                Ok(expected),
                "{old:?}"
            );
        }
    }

    #[test]
    fn a_silent_host_does_not_count_as_unencrypted() {
        let code = twinblk_api::Code::NodeUnreachable;
        let refusal = cipher_in(Err(code.error("no answer", "")), "web").unwrap_err();
        assert_eq!(refusal.id, code);
        assert!(refusal.next.last().unwrap().contains("--yes-decrypt"));
        let volumes = || BTreeMap::from([("web/0".to_owned(), Some(true))]);
        assert_eq!(cipher_in(Ok(volumes()), "web"), Ok(Some(Cipher::DmCrypt)));
        assert_eq!(cipher_in(Ok(volumes()), "db"), Ok(None));
    }
}
