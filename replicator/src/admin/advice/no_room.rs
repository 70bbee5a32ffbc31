//! What to do about a guest for which a host has no memory left.

use super::super::status::GuestStatus;
use super::super::text::{quoted, size};

impl GuestStatus {
    /// How to make room for the guest on `node`, whose status this is. `None` if it fits there.
    #[must_use]
    pub fn step_to_room(&self, node: &str) -> Option<String> {
        let (lacks, domain) = (size(self.lacks_memory_bytes?), &self.domain);
        Some(format!(
            "free {lacks} on {node}: shut another guest down or move it, or give {domain} less memory; or raise \
             the limit: twinadm set node.{node}.guest-memory SIZE"
        ))
    }
}

/// The next step for a guest that is `blocked` on `node`. `None` if it fits there.
pub(super) fn step(node: &str, guest: &GuestStatus) -> Option<String> {
    let step = guest.step_to_room(node)?;
    let word = quoted(&guest.domain);
    Some(format!(
        "{step}; to start it all the same: virsh start {word}"
    ))
}
