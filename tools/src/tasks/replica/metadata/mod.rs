//! Reads, erases and repairs the metadata of a replica, with or without a running daemon. The metadata record which
//! data the replica has, and which blocks may differ from its peer's.
//!
//! | file | job |
//! |---|---|
//! | `area.rs`, `report.rs` | read the metadata area, and describe it (`dump-md`) |
//! | `repair.rs`, `same_data.rs` | `repair-md` |
//! | `wipe.rs` | `wipe-md` |
//! | `undo.rs` | the records of `undo-resync` |
//!
//! This file has the helpers for other commands, such as `remove` and `replace-disk`.

pub(crate) mod area;
pub(crate) mod repair;
pub(crate) mod report;
pub(crate) mod same_data;
mod undo;
pub(crate) mod wipe;

use std::io;

use replicator::types::NodeId;
use twinblk_api::ErrorReport;
use twinblk_host::config::{Config, ResourceConfig};

use self::report::Wanted;
use crate::client::local::Replica;
use crate::tasks::replica::create_md::{failed, lock_area};

pub(crate) use self::area::read;
pub(crate) use self::undo::{Undo, has_restore_begun, has_restore_ended};
pub(crate) use self::wipe::is_erased_remnant;

/// Erases the metadata of a replica whose resource was removed, and returns a message about it. Does nothing if the
/// area is gone, or holds something else by now.
///
/// # Errors
/// If something uses the area, or it cannot be written.
pub(crate) fn erase_replica(
    config: &Config,
    resource: &ResourceConfig,
    node: NodeId,
) -> Result<Option<String>, ErrorReport> {
    let wanted = Wanted::of(config, resource, node);
    let path = &wanted.place.path;
    let failed = |error: io::Error| failed(path, &error);
    let Some(lock) = lock_area(&wanted.place, true)? else {
        return Ok(None);
    };
    let seen = area::inspect(&lock).map_err(failed)?;
    let leftovers = wipe::has_leftovers(&lock, &seen).map_err(failed)?;
    let shown = &wanted.place;
    match wipe::plan(&wanted, &seen, leftovers) {
        Ok(Some(plan)) => {
            wipe::erase(&lock, seen.area.0, &plan).map_err(failed)?;
            Ok(Some(format!("metadata erased from {shown}")))
        }
        Ok(None) => Ok(None),
        Err(report) => Ok(Some(format!("{shown} is left as it is: {}", report.why))),
    }
}

/// What a replica's own metadata say about its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataSummary {
    /// Id of the replica, which only new metadata change.
    pub(crate) id: String,
    /// Lineage of the data; `None` if it never held any, or gave them up.
    pub(crate) data_generation: Option<String>,
    /// Bytes that are marked dirty: the other replica may lack up to this much.
    pub(crate) marked_bytes: u64,
}

/// What the metadata of this node's replica say about its data; `None` if they cannot be read.
pub(crate) fn data_summary(
    config: &Config,
    resource: &ResourceConfig,
    node: NodeId,
) -> Option<DataSummary> {
    let wanted = Wanted::of(config, resource, node);
    let contents = area::inspect_at(&wanted.place).ok()?.contents?;
    let superblock = &contents.superblock;
    wanted.fits(superblock).then(|| DataSummary {
        id: report::id_text(superblock.replica.0),
        data_generation: superblock.data_generation.map(|id| report::id_text(id.0)),
        marked_bytes: contents.bitmap.marked.bytes().0,
    })
}

/// The description of a replica that the user has selected.
pub(crate) fn wanted(config: &Config, replica: &Replica<'_>, node: NodeId) -> Wanted {
    Wanted {
        further: replica.further,
        volume: replica.first.id,
        ..Wanted::of(config, replica.resource, node)
    }
}
