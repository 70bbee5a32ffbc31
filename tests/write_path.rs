//! Counts the allocations of a replicated write: a count means the same on any machine.
//!
//! Only allocations of the engines themselves are counted. Anything that creeps onto the path shows here, such as a snapshot for each
//! input or a list for each turn.

#![allow(clippy::unwrap_used, reason = "a test")]

use replicator::types::ReplicationProtocol;
use test_common::{allocations, engine_pair::Pair};

#[global_allocator]
static ALLOCATOR: allocations::Counting = allocations::Counting;

const MEASURED: u32 = 4_000;

/// Allocations of both engines for each write, once nothing grows any more.
fn cost(protocol: Option<ReplicationProtocol>, depth: u64) -> f64 {
    let mut pair = Pair::warmed_up(protocol, depth, allocations::count);
    let counted = pair.write(MEASURED.into(), depth);
    f64::from(u32::try_from(counted).unwrap()) / f64::from(MEASURED)
}

/// The tolerance is for work that is done once in many writes: a flush round retires 4,096 of them.
#[test]
fn a_write_in_steady_state_allocates_next_to_nothing() {
    for depth in [1, 32] {
        let alone = cost(None, depth);
        assert!(alone <= 0.05, "one replica, depth {depth}: {alone} a write");
        for protocol in [
            ReplicationProtocol::A,
            ReplicationProtocol::B,
            ReplicationProtocol::C,
        ] {
            let both = cost(Some(protocol), depth);
            assert!(both <= 0.1, "{protocol:?}, depth {depth}: {both} a write");
        }
    }
}
