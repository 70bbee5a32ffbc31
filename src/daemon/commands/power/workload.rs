//! `twinadm start`, `stop` and `restart`, on the host that has the workload (a resource's guest or service).
//!
//! The command checks what forbids it, records the intent (whether the workload stays off), and sends a request to the
//! supervisor, the thread that starts and stops the workload. It then waits for the result on the board, the daemon's
//! shared state, where the supervisor publishes the workload's state as `GuestShown`.
//!
//! Both hosts store a stop before the workload is asked to shut down, so that a failover meanwhile does not start it.
//! The peer learns that a stop has ended before the workload starts, so that a failover does not leave it off.
//!
//! Commands on one resource run one at a time, except `stop --force`, which waits for no other command and overrules
//! it.
//!
//! Fields of `GuestShown` that the checks use: `here` means that the workload has a process on this host, `runs` that
//! it is running, and `astray` says why its disk is not the resource, as with an overlay file.

use std::cell::Cell;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{GuestPhase, ResourceId};
use twinblk_api::text::{duration, quoted};
use twinblk_api::{Code, ErrorReport, GuestObstacle, PowerAction};

use super::backup::{end_reserving_backup, reserving_backup};
use super::cluster::check_not_stopped;
use super::exchange::{exchange, pull};
use super::{Power, agreement, is_located, is_on_peer};
use crate::commands::guest::halted::check_not_halted;
use crate::commands::guest::kills::name_kill;
use crate::commands::guest::renamed::Renamed;
use crate::commands::guest::stop::{
    libvirt_stop_failure, request_guest_stop, stop_grace, time_to_exit, time_to_shut_down,
    time_to_stop,
};
use crate::commands::local::Local;
use crate::commands::role::change_role::await_clients_gone;
use crate::commands::{Outcome, done};
use crate::report::errors::{directory_refusal, guest_fault};
use crate::report::progress::{Progress, SPEAKS_EVERY};
use crate::state::board::{BoardState, GuestShown};
use crate::state::daemon::Daemon;
use crate::state::power::{set_intent, store_stop};
use crate::state::replicas::serves;
use crate::state::workload_handle::WorkloadRequest;
use crate::tasks::reconcile::is_peer_seen;
use crate::tasks::undo::wait_until_thawed;
use crate::tasks::{check_unpinned, incomplete};
use crate::workloads::kill_guest;
use twinblk_host::config::{GuestConfig, ResourceConfig};
use twinblk_host::wait::{Timeout, fixed, scaled};
use twinblk_policy::guests::Stop;
use twinblk_policy::guests::condition::{Action, Condition, Treatment, treatment};
use twinblk_policy::guests::exit::Kill;
use twinblk_policy::workloads::START_TIME_MAX;
use twinblk_quorum::controller::Command;

/// One command about one guest or service.
pub(super) struct Workload<'a> {
    power: Power<'a>,
    local: Local<'a>,
    guest: &'a GuestConfig,
    action: PowerAction,
    force: bool,
    timeout: Option<Duration>,
    /// Why this command has killed the workload.
    kill: Cell<Option<Kill>>,
}

/// While it exists, other start and stop commands on the resource wait. The supervisor's handle calls that a *turn*.
struct CommandLock<'a>(&'a Daemon, ResourceId);

impl Drop for CommandLock<'_> {
    fn drop(&mut self) {
        self.0.workloads().end_turn(self.1, self.0.power());
    }
}

impl<'a> Workload<'a> {
    pub(super) fn of(
        power: Power<'a>,
        resource: &'a ResourceConfig,
        action: PowerAction,
        force: bool,
        timeout: Option<Duration>,
    ) -> Result<Self, ErrorReport> {
        let guest = resource.guest.as_ref().ok_or_else(|| {
            let what = format!("{} has no managed guest or service", resource.name);
            Code::NoSuchGuest
                .error(what, "it has no [guest] or [service] table")
                .next("to manage a guest, on its host: twinadm guest protect DOMAIN")
        })?;
        let timeout = timeout.map(|time| time.min(fixed::REQUEST_MAX));
        Ok(Self {
            power,
            local: Local::new(power.daemon, resource),
            guest,
            action,
            force,
            timeout,
            kill: Cell::new(None),
        })
    }

    /// Runs the command, and mentions in the result if the workload was killed. `record` is called with a description
    /// of the step before anything changes. With `dry_run` only that description is returned.
    pub(super) fn run(
        &self,
        dry_run: bool,
        record: impl FnOnce(&str),
        progress: &mut Progress<'_>,
    ) -> Outcome {
        let outcome = self.carry_out(dry_run, record, progress);
        name_kill(outcome, self.local.resource, self.kill.get())
    }

    fn carry_out(
        &self,
        dry_run: bool,
        record: impl FnOnce(&str),
        progress: &mut Progress<'_>,
    ) -> Outcome {
        let daemon = self.local.daemon;
        let (domain, node) = (&self.guest.domain, daemon.name());
        match self.is_forced_stop() {
            // A forced stop is checked before it takes its turn: if it is refused, it must not overrule another command.
            true => self.check()?,
            false => check_not_halted(self.local, || self.failure_text())?,
        }
        let _turn = (!dry_run).then(|| self.lock_resource()).transpose()?;
        let has_killed = self.kill.get().is_some();
        // Saved memory may just have been discarded, or have become stale.
        let must_probe = self.action == PowerAction::Start && self.shown().here
            || self.action != PowerAction::Stop && self.shown().has_saved_memory;
        if must_probe && !dry_run {
            self.probe();
        }
        if !self.is_forced_stop() {
            self.check()?;
        }
        let shown = self.shown();
        let stays_off = self.local.stays_off();
        let (verb, changes) = match self.action {
            PowerAction::Start => {
                let runs = shown.runs && self.condition() != Some(Condition::Exiting);
                ("start", stays_off || !runs)
            }
            PowerAction::Stop => {
                // Whether a stop command is already on record, as opposed to an unknown intent or a guest that powered
                // itself off.
                let is_commanded = daemon.read(|board| {
                    let (intents, name) = (&board.power.intents, self.local.name());
                    stays_off && !intents.is_unknown(name) && !intents.is_switched_off(name)
                });
                ("stop", !is_commanded || shown.here || has_killed)
            }
            _ => ("restart", true),
        };
        let step = format!(
            "{verb} {domain} on {node}{}",
            if self.force { " by force" } else { "" }
        );
        if dry_run {
            return done(changes, step);
        }
        if changes {
            record(&step);
        }
        if self.action != PowerAction::Stop && end_reserving_backup(self.local, progress)? {
            self.check()?;
        }
        let result = match self.action {
            PowerAction::Start => self.start(progress),
            PowerAction::Stop => self.stop(progress),
            _ => self.shut_down(progress).and_then(|()| self.start(progress)),
        };
        // So that `status` on the peer has the result when the command returns.
        let shared = exchange(self.power);
        result?;
        if self.is_forced_stop() && self.kill.get().is_none() {
            // A move may have taken the guest away first.
            self.check_not_on_peer()?;
        }
        let mut message = match (self.action, changes) {
            (PowerAction::Stop, true) => format!(
                "{domain} is stopped until: twinadm start {}",
                self.local.name()
            ),
            (PowerAction::Stop, false) => format!("{domain} is stopped already"),
            (_, true) => format!("{domain} runs on {node}"),
            (_, false) => format!("{domain} runs on {node} already"),
        };
        if stays_off || self.action == PowerAction::Stop {
            message += &agreement::caveat(self.power, self.local.name(), shared);
        }
        if self.action == PowerAction::Stop
            && !daemon.read(|board| is_located(daemon, board, self.local.resource))
        {
            let (name, peer) = (self.local.name(), daemon.peer_name());
            message += &format!(
                "\nwarning: if {peer} has taken {name} over, {domain} still runs there; to stop it, on {peer}: twinadm stop {name}"
            );
        }
        if self.action == PowerAction::Stop
            && shown.writes_to_overlay()
            && let Some(why) = shown.astray.as_ref().map(guest_fault)
        {
            message += &format!("\nwarning: only `virsh start` on {node} starts it again: {why}");
        }
        done(changes, message)
    }

    fn is_forced_stop(&self) -> bool {
        self.action == PowerAction::Stop && self.force
    }

    /// Brings the board up to date. The last probe is up to five seconds old, and the guest may have been paused since.
    fn probe(&self) {
        let id = self.local.id();
        self.local.workloads().send(id, WorkloadRequest::Probe);
        self.local.daemon.wait(Timeout::Commit, |board| {
            // libvirt does not answer while it waits for a process to end.
            let is_exiting = board.known(id).guest.condition == Some(Condition::Exiting);
            // The resource stays in `power.starts` until the board shows the result of the last probe or start.
            (is_exiting || !board.power.starts.contains(&id)).then_some(())
        });
    }

    /// Waits for an earlier command on the resource. With `force`, if the earlier command is waiting for the workload
    /// to shut down, the workload is killed.
    fn lock_resource(&self) -> Result<CommandLock<'a>, ErrorReport> {
        let daemon = self.local.daemon;
        let id = self.local.id();
        if self.is_forced_stop() {
            daemon.workloads().force_turn(id);
            return Ok(CommandLock(daemon, id));
        }
        // The value `true` means that the earlier command is waiting for the workload to shut down.
        if self.force && daemon.read(|board| board.power.commands.get(&id) == Some(&true)) {
            let request = request_guest_stop(self.local, Stop::Forced);
            request.is_off_within(Timeout::Commit.get());
            self.kill.set(request.kill());
        }
        if daemon.workloads().begin_turn(id, SPEAKS_EVERY) {
            return Ok(CommandLock(daemon, id));
        }
        let (name, domain) = (self.local.name(), &self.guest.domain);
        let why = "another command is starting or stopping it";
        Err(self.refusal(Code::OrderUnderWay, why).steps([
            "wait for it to end, then try again".to_owned(),
            format!("or end it, and kill {domain}: twinadm stop {name} --force"),
        ]))
    }

    fn check_not_on_peer(&self) -> Result<(), ErrorReport> {
        let daemon = self.local.daemon;
        let (name, peer) = (self.local.name(), daemon.peer_name());
        if daemon.read(|board| is_on_peer(daemon, board, self.local.resource)) {
            let report = self.refusal(Code::OrderUnderWay, format!("{peer} has {name} now"));
            return Err(report.next("run the command again"));
        }
        Ok(())
    }

    /// Refuses the command if the workload is on the peer or migrating, or if another operation needs it to stay as it
    /// is.
    fn check(&self) -> Result<(), ErrorReport> {
        let daemon = self.local.daemon;
        let (name, peer) = (self.local.name(), daemon.peer_name());
        self.check_not_on_peer()?;
        let (stop, is_incoming) = self
            .local
            .read(|known| (known.guest.stop, known.guest.incoming.is_some()));
        if stop == Stop::Migrates && !self.is_forced_stop() || is_incoming {
            return Err(self.refusal(Code::OrderUnderWay, "it is being migrated"));
        }
        let is_stop = self.action == PowerAction::Stop;
        // A running task may *pin* the resource, since it needs it to stay as it is. That does not prevent a forced
        // stop, or the stop of a workload that has no process.
        let is_harmless = is_stop && (self.force || !self.shown().here);
        if !is_harmless {
            check_unpinned(&daemon.board, name).map_err(|it| self.blocked_by(it))?;
        }
        pull(self.power).ok();
        // With `forward`, a guest may run on the Secondary, and reach its volume over the network.
        if self.local.resource.forward && daemon.read(|board| self.runs_on_peer(board)) {
            let report = self.refusal(
                Code::GuestStays,
                format!("it runs on {peer}, apart from its volume"),
            );
            return Err(report.next(format!("first: twinadm move {name} {peer}")));
        }
        if is_stop {
            Ok(())
        } else {
            self.check_start(stop)
        }
    }

    fn runs_on_peer(&self, board: &BoardState) -> bool {
        let mut theirs = board.power.peer.workloads.iter();
        theirs.any(|it| {
            it.resource == self.local.name() && GuestPhase::of_word(&it.state).is_running()
        }) && board
            .controller_state(self.local.id())
            .is_some_and(|controller| controller.peer.is_some())
    }

    /// Refuses a start or restart that cannot succeed or would endanger data. `stop` is the stop request that is in
    /// effect.
    fn check_start(&self, stop: Stop) -> Result<(), ErrorReport> {
        let daemon = self.local.daemon;
        let (name, shown) = (self.local.name(), self.shown());
        check_not_stopped(&daemon.board, || self.failure_text())?;
        let is_served = |board: &BoardState| serves(board, self.local.resource).then_some(());
        if daemon.wait(Timeout::Thread, is_served).is_none() {
            let report = self.refusal(Code::NobodyServes, format!("no host serves {name}"));
            return Err(report
                .next(format!("twinadm why {name}"))
                .next(format!("twinadm primary {name}")));
        }
        if let Some(renamed) = Renamed::find(daemon, self.local.resource) {
            return Err(renamed.start_refusal(daemon.name(), true));
        }
        if incomplete(&daemon.board, name).is_some() {
            return Err(self.refusal(Code::VolumesIncomplete, format!("{name} is half written")));
        }
        // The caller cancels the backup that has reserved the resource, and then repeats all checks.
        if reserving_backup(self.local).is_some() {
            return Ok(());
        }
        if stop != Stop::No {
            return Err(self.refusal(
                Code::OrderUnderWay,
                "a move or another command keeps it off",
            ));
        }
        if !shown.here {
            self.check_saved_memory(&shown)?;
        }
        if self.action == PowerAction::Restart
            && shown.here
            && let Some(why) = shown.astray.as_ref().map(guest_fault)
        {
            let report = self.refusal(
                Code::GuestStays,
                format!("it could not be started again: {why}"),
            );
            return Err(report.next(format!("twinadm status {name} --node {}", daemon.name())));
        }
        // If the workload has a process or is starting, the volume's NBD client is the workload itself. Otherwise other
        // clients must leave first.
        if shown.here || shown.is_being_created || shown.phase() == GuestPhase::Starting {
            return Ok(());
        }
        let unused =
            await_clients_gone(self.local, Command::Secondary, false, Timeout::Commit.get());
        unused.map_err(|report| {
            let (why, node) = (format!("{name} is in use: {}", report.why), daemon.name());
            let next = format!("on {node}, end that client, or: twinadm unmap {name}");
            self.refusal(Code::ClientsAttached, why).next(next)
        })
    }

    /// Refuses a start that cannot restore the guest's saved memory, on whichever host that is.
    fn check_saved_memory(&self, shown: &GuestShown) -> Result<(), ErrorReport> {
        let daemon = self.local.daemon;
        let (name, node, peer) = (self.local.name(), daemon.name(), daemon.peer_name());
        let domain = quoted(&self.guest.domain);
        if shown.is_saved_memory_stale {
            let why = format!(
                "its saved memory may be older than {name}, and would then corrupt its filesystems"
            );
            return Err(self.refusal(Code::GuestNotStarted, why).next(format!(
                "to discard that memory and boot it, on {node}: virsh managedsave-remove {domain} && twinadm start {name}"
            )));
        }
        let is_saved_on_peer = daemon.read(|board| {
            let mut saved = board.power.peer.saved_guests.iter();
            is_peer_seen(daemon, board) && saved.any(|saved| saved == name)
        });
        if is_saved_on_peer {
            let why = format!("its memory is saved on {peer}, and a boot on {node} would lose it");
            return Err(self
                .refusal(Code::GuestNotStarted, why)
                .next(format!(
                    "to continue from that memory: twinadm move {name} {peer} && twinadm start {name}"
                ))
                .next(format!("or to boot it, on {node}: virsh start {domain}")));
        }
        Ok(())
    }

    /// Stores the stop on both hosts, then shuts the workload down. A forced stop goes on even if it cannot be stored.
    fn stop(&self, progress: &mut Progress<'_>) -> Result<(), ErrorReport> {
        let daemon = self.local.daemon;
        let name = self.local.name();
        match self.force {
            true => set_intent(daemon, name, true, |_| true),
            false => store_stop(daemon, name)
                .map_err(|error| directory_refusal(daemon.state_dir(), &error))?,
        }
        exchange(self.power).ok();
        let result = self.shut_down(progress);
        if result.is_err() && !self.force {
            // The workload still runs, so withdraw the stored stop: a failover must start it.
            agreement::withdraw_stop(self.power, self.local.resource);
        }
        result
    }

    /// Asks the supervisor to stop the workload, and waits until it is off or the deadline has passed.
    fn shut_down(&self, progress: &mut Progress<'_>) -> Result<(), ErrorReport> {
        let daemon = self.local.daemon;
        let id = self.local.id();
        let (name, domain) = (self.local.name(), &self.guest.domain);
        if !self.force {
            wait_until_thawed(daemon, name).map_err(|it| self.blocked_by(it))?;
        }
        let shutdown_time = time_to_shut_down(&self.guest.on_demote);
        // A stop without `--force` never kills (`Graceful`), unless `on-demote` allows no time for a shutdown and the
        // command gives none either. Then the steps of `on-demote` apply.
        let (stop, timeout) = match self.force || shutdown_time.is_zero() && self.timeout.is_none()
        {
            true => (Stop::ordered(self.force), time_to_stop(self.local.resource)),
            false => (Stop::Graceful, shutdown_time),
        };
        let timeout = self.timeout.unwrap_or(timeout);
        let asked_until = clock::now().plus(timeout);
        // A guest that has powered off has obeyed, however long its process needs to end.
        let deadline = || match daemon.read(|board| time_to_exit(board, id)) {
            Some(time) if self.force => asked_until.plus(time),
            Some(time) => asked_until.plus(time).plus(stop_grace()),
            None => asked_until,
        };
        // Keep the supervisor from starting the workload again by itself while this command runs.
        daemon.workloads().send(id, WorkloadRequest::HoldOff);
        let request = request_guest_stop(self.local, stop);
        // While the hypervisor hangs, the supervisor sees neither a new process nor the end of one. A forced stop
        // therefore looks for the process itself: `is_gone` kills it if it exists, and returns true if there is none.
        let asks_kernel = self.force && self.guest.service.is_none() && self.local.is_primary();
        let is_gone = || {
            if !asks_kernel || self.shown().here {
                return false;
            }
            let found = kill_guest(daemon, self.local.resource, domain);
            if matches!(found, Ok(true)) {
                self.kill.set(Some(Kill::Forced));
            }
            matches!(found, Ok(false))
        };
        // The hypervisor is still creating the guest's process: kill it at once.
        if self.shown().is_being_created {
            is_gone();
        }
        let pause = |progress: &Progress<'_>| match asks_kernel {
            true => Timeout::Thread.get().min(progress.silence_left()),
            false => progress.silence_left(),
        };
        while !request.is_off_within(deadline().since(clock::now()).min(pause(progress)))
            && !is_gone()
        {
            if request.is_over()
                && let Some(report) = libvirt_stop_failure(self.local, domain, &self.failure_text())
            {
                return Err(report);
            }
            let left = deadline().since(clock::now());
            if !left.is_zero() {
                progress.tell(format!(
                    "waiting for {domain} to shut down, {} s left",
                    left.as_secs()
                ));
                continue;
            }
            if !self.local.has_guest() && !self.shown().is_being_created {
                // Only the hypervisor's confirmation is missing.
                break;
            }
            let (node, time) = (daemon.name(), duration(timeout.as_secs()));
            let report = self.refusal(
                Code::GuestStays,
                format!("it still runs on {node} after {time}"),
            );
            return Err(match self.force {
                true => report.next(format!(
                    "it was killed, but waits for a disk: check which disk hangs on {node}"
                )),
                false => report
                    .next("give it more time: the same command with --timeout 10m")
                    .next("or kill it: the same command with --force"),
            });
        }
        self.kill.set(request.kill().or(self.kill.get()));
        Ok(())
    }

    /// Clears the stored stop, asks the supervisor to start the workload, and waits until it runs, has failed, or was
    /// overruled by `stop --force`.
    fn start(&self, progress: &mut Progress<'_>) -> Result<(), ErrorReport> {
        let daemon = self.local.daemon;
        let id = self.local.id();
        let domain = &self.guest.domain;
        agreement::end_stop(self.power, self.local.resource, self.timeout, progress)
            .map_err(|it| self.blocked_by(it))?;
        if self
            .condition()
            .is_some_and(|condition| treatment(condition, Action::Start) == Treatment::Kill)
        {
            self.kill.set(Some(Kill::Crashed));
        }
        let is_overruled = |board: &BoardState| board.power.overruled.contains_key(&id);
        if !daemon.read(is_overruled) {
            daemon.workloads().send(id, WorkloadRequest::Start);
        }
        let began = clock::now();
        loop {
            // Freeing or preallocating a large memory takes minutes.
            let is_busy =
                self.shown().is_being_created || self.condition() == Some(Condition::Exiting);
            let default_timeout = if is_busy {
                scaled(START_TIME_MAX)
            } else {
                Timeout::Guest.get()
            };
            let left = began
                .plus(self.timeout.unwrap_or(default_timeout))
                .since(clock::now());
            let settled = daemon.wait(left.min(progress.silence_left()), |board| {
                use GuestPhase::{Blocked, Off, Paused, WaitingToRetry};
                let shown = board.guest(id)?;
                let is_over =
                    shown.runs || matches!(shown.phase(), Blocked | Off | Paused | WaitingToRetry);
                (is_over && !board.power.starts.contains(&id) || is_overruled(board))
                    .then(|| shown.clone())
            });
            match settled {
                _ if daemon.read(is_overruled) => {
                    let report = self.refusal(
                        Code::GuestNotStarted,
                        "another command has stopped it by force",
                    );
                    return Err(report.next(format!("twinadm start {}", self.local.name())));
                }
                Some(shown) if shown.runs => return Ok(()),
                Some(shown) => return Err(self.not_running(Code::GuestNotStarted, &shown)),
                None if left.is_zero() || progress.is_unheard() => {
                    return Err(self.not_running(Code::TimedOut, &self.shown()));
                }
                None => progress.tell(format!(
                    "waiting for {domain}, which is {}",
                    self.shown().word
                )),
            }
        }
    }

    fn not_running(&self, id: Code, shown: &GuestShown) -> ErrorReport {
        let (name, node) = (self.local.name(), self.local.node_name());
        let domain = &self.guest.domain;
        let why = shown
            .why
            .clone()
            .unwrap_or_else(|| format!("it is {}", shown.word));
        let is_fault = shown.why.is_some()
            && matches!(shown.obstacle, None | Some(GuestObstacle::SwitchedOff));
        let report = id.error(format!("{domain} does not run on {node}"), why);
        match shown.phase() {
            GuestPhase::Paused => report
                .next(format!(
                    "to see why it was not resumed, on {node}: journalctl -u twinblkd"
                ))
                .next(format!(
                    "to kill it and boot it anew: twinadm restart {name} --force"
                )),
            _ if is_fault => report
                .next(format!("fix that on {node}, then: twinadm start {name}"))
                .next(format!("or end the retries: twinadm stop {name}")),
            _ => report.next(format!("twinadm status {name} --node {node}")),
        }
    }

    fn shown(&self) -> GuestShown {
        self.local.guest_shown().unwrap_or_default()
    }

    fn condition(&self) -> Option<Condition> {
        self.local.read(|known| known.guest.condition)
    }

    fn failure_text(&self) -> String {
        let done = match self.action {
            PowerAction::Start => "started",
            PowerAction::Stop => "stopped",
            _ => "restarted",
        };
        format!("{} is not {done}", self.guest.domain)
    }

    /// Rewords another operation's refusal as a refusal of this command.
    fn blocked_by(&self, report: ErrorReport) -> ErrorReport {
        let what = self.failure_text();
        ErrorReport { what, ..report }
    }

    fn refusal(&self, id: Code, why: impl Into<String>) -> ErrorReport {
        id.error(self.failure_text(), why)
    }
}
