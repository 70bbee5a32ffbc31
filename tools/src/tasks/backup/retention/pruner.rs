//! Carries out a retention [`Plan`]: deletes the *surplus* backups, whose qcow2 images may still be backing files of
//! the backups that stay.
//!
//! To *drop* a backup is to rename its manifest, after which it cannot be restored; its files are *leftovers* until
//! nothing needs them. Backups that nothing needs go first, which takes no space. Then, for each backup that stays, the
//! images below it are *merged* into its own:
//!
//! ```text
//! prepare the merges of all its volumes → drop the backups below it → commit the merges → remove their files
//! ```
//!
//! If the filesystem is too full for a merge, holes are punched where only dropped backups have data, and the merge is
//! retried or postponed. Nothing is changed while another process may have one of these images open.

use std::collections::BTreeSet;

use twinblk_api::text::size;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::mounts;
use twinblk_policy::evidence::Fact;

use super::super::directory::{Directory, Part};
use super::super::error::{Result, WriteError};
use super::super::files;
use super::super::verifier::{Advance, ImageId};
use super::merge::{Hidden, Merge};
use super::{Plan, not_dropped};

/// On a full filesystem, backups are dropped before their merge only if punching holes frees at least this many bytes.
const GAIN_MIN: u64 = if cfg!(test) { 1 } else { 2 << 20 };

/// Mount options of NFS and SMB with which locks do not reach the server.
const LOCAL_LOCKS: [&str; 5] = [
    "nolock",
    "local_lock=all",
    "local_lock=flock",
    "local_lock=posix",
    "nobrl",
];

/// Why another process may be reading an image: its lock was seen, or locks cannot be seen or checked.
#[derive(Debug, PartialEq, Eq)]
enum Reader {
    Seen,
    /// With this mount option, other hosts' locks are invisible.
    HiddenBy(&'static str),
    NotChecked,
}

fn possible_reader(is_unlocked: Fact, mount_options: Option<&[String]>) -> Option<Reader> {
    match (is_unlocked, mount_options) {
        (Fact::No, _) => Some(Reader::Seen),
        (Fact::Unknown, _) | (_, None) => Some(Reader::NotChecked),
        (Fact::Yes, Some(options)) => LOCAL_LOCKS
            .into_iter()
            .find(|local| options.iter().any(|option| option == local))
            .map(Reader::HiddenBy),
    }
}

pub(crate) struct Pruner<'a> {
    dir: &'a Directory,
    plan: Plan,
    /// The operator says that no other host uses the directory, which its locks may be unable to show.
    pub(super) is_sole_user: bool,
    /// The backups that this run has dropped, also if it has failed.
    pub(crate) dropped: BTreeSet<u32>,
    /// The backups that still read images of dropped ones, since there is no room to merge them.
    pub(crate) postponed: Vec<u32>,
}

impl<'a> Pruner<'a> {
    pub(crate) fn new(dir: &'a Directory, plan: Plan) -> Self {
        Self {
            dir,
            plan,
            is_sole_user: false,
            dropped: BTreeSet::new(),
            postponed: Vec::new(),
        }
    }

    /// The bytes that [`Self::run`] reads. Each copied cluster counts twice, since its copy is read back for a check.
    pub(crate) fn total_bytes(&self) -> Result<u64> {
        self.unmerged()
            .into_iter()
            .map(|it| Ok(2 * self.bytes_to_copy(it)?))
            .sum()
    }

    /// Drops the surplus backups and merges the rest. Fails if there is no room for a merge without which a surplus
    /// backup cannot go; other merges are postponed.
    pub(crate) fn run(&mut self, advance: Advance<'_>) -> Result<()> {
        if self.plan.surplus.is_empty() && self.plan.leftovers.is_empty() {
            return Ok(());
        }
        self.check_unused()?;
        self.sync_earlier_runs()?;
        let needed = self.plan.links.needed_by(&self.plan.staying);
        self.drop_backups(&self.plan.surplus - &needed.iter().map(|it| it.0).collect())?;
        self.remove_files()?;
        // Three passes, each over the backups that are still unmerged. The first merges what fits, and each merge may
        // make room for the others. The second retries, punching holes if necessary. The third reports the rest.
        for number in self.unmerged() {
            self.merge(number, advance)?;
        }
        for number in self.unmerged() {
            if !self.merge(number, advance)? && self.punch_unread_clusters(number)? {
                self.merge(number, advance)?;
            }
        }
        for number in self.unmerged() {
            if !self.dropped_by_merge_of(number).is_empty() {
                return Err(self.no_room(self.bytes_to_copy(number)?));
            }
            self.postponed.push(number);
        }
        Ok(())
    }

    /// The images of backups that go which backup `number` still reads.
    fn below(&self, number: u32) -> Vec<ImageId> {
        self.plan.links.below(number, &self.plan.staying)
    }

    /// The verified backups that stay, and still read images of backups that go.
    fn unmerged(&self) -> Vec<u32> {
        self.plan
            .good
            .iter()
            .copied()
            .filter(|it| !self.below(*it).is_empty())
            .collect()
    }

    /// The surplus backups that read an image which is merged into this backup.
    fn dropped_by_merge_of(&self, number: u32) -> BTreeSet<u32> {
        let merged: BTreeSet<_> = self.below(number).into_iter().map(|it| it.0).collect();
        let reads = |it: &u32| {
            merged.contains(it) || self.below(*it).iter().any(|it| merged.contains(&it.0))
        };
        self.plan.surplus.iter().copied().filter(reads).collect()
    }

    /// Calls `work` for each volume of backup `number` that needs a merge. Only one volume's chain is open at a time.
    fn each_merge<T, E: From<ErrorReport>>(
        &self,
        number: u32,
        mut work: impl FnMut(Merge<'_>) -> Result<T, E>,
    ) -> Result<Vec<T>, E> {
        let others = self.plan.staying.iter().filter(|it| **it != number);
        let shared = others.flat_map(|it| self.below(*it)).collect();
        let mut results = Vec::new();
        for record in &self.dir.manifest(number)?.volumes {
            if let Some(merge) = Merge::open(self.dir, number, record, &self.plan.staying, &shared)?
            {
                results.push(work(merge)?);
            }
        }
        Ok(results)
    }

    fn bytes_to_copy(&self, number: u32) -> Result<u64> {
        Ok(self
            .each_merge(number, |mut it| it.choose_host())?
            .iter()
            .map(|(_, bytes)| bytes)
            .sum())
    }

    /// Merges the images below backup `number` into its own, and drops their backups. Returns `false`, with nothing
    /// changed, if there is no room.
    fn merge(&mut self, number: u32, advance: Advance<'_>) -> Result<bool> {
        let prepared = match self.each_merge(number, |it| it.prepare(advance)) {
            Err(WriteError::Full(_)) => return Ok(false),
            prepared => prepared?,
        };
        self.drop_backups(self.dropped_by_merge_of(number))?;
        for merged in prepared {
            self.plan.links.0.insert(merged.image, merged.backing);
            merged.commit(self.dir)?;
        }
        self.remove_files().map(|()| true)
    }

    /// Drops the backups below this one without a merge, if that frees space. Returns whether it does.
    fn punch_unread_clusters(&mut self, number: u32) -> Result<bool> {
        let hidden: Vec<_> = self
            .each_merge(number, |it| it.hidden())?
            .into_iter()
            .flatten()
            .collect();
        if hidden.iter().map(Hidden::bytes).sum::<u64>() < GAIN_MIN {
            return Ok(false);
        }
        self.drop_backups(self.dropped_by_merge_of(number))?;
        hidden.iter().try_for_each(Hidden::free)?;
        self.remove_files().map(|()| true)
    }

    /// Drops backups, the newest first, so that after a crash no restorable backup depends on a dropped one of this
    /// set.
    fn drop_backups(&mut self, numbers: BTreeSet<u32>) -> Result<()> {
        for number in numbers.into_iter().rev() {
            self.dir.drop_backup(number)?;
            self.plan.surplus.remove(&number);
            self.plan.leftovers.insert(number);
            self.dropped.insert(number);
        }
        Ok(())
    }

    fn remove_files(&self) -> Result<()> {
        let needed = self
            .plan
            .links
            .needed_by(&(&self.plan.staying | &self.plan.surplus));
        self.dir.remove(&self.plan.leftovers, &needed)
    }

    /// Syncs all images and the directory before anything is removed: a run that was killed may have written a header
    /// or a name that is not durable yet. Also renames the markers of an older version.
    fn sync_earlier_runs(&self) -> Result<()> {
        if !self.plan.leftovers.is_empty() {
            for image in self.dir.images()? {
                let path = self.dir.image(image);
                files::open(&path).map_or(Ok(()), |it| files::sync_file(&it, &path))?;
            }
        }
        for &number in self
            .plan
            .leftovers
            .iter()
            .filter(|it| self.dir.has(**it, Part::Expired))
        {
            self.dir
                .rename((number, Part::Expired), (number, Part::Dropped))?;
        }
        files::sync(&self.dir.path)
    }

    /// Refuses if another process may have an image open that is about to be changed or removed.
    fn check_unused(&self) -> Result<()> {
        const OR_CONFIRM: &str =
            "or, while nothing else uses the directory, run `backup prune` with --yes";
        let going = self
            .plan
            .links
            .0
            .keys()
            .filter(|it| !self.plan.staying.contains(&it.0));
        let mut paths = going.map(|image| self.dir.image(*image));
        let options = mounts::holding(&self.dir.path).map(|mount| mount.super_options);
        paths.try_for_each(|path| {
            let (why, next) = match possible_reader(files::is_unlocked(&path), options.as_deref()) {
                None => return Ok(()),
Some(Reader::HiddenBy(_) | Reader::NotChecked) if self.is_sole_user => return Ok(()),
                Some(Reader::Seen) => (
                    format!("QEMU has {} open", path.display()),
                    "stop the guest or tool that reads it, then run the command again".to_owned(),
                ),
                Some(Reader::HiddenBy(option)) => (
                    format!("it is mounted with {option}, which hides a backup or restore on another host"),
                    format!("mount it without {option}; {OR_CONFIRM}"),
                ),
                Some(Reader::NotChecked) => (
                    format!("the locks of {} cannot be checked, so it may be in use", path.display()),
                    format!("repair file locking on that mount; {OR_CONFIRM}"),
                ),
            };
            Err(Code::BackupBusy.error(not_dropped(self.dir), why).next(next))
        })
    }

    fn no_room(&self, bytes: u64) -> ErrorReport {
        let why = format!(
            "no space is left to merge them, which needs {} and its tables for a moment",
            size(bytes)
        );
        Code::BackupUnwritable
            .error(not_dropped(self.dir), why)
            .next("free that much there, or drop fewer backups at once")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_never_permits_changing_an_image_that_is_read() {
        for local in ["nolock", "local_lock=flock", "nobrl"] {
            test_common::assert_unknown_never_permits(|[is_unlocked, are_locks_shared]| {
                let options = are_locks_shared
                    .map(|are_shared| if are_shared { "local_lock=none" } else { local });
                let options = options.map(|option| vec!["rw".to_owned(), option.to_owned()]);
                possible_reader(is_unlocked.into(), options.as_deref()).is_none()
            });
        }
    }
}
