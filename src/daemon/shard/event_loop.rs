//! Carries out the actions of engines, and brings them the results.

use replicator::engine::{Action, Event, Input};
use replicator::io::{Completion, DiskQueue};
use replicator::types::slab::Key;
use replicator::types::{BLOCK_LEN, BlockCount, DiskError};

use super::Shard;
use super::api::{AttachFailure, ShardEvent};
use super::client::Client;
use super::exports::still_has;
use super::token::Place;

impl Shard {
    pub(super) fn act(&mut self, key: Key, action: Action) {
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        match action {
            Action::Disk { op, command } => match resource.disk_in_use() {
                Some(queue) => queue.begin(self.backend.as_mut(), op, command),
                None => {
                    let result = Err(DiskError::Gone);
                    self.inputs.push_back((key, Input::DiskDone { op, result }));
                }
            },
            Action::Meta { op, request } => match resource.meta_in_use() {
                Some(queue) => queue.begin(self.backend.as_mut(), op, request),
                None => {
                    let result = Err(DiskError::Gone);
                    self.inputs.push_back((key, Input::MetaDone { op, result }));
                }
            },
            Action::Mark { op, mark } => {
                resource.last_record.note(mark);
                let resource = resource.setup.resource;
                self.sink.tell(ShardEvent::Mark { resource, op, mark });
            }
            Action::Send { session, message } => self.send_message(key, session, &message),
            Action::CloseLink { session, reason } => self.close_session(key, session, reason),
            Action::Complete { request, result } => self.complete_request(request, result),
            Action::DropClients => self.drop_clients(key),
            Action::Event(event) => self.on_event(key, event),
        }
    }

    fn on_event(&mut self, key: Key, event: Event) {
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        resource.note_change();
        match &event {
            Event::Attached(Ok(_)) => {
                resource.attach_error = None;
                resource.failed_place = None;
                resource.disk_failure = None;
            }
            Event::Attached(Err(error)) => {
                resource.attach_error = Some(AttachFailure::Engine(error.clone()));
                resource.let_go();
            }
            // When the metadata area failed, no volume's disk is blamed.
            Event::DiskFailed(error) => {
                resource.disk_failure = Some(*error);
                resource.failed_place = match error {
                    DiskError::Timeout => resource.disk.as_ref().and_then(DiskQueue::slowest),
                    _ => resource.blamed,
                };
            }
            Event::OtherDevice(other) => {
                let (name, disk) = (&resource.setup.name, other.place);
                let (before, now) = (&other.expected, &other.found);
                tracing::warn!(
                    resource = %name, disk, %before, %now,
                    "the disk is not the one that its metadata belongs to, so all of it is compared with the peer's"
                );
            }
            Event::DeviceReverted => {
                let name = &resource.setup.name;
                tracing::warn!(
                    resource = %name,
                    "LVM is restoring the volume from a snapshot, so the replica is invalid until it is copied from \
                     the peer"
                );
            }
            Event::PutBack => {
                let name = &resource.setup.name;
                tracing::warn!(
                    resource = %name,
                    "its metadata is older than the one last used here, so it was restored from a backup or a \
                     snapshot, and all of it is compared with the peer's"
                );
            }
            Event::Detached => resource.let_go(),
            Event::BlockRepaired(block) => {
                let (name, byte) = (&resource.setup.name, block.0 * BLOCK_LEN);
                tracing::warn!(resource = %name, byte, "a block that could not be read is written again");
            }
            Event::BlockCorrupt(block) => {
                let (name, byte) = (&resource.setup.name, block.0 * BLOCK_LEN);
                tracing::warn!(resource = %name, byte, "the disk returned other data than were written");
            }
            Event::NoRoomForOptions { needs } => {
                let (name, needs) = (&resource.setup.name, needs.0);
                tracing::warn!(resource = %name, needs, "its metadata is too small for the configured options");
            }
            Event::BlockUnreadable(block) => {
                let (name, byte) = (&resource.setup.name, block.0 * BLOCK_LEN);
                tracing::warn!(
                    resource = %name, byte,
                    "a block of the only up-to-date copy cannot be read: no resync can end until the guest writes it \
                     again"
                );
            }
            _ => {}
        }
        let resource = resource.setup.resource;
        if event == Event::VolumeClosed {
            self.drop_clients_of_closed(key);
        }
        self.put_up_offer(key);
        self.sink.tell(ShardEvent::Engine { resource, event });
    }

    /// Whether a client has the volume that begins at block `start`. One whose session is over has not.
    pub(super) fn has_client_from(&self, key: Key, start: BlockCount) -> bool {
        let Some(row) = self.resources.get(key).map(|it| &it.setup.row) else {
            return false;
        };
        let has_it = |it: &Client| {
            let place = it.identity.place;
            let is_there = it.resource == Some(key) && it.lingering.is_none();
            is_there && place < row.count() && row.start(place).0 == start.0
        };
        self.clients.iter().any(|(_, client)| has_it(client))
    }

    /// Disconnects the clients of a volume that is leaving. They came in the very turn in which it was closed, and must
    /// not be there when another volume gets its blocks.
    fn drop_clients_of_closed(&mut self, key: Key) {
        let Some(resource) = self.resources.get(key) else {
            return;
        };
        let is_closed =
            |it: &Client| it.resource == Some(key) && !still_has(resource, it.identity.place, 1);
        for client in self.clients.keys_where(is_closed) {
            self.drop_client(client);
        }
    }

    /// The resource at `place`; `None` if the completion belongs to an earlier one there.
    fn resource_in(&self, place: Place) -> Option<Key> {
        let key = self
            .resources
            .key_at(place.index)
            .filter(|key| Place::of(*key) == place);
        if key.is_none() {
            tracing::error!("a disk operation ended after its resource was taken down");
        }
        key
    }

    pub(super) fn on_disk(&mut self, place: Place, completion: Completion) {
        let Some(key) = self.resource_in(place) else {
            return;
        };
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        let Some(queue) = &mut resource.disk else {
            return;
        };
        if let Some((op, result)) = queue.on_completion(self.backend.as_mut(), completion) {
            if let (Err(_), Some(failed)) = (&result, queue.failed()) {
                resource.errors.push((op, failed));
            }
            self.inputs.push_back((key, Input::DiskDone { op, result }));
        }
        let refuses = queue.take_refusal();
        resource.close_when_idle();
        if refuses {
            self.tell_unmapping(key);
        }
        self.end_removal(key);
    }

    pub(super) fn on_meta(&mut self, place: Place, completion: Completion) {
        let Some(key) = self.resource_in(place) else {
            return;
        };
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        let Some(queue) = &mut resource.meta else {
            return;
        };
        for (op, result) in queue.on_completion(self.backend.as_mut(), completion) {
            self.inputs.push_back((key, Input::MetaDone { op, result }));
        }
        resource.close_when_idle();
        self.end_removal(key);
    }
}
