//! The guardian: a process that watches one guest, and freezes or kills it when this host's lease expires
//! ([`FreezeGuard`] decides which).
//!
//! After the lease, the peer may start the same guest. The daemon cannot be relied on to prevent two running copies,
//! since it may hang or die. So each guest has a guardian, which outlives the daemon and ends with the guest. This file
//! has both [`start`], which the daemon calls, and the guardian's [`main`].
//!
//! The guardian knows nothing about the cluster. The daemon sends it three kinds of datagrams:
//!
//! - Until when the guest may run: eight bytes, little-endian nanoseconds of `CLOCK_MONOTONIC_RAW`. The newest value
//!   counts; all ones mean *for ever*.
//! - [`FreezeTerms`]: how long the guest may stay frozen, and whether it may be thawed.
//! - [`RELEASE`]: the guardian ends, and its guest runs on unless it is frozen.
//!
//! A freeze is *confirmed* once the [`Tracer`] has halted all threads with ptrace. Without that, the guest is killed.
//!
//! If the guardian was not scheduled for a while, the newest deadline may be missing, because a full socket queue
//! refuses new datagrams. A guest whose lease seems over is then *spared*: it is only stopped, and is killed if the
//! daemon stays silent.
//!
//! For a service, the guardian watches the *keeper*, the process that runs the service. In place of SIGKILL it runs the
//! service's fence, which also removes the IP addresses and stops the units.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags};
use nix::sys::signal::Signal;
use replicator::io::clock::SuspendWatch;
use replicator::io::pidfd::PidFd;
use replicator::io::{clock, realtime};
use replicator::types::Instant;
use replicator::types::time::earliest;
use twinblk_api::exit;

use super::freezer::Freezer;
use super::kill_note::KillNote;
use super::process;
use super::service::RecordFile;
use super::service::fence::ServiceFence;
use super::tracer::Tracer;
use crate::report::exits::kill_reason;
use crate::state::guardian_links::{FreezeTerms, RELEASE};
use twinblk_os::greeting::{NotReady, await_greeting};
use twinblk_os::polling::poll_until;
use twinblk_os::program_pages;
use twinblk_os::subprocess::name_process;
use twinblk_os::threads::{WAITER_STACK_LEN, spawn_named};
use twinblk_policy::guests::ProcessId;
use twinblk_policy::guests::exit::Kill;
use twinblk_policy::guests::freeze::{FreezeGuard, GuardianAction};

/// First argument with which the daemon's program runs as a guardian.
pub(crate) const GUARDIAN: &str = "--guardian";

/// What a guardian prints once it guards.
const READY: &str = "guards";

/// How long a guardian may take to start.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a guardian that has started late, or may have missed messages, waits for the next deadline before it kills.
/// Meanwhile its guest is stopped. A working daemon sends one at least twice a second, and repeats refused ones as
/// often.
const RENEWAL_GRACE: Duration = Duration::from_secs(1);

/// If fewer messages are waiting, none was refused: this is the kernel's default for `net.unix.max_dgram_qlen`, and
/// some distributions have a higher one.
const QUEUE_LEN: usize = 10;

/// How often it checks the clock, so that a suspension of the machine is noticed soon.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a guardian is started with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GuardianSpec {
    pub(super) process: ProcessId,
    /// Path of its socket.
    pub(super) socket: PathBuf,
    /// Until when the guest may run.
    pub(super) until: Instant,
    /// Time from `until` to the kill.
    pub(super) kill_after: Duration,
    /// Name of the resource, for messages.
    pub(super) name: String,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StartError {
    #[error(transparent)]
    Spawn(#[from] io::Error),
    #[error("the guardian {0}")]
    NotReady(NotReady),
}

/// Starts a guardian and waits until it guards.
pub(super) fn start(spec: &GuardianSpec) -> Result<(), StartError> {
    let nanos = u64::try_from(spec.kill_after.as_nanos()).unwrap_or(u64::MAX);
    let numbers = [spec.process.start, spec.until.0, nanos].map(|number| number.to_string());
    let mut child = Command::new("/proc/self/exe")
        .arg0("twinblk-guardian")
        .args([GUARDIAN, &spec.name, &spec.process.pid.to_string()])
        .args(numbers)
        .arg(&spec.socket)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        // In its own process group, signals to the daemon's group do not reach it.
        .process_group(0)
        .spawn()?;
    if let Err(error) = await_greeting(&mut child, READY, START_TIMEOUT) {
        child.kill().ok();
        child.wait().ok();
        return Err(StartError::NotReady(error));
    }
    // A thread waits for it, so that it does not stay a zombie when it ends with its guest.
    spawn_named("guardian", WAITER_STACK_LEN, move || child.wait().ok())?;
    Ok(())
}

/// The `main` function of a guardian process.
pub(crate) fn main(arguments: &[OsString]) -> ExitCode {
    name_process(c"twinblk-guardian");
    let Some(spec) = parse(arguments) else {
        log_to_stderr("only the daemon starts the guardian");
        return ExitCode::from(exit::USAGE);
    };
    match guard(&spec) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The daemon reads this instead of the greeting.
            writeln!(io::stdout(), "{error}").ok();
            log_to_stderr(&format!("{}: no guardian: {error}", spec.name));
            ExitCode::FAILURE
        }
    }
}

fn parse(arguments: &[OsString]) -> Option<GuardianSpec> {
    let [name, pid, start, until, kill_after, socket] = arguments else {
        return None;
    };
    let number = |text: &OsString| text.to_str()?.parse::<u64>().ok();
    Some(GuardianSpec {
        process: ProcessId {
            pid: i32::try_from(number(pid)?).ok()?,
            start: number(start)?,
        },
        socket: socket.into(),
        until: Instant(number(until)?),
        kill_after: Duration::from_nanos(number(kill_after)?),
        name: name.to_str()?.to_owned(),
    })
}

/// The guardian's loop. Each round reads the daemon's messages, kills, freezes or thaws the guest as the lease
/// requires, and sleeps. It returns when the guest has ended or was released.
fn guard(spec: &GuardianSpec) -> io::Result<()> {
    let gone = || io::Error::other("its process has ended");
    let guest = process::hold(spec.process).ok_or_else(gone)?;
    let socket = listen(&spec.socket)?;
    let guardians = spec.socket.parent().ok_or_else(gone)?;
    let record = RecordFile::new(guardians, &spec.name);
    let service = ServiceFence::of(record, spec.process);
    // Start the threads before the memory is locked: the lock limit may leave no room for their stacks.
    let tracer = Tracer::start(spec.process)?;
    let freezer = Freezer::start(&spec.name, spec.process);
    // These make it react faster; without them it is as fast as any other process.
    if realtime::lock_memory().is_ok() {
        program_pages::load().ok();
    }
    realtime::schedule_current_thread().ok();
    writeln!(io::stdout(), "{READY}")?;
    let mut guardian = Guardian::new(spec.until, spec.kill_after, clock::now());
    loop {
        // Read the clock before the messages. In the other order, a stall in between would compare a new time with an
        // old deadline.
        let now = clock::now();
        guardian.listen(&socket, clock::now);
        let was_confirmed = core::mem::replace(&mut guardian.is_confirmed, tracer.is_confirmed());
        if let Some(kill) = guardian.verdict(now, clock::suspended()) {
            // The source of a migration exits by itself, which may take longer than its lease lasts.
            let was_exiting = service.is_none() && process::is_dying(spec.process).unwrap_or(true);
            // Logged only after the kill, since the log may be slow.
            let (noun, result) = match &service {
                Some(service) => ("service", service.halt(&guest).map_err(io::Error::other)),
                None => (
                    "guest",
                    guest.signal(Signal::SIGKILL).map_err(io::Error::from),
                ),
            };
            freezer.note_signal(Signal::SIGKILL);
            if !guardian.killed && !was_exiting {
                let (name, note) = (&spec.name, KillNote::new(guardians, &spec.name));
                note.write(spec.process, kill).ok();
                let why = match kill {
                    Kill::LeaseOver => "the lease was not renewed",
                    kill => kill_reason(kill),
                };
                log_to_stderr(&match result {
                    Ok(()) => format!("{name}: {noun} killed: {why}"),
                    Err(error) => {
                        format!("{name}: {why}, but the {noun} cannot be killed: {error}")
                    }
                });
            }
            guardian.killed = true;
        } else if guardian.lease.is_freezing()
            && (guardian.is_confirmed || now < guardian.lease.kill_at())
        {
            // The lease has expired, and the guest may stay frozen instead of being killed.
            tracer.freeze();
            if !guardian.is_confirmed {
                // Thaw the cgroup first: a thread that cgroup v1 has frozen can neither be traced nor killed.
                freezer.note_signal(Signal::SIGCONT);
            } else if !was_confirmed {
                // The tracer holds the guest now, so SIGCONT cannot wake it. It only clears a SIGSTOP, since the kernel
                // sends SIGHUP to a stopped child when the daemon dies. Then freeze the cgroup, for the guest's
                // helpers.
                guest.signal(Signal::SIGCONT).ok();
                freezer.note_signal(Signal::SIGSTOP);
            }
        } else if !guardian.lease.is_freezing() && tracer.thaw(guardian.lease.until()) {
            // The tracer has just ended a freeze. Evaluate again, so that a SIGSTOP is undone, too.
            guardian.frozen = None;
            continue;
        } else if let Some(signal) = guardian.freeze_or_thaw(now) {
            // Not logged: a slow log would keep it from guarding.
            guest.signal(signal).ok();
            freezer.note_signal(signal);
            // The kernel keeps answering on the IP addresses of a stopped service, so a started service cannot be
            // spared.
            if signal == Signal::SIGSTOP && service.as_ref().is_some_and(ServiceFence::has_begun) {
                guardian.spared_until = None;
                continue;
            }
        }
        let check = tracer.check_interval().filter(|_| !guardian.killed);
        let timeout = guardian.timeout(now).min(check.unwrap_or(CHECK_INTERVAL));
        if guardian.released || wait(&socket, &guest, now.plus(timeout)) {
            fs::remove_file(&spec.socket).ok();
            freezer.finish();
            if !guardian.lease.is_freezing() {
                tracer.finish();
            }
            let ended = service.filter(|_| guest.has_ended());
            if let Some(Err(error)) = ended.map(|fence| fence.finish()) {
                log_to_stderr(&format!("{}: {error}", spec.name));
            }
            return Ok(());
        }
    }
}

fn listen(path: &Path) -> io::Result<UnixDatagram> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
        // Anybody who can write here can keep guests alive.
        fs::set_permissions(dir, fs::Permissions::from_mode(0o700))?;
    }
    // The daemon has checked that nobody listens there.
    fs::remove_file(path).ok();
    let socket = UnixDatagram::bind(path)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Waits for a datagram, the guest's end, or the `deadline`; returns whether the guest has ended.
fn wait(socket: &UnixDatagram, guest: &PidFd, deadline: Instant) -> bool {
    let mut fds = [socket.as_fd(), guest.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    poll_until(&mut fds, Some(deadline));
    guest.has_ended()
}

/// The state from which the guardian decides. `lease` has the deadline and the freeze limit.
struct Guardian {
    lease: FreezeGuard,
    /// The tracer has frozen the guest.
    is_confirmed: bool,
    /// Notices a suspension of the host, during which the lease's clock stands still.
    suspend: SuspendWatch,
    killed: bool,
    /// The last datagram was [`RELEASE`].
    released: bool,
    /// Whether this guardian has stopped the guest with SIGSTOP. `None` if the guest's state is unknown, as at the
    /// start, since an earlier guardian may have left it stopped.
    frozen: Option<bool>,
    /// The guest is spared until this time. A new deadline from the daemon ends that.
    spared_until: Option<Instant>,
}

impl Guardian {
    /// Begins to guard at `now`. On a busy host `until` may have passed already although the daemon has renewed the
    /// lease, so the guest is then spared until the daemon can send the new deadline.
    fn new(until: Instant, kill_after: Duration, now: Instant) -> Self {
        let is_late = now >= until.plus(kill_after);
        Self {
            lease: FreezeGuard::new(until, kill_after),
            is_confirmed: false,
            suspend: SuspendWatch::new(clock::suspended),
            killed: false,
            released: false,
            frozen: None,
            spared_until: is_late.then(|| now.plus(RENEWAL_GRACE)),
        }
    }

    /// Reads all queued messages. If the queue may have been full, the guest is spared for [`RENEWAL_GRACE`], counted
    /// from after the reading, when the daemon can send again.
    fn listen(&mut self, socket: &UnixDatagram, now: impl Fn() -> Instant) {
        let mut bytes = [0; 8];
        let mut count = 0;
        while let Ok(len) = socket.recv(&mut bytes) {
            count += 1;
            if len == bytes.len() {
                self.lease.renew(Instant(u64::from_le_bytes(bytes)));
                self.spared_until = None;
            } else if let Some(terms) = FreezeTerms::decode(&bytes[..len]) {
                if let Some(limit) = terms.limit {
                    self.lease.set_limit(limit);
                }
                if terms.may_run {
                    self.lease.permit(now());
                }
            }
            self.released = bytes[..len] == *RELEASE;
        }
        if count >= QUEUE_LEN {
            self.spared_until = Some(now().plus(RENEWAL_GRACE));
        }
    }

    /// Why the guest must be killed now, if it must.
    fn verdict(&mut self, now: Instant, suspended: Duration) -> Option<Kill> {
        let slept = self.suspend.look(suspended).is_some();
        let is_spared = self.spared_until.is_some_and(|until| now < until);
        match self.lease.verdict(now, self.is_confirmed) {
            GuardianAction::Kill(kill) if !is_spared => Some(kill),
            // The peer may have started the guest, and after a release no daemon will ever permit a thaw.
            GuardianAction::Freeze if self.released => Some(Kill::LeaseOver),
            _ if self.lease.until() == Instant::NEVER => None,
            // Repeat an earlier kill. Also kill after a host suspend, during which the lease may have expired
            // unnoticed.
            _ => (self.killed || slept).then_some(Kill::Suspended),
        }
    }

    /// The signal for a guest that need not be killed now, if it needs one. A guest that is spared is frozen when it
    /// would otherwise be killed: it may already run on the other host.
    fn freeze_or_thaw(&mut self, now: Instant) -> Option<Signal> {
        let (freezes, signal) = if now >= self.lease.kill_at() {
            (true, Signal::SIGSTOP)
        } else if now < self.lease.until() {
            (false, Signal::SIGCONT)
        } else {
            // The lease is over, but the kill is not due yet. Send no SIGCONT, since the daemon may have stopped the
            // guest.
            return None;
        };
        (self.frozen.replace(freezes) != Some(freezes)).then_some(signal)
    }

    fn timeout(&self, now: Instant) -> Duration {
        let spared = self.spared_until.filter(|until| now < *until);
        let next = earliest(self.lease.next_deadline(now), spared);
        next.map_or(CHECK_INTERVAL, |at| at.since(now).min(CHECK_INTERVAL))
    }
}

fn log_to_stderr(what: &str) {
    // If nobody reads it, nothing is lost.
    writeln!(io::stderr(), "twinblk-guardian: {what}").ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    const KILL_AFTER: Duration = Duration::from_millis(100);

    fn guardian(until: Instant) -> Guardian {
        Guardian {
            lease: FreezeGuard::new(until, KILL_AFTER),
            is_confirmed: false,
            suspend: SuspendWatch::new(|| Duration::ZERO),
            killed: false,
            released: false,
            frozen: None,
            spared_until: None,
        }
    }

    #[test]
    fn a_lease_that_is_renewed_lets_the_guest_live() {
        let end = Instant(1_000_000_000);
        let mut guardian = guardian(end);
        assert_eq!(guardian.verdict(end, Duration::ZERO), None);
        let late = end.plus(KILL_AFTER);
        assert!(guardian.timeout(end) == KILL_AFTER);
        guardian.lease.renew(late);
        assert_eq!(guardian.verdict(late, Duration::ZERO), None);
        assert!(
            guardian
                .verdict(late.plus(KILL_AFTER), Duration::ZERO)
                .is_some()
        );
    }

    #[test]
    fn alone_there_is_no_deadline_and_a_suspension_is_none() {
        let mut alone = guardian(Instant::NEVER);
        assert_eq!(
            alone.verdict(Instant(u64::MAX - 1), Duration::from_secs(9)),
            None
        );
        let mut leased = guardian(Instant(u64::MAX / 2));
        assert!(leased.verdict(Instant(1), Duration::from_secs(9)).is_some());
    }

    /// Story: a host started many guests at once. A guardian took longer to start than the lease lasted that it was
    /// started with, and killed its guest at once, although the lease had been renewed.
    #[test]
    fn a_guardian_that_starts_late_first_hears_the_daemon() {
        let end = Instant(1_000_000_000).plus(KILL_AFTER);
        let begins = |now| Guardian::new(Instant(1_000_000_000), KILL_AFTER, now);
        let mut late = begins(end);
        assert_eq!(late.verdict(end, Duration::ZERO), None);
        assert_eq!(late.freeze_or_thaw(end), Some(Signal::SIGSTOP));
        assert_eq!(late.timeout(end), RENEWAL_GRACE);
        let silent = end.plus(RENEWAL_GRACE);
        assert!(late.verdict(silent, Duration::ZERO).is_some());

        // What the daemon says counts at once.
        let (daemon, socket) = UnixDatagram::pair().unwrap();
        socket.set_nonblocking(true).unwrap();
        for (until, lives) in [(end, true), (Instant(1), false)] {
            let mut late = begins(end);
            daemon.send(&until.0.to_le_bytes()).unwrap();
            late.listen(&socket, || end);
            assert_eq!(late.verdict(end, Duration::ZERO).is_none(), lives);
        }
        // One that starts in time waits for nobody.
        let mut early = begins(Instant(1_000_000_000));
        assert!(early.verdict(end, Duration::ZERO).is_some());
    }

    /// Story: a guardian was stopped for some seconds. Its queue was full of old leases and had refused the newer ones,
    /// so it killed a healthy guest when it continued.
    #[test]
    fn a_guardian_that_may_have_missed_messages_freezes_its_guest_and_waits_for_one() {
        let (daemon, socket) = UnixDatagram::pair().unwrap();
        socket.set_nonblocking(true).unwrap();
        let tell = |until: Instant| {
            daemon.send(&until.0.to_le_bytes()).unwrap();
        };
        let old = Instant(1_000_000_000);
        let woke = old.plus(10 * RENEWAL_GRACE);
        let silent = woke.plus(RENEWAL_GRACE);
        // What the daemon says next, when the guardian looks again, and whether the guest lives.
        let cases = [
            (Some(silent), woke, true),
            (Some(Instant::NEVER), woke, true),
            (Some(old), woke, false),
            (None, silent, false),
        ];
        for (next, then, lives) in cases {
            let mut guardian = guardian(old);
            for _ in 0..QUEUE_LEN {
                tell(old);
            }
            guardian.listen(&socket, || woke);
            assert_eq!(guardian.verdict(woke, Duration::ZERO), None);
            assert_eq!(guardian.freeze_or_thaw(woke), Some(Signal::SIGSTOP));
            assert_eq!(guardian.freeze_or_thaw(woke), None, "once");
            assert_eq!(guardian.timeout(woke), RENEWAL_GRACE);
            if let Some(until) = next {
                tell(until);
            }
            guardian.listen(&socket, || then);
            assert_eq!(guardian.verdict(then, Duration::ZERO).is_none(), lives);
            let thawed = guardian.freeze_or_thaw(then) == Some(Signal::SIGCONT);
            assert_eq!(thawed, lives);
        }
        // One that cannot have missed any kills at once.
        let mut informed = guardian(old);
        for _ in 1..QUEUE_LEN {
            tell(old);
        }
        informed.listen(&socket, || woke);
        assert!(informed.verdict(woke, Duration::ZERO).is_some());
    }

    /// It wakes up while its last lease still runs: the guest is frozen when that ends, not a second later.
    #[test]
    fn a_guest_that_is_spared_runs_no_longer_than_its_lease_allows() {
        let until = Instant(1_000_000_000);
        let mut guardian = guardian(until);
        guardian.spared_until = Some(until.plus(RENEWAL_GRACE));
        assert_eq!(guardian.freeze_or_thaw(until), None);
        assert_eq!(guardian.timeout(until), KILL_AFTER);
        let end = until.plus(KILL_AFTER);
        assert_eq!(guardian.verdict(end, Duration::ZERO), None);
        assert_eq!(guardian.freeze_or_thaw(end), Some(Signal::SIGSTOP));
        // A lease that has ended by now lets nobody continue.
        guardian.lease.renew(end);
        assert_eq!(guardian.freeze_or_thaw(end), None);
        guardian.lease.renew(end.plus(KILL_AFTER));
        assert_eq!(guardian.freeze_or_thaw(end), Some(Signal::SIGCONT));
    }

    #[test]
    fn a_frozen_guest_is_killed_by_its_release_and_by_a_suspension() {
        for (released, slept, lives) in [(false, 0, true), (true, 0, false), (false, 9, false)] {
            let mut guardian = guardian(Instant::ZERO);
            guardian.lease.set_limit(60 * RENEWAL_GRACE);
            (guardian.is_confirmed, guardian.released) = (true, released);
            let kill = guardian.verdict(
                Instant::ZERO.plus(RENEWAL_GRACE),
                Duration::from_secs(slept),
            );
            assert_eq!(kill.is_none(), lives);
        }
    }

    #[test]
    fn arguments_come_back_as_they_went() {
        let text = ["web", "7", "8", "9", "10", "/run/x"].map(OsString::from);
        let spec = parse(&text).unwrap();
        assert_eq!(spec.process, ProcessId { pid: 7, start: 8 });
        assert_eq!(
            (spec.until, spec.kill_after),
            (Instant(9), Duration::from_nanos(10))
        );
        assert_eq!(parse(&text[1..]), None);
    }
}
