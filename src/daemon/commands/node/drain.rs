//! `node drain`: moves everything that a node serves to its peer, and nothing comes back until `node resume`.
//!
//! The command first plans all moves, and changes nothing if one of them is refused. Then the node goes into *standby*,
//! a stored mode in which it takes nothing over automatically, and the [`Mover`] moves the resources in [`waves`],
//! with each guest migrated live or restarted. A move that fails then does not hold up the others, and the answer lists
//! all that went wrong. If none has succeeded, the standby ends again.
//!
//! Invariant: if both nodes are drained at the same time, at least one goes on serving. Each sets its own standby
//! before it asks the other, so they cannot both find the other one ready to serve.
//!
//! Volumes without a guest or service move together in one *wave*, while each guest or service moves alone. `Stop` says
//! how a guest leaves this host: `Migrates` is a live migration, and `Asked` a shutdown by the steps of `on-demote`.

use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use twinblk_api::{Code, CommandPlan, ErrorReport, Reply, Status};

use crate::commands::guest::arrival::{AwaitedGuest, await_guest, await_guests_on_peer};
use crate::commands::guest::kills::{KillWatch, name_kills};
use crate::commands::local::Local;
use crate::commands::node::maintenance::Switches;
use crate::commands::role::move_plan::{
    Failure, Planner, Restart, check_all_managed, is_not_migrated,
};
use crate::commands::role::move_resource::{
    Mover, clients_left_behind, guest_left_off, manual_start_advice,
};
use crate::commands::{Outcome, done};
use crate::report::progress::{Nobody, Progress};
use crate::state::automation::AutomationFile;
use crate::state::daemon::Daemon;
use crate::tasks::check_unpinned;
use twinblk_host::config::{GuestConfig, ResourceConfig};
use twinblk_host::rpc::RpcError;
use twinblk_host::wait::{FOREVER, Timeout, Wait};
use twinblk_net::request::Answers;
use twinblk_policy::evidence::Fact;
use twinblk_policy::guests::Stop;
use twinblk_policy::guests::exit::Kill;
use twinblk_policy::move_waves::waves;
use twinblk_policy::reception::Reason;

/// What happened to the resources that were served.
#[derive(Default)]
struct Drained {
    moved: usize,
    /// Resources that this node still serves, and why.
    stay: Vec<Failure>,
    /// Resources whose NBD clients lost their volume by the move, with the clients.
    cut_off: Vec<String>,
    /// Guests that were to migrate live, and were shut down instead.
    restarted: Vec<String>,
    /// Resources whose guests were killed instead of shut down.
    kills: Vec<(Arc<ResourceConfig>, Kill)>,
    /// Guests that were shut down, and that nothing starts on the peer.
    left_off: Vec<GuestConfig>,
    /// Resources that the peer now serves but whose guests do not run there, and why.
    off: Vec<Failure>,
}

/// A resource, with its position in the drain for progress messages, such as `3 of 7`.
type Numbered<'a> = (String, &'a Arc<ResourceConfig>);

/// How the move of one resource has ended.
struct Attempt<'a> {
    /// The NBD clients that it had before.
    clients: Option<String>,
    stop: Stop,
    /// Its guest was shut down after a failed migration.
    is_fallback: bool,
    kill: Option<Kill>,
    /// The guest whose start on the peer is to be awaited, and the guest that nothing will start there.
    moved: Result<(Option<AwaitedGuest<'a>>, Option<GuestConfig>), ErrorReport>,
}

/// The command `node drain`.
pub(crate) struct Drain<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) mover: &'a Mover,
    pub(crate) switches: Switches<'a>,
}

impl Drain<'_> {
    /// Plans the moves, sets standby so that nothing comes back meanwhile, and moves the resources.
    pub(crate) fn run(
        &self,
        restart: Restart,
        timeout: Option<Duration>,
        answers: &mut dyn Answers,
    ) -> Outcome {
        let progress = &mut Progress::new(answers);
        let move_timeout = timeout.unwrap_or(FOREVER).min(Timeout::Commit.get());
        let plan = self.plan(restart, move_timeout, progress)?;
        if self.switches.is_dry_run {
            return Ok(Reply::Plan(Box::new(plan)));
        }
        for guest in &plan.guests {
            progress.tell(guest.to_string());
        }
        plan.refusal.map_or(Ok(()), Err)?;
        let standby = self.switches.change(|now| now.standby = true);
        let is_new_standby = standby.map_err(|report| suggest_single_moves(self.daemon, report))?;
        // The peer may have been drained since the plan was made.
        let view = self.mover.peers.view(None);
        if view.fact(|peer| needs_this_node(self.daemon, peer)) == Fact::Yes {
            if is_new_standby {
                self.switches.change(|now| now.standby = false)?;
            }
            return Err(both_in_standby_report(self.daemon));
        }
        let drained = match view.status() {
            Ok(_) => self.move_all(restart, move_timeout, progress),
            Err(silence) => Drained {
                stay: Vec::from_iter(
                    serving(self.daemon)
                        .iter()
                        .map(|resource| (resource.name.clone(), self.peer_is_silent(silence))),
                ),
                ..Drained::default()
            },
        };
        let has_moved_nothing = drained.moved == 0
            && !drained.stay.is_empty()
            && serving(self.daemon).len() == drained.stay.len();
        let ends_standby = is_new_standby && has_moved_nothing;
        let outcome = self.report(&drained, is_new_standby || drained.moved > 0, ends_standby);
        if ends_standby {
            self.switches.change(|now| now.standby = false)?;
        }
        name_kills(outcome, &drained.kills)
    }

    /// Runs the checks of all moves. The plan has a refusal if one of them fails.
    fn plan(
        &self,
        restart: Restart,
        move_timeout: Duration,
        progress: &mut Progress<'_>,
    ) -> Result<CommandPlan, ErrorReport> {
        let view = self.mover.peers.view(None);
        let mut planner = Planner::new(
            self.mover,
            Reason::Drain,
            self.switches.is_dry_run,
            Some(move_timeout),
        );
        if self.switches.would_change(|now| now.standby = true)? {
            planner.plan.would.push(standby_step(self.daemon));
        }
        if view.fact(|peer| needs_this_node(self.daemon, peer)) == Fact::Yes {
            return Err(both_in_standby_report(self.daemon));
        }
        for resource in serving(self.daemon) {
            match view.status() {
                Ok(_) => planner.add(&resource, restart, progress),
                Err(silence) => planner.refuse(&resource, self.peer_is_silent(silence)),
            }
        }
        let is_standby = self.switches.file.now().standby;
        let mut plan =
            planner.finish(|refused| still_serves(self.daemon, is_standby, refused, &[]));
        if restart == Restart::Never {
            plan.require_live(format!("{} is not drained", self.daemon.name()));
            plan.refusal = plan
                .refusal
                .or_else(|| check_all_managed(self.daemon).err());
        }
        Ok(plan)
    }

    /// Why nothing moves to a peer that does not answer. It may itself have been drained, and be about to shut down.
    fn peer_is_silent(&self, silence: &RpcError) -> ErrorReport {
        let peer = self.daemon.peer_name();
        let why = format!("{peer} does not answer, and may be in standby, too ({silence})");
        Code::NotDrained.error("", why).next(format!(
            "check whether the daemon of {peer} runs, and the link to it"
        ))
    }

    /// Words the result. It is an error if standby has ended, a resource has stayed, or a moved guest does not run.
    fn report(&self, drained: &Drained, changed: bool, ends_standby: bool) -> Outcome {
        let (node, peer) = (self.daemon.name(), self.daemon.peer_name());
        let moved = drained.moved;
        let mut notes = String::new();
        if !drained.restarted.is_empty() {
            notes += &format!(
                "; restarted there instead of migrated: {}",
                drained.restarted.join(", ")
            );
        }
        if !drained.left_off.is_empty() {
            notes += &manual_start_advice(&drained.left_off, peer);
        }
        // Nothing else names these guests: `status` takes them for switched off on purpose.
        let refuse = |mut report: ErrorReport| {
            report.why += &notes;
            Err(report)
        };
        if let Err(mut report) = check_still_in_standby(self.daemon, self.switches.file) {
            report.why += &format!("; {moved} moved to {peer} before that");
            return refuse(report);
        }
        if !drained.stay.is_empty() {
            return refuse(still_serves(
                self.daemon,
                !ends_standby,
                &drained.stay,
                &drained.off,
            ));
        }
        if !drained.off.is_empty() {
            return refuse(guests_not_running_report(self.daemon, &drained.off));
        }
        let left = match drained.cut_off.is_empty() {
            true => String::new(),
            false => format!(
                "; these clients were not moved, and have no disk until they connect to {peer}: {}",
                drained.cut_off.join("; ")
            ),
        };
        done(
            changed,
            match (changed, moved) {
                (false, _) => format!("{node} is already in standby and serves nothing"),
                (_, 0) => format!("{node} is in standby; it served nothing"),
                _ => format!("{node} is in standby: {moved} moved to {peer}{left}{notes}"),
            },
        )
    }

    /// Moves all resources to the peer, also one that arrives meanwhile by an earlier order. One that comes back
    /// because its guest did not start there is not moved again. All guests boot at the same time, and are waited for
    /// together.
    fn move_all(
        &self,
        restart: Restart,
        move_timeout: Duration,
        progress: &mut Progress<'_>,
    ) -> Drained {
        let mut drained = Drained::default();
        let mut tried = BTreeSet::new();
        let mut awaited = Vec::new();
        while check_still_in_standby(self.daemon, self.switches.file).is_ok() {
            let mut served_here = serving(self.daemon);
            served_here.retain(|it| tried.insert(it.id()));
            if served_here.is_empty() {
                break;
            }
            let place = |index| format!("{index} of {}", served_here.len());
            let numbered = Vec::from_iter((1_usize..).map(place).zip(&served_here));
            for wave in waves(&numbered, |(_, resource)| resource.guest.is_some()) {
                if check_still_in_standby(self.daemon, self.switches.file).is_err() {
                    break;
                }
                let attempts = self.move_wave(wave, restart, move_timeout, progress);
                for (one, attempt) in wave.iter().zip(attempts) {
                    awaited.extend(self.record(one, attempt, &mut drained, progress));
                }
            }
        }
        let absent = await_guests_on_peer(self.mover, awaited, progress);
        for failure in absent.not_running {
            let (name, report) = (failure.resource.name.clone(), failure.report);
            progress.tell(report.summary());
            // `is_back`: the peer has handed the resource back, because the guest did not start there.
            match failure.is_back {
                true => {
                    drained.moved -= 1;
                    drained.stay.push((name, report));
                }
                false => drained.off.push((name, report)),
            }
        }
        drained
    }

    /// Adds the end of a move to `drained`. Returns the guest whose start on the peer is to be awaited.
    fn record<'a>(
        &self,
        (place, resource): &Numbered<'_>,
        attempt: Attempt<'a>,
        drained: &mut Drained,
        progress: &mut Progress<'_>,
    ) -> Option<AwaitedGuest<'a>> {
        let (name, local) = (&resource.name, self.mover.local(resource));
        drained
            .kills
            .extend(attempt.kill.map(|kill| (Arc::clone(resource), kill)));
        match attempt.moved {
            Ok((guest, left_off)) => {
                if attempt.is_fallback && left_off.is_none() {
                    drained
                        .restarted
                        .extend(resource.guest.iter().map(|guest| guest.domain.clone()));
                }
                drained.moved += 1;
                let cut_off = attempt.clients.map(|clients| format!("{name}: {clients}"));
                drained.cut_off.extend(cut_off);
                if let Some(guest) = left_off {
                    let (domain, peer) = (&guest.domain, local.peer_name());
                    progress.tell(format!("{domain} is off: nothing starts it on {peer}"));
                    drained.left_off.push(guest);
                }
                return guest;
            }
            // Its migration failed after the volume had moved.
            Err(report) if attempt.stop == Stop::Migrates && !local.is_primary() => {
                progress.tell(report.summary());
                drained.moved += 1;
                drained.off.push((name.clone(), report));
            }
            Err(report) => {
                progress.tell(format!("{place}: {name} stays: {}", report.why));
                drained.stay.push((name.clone(), report));
            }
        }
        None
    }

    /// Moves the resources of a wave at the same time. The client gets the progress of the first one.
    fn move_wave(
        &self,
        wave: &[Numbered<'_>],
        restart: Restart,
        move_timeout: Duration,
        progress: &mut Progress<'_>,
    ) -> Vec<Attempt<'_>> {
        let peer = self.daemon.peer_name();
        for (place, resource) in wave {
            progress.tell(format!("{place}: moving {} to {peer}", resource.name));
        }
        thread::scope(|scope| {
            let threads = wave.iter().enumerate().map(|(index, one)| {
                let run = move || {
                    self.move_one(one, restart, move_timeout, &mut Progress::new(&mut Nobody))
                };
                let thread = thread::Builder::new().name("drain".to_owned());
                (index > 0).then(|| thread.spawn_scoped(scope, run).ok())?
            });
            let mut attempts = Vec::new();
            for (one, thread) in wave.iter().zip(Vec::from_iter(threads)) {
                let Some(thread) = thread else {
                    attempts.push(self.move_one(one, restart, move_timeout, progress));
                    continue;
                };
                let remind = || progress.remind(|| format!("{}: still moving", one.1.name));
                (Wait::new(FOREVER).fast().reporting(remind)).until(|| thread.is_finished());
                attempts.push(thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
            }
            attempts
        })
    }

    fn move_one(
        &self,
        (place, resource): &Numbered<'_>,
        restart: Restart,
        move_timeout: Duration,
        progress: &mut Progress<'_>,
    ) -> Attempt<'_> {
        let (name, local) = (&resource.name, self.mover.local(resource));
        let peer = self.daemon.peer_name();
        // Detect a guest that was started or stopped outside twinblk, before choosing how to stop it.
        self.mover.notice_start(resource, progress);
        let clients = clients_left_behind(local);
        let check_may_go_on = || {
            // A running task may *pin* the resource: it needs it to stay on its Primary.
            check_unpinned(&self.daemon.board, name)?;
            check_still_in_standby(self.daemon, self.switches.file)
        };
        let attempt = |stop, progress: &mut Progress<'_>| {
            let guest = await_guest(self.daemon, &self.mover.moves, stop, resource);
            let left_off = guest_left_off(local, stop);
            check_may_go_on()?;
            if restart == Restart::Never && stop != Stop::Migrates && local.has_guest() {
                let why = "its guest would be shut down, which was not so when the drain began";
                return Err(Code::NotLive.error("", why));
            }
            self.mover.move_volume(
                Reason::Drain,
                stop,
                resource,
                Some(move_timeout),
                progress,
                check_may_go_on,
            )?;
            Ok::<_, ErrorReport>((guest, left_off))
        };
        let watch = KillWatch::begin(&self.daemon.board, resource);
        let planned = restart.first_choice(local);
        let (stop, moved) = match attempt(planned, progress) {
            Err(report)
                if restart == Restart::IfNeeded
                    && is_not_migrated(&report)
                    && local.is_primary() =>
            {
                progress.tell(format!("{place}: {}; restarting it on {peer}", report.why));
                (Stop::Asked, attempt(Stop::Asked, progress))
            }
            moved => (planned, moved),
        };
        Attempt {
            clients,
            stop,
            is_fallback: stop != planned,
            kill: watch.kill(),
            moved,
        }
    }
}

/// The line of a plan for a node that goes into standby.
pub(super) fn standby_step(daemon: &Daemon) -> String {
    format!("{}: stop taking over automatically", daemon.name())
}

/// Adds the advice to use `move`, which works even if the standby cannot be stored.
fn suggest_single_moves(daemon: &Daemon, mut report: ErrorReport) -> ErrorReport {
    if daemon.node().is_data() {
        let peer = daemon.peer_name();
        // `ErrorReport::next` would replace the general steps of this error.
        report.next.push(format!(
            "or move each resource by itself: twinadm move RES {peer}"
        ));
    }
    report
}

/// Refuses to go on once `node resume` has ended the standby: perhaps the other node should have been drained. A
/// client that is gone changes nothing, since its connection may just have failed.
fn check_still_in_standby(
    daemon: &Daemon,
    automation_file: &AutomationFile,
) -> Result<(), ErrorReport> {
    if automation_file.now().standby {
        return Ok(());
    }
    let node = daemon.name();
    let what = format!("{node} is not drained");
    let why = "`node resume` has ended its standby meanwhile";
    Err(Code::NotDrained
        .error(what, why)
        .next("to see where each resource is now: twinadm status")
        .next(format!("to move one back: twinadm move RESOURCE {node}")))
}

fn serving(daemon: &Daemon) -> Vec<Arc<ResourceConfig>> {
    let mut all = daemon.resources().all();
    all.retain(|resource| Local::new(daemon, resource).is_primary());
    all
}

/// Whether the peer is in standby, too, while either node serves something: then this node must not be drained.
fn needs_this_node(daemon: &Daemon, peer: &Status) -> bool {
    let mut theirs = peer.resources.iter();
    let serves = theirs.any(|it| it.is_primary());
    peer.cluster.standby && (serves || !serving(daemon).is_empty())
}

fn both_in_standby_report(daemon: &Daemon) -> ErrorReport {
    let (node, peer) = (daemon.name(), daemon.peer_name());
    let what = format!("{node} is not drained");
    let why = format!(
        "{peer} is in standby, too: if resources moved there, no node could take them over"
    );
    Code::NotDrained
        .error(what, why)
        .next(format!("twinadm node resume {peer}"))
        .next(format!("then: twinadm node drain {node}"))
}

fn guests_not_running_report(daemon: &Daemon, off: &[Failure]) -> ErrorReport {
    let (node, peer) = (daemon.name(), daemon.peer_name());
    let what = format!(
        "{node} is in standby and serves nothing, but {peer} does not run the guests of {}",
        names(off)
    );
    // The same id as for a single `move` that only gave up waiting.
    let is_slow = |(_, it): &Failure| it.id == Code::TimedOut;
    let id = match off.iter().all(is_slow) {
        true => Code::TimedOut,
        false => Code::GuestNotStarted,
    };
    id.error(what, reasons(off)).steps(first_steps(off))
}

/// `not_running`: resources that did move, but whose guests do not run on the peer.
fn still_serves(
    daemon: &Daemon,
    is_standby: bool,
    stay: &[Failure],
    not_running: &[Failure],
) -> ErrorReport {
    let (node, peer) = (daemon.name(), daemon.peer_name());
    let mut what = match is_standby {
        true => format!("{node} is in standby and still serves {}", names(stay)),
        false => format!(
            "{node} is not drained: nothing has moved, since it cannot give up {}",
            names(stay)
        ),
    };
    if !not_running.is_empty() {
        what += &format!("; {peer} does not run the guests of {}", names(not_running));
    }
    let why = reasons(&[stay, not_running].concat());
    let mut report = Code::NotDrained
        .error(what, why)
        .steps(first_steps(stay))
        .next(format!("then: twinadm node drain {node}"));
    let mut unmigrated = stay.to_vec();
    unmigrated.retain(|(_, report)| is_not_migrated(report));
    if !unmigrated.is_empty() {
        report = report.next(format!(
            "or restart the guests of {} on {peer}: twinadm node drain {node} --restart",
            names(&unmigrated)
        ));
    }
    report.steps(is_standby.then(|| format!("or cancel the standby: twinadm node resume {node}")))
}

fn names(failures: &[Failure]) -> String {
    Vec::from_iter(failures.iter().map(|(name, _)| name.as_str())).join(", ")
}

pub(super) fn reasons(failures: &[Failure]) -> String {
    let reason = |(name, report): &Failure| format!("{name}: {}", report.why);
    Vec::from_iter(failures.iter().map(reason)).join("; ")
}

fn first_steps(failures: &[Failure]) -> impl Iterator<Item = &String> {
    failures.iter().take(1).flat_map(|(_, report)| &report.next)
}
