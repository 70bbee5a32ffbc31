//! Overlaps one or two verbs and a fault. Afterwards all daemons run again.

use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use testkit::clock::pause;
use testkit::cluster::{Cluster, HOSTS, NAMES};
use testkit::error::Result;
use testkit::wait::holds_within;

use super::Session;
use crate::verbs::lab::commands::Running;
use crate::verbs::lab::{Status, TIMEOUT, commands, files, hosts, observe, peer};
use crate::verbs::model::{Action, Outcome, Upset, check_served, successors};
use crate::verbs::schedule::{Disturbance, Fault, Moment};
use crate::verbs::tally::Event;

/// Short, since a small volume is half written for a few milliseconds only.
const MOMENT_POLL: Duration = Duration::from_micros(500);

/// Runs the actions, and tells the model and the tally what has happened.
pub(super) fn run(
    session: &mut Session<'_>,
    actions: &[Action],
    how: Disturbance,
) -> Result<Vec<Outcome>> {
    let mut outcomes = Vec::from_iter(actions.iter().map(|action| action.ended(false)));
    for action in actions {
        commands::prepare(session.cluster, action)?;
    }
    let (first, mut running) = (&actions[0], Vec::new());
    // Every state that the verbs may pass through.
    let passing = successors(&session.worlds[..1], &outcomes);
    let probe = |cluster: &Cluster| {
        let name = &first.resource;
        let mut served = observe::served(cluster, &Status::of(cluster), name).into_iter();
        served.try_for_each(|(number, image)| check_served(&passing, name, number, &image))
    };
    let overlapped = run_until(session, first, how.moment, &mut running)?;
    if how.suspends {
        running[0].signal(Signal::SIGSTOP);
    }
    if let Some(second) = actions.get(1) {
        let moment = how.fault.map_or(Moment::Percent(0), |_| how.fault_moment);
        run_until(session, second, moment, &mut running)?;
        if overlapped {
            let (one, other) = (first.kind(), second.kind());
            session
                .tally
                .note(Event::Overlap(one.min(other), one.max(other)));
        }
        if how.suspends && how.fault.is_none() {
            // It may wait for the first one.
            holds_within(usual_duration(session, second) * 4, || {
                running[1].has_ended()
            });
            probe(session.cluster)?;
        }
    }
    let host = if how.is_local {
        first.host
    } else {
        peer(first.host)
    };
    let strike = |fault| strike(session, fault, host, &mut running, probe);
    let fault = how.fault.map(strike).transpose()?;
    running[0].signal(Signal::SIGCONT);
    for (outcome, running) in outcomes.iter_mut().zip(running) {
        outcome.succeeded = commands::end(session.cluster, running)?.0;
    }
    session.note(&outcomes)?;
    if let Some(fault) = fault {
        session.tally.note(Event::Fault(fault));
        for world in session.worlds.iter_mut().filter(|_| fault.wipes()) {
            world.note_replaced(host);
        }
        if (fault.wipes() || fault == Fault::CrashHost) && actions.len() == 1 {
            session.promote(host)?;
        }
    }
    Ok(outcomes)
}

/// How long a verb takes on this machine. One that has not run alone yet is taken for an average one.
fn usual_duration(session: &Session<'_>, action: &Action) -> Duration {
    let (all, count) = (&session.durations, session.durations.len().max(1));
    let average = all.values().sum::<Duration>().div_f64(count as f64);
    all.get(&action.kind()).copied().unwrap_or(average)
}

/// Starts an action, and returns whether it has lasted until `moment`.
fn run_until(
    session: &Session<'_>,
    action: &Action,
    moment: Moment,
    all: &mut Vec<Running>,
) -> Result<bool> {
    let disk = files::disk(session.cluster, action.host, &action.resource, 0);
    let modified = || fs::metadata(&disk).and_then(|it| it.modified()).ok();
    let (before, usual) = (modified(), usual_duration(session, action));
    let mut running = commands::begin(session.cluster, action)?;
    session.cluster.note(format!(
        "{:?} begins on {}",
        action.kind(),
        NAMES[action.host]
    ));
    let has_lasted = loop {
        let elapsed = running.begun.elapsed();
        let has_come = match moment {
            Moment::Percent(percent) => elapsed >= usual.mul_f64(percent as f64 / 100.0),
            Moment::FirstWrite => modified() != before || elapsed > TIMEOUT,
        };
        if has_come || running.has_ended() {
            break has_come;
        }
        pause(MOMENT_POLL);
    };
    all.push(running);
    Ok(has_lasted)
}

fn crash(session: &mut Session<'_>, host: usize, running: &mut [Running]) {
    session.cluster.signal(host, Signal::SIGSTOP);
    running
        .iter_mut()
        .filter(|it| it.host == host)
        .for_each(Running::crash);
    session.crash(host);
}

/// Returns the fault that has happened: a host with the only current replica is not replaced.
fn strike(
    session: &mut Session<'_>,
    fault: Fault,
    host: usize,
    running: &mut [Running],
    probe: impl Fn(&Cluster) -> Result<()>,
) -> Result<Fault> {
    session.cluster.note(format!("{fault:?} ({})", NAMES[host]));
    match fault {
        Fault::KillCommand => running[0].signal(Signal::SIGKILL),
        Fault::InterruptCommand => running[0].signal(Signal::SIGINT),
        Fault::HangUp => running[0].signal(Signal::SIGHUP),
        Fault::KillDaemon => {
            session.tracker.upsets.note(host, Upset::Restart);
            session.cluster.kill(host);
            session.cluster.boot(host)?;
        }
        Fault::RestartDaemon => {
            session.tracker.upsets.note(host, Upset::Restart);
            session.cluster.stop(host, TIMEOUT)?;
            session.cluster.boot(host)?;
        }
        Fault::StallDaemon => {
            session.tracker.upsets.note(host, Upset::Failure);
            session.cluster.pause(host, true);
            hosts::await_takeover(session.cluster, peer(host));
            probe(session.cluster)?;
            session.cluster.pause(host, false);
        }
        Fault::CrashBoth => {
            for host in HOSTS {
                crash(session, host, running);
            }
            session.cluster.boot(host)?;
            session.cluster.boot(peer(host))?;
        }
        Fault::CrashHost | Fault::LoseRootDisk | Fault::ReplaceHost => {
            crash(session, host, running);
            running[0].signal(Signal::SIGCONT);
            hosts::await_takeover(session.cluster, peer(host));
            probe(session.cluster)?;
            // Files are copied to a new host only while no command edits them.
            let is_idle = running.iter_mut().all(Running::has_ended);
            if fault == Fault::CrashHost || !is_idle || !session.status().serves_alone(peer(host)) {
                session.cluster.boot(host)?;
                return Ok(Fault::CrashHost);
            }
            session.tracker.upsets.note(host, Upset::Amnesia);
            hosts::replace(session.cluster, host, fault == Fault::LoseRootDisk)?;
        }
    }
    Ok(fault)
}
