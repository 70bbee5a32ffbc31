//! A test helper for the plans of tasks, which must be resumable after a crash at any step.
//!
//! The test supplies a model `W` of the cluster, the pure function that plans the steps `S` from it, and the effect of
//! each step on the model.

use std::fmt::Debug;

/// Crashes in one run: the command that resumes is interrupted, too.
const CRASHES_MAX: usize = 2;

/// Checks that a command which is killed after any step and run again ends like one that is not, that each step is
/// idempotent, and that `invariant` holds throughout. Returns the final world.
pub(crate) fn after_every_step<W: Clone + PartialEq + Debug, S>(
    world: &W,
    plan: impl Fn(&W) -> Vec<S>,
    apply: impl Fn(&mut W, &S),
    invariant: impl Fn(&W),
) -> W {
    let mut expected = world.clone();
    plan(world)
        .iter()
        .for_each(|step| apply(&mut expected, step));
    let mut runs = vec![(world.clone(), Vec::new())];
    while let Some((mut world, crashes)) = runs.pop() {
        for (nr, step) in plan(&world).iter().enumerate() {
            apply(&mut world, step);
            invariant(&world);
            let once = world.clone();
            apply(&mut world, step);
            assert_eq!(
                world, once,
                "step {nr} is repeated, after crashes at {crashes:?}"
            );
            if crashes.len() < CRASHES_MAX {
                runs.push((once, [&crashes[..], &[nr]].concat()));
            }
        }
        assert_eq!(world, expected, "after crashes at {crashes:?}");
    }
    expected
}

#[test]
#[should_panic(expected = "after crashes")]
fn a_plan_that_takes_its_first_step_for_the_whole_work_is_caught() {
    let plan = |done: &[bool; 2]| if done[0] { vec![] } else { vec![0, 1] };
    after_every_step(
        &[false; 2],
        plan,
        |done, step: &usize| done[*step] = true,
        |_| (),
    );
}
