//! `twinadm backup RES --to DIR`: decides whether this host should make a backup now, and runs its three steps: verify
//! the earlier backups, write the new one, and *drop* (delete) those that the retention [`Policy`] no longer keeps.
//!
//! Both hosts share the directory, and both run the schedule. The [`Trigger`] says whether an operator, a timer or the
//! daemon's schedule has started this run. The [`Duty`] says which host should do the work: preferably an in-sync
//! Secondary, which spares the guest's host. A scheduled run skips if the backup is the other host's, or if a fresh one
//! exists; that is checked again under the directory's lock.
//!
//! The steps run as a *task*, a long command of which the daemon keeps a record. Results are reported to both daemons,
//! for status and metrics.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;
use twinblk_api::text::size_word;
use twinblk_api::{BackupEvent, BackupPlan, Code, Status, TaskKind, exit};

use super::directory::{Directory, Manifest, Part};
use super::error::{Result, damage_of, refused};
use super::host::{self, Duty};
use super::owner::{Claimant, how_to_adopt};
use super::retention::{Policy, Retention, Scope, displaced};
use super::source::{Freeze, can_snapshot, check_replica};
use super::trigger::{NotDue, Trigger};
use super::verifier::{self, Verifier};
use super::writer::BackupWriter;
use super::{clocks, inspect, pull, schedule};
use crate::cli;
use crate::client::orders;
use crate::context::clock::unix_millis;
use crate::context::{Context, Failure};
use crate::tasks::snapshot::{Coverage, identity};
use crate::tasks::task::moves::between_moves;
use crate::tasks::task::{self, Intent, Task};

type Outcome = Result<u8, Failure>;

#[derive(PartialEq, Eq)]
enum Step {
    /// Verifies the earlier backups. Done first, it keeps the new backup from building on a damaged one.
    Verify,
    Write,
    /// Drops the backups that the policy no longer keeps, unless damage is found.
    Drop,
}

/// `twinadm backup`, from an operator or, with `--scheduled`, from a timer. A timer's schedule and failures are
/// reported to the daemons.
pub(super) fn create(context: &Context, arguments: &cli::BackupCreateArgs, to: &Path) -> Outcome {
    let context = &super::here(context, "backup")?;
    let status = &orders::snapshot(context, Some(&arguments.resource))?;
    let run = |trigger| Ok(run_if_due(context, arguments, to, trigger)?.unwrap_or(exit::OK));
    let Some(age) = arguments.scheduled else {
        return run(Trigger::Operator);
    };
    let event = schedule::scheduled(&arguments.words(), age);
    schedule::note(context, status, &event);
    // While backups fail or are overdue, the Primary no longer leaves them to its Secondary.
    let is_alarmed = status.problems().iter().any(|it| it.is(Code::BackupStale));
    let outcome = run(Trigger::Timer {
        age_seconds: age.as_secs(),
        is_alarmed,
    });
    if let Err(Failure::Report(report)) = &outcome
        && report.exit != exit::INTERRUPTED
    {
        schedule::note(context, status, &schedule::failed(&status.node, report));
    }
    outcome
}

/// Makes a backup if one is due on this host, and returns the exit code; otherwise `None`. A running move of the
/// resource is awaited first, since it changes which host has the duty.
pub(super) fn run_if_due(
    context: &Context,
    arguments: &cli::BackupCreateArgs,
    to: &Path,
    trigger: Trigger,
) -> Result<Option<u8>, Failure> {
    between_moves(context, &arguments.resource, || {
        Backup {
            context,
            arguments,
            to,
            status: &orders::snapshot(context, Some(&arguments.resource))?,
            policy: Policy::new(arguments.keep, &arguments.periods),
            trigger,
        }
        .run_if_due()
    })
}

/// One run of the command on this host. `status` is the daemon's, and lists only the resource to back up.
#[derive(Clone, Copy)]
struct Backup<'a> {
    context: &'a Context,
    arguments: &'a cli::BackupCreateArgs,
    to: &'a Path,
    status: &'a Status,
    policy: Policy,
    trigger: Trigger,
}

impl Backup<'_> {
    /// Returns the exit code, unless there is nothing to do here.
    fn run_if_due(self) -> Result<Option<u8>, Failure> {
        let Self {
            context,
            arguments,
            status,
            ..
        } = self;
        let (name, resource) = (arguments.resource.as_str(), &status.resources[0]);
        let skip = |why: &str| {
            context.tell_result(&format!("no backup of {name} is due here: {why}"));
            Ok(None)
        };
        let is_scheduled = self.trigger != Trigger::Operator;
        let mut duty = host::duty(resource, &status.node);
        if let Some(warning) = clocks::skew(context, resource) {
            context.tell_warning(&warning);
            if is_scheduled {
                // With skewed clocks the hosts would disagree on what is due, so only one of them may decide.
                duty = duty.by_one_clock(host::peer_state(resource));
            }
        }
        // The peer that should make the backup instead, if there is one. It needs snapshots for that.
        let peer = match duty {
            Duty::Unfit(why) if is_scheduled => return skip(&why.to_string()),
            Duty::Unfit(why) => {
                return Err(refused(name, why.to_string()).next(why.remedy(name)).into());
            }
            Duty::Peer(peer) => can_snapshot(resource).then_some(peer),
            Duty::Here => None,
        };
        if is_scheduled && !resource.is_primary() && !can_snapshot(resource) {
            return skip("its disks have no snapshots, so its Primary backs it up");
        }
        // The target must be mounted, and stay so, or the backup would fill the filesystem below the mount point.
        let _mounted = match self.trigger {
            Trigger::Operator | Trigger::Timer { .. } => {
                schedule::hold_configured_mounts(context, name, self.to)?
            }
            // `run_due` holds the mount that the daemon's configuration names.
            Trigger::Schedule { .. } => Vec::new(),
        };
        let newest_time = |dir: &Directory| -> Result<_> {
            Ok(self
                .newest(dir)?
                .filter(|it| !dir.has(it.number, Part::Damaged))
                .map(|it| it.unix_seconds()))
        };
        let not_due = |time| self.trigger.not_due(unix_millis() / 1000, time, peer);
        // The first check takes no lock, which would block the host that has the duty.
        let unlocked = self
            .to
            .exists()
            .then(|| Directory::open(self.to))
            .transpose()?;
        match not_due(unlocked.as_ref().map_or(Ok(None), newest_time)?) {
            // A fresh backup exists, but this run must still apply the retention policy, under the lock.
            Some(NotDue::Fresh(_)) if self.trigger.follows_up() && !context.dry_run => {}
            Some(why) => return skip(&why.to_string()),
            None => {}
        }
        if context.dry_run {
            check_replica(context, resource)?;
            return self.run(unlocked.as_ref()).map(Some);
        }
        let dir = match Directory::open_exclusive(self.to) {
            Err(busy) if is_scheduled && busy.id == Code::BackupBusy => {
                return skip(&busy.why);
            }
            dir => dir?,
        };
        // Check again under the lock: the other host may have just finished a backup.
        if let Some(time) = newest_time(&dir)?
            && let Some(why) = not_due(Some(time))
        {
            if self.trigger.follows_up() {
                self.drop_old(&dir, &mut Verifier::new(&dir), None)?;
                self.note(&BackupEvent::Succeeded { unix_seconds: time });
            }
            return skip(&why.to_string()).and(Ok(Some(exit::OK)));
        }
        if let Some(peer) = peer {
            context.tell(&format!(
                "this is the Primary; a backup on {peer} would spare this host"
            ));
        }
        self.run(Some(&dir)).map(Some)
    }

    /// The newest valid manifest. Refuses a directory of another resource, unless the operator adopts it.
    fn newest(self, dir: &Directory) -> Result<Option<Manifest>> {
        let (name, mut manifests) = (&self.arguments.resource, dir.manifests()?);
        let identity = identity(self.context, name)?;
        let claimant = Claimant {
            cluster: &self.status.cluster.name,
            resource: name,
            identity: identity.as_ref(),
        };
        let owner = claimant.foreign_owner(&manifests);
        let Some(owner) = owner.filter(|it| !(self.arguments.adopt && it.is_adoptable())) else {
            return Ok(manifests.pop());
        };
        let path = dir.path.to_string_lossy();
        let (what, why) = (
            format!("{path} is not for {name}"),
            format!("it has backups of {owner}"),
        );
        let report = Code::BackupForeign
            .error(what, why)
            .next("choose another directory, with --to or in the [backup] table");
        Err(match owner.is_adoptable() {
            true => report.next(how_to_adopt(name, &path)),
            false => report,
        })
    }

    /// The steps, each with its text for `--dry-run`. Earlier backups are verified if that is overdue.
    fn plan(self, dir: Option<&Directory>) -> Result<Vec<(Step, String)>> {
        let arguments = self.arguments;
        let times = dir.map(Directory::times).transpose()?.unwrap_or_default();
        let newest = times.keys().next_back().copied();
        let mut since = newest.filter(|_| !arguments.full);
        let is_overdue = dir.is_some_and(|it| self.is_verification_due(it, &times));
        let verify = newest
            .filter(|_| is_overdue)
            .map(|_| (Step::Verify, "verify the earlier backups".to_owned()));
        // If no volume's chain can be extended, as after damage, the backup is a full one.
        if let Some((dir, number)) = dir.zip(since)
            && damage_of(verifier::extensible(dir, number))?
                .unwrap_or_default()
                .is_empty()
        {
            since = None;
        }
        let surplus = dir.map(|it| displaced(it, self.policy, unix_millis() / 1000));
        let surplus = surplus.transpose()?.unwrap_or_default();
        let drops = Vec::from_iter(surplus.iter().map(|number| format!("drop backup {number}")));
        let (name, to) = (&arguments.resource, self.to.display());
        let write = match since {
            Some(last) => format!("write what has changed in {name} since backup {last} to {to}"),
            None => format!("write a full backup of {name} to {to}"),
        };
        let always = [(Step::Write, write), (Step::Drop, drops.join("\n"))];
        Ok(verify.into_iter().chain(always).collect())
    }

    /// Whether the periodic verification is due. `times` are those of the backups. Without `--verify-every`, the first
    /// period begins with the oldest backup; an interval of zero turns verification off.
    fn is_verification_due(self, dir: &Directory, times: &BTreeMap<u32, u64>) -> bool {
        let (age, oldest_time) = match self.arguments.verify_every {
            Some(age) => (age, None),
            None => (BackupPlan::VERIFY_EVERY, times.values().min().copied()),
        };
        let last = dir.verified_at().max(oldest_time.unwrap_or(0));
        !age.is_zero() && last.abs_diff(unix_millis() / 1000) >= age.as_secs()
    }

    /// Runs the steps as a task, which waits for conflicting ones. `dir` is `None` only in a dry run.
    fn run(self, dir: Option<&Directory>) -> Outcome {
        let (name, to) = (
            &self.arguments.resource,
            dir.map_or(self.to, |it| &it.path).to_string_lossy(),
        );
        let mut intent = Intent::new(TaskKind::Backup, name).subject(&to);
        if let Trigger::Schedule { .. } = self.trigger {
            intent = intent.command(self.arguments.words());
        }
        task::run(self.context, intent, |task| {
            // An operation that this one has waited for may have changed the volumes.
            let status = &orders::snapshot(self.context, Some(name))?;
            let backup: Backup<'_> = self;
            Backup { status, ..backup }.execute(task, dir)
        })
    }

    fn execute(self, task: &Task, dir: Option<&Directory>) -> Outcome {
        let (mut verifier, mut written) = (dir.map(Verifier::new), None);
        let may_be_frozen = pull::undo_interrupted_backup(self.context, task, &self.status.node)?;
        let mut steps = self.plan(dir)?;
        // If an interrupted backup may have left the guest frozen, only `Write` retries the thaw, so it must not wait
        // hours for a verification. `Drop` verifies what it needs by itself.
        steps.retain(|(step, _)| !may_be_frozen || *step != Step::Verify);
        task.perform(&steps, |step| {
            let (dir, verifier) = dir.zip(verifier.as_mut()).expect("this is no dry run");
            match step {
                Step::Verify => self.verify(dir, verifier)?,
                Step::Write => written = Some(self.write(task, dir)?),
                Step::Drop => self.drop_old(dir, verifier, written.as_ref())?,
            }
            Ok(())
        })?;
        Ok(exit::OK)
    }

    fn rate_max(self) -> Option<u64> {
        self.arguments.max_rate.map(u64::from)
    }

    fn verify(self, dir: &Directory, verifier: &mut Verifier<'_>) -> Result<()> {
        let faults = inspect::verify_all(self.context, dir, verifier, self.rate_max())?;
        // Damage is marked in the directory, and reported by the next backup. A backup that could not be read leaves no
        // mark, so warn now, and keep the verification due.
        let unread = faults.iter().find(|it| it.1.id != Code::BackupDamaged);
        if let Some((number, error)) = unread {
            let what = format!("backup {number} could not be verified");
            inspect::warn_of_damage(self.context, dir, what, error);
        } else if self.is_verification_due(dir, &dir.times()?) {
            dir.note_verified();
        }
        Ok(())
    }

    fn write(self, task: &Task, dir: &Directory) -> Result<Manifest> {
        let Self {
            context, arguments, ..
        } = self;
        // During the hours of a verification, the guest may have been started or restarted.
        let status = &orders::snapshot(context, Some(&arguments.resource))?;
        let freeze = match self.trigger {
            _ if arguments.no_freeze => Freeze::Never,
            Trigger::Operator => Freeze::Required,
            Trigger::Timer { .. } | Trigger::Schedule { .. } => Freeze::IfPossible,
        };
        let previous = self.newest(dir)?;
        let previous = previous.as_ref().filter(|_| !arguments.full);
        let manifest = BackupWriter {
            context,
            arguments,
            task,
            freeze,
            status,
            dir,
            previous,
        }
        .write()?;
        let unix_seconds = manifest.unix_seconds();
        self.note(&BackupEvent::Succeeded { unix_seconds });
        let subject = format!("backup {}", manifest.number);
        let coverage = manifest.coverage();
        let extent = match coverage {
            Coverage::Complete => "is complete",
            Coverage::Partial(_) => "is partial",
            Coverage::Unknown(_) => "may lack a disk",
        };
        let kind = if manifest.volumes.iter().any(|it| it.incremental) {
            "incremental"
        } else {
            "full"
        };
        context.tell(&format!(
            "{subject} of {} {extent}: {kind}, {}; {} read, {} written",
            manifest.resource,
            manifest.consistency.word(),
            size_word(manifest.sum(|it| it.read_bytes)),
            size_word(manifest.sum(|it| it.written_bytes)),
        ));
        coverage.warn(context, status, &subject);
        Ok(manifest)
    }

    /// Applies the retention policy, and reports what it has dropped. `new` is the backup that this run has written.
    fn drop_old(
        self,
        dir: &Directory,
        verifier: &mut Verifier<'_>,
        new: Option<&Manifest>,
    ) -> Result<(), Failure> {
        let mut retention = Retention::new(self.context, self.policy, self.rate_max());
        // `Scope::Heirs` verifies only the data that replace the dropped backups, which is much faster. If that meets
        // damage, all backups that stay are verified.
        let mut applied = match retention.apply(dir, verifier, Scope::Heirs) {
            Err(damage) if damage.id == Code::BackupDamaged => {
                retention.apply(dir, verifier, Scope::All)
            }
            applied => applied,
        };
        for number in &retention.dropped {
            self.context.tell(&format!("backup {number} is dropped"));
        }
        self.note_damage(dir);
        if let Some(manifest) = new {
            applied = applied.map_err(|it| {
                it.next("the new backup is kept; the next one tries again to drop old ones")
            });
            self.context
                .record(&json!({ "backup": manifest, "dropped": retention.dropped }))?;
        }
        Ok(applied?)
    }

    /// Tells the daemons which backups have failed their last verification. An operator's run is not reported: it may
    /// use another directory than the schedule, and the operator sees the warning anyway.
    fn note_damage(self, dir: &Directory) {
        if self.trigger != Trigger::Operator
            && let Ok(mut damaged) = dir.numbers(Part::Damaged)
        {
            damaged.retain(|it| dir.has(*it, Part::Manifest));
            let directory = dir.path.display().to_string();
            self.note(&BackupEvent::Verified { directory, damaged });
        }
    }

    /// Records `event` for status and metrics.
    fn note(self, event: &BackupEvent) {
        schedule::note(self.context, self.status, event);
    }
}
