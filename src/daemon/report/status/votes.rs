//! Finds the voters (the two hosts and the arbitrator) that have lost their vote on a resource.
//!
//! A voter keeps its promises in a file, its *store*. The *view*, the resource's agreed state, records the identity of
//! each voter's store. A voter that answers with another store (`forgot`) may have forgotten promises, so its vote does
//! not count until it is readmitted.

use replicator::types::{NodeId, View, VoterSet};

use twinblk_host::config::Config;

/// The names of the voters that answer with another store than the view records.
pub(super) fn nodes_without_vote(config: &Config, forgot: &[bool; 3]) -> Vec<String> {
    let all = NodeId::ALL.into_iter().filter(|node| forgot[node.index()]);
    all.map(|node| config.node_name(node).to_owned()).collect()
}

/// Whether a voter has lost its vote and those left are no majority: two must agree on who votes.
pub(super) fn too_few_votes(view: Option<&View>, forgot: &[bool; 3]) -> bool {
    let Some(view) = view.filter(|_| forgot.contains(&true)) else {
        return false;
    };
    let left = view.voters.0.iter().zip(forgot);
    let left = left.filter(|(recorded, forgot)| recorded.is_some() && !**forgot);
    left.count() < VoterSet::MAJORITY
}
