//! Merges the peer's records into this node's.
//!
//! A record belongs to the node that runs it; the other one may only close it once it is interrupted. The incomplete
//! volumes are the exception: they describe a replica, so they follow the data from the Primary to the Secondary.

use std::collections::BTreeSet;

use replicator::admin::{Operation, OperationKind, OperationState};

use super::exclusion::is_midway;
use super::lifecycle::HISTORY_MAX;

/// Whose incomplete volumes describe this node's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authority {
    /// No data come from the peer.
    Own,
    /// The replica may hold data of either node.
    Both,
    /// The replica equals that of the peer, which is Primary.
    Peer,
}

/// What a node knows about the direction in which the data of a resource flow.
#[derive(Clone, Copy, Debug)]
pub struct Standing {
    pub(crate) is_primary: bool,
    /// The newest view has the peer neither as Primary nor in sync.
    pub(crate) is_peer_outdated: bool,
    /// The peer says that it is Primary, and that this node is in sync.
    pub(crate) follows_peer: bool,
}

impl Standing {
    pub fn authority(self) -> Authority {
        match (self.is_primary || self.is_peer_outdated, self.follows_peer) {
            (true, _) => Authority::Own,
            (false, true) => Authority::Peer,
            (false, false) => Authority::Both,
        }
    }
}

/// The records of `node` after it has read all those of its peer.
pub fn merge(
    node: &str,
    own: &[Operation],
    theirs: &[Operation],
    authority: impl Fn(&str) -> Authority,
) -> Vec<Operation> {
    let mut seen = BTreeSet::new();
    let all = own.iter().chain(theirs).filter(|it| seen.insert(&it.id));
    let merged = all.filter_map(|record| {
        let [here, there] = [own, theirs].map(|all| all.iter().find(|it| it.id == record.id));
        let counted = match authority(&record.resource) {
            Authority::Own => [here, None],
            Authority::Both => [here, there],
            Authority::Peer => [None, there],
        };
        let incomplete = volumes_of(counted.into_iter().flatten());
        let (original, copy, of_its_node) = match record.node == node {
            true => (here, there, own),
            false => (there, here, theirs),
        };
        let mut merged = match original {
            Some(original) => original.clone(),
            None if is_lost_halfway(record, of_its_node) => orphan(record),
            // Its node has pruned it, or was replaced.
            None if incomplete.is_empty() => return None,
            None => orphan(record),
        };
        if let Some(copy) = copy.filter(|it| merged.is_interrupted() && is_closed(it)) {
            merged.state = copy.state.clone();
        }
        merged.incomplete = incomplete.into_iter().collect();
        Some(merged)
    });
    merged.collect()
}

/// Whether `theirs` lock every volume of `resource` that `own` do.
pub fn covers(theirs: &[Operation], own: &[Operation], resource: &str) -> bool {
    let [theirs, own] =
        [theirs, own].map(|all| volumes_of(all.iter().filter(|it| it.resource == resource)));
    own.is_subset(&theirs)
}

fn volumes_of<'a>(records: impl Iterator<Item = &'a Operation>) -> BTreeSet<u16> {
    records.flat_map(|it| &it.incomplete).copied().collect()
}

fn is_closed(record: &Operation) -> bool {
    !record.is_running() && !record.is_interrupted()
}

/// Whether a record that its node lacks is half done. Only a full history is pruned, so with a shorter one that node was
/// replaced. A guest that was being protected or released has gone with its host.
fn is_lost_halfway(record: &Operation, of_its_node: &[Operation]) -> bool {
    let history = of_its_node.iter().filter(|it| it.node == record.node);
    history.count() < HISTORY_MAX
        && !matches!(record.kind, OperationKind::Protect | OperationKind::Release)
        && is_midway(record)
}

fn orphan(record: &Operation) -> Operation {
    let mut orphan = record.clone();
    orphan.undo.clear();
    if orphan.is_running() {
        orphan.state = OperationState::Interrupted;
    }
    orphan
}
