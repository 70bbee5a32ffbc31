//! Notices that a resource has two histories although nobody used force, so that an operator can choose one.
//!
//! That takes votes that should not exist: those of an arbitrator that was put back to a backup while no node could
//! repeat what it had forgotten, or that runs twice (docs/design.md#lost-and-restored-voters). Each node has then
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

use crate::engine::disk::ops::MetaThen;
use crate::engine::{CloseReason, Engine, Outbox};
use crate::meta::{ReplicaState, Superblock};
use crate::protocol::Hello;
use crate::types::{View, ViewNumber};

impl Engine {
    /// Whether `view`, which was decided, cannot have come about as it should, because of what this replica records.
    pub(super) fn record_rules_out(&self, view: &View) -> bool {
        let replica = self.disk.replica();
        let lineage = replica.and_then(|it| it.superblock.current().data_generation);
        lineage == Some(view.data_generation)
            && !view.in_sync.contains(self.config.node)
            && self.was_only_copy_by(view.number)
    }

    /// Whether this replica was the only one that counted in the view `number` or an earlier one, and no Add has begun
    /// since. Metadata that were restored may not know of one: they are doubted, or have no base.
    fn was_only_copy_by(&self, number: ViewNumber) -> bool {
        self.disk.replica().is_some_and(|replica| {
            let superblock = replica.superblock.current();
            let is_trusted = !replica.doubted && superblock.bitmap_base.is_some();
            let is_in_sync = matches!(superblock.state, ReplicaState::InSync { .. });
            let alone = superblock.only_copy_in;
            is_trusted && is_in_sync && alone.is_some_and(|alone| alone <= number)
        })
    }

    /// Whether this replica records a view that a node decided alone, by force, and this node now follows others that
    /// went on without it. Their views have lower numbers.
    pub(crate) fn follows_others(&self) -> bool {
        let replica = self.disk.replica();
        let recorded = replica.map(|it| it.superblock.current().last_view);
        let known = self.authority.view().map(|view| view.number);
        known
            .zip(recorded)
            .is_some_and(|(known, recorded)| known.era() < recorded.era())
    }

    /// Whether `peer` is Primary in a view of an earlier era than this replica records. Then a node decided alone, by
    /// force, and what was written here since belongs to another history than that of the peer's guests.
    pub(crate) fn was_forced_apart_from(&self, peer: &Hello) -> bool {
        let replica = self.disk.replica();
        let recorded = replica.map(|it| it.superblock.current().last_view);
        peer.active
            .zip(recorded)
            .is_some_and(|(active, recorded)| active.era() < recorded.era())
    }

    /// Whether the peer serves in a view that this node knows differently, and in which this replica counts, or in a
    /// later one that cannot follow. Views that were decided as they should be never share a number.
    ///
    /// After a start the peer's hello comes before this node's controller has named a view. Then the replica's own
    /// record has to show it.
    pub(crate) fn serves_in_other_view(&self, peer: &Hello) -> bool {
        let node = self.config.node;
        let differs = |view: &View| {
            peer.active == Some(view.number)
                && view.primary != peer.node
                && view.in_sync.contains(node)
        };
        let cannot_follow = peer.active.is_some_and(|it| self.was_only_copy_by(it));
        let leaves_out = peer.replica.is_some() && !peer.in_sync.contains(node);
        let takes_part = self.disk.is_attached() && !self.authority.is_active();
        takes_part && (self.authority.view().is_some_and(differs) || (cannot_follow && leaves_out))
    }

    /// Records a lineage that no other replica has: neither is copied over the other before an operator has decided.
    /// Also while the disk is detached or after it has failed: the record that it is outdated follows, and would hide
    /// this from the next attach.
    pub(crate) fn take_own_lineage(&mut self, out: &mut Outbox) {
        let replica = self.disk.replica();
        let has_data = replica.is_some_and(|it| it.superblock.current().data_generation.is_some());
        if has_data {
            self.end_session(CloseReason::DiskChanged, out);
            self.disk.record(
                self.now,
                Superblock::take_own_lineage,
                MetaThen::Nothing,
                out,
            );
        }
    }
}
