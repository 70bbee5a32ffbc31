//! Merges the peer's records of *operations* (administrative tasks such as a resize or a restore) into this node's, so
//! that both know of unfinished work.
//!
//! For example, a restore on host A is killed, and leaves a volume half written, or *incomplete*. The half-written data
//! are replicated to B, so B must keep the record even if A is replaced. Otherwise B would serve that volume as if it
//! were intact.
//!
//! A record belongs to the node that runs the operation; the other node may only close it once it is *interrupted*. The
//! list of incomplete volumes is the exception. It describes the data of a replica, so it follows the data from the
//! Primary to the Secondary ([`Authority`]).

use std::collections::BTreeSet;

use twinblk_api::{TaskKind, TaskRecord, TaskState};

use super::exclusion::is_midway;
use super::lifecycle::{HISTORY_MAX, finish};

/// Whose lists of incomplete volumes describe this node's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authority {
    /// Only this node's: it receives no data from the peer.
    Own,
    /// Those of both nodes: the replica may hold data of either.
    Both,
    /// Only the peer's: it is Primary, and this replica is in sync with it.
    Peer,
}

/// What a node knows about the direction in which the data of a resource flow.
#[derive(Clone, Copy, Debug)]
pub struct Standing {
    /// This node is Primary.
    pub is_primary: bool,
    /// According to the voters' newest decision, the peer is neither Primary nor in sync.
    pub is_peer_outdated: bool,
    /// The peer says that it is Primary, and that this node is in sync.
    pub follows_peer: bool,
}

impl Standing {
    /// Whose lists of incomplete volumes count for the resource.
    pub fn authority(self) -> Authority {
        match (self.is_primary || self.is_peer_outdated, self.follows_peer) {
            (true, _) => Authority::Own,
            (false, true) => Authority::Peer,
            (false, false) => Authority::Both,
        }
    }
}

/// The records of `node` after merging all records of its peer, `theirs`, into its `own`. `authority` is called with
/// the name of a resource.
pub fn merge(
    node: &str,
    own: &[TaskRecord],
    theirs: &[TaskRecord],
    authority: impl Fn(&str) -> Authority,
) -> Vec<TaskRecord> {
    let mut seen = BTreeSet::new();
    let all = own
        .iter()
        .chain(theirs)
        .filter(|record| seen.insert(&record.id));
    let merged = all.filter_map(|record| {
        let [here, there] = [own, theirs].map(|all| all.iter().find(|other| other.id == record.id));
        let counted = match authority(&record.resource) {
            Authority::Own => [here, None],
            Authority::Both => [here, there],
            Authority::Peer => [None, there],
        };
        let incomplete = volumes_of(counted.into_iter().flatten());
        // `original` is the version of the node that ran the operation, and `copy` that of the other node.
        let (original, copy, owner_records) = match record.node == node {
            true => (here, there, own),
            false => (there, here, theirs),
        };
        let mut merged = match original {
            Some(original) => original.clone(),
            None if is_lost_halfway(record, owner_records) => orphan(record),
            // The owner has pruned the record, or was replaced. It is kept only while it lists incomplete volumes.
            None if incomplete.is_empty() => return None,
            None => orphan(record),
        };
        // The other node has closed an interrupted operation, for example by resuming it. Adopt that state.
        if let Some(copy) = copy.filter(|copy| merged.is_interrupted() && is_closed(copy)) {
            match &copy.state {
                TaskState::Done if !merged.needs_recovery() => {
                    finish(&mut merged, copy.ended_unix_millis)
                }
                state => merged.state = state.clone(),
            }
        }
        merged.incomplete = incomplete.into_iter().collect();
        Some(merged)
    });
    merged.collect()
}

/// Whether every volume of `resource` that is incomplete in `own` is also incomplete in `theirs`.
pub fn covers(theirs: &[TaskRecord], own: &[TaskRecord], resource: &str) -> bool {
    let [theirs, own] = [theirs, own]
        .map(|all| volumes_of(all.iter().filter(|record| record.resource == resource)));
    own.is_subset(&theirs)
}

fn volumes_of<'a>(records: impl Iterator<Item = &'a TaskRecord>) -> BTreeSet<u16> {
    records
        .flat_map(|record| &record.incomplete)
        .copied()
        .collect()
}

fn is_closed(record: &TaskRecord) -> bool {
    !record.is_running() && !record.is_interrupted()
}

/// Whether a record that its owner no longer has describes half-done changes, and must be kept. A node prunes records
/// only beyond [`HISTORY_MAX`], so an owner with fewer has lost its records by being replaced. `guest protect` and
/// `guest release` are exempt: the guest that they were changing has gone with its host.
fn is_lost_halfway(record: &TaskRecord, owner_records: &[TaskRecord]) -> bool {
    let history = owner_records
        .iter()
        .filter(|other| other.node == record.node);
    history.count() < HISTORY_MAX
        && !matches!(record.kind, TaskKind::Protect | TaskKind::Release)
        && is_midway(record)
}

/// The record as it is kept after its owner has lost it: no longer running, and without undo actions.
fn orphan(record: &TaskRecord) -> TaskRecord {
    let mut orphan = record.clone();
    orphan.undo.clear();
    if orphan.is_running() {
        orphan.state = TaskState::Interrupted;
    }
    orphan
}
