//! Checks a decision to overwrite or delete data, with every fact as yes, no and unknown.

/// Calls `permits` with all combinations of `N` facts, each worded so that yes favours the action. `None` is unknown.
///
/// Panics if an unknown fact permits what its no forbids, or if a fact never matters.
#[track_caller]
pub fn assert_unknown_never_permits<const N: usize>(permits: impl Fn([Option<bool>; N]) -> bool) {
    let mut matters = [false; N];
    for mut digits in 0..3_usize.pow(N.try_into().unwrap()) {
        let facts: [_; N] = std::array::from_fn(|_| {
            let fact = [Some(true), Some(false), None][digits % 3];
            digits /= 3;
            fact
        });
        if !permits(facts) {
            continue;
        }
        for index in 0..N {
            let mut denied = facts;
            denied[index] = Some(false);
            if !permits(denied) {
                assert!(
                    facts[index].is_some(),
                    "{facts:?} permits what {denied:?} forbids"
                );
                matters[index] = true;
            }
        }
    }
    assert_eq!(matters, [true; N], "a fact never decides");
}
