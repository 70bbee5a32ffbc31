//! Plays the second half of a pair in small steps, beside the first fault and the recovery.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{SIGCONT, SIGTERM};
use testkit::clock::now;
use testkit::cluster::{A, B, DOMAIN, NAMES, RESOURCE};
use testkit::error::Result;
use testkit::process::{Background, signal};

use super::cell::Cell;
use super::injector::Injector;
use super::pair::{Event, Reflex, Second};
use super::site::Site;

/// systemd's patience with a unit that stops, which also stands for an administrator's with a command.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
const BOOT_TIME: Duration = Duration::from_secs(5);

enum Step {
    Wait(Duration),
    Fault(bool),
    Run(usize, String),
    AwaitCommand,
    Terminate(usize),
    AwaitExit(usize),
    StartDaemon(usize),
    StopLibvirt(usize),
    StartLibvirt(usize),
    PowerOff(usize),
    PowerOn(usize),
}

pub(super) struct Player {
    steps: VecDeque<Step>,
    step_began: Instant,
    injector: Option<Injector>,
    is_on: bool,
    command: Option<Background>,
    /// The last command has exited with 0.
    pub(super) has_succeeded: bool,
}

impl Player {
    pub(super) fn new(second: &Second, site: &Site) -> Self {
        let (steps, injector) = match &second.event {
            Event::Fault(cell) => (steps_of_fault(cell), Some(Injector::new(cell, site))),
            Event::Reflex(reflex) => (steps_of_reflex(*reflex, site), None),
        };
        Self {
            steps: [Step::Wait(second.delay)]
                .into_iter()
                .chain(steps)
                .collect(),
            step_began: now(),
            injector,
            is_on: false,
            command: None,
            has_succeeded: false,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.steps.is_empty()
    }

    /// Takes the steps that are due.
    pub(super) fn advance(&mut self, site: &mut Site) -> Result<()> {
        if let Some(injector) = self.injector.as_mut().filter(|_| self.is_on) {
            injector.sustain(site)?;
        }
        while let Some(step) = self.steps.pop_front() {
            if !self.take(&step, site)? {
                self.steps.push_front(step);
                break;
            }
            self.step_began = now();
        }
        Ok(())
    }

    /// Ends the fault if it is on: no process ends while it waits for a disk.
    pub(super) fn abort(&mut self, site: &mut Site) {
        if self.is_on {
            self.take(&Step::Fault(false), site).ok();
        }
    }

    /// Returns whether the step is complete.
    fn take(&mut self, step: &Step, site: &mut Site) -> Result<bool> {
        let took = self.step_began.elapsed();
        match *step {
            Step::Wait(time) => return Ok(took >= time),
            Step::Fault(is_on) => {
                self.is_on = is_on;
                if let Some(injector) = &mut self.injector {
                    injector.switch(site, is_on)?;
                }
            }
            Step::Run(node, ref line) => {
                let cluster = &site.cluster;
                cluster.note(format!("{}$ {line}", NAMES[node]));
                let shell = cluster.shell(node, line);
                self.command = Some(Background::start(shell, cluster.dir(), true)?);
            }
            Step::AwaitCommand => {
                let code = self.command.as_mut().and_then(Background::exit_code);
                if code.is_none() && took < STOP_TIMEOUT {
                    return Ok(false);
                }
                self.has_succeeded = code == Some(0);
                if let Some(command) = self.command.take() {
                    (site.cluster).note(format!("exit {code:?}: {}", command.output()?));
                }
            }
            Step::Terminate(node) => {
                site.cluster.note(format!("SIGTERM to {}", NAMES[node]));
                for number in [SIGTERM, SIGCONT] {
                    (site.cluster.process_id(node)).inspect(|id| signal(*id, number));
                }
            }
            Step::AwaitExit(node) if site.cluster.process_id(node).is_none() => {}
            Step::AwaitExit(_) if took < STOP_TIMEOUT => return Ok(false),
            Step::AwaitExit(node) => site.cluster.kill(node),
            Step::StartDaemon(node) => site.start(node)?,
            Step::StopLibvirt(host) => site.cluster.libvirts[host] = None,
            Step::StartLibvirt(host) => site.start_libvirt(host)?,
            Step::PowerOff(host) => site.power_off(host),
            Step::PowerOn(host) => site.power_on(host)?,
        }
        Ok(true)
    }
}

fn steps_of_fault(cell: &Cell) -> Vec<Step> {
    let mut phases = cell.rhythm_ms().iter().cycle();
    let (mut steps, mut left, mut is_on) = (Vec::new(), cell.length, false);
    while !left.is_zero() {
        let time = (phases.next()).map_or(left, |ms| left.min(Duration::from_millis(*ms)));
        (is_on, left) = (!is_on, left - time);
        steps.extend([Step::Fault(is_on), Step::Wait(time)]);
    }
    steps.extend(is_on.then_some(Step::Fault(false)));
    steps
}

fn steps_of_reflex(reflex: Reflex, site: &Site) -> Vec<Step> {
    use Step::*;
    let run = |node, line: String| vec![Run(node, line), AwaitCommand];
    match reflex {
        Reflex::RestartDaemon(node) => vec![Terminate(node), AwaitExit(node), StartDaemon(node)],
        Reflex::RestartLibvirt(host) => vec![StopLibvirt(host), StartLibvirt(host)],
        Reflex::Destroy => {
            let uri = site.cluster.libvirt(A).uri();
            run(A, format!("virsh -c '{uri}' destroy {DOMAIN}"))
        }
        Reflex::Move => run(A, format!("twinadm move {RESOURCE} {}", NAMES[B])),
        Reflex::Reboot(host) => {
            let mut steps = run(host, "twinadm node evacuate".to_owned());
            steps.extend([Terminate(host), AwaitExit(host), PowerOff(host)]);
            steps.extend([Wait(BOOT_TIME), PowerOn(host)]);
            steps
        }
    }
}
