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

use std::thread;
use std::time::Duration;

use replicator::engine::Snapshot;
use replicator::io::clock;
use replicator::types::{NodeId, Role};
use twinblk_api::{
    Code, Consistency, ContentCheck, ContentQuery, ErrorReport, GuestStateReport, NewSnapshot,
    Reply, SnapshotHosts, SnapshotInfo, SnapshotState, SnapshotStep, SnapshotVolume, snapshot_id,
};

use super::{Subject, freeze, generations, up_to_date};
use crate::commands::guest::probe::probe;
use crate::commands::guest::settle::settle;
use crate::commands::guest::stop::has_guest;
use crate::commands::resource::suspend_io::{pass, resume_io, suspend_io, withdraw_suspension};
use crate::commands::{Outcome, done};
use crate::report::progress::Progress;
use crate::state::passage::Way;
use crate::state::replicas::{differs, is_result_lost};
use crate::tasks;
use crate::workloads::hypervisor::guest_state::GuestState;
use twinblk_host::config::vhost_path;
use twinblk_host::wait::{Timeout, fixed};
use twinblk_net::request::{Answers, Asker};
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
        .max(theirs.map_or(0, |it| it.snapshot_number));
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
        let it = self.context;
        let before = self.check()?;
        let volumes = it.sizes().into_iter();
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
        let last_removal = generations::current(it)?.newest();
        self.prepare(&info, &before)?;
        info.has_guest_state = self.keep_guest_state(&before, progress);

        // Register as a command that suspends writes (without force). That excludes a move: a frozen guest must not be
        // migrated.
        let passing = pass(it.claims, it.resource, Way::Suspending, false)
            .ok_or_else(|| refusal(it, Code::OrderUnderWay, "it is changing hosts"))?;
        let began = clock::now();
        // Never date the snapshot before the last removal of a volume, or it would seem to hold an earlier volume with
        // the same number.
        info.unix_millis = clock::unix_millis().max(last_removal);
        let take = || self.take(&info, &before);
        let consistency = match self.new.freeze {
            true => freeze::while_frozen(it, self.freeze_timeout, progress, take)?,
            false => take().map(|()| Consistency::Crash)?,
        };
        let pause = clock::now().since(began).as_millis();
        drop(passing);
        info.consistency = consistency;

        for node in &self.prepared {
            it.ask(*node, SnapshotStep::Commit(info.clone()), None)?;
        }
        done(true, format!("writes paused for {pause} ms"))
    }

    /// The state of the engine, if it allows a snapshot.
    fn check(&self) -> Result<Snapshot, ErrorReport> {
        let (it, name) = (self.context, &self.context.resource.name);
        let engine = it.local().snapshot().filter(|it| it.role == Role::Primary);
        let Some(engine) = engine else {
            let why = format!("{} is not Primary", it.daemon.name());
            let next = format!("if no node is: twinadm primary {name}");
            return Err(refusal(it, Code::NoPrimary, why).next(next));
        };
        it.check_no_overlay(format!("no snapshot of {name} is taken"))?;
        if tasks::incomplete(&it.daemon.board, name).is_some() {
            let why = "its content is being replaced";
            return Err(
                refusal(it, Code::SnapshotFailed, why).next(format!("twinadm status {name}"))
            );
        }
        match engine.suspension {
            Some(_) => Err(suspended_by_other(it)),
            None => Ok(engine),
        }
    }

    /// Has each selected host store an incomplete record. With `SnapshotHosts::UpToDate` a host that cannot is skipped,
    /// as long as one remains.
    fn prepare(&mut self, info: &SnapshotInfo, engine: &Snapshot) -> Result<(), ErrorReport> {
        let (it, hosts) = (self.context, &self.new.hosts);
        let mut left_out = None;
        // `up_to_date` returns `[this node, peer]`. If a verify found differences, the peer's replica is the suspect
        // one, since the guest reads the local replica while that is up to date.
        let is_peer_suspect = up_to_date(engine)[0]
            && it
                .daemon
                .read(|board| board.resources.get(&it.resource.id()).is_some_and(differs));
        let nodes = [it.daemon.node(), it.daemon.peer()].into_iter();
        for (node, is_up_to_date) in nodes.zip(up_to_date(engine)) {
            let name = it.daemon.node_name(node);
            if matches!(hosts, SnapshotHosts::Only(only) if only != name) {
                continue;
            }
            let step = SnapshotStep::Prepare(info.clone(), self.new.room);
            let prepared = match is_up_to_date {
                true if is_peer_suspect && node != it.daemon.node() => Err(replicas_differ(it)),
                true => it.ask(node, step, None),
                false => {
                    let why = format!("{name} is away, or its replica is not in sync");
                    let next = format!("twinadm wait-sync {}", it.resource.name);
                    Err(refusal(it, Code::SnapshotFailed, why).next(next))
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
                .unwrap_or_else(|| refusal(it, Code::NoSuchNode, "that node holds no data"))),
            false => Ok(()),
        }
    }

    /// Reads the guest's state for the hosts to fetch. Returns whether there is one.
    fn keep_guest_state(&self, engine: &Snapshot, progress: &mut Progress<'_>) -> bool {
        let it = self.context;
        let Some(guest) = it.domain() else {
            return false;
        };
        let lacks = format!(
            "the snapshot lacks the UEFI variables and TPM state of {}",
            guest.domain
        );
        if it.resource.forward && !it.daemon.read(|board| has_guest(board, it.resource.id())) {
            progress.tell(format!(
                "{lacks}: it does not run on the Primary, so those may be outdated"
            ));
            return false;
        }
        let local = GuestState::new(it.daemon, &it.resource.name, &guest.domain);
        let parts = match local.settle().and_then(|()| local.capture()) {
            Ok(parts) => parts,
            Err(error) => {
                progress.tell(format!("{lacks}: {error}"));
                return false;
            }
        };
        let vhost_socket = vhost_path(it.resource, it.daemon.run_dir());
        let state = GuestStateReport {
            view: engine.view.0,
            definition: parts.definition.unwrap_or_default(),
            nvram: parts.nvram,
            tpm: parts.tpm,
            is_unused: false,
            nbd_socket: it.report().nbd_socket,
            vhost_socket: vhost_socket.display().to_string(),
            local_stores: None,
            received_definition: None,
        };
        it.snapshots
            .keep_guest_state(it.resource.id(), self.new.name.clone(), Box::new(state));
        true
    }

    /// Takes the copies while writes are suspended. Succeeds only if they were suspended all the time.
    fn take(&self, info: &SnapshotInfo, before: &Snapshot) -> Result<(), ErrorReport> {
        let (it, timeout) = (self.context, Some(self.timeout));
        // `run` has registered this command as a suspender already. If `suspend_io` fails, it therefore believes that another
        // command still wants the suspension, and leaves it in place. So the suspension is withdrawn here.
        let suspended =
            suspend_io(it.local(), it.claims, it.shards, timeout).map_err(|report| {
                withdraw_suspension(it.local(), it.shards);
                let what = format!("no snapshot of {} is taken", it.resource.name);
                ErrorReport { what, ..report }
            })?;
        if matches!(suspended, Reply::Done { changed: false, .. }) {
            return Err(suspended_by_other(it));
        }
        let settled = it.local().snapshot();
        let (step, time_limit) = (
            SnapshotStep::Take(info.clone(), self.new.room),
            self.timeout,
        );
        let taken = thread::scope(|scope| {
            let start = |node: &NodeId| {
                let (node, step) = (*node, step.clone());
                thread::Builder::new()
                    .spawn_scoped(scope, move || it.ask(node, step, Some(time_limit)))
            };
            let threads: Vec<_> = self.prepared.iter().map(start).collect();
            threads.into_iter().try_for_each(|thread| {
                match thread.ok().and_then(|it| it.join().ok()) {
                    Some(outcome) => outcome.map(drop),
                    None => Err(refusal(it, Code::SystemRefused, "a thread has failed")),
                }
            })
        });
        let asker = Asker::DAEMON;
        let resumed = resume_io(it.local(), it.claims, it.shards, None, asker);
        taken?;
        let after = it.local().snapshot();
        // No write has slipped in if the replicas' states and the view are unchanged, and this command's resume was the
        // only one.
        let is_proven = settled.zip(after).is_some_and(|(settled, after)| {
            up_to_date(&settled) == up_to_date(before)
                && (after.view, after.resumes) == (before.view, before.resumes + 1)
        });
        if resumed.is_err() || !is_proven {
            let why =
                "writes may have continued while it was taken, or a replica has changed its state";
            return Err(refusal(it, Code::SnapshotFailed, why).next("run the command again"));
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
    let next = format!(
        "twinadm resume-io {}, then try again",
        context.resource.name
    );
    refusal(
        context,
        Code::IoSuspended,
        "its writes are suspended (suspend-io)",
    )
    .next(next)
}

fn refusal(context: Subject<'_>, id: Code, why: impl Into<String>) -> ErrorReport {
    let what = format!("no snapshot of {} is taken", context.resource.name);
    id.error(what, why)
}
