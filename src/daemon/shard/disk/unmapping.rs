//! Tells engines whether unmapping frees anything on their devices. That may change while the daemon runs: a
//! logical volume frees nothing while it has a snapshot, nor after a move to disks that cannot. The engines on both
//! nodes then let trims do nothing, instead of writing zeroes.

use std::time::Duration;

use replicator::engine::{AdminRequest, Input};
use replicator::types::slab::Key;

use super::{Shard, Timer};

/// How often devices that free nothing are checked again.
const LOOK_EVERY: Duration = Duration::from_secs(60);

impl Shard {
    /// Tells the engine whether unmapping frees anything on the resource's devices.
    pub(super) fn tell_unmapping(&mut self, key: Key) {
        let Some(queue) = self.resources.get_mut(key).and_then(|it| it.disk.as_ref()) else {
            return;
        };
        if queue.may_unmap_later() {
            // Rounded up, so that all resources share one wake-up a minute.
            let next = self
                .now
                .plus(Duration::from_nanos(1))
                .rounded_up(LOOK_EVERY);
            self.timers.insert((next, Timer::Unmapping(key)));
        }
        let unmaps = AdminRequest::Unmaps(queue.unmaps());
        self.inputs.push_back((key, Input::Admin(unmaps)));
    }

    /// Checks again those devices of a resource that freed nothing.
    pub(super) fn look_at_unmapping(&mut self, key: Key) {
        let resource = self.resources.get_mut(key);
        if let Some(queue) = resource.and_then(|it| it.disk.as_mut()) {
            queue.look_at_unmapping();
            self.tell_unmapping(key);
        }
    }
}
