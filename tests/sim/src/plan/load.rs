//! Runs under load: the same faults as in all others, but guests that keep deep queues full while they happen.
//!
//! Other plans have a few hundred requests, so that many faults can be tried in a second. Their queues are nearly
//! always empty, and no limit is reached. Here tens of thousands come, in floods.

use core::ops::Range;

use super::{Fault, Op, OpKind, Options};
use crate::clock::{MILLIS, SimTime};
use crate::rng::{Rng, Stream};
use crate::stamp::CELLS_PER_BLOCK;

/// From this seed on runs are ordinary ones again, and have every kind of fault and client that there is.
pub const COMPLETE_FROM: u64 = 20_000_000_000_000;
/// From this seed on they are under load. They have the same faults, but no NBD sessions and none of `stories.rs`.
pub const LOAD_FROM: u64 = 30_000_000_000_000;
/// Runs under load from before [`COMPLETE_FROM`]. The corpus relies on them.
const FIRST_LOADS: Range<u64> = 10_000_000_000_000..COMPLETE_FROM;
/// Key of the draws.
const LOAD: u64 = 1 << 31;
/// Fewest and most requests of all floods together.
const OPS: [u64; 2] = [30_000, 60_000];
/// Fewest and most requests of one flood.
const FLOOD: [u64; 2] = [100, 3_000];
/// Fewest and most requests that a client has in flight; QEMU has 16 on a connection, the kernel's client 128.
const DEPTH: [u64; 2] = [16, 128];
/// Most blocks that floods go to. Requests in flight still collide all the time.
const BLOCKS_MAX: u64 = 512;

/// Whether the run of this seed is one under load.
#[must_use]
pub fn is_under_load(seed: u64) -> bool {
    seed >= LOAD_FROM || FIRST_LOADS.contains(&seed)
}

/// Adds the floods to `ops`. Most begin just before a fault does, or before it ends.
pub(super) fn draw_load(seed: u64, options: &mut Options, ops: &mut Vec<Op>, faults: &[Fault]) {
    if !is_under_load(seed) {
        return;
    }
    let mut rng = Rng::keyed(seed, Stream::Ops, LOAD);
    options.depth = rng.log_between(DEPTH[0], DEPTH[1]);
    let blocks = draw_blocks(&mut rng, options, faults);
    let all = ops.len() as u64 + rng.between(OPS[0], OPS[1]);
    while (ops.len() as u64) < all {
        let at = draw_begin(&mut rng, options, faults);
        let client = rng.below(options.clients);
        let flushes = rng.log_between(1, 30);
        for _ in 0..rng.log_between(FLOOD[0], FLOOD[1]) {
            ops.push(Op {
                at,
                client,
                follows: false,
                kind: draw_kind(&mut rng, flushes),
                first_cell: rng.pick(&blocks) * CELLS_PER_BLOCK,
                cells: CELLS_PER_BLOCK,
            });
        }
    }
    ops.sort_by_key(|op| op.at);
}

/// The blocks that other requests go to, and more. None of them is damaged behind the nodes' backs: only a verify is
/// to notice that.
fn draw_blocks(rng: &mut Rng, options: &Options, faults: &[Fault]) -> Vec<u64> {
    let more = (0..BLOCKS_MAX).map(|_| rng.below(options.volume_blocks));
    let mut blocks: Vec<u64> = more.chain(options.hot_blocks.iter().copied()).collect();
    blocks.retain(|block| !faults.iter().any(|fault| fault.what.damages(*block)));
    blocks
}

fn draw_begin(rng: &mut Rng, options: &Options, faults: &[Fault]) -> SimTime {
    let any = SimTime(rng.below(options.safety.0));
    if faults.is_empty() || rng.chance(300) {
        return any;
    }
    let fault = &faults[usize::try_from(rng.below(faults.len() as u64)).expect("below a length")];
    let moment = match rng.chance(300) {
        true => fault.at.0.saturating_add(fault.length),
        false => fault.at.0,
    };
    let early = rng.log_between(MILLIS / 10, 50 * MILLIS);
    let begin = SimTime(moment.saturating_sub(early));
    if begin < options.safety { begin } else { any }
}

/// `flushes` of 1000 requests are flushes, and as many writes with FUA.
fn draw_kind(rng: &mut Rng, flushes: u64) -> OpKind {
    match rng.below(1000) {
        drawn if drawn < flushes => OpKind::Flush,
        900.. => OpKind::Read,
        _ => OpKind::Write {
            fua: rng.chance(flushes),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    #[test]
    fn runs_under_load_have_floods_and_faults_and_smaller_seeds_have_no_floods() {
        let plans = || (LOAD_FROM..LOAD_FROM + 10).map(Plan::of_seed);
        assert!(plans().all(|plan| plan.ops.len() as u64 >= OPS[0]));
        assert!(plans().all(|plan| plan.ops.is_sorted_by_key(|op| op.at)));
        assert!(plans().any(|plan| plan.faults.len() > 10));
        assert!(Plan::of_seed(LOAD_FROM - 1).ops.len() < 1000);
    }
}
