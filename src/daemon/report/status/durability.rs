//! The section of `status` that says how each attached disk makes a write durable.
//!
//! FUA (force unit access) makes a single write durable, while a flush empties the disk's whole cache. The data path
//! uses FUA where it can, and otherwise publishes a `FlushReason` on the board, the daemon's shared state. An entry
//! without a reason means FUA.

use replicator::io::fua::FlushReason;
use replicator::types::ResourceId;
use twinblk_api::{DurabilityStatus, Status};

use crate::state::board::BoardState;

/// One entry for each attached disk of the resources in `status`. `is_enabled` is the setting `[disk] fua`. It is
/// applied here because the published reasons do not reflect it: the data path reads it only when it makes a durable
/// write.
pub(crate) fn durability(
    board: &BoardState,
    is_enabled: bool,
    status: &Status,
) -> Vec<DurabilityStatus> {
    let mut all = Vec::new();
    for resource in &status.resources {
        let known = board.known(ResourceId::of_name(&resource.name));
        if !known.is_attached() {
            continue;
        }
        for (volume, found) in &known.tally.flush_reasons {
            let reason = match is_enabled {
                true => found.as_ref().map(FlushReason::to_string),
                false => Some(FlushReason::Disabled.to_string()),
            };
            // `None` stands for the metadata disk.
            let volume = volume.map(|id| u32::from(id.0));
            all.push(DurabilityStatus::new(resource.name.clone(), volume, reason));
        }
    }
    all
}
