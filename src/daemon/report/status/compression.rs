//! The section of `status` about compression: whether each resource's replication link compresses, and how many bytes
//! that has saved.
//!
//! The data path publishes both in the resource's `tally`, its counters on the board (the daemon's shared state).

use replicator::types::{Compression, CompressionState, ResourceId, Savings};
use twinblk_api::{CompressionStatus, Status};

use crate::state::board::BoardState;

/// The compression status of each resource in `status`. A resource is left out if compression is `configured` off and
/// has saved nothing.
pub(crate) fn compression(
    board: &BoardState,
    configured: Compression,
    status: &Status,
) -> Vec<CompressionStatus> {
    let of_resource = |name: &String| {
        let known = board.resources.get(&ResourceId::of_name(name))?;
        let tally = &known.tally;
        // `path` is the network path that the replication link uses, if it is connected.
        let is_connected = known
            .shard
            .as_ref()
            .is_some_and(|shard| shard.path.is_some());
        let state = match configured {
            Compression::Off if tally.saved == Savings::default() => return None,
            Compression::Off => CompressionState::Off,
            _ if is_connected => tally.compression,
            _ => CompressionState::Disconnected,
        };
        Some(CompressionStatus::new(name.clone(), state, tally.saved))
    };
    let names = status.resources.iter().map(|resource| &resource.name);
    names.filter_map(of_resource).collect()
}
