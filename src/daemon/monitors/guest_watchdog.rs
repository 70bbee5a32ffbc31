//! Keeps a guest's emulated `ib700` watchdog from resetting it at the end of a freeze.
//!
//! A Primary may run its guest only while it has a lease, the peer's time-limited promise not to take over. When the
//! lease expires, a separate process, the guardian, freezes QEMU with ptrace until the lease returns.
//!
//! QEMU's clock runs during a freeze, and its timers fire before it reads any command. Other watchdog models need two
//! expiries, and the guest feeds them in between. The `ib700` needs only one. So this background monitor disarms it
//! when half of a lease has passed without a renewal, and arms it again once the guest has run for a while with a
//! steady lease.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{GuestPhase, Instant, ResourceId};
use serde_json::json;

use super::scheduler::{IDLE, Monitor, Node};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::command_line;
use crate::workloads::hypervisor::running_guest::Control;
use twinblk_host::qemu_disks::QemuMonitor;
use twinblk_os::threads::in_parallel;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a guest must run undisturbed before its watchdog is armed again. By then it has fed the watchdog, or that
/// has expired while disarmed.
const STEADY_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct GuestWatchdogMonitor {
    /// The guests' processes at the last pass.
    guest_pids: BTreeMap<ResourceId, i32>,
    watchdogs: BTreeMap<ResourceId, Watchdog>,
}

/// The `ib700` of one guest.
struct Watchdog {
    /// What the guest's definition wants at an expiry.
    action: String,
    /// `None` if that is unknown: a request has failed, or an earlier daemon may have disarmed it.
    is_armed: Option<bool>,
    /// The end of the lease, and when that has last changed.
    lease: (Option<Instant>, Instant),
    steady_since: Instant,
}

impl Watchdog {
    /// `None` unless this command line of QEMU has an `ib700`.
    fn of(line: &str, now: Instant) -> Option<Self> {
        let words = Vec::from_iter(line.split('\0'));
        let mut options = words.windows(2);
        options.find(|pair| pair[0] == "-device" && pair[1].contains("ib700"))?;
        let action = words.windows(2).rev().find_map(|pair| match pair[0] {
            "-watchdog-action" => Some(pair[1]),
            "-action" => (pair[1].split(',')).find_map(|option| option.strip_prefix("watchdog=")),
            _ => None,
        });
        Some(Self {
            action: action.unwrap_or("reset").to_owned(),
            is_armed: None,
            lease: (None, now),
            steady_since: now,
        })
    }

    /// Returns `Some(true)` to arm the watchdog, `Some(false)` to disarm it, and `None` to leave it. `until` is the end
    /// of the current lease, if there is one.
    fn change(&mut self, now: Instant, until: Option<Instant>, is_frozen: bool) -> Option<bool> {
        if until.is_some() && self.lease.0 != until {
            self.lease = (until, now);
        }
        // The lease is lapsing if less of it remains than has passed since its renewal. After a demotion the guardian
        // still freezes at the end of the last lease, so that one counts; a guest that runs well beyond it is not
        // guarded by a lease.
        let is_lapsing = self.lease.0.is_some_and(|end| {
            let is_unguarded = until.is_none() && now.since(end) >= STEADY_AFTER;
            end.since(now) <= now.since(self.lease.1) && !is_unguarded
        });
        if is_lapsing || is_frozen {
            self.steady_since = now;
        }
        // A frozen QEMU answers no command, so the watchdog can be disarmed only before the freeze.
        let wanted = match now.since(self.steady_since) >= STEADY_AFTER {
            true => Some(true),
            false => (is_lapsing && !is_frozen).then_some(false),
        };
        wanted.filter(|arms| self.is_armed != Some(*arms))
    }
}

fn guest_pids(board: &BoardState) -> BTreeMap<ResourceId, i32> {
    let all = board.resources.iter();
    all.filter_map(|(id, known)| Some((*id, known.guest.shown.as_ref()?.pid?)))
        .collect()
}

impl Monitor for GuestWatchdogMonitor {
    fn interval(&self) -> Duration {
        match self.watchdogs.is_empty() {
            true => IDLE,
            false => CHECK_INTERVAL,
        }
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        guest_pids(board) != self.guest_pids
    }

    fn run(&mut self, node: &Node) {
        let (now, resources) = (clock::now(), node.daemon.resources());
        let before = std::mem::replace(&mut self.guest_pids, node.daemon.read(guest_pids));
        (self.watchdogs).retain(|id, _| before.get(id) == self.guest_pids.get(id));
        let guest_pids = self.guest_pids.iter();
        for (id, pid) in guest_pids.filter(|(id, pid)| before.get(id) != Some(pid)) {
            let line = command_line::read(*pid).unwrap_or_default();
            let watchdog = Watchdog::of(&line, now);
            self.watchdogs
                .extend(watchdog.map(|watchdog| (*id, watchdog)));
        }
        let changes = Vec::from_iter(self.watchdogs.iter_mut().filter_map(|(id, watchdog)| {
            let shown = node.daemon.read(|board| Some(board.guest(*id)?.phase()));
            let until = resources.guards_of(*id)?.until();
            let arms = watchdog.change(now, until, shown == Some(GuestPhase::Frozen))?;
            let resource = resources.with_id(*id)?;
            let control = Control::of(resource.guest.as_ref()?, &node.daemon.libvirt());
            let action = if arms { &watchdog.action } else { "none" };
            Some((*id, arms, control, json!({ "watchdog": action })))
        }));
        let results = in_parallel("guest-watchdog", &changes, |(_, _, control, arguments)| {
            control.execute("set-action", arguments).is_ok()
        });
        for ((id, arms, ..), result) in changes.iter().zip(results) {
            if let Some(watchdog) = self.watchdogs.get_mut(id) {
                watchdog.is_armed = matches!(result, Ok(true)).then_some(*arms);
                watchdog.steady_since = clock::now();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watchdog_is_disarmed_from_before_a_freeze_until_after_the_thaw() {
        let at = |millis| Instant::ZERO.plus(Duration::from_millis(millis));
        assert!(Watchdog::of("qemu\0-name\0ib700\0-device\0i6300esb", at(0)).is_none());
        let line = "qemu\0-device\0{\"driver\":\"ib700\"}\0-watchdog-action\0poweroff";
        let mut watchdog = Watchdog::of(line, at(0)).unwrap();
        assert_eq!(watchdog.action, "poweroff");
        for (now, until, is_frozen, wanted) in [
            (0, 3000, false, None),
            (2000, 5000, false, Some(true)),
            (3400, 5000, false, None),
            (3500, 5000, false, Some(false)),
            (9000, 5000, true, None),
            (30_000, 33_000, true, None),
            (31_000, 34_000, false, None),
            (32_000, 35_000, false, Some(true)),
        ] {
            let change = watchdog.change(at(now), Some(at(until)), is_frozen);
            assert_eq!(change, wanted, "{now}");
            watchdog.is_armed = change.or(watchdog.is_armed);
        }
        for (now, wanted) in [(33_600, Some(false)), (36_900, None), (39_000, Some(true))] {
            let change = watchdog.change(at(now), None, false);
            assert_eq!(change, wanted, "{now}, after a step down");
            watchdog.is_armed = change.or(watchdog.is_armed);
        }
    }
}
