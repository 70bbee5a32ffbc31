//! Runs the simulator with a plan made of bytes: the faults and requests of a seed, some of them moved or left out.
//!
//! libFuzzer sees which code of the engine a plan reaches, which no list of seeds does.

// SPDX-License-Identifier: MIT OR Apache-2.0

use sim::clock::SimTime;
use sim::plan::Plan;
use sim::run::run_plan;

/// Most requests of a plan: shorter runs allow more of them.
const OPS_MAX: usize = 60;

/// Fuzzes the pair: two bytes of seed, then a byte for each fault and request: 0 leaves it as it is, an odd one
/// leaves it out, any other moves it.
///
/// The corpus needs inputs with a byte for every item: libFuzzer makes longer inputs than it has only after many more
/// executions than this target gets.
pub fn plan(data: &[u8]) {
    let Some((seed, changes)) = data.split_first_chunk::<2>() else {
        return;
    };
    // These seeds have every kind of fault and client.
    let mut plan = Plan::of_seed(sim::plan::COMPLETE_FROM + u64::from(u16::from_le_bytes(*seed)));
    // A restore is within the model only at its place in its story: see `plan/stories.rs`.
    if (plan.faults.iter()).any(|it| matches!(it.what, sim::plan::FaultWhat::Restore(_))) {
        return;
    }
    plan.ops.truncate(OPS_MAX);
    let end = plan.options.safety;
    let mut changes = changes.iter().copied();
    let moved = |at: &mut SimTime, by: u8| at.0 = end.0 / 256 * u64::from(by);
    plan.faults.retain_mut(|fault| {
        let change = changes.next().unwrap_or(0);
        if change > 0 {
            moved(&mut fault.at, change);
        }
        change % 2 == 0
    });
    plan.ops.retain_mut(|op| {
        let change = changes.next().unwrap_or(0);
        if change > 0 {
            moved(&mut op.at, change);
        }
        change % 2 == 0
    });
    plan.faults.sort_by_key(|fault| fault.at);
    plan.ops.sort_by_key(|op| op.at);
    let outcome = run_plan(&plan, false);
    // What is printed is a file for `cargo xtask sim --plan`.
    assert!(
        outcome.violation.is_none(),
        "{:?}\n{}",
        outcome.violation,
        plan.to_text()
    );
}
