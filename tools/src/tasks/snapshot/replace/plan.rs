//! Plans a rollback, restore or clone: decides which saved volume (of a snapshot or backup) goes into which present
//! volume of the resource, and orders the steps. No I/O.
//!
//! While the data are written, the volumes are recorded as incomplete, and the first one begins with a marker sector,
//! so that no guest starts on them.

use std::collections::BTreeMap;

use twinblk_api::Generations;

use crate::tasks::snapshot::SavedVolume;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Facts {
    pub(crate) saved: Vec<SavedVolume>,
    /// The chosen pairs of a saved and a present volume number. If there are none, each saved volume goes into the
    /// present one with the same number.
    pub(crate) chosen: Vec<(u16, u16)>,
    /// The size of each present volume.
    pub(crate) present: BTreeMap<u16, u64>,
    /// For each volume number, the time at which such a volume was last removed. If that is later than a saved volume's
    /// `generation`, the present volume with that number is a different one.
    pub(crate) generations: Generations,
    /// The lowest number that a new volume could get. If the resource lacks a saved volume with this number or a higher
    /// one, the plan is refused until it is added; one with a lower number was removed, and is left out. With `None`,
    /// as for a rollback, every missing volume is left out.
    pub(crate) addable_from: Option<u16>,
    /// The volumes that an earlier task has left half written.
    pub(crate) incomplete: Vec<u16>,
}

/// A saved volume and the present one that gets its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    /// Its position in [`Facts::saved`].
    pub(crate) index: usize,
    pub(crate) saved: SavedVolume,
    pub(crate) target: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// By ascending target; never empty.
    pub(crate) pairs: Vec<Pair>,
    /// Saved volumes that the resource no longer has.
    pub(crate) removed: Vec<u16>,
    /// Present volumes that keep their data.
    pub(crate) untouched: Vec<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplaceRefusal {
    /// The source has no volume of this number.
    NotSaved(u16),
    /// Two saved volumes were chosen for this present one.
    TargetTwice(u16),
    /// The target volumes of these pairs are missing or too small.
    NoRoom(Vec<Pair>),
    /// This volume is half written, and would not be overwritten.
    StaysIncomplete(u16),
}

/// Each step begins once the earlier ones are durable on both replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Record these volumes as incomplete.
    Lock(Vec<u16>),
    /// Write the marker into the first sector.
    Mark(Pair),
    /// Write all that differs, except for the marker's sector.
    Write(Pair),
    RestoreGuest,
    /// Replace the marker with the real first sector.
    Unmark(Pair),
    Unlock,
}

pub(crate) fn plan(facts: &Facts) -> Result<Plan, ReplaceRefusal> {
    let is_removed = |saved: &&SavedVolume| {
        let can_exist = facts.present.contains_key(&saved.volume)
            || facts.addable_from.is_some_and(|min| saved.volume >= min);
        !can_exist || facts.generations.of(saved.volume) > saved.generation
    };
    let by_identity = facts.saved.iter().filter(|_| facts.chosen.is_empty());
    let (removed, kept): (Vec<&SavedVolume>, _) = by_identity.partition(is_removed);
    let mut pairs = BTreeMap::new();
    let into_itself = kept.iter().map(|saved| (saved.volume, saved.volume));
    for (from, target) in into_itself.chain(facts.chosen.iter().copied()) {
        let index = facts.saved.iter().position(|saved| saved.volume == from);
        let index = index.ok_or(ReplaceRefusal::NotSaved(from))?;
        let pair = Pair {
            index,
            saved: facts.saved[index],
            target,
        };
        if pairs.insert(target, pair).is_some() {
            return Err(ReplaceRefusal::TargetTwice(target));
        }
    }
    // A missing target is `None`, which compares as less than any size.
    let lacks_room = |pair: &Pair| facts.present.get(&pair.target) < Some(&pair.saved.size);
    let unfit: Vec<_> = pairs.values().copied().filter(lacks_room).collect();
    let mut untouched = Vec::from_iter(facts.present.keys().copied());
    untouched.retain(|volume| !pairs.contains_key(volume));
    match untouched
        .iter()
        .find(|volume| facts.incomplete.contains(volume))
    {
        _ if pairs.is_empty() => Err(ReplaceRefusal::NotSaved(0)),
        _ if !unfit.is_empty() => Err(ReplaceRefusal::NoRoom(unfit)),
        Some(volume) => Err(ReplaceRefusal::StaysIncomplete(*volume)),
        None => Ok(Plan {
            pairs: pairs.into_values().collect(),
            removed: removed.iter().map(|saved| saved.volume).collect(),
            untouched,
        }),
    }
}

impl Plan {
    /// The steps in order. All volumes stay locked until the last is written, since the new data of one are consistent
    /// only with the new data of the others.
    pub(super) fn steps(&self) -> Vec<Step> {
        let (first, targets) = (self.pairs[0], self.pairs.iter().map(|pair| pair.target));
        let mut steps = vec![Step::Lock(targets.collect()), Step::Mark(first)];
        steps.extend(self.pairs.iter().copied().map(Step::Write));
        steps.extend([Step::RestoreGuest, Step::Unmark(first), Step::Unlock]);
        steps
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tasks::task::crash::after_every_step;

    const MARKER: u64 = u64::MAX;

    /// A volume's data are a first sector and a rest; each is the time at which it was written.
    #[derive(Clone, Debug, Default, PartialEq)]
    struct World {
        facts: Facts,
        data: BTreeMap<u16, [u64; 2]>,
        /// When each volume was added: its true identity.
        births: BTreeMap<u16, u64>,
        time: u64,
    }

    impl World {
        /// Adds or grows a volume, or removes it. The host's clock stands still.
        fn change(&mut self, (volume, removes): (u16, bool)) {
            self.time += 1;
            if !removes {
                *self.facts.present.entry(volume).or_default() += 1;
                self.births.entry(volume).or_insert(self.time);
                self.data.insert(volume, [self.time; 2]);
            } else if volume > 0 && self.births.remove(&volume).is_some() {
                self.facts.present.remove(&volume);
                self.data.remove(&volume);
                self.facts.generations.note_removal(volume, 7);
            }
        }

        fn saved(&self) -> Vec<SavedVolume> {
            let volumes = self.facts.present.iter();
            volumes
                .map(|(&volume, &size)| SavedVolume {
                    volume,
                    size,
                    generation: self.facts.generations.of(volume),
                })
                .collect()
        }

        fn apply(&mut self, step: &Step, then: &Self) {
            match step {
                Step::Lock(volumes) => self.facts.incomplete.clone_from(volumes),
                Step::Mark(it) => self.data.get_mut(&it.target).unwrap()[0] = MARKER,
                Step::Write(it) => {
                    let from = usize::from(self.facts.incomplete[0] == it.target);
                    self.data.get_mut(&it.target).unwrap()[from..]
                        .copy_from_slice(&then.data[&it.saved.volume][from..]);
                }
                Step::RestoreGuest => {}
                Step::Unmark(it) => {
                    self.data.get_mut(&it.target).unwrap()[0] = then.data[&it.saved.volume][0]
                }
                Step::Unlock => self.facts.incomplete.clear(),
            }
        }
    }

    fn changes() -> impl Strategy<Value = Vec<(u16, bool)>> {
        prop::collection::vec((0..4_u16, prop::bool::weighted(0.3)), 0..10)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_crash_leaves_old_new_or_locked_data_and_only_the_same_volumes_change(before in changes(), after in changes()) {
            let mut then = World::default();
            [(0, false)].into_iter().chain(before).for_each(|it| then.change(it));
            let mut now = then.clone();
            after.into_iter().for_each(|it| now.change(it));
            now.facts.saved = then.saved();
            let same: Vec<_> = now.births.keys().copied().filter(|it| then.births.get(it) == now.births.get(it)).collect();
            let mut wanted = now.data.clone();
            wanted.extend(same.iter().map(|it| (*it, then.data[it])));

            let invariant = |it: &World| match it.data.values().any(|it| it[0] == MARKER) {
                true => assert_eq!(it.facts.incomplete, same),
                false => assert!(it.data == now.data || it.data == wanted),
            };
            let steps = |it: &World| plan(&it.facts).unwrap().steps();
            let end = after_every_step(&now, steps, |it, step| it.apply(step, &then), invariant);
            prop_assert_eq!((end.data, end.facts.incomplete), (wanted, vec![]));
            let told = plan(&now.facts).unwrap();
            prop_assert_eq!(told.removed.len() + same.len(), then.data.len());
            prop_assert_eq!(told.untouched.len() + same.len(), now.data.len());
        }
    }

    #[test]
    fn a_choice_must_exist_fit_and_complete_what_is_half_written() {
        let mut world = World::default();
        [0, 1, 1, 2]
            .into_iter()
            .for_each(|it| world.change((it, false)));
        let choose = |chosen: &[(u16, u16)]| {
            plan(&Facts {
                saved: world.saved(),
                chosen: chosen.to_vec(),
                incomplete: vec![1],
                ..world.facts.clone()
            })
        };
        assert_eq!(choose(&[(2, 1)]).unwrap().untouched, [0, 2]);
        assert_eq!(choose(&[(3, 1)]), Err(ReplaceRefusal::NotSaved(3)));
        assert_eq!(
            choose(&[(0, 1), (2, 1)]),
            Err(ReplaceRefusal::TargetTwice(1))
        );
        assert_eq!(choose(&[(0, 0)]), Err(ReplaceRefusal::StaysIncomplete(1)));
        assert!(
            matches!(choose(&[(1, 2), (0, 3)]), Err(ReplaceRefusal::NoRoom(it)) if it.len() == 2)
        );
    }
}
