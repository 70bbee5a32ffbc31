//! `twinadm map` and `unmap`: make volumes block devices of this host, through the kernel's NBD driver, and remove them
//! again.
//!
//! The `Mapper` creates and removes the devices. A mapped device has a claim on its volume, which keeps all other
//! writers out. This file selects the volumes, refuses those that a managed service maps itself or that a guest on the
//! peer may use, and words the errors. It also has the check by which other commands refuse to demote or move a mapped
//! resource.

use replicator::types::VolumeId;
use twinblk_api::{Code, ErrorReport};

use crate::commands::guest::stop::has_guest;
use crate::commands::local::Local;
use crate::commands::{Outcome, done, would};
use crate::mapping::{MapError, Mapper, check_driver};
use crate::peer::relay::PeerClient;
use crate::state::daemon::Daemon;
use crate::workloads::service;
use twinblk_datapath::api::DeviceRefusal;
use twinblk_host::config::{ResourceConfig, service_of};
use twinblk_os::nbd_device::{find, stable_path};

/// Maps `volume`, or with `None` all volumes. If one fails, those that this call has mapped are unmapped again.
pub(crate) fn map(
    local: Local<'_>,
    mapper: &Mapper,
    peers: &PeerClient,
    volume: Option<u16>,
) -> Outcome {
    let (daemon, resource, name) = (local.daemon, local.resource, local.name());
    let refused = |volume: VolumeId, error| {
        let what = format!("{name}/{} is not mapped on {}", volume.0, daemon.name());
        report(daemon, name, what, &error)
    };
    let is_new = |id| find(daemon.run_dir(), name, id).is_none();
    if resource.forward && selected(resource, volume).any(is_new) {
        check_none_forwarded(daemon, peers, name)?;
    }
    if local.is_dry_run {
        for id in selected(resource, volume) {
            check_mappable(local, id).map_err(|error| refused(id, error))?;
        }
        let new = selected(resource, volume).filter(|id| is_new(*id));
        return would(new.map(|id| format!("{name}: create {}", stable_path(name, id).display())));
    }
    let (mut created, mut lines) = (Vec::new(), Vec::new());
    for id in selected(resource, volume) {
        match check_no_service(daemon, name, id).and_then(|()| mapper.map(name, id)) {
            Ok((device, is_new)) => {
                created.extend(is_new.then_some(id));
                let (path, node) = (stable_path(name, id), device.node());
                let (path, node) = (path.display(), node.display());
                lines.push(format!("mapped as {path} ({node})"));
            }
            // A further volume that is configured, but has not been added with `volume add` yet, is skipped.
            Err(MapError::Refused(DeviceRefusal::NoSuchVolume)) if !lines.is_empty() => {}
            Err(error) => {
                for id in created {
                    mapper.unmap(name, id, false).ok();
                }
                return Err(refused(id, error));
            }
        }
    }
    done(!created.is_empty(), lines.join("; "))
}

/// For a dry run: refuses for the same reasons as the kernel's driver and the NBD server would, without claiming the
/// volume.
fn check_mappable(local: Local<'_>, volume: VolumeId) -> Result<(), MapError> {
    check_no_service(local.daemon, local.name(), volume)?;
    check_driver()?;
    if !local.is_primary() {
        return Err(DeviceRefusal::NotServed.into());
    }
    let index = local.resource.row().index_of(volume);
    let mut clients = local.clients().into_iter();
    let writer = clients.find(|client| {
        Some(client.disk_index()) == index && !client.only_reads && !client.is_device
    });
    writer.map_or(Ok(()), |client| {
        Err(DeviceRefusal::Taken(format!("{} has it", client.describe())).into())
    })
}

/// Unmaps `volume`, or with `None` all volumes. With `force`, even a device that is in use is removed.
pub(crate) fn unmap(
    local: Local<'_>,
    mapper: &Mapper,
    volume: Option<u16>,
    force: bool,
) -> Outcome {
    let (daemon, resource, name) = (local.daemon, local.resource, local.name());
    let mut removed = Vec::new();
    for id in selected(resource, volume) {
        let label = format!("{name}/{}", id.0);
        // A service that is about to start has not mounted its device yet, so the kernel would not report it as in use.
        let unmapped = match check_no_service(daemon, name, id) {
            Err(taken) if !force => Err(taken),
            _ if local.is_dry_run => mapper.check_unmap(name, id, force),
            _ => mapper.unmap(name, id, force),
        };
        let was_mapped = unmapped.map_err(|error| {
            let what = format!("{label} stays mapped on {}", daemon.name());
            report(daemon, &label, what, &error)
        })?;
        removed.extend(was_mapped.then(|| match local.is_dry_run {
            true => format!("{name}: remove {}", stable_path(name, id).display()),
            false => format!("volume {} is unmapped", id.0),
        }));
    }
    if local.is_dry_run {
        return would(removed);
    }
    match removed.is_empty() {
        true => done(false, "not mapped"),
        false => done(true, removed.join("; ")),
    }
}

/// Refuses a volume that a managed service of the resource maps itself.
fn check_no_service(daemon: &Daemon, name: &str, volume: VolumeId) -> Result<(), MapError> {
    match service::has_volume(daemon.run_dir(), name, volume) {
        true => Err(MapError::Service),
        false => Ok(()),
    }
}

/// Refuses a command that would demote or move the resource while one of its volumes is mapped on this host.
pub(crate) fn check_not_mapped(local: Local<'_>) -> Result<(), ErrorReport> {
    let claimed = local.daemon.read(|board| {
        // The command stops a running service, which then unmaps its own volumes, so those do not count.
        let service = service_of(local.resource).filter(|_| has_guest(board, local.id()));
        let mounts = service.map_or(&[][..], |it| &it.mounts);
        let claims = board.shard_state(local.id())?.device_claims.iter();
        let mut volumes = claims.map(|it| it.volume);
        volumes.find(|volume| !mounts.iter().any(|mount| mount.volume == volume.0))
    });
    let Some(volume) = claimed else {
        return Ok(());
    };
    let (name, node) = (local.name(), local.node_name());
    let what = format!("{name} stays as it is on {node}");
    let why = format!(
        "it is mapped there as {}",
        stable_path(name, volume).display()
    );
    Err(Code::ClientsAttached
        .error(what, why)
        .next(format!("on {node}, unmount it; then: twinadm unmap {name}")))
}

/// Refuses if a guest on the peer uses the volume through NBD forwarding. After a restart or while the link is down
/// such a guest has no connection here, so the peer has to be asked.
fn check_none_forwarded(
    daemon: &Daemon,
    peers: &PeerClient,
    name: &str,
) -> Result<(), ErrorReport> {
    let what = format!("{name} is not mapped on {}", daemon.name());
    let peer = daemon.peer_name();
    let view = peers.view(Some(name));
    let Ok(status) = view.status() else {
        let why =
            format!("{peer} does not answer, and with forward = true a guest there may have it");
        let next = format!("bring {peer} back, or set forward = false once nothing there uses it");
        return Err(Code::VolumeTaken.error(what, why).next(next));
    };
    // An idle client has had the volume open, and will reconnect with its next request.
    let mut resources = status.resources.iter();
    match resources.find_map(|resource| resource.idle_clients.first()) {
        Some(client) => {
            let why = format!("{client} on {peer} has it, and will connect again");
            Err(Code::VolumeTaken.error(what, why))
        }
        None => Ok(()),
    }
}

fn selected(resource: &ResourceConfig, volume: Option<u16>) -> impl Iterator<Item = VolumeId> {
    let ids = resource.volumes.iter().map(|volume| volume.id);
    ids.filter(move |id| volume.is_none_or(|wanted| wanted == id.0))
}

/// Turns `error` into a report with next steps. `selector` is `RESOURCE` or `RESOURCE/VOLUME`.
fn report(daemon: &Daemon, selector: &str, what: String, error: &MapError) -> ErrorReport {
    let report = |id: Code| id.error(what, error.to_string());
    match error {
        MapError::NoDriver | MapError::OldDriver => report(Code::NoNbdDriver),
        MapError::NotPermitted => report(Code::NoNbdDriver).next("run twinblkd as root"),
        MapError::Refused(DeviceRefusal::Taken(_)) => report(Code::VolumeTaken),
        MapError::Service => report(Code::VolumeTaken).next(format!(
            "the service maps and unmaps it itself; to stop that: twinadm stop {}",
            selector.split('/').next().unwrap_or(selector)
        )),
        MapError::Refused(DeviceRefusal::NoSuchVolume) => report(Code::NoSuchPart),
        MapError::Refused(DeviceRefusal::NotServed | DeviceRefusal::NotClaimed) => {
            report(Code::NotServedHere)
                .next(format!("map it on the Primary: twinadm status {selector}"))
                .next(format!(
                    "or first: twinadm move {selector} {}",
                    daemon.name()
                ))
        }
        MapError::InUse(_) => report(Code::MappedInUse)
            .next(format!(
                "unmount it, or stop what uses it; then: twinadm unmap {selector}"
            ))
            .next(format!(
                "or lose what is not written yet: twinadm unmap {selector} --force"
            )),
        MapError::Io(_) => report(Code::MappingFailed),
    }
}
