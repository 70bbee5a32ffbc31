//! The warden's process: receives leases, notices when guests end, and feeds the watchdog accordingly.
//!
//! Invariant: the watchdog runs only while this process can stop it, and is stopped before the process ends by itself.
//! While it runs, nothing here waits for a disk, for memory or for a reader of the log: that could get the host reset.
//!
//! The warden is the last defence against a guest that runs on two hosts. When a lease expires, the guest's *guardian*
//! process freezes or kills it. The warden kills it, too, and checks that it uses no more CPU time. If the guest still
//! runs, the warden stops feeding, and the watchdog resets the host before the peer starts the guest. For a service,
//! the watched process is its *keeper*. [`Feeder`] decides when to start, feed and stop the watchdog.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use replicator::io::pidfd::PidFd;
use replicator::io::{clock, realtime};
use replicator::types::Instant;
use twinblk_api::exit;

use super::device::{self, OpenWatchdog};
use super::marker::Marker;
use super::message::{LEN_MAX, Message, Registration};
use super::settings::WardenSettings;
use super::state::State;
use super::{READY, SOCKET, SPARES_FILE};
use crate::workloads::service::fence::is_keeper;
use crate::workloads::{process, tracer};
use twinblk_host::lock::{LockError, PrivilegedLock};
use twinblk_os::polling::await_input;
use twinblk_os::subprocess::name_process;
use twinblk_policy::guests::{CpuIdleDetector, Feeder, Step};

/// How long the warden stays without a guest, so that a guest that is restarted needs no new warden.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// How often a guest is checked that was killed and still exists.
const KILLED_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The `main` function of the warden's process.
pub(crate) fn main(arguments: &[OsString]) -> ExitCode {
    name_process(c"twinblk-warden");
    let Some((dir, state_dir, settings, registrations)) = parse(arguments) else {
        log_to_stderr("only the daemon starts the warden");
        return ExitCode::from(exit::USAGE);
    };
    match watch(&dir, &state_dir, settings, registrations) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log_to_stderr(&format!("no warden: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn parse(arguments: &[OsString]) -> Option<(PathBuf, PathBuf, WardenSettings, Vec<Registration>)> {
    let [dir, state_dir, timeout, word, registrations @ ..] = arguments else {
        return None;
    };
    let settings = WardenSettings::parse(timeout.to_str()?, word.to_str()?)?;
    let registrations = registrations
        .iter()
        .map(|text| Registration::parse(text.to_str()?));
    let registrations = registrations.collect::<Option<_>>()?;
    Some((dir.into(), state_dir.into(), settings, registrations))
}

/// Takes the lock and a watchdog, answers the daemon on stdout, serves until no guest is left, and removes its files.
/// `dir` holds the socket and the state file.
fn watch(
    dir: &Path,
    state_dir: &Path,
    settings: WardenSettings,
    registrations: Vec<Registration>,
) -> io::Result<()> {
    let _lock = match PrivilegedLock::on_file(dir, "warden.lock") {
        Ok(lock) => lock,
        // Another warden has started first. It listens on the socket that the daemon uses, so this one reports success
        // and exits.
        Err(LockError::Held { .. }) => return writeln!(io::stdout(), "{READY}"),
        Err(error) => return Err(io::Error::other(error)),
    };
    // A warden that was killed left its watchdog running, which must not run out.
    let left = State::device_in(dir);
    let (sys, dev) = (Path::new(device::SYS), Path::new(device::DEV));
    let take = || device::take(sys, dev, settings, left.as_deref());
    // `take` leaves a watchdog stopped. Do that first, before anything that takes time or may fail.
    let stopped = left.is_some().then(take);
    let protected = realtime::lock_all_memory().and_then(|()| realtime::schedule_current_thread());
    if let Err(errno) = protected {
        log_to_stderr(&format!(
            "no real-time priority or no locked memory: {errno}"
        ));
    }
    let marker = Marker::new(state_dir)?;
    // Write the marker file that says that the watchdog is armed in this boot. It is stopped now, so a slow disk does
    // no harm.
    let noted = || match marker.set() {
        Err(error) if !settings.required => Err(format!(
            "the note that the watchdog is armed cannot be written: {error}"
        )),
        _ => Ok(()),
    };
    // Unless a watchdog is required, none is armed without real-time priority, locked memory and the marker.
    let fit = settings.check_feeder(protected).and_then(|()| noted());
    let taken = match stopped {
        None => fit.and_then(|()| take()),
        Some(stopped) => stopped.and_then(|taken| fit.map(|()| taken)),
    };
    let taken = match taken {
        Ok(taken) => taken,
        Err(why) => {
            marker.clear();
            writeln!(io::stdout(), "{why}")?;
            return State::None { why }.write(dir).map(drop);
        }
    };
    // A host that shuts down sends SIGTERM to every process. The warden only notes it, and ends after the last guest.
    let signals = SigSet::from(Signal::SIGTERM);
    signals.thread_block()?;
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    fs::remove_file(dir.join(SOCKET)).ok();
    let socket = UnixDatagram::bind(dir.join(SOCKET))?;
    socket.set_nonblocking(true)?;
    let mut warden = Warden {
        feeder: Feeder::new(Duration::from_secs(u64::from(taken.timeout))),
        taken,
        registrations: Vec::new(),
        idle_since: clock::now(),
        leaving: false,
        has_announced_reset: false,
        has_failed_to_stop: false,
    };
    for registration in registrations {
        warden.guard(registration);
    }
    // Show the daemon that this warden, unlike older versions, does not kill frozen guests.
    fs::write(dir.join(SPARES_FILE), std::process::id().to_string()).ok();
    let shown = warden.state().write(dir)?;
    writeln!(io::stdout(), "{READY}")?;
    warden.serve(&shown, &socket, &signals);
    // A daemon that does not reach this warden from now on starts another one.
    fs::remove_file(dir.join(SOCKET)).ok();
    fs::remove_file(dir.join(SPARES_FILE)).ok();
    State::remove(dir);
    marker.clear();
    Ok(())
}

/// A registered guest. A `CpuIdleDetector` watches its CPU time to tell whether it has stopped running.
struct WatchedGuest {
    registration: Registration,
    process: PidFd,
    /// Set once this process has killed the guest: shows whether it still runs.
    killed: Option<CpuIdleDetector>,
    /// Set once its guardian was found to have frozen it: shows whether it still runs.
    frozen: Option<CpuIdleDetector>,
    /// It runs no more, even if its process still exists. For a frozen guest, that lasts until its next lease.
    has_stopped: bool,
}

impl WatchedGuest {
    /// Sets the new end of the lease. A frozen guest may be thawed under it, so it is watched again.
    fn renew(&mut self, until: Instant) {
        self.registration.bound.until = until;
        if clock::now() < until && self.frozen.take().is_some() {
            self.has_stopped = false;
        }
    }

    /// Checks a guest that is past its deadline, and returns whether it is spared because its guardian has frozen it
    /// (G1). One that still uses CPU time is killed early enough to prevent the reset.
    fn is_spared(&mut self, now: Instant) -> bool {
        let (guest, bound) = (self.registration.process, self.registration.bound);
        let mut detector = self.frozen.take();
        let ticks = process::user_ticks(guest).ok();
        let Some(ticks) = ticks.filter(|_| self.killed.is_none() && tracer::is_frozen(guest.pid))
        else {
            return false;
        };
        self.has_stopped = detector
            .get_or_insert(CpuIdleDetector::new(now, ticks))
            .look(now, ticks);
        // `dead_by` is when the guest must be dead, and `kill_after` is the time from its kill deadline until then. The
        // guest gets the first half of that time to show that it is idle, which leaves the second half for a kill.
        let has_time = bound.dead_by().since(now) > bound.kill_after / 2;
        self.frozen = detector.filter(|_| self.has_stopped || has_time);
        self.frozen.is_some()
    }
}

/// The state of the warden's loop. `taken` is the open watchdog.
struct Warden {
    taken: OpenWatchdog,
    feeder: Feeder,
    registrations: Vec<WatchedGuest>,
    idle_since: Instant,
    /// The warden ends as soon as it has no guest: it has got SIGTERM, or cannot use the new timeout.
    leaving: bool,
    /// A message has said that the host is about to be reset.
    has_announced_reset: bool,
    /// The last attempt to stop the watchdog failed.
    has_failed_to_stop: bool,
}

impl Warden {
    /// Runs until no guest is left, and none has come for [`IDLE_MAX`]. `shown` is the open state file, from which the
    /// daemon reads whether the watchdog runs.
    fn serve(&mut self, shown: &File, socket: &UnixDatagram, signals: &SignalFd) {
        let mut buffer = vec![0; LEN_MAX];
        loop {
            while let Ok(len) = socket.recv(&mut buffer) {
                let text = core::str::from_utf8(&buffer[..len]).unwrap_or_default();
                if let Some(word) = Message::parse(text) {
                    self.on_message(word);
                }
            }
            self.leaving |= signals.read_signal().is_ok_and(|signal| signal.is_some());
            let now = clock::now();
            self.enforce_deadlines(now);
            let was_running = self.feeder.is_running();
            self.feed(now);
            if self.feeder.is_running() != was_running {
                // If this fails, feeding must go on all the same.
                self.state().write_again(shown).ok();
            }
            if !self.registrations.is_empty() || self.feeder.is_running() {
                self.idle_since = now;
            } else if self.leaving || now.since(self.idle_since) >= IDLE_MAX {
                return;
            }
            self.wait(socket, signals, now);
        }
    }

    fn on_message(&mut self, word: Message) {
        match word {
            Message::Guard(registration) => self.guard(registration),
            Message::Until(all) => {
                for (resource, until) in all {
                    let all = self.registrations.iter_mut();
                    for held in all.filter(|held| held.registration.resource == resource) {
                        held.renew(until);
                        if !held.has_stopped {
                            self.feeder
                                .guard(held.registration.process, held.registration.bound);
                        }
                    }
                }
            }
            Message::Release(resource) => {
                let is_released = |held: &mut WatchedGuest| held.registration.resource == resource;
                for held in self.registrations.extract_if(.., is_released) {
                    self.feeder.release(held.registration.process);
                }
            }
            Message::Timeout(seconds) => self.set_timeout(seconds),
        }
    }

    /// Registers a guest, or updates its deadline.
    fn guard(&mut self, registration: Registration) {
        let known = |held: &&mut WatchedGuest| held.registration.process == registration.process;
        match self.registrations.iter_mut().find(known) {
            Some(held) if held.has_stopped => return,
            Some(held) => held.registration = registration.clone(),
            None => {
                // The lease seems expired, but may have been renewed while this process started. Leave the guest to its
                // guardian.
                if !registration.bound.may_warden_adopt(clock::now()) {
                    return;
                }
                // A guest that has ended needs no warden.
                let Some(process) = process::hold(registration.process) else {
                    return;
                };
                // Do not register a guest that this process may not signal: a missing permission must not reset the
                // host.
                if kill(Pid::from_raw(registration.process.pid), None) == Err(Errno::EPERM) {
                    let name = &registration.name;
                    return log_to_stderr(&format!("{name}: its guest cannot be sent signals"));
                }
                self.registrations.push(WatchedGuest {
                    registration: registration.clone(),
                    process,
                    killed: None,
                    frozen: None,
                    has_stopped: false,
                });
            }
        }
        self.feeder.guard(registration.process, registration.bound);
    }

    /// Applies a new timeout: the daemon was started with other leases, or wants no watchdog any more.
    fn set_timeout(&mut self, seconds: u32) {
        if seconds == self.taken.timeout {
            return;
        }
        // Stop the watchdog: the next check starts it again, with the new timeout.
        let stopped = self.taken.watchdog.stop();
        let taken = device::set_timeout(&self.taken.watchdog, seconds);
        self.taken.timeout = taken.unwrap_or(self.taken.timeout);
        self.feeder = Feeder::new(Duration::from_secs(u64::from(self.taken.timeout)));
        match taken {
            Some(_) => {
                for held in self.registrations.iter().filter(|held| !held.has_stopped) {
                    self.feeder
                        .guard(held.registration.process, held.registration.bound);
                }
            }
            None => {
                // The timeout is 0, which means that no watchdog is wanted, or the device does not support it. The
                // warden gives up its guests and ends.
                self.registrations.clear();
                self.leaving = true;
            }
        }
        self.note_stop(stopped.map_err(io::Error::from));
    }

    /// Notices guests that have ended, and kills those that their guardians should have killed.
    fn enforce_deadlines(&mut self, now: Instant) {
        for held in &mut self.registrations {
            if held.has_stopped || held.process.has_ended() {
                continue;
            }
            if now < held.registration.bound.kill_at() {
                // The lease came back just in time.
                held.killed = None;
                continue;
            }
            if held.is_spared(now) {
                continue;
            }
            let process = held.registration.process;
            match (&mut held.killed, process::user_ticks(process)) {
                (Some(detector), Ok(ticks)) => {
                    let dying = process::is_dying(process).unwrap_or(false);
                    held.has_stopped = detector.look(now, ticks) && dying;
                }
                // Never kill a service's keeper here: its end must prove that the guardian or the daemon has removed
                // the service's addresses. Only watch it.
                (None, ticks) if is_keeper(process) => {
                    held.killed = ticks.ok().map(|ticks| CpuIdleDetector::new(now, ticks));
                }
                (None, ticks) => match held.process.signal(Signal::SIGKILL) {
                    Ok(()) | Err(Errno::ESRCH) => {
                        held.killed = ticks.ok().map(|ticks| CpuIdleDetector::new(now, ticks));
                        let name = &held.registration.name;
                        log_to_stderr(&format!("{name}: guest killed, because its lease is over"));
                    }
                    // The kill has failed, and is tried again in the next round.
                    Err(_) => {}
                },
                // The process is just ending.
                (Some(_), Err(_)) => {}
            }
        }
        for held in &self.registrations {
            if held.has_stopped || held.process.has_ended() {
                self.feeder.release(held.registration.process);
            }
        }
        self.registrations.retain(|held| !held.process.has_ended());
    }

    /// Starts, feeds or stops the watchdog, as the [`Feeder`] decides.
    fn feed(&mut self, now: Instant) {
        let watchdog = &self.taken.watchdog;
        let (what, result) = match self.feeder.look(now) {
            Step::Nothing => return self.announce_reset(now),
            Step::Start => ("started", watchdog.start().map_err(io::Error::from)),
            Step::Feed => ("fed", watchdog.feed()),
            Step::Stop => {
                let stopped = watchdog.stop().map_err(io::Error::from);
                return self.note_stop(stopped);
            }
        };
        self.has_announced_reset = false;
        if let Err(error) = result {
            log_to_stderr(&format!("the watchdog cannot be {what}: {error}"));
        }
    }

    /// Takes the result of stopping the watchdog. If that failed, it has to be fed further.
    fn note_stop(&mut self, stopped: io::Result<()>) {
        self.has_announced_reset = false;
        let was_unstopped = core::mem::replace(&mut self.has_failed_to_stop, stopped.is_err());
        let Err(error) = stopped else { return };
        if !was_unstopped {
            log_to_stderr(&format!(
                "the watchdog cannot be stopped: {error}; it is still fed"
            ));
        }
        self.taken.watchdog.feed().ok();
        self.feeder.note_unstopped(clock::now());
    }

    /// Announces a coming reset, also in the kernel's log, which may reach another machine: it is the last that is
    /// seen of this host.
    fn announce_reset(&mut self, now: Instant) {
        // The reset is announced when a killed guest still runs shortly before the time at which it must be dead.
        let survives_kill = |held: &&WatchedGuest| {
            let left = held.registration.bound.dead_by().since(now);
            held.killed.is_some()
                && !held.has_stopped
                && left <= held.registration.bound.kill_after / 4
        };
        let Some(held) = self.registrations.iter().find(survives_kill) else {
            return;
        };
        if self.feeder.is_running() && !core::mem::replace(&mut self.has_announced_reset, true) {
            let text = format!(
                "{}: the guest cannot be killed, and may be started elsewhere, so this host is reset",
                held.registration.name
            );
            log_to_stderr(&text);
            fs::write("/dev/kmsg", format!("<2>twinblk: {text}\n")).ok();
        }
    }

    /// Sleeps until a message, a signal, a guest's exit, or the next deadline.
    fn wait(&self, socket: &UnixDatagram, signals: &SignalFd, now: Instant) {
        let alive = self.registrations.iter().filter(|held| !held.has_stopped);
        let deaths = alive.map(|held| match held.killed {
            Some(_) => now.plus(KILLED_CHECK_INTERVAL),
            None => held
                .registration
                .bound
                .kill_at()
                .max(now.plus(KILLED_CHECK_INTERVAL)),
        });
        let idle = self
            .registrations
            .is_empty()
            .then(|| self.idle_since.plus(IDLE_MAX));
        let next = deaths
            .chain(idle)
            .chain(self.feeder.next_deadline(now))
            .min();
        let guests = self.registrations.iter().map(|held| held.process.as_fd());
        await_input(guests.chain([socket.as_fd(), signals.as_fd()]), next);
    }

    fn state(&self) -> State {
        State::Held {
            pid: i32::try_from(std::process::id()).unwrap_or_default(),
            running: self.feeder.is_running(),
            timeout: self.taken.timeout,
            device: self.taken.path.display().to_string(),
            identity: self.taken.identity.clone(),
        }
    }
}

/// Writes a message to stderr, if that does not block.
fn log_to_stderr(what: &str) {
    let stderr = io::stderr();
    let mut fds = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    if poll(&mut fds, PollTimeout::ZERO).is_ok_and(|ready| ready > 0) {
        // A line is shorter than the space that there is then.
        nix::unistd::write(&stderr, format!("twinblk-warden: {what}\n").as_bytes()).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::{StandIn, TestDir};
    use twinblk_os::polling::poll_until;

    #[test]
    fn only_a_guest_that_its_guardian_has_frozen_is_spared_and_only_until_its_next_lease() {
        let dir = TestDir::new("warden-spares");
        let guest = StandIn::start(&dir, "spared", &[]);
        let (pid, start) = (guest.pid(), process::start_of(guest.pid()).unwrap());
        let registration =
            Registration::parse(&format!("vm-web 1 {pid} {start} 1 500000000")).unwrap();
        let (id, bound) = (registration.process, registration.bound);
        let mut held = WatchedGuest {
            registration,
            process: process::hold(id).unwrap(),
            killed: None,
            frozen: None,
            has_stopped: false,
        };
        held.process.signal(Signal::SIGSTOP).unwrap();
        assert!(!held.is_spared(bound.kill_at()), "SIGCONT would wake it");

        let guardian = tracer::Tracer::start(id).unwrap();
        guardian.freeze();
        for _ in (0..6000).take_while(|_| !guardian.is_confirmed()) {
            poll_until(&mut [], Some(clock::now().plus(KILLED_CHECK_INTERVAL)));
        }
        assert!(!held.is_spared(bound.dead_by()), "too late to measure");
        assert!(held.is_spared(bound.kill_at()) && !held.has_stopped);
        assert!(held.is_spared(bound.kill_at().plus(CpuIdleDetector::LASTS)) && held.has_stopped);
        held.renew(bound.until);
        assert!(held.has_stopped, "that lease has expired");
        held.renew(Instant::NEVER);
        guardian.finish();
        assert!(!held.has_stopped && !held.is_spared(bound.kill_at()));
    }
}
