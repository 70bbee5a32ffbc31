//! The vhost-user-blk frontend. The protocol and the virtqueues are in the crate `vhost-blk`.
//!
//! A client that may not have its volume keeps its connection and waits, unless it asks for the size of the disk. So a
//! running guest gets no error while this node does not serve, and a QEMU that starts then fails.
//!
//! Each shard (data path thread) has one server. In each iteration (*turn*) of its event loop, requests go from the
//! virtqueues to the resources' replication engines, and replies come back.
//!
//! Invariant: a guest sees a reply only in [`VhostServer::flush`], after the event loop has checked again that this
//! node is Primary and its lease is valid (the *gate*).

mod listeners;
mod session;

use replicator::engine::{GuestError, GuestReply};
use replicator::io::{Completion, Polled};
use replicator::types::slab::Key;
use twinblk_policy::guests::definition::cache::CacheMode;
use twinblk_policy::guests::definition::socket::{SHORT_SEGMENT_LIMITS, SocketKind};
use vhost_blk::{Device, Error};

use super::api::ResourceSetup;
use super::buffers::Account;
use super::frontend::{ClientProcess, Context, Frontend, Requester, local_identity};
use super::reactor::{KeyMap, Reactor, VhostOp, VhostTimer};
use listeners::{Accepted, Listeners};
use session::Session;

/// Most clients of a resource that wait for a volume. The oldest makes room for a new one.
const WAITING_MAX: usize = 64;

/// The vhost-user server of one shard.
#[derive(Default)]
pub(super) struct VhostServer {
    listeners: Listeners,
    sessions: KeyMap<Session>,
    /// By resource: the connections that have ended before their queues were stopped.
    interruptions: KeyMap<u64>,
    /// Waiting clients whose admission is checked in this turn.
    pending_admission: Vec<Key>,
    /// Clients that may have requests to take or replies to publish, or whose rings are polled because notifications
    /// (kicks) are off. Each is listed once.
    active: Vec<Key>,
    /// In this turn a request has found no memory.
    is_starved: bool,
    /// A request has ended since memory was last asked for.
    has_replies: bool,
}

impl VhostServer {
    /// Begins to accept the clients of a new resource.
    pub(super) fn add_resource(&mut self, io: &mut Reactor, key: Key, setup: &ResourceSetup) {
        self.interruptions.insert(key, 0);
        self.listeners.add_resource(io, key, setup);
    }

    /// Ends the service for a resource whose removal has begun.
    pub(super) fn remove_resource(&mut self, cx: &mut Context<'_>, key: Key) {
        self.close_where(cx, |it| it.resource == key);
        self.listeners.remove_resource(cx.io, key);
        self.interruptions.remove(key);
    }

    /// Follows a resource's volumes and their sizes.
    pub(super) fn on_resource_changed(&mut self, cx: &mut Context<'_>, key: Key) {
        if self.listeners.has_resource(key)
            && let Some(resource) = cx.resources.get(key)
        {
            self.listeners.update(cx.io, key, resource.setup());
            for (client, _) in cx.clients.attached(key) {
                if let Some(session) = self.sessions.get_mut(client) {
                    session.update_capacity(resource);
                }
            }
        }
    }

    pub(super) fn on_completion(
        &mut self,
        cx: &mut Context<'_>,
        op: VhostOp,
        completion: Completion,
    ) {
        match op {
            VhostOp::Accept(key) => {
                if let Some(accepted) = self.listeners.on_accepted(cx.io, key, completion) {
                    self.begin(cx, accepted);
                }
            }
            VhostOp::Readable(key) => {
                let Some(session) = self.sessions.get_mut(key) else {
                    return;
                };
                let ready = completion
                    .result
                    .map_err(|errno| Error::System(errno.into()));
                match ready.and_then(|_| session.on_readable(cx.io)) {
                    Ok(()) => self.activate(key),
                    Err(error) => self.fail(cx, key, &error),
                }
            }
        }
    }

    pub(super) fn on_timer(&mut self, io: &mut Reactor, timer: VhostTimer) {
        match timer {
            VhostTimer::Accept(key) => self.listeners.accept(io, key),
            VhostTimer::Admission(key) => self.pending_admission.push(key),
            VhostTimer::Settle(key) => self
                .sessions
                .get_mut(key)
                .into_iter()
                .for_each(Session::on_settled),
        }
    }

    /// Attaches the next waiting client that may have its volume now, and returns its resource.
    pub(super) fn attach_next(&mut self, cx: &mut Context<'_>) -> Option<Key> {
        while let Some(key) = self.pending_admission.pop() {
            if let Some(session) = self.sessions.get_mut(key)
                && session.try_attach(cx)
            {
                let resource = session.resource;
                self.activate(key);
                return Some(resource);
            }
        }
        None
    }

    /// Called in each turn: hands new requests to the engines.
    pub(super) fn take_requests(&mut self, cx: &mut Context<'_>) {
        (self.is_starved, self.has_replies) = (false, false);
        for nr in 0..self.active.len() {
            let key = self.active[nr];
            let Some(session) = self.sessions.get_mut(key) else {
                continue;
            };
            match session.take_requests(cx) {
                Ok(()) => self.is_starved |= session.is_starved(),
                Err(error) => self.fail(cx, key, &error),
            }
        }
        if self.is_starved {
            // Rotate for fairness, so that another client is served first when memory is free again.
            self.active.rotate_left(1);
            cx.buffers.ask_again(cx.io);
        }
    }

    pub(super) fn has_memory_waiters(&self) -> bool {
        self.is_starved
    }

    /// Notes the reply of an engine.
    pub(super) fn reply(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        result: &Result<GuestReply, GuestError>,
    ) {
        if let Some(session) = self.sessions.get_mut(requester.client) {
            session.reply(cx, requester.tag, result);
            self.has_replies = true;
            self.activate(requester.client);
        }
    }

    /// Shows the guests the answers of this turn.
    pub(super) fn flush(&mut self, cx: &mut Context<'_>) {
        let mut active = std::mem::take(&mut self.active);
        active.retain(|&key| {
            let Some(session) = self.sessions.get_mut(key) else {
                return false;
            };
            let Err(error) = session.device.publish() else {
                let has_requests = session.device.has_requests();
                session.is_active = has_requests || session.device.is_polled();
                // Run the next turn at once for the remaining requests, unless they wait for memory and none was freed.
                if has_requests && (self.has_replies || !session.is_starved()) {
                    cx.io.wake();
                }
                return session.is_active;
            };
            self.fail(cx, key, &error);
            // The engine has yet to hear that the client's requests are abandoned.
            cx.io.wake();
            false
        });
        self.active = active;
    }

    /// Cuts the attached clients of a resource off without an answer (R9). They connect again, and wait.
    pub(super) fn disconnect_all(&mut self, cx: &mut Context<'_>, resource: Key) {
        self.close_where(cx, |it| it.resource == resource && it.is_attached());
    }

    /// Cuts off the clients that admission has marked as stale, such as the connections of a guest that has ended.
    pub(super) fn disconnect_evicted(&mut self, cx: &mut Context<'_>) {
        for key in cx.clients.take_evicted(Frontend::Vhost) {
            self.close(cx, key);
        }
    }

    /// How many connections to a resource have ended before their queues were stopped.
    pub(super) fn interruptions(&self, resource: Key) -> u64 {
        self.interruptions.get(resource).copied().unwrap_or(0)
    }

    /// The accounts of its clients.
    pub(super) fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.sessions.iter().map(|(_, it)| &it.account)
    }

    pub(super) fn check_invariants(&self, cx: &Context<'_>) {
        assert_eq!(
            self.sessions.iter().count(),
            cx.clients.count_of(Frontend::Vhost)
        );
        for (key, session) in self.sessions.iter() {
            session.check_invariants(cx);
            assert!(
                !(session.device.has_requests() || session.device.is_polled())
                    || self.active.contains(&key),
                "requests are forgotten"
            );
        }
    }

    /// Sets up the device for a new connection, and queues the client for admission.
    fn begin(
        &mut self,
        cx: &mut Context<'_>,
        Accepted {
            resource,
            volume,
            kind,
            socket,
        }: Accepted,
    ) {
        let Some(setup) = cx.resources.live(resource).map(|it| it.setup()) else {
            return;
        };
        let mut identity = local_identity(&socket);
        // The protocol has no refusal, so the connection is closed.
        if cx.access_denial(resource, &identity).is_some() {
            return;
        }
        let place = setup.row.ids().position(|it| it == volume).unwrap_or(0);
        let fd = socket.try_clone().map_err(Error::System);
        let device = match fd.and_then(|fd| Device::new(fd, &serial(&setup.name, place, volume.0)))
        {
            Ok(device) => of_kind(device.polled(), kind),
            Err(error) => {
                return tracing::warn!(resource = setup.name, %error, "accepting a vhost-user client");
            }
        };
        let waiting = || {
            cx.clients
                .in_handshake(Some(resource))
                .filter(|it| self.sessions.get(*it).is_some())
        };
        let oldest = waiting()
            .next()
            .filter(|_| waiting().count() >= WAITING_MAX);
        if let Some(oldest) = oldest {
            self.close(cx, oldest);
        }
        identity.place = place;
        let process = identity.pid.and_then(ClientProcess::of);
        let key = cx
            .clients
            .add(cx.io, Frontend::Vhost, Some(resource), identity, process);
        self.sessions
            .insert(key, Session::new(cx, key, (resource, volume), device));
        self.pending_admission.push(key);
    }

    /// Calls `look` for the device of each active client; returns whether any call has found a request.
    fn poll_active(&mut self, look: fn(&mut Device) -> bool) -> bool {
        let mut has_found = false;
        for &key in &self.active {
            has_found |= self
                .sessions
                .get_mut(key)
                .is_some_and(|it| look(&mut it.device));
        }
        has_found
    }

    /// Adds a client to `active`, unless it is listed already.
    fn activate(&mut self, key: Key) {
        if let Some(session) = self.sessions.get_mut(key).filter(|it| !it.is_active) {
            session.is_active = true;
            self.active.push(key);
        }
    }

    /// Ends a session after an error, or because the client has closed its socket.
    fn fail(&mut self, cx: &mut Context<'_>, key: Key, error: &Error) {
        if let Some(session) = self.sessions.remove(key) {
            session.note_error(cx, error);
            // A close is orderly if no queue is running. QEMU may also exit without ever having started one.
            let is_orderly = matches!(error, Error::Closed) && !session.device.is_running();
            self.end(cx, session, is_orderly);
        }
    }

    fn close(&mut self, cx: &mut Context<'_>, key: Key) {
        if let Some(session) = self.sessions.remove(key) {
            self.end(cx, session, /* is_orderly */ false);
        }
    }

    /// Closes a session. It counts as an interruption if the client was attached and had not stopped its queues.
    fn end(&mut self, cx: &mut Context<'_>, session: Session, is_orderly: bool) {
        if session.is_attached()
            && !(is_orderly || session.device.is_shut_down())
            && let Some(count) = self.interruptions.get_mut(session.resource)
            && let Some(resource) = cx.resources.get_mut(session.resource)
        {
            *count += 1;
            resource.note_change();
        }
        session.close(cx);
    }

    fn close_where(&mut self, cx: &mut Context<'_>, is_gone: impl Fn(&Session) -> bool) {
        for key in self.sessions.keys_where(is_gone) {
            self.close(cx, key);
        }
    }
}

impl Polled for VhostServer {
    fn poll(&mut self) -> bool {
        self.poll_active(Device::poll_rings)
    }

    fn arm(&mut self) -> bool {
        self.poll_active(Device::enable_kicks)
    }
}

/// Configures the device for the socket by which the client came. The protocol cannot choose these properties, so each
/// volume has a socket for each combination: with or without a write cache that the guest must flush, and with the
/// usual request size or a small one (`is_short`) that suits a short virtqueue.
fn of_kind(mut device: Device, kind: SocketKind) -> Device {
    if kind.is_short {
        device = device.with_segment_limits(SHORT_SEGMENT_LIMITS);
    }
    match kind.cache {
        CacheMode::WriteBack => device,
        CacheMode::WriteThrough => device.write_through(),
    }
}

/// The serial number of a volume. A guest sees 20 bytes of it, which must tell the volumes of a resource apart.
fn serial(resource: &str, place: usize, volume: impl std::fmt::Display) -> String {
    match place {
        0 => resource.to_owned(),
        _ => {
            let suffix = format!(".{volume}");
            format!("{resource:.*}{suffix}", 20 - suffix.len())
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_volumes_of_a_resource_with_a_long_name_have_different_serial_numbers() {
        assert_eq!(super::serial("vm-web", 0, 3), "vm-web");
        assert_eq!(
            super::serial("a-name-of-more-than-20-bytes", 1, 12),
            "a-name-of-more-th.12"
        );
    }
}
