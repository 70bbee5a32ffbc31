//! Overlaps one or two verbs and a fault. Afterwards all daemons run again.

use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use testkit::clock::pause;
use testkit::cluster::{HOSTS, NAMES};
use testkit::wait::holds_within;

use crate::verbs::error::Result;
use crate::verbs::lab::{Lab, Running, TIMEOUT, peer};
use crate::verbs::model::{Action, Outcome, Upset, World, check_served, successors};
use crate::verbs::schedule::{Disturbance, Fault, Moment};

/// Short, since a small volume is half written for a few milliseconds only.
const MOMENT_POLL: Duration = Duration::from_micros(500);

pub(crate) struct Raced {
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) overlapped: bool,
    /// The fault that really happened, and its host.
    pub(crate) fault: Option<(Fault, usize)>,
}

struct Race<'a> {
    lab: &'a mut Lab,
    running: Vec<Running>,
    /// Every state that the verbs may pass through.
    passing: Vec<World>,
    subject: &'a str,
}

pub(crate) fn race(
    lab: &mut Lab,
    world: &World,
    actions: &[Action],
    how: Disturbance,
) -> Result<Raced> {
    let undecided = |action: &Action| Outcome {
        action: action.clone(),
        succeeded: false,
    };
    let mut outcomes = Vec::from_iter(actions.iter().map(undecided));
    actions.iter().try_for_each(|it| lab.prepare(it))?;
    let first = &actions[0];
    let mut race = Race {
        lab,
        running: Vec::new(),
        passing: successors(std::slice::from_ref(world), &outcomes),
        subject: &first.resource,
    };
    let overlapped = race.run_until(first, how.moment)?;
    if how.suspends {
        race.running[0].signal(Signal::SIGSTOP);
    }
    if let Some(second) = actions.get(1) {
        race.run_until(
            second,
            how.fault.map_or(Moment::Percent(0), |_| how.fault_moment),
        )?;
        if how.suspends && how.fault.is_none() {
            // It may wait for the first one.
            holds_within(race.lab.usual_duration(second.kind()) * 4, || {
                race.running[1].has_ended()
            });
            race.probe()?;
        }
    }
    let host = if how.is_local {
        first.host
    } else {
        peer(first.host)
    };
    let fault = how.fault.map(|it| race.strike(it, host)).transpose()?;
    race.running[0].signal(Signal::SIGCONT);
    for (outcome, running) in outcomes.iter_mut().zip(race.running) {
        outcome.succeeded = race.lab.end(running)?;
    }
    Ok(Raced {
        outcomes,
        overlapped,
        fault: fault.map(|it| (it, host)),
    })
}

impl Race<'_> {
    /// Starts an action, and returns whether it has lasted until `moment`.
    fn run_until(&mut self, action: &Action, moment: Moment) -> Result<bool> {
        let disk = self.lab.disk(action.host, &action.resource, 0);
        let modified = || fs::metadata(&disk).and_then(|it| it.modified()).ok();
        let (before, usual) = (modified(), self.lab.usual_duration(action.kind()));
        let mut running = self.lab.begin(action)?;
        self.lab.cluster.note(format!(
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
        self.running.push(running);
        Ok(has_lasted)
    }

    fn probe(&self) -> Result<()> {
        for (number, image) in self.lab.served(&self.lab.status(), self.subject) {
            check_served(&self.passing, self.subject, number, &image)?;
        }
        Ok(())
    }

    fn crash(&mut self, host: usize) {
        self.lab.cluster.signal(host, Signal::SIGSTOP);
        self.running
            .iter_mut()
            .filter(|it| it.host == host)
            .for_each(Running::crash);
        self.lab.crash(host);
    }

    /// Returns the fault that has happened: a host with the only current replica is not replaced.
    fn strike(&mut self, fault: Fault, host: usize) -> Result<Fault> {
        self.lab
            .cluster
            .note(format!("{fault:?} ({})", NAMES[host]));
        match fault {
            Fault::KillCommand => self.running[0].signal(Signal::SIGKILL),
            Fault::InterruptCommand => self.running[0].signal(Signal::SIGINT),
            Fault::HangUp => self.running[0].signal(Signal::SIGHUP),
            Fault::KillDaemon => {
                self.lab.upsets.note(host, Upset::Restart);
                self.lab.cluster.kill(host);
                self.lab.cluster.boot(host)?;
            }
            Fault::RestartDaemon => {
                self.lab.upsets.note(host, Upset::Restart);
                self.lab.cluster.stop(host, TIMEOUT)?;
                self.lab.cluster.boot(host)?;
            }
            Fault::StallDaemon => {
                self.lab.upsets.note(host, Upset::Failure);
                self.lab.cluster.pause(host, true);
                self.lab.await_takeover(peer(host));
                self.probe()?;
                self.lab.cluster.pause(host, false);
            }
            Fault::CrashBoth => {
                HOSTS.into_iter().for_each(|it| self.crash(it));
                self.lab.cluster.boot(host)?;
                self.lab.cluster.boot(peer(host))?;
            }
            Fault::CrashHost | Fault::LoseRootDisk | Fault::ReplaceHost => {
                self.crash(host);
                self.running[0].signal(Signal::SIGCONT);
                self.lab.await_takeover(peer(host));
                self.probe()?;
                // Files are copied to a new host only while no command edits them.
                let is_idle = self.running.iter_mut().all(Running::has_ended);
                if fault == Fault::CrashHost
                    || !is_idle
                    || !self.lab.status().serves_alone(peer(host))
                {
                    self.lab.cluster.boot(host)?;
                    return Ok(Fault::CrashHost);
                }
                self.lab.replace(host, fault == Fault::LoseRootDisk)?;
            }
        }
        Ok(fault)
    }
}
