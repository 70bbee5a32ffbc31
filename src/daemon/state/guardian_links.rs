//! The daemon's datagram sockets to the guardians of one resource.
//!
//! A *guardian* is a separate process that freezes or kills one guest when the lease expires, even if the daemon hangs.
//! The beacon thread, which renews leases with the peer, sends each new end of the lease through [`GuardLinks`]. A
//! Primary that runs without its peer needs no lease, and sends [`Instant::NEVER`], *for ever*.
//!
//! The name of a guardian's socket contains the resource and the guest's process, so a new daemon process finds the
//! guardians and guests of the previous one.
//!
//! Invariant: when a lease becomes necessary, a guardian that was told *for ever* gets the deadline before this node
//! sends anything by which the peer could count on the lease.

use std::borrow::Cow;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use replicator::types::{Instant, ResourceId};

use twinblk_policy::guests::ProcessId;

use twinblk_os::guarded::Guarded;

/// Most guardians of one resource: one for the guest's process, and those of processes that are just ending.
const LINKS_MAX: usize = 4;

/// The datagram that makes a guardian end, and leave its guest running.
pub(crate) const RELEASE: &[u8] = b"release";

/// What a guardian is told about its own guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FreezeTerms {
    /// How long the guest may stay frozen; `None` leaves that as it is.
    pub(crate) limit: Option<Duration>,
    /// The guest may run under the last lease that was sent, so it is thawed if it is frozen. A lease alone thaws no
    /// guest (G2), since the peer may have served its volume meanwhile.
    pub(crate) may_run: bool,
}

impl FreezeTerms {
    /// Encodes `may_run` as one byte, followed by the limit in milliseconds, with `u32::MAX` for `None`. Older
    /// guardians ignore this datagram, since it is shorter than the eight bytes of a deadline.
    pub(crate) fn encode(self) -> [u8; 5] {
        let millis = |limit: Duration| u32::try_from(limit.as_millis()).unwrap_or(u32::MAX - 1);
        let mut bytes = [self.may_run.into(); 5];
        bytes[1..].copy_from_slice(&self.limit.map_or(u32::MAX, millis).to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (flag, millis) = bytes.split_first()?;
        let millis = u32::from_le_bytes(millis.try_into().ok()?);
        let limit = (millis != u32::MAX).then(|| Duration::from_millis(millis.into()));
        Some(Self {
            limit,
            may_run: *flag == 1,
        })
    }
}

/// The guardians of one resource.
#[derive(Debug, Default)]
pub(crate) struct GuardLinks {
    state: Guarded<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Until when guests may run; `None` while this node is not Primary.
    until: Option<Instant>,
    /// The last value that this daemon process has sent.
    last_sent: Option<Instant>,
    /// The resource has no guest any more, so its guardians must kill nothing.
    released: bool,
    links: Vec<Link>,
}

impl State {
    /// The deadline for a guardian that is new, or has missed a datagram. `None` if there is nothing to send yet.
    fn deadline_to_repeat(&self) -> Option<Instant> {
        self.last_sent.or(self.released.then_some(Instant::NEVER))
    }
}

#[derive(Debug)]
struct Link {
    path: PathBuf,
    socket: UnixDatagram,
    /// The last value was refused, because the guardian does not run and its queue is full.
    missed: bool,
    /// The terms that this guardian has been sent since the last lease; `None` if they have yet to be sent.
    terms: Option<FreezeTerms>,
}

impl Link {
    /// The guest's process, parsed from the socket's name: `RESOURCE.PID.START.DELAY`.
    fn guest(&self) -> Option<ProcessId> {
        let name = self.path.file_name()?.to_str()?;
        process_in(name, name.rsplitn(4, '.').last()?)
    }

    /// Tells the guardian until when its guest may run, or, with `released`, that it should exit and leave the guest
    /// running. Returns whether the guardian still exists.
    fn send_deadline(&mut self, until: Instant, released: bool) -> bool {
        self.terms = None;
        let send = |until: Instant| self.socket.send(&until.0.to_le_bytes());
        let sent = match released {
            // Lift the deadline first, so that the guest survives even if the release datagram is lost.
            true => send(Instant::NEVER).and_then(|_| self.socket.send(RELEASE)),
            false => send(until),
        };
        self.missed = matches!(&sent, Err(error) if error.kind() == io::ErrorKind::WouldBlock);
        sent.is_ok() || self.missed
    }
}

impl GuardLinks {
    /// Until when guests may run; `None` while this node is not Primary.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.state.lock().until
    }

    /// Sets until when guests may run, and tells the guardians if that has changed. Returns whether they were told.
    /// `None` means that this node is no longer Primary; the guardians are then told nothing, and enforce the last
    /// deadline.
    ///
    /// Never blocks. A guardian that is not being scheduled gets the deadline when it continues, and until then only
    /// the daemon enforces the lease.
    pub(crate) fn set_until(&self, until: Option<Instant>) -> bool {
        let mut state = self.state.lock();
        if state.until == until {
            return false;
        }
        state.until = until;
        let Some(until) = until else { return false };
        state.last_sent = Some(until);
        // A guardian whose process has ended is removed.
        let released = state.released;
        state
            .links
            .retain_mut(|link| link.send_deadline(until, released));
        true
    }

    /// Tells each guardian the terms of its guest, which were decided under the lease `until`. Returns `false`, and
    /// tells nothing, if that is not the newest: the next lease may follow a takeover by the peer (G3).
    pub(crate) fn set_terms(
        &self,
        until: Option<Instant>,
        terms_of: impl Fn(ProcessId) -> FreezeTerms,
    ) -> bool {
        let mut state = self.state.lock();
        let is_current = state.until == until;
        if is_current && !state.released {
            for link in state.links.iter_mut().filter(|link| !link.missed) {
                if let Some(terms) = link.guest().map(&terms_of)
                    && link.terms != Some(terms)
                {
                    link.terms = link.socket.send(&terms.encode()).ok().map(|_| terms);
                }
            }
        }
        is_current
    }

    /// Ends the guardians of `guest` other than the one at `path`. They were started by an older version or under
    /// another timing, and would kill the guest while the new guardian keeps it frozen.
    pub(crate) fn retire_others(&self, guest: ProcessId, path: &Path) {
        self.state.lock().links.retain_mut(|link| {
            let stays = link.path == path || link.guest() != Some(guest);
            // Release the others, but keep the link of one whose queue was full.
            stays || link.send_deadline(Instant::NEVER, true) && link.missed
        });
    }

    /// Makes the guardians end without killing their guests, also one that is only being started. That holds until
    /// the next [`Self::find`].
    pub(crate) fn release(&self) {
        let mut state = self.state.lock();
        state.released = true;
        state
            .links
            .retain_mut(|link| link.send_deadline(Instant::NEVER, true));
    }

    /// Whether the guardians were released, so that an expired lease no longer stops the guest.
    pub(crate) fn is_released(&self) -> bool {
        self.state.lock().released
    }

    /// Resends the last deadline to guardians that have missed it. No later datagram may come to replace it, since *for
    /// ever* is sent only once.
    pub(crate) fn repeat(&self) {
        let mut state = self.state.lock();
        let released = state.released;
        if let Some(until) = state.deadline_to_repeat() {
            state
                .links
                .retain_mut(|link| !link.missed || link.send_deadline(until, released));
        }
    }

    /// Looks for guardians that the previous daemon process left behind.
    pub(crate) fn find(&self, dir: &Path, resource: &str) {
        let mut state = self.state.lock();
        if core::mem::take(&mut state.released) {
            // The resource has a guest again. Reconnect to the surviving guardians, so that they get the lease again.
            state.links.clear();
        }
        drop(state);
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let is_ours = process_in(&name.to_string_lossy(), resource).is_some();
            if is_ours && !self.add(&entry.path()) {
                fs::remove_file(entry.path()).ok();
            }
        }
    }

    /// Whether a guardian listens at `path` now.
    pub(crate) fn is_there(path: &Path) -> bool {
        connect(path).is_ok()
    }

    /// Forgets a guardian that does not listen any more.
    pub(crate) fn forget(&self, path: &Path) {
        self.state.lock().links.retain(|link| link.path != path);
    }

    /// Connects to the guardian at `path` and tells it the last value; returns whether there is one.
    pub(crate) fn add(&self, path: &Path) -> bool {
        let mut state = self.state.lock();
        if state.links.iter().any(|link| link.path == path) {
            return true;
        }
        let Ok(socket) = connect(path) else {
            return false;
        };
        let mut link = Link {
            path: path.to_owned(),
            socket,
            missed: false,
            terms: None,
        };
        if state
            .deadline_to_repeat()
            .is_some_and(|until| !link.send_deadline(until, state.released))
        {
            return false;
        }
        if state.links.len() == LINKS_MAX {
            state.links.remove(0);
        }
        state.links.push(link);
        true
    }
}

/// A nonblocking datagram socket to a guardian, or to the process that feeds the watchdog.
pub(crate) fn connect(path: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(path)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Path of the socket of the guardian for this very process. `kill_after` is part of it, so that a guardian that was
/// started under another timing is not used. Its leading zero tells a guardian that can freeze from an older one.
pub(crate) fn socket_of(
    dir: &Path,
    resource: &str,
    process: ProcessId,
    kill_after: Duration,
) -> PathBuf {
    let ProcessId { pid, start } = process;
    let (name, after) = (name_of(resource), kill_after.as_millis());
    dir.join(format!("{name}.{pid}.{start}.0{after}"))
}

/// A resource's name, shortened for the paths of its guardians' sockets: the kernel takes up to 107 bytes.
fn name_of(resource: &str) -> Cow<'_, str> {
    const LEN_MAX: usize = 48;
    match resource.len() <= LEN_MAX {
        true => Cow::Borrowed(resource),
        false => Cow::Owned(format!("{:x}", ResourceId::of_name(resource).0)),
    }
}

/// Every process that was given a guardian in `dir` as the guest of `resource`; it may have ended since.
pub(crate) fn guests_in(dir: &Path, resource: &str) -> Vec<ProcessId> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name());
    names
        .filter_map(|name| process_in(&name.to_string_lossy(), resource))
        .collect()
}

/// The process in a file name made by [`socket_of`], if it is a guest of `resource`. Names of resources may contain
/// dots and digits, too.
fn process_in(name: &str, resource: &str) -> Option<ProcessId> {
    let numbers = name.strip_prefix(&*name_of(resource))?.strip_prefix('.')?;
    let numbers: Vec<&str> = numbers.split('.').collect();
    let is_number =
        |text: &&str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let [pid, start, _] = numbers[..] else {
        return None;
    };
    numbers.iter().all(is_number).then_some(ProcessId {
        pid: pid.parse().ok()?,
        start: start.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    struct Listening {
        dir: TestDir,
        socket: UnixDatagram,
    }

    impl Listening {
        fn new(name: &str) -> Self {
            let dir = TestDir::new(name);
            let socket = UnixDatagram::bind(dir.join("vm-web.7.8.500")).unwrap();
            let limit = Duration::from_secs(10);
            socket.set_read_timeout(Some(limit)).unwrap();
            Self { dir, socket }
        }

        fn hears(&self) -> Instant {
            let mut bytes = [0; 8];
            assert_eq!(self.socket.recv(&mut bytes).unwrap(), 8);
            Instant(u64::from_le_bytes(bytes))
        }
    }

    /// The daemon is started again and finds a guardian that was told *for ever*. It sends nothing before it knows
    /// something itself; then the guardian receives its first lease.
    #[test]
    fn a_guardian_of_an_earlier_life_hears_of_the_first_lease() {
        let guardian = Listening::new("links-found");
        fs::write(guardian.dir.join("vm-web.9.9.500"), "nobody").unwrap();
        fs::write(guardian.dir.join("vm-web.notes"), "not ours").unwrap();
        let links = GuardLinks::default();
        links.find(&guardian.dir, "vm-web");
        assert!(!guardian.dir.join("vm-web.9.9.500").exists(), "left over");
        assert!(guardian.dir.join("vm-web.notes").exists());
        links.set_until(None);
        links.set_until(Some(Instant(5)));
        assert_eq!(guardian.hears(), Instant(5));
        links.set_until(Some(Instant(5)));
        links.set_until(Some(Instant(6)));
        assert_eq!(guardian.hears(), Instant(6), "only news");
    }

    /// A guardian was started with an older value: it is told what has changed meanwhile, even if this node does not
    /// serve any more.
    #[test]
    fn a_guardian_that_comes_late_hears_the_newest() {
        let guardian = Listening::new("links-late");
        let links = GuardLinks::default();
        links.set_until(Some(Instant::NEVER));
        links.set_until(Some(Instant(7)));
        links.set_until(None);
        assert!(links.add(&guardian.dir.join("vm-web.7.8.500")));
        assert_eq!(guardian.hears(), Instant(7));
        assert!(
            !links.add(&guardian.dir.join("vm-web.1.1.500")),
            "nobody there"
        );
    }

    /// A guardian is stopped, and its queue fills with old leases. Then its node is alone, which is said only once.
    #[test]
    fn a_guardian_that_was_stopped_hears_the_newest_when_it_continues() {
        let guardian = Listening::new("links-stopped");
        let links = GuardLinks::default();
        assert!(links.add(&guardian.dir.join("vm-web.7.8.500")));
        let mut refused = 0;
        while !links.state.lock().links[0].missed {
            refused += 1;
            links.set_until(Some(Instant(refused)));
        }
        links.set_until(Some(Instant::NEVER));
        links.repeat();
        for old in 1..refused {
            assert_eq!(guardian.hears(), Instant(old));
        }
        links.repeat();
        assert_eq!(guardian.hears(), Instant::NEVER);
        links.repeat();
        links.set_until(Some(Instant(5)));
        assert_eq!(guardian.hears(), Instant(5), "once is enough");
    }

    #[test]
    fn a_released_guardian_hears_no_lease_until_its_guest_is_configured_again() {
        let guardian = Listening::new("links-released");
        let links = GuardLinks::default();
        links.release();
        links.set_until(Some(Instant(5)));
        assert!(links.add(&guardian.dir.join("vm-web.7.8.500")));
        links.set_until(Some(Instant(6)));
        for _ in 0..2 {
            assert_eq!(guardian.hears(), Instant::NEVER);
            assert_eq!(guardian.socket.recv(&mut [0; 8]).unwrap(), RELEASE.len());
        }
        links.find(&guardian.dir, "vm-web");
        assert_eq!(guardian.hears(), Instant(6));
    }

    #[test]
    fn a_permit_is_sent_once_and_only_for_the_newest_lease() {
        let guardian = Listening::new("links-terms");
        let links = GuardLinks::default();
        links.find(&guardian.dir, "vm-web");
        let guest = ProcessId { pid: 7, start: 8 };
        for (lease, limit) in [(5, None), (6, None), (7, Some(Duration::from_secs(600)))] {
            let terms = |process| FreezeTerms {
                limit,
                may_run: process == guest,
            };
            links.set_until(Some(Instant(lease)));
            let told =
                [lease - 1, lease, lease].map(|at| links.set_terms(Some(Instant(at)), terms));
            assert_eq!(told, [false, true, true]);
            assert_eq!(guardian.hears(), Instant(lease));
            let mut bytes = [0; 8];
            let len = guardian.socket.recv(&mut bytes).unwrap();
            assert_eq!(FreezeTerms::decode(&bytes[..len]), Some(terms(guest)));
        }
        links.retire_others(guest, &guardian.dir.join("vm-web.7.8.0500"));
        assert_eq!(guardian.hears(), Instant::NEVER);
        assert_eq!(guardian.socket.recv(&mut [0; 8]).unwrap(), RELEASE.len());
    }

    #[test]
    fn the_sockets_of_another_resource_are_not_taken() {
        for name in ["vm.7.8.500", "vm.1.7.8.500", "vm.1.2.7.8.500"] {
            let owners =
                ["vm", "vm.1", "vm.1.2"].map(|resource| process_in(name, resource).is_some());
            assert_eq!(owners.iter().filter(|it| **it).count(), 1, "{name}");
        }
        for name in [
            "vm",
            "vm.7.8",
            "vm.7.8.",
            "vm.7..8",
            "vm.a.8.500",
            "vmx.7.8.500",
        ] {
            assert_eq!(process_in(name, "vm"), None, "{name}");
        }
    }

    #[test]
    fn the_longest_name_fits_into_a_sockets_path() {
        let name = "x".repeat(64);
        let (pid, start) = (4_194_304, 9_999_999_999);
        let process = ProcessId { pid, start };
        let dir = Path::new("/run/twinblk/guardian");
        let socket = socket_of(dir, &name, process, Duration::from_millis(1_600));
        assert!(socket.as_os_str().len() < 108, "{}", socket.display());
        let file = socket.file_name().unwrap().to_string_lossy();
        assert_eq!(process_in(&file, &name), Some(process));
    }

    #[test]
    fn a_guardian_that_is_gone_is_missed() {
        let guardian = Listening::new("links-gone");
        let path = guardian.dir.join("vm-web.7.8.500");
        assert!(GuardLinks::is_there(&path));
        let links = GuardLinks::default();
        assert!(links.add(&path));
        fs::write(guardian.dir.join("vm-web.9.9.500"), "left over").unwrap();
        assert!(!GuardLinks::is_there(&guardian.dir.join("vm-web.9.9.500")));
        links.forget(&path);
        drop(guardian);
        assert!(!links.add(&path), "it is not counted on any more");
    }
}
