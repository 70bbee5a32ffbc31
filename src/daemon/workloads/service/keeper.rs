//! The keeper: the process that starts one service, watches it, and stops it in reverse order.
//!
//! It knows nothing of leases, and has one thread, so SIGSTOP keeps it from doing anything more. After a failure it
//! stops the service and ends; whether that is started again, and where, is the daemon's decision.
//!
//! A service consists of mounts, IP addresses and systemd units, which are set up in this order. The daemon writes a
//! [`Record`] file with the configuration and the block devices, starts the keeper, and later sends [`START`] or
//! [`STOP`]. The keeper adds each step to the record before it takes it, so that another process can undo everything
//! after a kill.

use std::ffi::{CStr, OsString};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use replicator::io::clock;
use twinblk_api::exit;

use super::error::ServiceError;
use super::record::{Phase, Record, RecordFile, StartedUnit};
use super::{addresses, mounts, units};
use twinblk_os::polling::await_input;
use twinblk_os::subprocess::name_process;

/// First argument with which the daemon's program runs as a keeper.
pub(crate) const KEEPER: &str = "--service";

/// Name of the process.
pub(super) const NAME: &CStr = c"twinblk-service";

/// What a keeper prints once it takes its signals.
pub(super) const READY: &str = "waits";

pub(super) const START: Signal = Signal::SIGUSR1;
pub(super) const STOP: Signal = Signal::SIGTERM;

/// How often systemd is asked about a unit that starts.
const START_POLL: Duration = Duration::from_millis(200);

/// How often a running service is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The addresses are announced again at the first checks, in case a frame was lost, and then once a minute: replies
/// leave with the host's MAC address, so switches would forget that of the service.
const EARLY_ANNOUNCEMENTS: u64 = 3;
const CHECKS_PER_ANNOUNCEMENT: u64 = 30;

/// The `main` function of a keeper.
pub(crate) fn main(arguments: &[OsString]) -> ExitCode {
    name_process(NAME);
    let [path] = arguments else {
        log_to_stderr("only the daemon starts a service");
        return ExitCode::from(exit::USAGE);
    };
    let result = Keeper::new(RecordFile::at(Path::new(path))).and_then(Keeper::run);
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log_to_stderr(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

/// The keeper's state. `may_start` and `must_stop` are set once [`START`] or [`STOP`] has arrived.
struct Keeper {
    file: RecordFile,
    record: Record,
    signals: SignalFd,
    may_start: bool,
    must_stop: bool,
}

impl Keeper {
    /// Blocks the two signals, waits for the record that names this process, and reports to the daemon that it is
    /// ready.
    fn new(file: RecordFile) -> Result<Self, ServiceError> {
        let mask = SigSet::from_iter([START, STOP]);
        let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
        let signals = (mask.thread_block()).and_then(|()| SignalFd::with_flags(&mask, flags));
        let signals = signals.map_err(ServiceError::io("no signals"))?;
        // The input ends when the daemon has written the record, or has died.
        io::copy(&mut io::stdin(), &mut io::sink()).ok();
        let own = std::process::id().cast_signed();
        let is_own = |record: &Record| record.keeper().is_some_and(|keeper| keeper.pid == own);
        let record = file.read()?.filter(is_own).ok_or(ServiceError::NoKeeper)?;
        // If the daemon has died, its successor finds the record.
        writeln!(io::stdout(), "{READY}").ok();
        Ok(Self {
            file,
            record,
            signals,
            may_start: false,
            must_stop: false,
        })
    }

    /// Waits for [`START`], runs the service until [`STOP`] or a failure, and then undoes it.
    fn run(mut self) -> Result<(), ServiceError> {
        while !self.may_start && self.wait_unless_stopped(CHECK_INTERVAL) {}
        if let Err(error) = self.start().and_then(|()| self.watch()) {
            log_to_stderr(&format!("{}: {error}", self.record.resource));
            self.record.failure = Some(self.record.failure_by(&error));
            // The stop must follow in any case, and writes the record again.
            self.file.write(&self.record).ok();
        }
        let stopped = self.stop();
        self.record.is_undone = stopped.is_ok();
        self.file.write(&self.record).and(stopped)
    }

    /// Waits for a signal, at most `time`. Returns whether the service is still wanted.
    fn wait_unless_stopped(&mut self, time: Duration) -> bool {
        if !self.must_stop {
            await_input([self.signals.as_fd()], Some(clock::now().plus(time)));
        }
        while let Ok(Some(signal)) = self.signals.read_signal() {
            self.may_start |= signal.ssi_signo == START as u32;
            self.must_stop |= signal.ssi_signo == STOP as u32;
        }
        !self.must_stop
    }

    fn update_record(&mut self, change: impl FnOnce(&mut Record)) -> Result<(), ServiceError> {
        change(&mut self.record);
        self.file.write(&self.record)
    }

    /// Sets up mounts, addresses and units. Returns early, without an error, if [`STOP`] arrives.
    fn start(&mut self) -> Result<(), ServiceError> {
        if self.must_stop {
            return Ok(());
        }
        let config = self.record.config.clone();
        self.update_record(|record| record.phase = Phase::Starting)?;
        for (mount, device) in config.mounts.iter().zip(&self.record.devices) {
            mounts::check_and_mount(mount, device)?;
        }
        if !self.wait_unless_stopped(Duration::ZERO) {
            return Ok(());
        }
        // Probe the addresses only now: checking a filesystem may take minutes, and an earlier result would be stale.
        addresses::probe(&config.addresses)?;
        self.update_record(|record| record.has_addresses = true)?;
        addresses::maintain(&config.addresses)?;
        for unit in &config.units {
            if self.wait_unless_stopped(Duration::ZERO) {
                self.start_unit(unit)?;
            }
        }
        match self.must_stop {
            true => Ok(()),
            false => self.update_record(|record| record.phase = Phase::Running),
        }
    }

    /// Starts a unit, and waits for as long as its own timeout allows.
    fn start_unit(&mut self, name: &str) -> Result<(), ServiceError> {
        let unit = StartedUnit {
            name: name.to_owned(),
            cgroup: None,
            has_exited: false,
        };
        self.update_record(|record| record.units.push(unit.clone()))?;
        units::start(&unit.name)?;
        while self.check_units()? && self.wait_unless_stopped(START_POLL) {}
        Ok(())
    }

    /// Records each unit's cgroup, and fails if a unit has failed or ended. Returns whether one is still starting or
    /// restarting.
    fn check_units(&mut self) -> Result<bool, ServiceError> {
        // systemd does not answer while it is upgraded, and its units run on.
        let Ok(states) = units::show_started(&self.record.units) else {
            return Ok(true);
        };
        for (nr, state) in states.iter().enumerate() {
            let unit = state.update(&self.record.units[nr]);
            if unit != self.record.units[nr] {
                self.update_record(|record| record.units[nr] = unit)?;
            }
        }
        states.iter().try_for_each(units::UnitState::check_alive)?;
        Ok(states.iter().any(units::UnitState::has_job))
    }

    /// Checks record, units and mounts, and maintains the addresses, until [`STOP`] or a failure.
    fn watch(&mut self) -> Result<(), ServiceError> {
        let config = self.record.config.clone();
        let mut checks = 0;
        while self.wait_unless_stopped(CHECK_INTERVAL) {
            self.check_record()?;
            self.check_units()?;
            mounts::check_mounted(&config.mounts, &self.record.devices)?;
            // A network manager removes the addresses that it does not know when it configures an interface.
            addresses::maintain(&config.addresses)?;
            if checks < EARLY_ANNOUNCEMENTS || checks % CHECKS_PER_ANNOUNCEMENT == 0 {
                addresses::announce(&config.addresses);
            }
            checks += 1;
        }
        self.check_record()
    }

    /// Without its record, the service cannot be fenced, and the daemon takes it for stopped. That is a failure, which
    /// writes the record again.
    fn check_record(&self) -> Result<(), ServiceError> {
        let exists = self.file.exists();
        exists.then_some(()).ok_or(ServiceError::RecordDeleted)
    }

    /// Undoes the start. A step that fails does not keep the others from being taken.
    fn stop(&mut self) -> Result<(), ServiceError> {
        let mut result = Ok(());
        for nr in (0..self.record.units.len()).rev() {
            let stopped = units::stop(&self.record.units[nr].name);
            result = result.and(stopped.map(|()| drop(self.record.units.remove(nr))));
        }
        if self.record.has_addresses {
            let own = &self.record.config.addresses;
            let removed = addresses::remove(own).and(addresses::remove_devices(own));
            result = result.and(removed.map(|()| self.record.has_addresses = false));
        }
        let mounted = self.record.config.mounts.iter().zip(&self.record.devices);
        for (mount, device) in mounted.rev() {
            result = result.and(mounts::unmount(mount, device));
        }
        result
    }
}

fn log_to_stderr(what: &str) {
    // If nobody reads it, the record has the reason.
    writeln!(io::stderr(), "twinblk-service: {what}").ok();
}
