//! Checks the shortcut in `pump.rs`: whenever the engine skips `pump`, `pump` would have done nothing.
//!
//! This runs after inputs of all engine tests, so in every state that one of them reaches.

use core::cell::Cell;
use core::num::NonZeroU64;

use super::*;

/// Every thirteenth skipped call is checked with a copy of the engine, because that takes long. A prime number,
/// so that all kinds of inputs are covered.
const ASKED: u64 = 13;
/// How often the copy is also compared in full.
const COMPARED: u64 = 64 * ASKED;

std::thread_local! {
    /// Number of inputs after which `pump` was skipped.
    static CALMS: Cell<u64> = const { Cell::new(0) };
}

impl Engine {
    pub(in crate::engine) fn assert_calm(&self) {
        let nr = CALMS.replace(CALMS.get() + 1);
        if !nr.is_multiple_of(ASKED) {
            return;
        }
        let mut asked = self.clone();
        let mut out = Outbox::new();
        asked.pump(&mut out);
        assert!(out.is_empty(), "not calm at {:?}: {out:?}", self.now);
        if nr.is_multiple_of(COMPARED) {
            assert_eq!(format!("{self:?}"), format!("{asked:?}"), "not calm");
        }
    }
}

#[test]
fn a_stream_of_writes_is_calm() {
    let mut pair = Pair::in_sync();
    pair.written(A, 5, 1);
    let before = CALMS.get();
    for nr in 0..20 {
        pair.written(A, nr, 2);
    }
    // A write is five inputs.
    let calms = CALMS.get() - before;
    assert!(calms >= 50, "after {calms} inputs of a hundred");
}

#[test]
fn a_stream_of_writes_is_calm_during_a_resync() {
    let mut pair = Pair::solo();
    for nr in 0..40 {
        pair.written(A, nr, 1);
    }
    // One block a second: the resync waits for its pace, and guests come first.
    let rate = ResyncRate::BytesPerSecond(NonZeroU64::new(4096).unwrap());
    pair.admin(A, AdminRequest::Resync(ResyncOrder::Rate(rate)));
    pair.connect();
    pair.written(A, 5, 2);
    let before = CALMS.get();
    for nr in 0..20 {
        pair.written(A, nr, 3);
    }
    let state = pair.snapshot(B).replication;
    assert_eq!(state, ReplicationState::SyncTarget);
    // Three of the five inputs of a write are the Primary's: more than 60 means that both nodes are calm.
    let calms = CALMS.get() - before;
    assert!(calms > 60, "after {calms} inputs of a hundred");
}

/// Story: a Primary is superseded while its disk flushes for a guest. It is a Secondary for weeks then.
#[test]
fn a_secondary_is_calm_although_it_stepped_down_during_a_flush() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.hold_disk(A, true);
    pair.flush(A);
    pair.run();
    assert_eq!(pair.flushes_under_way(A), 1);
    pair.step_down(A);
    pair.release_disk(A);
    assert!(!pair.state(A).engine.rounds.is_awaited());
}
