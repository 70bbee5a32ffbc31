//! A disk without an identity, which only its samples tell from a blank one.

use super::*;
use crate::meta::evidence::Evidence;
use crate::meta::samples::{SAMPLES_OFFSETS, Slot, decode};

#[test]
fn the_first_data_are_flushed_only_once_both_hosts_would_refuse_a_blank_disk() {
    for is_write_through in [false, true] {
        let mut pair = Pair::in_sync();
        let mut replicas = Vec::new();
        for node in [A, B] {
            pair.crash(node);
            let evidence = Evidence::new(pair.recovered(node).superblock.current(), |_| None);
            replicas.push((node, evidence.replica));
            pair.state(node).devices.clear();
            pair.state(node).engine.set_evidence(evidence);
            pair.restart(node);
            pair.state(node).engine.set_write_through(is_write_through);
        }
        pair.take_over(A);
        pair.assert_peer_rejoins(A);
        // Later rounds exceed the rate at which samples are usually recorded.
        for byte in 1..8 {
            pair.written(A, 1, byte);
            let flush = pair.flush(A);
            while pair.answer(flush).is_none() {
                assert!(pair.step_any(|count| count - 1));
            }
            for &(node, replica) in &replicas {
                let copies = SAMPLES_OFFSETS.map(|at| Some(*pair.state(node).meta.page(at)));
                let slots = decode(&copies, replica);
                assert!(
                    slots[0].as_ref().is_some_and(Slot::has_data),
                    "{node:?} {byte}"
                );
            }
            pair.written(A, 1, 0);
            pair.flushed(A);
        }
    }
}
