//! Keeps a guest's write-through disks as they are across a live migration or a downgrade.
//!
//! A guest that sees a disk without a write cache sends it no flushes. If that disk gained a cache, a power cut would
//! lose acknowledged writes. With the vhost-user transport, the daemon decides whether the guest sees a cache, and it
//! tells the two modes apart by the socket to which QEMU connects. So each volume has a separate socket for
//! write-through, which twinblk 0.5.0 lacks. Such a guest must neither migrate to that version, nor may its host be
//! downgraded to it.

use std::fs;

use twinblk_host::config::GuestConfig;
use twinblk_host::libvirt::{LibvirtError, Listed, Xml};
use twinblk_policy::guests::definition::VhostUse;
use twinblk_policy::guests::definition::cache::disk_gaining_cache;

use super::libvirt_hook::libvirt_domain;
use super::migrate::migrate_arguments;
use super::migration_error::MigrationError;
use crate::commands::local::Local;
use crate::peer::relay::PeerClient;
use crate::readiness::transport::is_peer_older;
use crate::state::daemon::Daemon;

/// Fails unless the target of a migration would give the guest with the definition `live` the same write-through disks.
pub(super) fn check_target(
    local: Local<'_>,
    peers: &PeerClient,
    guest: &GuestConfig,
    live: &str,
) -> Result<(), MigrationError> {
    let (daemon, name) = (local.daemon, local.resource.name.as_str());
    if let Some(file) = targets_definition(daemon, guest)
        && let Some(target) =
            disk_gaining_cache(live, &fs::read_to_string(&file).unwrap_or_default())
    {
        return Err(MigrationError::GainsCache { target, file });
    }
    let needs_socket = VhostUse::of(live).on(name).writes_through();
    // `is_peer_older` says whether the peer runs 0.5.0. It is `None` if the peer does not answer, which also refuses.
    match !needs_socket || is_peer_older(daemon, peers) == Some(false) {
        true => Ok(()),
        false => Err(MigrationError::NoSocket(daemon.peer_name().to_owned())),
    }
}

/// The file that the guest's `migrate-options` name with `--xml`: the definition that the target of a migration uses
/// instead of the running one.
fn targets_definition(daemon: &Daemon, guest: &GuestConfig) -> Option<String> {
    let words = migrate_arguments(daemon, guest.migration.as_ref()?)?;
    let at = words.iter().position(|word| word.starts_with("--xml"))?;
    let file = words[at].strip_prefix("--xml=");
    file.map(str::to_owned)
        .or_else(|| words.get(at + 1).cloned())
}

/// Finds a domain of this host, managed or not, that needs a write-through socket now or at its next start, and so
/// forbids a downgrade. A host without managed domains need not have a libvirt.
pub(crate) fn guest_needing_socket(daemon: &Daemon) -> Result<Option<String>, LibvirtError> {
    let (libvirt, resources) = (daemon.libvirt(), daemon.resources().all());
    let has_managed = resources.iter().any(|it| libvirt_domain(it).is_some());
    let names = match libvirt.names(Listed::All) {
        Err(_) if !has_managed => return Ok(None),
        names => names?,
    };
    let mut domains = libvirt
        .definitions(&names, [Xml::Next, Xml::Live])?
        .into_iter();
    let needs_socket = |xml: &String| VhostUse::of(xml).writes_through();
    Ok(domains.find_map(|(name, xmls)| xmls.iter().any(needs_socket).then_some(name)))
}
