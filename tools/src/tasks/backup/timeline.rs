//! Relates the times of backups to their numbers, which alone give their order. Pure.
//!
//! A host that boots with its clock in 2020 dates today's backup before all others. By its time, that backup would
//! answer a request for last week's data, and take the place of a month in the retention.
//!
//! The functions take the time of each backup by its number.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

/// The newest backup that was made before `number`, but has a later time. One of the two times is wrong.
pub(super) fn contradiction(times: &BTreeMap<u32, u64>, number: u32) -> Option<u32> {
    let own = times.get(&number)?;
    let mut earlier = times.range(..number);
    earlier.rfind(|(_, time)| *time > own).map(|(it, _)| *it)
}

/// The largest set of backups whose times agree with their order; of several, the one with the newest backup. This is
/// the longest non-decreasing subsequence of the times.
pub(super) fn consistent(times: &BTreeMap<u32, u64>) -> BTreeSet<u32> {
    // For each length, the backup with the earliest time at which such a sequence ends.
    let mut ends: Vec<u32> = Vec::new();
    let mut predecessors = BTreeMap::new();
    for (&number, time) in times {
        let len = ends.partition_point(|end| times[end] <= *time);
        predecessors.extend(ends[..len].last().map(|it| (number, *it)));
        match ends.get_mut(len) {
            Some(end) => *end = number,
            None => ends.push(number),
        }
    }
    successors(ends.last(), |it| predecessors.get(*it))
        .copied()
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn numbered(times: &[u64]) -> BTreeMap<u32, u64> {
        (1..).zip(times.iter().copied()).collect()
    }

    #[test]
    fn a_time_before_that_of_an_older_backup_is_contradicted() {
        let times = numbered(&[10, 20, 1, 2, 20, 30]);
        let found = [1, 2, 3, 4, 5, 6].map(|it| contradiction(&times, it));
        assert_eq!(found, [None, None, Some(2), Some(2), None, None]);
    }

    #[test]
    fn a_stray_time_is_left_out_whether_it_is_early_or_late() {
        for stray in [1, 99] {
            let found = consistent(&numbered(&[10, 20, stray, 30]));
            assert_eq!(Vec::from_iter(found), [1, 2, 4]);
        }
    }

    proptest! {
        #[test]
        fn no_larger_set_is_in_order(times in prop::collection::vec(0..5_u64, 0..8)) {
            let subsets = (0..1_u32 << times.len()).map(|mask| {
                Vec::from_iter((0..times.len()).filter(|it| (mask >> it) & 1 == 1).map(|it| times[it]))
            });
            let longest = subsets.filter(|it| it.is_sorted()).map(|it| it.len()).max();
            let times = numbered(&times);
            let found = consistent(&times);
            prop_assert!(found.iter().map(|it| times[it]).is_sorted());
            prop_assert_eq!(Some(found.len()), longest);
        }
    }
}
