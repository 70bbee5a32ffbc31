//! `snapshot create` on the Primary. It runs to its end whatever happens to the client.
//!
//! ```text
//! prepare → freeze → suspend → take, on both hosts at once → resume → thaw → commit
//! ```
//!
//! The guest waits only from the freeze to the thaw, and each step in between has a timeout.
//!
//! Freeze and thaw apply to the guest's filesystems, suspend and resume to the replication engine's writes. Prepare
//! stores an incomplete record on each host, and commit marks it ready once the engine's status proves that no write
//! happened in between. The Rust type `Snapshot` is a copy of that status; the storage snapshot is `SnapshotInfo`.
//!
//! `Subject` is the resource with the daemon's handles. The *view* is the voters' numbered record of the Primary and
//! the in-sync replicas. The *guest's state* is its libvirt definition, UEFI variables and TPM state.

use std::time::Duration;

use replicator::engine::Snapshot;
use replicator::io::clock;
use replicator::types::{NodeId, Role};
use twinblk_api::{
    Code, Consistency, ContentCheck, ContentQuery, ErrorReport, NewSnapshot, Reply, SnapshotHosts,
    SnapshotInfo, SnapshotState, SnapshotStep, SnapshotVolume, snapshot_id,
};

use super::{Subject, freeze, generations, up_to_date};
use crate::commands::guest::probe::probe;
use crate::commands::guest::settle::settle;
use crate::commands::resource::suspend_io::{
    register_command, resume_io, suspend_io, withdraw_suspension,
};
use crate::commands::{Outcome, done};
use crate::report::progress::Progress;
use crate::state::passage::Way;
use crate::state::replicas::{differs, is_result_lost};
use crate::tasks;
use twinblk_host::wait::{Timeout, fixed};
use twinblk_net::request::{Answers, Asker};
use twinblk_os::threads::in_parallel;
use twinblk_policy::guests::condition::Action;

/// Takes a snapshot, and removes its parts if a step fails. `timeout` applies to each step that the guest waits for.
pub(super) fn create(
    context: Subject<'_>,
    new: &NewSnapshot,
    timeout: Option<Duration>,
    answers: &mut dyn Answers,
) -> Outcome {
    let progress = &mut Progress::new(answers);
    // Refresh the guest's state, and wait until a shutdown in progress has ended and its disks are connected. A guest
    // that twinblk has frozen or paused is refused.
    probe(context.local(), progress);
    settle(context.local(), Action::Snapshot, progress)?;
    if !context.snapshots.begin_taking(context.resource.id()) {
        let why = "another one is being taken";
        return Err(refusal(context, Code::OrderUnderWay, why));
    }
    let mut creation = Creation {
        context,
        new,
        timeout: timeout.unwrap_or(fixed::WRITES_HELD),
        freeze_timeout: timeout.unwrap_or(Timeout::Storage.get()),
        prepared: Vec::new(),
    };
    let outcome = next_id(context).and_then(|id| {
        let created = creation.run(&id, progress);
        created.inspect_err(|_| creation.undo(&id))
    });
    context.snapshots.end_taking(context.resource.id());
    outcome
}

/// The id of a snapshot that comes after all others. The peer may have some that this host lacks.
fn next_id(context: Subject<'_>) -> Result<String, ErrorReport> {
    let ask = || context.query_peer(ContentQuery::SnapshotNumber).ok();
    let theirs = context.is_connected().then(ask).flatten();
    let last = context
        .records()
        .last_number()?
        .max(theirs.map_or(0, |report| report.snapshot_number));
    let random = clock::random_id()
        .map_err(|error| Code::SystemRefused.error("no random id", error.to_string()))?;
    Ok(snapshot_id(last.saturating_add(1), random))
}

/// One snapshot in progress. `timeout` limits each step while writes are suspended, and `freeze_timeout` the freeze.
struct Creation<'a> {
    context: Subject<'a>,
    new: &'a NewSnapshot,
    timeout: Duration,
    freeze_timeout: Duration,
    /// The nodes that have stored an incomplete record of the snapshot, and so take part in it.
    prepared: Vec<NodeId>,
}

impl Creation<'_> {
    fn run(&mut self, id: &str, progress: &mut Progress<'_>) -> Outcome {
        let context = self.context;
        let before = self.check()?;
        let volumes = context.sizes().into_iter();
        let volumes = volumes.map(|(volume, size_bytes)| SnapshotVolume {
            volume,
            size_bytes,
            check: self.new.will_be_checked.then_some(ContentCheck::Pending),
            ..SnapshotVolume::default()
        });
        let mut info = SnapshotInfo {
            name: self.new.name.clone(),
            id: id.to_owned(),
            unix_millis: clock::unix_millis(),
            consistency: Consistency::Crash,
            has_guest_state: false,
            state: SnapshotState::Incomplete,
            volumes: volumes.collect(),
        };
        let last_removal = generations::current(context)?.newest();
        self.prepare(&info, &before)?;
        info.has_guest_state = self.keep_guest_state(&before, progress);

        // Register as a command that suspends writes (without force). That excludes a move: a frozen guest must not be
        // migrated.
        let suspension_guard =
            register_command(context.claims, context.resource, Way::Suspending, false)
                .ok_or_else(|| refusal(context, Code::OrderUnderWay, "it is changing hosts"))?;
        let began = clock::now();
        // Never date the snapshot before the last removal of a volume, or it would seem to hold an earlier volume with
        // the same number.
        info.unix_millis = clock::unix_millis().max(last_removal);
        let take = || self.take(&info, &before);
        let consistency = match self.new.freeze {
            true => freeze::while_frozen(context, self.freeze_timeout, progress, take)?,
            false => take().map(|()| Consistency::Crash)?,
        };
        let pause = clock::now().since(began).as_millis();
        drop(suspension_guard);
        info.consistency = consistency;

        for node in &self.prepared {
            context.ask(*node, SnapshotStep::Commit(info.clone()), None)?;
        }
        done(true, format!("writes paused for {pause} ms"))
    }

    /// The state of the engine, if it allows a snapshot.
    fn check(&self) -> Result<Snapshot, ErrorReport> {
        let (context, name) = (self.context, &self.context.resource.name);
        let engine = context
            .local()
            .snapshot()
            .filter(|engine| engine.role == Role::Primary);
        let Some(engine) = engine else {
            let why = format!("{} is not Primary", context.daemon.name());
            let next = format!("if no node is: twinadm primary {name}");
            return Err(refusal(context, Code::NoPrimary, why).next(next));
        };
        context.check_no_overlay(format!("no snapshot of {name} is taken"))?;
        if tasks::incomplete(&context.daemon.board, name).is_some() {
            let why = "its content is being replaced";
            return Err(
                refusal(context, Code::SnapshotFailed, why).next(format!("twinadm status {name}"))
            );
        }
        match engine.suspension {
            Some(_) => Err(suspended_by_other(context)),
            None => Ok(engine),
        }
    }

    /// Has each selected host store an incomplete record. With `SnapshotHosts::UpToDate` a host that cannot is skipped,
    /// as long as one remains.
    fn prepare(&mut self, info: &SnapshotInfo, engine: &Snapshot) -> Result<(), ErrorReport> {
        let (context, hosts) = (self.context, &self.new.hosts);
        let mut left_out = None;
        // `up_to_date` returns `[this node, peer]`. If a verify found differences, the peer's replica is the suspect
        // one, since the guest reads the local replica while that is up to date.
        let is_peer_suspect = up_to_date(engine)[0] && context.local().read(differs);
        let nodes = [context.daemon.node(), context.daemon.peer()].into_iter();
        for (node, is_up_to_date) in nodes.zip(up_to_date(engine)) {
            let name = context.daemon.node_name(node);
            if matches!(hosts, SnapshotHosts::Only(only) if only != name) {
                continue;
            }
            let step = SnapshotStep::Prepare(info.clone(), self.new.room);
            let prepared = match is_up_to_date {
                true if is_peer_suspect && node != context.daemon.node() => {
                    Err(replicas_differ(context))
                }
                true => context.ask(node, step, None),
                false => {
                    let why = format!("{name} is away, or its replica is not in sync");
                    let next = format!("twinadm wait-sync {}", context.resource.name);
                    Err(refusal(context, Code::SnapshotFailed, why).next(next))
                }
            };
            match prepared {
                Ok(_) => self.prepared.push(node),
                Err(report) if *hosts == SnapshotHosts::UpToDate => {
                    left_out.get_or_insert(report);
                }
                Err(report) => return Err(report),
            }
        }
        match self.prepared.is_empty() {
            true => Err(left_out
                .unwrap_or_else(|| refusal(context, Code::NoSuchNode, "that node holds no data"))),
            false => Ok(()),
        }
    }

    /// Reads the guest's state, and keeps it in memory until both hosts have fetched it in their commit step. Returns
    /// whether the snapshot has such a state.
    fn keep_guest_state(&self, engine: &Snapshot, progress: &mut Progress<'_>) -> bool {
        let context = self.context;
        let Some(guest) = context.guest_state() else {
            return false;
        };
        let lacks = format!(
            "the snapshot lacks the UEFI variables and TPM state of {}",
            guest.domain
        );
        // With `forward`, the guest may run on the Secondary. `has_guest` says that its process is on this host.
        if context.resource.forward && !context.local().has_guest() {
            progress.tell(format!(
                "{lacks}: it does not run on the Primary, so those may be outdated"
            ));
            return false;
        }
        let local = guest.local();
        let parts = match local.settle().and_then(|()| local.capture()) {
            Ok(parts) => parts,
            Err(error) => {
                progress.tell(format!("{lacks}: {error}"));
                return false;
            }
        };
        let state = guest.report(engine.view, parts);
        context.snapshots.keep_guest_state(
            context.resource.id(),
            self.new.name.clone(),
            Box::new(state),
        );
        true
    }

    /// Takes the copies while writes are suspended. Succeeds only if they were suspended all the time.
    fn take(&self, info: &SnapshotInfo, before: &Snapshot) -> Result<(), ErrorReport> {
        let (context, timeout) = (self.context, Some(self.timeout));
        // `run` has registered this command as a suspender already. If `suspend_io` fails, it therefore believes that
        // another command still wants the suspension, and leaves it in place. So the suspension is withdrawn here.
        let suspended = suspend_io(context.local(), context.claims, context.shards, timeout)
            .map_err(|report| {
                withdraw_suspension(context.local(), context.shards);
                let what = format!("no snapshot of {} is taken", context.resource.name);
                ErrorReport { what, ..report }
            })?;
        // Writes were suspended already, by somebody who may resume them at any moment.
        if matches!(suspended, Reply::Done { changed: false, .. }) {
            return Err(suspended_by_other(context));
        }
        let settled = context.local().snapshot();
        let step = SnapshotStep::Take(info.clone(), self.new.room);
        let take_on = |node: &NodeId| context.ask(*node, step.clone(), timeout);
        let taken = in_parallel("snapshot", &self.prepared, take_on);
        let resumed = resume_io(
            context.local(),
            context.claims,
            context.shards,
            None,
            Asker::DAEMON,
        );
        for result in taken {
            result.map_err(|_| refusal(context, Code::SystemRefused, "a thread has failed"))??;
        }
        let after = context.local().snapshot();
        // No write has slipped in if the replicas' states and the view are unchanged, and this command's resume was the
        // only one.
        let is_proven = settled.zip(after).is_some_and(|(settled, after)| {
            up_to_date(&settled) == up_to_date(before)
                && (after.view, after.resumes) == (before.view, before.resumes + 1)
        });
        if resumed.is_err() || !is_proven {
            let why =
                "writes may have continued while it was taken, or a replica has changed its state";
            return Err(refusal(context, Code::SnapshotFailed, why).next("run the command again"));
        }
        Ok(())
    }

    /// Removes what was made. What cannot be removed now is a problem in `status`.
    fn undo(&self, id: &str) {
        for node in &self.prepared {
            let (name, id) = (self.new.name.clone(), Some(id.to_owned()));
            let step = SnapshotStep::Remove { name, id };
            self.context.ask(*node, step, Some(self.timeout)).ok();
        }
    }
}

fn replicas_differ(context: Subject<'_>) -> ErrorReport {
    let (name, node) = (&context.resource.name, context.daemon.name());
    if is_result_lost(&context.daemon.board, context.resource.id()) {
        let why = "the record of verifies is lost, so the replicas may differ".to_owned();
        let next = format!("twinadm verify {name} --wait");
        return refusal(context, Code::ReplicasDiffer, why).next(next);
    }
    let why = format!(
        "a verify has found that the replica of {} is not what the guest reads",
        context.daemon.peer_name()
    );
    refusal(context, Code::ReplicasDiffer, why)
        .next(format!("if the copy of {node} is the good one: twinadm verify {name} --repair --keep {node} --wait"))
        .next(format!("a backup can be taken on {node} meanwhile"))
}

fn suspended_by_other(context: Subject<'_>) -> ErrorReport {
    let name = &context.resource.name;
    let why = "its writes are suspended (suspend-io)";
    refusal(context, Code::IoSuspended, why)
        .next(format!("twinadm resume-io {name}, then try again"))
}

fn refusal(context: Subject<'_>, id: Code, why: impl Into<String>) -> ErrorReport {
    let what = format!("no snapshot of {} is taken", context.resource.name);
    id.error(what, why)
}
