//! Timeouts that the setting `cluster.timeout-scale` does not multiply on a slow host, because another party sets the
//! limit: a guest, systemd, an older daemon or a person.
//!
//! A *hook* is a program of the administrator that the daemon runs. `reexec` restarts the daemon in place, after a
//! *rehearsal* in which the new program checks that it could start.

use std::time::Duration;

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// The limit for any request to the daemon, so that its connection slot is freed eventually. A request may read or zero
/// a whole disk.
pub const REQUEST_MAX: Duration = seconds(3600);

/// How long `twinadm` retries while the control socket is missing or refuses connections. A daemon that restarts is
/// back by then.
pub const CONNECT: Duration = seconds(2);

/// How long a snapshot may hold a guest's writes. After 30 s, guests consider their disk broken.
pub const WRITES_HELD: Duration = seconds(15);

/// How long to wait for `systemctl` while a service's units are frozen. systemd may block when it starts an `ExecStop=`
/// in a frozen cgroup.
pub const UNITS_FROZEN: Duration = seconds(1);

/// How long the hook `pre-promote` may run. No node serves the resource meanwhile.
pub const PRE_PROMOTE_HOOK: Duration = seconds(10);

/// How long the hook `fence` may run. A fence agent queries the host's power and then switches it, and has a minute for
/// each.
pub const FENCE_HOOK: Duration = seconds(180);

/// How long any other hook may run, and how long the delivery of a notification may take.
pub const HOOK: Duration = seconds(30);

/// How long twinblk's hook in libvirt waits for the daemon. It does not read the configuration, so it cannot know the
/// scale.
pub const LIBVIRT_HOOK: Duration = seconds(5);

/// How long pausing all guests may take before a restart of the daemon. Most of the unit's `TimeoutStopSec` remains for
/// the stop itself.
pub const STOP_PAUSE: Duration = seconds(25);

/// How long a host that shuts down may take to move its guests away: `TimeoutStopSec` of `twinblk-drain.service`.
pub const EVACUATION: Duration = seconds(20 * 60);

/// How long a daemon that stops waits for its running hooks.
pub const STOP_HOOKS: Duration = seconds(15);

/// How long an exiting daemon waits for its log output or its hooks. This is short, since the leases under which its
/// guests may run expire meanwhile.
pub const EXIT_STEP: Duration = Duration::from_millis(500);

/// How long to wait for a killed task, such as a backup, to exit. This is short, since the hosts may run on battery
/// during a cluster stop.
pub const TASK_EXIT: Duration = seconds(1);

/// How long a step of the rehearsal may take. The running daemon, which may be of an older version, waits 4 s for all
/// steps.
pub const REHEARSAL_STEP: Duration = Duration::from_millis(3300);

/// How long a rehearsal retries binding an address, which another rehearsal may hold for a moment.
pub const REHEARSAL_BIND: Duration = Duration::from_millis(100);

/// How long the power-cut test of `twinadm qualify` waits for the administrator to pull the plug. Meanwhile the test's
/// votes fill the files of `twinadm history`.
pub const PULL_THE_PLUG: Duration = seconds(5 * 60);

/// The least time that the off-site copy of a backup gets. It may also run until the next backup is due.
pub const OFFSITE_COPY: Duration = seconds(3600);
