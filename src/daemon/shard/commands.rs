//! Carries out commands from the rest of the daemon.

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use replicator::engine::{AdminRequest, Input};
use replicator::io::Socket;
use replicator::types::slab::Key;
use replicator::types::{NodeId, ResourceId, ViewNumber};

use super::api::{InheritedSocket, ResourceSetup, ShardCommand, ShardEvent};
use super::resource::{Accept, Dial, Resource};
use super::{Shard, nbd};
use crate::dialer::Dialer;

impl Shard {
    pub(super) fn on_command(&mut self, command: ShardCommand) {
        match command {
            ShardCommand::Add(setup) => self.add(*setup),
            ShardCommand::Remove { resource } => self.remove(resource),
            ShardCommand::Attach { resource, setup } => self.attach(resource, *setup),
            ShardCommand::Opened {
                resource,
                order,
                devices,
            } => self.on_opened(resource, order, devices.map(|it| *it)),
            ShardCommand::Measure { resource, meta } => self.measure(resource, meta),
            ShardCommand::Volumes {
                resource,
                row,
                disks,
                begun,
                answer,
            } => {
                // The thread that asked may have given up; it then keeps the old row of volumes.
                let is_wanted = !begun.swap(true, Ordering::AcqRel);
                let taken = is_wanted && self.take_volumes(resource, row, disks);
                answer.try_send(taken).ok();
            }
            ShardCommand::Engine { resource, input } => self.input_for(resource, *input),
            ShardCommand::Called { forward, answer } => {
                self.on_called(Key::from_u64(forward), answer);
            }
            ShardCommand::Forwarded { resource, stream } => self.on_forwarded(resource, stream),
            ShardCommand::Reserve {
                resource,
                pid,
                answer,
            } => {
                let reserved = self.reserve(resource, pid);
                // The thread that asked may have given up.
                answer.try_send(reserved).ok();
            }
            ShardCommand::Free { resource, pid } => self.free(resource, pid),
            ShardCommand::Migration { resource, side } => self.set_migration(resource, side),
            ShardCommand::NbdAccess(access) => self.set_access(*access),
            ShardCommand::Moved(moved) => self.on_moved(moved),
            ShardCommand::Surveyed { survey, holes } => self.on_surveyed(survey, holes),
            ShardCommand::Closing => self.tell_of_stop(),
            ShardCommand::KeepListeners => self.keep_listeners(),
            ShardCommand::Stop => self.stopping = true,
        }
    }

    /// Gives an input to a resource's engine. If the resource was just removed, the input is too late and is dropped.
    fn input_for(&mut self, resource: ResourceId, mut input: Input) {
        let Some(&key) = self.by_id.get(&resource) else {
            return;
        };
        // Only here is it certain whether a client has come since the order looked. In no view, the order ends at once.
        if let Input::Admin(AdminRequest::Shorten { to, view }) = &mut input
            && self.has_client_from(key, *to)
        {
            *view = ViewNumber::NONE;
        }
        if let Input::Learned(view) = &input {
            self.note_view(key, view);
        }
        if matches!(input, Input::Admin(AdminRequest::ResumeIo)) {
            self.drop_clients_that_left(key);
        }
        let changes_view = matches!(
            input,
            Input::Activate(_) | Input::StepDown | Input::Committed(_) | Input::Learned(_)
        );
        if changes_view {
            self.forget_owners(key);
        }
        let (me, now) = (self.setup.node, self.now);
        let Some(resource) = self.resources.get_mut(key).filter(|it| !it.removing) else {
            return;
        };
        if changes_view {
            resource.dial.dialer.note_view(now);
        }
        match &input {
            Input::Activate(activation) => {
                resource.give_lease_again();
                self.leases_seen = None;
                resource.owners.note_activation(activation.view());
            }
            Input::Learned(view) => resource.owners.note_view(view, me),
            Input::Committed(committed) => resource.owners.note_view(committed.view(), me),
            // The engine does not know of an attach that waits for its device, and would only say that it is detached:
            // so a detach ends that attach here.
            Input::Admin(AdminRequest::Detach) => resource.attaching = None,
            _ => {}
        }
        resource.note_change();
        self.inputs.push_back((key, input));
    }

    fn add(&mut self, setup: ResourceSetup) {
        let resource = setup.resource;
        if self.by_id.contains_key(&resource) {
            tracing::error!(resource = setup.name, "resource added twice");
            return;
        }
        let idle = self.take_idle_socket(&setup.nbd_socket);
        let (own, awaited) = idle
            .as_ref()
            .map_or((true, false), |it| (it.own, it.awaited));
        let listener = match idle {
            Some(idle) => Ok(idle.socket),
            None => nbd::listen(self.backend.as_ref(), &setup.nbd_socket),
        };
        let listener = match listener {
            Ok(listener) => listener,
            Err(error) => {
                let error = format!("{}: {error}", setup.nbd_socket.display());
                self.release_assignment(resource, &setup.nbd_socket);
                self.sink.tell(ShardEvent::AddFailed { resource, error });
                return;
            }
        };
        let engine = (self.engines)(&self.setup, &setup);
        // Node B dials, node A listens: one connection is enough, and two would race.
        let mut dialer = Dialer::new(self.setup.peer_addresses.len(), self.now);
        dialer.note_heard(self.silent_addresses(), self.now);
        let dial = Dial {
            enabled: self.setup.node == NodeId::B,
            dialer,
            attempt: None,
        };
        let key = self
            .resources
            .insert(Resource::new(setup, engine, dial, self.now));
        self.by_id.insert(resource, key);
        self.leases_seen = None;
        if let Some(resource) = self.resources.get_mut(key) {
            resource.listener = Some(listener);
            resource.own_listener = own;
        }
        self.tell_of_listener(key, own);
        self.begin_to_accept(key, awaited);
    }

    fn remove(&mut self, id: ResourceId) {
        let Some(&key) = self.by_id.get(&id) else {
            self.sink.tell(ShardEvent::Removed { resource: id });
            return;
        };
        if self.resources.get(key).is_none_or(|it| it.removing) {
            // `ShardEvent::Removed` is sent once, when it is gone.
            return;
        }
        self.tell_of_removal(key);
        self.drop_clients(key);
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        resource.removing = true;
        resource.attaching = None;
        let listener = resource.listener.take();
        if let Accept::InFlight(operation) = resource.accept {
            self.backend.cancel(operation);
        }
        let path = resource.setup.nbd_socket.clone();
        let own = resource.own_listener;
        for link in [resource.link, resource.dial.attempt].into_iter().flatten() {
            self.close_link(link);
        }
        self.leave_listener(path, listener, own);
        self.put_up_offer(key);
        self.end_removal(key);
    }

    /// Removes the path of a socket that this daemon made; a socket of a systemd unit stays open.
    fn leave_listener(&mut self, path: PathBuf, listener: Option<Socket>, own: bool) {
        if self.keeps_listeners {
            return;
        }
        if own {
            if let Err(error) = std::fs::remove_file(&path) {
                let path = path.display();
                tracing::warn!(%path, %error, "removing the NBD socket");
            }
        } else if let Some(socket) = listener {
            self.keep_idle_socket(InheritedSocket {
                path,
                socket,
                own,
                awaited: false,
            });
        }
    }

    /// Drops a removed resource once nothing can land on its devices any more. It keeps its id until then, so that
    /// its `Removed` event cannot be taken for that of another instance.
    pub(super) fn end_removal(&mut self, key: Key) {
        let idle = |resource: &Resource| resource.removing && resource.operations_in_flight() == 0;
        if !self.resources.get(key).is_some_and(idle) {
            return;
        }
        if let Some(resource) = self.resources.remove(key) {
            let id = resource.setup.resource;
            self.by_id.remove(&id);
            let socket = resource.setup.nbd_socket.clone();
            // Closes the devices before the removal is reported. That may hang, which is noticed only on a shard
            // that has the resource.
            drop(resource);
            self.release_assignment(id, &socket);
            self.sink.publish(vec![(id, None)]);
            self.sink.tell(ShardEvent::Removed { resource: id });
        }
    }
}
