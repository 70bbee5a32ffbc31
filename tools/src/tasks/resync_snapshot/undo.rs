//! `undo-resync`: restores this node's replica to its state before a resync whose source is lost permanently.
//!
//! Invariants: from before the first block changes until everything is restored, the replica's metadata say that
//! everything may differ and that it is unusable, and nothing attaches it. So whatever is interrupted, a source that
//! comes back copies everything, and the command can be repeated. A merge is never postponed: at some later boot it
//! would undo what guests have written since.
//!
//! Before a resync, the daemon can take an LVM snapshot of each disk. Restoring means merging those snapshots back with
//! `lvconvert --merge`. A *view* is the voters' agreed list of in-sync replicas.

use std::path::{Path, PathBuf};

use replicator::types::DiskState;
use twinblk_api::{Code, ErrorReport, ResourceStatus, TaskKind, Verb, exit};
use twinblk_host::lvm::Volume;
use twinblk_host::snapshot::resync::{SUFFIX, merge, volumes_of};
use twinblk_host::wait::{Timeout, Wait};

use super::plan::{Step, plan};
use crate::cli;
use crate::cli::selector::Selector;
use crate::client::local;
use crate::client::orders::{give, status_of};
use crate::context::progress::CopyProgress;
use crate::context::{Context, Failure};
use crate::tasks::receipt::Receipt;
use crate::tasks::replica::create_md::check_no_writer;
use crate::tasks::replica::metadata::report::Wanted;
use crate::tasks::replica::metadata::{Undo, has_restore_begun, has_restore_ended};
use crate::tasks::task::{self, Intent, Task, with_texts};

/// Restores the replica.
///
/// # Errors
/// If there is no snapshot to go back to, the source is there, its loss was not confirmed, or a step fails.
pub(crate) fn undo_resync(context: &Context, arguments: &cli::UndoResync) -> Result<u8, Failure> {
    let there = context.at(&local::node_name(context, "undo-resync")?);
    let intent = Intent::new(TaskKind::UndoResync, &arguments.resource);
    task::run(context, intent, |task| {
        let receipt = Receipt::of(context, &TaskKind::UndoResync, &arguments.resource)?;
        // The receipt is a file with the `--yes-lose` value of the last successful run. That value contains the time of
        // the snapshots, so an equal one means that this very resync was undone before.
        let confirmation = arguments.yes_lose.as_deref();
        if task.previous().is_none() && confirmation.is_some_and(|word| receipt.names(word)) {
            return context.unchanged("that resync is undone already");
        }
        let mut replica = Replica::survey(&there, arguments, task)?;
        let is_restored = replica.since.is_none();
        let steps = with_texts(plan(is_restored), |step| replica.describe(*step));
        task.perform(&steps, |step| replica.carry_out(*step))?;
        if let Some(word) = confirmation {
            receipt.write(context, word);
        }
        let (name, here, since) = (replica.name, replica.here, replica.since);
        let then = since.map_or("before the resync".to_owned(), |time| format!("at {time}"));
        context.tell_result(&format!(
            "{name} on {here} is as it was {then}. To serve it from here: twinadm primary {name} --force"
        ));
        Ok(exit::OK)
    })
}

/// This node's replica.
struct Replica<'a> {
    context: &'a Context,
    wanted: Wanted,
    name: &'a str,
    here: String,
    disks: Vec<PathBuf>,
    volumes: Vec<Volume>,
    /// Time of the snapshots; `None` if an interrupted command has merged them.
    since: Option<String>,
    /// The locked metadata, from the step `Prepare` until `Release`.
    metadata: Option<Undo>,
}

impl<'a> Replica<'a> {
    /// Checks that the replica can be restored, and that `--yes-lose` names the time of the snapshots.
    fn survey(
        context: &'a Context,
        arguments: &'a cli::UndoResync,
        task: &Task,
    ) -> Result<Self, Failure> {
        let name = &arguments.resource;
        let config = context.load_config()?.config;
        let here = local::node_name(context, "undo-resync")?;
        let node = local::data_node(&config, &here)?;
        let resource = local::resource(&config, name)?;
        let wanted = Wanted::of(&config, resource, node);
        let disks = Vec::from_iter(resource.data_disks(node).cloned());
        let known = &status_of(context, name)?;
        let is_restored = task.previous().is_some() && has_restore_ended(&wanted)?;
        let since = (!is_restored)
            .then(|| usable_snapshot_time(known, &here))
            .transpose()?;
        check_disks(known, &disks)?;
        let volumes = volumes_of(&disks).map_err(ErrorReport::from)?;
        if let Some(since) = &since {
            let has_begun_restore = has_restore_begun(&wanted)?;
            for volume in &volumes {
                if !merge::is_possible(volume, has_begun_restore).map_err(ErrorReport::from)? {
                    let why = "LVM has no complete snapshot of it any more";
                    return Err(not_restored_error(name, why).into());
                }
            }
            let word = format!("{name}@{since}");
            if !context.dry_run && arguments.yes_lose.as_ref() != Some(&word) {
                return Err(would_lose(known, &here, since, &word).into());
            }
        }
        Ok(Self {
            context,
            wanted,
            name,
            here,
            disks,
            volumes,
            since,
            metadata: None,
        })
    }

    fn describe(&self, step: Step) -> String {
        let Self { name, here, .. } = self;
        match (step, &self.since) {
            (Step::Down, _) => format!("{name}: down on {here}"),
            (Step::BeginMerges, Some(since)) => {
                format!("{name}: every disk of it as it was at {since} (lvconvert --merge)")
            }
            (Step::Up, _) => format!("{name}: up, as a complete but old copy"),
            _ => String::new(),
        }
    }

    fn carry_out(&mut self, step: Step) -> Result<(), Failure> {
        let metadata = || self.metadata.as_ref().expect("the plan prepares first");
        let result = match step {
            Step::Down => {
                let force = false;
                return self.command(|resource| Verb::Down { resource, force });
            }
            Step::Prepare => self.prepare(),
            Step::MarkInconsistent => metadata().begin(),
            Step::BeginMerges => self
                .volumes
                .iter()
                .try_for_each(|volume| Ok(merge::begin(volume)?)),
            Step::AwaitMerges => self.await_merges(),
            Step::MarkOutdated => metadata().end(),
            Step::Release => {
                let _locked = self.metadata.take();
                self.volumes
                    .iter()
                    .try_for_each(|volume| Ok(merge::end(volume)?))
            }
            Step::Up => return self.command(|resource| Verb::Up { resource }),
        };
        result.map_err(|report| {
            // Reactivate the logical volumes, without which the replica cannot come up. Errors of that are dropped.
            if self.metadata.is_some() {
                self.volumes
                    .iter()
                    .for_each(|volume| drop(volume.activate()));
            }
            let may_be_merging = |volume| !matches!(merge::remaining(volume), Ok(None));
            with_down_advice(report, self.name, self.volumes.iter().any(may_be_merging)).into()
        })
    }

    fn command(&self, verb: impl Fn(String) -> Verb) -> Result<(), Failure> {
        let selector = Selector::of(self.name);
        match give(self.context, &[selector], |resource, _| verb(resource))? {
            exit::OK => Ok(()),
            code => Err(Failure::Told(code)),
        }
    }

    /// Locks the metadata, and prepares each logical volume for the merge of its snapshot.
    fn prepare(&mut self) -> Result<(), ErrorReport> {
        for disk in &self.disks {
            check_no_writer(disk, None)?;
        }
        let metadata = Undo::open(self.wanted.clone())?;
        let has_begun_restore = self.metadata.insert(metadata).has_begun()?;
        let mut volumes = self.volumes.iter();
        volumes.try_for_each(|volume| Ok(merge::prepare(volume, has_begun_restore)?))
    }

    /// Waits until LVM has merged all snapshots. The timeout starts anew whenever the merges make progress.
    fn await_merges(&self) -> Result<(), ErrorReport> {
        let remaining = || -> Result<_, ErrorReport> {
            let each: Result<Vec<_>, _> = self.volumes.iter().map(merge::remaining).collect();
            Ok(each?.into_iter().flatten().reduce(u64::saturating_add))
        };
        let Some(total) = remaining()?.map(|bytes| bytes.max(1)) else {
            return Ok(());
        };
        self.context.tell(&format!(
            "LVM copies the overwritten data back, which may take hours. If the other host returns meanwhile, \
             stop this command (Ctrl-C), then: twinadm up {}",
            self.name
        ));
        let mut progress = CopyProgress::new(self.context);
        let mut wait = Wait::new(Timeout::Guest).slow();
        while let Some(left) = remaining()? {
            progress.show(total.saturating_sub(left.max(1)), total);
            wait.progress(left);
            wait.pause()
                .map_err(|cause| cause.report("LVM has not merged the snapshot yet"))?;
        }
        progress.show(total, total);
        Ok(())
    }
}

/// Adds to `report` that the resource is still down. Suggests `up` only if no LVM merge can be pending: it would
/// later overwrite resynced data with old data. Pure.
fn with_down_advice(report: ErrorReport, name: &str, may_be_merging: bool) -> ErrorReport {
    let why = format!("{}; {name} is down", report.why);
    let next = if may_be_merging {
        format!(
            "leave {name} down: LVM has not finished with its volumes. Close whatever has them open, and run the \
             command again"
        )
    } else {
        format!("run the command again; or, to resync instead: twinadm up {name}")
    };
    ErrorReport { why, ..report }.next(next)
}

/// Refuses if the daemon uses other disks than the files name now, since its snapshots are of those. Pure.
fn check_disks(known: &ResourceStatus, disks: &[PathBuf]) -> Result<(), ErrorReport> {
    let in_use = known.volumes.iter().map(|own| own.disk_path.as_deref());
    let mut pairs = in_use.zip(disks);
    let other = pairs.find(|(used, listed)| used.is_some_and(|used| Path::new(used) != *listed));
    let Some((Some(used), listed)) = other else {
        return Ok(());
    };
    let why = format!("{used} is in use, but the files say {}", listed.display());
    Err(not_restored_error(&known.name, &why).next("write the disk that is in use into the files"))
}

/// When the snapshot was taken, as the daemon recorded it; or why the replica cannot go back. Pure.
fn usable_snapshot_time(known: &ResourceStatus, here: &str) -> Result<String, ErrorReport> {
    let name = &known.name;
    if let Some(snapshots) = snapshots_after_forced_primary(known, here) {
        let why = format!(
            "{here} was made Primary by force during a resync: its copy is part old, part new, and was served since"
        );
        return Err(not_restored_error(name, &why).next(format!(
            "copy damaged files out of the snapshots from before the resync: {snapshots}"
        )));
    }
    if known.is_primary() {
        let why = format!("{here} serves it, so it is not the target of a resync");
        return Err(not_restored_error(name, &why));
    }
    if known.in_sync.iter().any(|node| node == here) {
        let why = format!("{here} is in sync in the newest view: its copy is complete");
        return Err(not_restored_error(name, &why));
    }
    if known.view.is_none() {
        let why = format!("{here} knows no view yet, so its copy may be in sync");
        return Err(not_restored_error(name, &why).next(format!(
            "run the command again once this shows a view: twinadm status {name}"
        )));
    }
    let source = known.peers.iter().find(|peer| {
        let whole = peer
            .volumes
            .iter()
            .all(|own| own.disk == DiskState::UpToDate);
        peer.is_connected() && whole
    });
    if let Some(source) = source {
        let why = format!(
            "{} is connected and has everything: the resync continues",
            source.node
        );
        return Err(not_restored_error(name, &why).next(format!("twinadm wait-sync {name}")));
    }
    let Some(kept) = &known.resync_snapshot else {
        let why = "no snapshot was taken before a resync";
        return Err(not_restored_error(name, why));
    };
    // `taken` is the time of the snapshots, and `why` is the reason if they cannot be used.
    let fault = match (&kept.taken, &kept.why) {
        (Some(taken), None) => return Ok(taken.clone()),
        (_, Some(why)) => why.as_str(),
        (None, None) => "it is not known when it was taken",
    };
    let why = format!("the snapshot cannot be used: {fault}");
    Err(not_restored_error(name, &why))
}

/// The snapshots that are still there after `primary --force` of a replica whose resync had not ended. Pure.
fn snapshots_after_forced_primary(known: &ResourceStatus, here: &str) -> Option<String> {
    let kept = known.resync_snapshot.as_ref()?;
    // `forced`: the current view comes from `primary --force`. If it lists this node, this is the promoted replica.
    let counts = known.in_sync.iter().any(|node| node == here);
    let disks = known
        .volumes
        .iter()
        .filter_map(|own| own.disk_path.as_ref());
    let snapshots: Vec<_> = disks.map(|disk| format!("{disk}{SUFFIX}")).collect();
    (known.forced && counts && kept.taken.is_some() && kept.why.is_none())
        .then(|| snapshots.join(", "))
}

fn not_restored_error(name: &str, why: &str) -> ErrorReport {
    let what = format!("the replica of {name} is not restored");
    Code::NoWayBack.error(what, why)
}

fn would_lose(known: &ResourceStatus, here: &str, since: &str, word: &str) -> ErrorReport {
    let name = &known.name;
    let peer = known.peers.first().map_or("the peer", |peer| &peer.node);
    let what = format!("{name} on {here} is not restored to {since} until you confirm it");
    let why = format!(
        "afterwards everything written since {since} is only on {peer}, also what was copied from there already"
    );
    Code::WouldLose
        .error(what, why)
        .next(format!(
            "to lose nothing, bring {peer} back; the resync continues automatically"
        ))
        .next(format!(
            "if {peer} is lost permanently: twinadm undo-resync {name} --yes-lose={word}"
        ))
}

#[cfg(test)]
mod tests {
    use replicator::types::{ConnectionState, Role};
    use twinblk_api::ResyncSnapshotStatus;

    use super::*;
    use crate::render::samples::healthy;

    #[test]
    fn only_a_target_without_its_source_goes_back() {
        let judge = |known: &ResourceStatus| {
            usable_snapshot_time(known, "kvm-b").map_err(|report| report.why)
        };
        let mut target = healthy().resources.remove(0);
        assert_eq!(target.role, Some(Role::Secondary));
        assert!(judge(&target).unwrap_err().contains("kvm-b is in sync"));
        target.in_sync = vec!["kvm-a".to_owned()];
        let kept = |taken: Option<&str>, why: Option<&str>| {
            Some(ResyncSnapshotStatus {
                taken: taken.map(str::to_owned),
                why: why.map(str::to_owned),
            })
        };
        target.resync_snapshot = kept(Some("then"), None);
        assert!(judge(&target).unwrap_err().contains("the resync continues"));
        target.peers[0].connection = ConnectionState::Connecting;
        assert_eq!(judge(&target).as_deref(), Ok("then"));
        target.resync_snapshot = kept(Some("then"), Some("full"));
        assert!(judge(&target).unwrap_err().contains("full"));
        target.resync_snapshot = kept(None, None);
        assert!(judge(&target).is_err());
        target.resync_snapshot = None;
        assert!(judge(&target).is_err());
        target.resync_snapshot = kept(Some("then"), None);
        target.role = Some(Role::Primary);
        assert!(judge(&target).unwrap_err().contains("serves it"));
    }

    #[test]
    fn a_mixture_that_was_forced_is_sent_to_the_snapshot() {
        let mut forced = healthy().resources.remove(0);
        forced.in_sync = vec!["kvm-b".to_owned()];
        forced.forced = true;
        forced.volumes[0].disk_path = Some("/dev/vg0/web".to_owned());
        let names_snapshot = |known: &ResourceStatus| {
            let steps = usable_snapshot_time(known, "kvm-b").unwrap_err().next;
            steps
                .iter()
                .any(|it| it.ends_with(": /dev/vg0/web.before-resync"))
        };
        assert!(!names_snapshot(&forced), "there is none");
        forced.resync_snapshot = Some(ResyncSnapshotStatus {
            taken: Some("then".to_owned()),
            why: None,
        });
        for role in [Role::Primary, Role::Secondary] {
            forced.role = Some(role);
            assert!(names_snapshot(&forced), "{role:?}");
        }
        forced.forced = false;
        assert!(!names_snapshot(&forced), "it was added, and is complete");
    }

    #[test]
    fn nobody_is_sent_to_up_beside_a_merge() {
        let offers_up = |may_be_merging| {
            let report = with_down_advice(
                not_restored_error("web", "it is open"),
                "web",
                may_be_merging,
            );
            assert!(report.why.contains("web is down"));
            report.next.iter().any(|it| it.contains("twinadm up"))
        };
        assert!(offers_up(false));
        assert!(!offers_up(true));
    }

    #[test]
    fn snapshots_of_other_disks_are_no_way_back() {
        let mut target = healthy().resources.remove(0);
        target.volumes[0].disk_path = Some("/dev/vg0/old".to_owned());
        assert!(check_disks(&target, &["/dev/vg0/old".into()]).is_ok());
        assert!(check_disks(&target, &["/dev/vg0/new".into()]).is_err());
    }

    #[test]
    fn unknown_never_permits_undoing_a_resync() {
        test_common::assert_unknown_never_permits(|[is_stale, is_snapshot_valid]| {
            let mut target = healthy().resources.remove(0);
            target.peers[0].connection = ConnectionState::Connecting;
            target.view = is_stale.map(|_| 7);
            target.in_sync = Vec::from_iter(
                is_stale.map(|is_stale| if is_stale { "kvm-a" } else { "kvm-b" }.to_owned()),
            );
            target.resync_snapshot = Some(ResyncSnapshotStatus {
                taken: is_snapshot_valid.map(|_| "then".to_owned()),
                why: (is_snapshot_valid == Some(false)).then(|| "full".to_owned()),
            });
            usable_snapshot_time(&target, "kvm-b").is_ok()
        });
    }
}
