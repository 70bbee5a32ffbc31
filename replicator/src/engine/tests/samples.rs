//! The samples, which tell a disk from another one with the same identity, or with none.

use super::*;
use crate::meta::ReplicaState;
use crate::meta::evidence::{Candidate, DiskTrust, Evidence};
use crate::meta::page::PageBytes;
use crate::meta::samples::{SAMPLES_OFFSETS, Slot, decode};
use crate::meta::superblock::Sampling;
use crate::types::{BlockCount, BlockIndex, DeviceIdentity, VolumeId, VolumeRow};

/// The disk of B, with its identity.
struct Offered<'p>(&'p Pair, DeviceIdentity);

impl Candidate for Offered<'_> {
    fn identity(&self) -> DeviceIdentity {
        self.1.clone()
    }

    fn path(&self) -> &[u8] {
        b"/dev/vdb"
    }

    fn read(&self, block: BlockIndex) -> Option<PageBytes> {
        self.0.disk(B, block.0).try_into().ok()
    }

    fn is_blank(&self, blocks: BlockCount) -> Option<bool> {
        Some((0..blocks.0).all(|nr| self.0.disk(B, nr) == block(0)))
    }
}

/// Restarts B after a crash, as the daemon does: its disk is examined first.
fn examine_and_restart(pair: &mut Pair) -> DiskTrust {
    let superblock = pair.recovered(B).superblock.current().clone();
    let identity = pair.state(B).devices.first().cloned().unwrap_or_default();
    let meta = &pair.state(B).meta;
    let mut evidence = Evidence::new(&superblock, |at| Some(*meta.page(at)));
    let row = VolumeRow::only(VolumeId(0));
    let verdict = evidence.examine(&superblock, &row, 0, &Offered(pair, identity));
    pair.state(B).engine.set_evidence(evidence);
    pair.restart(B);
    verdict
}

#[test]
fn after_any_crash_a_new_disk_is_doubted_exactly_until_a_full_resync_has_taken_it() {
    for (old, new) in [("1", "2"), ("1", "1"), ("", "2")] {
        let devices = |id: &str| match id {
            "" => Vec::new(),
            id => vec![DeviceIdentity::new("LV", id)],
        };
        let mut outcomes = Vec::new();
        for steps in 0..40 {
            let mut pair = Pair::new();
            pair.crash(B);
            pair.replace_disk(B, true);
            pair.state(B).devices = devices(old);
            examine_and_restart(&mut pair);
            pair.found(A);
            pair.connect();
            pair.add_peer(A);
            for nr in 0..8 {
                pair.written(A, nr, 3);
            }
            pair.flushed(A);
            pair.go_solo(A);
            pair.crash(B);
            pair.state(B).disk = super::disk::Disk::default();
            pair.state(B).devices = devices(new);
            assert_eq!(examine_and_restart(&mut pair), DiskTrust::Foreign);

            pair.start_link();
            pair.step(steps);
            pair.lose_power(B);
            let left = pair.recovered(B).superblock.current().clone();
            let is_taken = left.state == ReplicaState::SyncTarget;
            examine_and_restart(&mut pair);
            let is_doubted = pair.facts(B).unwrap().other_device;
            assert_eq!(is_doubted, !is_taken, "{old:?} {new:?} {steps}");
            outcomes.push((is_taken, left.sampling()));
            pair.assert_peer_rejoins(A);
        }
        outcomes.dedup();
        let expected = [
            (false, Sampling::Kept),
            (true, Sampling::Pending),
            (true, Sampling::Kept),
        ];
        assert_eq!(outcomes, expected, "{old:?} {new:?}");
    }
}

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
