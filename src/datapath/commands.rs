//! Carries out the commands that the rest of the daemon sends to a *shard*, an event loop thread of the data path.
//!
//! Most commands go to one part of the shard: `disks`, `links` (replication connections), `nbd`, or `admission`, which
//! decides which clients may open a volume. Others are inputs for a resource's *engine*, its replication state machine.
//! Among those are *views*, the voters' decisions on who is Primary, and *activations*, which make this node Primary.
//!
//! A [`Key`] identifies a resource within this shard. A resource's volumes form one address space, the *row*, in which
//! each has a *place*. A *marker* in the first block shows that a restore has left a volume half written.

use core::ops::ControlFlow;

use replicator::engine::{AdminRequest, Input};
use replicator::types::slab::Key;
use replicator::types::{
    BlockCount, BlockIndex, BlockRange, ResourceId, Role, ViewNumber, VolumeRow,
};

use super::api::{ResourceSetup, ShardCommand, ShardEvent};
use super::disk::VolumeChange;
use super::event_loop::Shard;
use super::handover::{Moved, MovedTo};
use super::resources::Resource;

impl Shard {
    /// Carries out one command. Returns `Break` for [`ShardCommand::Stop`]. A command for a resource that was just
    /// removed is too late, and is dropped.
    pub(super) fn on_command(&mut self, command: ShardCommand) -> ControlFlow<()> {
        let (io, resources) = (&mut self.io, &mut self.resources);
        match command {
            ShardCommand::Add(setup) => self.add(*setup),
            ShardCommand::Remove { resource } => self.remove(resource),
            ShardCommand::Attach { resource, setup } => {
                if let Some(key) = resources.live_key_of(resource) {
                    self.disks.attach(io, resources, key, *setup);
                }
            }
            ShardCommand::Opened {
                resource,
                order,
                devices,
            } => {
                let devices = devices.map(|it| *it);
                self.disks
                    .on_opened(io, resources, (resource, order), devices);
            }
            ShardCommand::Measure { resource, meta } => {
                if let Some(key) = resources.key_of(resource) {
                    self.disks.measure(io, resources, key, meta);
                }
            }
            ShardCommand::LendMeta { resource, answer } => {
                let key = resources.live_key_of(resource);
                let disk = key.and_then(|key| self.disks.meta_disk(key));
                answer.try_send(disk.cloned()).ok();
            }
            ShardCommand::Reconnect {
                resource,
                place,
                pid,
            } => {
                if let Some(key) = resources.live_key_of(resource) {
                    self.clients.evict(key, |it| {
                        it.frontend == super::frontend::Frontend::Nbd
                            && it.identity.pid == Some(pid)
                            && it.identity.place == place
                    });
                    self.frontends().disconnect_evicted();
                }
            }
            ShardCommand::Device {
                resource,
                volume,
                action,
                answer,
            } => {
                let done = self.drive_nbd(|nbd, cx| nbd.on_device(cx, (resource, volume), action));
                answer.try_send(done).ok();
            }
            ShardCommand::Volumes {
                resource,
                row,
                disks,
                begun,
                answer,
            } => {
                let change = VolumeChange {
                    row,
                    disks,
                    begun,
                    answer,
                };
                match resources.live_key_of(resource) {
                    Some(key) => self.disks.change_volumes(io, resources, key, change),
                    None => change.end(false),
                }
            }
            ShardCommand::Surveyed { survey, holes } => {
                self.disks.on_surveyed(io.now(), survey, holes);
                self.drive_nbd(|nbd, cx| nbd.on_surveyed(cx, survey));
            }
            ShardCommand::Engine { resource, input } => {
                if let Some(key) = resources.live_key_of(resource) {
                    self.input_for(key, *input);
                }
            }
            ShardCommand::Reserve {
                resource,
                pid,
                answer,
            } => {
                let key = resources.live_key_of(resource);
                let reserved =
                    key.is_some_and(|key| self.admission.reserve(&self.clients, key, pid));
                // The thread that asked may have given up.
                answer.try_send(reserved).ok();
            }
            ShardCommand::Free { resource, pid } => {
                if let Some(key) = resources.key_of(resource) {
                    self.admission.free(key, pid);
                }
            }
            ShardCommand::Lock { resource, locked } => {
                if let Some(key) = resources.key_of(resource) {
                    self.admission.set_locked(key, locked);
                }
            }
            ShardCommand::Migration { resource, side } => {
                // If a migration ends without bringing the volume here, cut off the clients that were admitted for it.
                if let Some(key) = resources.key_of(resource)
                    && let Some(resource) = resources.get(key)
                    && self.admission.set_migration(key, resource, side)
                {
                    self.frontends().disconnect_all(key);
                }
            }
            ShardCommand::Called { forward, answer } => {
                self.drive_nbd(|nbd, cx| nbd.on_called(cx, Key::from_u64(forward), answer));
            }
            ShardCommand::Moved(Moved(MovedTo::Forwarded(resource, stream, kind))) => {
                self.drive_nbd(|nbd, cx| nbd.on_forwarded(cx, resource, stream, kind));
            }
            ShardCommand::NbdAccess(access) => {
                self.drive_nbd(|nbd, cx| nbd.set_access(cx, *access))
            }
            ShardCommand::Moved(Moved(MovedTo::Nbd(handover))) => {
                self.drive_nbd(|nbd, cx| nbd.on_handover(cx, handover));
            }
            ShardCommand::Moved(Moved(MovedTo::Links(link))) => {
                self.drive_links(|links, io, resources| links.receive_link(io, resources, link));
            }
            ShardCommand::Closing => self.nbd.begin_shutdown(&self.clients),
            ShardCommand::KeepListeners => self.nbd.keep_listeners(io),
            ShardCommand::Stop => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    /// Gives an input to a resource's engine, after the parts that have to know of it first.
    fn input_for(&mut self, key: Key, mut input: Input) {
        if matches!(
            input,
            Input::Activate(_) | Input::StepDown | Input::Committed(_) | Input::Learned(_)
        ) {
            // Tell the dialer of the replication link that the view has changed, which may affect when it calls the
            // peer next.
            self.links
                .note_view(&mut self.resources, key, self.io.now());
        }
        match &mut input {
            Input::Activate(activation) => {
                // This node becomes Primary. Its engine forgets any earlier lease then, so pass the lease again.
                self.resources.repeat_lease(key);
                self.admission
                    .note_activation(&self.clients, key, activation.view());
                self.lock_if_half_written(key, BlockCount(activation.view().size_blocks));
                // Cut off mapped block devices that have lost the right to write, since the peer may have written
                // meanwhile.
                self.drive_nbd(|nbd, cx| nbd.disconnect_unclaimed(cx, key));
            }
            // Free the volumes of idle guests if an operator has removed the file that records their owners.
            Input::StepDown => self.admission.notice_removed_record(&self.clients, key),
            Input::Committed(committed) => {
                self.admission
                    .note_view(&self.clients, key, committed.view())
            }
            Input::Learned(view) => {
                // If the peer's view may have lost acknowledged writes, clients that are forwarded to it must not
                // continue.
                if self.admission.detect_loss(key, view) {
                    self.frontends().disconnect_forwarded(key);
                }
                self.admission.note_view(&self.clients, key, view);
            }
            // A volume must not be removed under a client, and only the shard knows whether one has connected since
            // the command checked. The invalid view number makes the engine end the request at once.
            Input::Admin(AdminRequest::Shorten { to, view }) => {
                let resource = self.resources.get(key);
                if resource.is_some_and(|it| {
                    let place = it.setup().row.place_of(BlockIndex(to.0));
                    self.clients.has_volume(key, place)
                }) {
                    *view = ViewNumber::NONE;
                }
            }
            // The same check for a volume that is removed by appending a tombstone to the row. Clearing `joins` makes
            // the engine end the request at once.
            Input::Admin(AdminRequest::Grow { to, joins }) => {
                let last = BlockRange::new(
                    BlockIndex(to.0.saturating_sub(VolumeRow::TOMBSTONE.0)),
                    VolumeRow::TOMBSTONE,
                );
                let removed = self
                    .resources
                    .get(key)
                    .and_then(|it| it.setup().row.removed_by(last).next());
                if removed.is_some_and(|place| self.clients.has_volume(key, place)) {
                    *joins = 0;
                }
            }
            // Drop clients that have hung up during the suspension, so that their stale requests are not executed.
            Input::Admin(AdminRequest::ResumeIo) => self.frontends().disconnect_departed(key),
            // The engine does not know of an attach that waits for its device, and would only say that it is detached:
            // so a detach ends that attach here.
            Input::Admin(AdminRequest::Detach) => self.disks.cancel_attach(key),
            _ => {}
        }
        if let Some(resource) = self.resources.get_mut(key) {
            resource.note_change();
        }
        self.resources.push(key, input);
    }

    /// Locks clients out of a replica that is being promoted while one of its volumes has the marker, even if the
    /// daemon has no record of an unfinished restore. A volume that is in use is exempt: a restore never overwrites a
    /// volume under its user, so the marker must be that user's own data.
    fn lock_if_half_written(&mut self, key: Key, size: BlockCount) {
        if let Some(resource) = self.resources.get(key)
            && resource.role() != Role::Primary
            && let Some(volume) = self.disks.half_written(key, &resource.setup().row, size)
            && !self.admission.is_in_use(key, resource)
        {
            self.admission.set_locked(key, true);
            self.io.tell_half_written(resource.setup().resource, volume);
        }
    }

    /// Opens the resource's NBD socket, creates its engine, and registers it with every part of the shard.
    fn add(&mut self, setup: ResourceSetup) {
        let resource = setup.resource;
        if self.resources.key_of(resource).is_some() {
            tracing::error!(resource = setup.name, "resource added twice");
            return;
        }
        let socket = match self.nbd.open_socket(&mut self.io, &setup.nbd_socket) {
            Ok(socket) => socket,
            Err(error) => {
                let error = format!("{}: {error}", setup.nbd_socket.display());
                self.release_assignment(&setup);
                self.io.tell(ShardEvent::AddFailed { resource, error });
                return;
            }
        };
        let (key, setup) = self.resources.add(setup, self.io.now());
        self.admission.add_resource(key, setup);
        self.vhost.add_resource(&mut self.io, key, setup);
        self.clients.add_resource(key);
        self.disks.add(key);
        self.links.add(self.io.now(), key);
        self.nbd.add_resource(&mut self.io, key, resource, socket);
    }

    /// Disconnects the resource's clients and its peer. [`Self::end_removal`] completes the removal once its disk is
    /// idle.
    fn remove(&mut self, id: ResourceId) {
        let Some(key) = self.resources.key_of(id) else {
            self.io.tell(ShardEvent::Removed { resource: id });
            return;
        };
        let Some(resource) = self.resources.get_mut(key).filter(|it| !it.is_removing()) else {
            // `ShardEvent::Removed` is sent once, when it is gone.
            return;
        };
        resource.begin_removal();
        self.frontends().remove_resource(key);
        self.disks.cancel_attach(key);
        self.drive_links(|links, io, resources| links.remove(io, resources, key));
        self.end_removal(key);
    }

    /// Drops a removed resource once nothing can land on its devices any more. It keeps its id until then, so that
    /// its `Removed` event cannot be taken for that of another instance.
    pub(super) fn end_removal(&mut self, key: Key) {
        // The devices are closed before the removal is reported.
        if self.resources.get(key).is_some_and(Resource::is_removing)
            && self.disks.try_remove(&self.io, &self.resources, key)
            && let Some(resource) = self.resources.remove(key)
        {
            self.clients.remove_resource(key);
            self.admission.remove_resource(key);
            self.release_assignment(resource.setup());
            let id = resource.setup().resource;
            self.io.publish(vec![(id, None)]);
            self.io.tell(ShardEvent::Removed { resource: id });
        }
    }

    /// Ends the resource's assignment to this shard, so that any shard may get it next, unless this one keeps its
    /// listening socket.
    fn release_assignment(&self, setup: &ResourceSetup) {
        if !self.nbd.keeps_socket(&setup.nbd_socket) {
            self.io.group().release_shard(setup.resource);
        }
    }
}
