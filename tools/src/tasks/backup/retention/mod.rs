//! Retention: *drops* (deletes) the backups that `--keep` and its siblings no longer keep, after a new backup or for
//! `twinadm backup prune`.
//!
//! Backups are chains of qcow2 images, so an old one cannot simply be deleted. `policy` says which to keep. `plan`
//! verifies those and lists the *surplus*. `pruner` drops these, and has `merge` fold their images into the backups
//! that stay. This file has the command, the progress, and the refusals for a backup that an interrupted restore or a
//! guest still needs.
//!
//! Invariant (B1): no backup is dropped before a newer one is known to be at least as good, and those that stay read
//! the same at every moment.

mod merge;
mod plan;
mod policy;
mod pruner;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use twinblk_api::text::quoted;
use twinblk_api::{Code, TaskKind, TaskRecord, exit};
use twinblk_host::disk_guard::{DiskUser, unknown_users, users_of};
use twinblk_host::libvirt::Libvirt;
use twinblk_host::wait::Wait;
use twinblk_policy::evidence::Fact;

pub(super) use self::plan::{Plan, Scope, displaced};
pub(super) use self::policy::Policy;
pub(super) use self::pruner::Pruner;
use super::directory::Directory;
use super::error::Result;
use super::meter::metered;
use super::verifier::Verifier;
use super::{files, inspect, pins};
use crate::cli;
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};
use crate::tasks::task;

/// `backup prune`.
pub(crate) fn prune(context: &Context, arguments: &cli::BackupPrune) -> Result<u8, Failure> {
    // Fails early, before a lock file is created, if this is no directory of backups.
    let unlocked = Directory::open(&arguments.dir)?;
    inspect::numbers(&unlocked)?;
    let timeout = context.timeout.filter(|_| !context.dry_run);
    match (prune_once(context, arguments), timeout) {
        (Err(Failure::Report(report)), Some(timeout)) if report.id == Code::BackupBusy => {
            wait_for_readers(context, &unlocked, timeout)?;
            prune_once(context, arguments)
        }
        (result, _) => result,
    }
}

fn prune_once(context: &Context, arguments: &cli::BackupPrune) -> Result<u8, Failure> {
    let (path, policy) = (
        &arguments.dir,
        Policy::new(arguments.keep, &arguments.periods),
    );
    let dir = match context.dry_run {
        true => Directory::open_shared(path)?,
        false => Directory::open_exclusive(path)?,
    };
    let (mut retention, mut verifier) =
        (Retention::new(context, policy, None), Verifier::new(&dir));
    if context.dry_run {
        let plan = retention.plan(&dir, &mut verifier, Scope::All)?;
        let removals = plan
            .leftovers
            .iter()
            .map(|it| format!("remove the files of backup {it}"));
        let drops = plan.surplus.iter().map(|it| format!("drop backup {it}"));
        return put_plan(context, &Vec::from_iter(removals.chain(drops)));
    }
    dir.discard_drafts()?;
    let applied = retention.apply(&dir, &mut verifier, Scope::All);
    context.note(serde_json::json!({ "changed": !retention.dropped.is_empty(), "dropped": retention.dropped }));
    for number in retention.dropped {
        context.tell_result(&format!("backup {number} is dropped"));
    }
    applied?;
    Ok(exit::OK)
}

/// Waits until no process has an image open, or until the timeout. It does not take the directory's lock, which would
/// hold new backups up. If an image that must change is still open afterwards, the pruner refuses.
fn wait_for_readers(context: &Context, dir: &Directory, timeout: Duration) -> Result<()> {
    let open_image = || -> Result<_> {
        let mut paths = dir.images()?.into_iter().map(|image| dir.image(image));
        Ok(paths.find(|it| files::is_unlocked(it) == Fact::No))
    };
    let mut wait = Wait::new(timeout).slow();
    if let Some(path) = open_image()? {
        context.tell(&format!("waiting until {} is closed", path.display()));
        while wait.pause().is_ok() && open_image()?.is_some() {}
    }
    Ok(())
}

/// Refuses to drop the backup with which an interrupted restore has half written a resource. If the daemon does not
/// list its `unfinished` tasks, only the operator can confirm that there is no such restore.
fn check_unneeded(
    unfinished: Result<Vec<TaskRecord>>,
    directory: &Path,
    surplus: &BTreeSet<u32>,
    is_confirmed: bool,
) -> Result<()> {
    let unfinished = match unfinished {
        Ok(tasks) => tasks,
        Err(_) if is_confirmed => Vec::new(),
        Err(cause) => {
            let why = format!(
                "it is not known whether an interrupted restore needs one: {}",
                cause.what
            );
            return Err(Code::BackupBusy
                .error("no backup is dropped", why)
                .next("run the command again once this answers: twinadm tasks")
                .next("or, if no restore is unfinished, add --yes"));
        }
    };
    // A restore records its backup's number after `--at`, its directory as `subject`, and its half-written volumes as
    // `incomplete`.
    for it in unfinished {
        let at = it.command.iter().skip_while(|it| *it != "--at").nth(1);
        let number = at.and_then(|it| it.parse().ok());
        let is_of_dir = it.kind == TaskKind::Restore && Path::new(&it.subject) == directory;
        if let Some(number) = number.filter(|it| surplus.contains(it))
            && is_of_dir
            && !it.incomplete.is_empty()
        {
            let why = format!("{} is half restored from backup {number}", it.resource);
            let report = Code::BackupBusy.error("no backup is dropped", why);
            return Err(report.next(format!("finish that first: twinadm status {}", it.resource)));
        }
    }
    Ok(())
}

/// Applies a policy, with progress and warnings.
pub(super) struct Retention<'a> {
    context: &'a Context,
    policy: Policy,
    rate_max: Option<u64>,
    /// The backups that it has dropped, also if it has failed.
    pub(super) dropped: BTreeSet<u32>,
}

impl<'a> Retention<'a> {
    pub(super) fn new(context: &'a Context, policy: Policy, rate_max: Option<u64>) -> Self {
        Self {
            context,
            policy,
            rate_max,
            dropped: BTreeSet::new(),
        }
    }

    /// Verifies the backups that stay, and returns the plan. Refuses if a surplus backup is still needed, and warns of
    /// pinned and damaged ones.
    fn plan(&self, dir: &Directory, verifier: &mut Verifier<'_>, scope: Scope) -> Result<Plan> {
        let (title, total) = ("verifying the backups that stay", verifier.unread_bytes()?);
        let plan = metered(self.context, title, total, self.rate_max, |it| {
            Plan::make(dir, self.policy, scope, verifier, it)
        });
        if !self.context.dry_run {
            verifier.record();
        }
        let plan = plan?;
        if !plan.surplus.is_empty() {
            check_unneeded(
                task::unfinished(self.context),
                &dir.path,
                &plan.surplus,
                self.context.yes,
            )?;
            self.check_no_guest_needs(dir, &plan)?;
        }
        for (pin, number) in pins::list(&dir.path)? {
            self.context.tell(&format!(
                "backup {number} is kept for a guest of `backup boot`; if that guest no longer exists: rm {}",
                quoted(&pin.to_string_lossy())
            ));
        }
        let mut damaged = verifier.damaged();
        damaged.retain(|(number, _)| !plan.surplus.contains(number));
        if let Some((_, damage)) = damaged.first() {
            let numbers =
                Vec::from_iter(damaged.iter().map(|(number, _)| number.to_string())).join(" ");
            let what = format!("these backups are damaged, and do not count as kept: {numbers}");
            inspect::warn_of_damage(self.context, dir, what, damage);
        }
        Ok(plan)
    }

    /// Refuses to drop an image that a guest of this host uses as a disk or as a backing file. A guest that reaches the
    /// image only through a backup that stays is unharmed, since that backup reads the same after the merge.
    fn check_no_guest_needs(&self, dir: &Directory, plan: &Plan) -> Result<()> {
        let (config, name) = (self.context.usable_config(), self.context.local_node());
        let node = config.as_ref().and_then(|config| config.node_named(&name));
        let what = not_dropped(dir);
        let users = |stays: bool| {
            let images =
                (plan.links.0.keys()).filter(|(number, _)| plan.staying.contains(number) == stays);
            let paths = Vec::from_iter(images.map(|image| dir.image(*image)));
            users_of(&Libvirt::of(node), &paths).map_err(|error| unknown_users(&what, &error))
        };
        // First the users of images that go (`false`). Only guests matter: the pruner finds other processes by their
        // locks.
        let mut guests = users(false)?;
        guests.retain(|found| matches!(found.user, DiskUser::Guest(_)));
        if guests.is_empty() {
            return Ok(());
        }
        // A guest that also uses an image that stays (`true`) reaches the old ones through it.
        let unharmed = users(true)?;
        let harmed = guests
            .iter()
            .find(|found| unharmed.iter().all(|other| other.user != found.user));
        harmed.map_or(Ok(()), |found| Err(found.refusal(&what)))
    }

    /// Plans and carries out the retention. Also removes the files that an interrupted run has left.
    pub(super) fn apply(
        &mut self,
        dir: &Directory,
        verifier: &mut Verifier<'_>,
        scope: Scope,
    ) -> Result<()> {
        let mut pruner = Pruner::new(dir, self.plan(dir, verifier, scope)?);
        // With `--yes`, the operator vouches that nothing else uses a directory whose locks cannot be checked.
        pruner.is_sole_user = self.context.yes;
        let total = pruner.total_bytes()?;
        let pruned = metered(self.context, "merging", total, self.rate_max, |it| {
            pruner.run(it)
        });
        for number in pruner.postponed {
            self.context.tell(&format!("backup {number} still reads images of dropped backups; they are merged once there is room"));
        }
        self.dropped.extend(pruner.dropped);
        pruned
    }
}

/// The first line of an error that keeps retention from its work.
fn not_dropped(dir: &Directory) -> String {
    format!("the old backups in {} are not dropped", dir.path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_never_permits_dropping_the_backup_of_a_restore() {
        test_common::assert_unknown_never_permits(|[is_finished]| {
            let mut restore = TaskRecord::new(TaskKind::Restore, "web");
            restore.subject = "/nas/web".to_owned();
            restore.command = vec!["--at".to_owned(), "3".to_owned()];
            restore.incomplete = vec![0];
            let tasks =
                is_finished.map(|is_finished| Vec::from_iter((!is_finished).then_some(restore)));
            let tasks = tasks.ok_or_else(|| crate::client::orders::missing("an answer"));
            check_unneeded(tasks, Path::new("/nas/web"), &[3].into(), false).is_ok()
        });
    }
}
