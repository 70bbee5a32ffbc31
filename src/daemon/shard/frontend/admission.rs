//! Reserves a resource for one process, so that what it has read is still true when it writes.
//!
//! Invariant: while a resource is reserved, no request of any other client is carried out. This includes clients that
//! were in their handshake at the time of the reservation.

use replicator::types::ResourceId;

use super::Shard;
use super::api::NbdClient;
use super::resource::Resource;

impl Resource {
    /// Why this client may not attach, in words for it; `None` if it may.
    pub(super) fn reserved_from(&self, client: &NbdClient) -> Option<String> {
        let pid = self.reserved.filter(|pid| client.pid != Some(*pid))?;
        let name = &self.setup.name;
        Some(format!("{name} is reserved for process {pid}: try again"))
    }
}

impl Shard {
    /// Reserves a resource for process `pid`. Returns `false` if a client is attached, or if it is reserved already.
    pub(super) fn reserve(&mut self, id: ResourceId, pid: i32) -> bool {
        let resource = self.by_id.get(&id).copied();
        let resource = resource.and_then(|key| self.resources.get_mut(key));
        let Some(resource) = resource.filter(|it| !it.removing) else {
            return false;
        };
        let is_free = resource.reserved.is_none() && resource.clients.attached().len() == 0;
        if is_free {
            resource.reserved = Some(pid);
        }
        is_free
    }

    pub(super) fn free(&mut self, id: ResourceId, pid: i32) {
        let resource = self.by_id.get(&id).copied();
        if let Some(resource) = resource.and_then(|key| self.resources.get_mut(key)) {
            resource.reserved.take_if(|reserved| *reserved == pid);
        }
    }
}
