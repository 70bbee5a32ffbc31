//! Long runs of real clusters, each started by a verb of `cargo xtask`.
//!
//! | module | faults | question |
//! |---|---|---|
//! | [`chaos`] | random | is anything lost? |
//! | [`scenarios`] | those of a numbered row of the failure model | does it end as the model says? |
//! | [`trials`] | a kill, again and again | how long does a failover take? |

// SPDX-License-Identifier: MIT OR Apache-2.0

pub mod chaos;
pub mod scenarios;
#[cfg(test)]
mod testing;
pub mod trials;

use replicator::types::{NodeId, ResourceId};
use testkit::cluster::{Cluster, NAMES, NODES, RESOURCE};
use twinblk_host::voter_store::VoterStore;

/// Which data nodes have every acknowledged write, according to the newest view that any voter has recorded. A
/// Primary acknowledges nothing alone before that is recorded, so this is true also right after its death.
fn in_sync(cluster: &Cluster) -> [bool; 2] {
    let newest = (0..NODES)
        .filter_map(|node| {
            let (dir, whose) = (cluster.state_dir(node), (cluster.name(), NAMES[node]));
            let record = VoterStore::look(&dir, whose, ResourceId::of_name(RESOURCE));
            record.ok()??.newest().copied()
        })
        .max_by_key(|view| view.number);
    [NodeId::A, NodeId::B].map(|node| newest.is_none_or(|view| view.in_sync.contains(node)))
}
