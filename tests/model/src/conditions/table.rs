//! What an administrator expects of each action on a guest in each condition.
//!
//! This is written from the manual, and shares nothing with the daemon's table: that says how a guest is treated, and
//! this one what comes of it.

use testkit::cluster::{A, B};
use testkit::guest::Condition;

use crate::transport::Transport;

/// How a guest gets to the other host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Transfer {
    Live,
    Reboot,
}

/// What a backup reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    Snapshot,
    /// The disks have no snapshots, so QEMU saves what the guest overwrites.
    Qemu,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
    Start,
    Stop,
    Restart,
    Move(Transfer),
    Drain(Transfer),
    Failback(Transfer),
    HostReboot(Transfer),
    ClusterStop,
    Backup(Source),
    Snapshot,
    Resize,
    Attach,
    Reexec,
    Protect,
    Release,
    Failover,
}

/// Each action with its name.
pub(crate) const ACTIONS: [(Action, &str); 21] = [
    (Action::Start, "start"),
    (Action::Stop, "stop"),
    (Action::Restart, "restart"),
    (Action::Move(Transfer::Live), "move-live"),
    (Action::Move(Transfer::Reboot), "move-reboot"),
    (Action::Drain(Transfer::Live), "drain-live"),
    (Action::Drain(Transfer::Reboot), "drain-reboot"),
    (Action::Failback(Transfer::Live), "failback-live"),
    (Action::Failback(Transfer::Reboot), "failback-reboot"),
    (Action::HostReboot(Transfer::Live), "host-reboot-live"),
    (Action::HostReboot(Transfer::Reboot), "host-reboot-reboot"),
    (Action::ClusterStop, "cluster-stop"),
    (Action::Backup(Source::Snapshot), "backup-snapshot"),
    (Action::Backup(Source::Qemu), "backup-qemu"),
    (Action::Snapshot, "snapshot"),
    (Action::Resize, "resize"),
    (Action::Attach, "attach"),
    (Action::Reexec, "reexec"),
    (Action::Protect, "protect"),
    (Action::Release, "release"),
    (Action::Failover, "failover"),
];

impl Action {
    pub(crate) fn name(self) -> &'static str {
        ACTIONS.iter().find(|it| it.0 == self).map_or("", |it| it.1)
    }

    pub(crate) fn transfer(self) -> Option<Transfer> {
        match self {
            Self::Move(how) | Self::Drain(how) | Self::Failback(how) | Self::HostReboot(how) => {
                Some(how)
            }
            _ => None,
        }
    }

    /// Whether it concerns all guests of a host at once.
    pub(crate) fn is_host_wide(self) -> bool {
        matches!(
            self,
            Self::Drain(_)
                | Self::HostReboot(_)
                | Self::ClusterStop
                | Self::Reexec
                | Self::Failover
        )
    }

    pub(crate) fn shuts_down(self) -> bool {
        matches!(self, Self::Stop | Self::Restart | Self::ClusterStop)
            || self.transfer() == Some(Transfer::Reboot)
    }
}

/// What has become of the guest's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The guest still has it.
    None,
    /// The guest has completed its shutdown.
    Clean,
    /// It has not; unless its host has failed, the output and `history` must name the kill.
    Killed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Running,
    Paused,
    Suspended,
    Crashed,
    Off,
}

/// Where and how a guest of `kvm-a` ends up, once its faulty disk works again and it has finished any shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fate {
    pub(crate) ending: Ending,
    /// How often it has booted since.
    pub(crate) boots: u32,
    pub(crate) state: State,
    pub(crate) host: usize,
}

impl Fate {
    const fn kept(state: State, host: usize) -> Self {
        Self {
            ending: Ending::None,
            boots: 0,
            state,
            host,
        }
    }

    const fn off(ending: Ending, host: usize) -> Self {
        Self {
            ending,
            boots: 0,
            state: State::Off,
            host,
        }
    }

    const fn booted(ending: Ending, host: usize) -> Self {
        Self {
            ending,
            boots: 1,
            state: State::Running,
            host,
        }
    }
}

/// The exit code of the action's command.
pub(crate) fn exit_code(action: Action, condition: Condition, transport: Transport) -> i32 {
    match (action, condition) {
        (_, Condition::Exiting | Condition::Off) => 0,
        // QEMU makes these copies of a guest that is on, and does not see the data of a vhost-user disk.
        (Action::Backup(Source::Qemu) | Action::Release, _)
            if transport == Transport::VhostUser =>
        {
            4
        }
        // Only `--force` kills it.
        (Action::Stop | Action::Restart, Condition::Deaf) => 4,
        _ => 0,
    }
}

pub(crate) fn fate(action: Action, condition: Condition) -> Fate {
    use Condition as C;
    use Ending::{Clean, Killed};
    use State::{Crashed, Paused, Running, Suspended};

    let untouched = match condition {
        C::Running | C::Disconnected | C::IoError | C::Deaf | C::SlowExit => Fate::kept(Running, A),
        C::Paused => Fate::kept(Paused, A),
        C::Suspended => Fate::kept(Suspended, A),
        C::Crashed => Fate::kept(Crashed, A),
        C::ShuttingDown | C::Exiting | C::Off => Fate::off(Clean, A),
    };
    // A guest that could shut down cleanly is never killed.
    let stopped = match condition {
        C::Crashed | C::Deaf => Killed,
        _ => Clean,
    };
    match (action, condition) {
        (Action::Start, C::Paused | C::Suspended) => Fate::kept(Running, A),
        (Action::Start, C::Crashed | C::Exiting | C::Off) => Fate::booted(stopped, A),
        // Nothing tells a guest that somebody else shuts down from one that runs.
        (Action::Start, _) => untouched,

        (Action::Stop | Action::Restart, C::Deaf) => untouched,
        (Action::Stop | Action::ClusterStop, _) => Fate::off(stopped, A),
        (Action::Restart, _) => Fate::booted(stopped, A),

        // Nobody has asked for a failback, so it kills nothing, boots nothing that is off, and ends no pause.
        (Action::Failback(_), C::Crashed | C::Exiting | C::Off) => untouched,
        (Action::Failback(Transfer::Reboot), C::Paused | C::Deaf) => untouched,
        // It was switched off before the command, so it stays off. At a host's reboot it counts as ended by the host.
        (Action::Move(_) | Action::Drain(_), C::Exiting) => Fate::off(Clean, B),
        (
            Action::Move(how)
            | Action::Drain(how)
            | Action::Failback(how)
            | Action::HostReboot(how),
            _,
        ) => {
            match (how, condition) {
                (_, C::Off) => Fate::off(Clean, B),
                // An exit after the move has come to this guest counts as part of that move.
                (Transfer::Reboot, _) | (_, C::Crashed | C::Exiting) => Fate::booted(stopped, B),
                (_, C::Paused) => Fate::kept(Paused, B),
                (_, C::ShuttingDown) => Fate::off(Clean, B),
                // libvirt migrates no suspended guest, so it is woken.
                _ => Fate::kept(Running, B),
            }
        }

        (Action::Failover, C::Off) => Fate::off(Clean, B),
        (Action::Failover, C::Exiting) => Fate::booted(Clean, B),
        (Action::Failover, _) => Fate::booted(Killed, B),

        (Action::Backup(_) | Action::Snapshot | Action::Resize | Action::Attach, _)
        | (Action::Reexec | Action::Protect | Action::Release, _) => untouched,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_host_excuses_the_kill_of_a_guest_that_can_shut_down() {
        for (action, name) in ACTIONS {
            for condition in Condition::ALL {
                let cannot = matches!(condition, Condition::Crashed | Condition::Deaf);
                let is_killed = fate(action, condition).ending == Ending::Killed;
                assert!(
                    !is_killed || cannot || action == Action::Failover,
                    "{name} {condition:?}"
                );
            }
        }
    }
}
