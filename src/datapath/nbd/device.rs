//! Serves the kernel's NBD block devices, which `twinadm map` creates, as clients.
//!
//! A mapped device has a *claim* on its volume: a record that makes it the only writer, and that outlasts its
//! connection and a restart of the daemon. This file takes and releases that claim, connects the device's socket to an
//! NBD session, and passes a new size on. A volume's *place* is its position in the resource's *row*, the list of its
//! volumes.

use replicator::types::slab::Key;
use replicator::types::{ResourceId, Role, VolumeId};

use super::sessions::Sessions;
use crate::api::{DeviceAction, DeviceRefusal};
use crate::frontend::{Context, Identity};

/// Carries out an action for the device of a volume; returns the size of the volume in bytes.
pub(super) fn carry_out(
    sessions: &mut Sessions,
    cx: &mut Context<'_>,
    (id, volume): (ResourceId, VolumeId),
    action: DeviceAction,
) -> Result<u64, DeviceRefusal> {
    let key = cx.resources.live_key_of(id);
    let found = key.and_then(|key| Some((key, cx.resources.get_mut(key)?)));
    let (key, resource) = found.ok_or(DeviceRefusal::NotServed)?;
    resource.note_change();
    let (row, name) = (&resource.setup().row, resource.name().to_owned());
    let place = row.place(volume).ok_or(DeviceRefusal::NoSuchVolume)?;
    let size = row.size_of(place, resource.engine().offered_blocks());
    let size = size.bytes().0;
    let identity = Identity {
        place,
        is_device: true,
        ..Identity::default()
    };
    let is_primary = resource.role() == Role::Primary;
    let socket = match action {
        DeviceAction::Release => {
            cx.admission.release_device(cx.clients, key, place);
            drop_unclaimed(sessions, cx, key);
            return Ok(size);
        }
        _ if !is_primary => return Err(DeviceRefusal::NotServed),
        // The volume is configured but has not joined the resource yet, or it was removed.
        _ if size == 0 => return Err(DeviceRefusal::NoSuchVolume),
        DeviceAction::Claim(socket) => {
            // What is left of an earlier device must not be served under the new claim.
            cx.admission.release_device(cx.clients, key, place);
            drop_unclaimed(sessions, cx, key);
            let denial = cx.denial(key, Some(&identity));
            let claimed =
                denial.map_or_else(|| cx.admission.claim_device(cx.clients, key, place), Err);
            claimed.map_err(|it| DeviceRefusal::Taken(it.describe(&name)))?;
            socket
        }
        _ if !cx.admission.is_mapped(key, place) => return Err(DeviceRefusal::NotClaimed),
        DeviceAction::Reconnect(socket) => socket,
        DeviceAction::Grow => {
            sessions.grow_device(cx, key, place, size);
            return Ok(size);
        }
    };
    // Without a session the socket is closed, which ends the handshake.
    match cx.io.adopt(socket) {
        Ok(socket) => sessions.begin_device(cx, key, socket, identity),
        Err(errno) => tracing::warn!(resource = name, %errno, "a device is not connected"),
    }
    Ok(size)
}

/// Cuts off the devices of a resource that have lost their claim.
pub(super) fn drop_unclaimed(sessions: &mut Sessions, cx: &mut Context<'_>, key: Key) {
    let admission = &cx.admission;
    cx.clients.evict(key, |it| {
        it.identity.is_device && !admission.is_mapped(key, it.identity.place)
    });
    sessions.drop_evicted(cx);
}
