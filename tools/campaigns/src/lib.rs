//! Long runs of real clusters, each started by a verb of `cargo xtask`.
//!
//! | module | faults | question |
//! |---|---|---|
//! | [`chaos`] | random | is anything lost? |
//! | [`scenarios`] | those of a numbered row of the failure model | does it end as the model says? |
//! | [`trials`] | a kill, again and again | how long does a failover take? |

// SPDX-License-Identifier: MIT OR Apache-2.0

pub mod chaos;
mod checker;
mod outcome;
mod post_mortem;
pub mod scenarios;
#[cfg(test)]
mod testing;
pub mod trials;
mod witness;

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use replicator::types::{NodeId, ResourceId};
use testkit::cluster::{Cluster, NAMES, NODES, RESOURCE, Topology, own_dir};
use testkit::error::{Result, TestError};
use testkit::{network, parallel, wait};
use twinblk_api::exit;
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

/// The directory of the programs, for a command that may be in `examples` below it.
fn programs_dir() -> Result<PathBuf> {
    let own = own_dir()?;
    Ok(match own.parent() {
        Some(above) if own.ends_with("examples") => above.to_owned(),
        _ => own,
    })
}

/// A host for each node, or else loopback. Prints why in that case.
fn best_topology() -> Topology {
    let Some(why) = network::obstacle() else {
        return Topology::Hosts;
    };
    say(&format!("on loopback, since a host for each node {why}"));
    Topology::Loopback
}

/// Prints a line of progress; a closed pipe stops nothing.
fn say(words: &str) {
    drop(writeln!(io::stdout().lock(), "{words}"));
}

/// Runs a campaign that returns whether it has passed, and returns the exit code. Ctrl-C ends its waits.
fn exit_code(name: &str, campaign: impl FnOnce() -> Result<bool>) -> u8 {
    match wait::catch_signals().and_then(|()| campaign()) {
        Ok(true) => exit::OK,
        Ok(false) => exit::FAILED,
        Err(TestError::Interrupted) => exit::INTERRUPTED,
        Err(error) => {
            say(&format!("{name}: {error}"));
            exit::FAILED
        }
    }
}

/// Does `work` for each item in `jobs` threads, and returns the results in any order. None begins after an error.
fn in_parallel<T, R: Send>(
    jobs: u8,
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let (has_failed, mut results) = (AtomicBool::new(false), Vec::new());
    let items = items.take_while(|_| !has_failed.load(Ordering::Relaxed));
    let work = |item| work(item).inspect_err(|_| has_failed.store(true, Ordering::Relaxed));
    parallel::for_each(jobs.into(), items, work, |result| results.push(result));
    results.into_iter().collect()
}
