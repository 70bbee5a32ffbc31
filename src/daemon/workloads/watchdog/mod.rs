//! The daemon's side of the *warden*: one process for each host, which holds the host's watchdog.
//!
//! When this host's lease expires, the peer may start its guests. Each guest has a *guardian* process that freezes or
//! kills it by then, but that fails if the kernel hangs. So the warden feeds the watchdog only as long as the guests
//! are sure to end in time; otherwise the host is reset. [`twinblk_policy::guests::Feeder`] has the rules.
//!
//! ```text
//!   beacon ── leases of all resources ──▶ warden process ── feeds ──▶ watchdog ── reset
//!   driver ── a guest ──▶      │  └── SIGKILL, if the guardian did not
//!   guests thread ◀── its end ─┘
//! ```
//!
//! The beacon thread renews the leases, a driver thread starts one guest, and the guests thread supervises all of them.
//! The warden is started for the first guest, outlives the daemon, and ends a while after the last guest.

mod device;
mod marker;
mod message;
mod process;
mod settings;
mod state;

use std::io;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::Signal;
use replicator::io::pidfd::PidFd;
use replicator::io::watchdog;
use replicator::types::{Instant, ResourceId};
use twinblk_api::WatchdogStatus;

use super::GUARDIANS;
use super::guardian::START_TIMEOUT;
use crate::state::daemon::timing;
use crate::state::guardian_links::GuardLinks;
use crate::state::guardian_links::connect;
use twinblk_host::config::{QuorumConfig, WatchdogMode};
use twinblk_os::greeting::{NotReady, await_greeting};
use twinblk_os::guarded::Guarded;
use twinblk_os::threads::{WAITER_STACK_LEN, spawn_named};
use twinblk_policy::guests::watchdog_timeout;

use marker::Marker;
use message::Message;
pub(super) use message::Registration;
pub(crate) use process::main;
use settings::WardenSettings;
use state::State;

/// First argument with which the daemon's program runs as the warden.
pub(crate) const WARDEN: &str = "--warden";

/// What the warden prints once it has a watchdog. Any other line is the reason why it has none.
const READY: &str = "keeps";

/// Name of the warden's socket, in the directory of the guardians' sockets.
const SOCKET: &str = "warden";

/// The file, beside the socket, in which the warden writes its process id to show that it does not kill frozen guests.
/// Older versions kill them, and write no such file.
const SPARES_FILE: &str = "warden.spares";

/// Most leases in one datagram: each takes 42 bytes at most.
const LEASES_MAX: usize = message::LEN_MAX / 64;

/// Most attempts to register a guest, each of which may start a warden. An attempt is lost if a warden is just ending.
const TRIES: usize = 3;

/// The daemon's side of the warden.
#[derive(Debug)]
pub(crate) struct Warden {
    dir: PathBuf,
    state_dir: PathBuf,
    /// The configured mode: off, automatic or required.
    wanted: WatchdogMode,
    /// The warden's settings, or why no watchdog is armed.
    settings: Result<WardenSettings, String>,
    /// The connected socket to the warden.
    link: Guarded<Option<UnixDatagram>>,
    /// A warden runs, or did so a moment ago.
    expected: AtomicBool,
    /// A message has not reached the warden.
    missed: AtomicBool,
}

/// Stops the watchdog of a warden that was killed together with its daemon: nobody feeds it, and the host would be
/// reset within seconds. Guests that need a watchdog get another warden. `None`: there was nothing to stop.
pub(crate) fn stop_orphaned_watchdog(run_dir: &Path) -> Option<io::Result<()>> {
    stop_orphan_in(&run_dir.join(GUARDIANS))
}

fn stop_orphan_in(dir: &Path) -> Option<io::Result<()>> {
    let is_there = GuardLinks::is_there(&dir.join(SOCKET));
    let device = State::read(dir)?.orphan(is_there)?;
    let stopped = watchdog::Watchdog::open(&device).map(drop);
    if stopped.is_ok() {
        State::remove(dir);
    }
    Some(stopped)
}

/// Checks that a warden would get a watchdog, if `quorum` requires one. `Err` says why it would not.
pub(crate) fn check_required(quorum: &QuorumConfig, run_dir: &Path) -> Result<(), String> {
    if quorum.watchdog != WatchdogMode::Required {
        return Ok(());
    }
    let settings = WardenSettings::new(quorum.watchdog, watchdog_timeout(&timing(quorum.timing)))?;
    let own = State::device_in(&run_dir.join(GUARDIANS));
    let (sys, dev) = (Path::new(device::SYS), Path::new(device::DEV));
    device::rehearse(sys, dev, settings, own.as_deref())
}

impl Warden {
    /// Creates the handle, and sends the present timeout to a warden that has survived the previous daemon process.
    /// `dir` is the directory of the guardians' sockets. `longest` is the longest watchdog timeout that the leases
    /// allow, in seconds, or `None` if they are too short for any.
    pub(crate) fn new(
        dir: PathBuf,
        state_dir: PathBuf,
        wanted: WatchdogMode,
        longest: Option<u32>,
    ) -> Self {
        let settings = WardenSettings::new(wanted, longest).and_then(|settings| {
            if !settings.required {
                // A marker file of an earlier boot means that the watchdog may have reset this host. To avoid a loop of
                // resets, it is then armed only if it is required.
                let marker = Marker::new(&state_dir).map_err(|error| error.to_string())?;
                marker.check()?;
            }
            Ok(settings)
        });
        let warden = Self {
            dir,
            state_dir,
            wanted,
            settings,
            link: Guarded::default(),
            expected: AtomicBool::new(false),
            missed: AtomicBool::new(false),
        };
        // A timeout of 0 tells a surviving warden that no watchdog is wanted any more.
        let timeout = warden
            .settings
            .as_ref()
            .map_or(0, |settings| settings.timeout);
        let is_there = match warden.send(&Message::Timeout(timeout)) {
            Ok(()) => true,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        warden.expected.store(is_there, Ordering::Release);
        warden
    }

    /// Tells the warden until when guests may run. Never blocks, and leaves out no lease: a guest is killed if its
    /// lease is not renewed in time.
    pub(crate) fn tell(&self, leases: &[(ResourceId, Instant)]) {
        if !self.expected.load(Ordering::Acquire) {
            return;
        }
        for part in leases.chunks(LEASES_MAX) {
            // If the warden has died, the guests' thread starts another one.
            if self.send(&Message::Until(part.to_vec())).is_err() {
                self.missed.store(true, Ordering::Release);
            }
        }
    }

    /// Ends the warden's supervision of the guest of `resource`. The deadline is lifted first, in case the release is
    /// lost.
    pub(super) fn release(&self, resource: ResourceId) {
        self.tell(&[(resource, Instant::NEVER)]);
        self.send(&Message::Release(resource)).ok();
    }

    /// Whether all leases have to be sent again although they have not changed, because a message was lost. An
    /// unlimited lease is never renewed, so no later message would replace it.
    pub(crate) fn take_needs_resend(&self) -> bool {
        self.missed.swap(false, Ordering::AcqRel)
    }

    /// Registers a guest with the warden, and starts the warden if need be, which may take a while. `newest` returns
    /// the present end of the guest's lease.
    ///
    /// # Errors
    /// Why there is no watchdog, if one is required.
    pub(super) fn guard(
        &self,
        registration: &Registration,
        newest: impl Fn() -> Option<Instant>,
    ) -> Result<(), String> {
        if self.wanted == WatchdogMode::Off {
            return Ok(());
        }
        let settings = self.settings.clone();
        let result = settings.and_then(|settings| self.try_guard(registration, settings, &newest));
        match (result, self.wanted) {
            (Ok(()), _) => {
                self.expected.store(true, Ordering::Release);
                // The warden has ignored leases that came before it knew the guest.
                let lease = newest().map(|until| (registration.resource, until));
                self.tell(lease.as_slice());
                Ok(())
            }
            (Err(why), WatchdogMode::Required) => Err(format!("no watchdog: {why}")),
            (Err(why), _) => {
                tracing::debug!(resource = registration.name, "no watchdog: {why}");
                Ok(())
            }
        }
    }

    /// Sends the registration. If no warden listens, starts one and tries again.
    fn try_guard(
        &self,
        registration: &Registration,
        settings: WardenSettings,
        newest: impl Fn() -> Option<Instant>,
    ) -> Result<(), String> {
        let mut registration = registration.clone();
        for _ in 0..TRIES {
            // To start the warden may take as long as a lease, so use the newest one: no guest is killed for the end
            // of an old one.
            registration.bound.until = newest().unwrap_or(registration.bound.until);
            if self.send(&Message::Guard(registration.clone())).is_ok() {
                return Ok(());
            }
            let mut child = self
                .spawn(settings, &[], Stdio::piped())
                .map_err(|error| error.to_string())?;
            let said = await_greeting(&mut child, READY, START_TIMEOUT);
            reap_in_background(child);
            match said {
                Ok(()) => {}
                Err(NotReady::Refused(why)) => return Err(why),
                Err(error) => return Err(format!("the warden {error}")),
            }
        }
        Err("the warden does not answer".to_owned())
    }

    /// The warden's process, if one is expected to run.
    pub(super) fn process(&self) -> Option<PidFd> {
        if !self.expected.load(Ordering::Acquire) || !self.is_there() {
            return None;
        }
        match State::read(&self.dir)? {
            State::Held { pid, .. } => PidFd::open(pid).ok(),
            State::None { .. } => None,
        }
    }

    /// Called when the daemon ends, and the host may be going down. Has an idle warden exit at once, so that it removes
    /// its marker file ("the watchdog is armed") while the disk is still mounted.
    pub(crate) fn leave(&self) {
        if let Some(State::Held { running: false, .. }) = State::read(&self.dir)
            && let Some(process) = self.process()
        {
            process.signal(Signal::SIGTERM).ok();
        }
    }

    /// Called when the warden's process has ended. If it was killed, the watchdog runs on and has to be fed: another
    /// warden is started, for these guests.
    pub(super) fn note_end(&self, registrations: &[Registration]) {
        let Some(State::Held { running, .. }) = State::read(&self.dir) else {
            self.expected.store(false, Ordering::Release);
            return;
        };
        if self.is_there() {
            // A driver thread has started another warden already.
            return;
        }
        // No watchdog may be armed with the present settings, so the one that was left running is stopped.
        let Ok(settings) = self.settings else {
            stop_orphan_in(&self.dir);
            return;
        };
        tracing::error!(
            running,
            "the process that feeds this host's watchdog was killed; a new one is started"
        );
        match self.spawn(settings, registrations, Stdio::null()) {
            Ok(child) => reap_in_background(child),
            Err(error) => tracing::error!(%error, "it cannot be started"),
        }
    }

    /// The state of the watchdog. Returns `None` if the host has a usable watchdog that no guest has needed yet, or if
    /// the warden was killed a moment ago.
    fn state(&self) -> Option<State> {
        let settings = match &self.settings {
            Ok(settings) => settings,
            Err(why) => return Some(State::None { why: why.clone() }),
        };
        match State::read(&self.dir) {
            Some(State::Held { .. }) if !self.is_there() => None,
            Some(state) => Some(state),
            None => device::survey(Path::new(device::SYS), settings.required)
                .err()
                .map(|why| State::None { why }),
        }
    }

    /// Whether the running warden is of an older version, which would kill a frozen guest. It is not replaced, since
    /// the guests would be without a watchdog meanwhile.
    pub(super) fn kills_frozen(&self) -> bool {
        let Some(State::Held { pid, .. }) = State::read(&self.dir) else {
            return false;
        };
        self.is_there()
            && std::fs::read_to_string(self.dir.join(SPARES_FILE)).ok() != Some(pid.to_string())
    }

    /// What `status` shows of the watchdog; `None`: none is wanted.
    pub(crate) fn status(&self) -> Option<WatchdogStatus> {
        let nothing = WatchdogStatus {
            armed: false,
            device: None,
            timeout_seconds: None,
            why: None,
        };
        if self.wanted == WatchdogMode::Off {
            return None;
        }
        Some(match self.state() {
            Some(State::Held {
                running,
                timeout,
                device,
                identity,
                ..
            }) => WatchdogStatus {
                armed: running,
                device: Some(format!("{device} ({identity})")),
                timeout_seconds: Some(timeout),
                ..nothing
            },
            Some(State::None { why }) => WatchdogStatus {
                why: Some(why),
                ..nothing
            },
            None => nothing,
        })
    }

    fn is_there(&self) -> bool {
        GuardLinks::is_there(&self.dir.join(SOCKET))
    }

    /// Sends one datagram without blocking. After a failure, the next call connects again.
    fn send(&self, word: &Message) -> io::Result<()> {
        let mut link = self.link.lock();
        let socket = link
            .take()
            .map_or_else(|| connect(&self.dir.join(SOCKET)), Ok)?;
        let sent = socket.send(word.text().as_bytes()).map(drop);
        // A full queue shows that the warden is there, so the connection is kept then, too.
        let is_gone = matches!(&sent, Err(error) if error.kind() != io::ErrorKind::WouldBlock);
        *link = (!is_gone).then_some(socket);
        sent
    }

    fn spawn(
        &self,
        settings: WardenSettings,
        registrations: &[Registration],
        stdout: Stdio,
    ) -> io::Result<Child> {
        Command::new("/proc/self/exe")
            .arg0("twinblk-warden")
            .arg(WARDEN)
            .arg(&self.dir)
            .arg(&self.state_dir)
            .args(settings.words())
            .args(registrations.iter().map(Registration::text))
            .stdin(Stdio::null())
            .stdout(stdout)
            // In its own process group, signals to the daemon's group do not reach it.
            .process_group(0)
            .spawn()
    }
}

/// Waits for a child on a thread, so that it does not stay a zombie when it ends.
fn reap_in_background(mut child: Child) {
    if let Err(error) = spawn_named("warden", WAITER_STACK_LEN, move || child.wait().ok()) {
        tracing::warn!(%error, "nobody collects the warden when it ends");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use replicator::io::clock;

    use super::*;
    use test_common::TestDir;
    use twinblk_host::config::TimingProfile;
    use twinblk_os::polling::poll_until;

    /// The configuration's reader refuses a watchdog by the name of the timing profile, so the two must agree.
    #[test]
    fn only_the_fast_timing_leaves_no_time_for_a_watchdog() {
        for profile in [
            TimingProfile::Fast,
            TimingProfile::Default,
            TimingProfile::Relaxed,
        ] {
            let none = watchdog_timeout(&timing(profile)).is_none();
            assert_eq!(none, profile == TimingProfile::Fast);
        }
    }

    #[test]
    fn without_leases_that_last_a_required_watchdog_keeps_guests_from_running() {
        let registration = Registration::parse("vm-web 1 2 3 4 5").unwrap();
        let dir = PathBuf::from("/nonexistent");
        let guard = |wanted| {
            let warden = Warden::new(dir.clone(), dir.clone(), wanted, None);
            warden.guard(&registration, || None)
        };
        assert_eq!(guard(WatchdogMode::Off), Ok(()));
        assert_eq!(guard(WatchdogMode::Auto), Ok(()));
        assert!(
            guard(WatchdogMode::Required)
                .unwrap_err()
                .contains("too short")
        );
    }

    /// A lost message is noticed, and the next one reaches a warden that was started since.
    #[test]
    fn leases_reach_whoever_listens_now() {
        let dir = TestDir::new("warden");
        let listen = || {
            std::fs::remove_file(dir.join(SOCKET)).ok();
            let socket = UnixDatagram::bind(dir.join(SOCKET)).unwrap();
            let limit = std::time::Duration::from_secs(10);
            socket.set_read_timeout(Some(limit)).unwrap();
            socket
        };
        let hears = |socket: &UnixDatagram| {
            let mut buffer = [0; 100];
            let len = socket.recv(&mut buffer).unwrap();
            Message::parse(core::str::from_utf8(&buffer[..len]).unwrap()).unwrap()
        };
        let first = listen();
        let warden = Warden::new(
            dir.to_path_buf(),
            dir.to_path_buf(),
            WatchdogMode::Auto,
            Some(10),
        );
        assert_eq!(hears(&first), Message::Timeout(10));
        let lease = vec![(ResourceId(1), Instant(5))];
        warden.tell(&lease);
        assert_eq!(hears(&first), Message::Until(lease.clone()));
        assert!(!warden.take_needs_resend());
        drop(first);
        warden.tell(&lease);
        let second = listen();
        assert!(warden.take_needs_resend(), "it is told again");
        warden.tell(&lease);
        assert_eq!(hears(&second), Message::Until(lease));
        assert!(!warden.take_needs_resend());
    }

    /// A regular file takes the place of the device: it accepts no ioctl, but shows what is written.
    #[test]
    fn the_countdown_of_a_killed_warden_gets_its_farewell() {
        let dir = TestDir::new("orphan");
        assert!(stop_orphan_in(&dir).is_none());
        let device = dir.join("watchdog0");
        std::fs::write(&device, "").unwrap();
        let held = State::Held {
            pid: 7,
            running: true,
            timeout: 3,
            device: device.display().to_string(),
            identity: "none".to_owned(),
        };
        held.write(&dir).unwrap();
        let listener = UnixDatagram::bind(dir.join(SOCKET)).unwrap();
        assert!(stop_orphan_in(&dir).is_none(), "somebody feeds it");
        let warden = Warden::new(
            dir.to_path_buf(),
            dir.to_path_buf(),
            WatchdogMode::Off,
            None,
        );
        for (pid, is_old) in [("6", true), ("7", false)] {
            std::fs::write(dir.join(SPARES_FILE), pid).unwrap();
            assert_eq!(warden.kills_frozen(), is_old);
        }
        drop(listener);
        // A child that another test has just forked holds a copy until its exec.
        for _ in (0..1000).take_while(|_| GuardLinks::is_there(&dir.join(SOCKET))) {
            poll_until(&mut [], Some(clock::now().plus(Duration::from_millis(10))));
        }
        assert!(stop_orphan_in(&dir).is_some());
        assert_eq!(std::fs::read(&device).unwrap(), b"V");
    }
}
