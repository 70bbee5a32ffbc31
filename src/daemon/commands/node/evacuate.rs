//! `node evacuate`: moves the running guests away from a host that shuts down, and asks for them back afterwards.
//!
//! systemd runs it during a shutdown, with a time limit. The node goes into *standby*, in which it takes nothing over.
//! Each guest is migrated live, or else shut down and started on the peer. If the peer is not in sync, its resync is
//! awaited first. During a *cluster stop*, which shuts down the guests of both hosts, nothing is moved.
//!
//! This standby ends with the process, so a boot has nothing to undo, and the stored standby of `node drain` is
//! untouched.
//!
//! Invariant: if both hosts shut down at once, no guest goes to and fro. Each is in standby before it asks the other,
//! and moves nothing to a host in standby.

use std::sync::Arc;

use replicator::io::clock;
use replicator::types::Instant;
use twinblk_api::{Code, ErrorReport, Problem, Reply};

use super::await_resyncs::{await_resync, is_peer_behind};
use super::drain::{Drain, reasons, standby_step};
use super::maintenance::Switches;
use crate::commands::guest::kills::{KillWatch, name_kills};
use crate::commands::guest::migrate::migrate_or_stop;
use crate::commands::guest::probe::probe;
use crate::commands::guest::stop::{request_guest_stop, time_to_stop};
use crate::commands::power::cluster::await_stop;
use crate::commands::role::destination::Destination;
use crate::commands::role::manual_placement::placement_policy;
use crate::commands::role::move_plan::{Planner, Restart, guest_plan, guests_left};
use crate::commands::{Outcome, done};
use crate::report::progress::Progress;
use crate::state::guest_rules::Departure;
use crate::state::replicas::serves;
use crate::tasks::cancel::{Cause, end_backups};
use crate::tasks::reconcile::is_peer_seen;
use twinblk_host::config::{ResourceConfig, service_of};
use twinblk_host::wait::{self, Timeout, Wait, fixed};
use twinblk_net::request::Answers;
use twinblk_policy::guests::Stop;
use twinblk_policy::reception::{Load, Reason};

/// Carries out `node evacuate`, with the same handles that a drain uses.
pub(crate) fn evacuate(drain: &Drain<'_>, answers: &mut dyn Answers) -> Outcome {
    if drain.switches.is_dry_run {
        return plan_evacuation(drain, &mut Progress::new(answers));
    }
    let (daemon, mover) = (drain.daemon, drain.mover);
    let (name, peer) = (daemon.name(), daemon.peer_name());
    let began = clock::now();
    let is_cluster_stop = daemon.power().note_host_shutdown();
    let mut progress = Progress::new(answers);
    // A cluster stop ends the backups itself.
    let stop = is_cluster_stop.then(|| await_stop(daemon, &mut progress));
    // End running backups now: systemd next unmounts the file server that they write to, and takes the network down.
    end_backups(daemon, Cause::HostShutdown, &mut progress);
    if let Some(stop) = stop {
        stop?;
        return done(
            false,
            format!("{name} moves nothing: the cluster is stopped"),
        );
    }
    // Maintenance and frozen automation both forbid automatic moves.
    if drain.switches.file.now().forbids_automatic_moves() {
        let why = "maintenance is on, or automation is frozen";
        return done(false, format!("{name} keeps its guests: {why}"));
    }
    let Switches { quorum, file, .. } = drain.switches;
    // The standby of `node drain` outlasts the reboot, and keeps its advice.
    let was_standby = file.now().standby;
    if !was_standby {
        let problem = Problem::new(
            Code::Standby,
            format!("{name} is in standby while it shuts down"),
        )
        .why("it takes nothing over automatically")
        .steps(["none; the standby ends when its daemon starts again"]);
        quorum.explain_standby(Some(problem));
    }
    file.set_transient_standby(true, |automation| quorum.set_automation(automation));
    // A libvirt that hangs must not delay the shutdown once for each guest.
    wait::within(Timeout::Query, || {
        for resource in daemon.resources().all() {
            mover.notice_start(&resource, &mut progress);
        }
    });
    let guests = guests_to_move(drain);
    wait::within(Timeout::Peer, || {
        let moving = guests.iter().map(|resource| mover.local(resource));
        let planned = Vec::from_iter(
            moving.filter_map(|local| guest_plan(local, Restart::IfNeeded.first_choice(local))),
        );
        for guest in planned.iter().chain(&guests_left(daemon, &planned)) {
            progress.tell(guest.to_string());
        }
    });
    // Record the shutdown as the reason for leaving, also for guests that cannot be moved: they may fail over once the
    // host is off.
    for resource in &guests {
        let departure = Some(Departure::Shutdown);
        mover.moves.set_departure(daemon, resource, departure);
    }
    let watches = Vec::from_iter(
        (guests.iter()).map(|resource| (resource, KillWatch::begin(&daemon.board, resource))),
    );
    let mut evacuation = Evacuation {
        drain,
        count: guests.len(),
        moved: 0,
        stay: Vec::new(),
    };
    let moves = || evacuation.run(&guests, began, &mut progress);
    if let Err(report) = daemon.power().during_evacuation(moves) {
        evacuation.stay.push(report.why);
    }
    let Evacuation { moved, stay, .. } = evacuation;
    let killed =
        |(resource, watch): &(&Arc<_>, KillWatch)| Some((Arc::clone(resource), watch.kill()?));
    let kills = Vec::from_iter(watches.iter().filter_map(killed));
    let count = format!("{moved} of {} guests moved to {peer}", guests.len());
    // A cluster stop may have begun meanwhile, for example because the peer's UPS is low. The host must then stay up
    // until its remaining guests are off.
    if daemon.power().note_host_shutdown() {
        let stopped = await_stop(daemon, &mut progress);
        let outcome = stopped.and_then(|summary| done(true, format!("{count}; {summary}")));
        return name_kills(outcome, &kills);
    }
    let outcome = match stay.is_empty() {
        true => done(
            !was_standby || moved > 0,
            format!("{name} is in standby until its daemon restarts: {count}"),
        ),
        false => Err(Code::NotDrained
            .error(count, stay.join("; "))
            .next("the others are shut down with the host")
            .next(format!("if the host stays up: twinadm node resume {name}"))),
    };
    name_kills(outcome, &kills)
}

/// The dry run. Unlike a drain, an evacuation moves the other guests even if one is refused.
fn plan_evacuation(drain: &Drain<'_>, progress: &mut Progress<'_>) -> Outcome {
    let (daemon, peer) = (drain.daemon, drain.daemon.peer_name());
    let mut planner = Planner::new(drain.mover, Reason::Evacuation, true, None);
    let is_cluster_stop = daemon.read(|board| board.power.stop.is_on());
    if !is_cluster_stop && !drain.switches.file.now().forbids_automatic_moves() {
        if !drain.switches.file.now().standby {
            planner.plan.would.push(standby_step(daemon));
        }
        for resource in daemon.resources().all() {
            probe(drain.mover.local(&resource), progress);
        }
        for resource in guests_to_move(drain) {
            let local = drain.mover.local(&resource);
            let awaits_resync = daemon
                .read(|board| is_peer_behind(board, &resource) && is_peer_seen(daemon, board))
                && Destination::new(drain.mover, Reason::Evacuation, &resource)
                    .check(Load::Volume)
                    .is_ok();
            if awaits_resync {
                let step = format!("{}: wait for {peer} to catch up", resource.name);
                planner.plan.would.push(step);
                planner.accept(local, Restart::IfNeeded.first_choice(local), None);
            } else {
                planner.add(&resource, Restart::IfNeeded, progress);
            }
        }
    }
    let plan = planner.finish(|refused| {
        let what = format!("not all guests would move to {peer}");
        Code::NotDrained
            .error(what, reasons(refused))
            .next("fix that, or they are shut down with the host")
    });
    Ok(Reply::Plan(Box::new(plan)))
}

/// The resources whose guests run here and would run on the peer, services first and then by priority. With `failover =
/// "manual"` the operator places the resource, so it is left out.
fn guests_to_move(drain: &Drain<'_>) -> Vec<Arc<ResourceConfig>> {
    let daemon = drain.daemon;
    let mut all = daemon.resources().all();
    all.retain(|resource| {
        let runs = daemon.read(|board| {
            // A service counts even if it has stopped: systemd stops its units as soon as the shutdown begins.
            let is_wanted = board.known(resource.id()).guest.is_wanted();
            serves(board, resource) && (is_wanted || service_of(resource).is_some())
        });
        let mut guest = resource.guest.iter();
        let follows = guest.any(|guest| guest.start_on_failover || guest.migration.is_some());
        runs && follows && !placement_policy(daemon, resource).manual
    });
    all.sort_by_key(|it| (service_of(it).is_none(), it.priority));
    all
}

/// The moves of one evacuation.
struct Evacuation<'a> {
    drain: &'a Drain<'a>,
    count: usize,
    moved: usize,
    /// Why guests have not moved.
    stay: Vec<String>,
}

impl Evacuation<'_> {
    /// Moves the guests that can move now, and the others after their resyncs. Fails if the peer takes no more.
    fn run(
        &mut self,
        guests: &[Arc<ResourceConfig>],
        began: Instant,
        progress: &mut Progress<'_>,
    ) -> Result<(), ErrorReport> {
        let drain = self.drain;
        let mut waiting = guests.to_vec();
        loop {
            let has_caught_up =
                |it: &mut Arc<_>| !drain.daemon.read(|board| is_peer_behind(board, it));
            self.move_all(
                &Vec::from_iter(waiting.extract_if(.., has_caught_up)),
                progress,
            )?;
            let Some(slowest) = waiting.iter().max_by_key(|it| time_to_stop(it)) else {
                return Ok(());
            };
            // Reserve time for the slowest guest to stop, but at most half of the limit: without the resync, no guest
            // moves at all.
            let reserve = time_to_stop(slowest).min(fixed::EVACUATION / 2);
            let deadline = began.plus(fixed::EVACUATION.saturating_sub(reserve));
            let is_wanted = || check_peer_stays_up(drain, slowest).is_ok();
            if !await_resync(drain.daemon, &waiting, deadline, progress, is_wanted) {
                // The resync has not finished. Attempt the moves anyway, so that their errors explain why these guests
                // stay.
                return self.move_all(&waiting, progress);
            }
        }
    }

    /// Migrates each guest, or else restarts it on the peer: here it would be shut down anyway. Fails if the peer
    /// takes no more.
    fn move_all(
        &mut self,
        guests: &[Arc<ResourceConfig>],
        progress: &mut Progress<'_>,
    ) -> Result<(), ErrorReport> {
        let (drain, peer) = (self.drain, self.drain.daemon.peer_name());
        let mut restarts = Vec::new();
        for resource in guests {
            // `Migrates` is a live migration, and `Asked` a shutdown by the steps of `on-demote`. Migrations and
            // services go one at a time. Guests that must reboot are collected, so that they can shut down in parallel.
            let stop = migrate_or_stop(drain.mover.local(resource), Stop::Asked);
            if stop != Stop::Migrates && service_of(resource).is_none() {
                restarts.push(&**resource);
                continue;
            }
            match self.attempt(resource, stop, progress)? {
                Err(report)
                    if stop == Stop::Migrates
                        && drain.daemon.read(|board| serves(board, resource)) =>
                {
                    let name = &resource.name;
                    progress.tell(format!("{name}: {}; restarting it on {peer}", report.why));
                    restarts.push(resource);
                }
                outcome => self.record_outcome(outcome),
            }
        }
        match restarts[..] {
            [] => {}
            [resource] => {
                let outcome = self.attempt(resource, Stop::Asked, progress)?;
                self.record_outcome(outcome);
            }
            _ => self.restart_together(&restarts, progress)?,
        }
        Ok(())
    }

    /// Asks all guests to shut down, and moves each when it is off. One after the other, four guests that take five
    /// minutes would use up the time that systemd gives.
    fn restart_together(
        &mut self,
        guests: &[&ResourceConfig],
        progress: &mut Progress<'_>,
    ) -> Result<(), ErrorReport> {
        let mover = self.drain.mover;
        let mut asked = Vec::new();
        for &resource in guests {
            check_peer_stays_up(self.drain, resource)?;
            match mover.prepare(Reason::Evacuation, Stop::Asked, resource, None, progress) {
                Ok(_) => asked.push((
                    resource,
                    request_guest_stop(mover.local(resource), Stop::Asked),
                )),
                Err(report) => self.record_outcome(Err(report)),
            }
        }
        while let Some(longest) = asked
            .iter()
            .map(|(resource, _)| time_to_stop(resource))
            .max()
        {
            let wait = Wait::new(longest).reporting(|| {
                progress.remind(|| format!("waiting for {} guests to shut down", asked.len()));
            });
            let next = wait.poll(|| asked.iter().position(|(_, request)| request.is_over()));
            // The request keeps the guest off until it has moved.
            let (resource, _request) = asked.remove(next.known().unwrap_or(0));
            let outcome = self.attempt(resource, Stop::Asked, progress)?;
            self.record_outcome(outcome);
        }
        Ok(())
    }

    /// Moves one resource. The inner result is that move's. The outer error ends the evacuation: the peer accepts no
    /// more resources, or the standby has ended.
    fn attempt(
        &self,
        resource: &ResourceConfig,
        stop: Stop,
        progress: &mut Progress<'_>,
    ) -> Result<Outcome, ErrorReport> {
        let (drain, peer) = (self.drain, self.drain.daemon.peer_name());
        check_peer_stays_up(drain, resource)?;
        let place = format!("{} of {}", self.moved + self.stay.len() + 1, self.count);
        progress.tell(format!("{place}: moving {} to {peer}", resource.name));
        let (mover, check) = (drain.mover, || check_in_standby(drain));
        Ok(mover.move_volume(Reason::Evacuation, stop, resource, None, progress, check))
    }

    fn record_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Ok(_) => self.moved += 1,
            Err(report) => self.stay.push(report.summary()),
        }
    }
}

/// Fails if this node's standby has ended, or the peer accepts no resource, for example because it shuts down, too.
fn check_peer_stays_up(drain: &Drain<'_>, resource: &ResourceConfig) -> Result<(), ErrorReport> {
    check_in_standby(drain)?;
    Destination::new(drain.mover, Reason::Evacuation, resource).check(Load::Volume)
}

fn check_in_standby(drain: &Drain<'_>) -> Result<(), ErrorReport> {
    let why = "`node resume` has ended the standby";
    match drain.switches.file.now().standby {
        true => Ok(()),
        false => Err(Code::NotDrained.error("the guest stays", why)),
    }
}
