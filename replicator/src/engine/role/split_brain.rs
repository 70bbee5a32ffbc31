//! Notices that a resource has two histories although nobody used force, so that an operator can choose one.
//!
//! That takes votes that should not exist: those of an arbitrator that was put back to a backup while no node could
//! repeat what it had forgotten, or that runs twice (docs/dev/design.md#lost-and-restored-voters). Each node has then
//! served without the other, and has acknowledged writes that the other one lacks. But both replicas still have the
//! same lineage, so the next resync would overwrite one of them. That one takes a lineage of its own instead, as if
//! others had written to it, and the handshake refuses it (promise 9).
//!
//! After a view that counts on its Primary's replica alone, no view does without that replica until the Primary has
//! added its peer. The superblock names such a view, and forgets it before an Add can be proposed (`add.rs`).
//!
//! Invariant: views that were decided as they should be never look like two histories, whatever a crash interrupts. Not
//! noticed: an Add had begun and failed while this node served alone, and this process has started since; or it has
//! started with one copy of the superblock damaged, or with a new voter store.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. An *Add*
//! is the view change that lists a replica as in sync. A *lineage* is a data generation: an id that changes when the
//! data get a history of their own, as with a forced promotion.
//!
//! The *arbitrator* is the third voter, which has no replica. A view's *era* changes when a node decides alone, by
//! force.
//!
//! The *voter store* is this node's quorum state, a file on the host's root disk.
//!
//! A *hello* is the peer's handshake message; its `active` is the view in which it is Primary. The *controller*
//! negotiates views.

use super::authority::Authority;
use crate::engine::EngineConfig;
use crate::engine::disk::LocalDisk;
use crate::meta::ReplicaState;
use crate::protocol::Hello;
use crate::types::{View, ViewNumber};

/// Whether the decided `view` proves a split brain: it has this replica's lineage and leaves it out, although the
/// superblock says that this replica was the only one in sync, and that no Add has begun since.
pub(super) fn superblock_shows_split_brain(
    config: &EngineConfig,
    disk: &LocalDisk,
    view: &View,
) -> bool {
    let lineage = disk.superblock().and_then(|it| it.data_generation);
    lineage == Some(view.data_generation)
        && !view.in_sync.contains(config.node)
        && was_only_copy_by(disk, view.number)
}

/// Whether this replica records a view that a node decided alone, by force, and this node now follows others that
/// went on without it. Their views have lower numbers.
pub(crate) fn follows_others(authority: &Authority, disk: &LocalDisk) -> bool {
    let recorded = disk.superblock().map(|it| it.last_view);
    let known = authority.view().map(|view| view.number);
    known
        .zip(recorded)
        .is_some_and(|(known, recorded)| known.era() < recorded.era())
}

/// Whether `peer` is Primary in a view of an earlier era than this replica records. Then a node decided alone, by
/// force, and what was written here since belongs to another history than that of the peer's guests.
pub(crate) fn was_forced_apart_from(disk: &LocalDisk, peer: &Hello) -> bool {
    let recorded = disk.superblock().map(|it| it.last_view);
    peer.active
        .zip(recorded)
        .is_some_and(|(active, recorded)| active.era() < recorded.era())
}

/// Whether the peer's hello proves a split brain. Either it is Primary in a view whose number this node knows with
/// another Primary, and with this replica in sync. Or its view leaves out this replica, which was the only one in sync.
///
/// The second case relies on the superblock, because after a start the hello arrives before the controller has named a
/// view.
pub(crate) fn hello_shows_split_brain(
    config: &EngineConfig,
    authority: &Authority,
    disk: &LocalDisk,
    peer: &Hello,
) -> bool {
    let node = config.node;
    let differs = |view: &View| {
        peer.active == Some(view.number) && view.primary != peer.node && view.in_sync.contains(node)
    };
    let cannot_follow = peer.active.is_some_and(|it| was_only_copy_by(disk, it));
    let leaves_out = peer.replica.is_some() && !peer.in_sync.contains(node);
    let is_secondary_with_disk = disk.is_attached() && !authority.is_active();
    is_secondary_with_disk
        && (authority.view().is_some_and(differs) || (cannot_follow && leaves_out))
}

/// The newest view that this side knows, from its controller or its superblock. After a start it may not have
/// heard again of the view that it served in. What it decided alone must not outrank others that it follows: then
/// they would refuse it for ever, and no operator could choose one of the two histories.
pub(crate) fn known_view(authority: &Authority, disk: &LocalDisk) -> ViewNumber {
    let from_controller = authority.view_number();
    let recorded = disk
        .superblock()
        .map_or(ViewNumber::NONE, |it| it.last_view);
    match follows_others(authority, disk) {
        true => from_controller,
        false => from_controller.max(recorded),
    }
}

/// Whether this replica was the only one in sync in view `number` or an earlier one, and no Add has begun since.
/// Metadata that may have been restored from a backup could have missed an Add, so they are not believed: they are
/// flagged as doubted, or have no bitmap base.
fn was_only_copy_by(disk: &LocalDisk, number: ViewNumber) -> bool {
    disk.replica().is_some_and(|replica| {
        let superblock = replica.superblock.current();
        let is_trusted = !replica.doubted && superblock.bitmap_base.is_some();
        let is_in_sync = matches!(superblock.state, ReplicaState::InSync { .. });
        let alone = superblock.only_copy_in;
        is_trusted && is_in_sync && alone.is_some_and(|alone| alone <= number)
    })
}
