//! Everything that the event loop asks of all frontends, or of the one that serves a client.
//!
//! A *frontend* is a server through which clients reach a volume: NBD or vhost-user. An *engine* is the replication
//! state machine of one resource, and a *turn* is one iteration of the event loop. A client is *forwarded* if it has
//! connected to the Secondary, which passes its requests on to the Primary. The *gate* is the check that this node is
//! still Primary and holds its lease.

use replicator::engine::{GuestError, GuestReply};
use replicator::types::slab::Key;

use super::buffers::Pressure;
use super::frontend::{Context, Frontend};
use super::nbd::NbdServer;
use super::vhost::VhostServer;

/// The frontends of a shard, with the parts that they work with.
pub(super) struct Frontends<'a> {
    pub(super) cx: Context<'a>,
    pub(super) nbd: &'a mut NbdServer,
    pub(super) vhost: &'a mut VhostServer,
}

impl Frontends<'_> {
    /// Brings the reply to a request to its client, if that is still there.
    pub(super) fn reply(&mut self, request: Key, result: Result<GuestReply, GuestError>) {
        let Some((requester, result)) = self.cx.requests.answer(request, result) else {
            return;
        };
        // The other errors are the client's own: it has left, or asked for bytes outside the volume.
        if let Err(error @ (GuestError::Io(_) | GuestError::NoQuorum)) = result
            && let Some(client) = self.cx.clients.get(requester.client)
            && let Some(resource) = client
                .resource
                .and_then(|key| self.cx.resources.get_mut(key))
        {
            resource.note_client_error(error);
        }
        match requester.frontend {
            Frontend::Nbd => self.nbd.reply(&mut self.cx, requester, result),
            Frontend::Vhost => self.vhost.reply(&mut self.cx, requester, &result),
        }
    }

    /// Disconnects every client of a resource without a reply, so that it retries on the node that serves (R9). An
    /// error reply would reach the guest as an I/O error.
    pub(super) fn disconnect_all(&mut self, resource: Key) {
        self.nbd.disconnect_all(&mut self.cx, resource);
        self.vhost.disconnect_all(&mut self.cx, resource);
    }

    /// Cuts off the clients that [`Clients::evict`](super::frontend::Clients::evict) has named.
    pub(super) fn disconnect_evicted(&mut self) {
        self.nbd.disconnect_evicted(&mut self.cx);
        self.vhost.disconnect_evicted(&mut self.cx);
    }

    /// Cuts off the clients that this node forwards, since they may rely on writes that are lost.
    pub(super) fn disconnect_forwarded(&mut self, resource: Key) {
        self.nbd.disconnect_forwarded(&mut self.cx, resource);
    }

    /// Disconnects clients that have hung up with requests still queued. Called before suspended writes resume, so that
    /// those stale requests are not executed.
    pub(super) fn disconnect_departed(&mut self, resource: Key) {
        self.nbd.disconnect_departed(&mut self.cx, resource);
    }

    /// Cuts off forwarded clients when the data link ends, on either node: nothing shows whether the other node is
    /// still there. The Primary's engine still completes requests that it has begun.
    pub(super) fn on_session_ended(&mut self, resource: Key) {
        self.cx.clients.evict(resource, |it| it.identity.forwarded);
        self.disconnect_evicted();
        self.disconnect_forwarded(resource);
    }

    /// Disconnects the clients of a volume that is being removed. They connected in the turn in which it was closed,
    /// and must be gone before another volume reuses its blocks.
    pub(super) fn on_volume_closed(&mut self, key: Key) {
        if let Some(resource) = self.cx.resources.get(key) {
            self.cx
                .clients
                .evict(key, |it| !resource.still_has_volume(it.identity.place, 1));
            self.disconnect_evicted();
        }
    }

    /// Called before a change of a resource is reported: its role, size or clients.
    pub(super) fn on_resource_changed(&mut self, resource: Key) {
        self.nbd.update_offer(&self.cx, resource);
        self.vhost.on_resource_changed(&mut self.cx, resource);
    }

    /// Ends the service for a resource whose removal has begun.
    pub(super) fn remove_resource(&mut self, resource: Key) {
        self.nbd.remove_resource(&mut self.cx, resource);
        self.vhost.remove_resource(&mut self.cx, resource);
    }

    /// Called in each turn, before the engines' last inputs: goes on with clients that wait.
    pub(super) fn resume_waiting(&mut self) {
        self.nbd.resume_waiting(&mut self.cx);
        while let Some(resource) = self.vhost.attach_next(&mut self.cx) {
            // Unread requests of NBD clients that have hung up must not overwrite this new client's writes.
            self.nbd.cut_off_departed(&mut self.cx, resource);
        }
        if self.cx.clients.has_evicted() {
            self.disconnect_evicted();
        }
        self.vhost.take_requests(&mut self.cx);
    }

    /// Whether clients are queued for memory.
    pub(super) fn has_memory_waiters(&self) -> bool {
        self.nbd.has_memory_waiters() || self.vhost.has_memory_waiters()
    }

    /// How badly the clients need memory.
    pub(super) fn poll_memory(&mut self) -> Pressure {
        let of_nbd = self.nbd.poll_memory(&mut self.cx);
        match self.vhost.has_memory_waiters() {
            true => Pressure::Starved,
            false => of_nbd,
        }
    }

    /// Called in each turn, after the engines' last inputs.
    pub(super) fn end_turn(&mut self) {
        self.nbd.poll_forwarded(&mut self.cx);
    }

    /// Sends the replies of this turn. No reply reaches a client earlier, since the gate may have to be checked again.
    pub(super) fn flush(&mut self) {
        self.nbd.flush(&mut self.cx);
        self.vhost.flush(&mut self.cx);
    }

    pub(super) fn check_invariants(&self) {
        self.nbd.check_invariants(&self.cx);
        self.vhost.check_invariants(&self.cx);
        self.cx
            .buffers
            .check_invariants(self.nbd.accounts().chain(self.vhost.accounts()));
    }
}
