//! Decides which backups of a directory are *dropped* (deleted), and verifies those that stay. It changes nothing; the
//! pruner carries out the [`Plan`].
//!
//! The retention [`Policy`] chooses by time, but more may stay: a backup that is *pinned* by a guest of `backup boot`;
//! the newest one that is not *partial* (lacking a disk of the guest); and an older good backup in place of each
//! damaged one. Each qcow2 image has an earlier backup's image as its backing file, so [`Links`] tracks which images
//! are still needed.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use twinblk_api::{Code, ErrorReport};

use super::super::directory::{Directory, Part};
use super::super::error::{Result, damage_of};
use super::super::qcow2::Image;
use super::super::stack::backing_of;
use super::super::timeline::{consistent, contradiction};
use super::super::verifier::{Advance, ImageId, Verifier, check_above};
use super::Policy;
use crate::tasks::backup::pins;
use crate::tasks::snapshot::Coverage;

/// Maps each image of a directory (backup number and volume) to the number of the backup that holds its backing file;
/// `None` for a full image.
#[derive(Default)]
pub(super) struct Links(pub(super) BTreeMap<ImageId, Option<u32>>);

impl Links {
    fn read(dir: &Directory) -> Result<Self> {
        let link = |(number, volume)| {
            let image = Image::open(&dir.file(number, Part::Image(volume)));
            let backing = damage_of(image.and_then(|it| backing_of(&it, number, volume)))?;
            Ok(((number, volume), backing.unwrap_or_default()))
        };
        dir.images()?
            .into_iter()
            .map(link)
            .collect::<Result<_>>()
            .map(Self)
    }

    /// The backing files that backup `number` reads, in all its volumes. Each chain is followed down to the first
    /// backup in `floors`, whose image is not included.
    pub(super) fn below(&self, number: u32, floors: &BTreeSet<u32>) -> Vec<ImageId> {
        let backing = |image: &ImageId| {
            let older = (*self.0.get(image)?)?;
            (!floors.contains(&older)).then_some((older, image.1))
        };
        let own = self.0.range((number, 0)..=(number, u16::MAX));
        own.flat_map(|(it, _)| successors(backing(it), backing))
            .collect()
    }

    /// The images that `backups` read as backing files, but that belong to other backups.
    pub(super) fn needed_by(&self, backups: &BTreeSet<u32>) -> BTreeSet<ImageId> {
        backups
            .iter()
            .flat_map(|it| self.below(*it, backups))
            .collect()
    }
}

/// How much is verified before backups are dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// All backups that stay.
    All,
    /// Only the data that the newest backup adds to its predecessor, and that each *heir* adds to the dropped backups
    /// before it. An heir is the first backup that stays after some that are dropped. Its other data are shared with
    /// those, so damage there is in them, too, and dropping them loses nothing. If this scope meets damage, the plan or
    /// its merge fails, and must be repeated with [`Self::All`].
    Heirs,
}

/// Which backups of a directory go and which stay, by number. The default plan does nothing.
#[derive(Default)]
pub(crate) struct Plan {
    /// The backups that go.
    pub(crate) surplus: BTreeSet<u32>,
    /// The backups that an earlier run has dropped, but whose files are not removed yet.
    pub(crate) leftovers: BTreeSet<u32>,
    /// The backups that are kept.
    pub(super) staying: BTreeSet<u32>,
    /// The staying backups that were found good within the [`Scope`]. Only these are merged.
    pub(super) good: BTreeSet<u32>,
    pub(super) links: Links,
}

impl Plan {
    /// Applies `policy`, and verifies each backup that stays. A damaged one stays as long as a good one would, since
    /// most of it can be rescued, but it does not count: the policy is applied again without it. Fails if the newest is
    /// damaged.
    pub(crate) fn make(
        dir: &Directory,
        policy: Policy,
        scope: Scope,
        verifier: &mut Verifier<'_>,
        advance: Advance<'_>,
    ) -> Result<Self> {
        let (mut links, leftovers, mut times) = (Links::read(dir)?, dir.dropped()?, dir.times()?);
        // A backing file without a manifest counts as a damaged backup.
        for (number, volume) in links.needed_by(&times.keys().copied().collect()) {
            if !leftovers.contains(&number) && links.0.contains_key(&(number, volume)) {
                times.insert(number, dir.modified(number, Part::Image(volume)));
            }
        }
        let all: BTreeSet<_> = times.keys().copied().collect();
        let mut staying = backups_to_keep(policy, &times, |it| is_partial(dir, it));
        let pinned = pins::list(&dir.path)?.into_values();
        staying.extend(pinned.filter(|number| all.contains(number)));
        if all.is_empty() || (staying == all && leftovers.is_empty()) {
            return Ok(Self::default());
        }
        let mut good = BTreeSet::new();
        // Known damage and an interrupted prune need all backups verified.
        if scope == Scope::Heirs && leftovers.is_empty() && dir.numbers(Part::Damaged)?.is_empty() {
            check_heirs(dir, &all, &staying, advance)?;
            good.clone_from(&staying);
        }
        while let Some(&number) = staying
            .iter()
            .find(|it| times.contains_key(it) && !good.contains(*it))
        {
            match verifier.damage(number, advance)? {
                None => _ = good.insert(number),
                Some(damage) if all.last() == Some(&number) => {
                    return Err(newest_is_damaged(dir, &damage));
                }
                Some(_) => {
                    times.remove(&number);
                    staying.extend(backups_to_keep(policy, &times, |it| is_partial(dir, it)));
                }
            }
        }
        // `Links::read` treats a damaged header as having no backing file, so prefer the links that the verifier saw.
        links.0.extend(verifier.backing_files());
        // A damaged backup cannot be merged, so all backups below it must stay, too.
        let mut unmergeable: Vec<_> = staying.difference(&good).copied().collect();
        while let Some(number) = unmergeable.pop() {
            let below = links.below(number, &staying).into_iter().map(|it| it.0);
            unmergeable.extend(below.filter(|it| all.contains(it) && staying.insert(*it)));
        }
        Ok(Self {
            surplus: &all - &staying,
            leftovers,
            staying,
            good,
            links,
        })
    }
}

/// Verifies [`Scope::Heirs`].
fn check_heirs(
    dir: &Directory,
    all: &BTreeSet<u32>,
    staying: &BTreeSet<u32>,
    advance: Advance<'_>,
) -> Result<()> {
    // The oldest of the backups that go since the last one that stays.
    let (mut oldest_going, mut previous) = (None, None);
    for &number in all {
        if !staying.contains(&number) {
            oldest_going = oldest_going.or(Some(number));
        } else if let Some(floor) = oldest_going
            .take()
            .or(previous.filter(|_| all.last() == Some(&number)))
        {
            check_above(dir, number, floor, advance)?;
        }
        previous = Some(number);
    }
    Ok(())
}

/// Predicts which backups would be dropped after one more, taken at `now`, unless further damage is found. The new
/// backup is assumed to be partial if the newest one is.
pub(crate) fn displaced(dir: &Directory, policy: Policy, now: u64) -> Result<BTreeSet<u32>> {
    const NEW: u32 = u32::MAX;
    let mut times = dir.times()?;
    let mut surplus: BTreeSet<_> = times.keys().copied().collect();
    let newest = surplus.last().copied().unwrap_or(NEW);
    let is_partial = |it| is_partial(dir, if it == NEW { newest } else { it });
    times.insert(NEW, now);
    surplus = &surplus - &pins::list(&dir.path)?.into_values().collect();
    surplus = &surplus - &backups_to_keep(policy, &times, is_partial);
    times.retain(|number, _| !dir.has(*number, Part::Damaged));
    Ok(&surplus - &backups_to_keep(policy, &times, is_partial))
}

/// Whether the backup lacks, or may lack, a disk of the guest.
fn is_partial(dir: &Directory, number: u32) -> bool {
    dir.manifest(number)
        .is_ok_and(|manifest| manifest.coverage() != Coverage::Complete)
}

/// The backups that the policy keeps, and the newest one that is not partial, since only that has all disks.
///
/// The policy keeps one backup for each period, such as a day, so a wrong clock could mislead it in two ways. A
/// misdated backup could displace a correct one, so the policy is applied a second time, to only the backups whose
/// times agree with their numbers. And a misdated backup could be dropped because it seems to share a period with
/// another, so it stays while it is among the newest `policy.count()` backups.
fn backups_to_keep(
    policy: Policy,
    times: &BTreeMap<u32, u64>,
    is_partial: impl Fn(u32) -> bool,
) -> BTreeSet<u32> {
    let mut trusted = consistent(times);
    trusted.extend(times.keys().rev().take(policy.last));
    let mut kept = policy.kept(times);
    kept.extend(policy.kept(&trusted.iter().map(|it| (*it, times[it])).collect()));
    let latest = times.keys().rev().take(policy.count());
    kept.extend(latest.filter(|number| contradiction(times, **number).is_some()));
    kept.extend(times.keys().rfind(|it| !is_partial(**it)));
    kept
}

fn newest_is_damaged(dir: &Directory, damage: &ErrorReport) -> ErrorReport {
    let why = format!("the newest one is not good: {}", damage.summary());
    Code::BackupDamaged
        .error(super::not_dropped(dir), why)
        .next("take another backup, which will be a full one, then run the command again")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_returns_to_the_same_day_at_each_boot_costs_no_recent_backup() {
        let policy = Policy {
            daily: 3,
            ..Policy::default()
        };
        let mut times =
            BTreeMap::from([1, 2, 3].map(|number| (number, (1000 + u64::from(number)) * 86_400)));
        for number in 4..20 {
            times.insert(number, 5 * 86_400);
            let kept = backups_to_keep(policy, &times, |_| false);
            times.retain(|number, _| kept.contains(number));
            assert!(
                (number - 2..=number).all(|recent| kept.contains(&recent)),
                "{kept:?}"
            );
            assert!(kept.len() <= 2 * policy.daily);
        }
    }

    #[test]
    fn a_backup_with_a_wrong_time_displaces_none_and_expires() {
        let policy = Policy {
            daily: 3,
            ..Policy::default()
        };
        // The clock is years behind, on a day that has a backup, or years ahead.
        for wrong_day in [5, 1002, 9000] {
            let mut times = BTreeMap::new();
            let mut back_up = |number: u32, day: u64| {
                times.insert(number, day * 86_400);
                let kept = backups_to_keep(policy, &times, |_| false);
                times.retain(|number, _| kept.contains(number));
                Vec::from_iter(kept)
            };
            for (number, day) in [(1, 1001), (2, 1002), (3, 1003), (4, 1004)] {
                back_up(number, day);
            }
            // Until the next backup, a time in the future looks right, and displaces what a right one would.
            let oldest = if wrong_day > 1004 { 3 } else { 2 };
            assert_eq!(back_up(5, wrong_day), Vec::from_iter(oldest..=5));
            assert_eq!(back_up(6, 1006), [3, 4, 5, 6], "{wrong_day}");
            back_up(7, 1007);
            assert_eq!(back_up(8, 1008), [6, 7, 8], "{wrong_day}");
        }
    }
}
