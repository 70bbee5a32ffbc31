//! The condition of a guest, and the one table that says what each action does in each condition.
//!
//! A guest with a process does not always run: it may be paused, asleep or crashed, and then ignores its power button.
//! So `twinadm cluster stop` has to wake an idle Windows before it can shut down, while a backup of the same guest must
//! neither wake it nor wait for its agent. Commands ask [`treatment`] instead of deciding that for themselves.

use core::time::Duration;

use super::facts::{DomainState, Ended, PauseReason};

/// How long a command that works on a guest's disks waits for the guest's end ([`Treatment::AwaitOff`]).
pub const END_TIMEOUT: Duration = Duration::from_secs(600);

/// What a guest is doing, as far as that matters to an action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// It runs.
    Running,
    /// It runs, but has not used a disk since the daemon restarted, so that disk's next request fails.
    Disconnected,
    /// Somebody has paused it.
    Paused,
    /// QEMU has paused it because a disk returned an error.
    IoError,
    /// It has suspended itself to RAM.
    Suspended,
    /// Its kernel has panicked, and the hypervisor preserves its memory. It can never run again.
    Crashed,
    /// It runs, although the time that it was given to shut down is over.
    Deaf,
    /// It was asked to shut down, and its time for that is not over.
    ShuttingDown,
    /// It has powered off or was killed, but its process still exists. Freeing a large memory takes minutes.
    Exiting,
    /// It has no process.
    #[default]
    Off,
}

/// How a guest gets to the other host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    /// By live migration.
    Live,
    /// It is stopped here, and boots there.
    Reboot,
}

/// Something that an administrator or twinblk does to a guest, or to its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// `twinadm start`.
    Start,
    /// `twinadm stop`; also `secondary` and `down`.
    Stop,
    /// `twinadm restart`.
    Restart,
    /// `twinadm move`.
    Move(Transfer),
    /// `twinadm node drain`.
    Drain(Transfer),
    /// The automatic move to the preferred host. Nobody has asked for it just now, so it never overrides anybody.
    Failback(Transfer),
    /// The drain that precedes the shutdown of a host.
    HostReboot(Transfer),
    /// `twinadm cluster stop`.
    ClusterStop,
    /// `twinadm backup`.
    Backup,
    /// `twinadm snapshot`.
    Snapshot,
    /// `twinadm resize`.
    Resize,
    /// `twinadm volume add --attach`.
    AttachVolume,
    /// A restart of the daemon.
    Reexec,
    /// `twinadm guest protect`.
    Protect,
    /// `twinadm guest release`.
    Release,
    /// The other host takes over, because the guest's host has failed.
    Failover,
}

/// What an action does about the guest's condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// The guest is left alone: it is as wanted, or not concerned.
    Nothing,
    /// The action's procedure for a running guest, which counts on the guest and its agent to answer.
    Proceed,
    /// Resume the guest, again after each I/O error, and proceed.
    Resume,
    /// Wake the guest, and proceed.
    Wake,
    /// Have QEMU connect its disks again, and proceed.
    Reconnect,
    /// Proceed with the guest's QEMU, but without the guest: it stays as it is, and its agent is not asked.
    AsIs,
    /// Wait until the process has ended, and treat the guest as off.
    AwaitOff,
    /// End the process, report that, and treat the guest as off.
    Kill,
    /// The action's procedure for a guest without a process.
    Offline,
    /// The action does not take place in this condition.
    Refuse,
}

/// What `action` does to a guest in `condition`.
pub fn treatment(condition: Condition, action: Action) -> Treatment {
    use Action as A;
    use Transfer::{Live, Reboot};
    use Treatment::{
        AsIs, AwaitOff, Kill, Nothing, Offline, Proceed, Reconnect, Refuse, Resume, Wake,
    };

    // A guest that is shutting down looks like one that ignores the request (`Deaf`), so both use the first column.
    #[rustfmt::skip]
    let [running, disconnected, paused, io_error, suspended, crashed, exiting, off] = match action {
        //   running  disconnected paused  I/O error suspended crashed exiting   off
        A::Start =>
            [Nothing, Nothing,     Resume,  Resume,  Wake,    Kill,    AwaitOff, Offline],
        A::Stop | A::ClusterStop =>
            [Proceed, Proceed,     Resume,  Resume,  Wake,    Kill,    AwaitOff, Nothing],
        A::Restart | A::Move(Reboot) | A::Drain(Reboot) | A::HostReboot(Reboot) =>
            [Proceed, Proceed,     Resume,  Resume,  Wake,    Kill,    AwaitOff, Offline],
        A::Move(Live) | A::Drain(Live) | A::HostReboot(Live) =>
            [Proceed, Reconnect,   AsIs,    Resume,  Wake,    Kill,    AwaitOff, Offline],
        A::Failback(Reboot) =>
            [Proceed, Proceed,     Refuse,  Resume,  Wake,    Refuse,  AwaitOff, Refuse],
        A::Failback(Live) =>
            [Proceed, Reconnect,   AsIs,    Resume,  Wake,    Refuse,  AwaitOff, Refuse],
        A::Backup | A::Snapshot | A::Resize | A::AttachVolume | A::Protect | A::Release =>
            [Proceed, Reconnect,   AsIs,    AsIs,    AsIs,    AsIs,    AwaitOff, Offline],
        A::Reexec =>
            [Nothing, Nothing,     Nothing, Resume,  Nothing, Nothing, Nothing,  Nothing],
        // The guest's memory is lost with its host, in whatever condition it was.
        A::Failover =>
            [Offline, Offline,     Offline, Offline, Offline, Offline, Offline,  Offline],
    };
    match condition {
        // The guest agent and any block job are about to end, so wait. After its timeout the guest counts as `Deaf`.
        Condition::ShuttingDown if action.works_on_disks() => AwaitOff,
        // It would power off in the middle of its migration, so it moves without one.
        Condition::ShuttingDown
            if matches!(
                action,
                A::Move(Live) | A::Drain(Live) | A::HostReboot(Live) | A::Failback(Live)
            ) =>
        {
            AwaitOff
        }
        Condition::Running | Condition::ShuttingDown | Condition::Deaf => running,
        Condition::Disconnected => disconnected,
        Condition::Paused => paused,
        Condition::IoError => io_error,
        Condition::Suspended => suspended,
        Condition::Crashed => crashed,
        Condition::Exiting => exiting,
        Condition::Off => off,
    }
}

impl Condition {
    /// Every condition.
    pub const ALL: [Self; 10] = [
        Self::Running,
        Self::Disconnected,
        Self::Paused,
        Self::IoError,
        Self::Suspended,
        Self::Crashed,
        Self::Deaf,
        Self::ShuttingDown,
        Self::Exiting,
        Self::Off,
    ];

    /// Whether the guest's processors run.
    pub fn runs(self) -> bool {
        matches!(
            self,
            Self::Running | Self::Disconnected | Self::Deaf | Self::ShuttingDown
        )
    }

    /// The condition in one word, for output and for options.
    pub fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Disconnected => "disconnected",
            Self::Paused => "paused",
            Self::IoError => "io-error",
            Self::Suspended => "suspended",
            Self::Crashed => "crashed",
            Self::Deaf => "deaf",
            Self::ShuttingDown => "shutting-down",
            Self::Exiting => "exiting",
            Self::Off => "off",
        }
    }
}

impl Action {
    fn works_on_disks(self) -> bool {
        use Action::{AttachVolume, Backup, Protect, Release, Resize, Snapshot};
        matches!(
            self,
            Backup | Snapshot | Resize | AttachVolume | Protect | Release
        )
    }

    /// Every action.
    pub const ALL: [Self; 20] = [
        Self::Start,
        Self::Stop,
        Self::Restart,
        Self::Move(Transfer::Live),
        Self::Move(Transfer::Reboot),
        Self::Drain(Transfer::Live),
        Self::Drain(Transfer::Reboot),
        Self::Failback(Transfer::Live),
        Self::Failback(Transfer::Reboot),
        Self::HostReboot(Transfer::Live),
        Self::HostReboot(Transfer::Reboot),
        Self::ClusterStop,
        Self::Backup,
        Self::Snapshot,
        Self::Resize,
        Self::AttachVolume,
        Self::Reexec,
        Self::Protect,
        Self::Release,
        Self::Failover,
    ];
}

/// What the hypervisor reports about a domain. It is more precise than [`DomainState`], which has one value for paused,
/// suspended and crashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DomainStatus {
    /// The guest's condition, as far as the hypervisor knows it.
    pub condition: Condition,
    /// The same more coarsely, but with the reason for a pause or an end.
    pub state: DomainState,
    /// It runs because the hypervisor has reset it after a panic, and has not been paused since.
    pub was_reset: bool,
    /// It is off because its memory was saved.
    pub was_saved: bool,
}

/// The coarse state of a guest that is suspended or has crashed.
const HALTED: DomainState = DomainState::Paused(PauseReason::Other);

impl DomainStatus {
    /// A guest that has suspended itself to RAM.
    pub const SUSPENDED: Self = Self::new(Condition::Suspended, HALTED);
    /// A crashed guest whose memory is preserved.
    pub const CRASHED: Self = Self::new(Condition::Crashed, HALTED);
    /// A guest that has powered off, and whose process is being ended.
    pub const EXITING: Self = Self::new(Condition::Exiting, DomainState::ShuttingDown);

    const fn new(condition: Condition, state: DomainState) -> Self {
        Self {
            condition,
            state,
            was_reset: false,
            was_saved: false,
        }
    }

    /// Interprets libvirt's `virDomainState` and the reason that belongs to it. `None` for a state without a meaning.
    /// A reason that a later libvirt adds counts as the least specific one of its state.
    pub fn of_codes(state: u32, reason: u32) -> Option<Self> {
        use DomainState::{Off, Paused, Running};
        use libvirt::{paused, shut_off};

        let state = match (state, reason) {
            (libvirt::RUNNING, libvirt::RUNNING_AFTER_CRASH) => {
                return Some(Self {
                    was_reset: true,
                    ..Running.into()
                });
            }
            (libvirt::RUNNING | libvirt::BLOCKED, _) => Running,
            (libvirt::PM_SUSPENDED, _) => return Some(Self::SUSPENDED),
            (libvirt::CRASHED, _) | (libvirt::PAUSED, paused::CRASHED) => {
                return Some(Self::CRASHED);
            }
            // libvirt learns of a shutdown only when the guest has powered off.
            (libvirt::SHUTDOWN, _) | (libvirt::PAUSED, paused::SHUTTING_DOWN) => {
                return Some(Self::EXITING);
            }
            (libvirt::PAUSED, paused::STARTING_UP) => Paused(PauseReason::Starting),
            (libvirt::PAUSED, paused::MIGRATION) => Paused(PauseReason::Migration),
            // A pause without a reason is taken for an I/O error; see `is_io_error_guessed`.
            (libvirt::PAUSED, paused::IO_ERROR | paused::UNKNOWN) => Paused(PauseReason::IoError),
            (libvirt::PAUSED, _) => Paused(PauseReason::Other),
            // `Ended` says why the guest is off: it has not run since the host booted (`Never`), has shut down
            // (`ByHand`), or was destroyed or saved (`ByOthers`).
            (libvirt::SHUT_OFF, shut_off::UNKNOWN) => Off(Ended::Never),
            (libvirt::SHUT_OFF, shut_off::SHUTDOWN) => Off(Ended::ByHand),
            (libvirt::SHUT_OFF, shut_off::DESTROYED) => Off(Ended::ByOthers),
            (libvirt::SHUT_OFF, shut_off::SAVED) => {
                return Some(Self {
                    was_saved: true,
                    ..Off(Ended::ByOthers).into()
                });
            }
            (libvirt::SHUT_OFF, shut_off::MIGRATED) => Off(Ended::Migrated),
            (libvirt::SHUT_OFF, _) => Off(Ended::Crashed),
            _ => return None,
        };
        Some(state.into())
    }

    /// Whether [`Self::of_codes`] only guesses an I/O error. libvirt reports a pause without a reason if QEMU has told
    /// it the reason too late or never. The cause may also be an error of KVM, so the caller must query the disks'
    /// errors.
    pub fn is_io_error_guessed(state: u32, reason: u32) -> bool {
        (state, reason) == (libvirt::PAUSED, libvirt::paused::UNKNOWN)
    }
}

impl From<DomainState> for DomainStatus {
    fn from(state: DomainState) -> Self {
        let condition = match state {
            DomainState::Running => Condition::Running,
            DomainState::Paused(PauseReason::IoError) => Condition::IoError,
            DomainState::Paused(_) => Condition::Paused,
            DomainState::ShuttingDown => Condition::ShuttingDown,
            DomainState::Off(_) => Condition::Off,
        };
        Self::new(condition, state)
    }
}

/// The codes of `libvirt-domain.h`, which are part of libvirt's stable interface.
mod libvirt {
    pub(super) const RUNNING: u32 = 1;
    pub(super) const BLOCKED: u32 = 2;
    pub(super) const PAUSED: u32 = 3;
    pub(super) const SHUTDOWN: u32 = 4;
    pub(super) const SHUT_OFF: u32 = 5;
    pub(super) const CRASHED: u32 = 6;
    pub(super) const PM_SUSPENDED: u32 = 7;

    /// A reason for [`RUNNING`].
    pub(super) const RUNNING_AFTER_CRASH: u32 = 9;

    pub(super) mod paused {
        pub(in super::super) const UNKNOWN: u32 = 0;
        pub(in super::super) const MIGRATION: u32 = 2;
        pub(in super::super) const IO_ERROR: u32 = 5;
        pub(in super::super) const SHUTTING_DOWN: u32 = 8;
        pub(in super::super) const CRASHED: u32 = 10;
        pub(in super::super) const STARTING_UP: u32 = 11;
    }

    pub(super) mod shut_off {
        pub(in super::super) const UNKNOWN: u32 = 0;
        pub(in super::super) const SHUTDOWN: u32 = 1;
        pub(in super::super) const DESTROYED: u32 = 2;
        pub(in super::super) const MIGRATED: u32 = 4;
        pub(in super::super) const SAVED: u32 = 5;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition_of(state: u32, reason: u32) -> Option<Condition> {
        DomainStatus::of_codes(state, reason).map(|status| status.condition)
    }

    fn cells() -> impl Iterator<Item = (Condition, Action, Treatment)> {
        let row = |action| {
            Condition::ALL.map(|condition| (condition, action, treatment(condition, action)))
        };
        Action::ALL.into_iter().flat_map(row)
    }

    fn transfer(action: Action) -> Option<Transfer> {
        match action {
            Action::Move(how)
            | Action::Drain(how)
            | Action::Failback(how)
            | Action::HostReboot(how) => Some(how),
            _ => None,
        }
    }

    fn shuts_down(action: Action) -> bool {
        matches!(action, Action::Stop | Action::Restart | Action::ClusterStop)
            || transfer(action) == Some(Transfer::Reboot)
    }

    #[test]
    fn only_a_crashed_guest_is_killed_and_never_by_a_failback() {
        for (condition, action, _) in cells().filter(|cell| cell.2 == Treatment::Kill) {
            assert_eq!(condition, Condition::Crashed, "{action:?}");
            assert!(action == Action::Start || shuts_down(action) || transfer(action).is_some());
            assert!(!matches!(action, Action::Failback(_)));
        }
    }

    #[test]
    fn each_treatment_is_possible_in_its_condition() {
        for (condition, action, treatment) in cells() {
            let is_possible = match treatment {
                Treatment::Proceed => condition.runs(),
                Treatment::Resume => matches!(condition, Condition::Paused | Condition::IoError),
                Treatment::Wake => condition == Condition::Suspended,
                Treatment::Reconnect => condition == Condition::Disconnected,
                Treatment::AsIs => {
                    !condition.runs() && condition < Condition::Exiting && !shuts_down(action)
                }
                Treatment::AwaitOff => {
                    matches!(condition, Condition::ShuttingDown | Condition::Exiting)
                }
                Treatment::Kill => condition == Condition::Crashed,
                Treatment::Offline => condition == Condition::Off || action == Action::Failover,
                Treatment::Nothing | Treatment::Refuse => true,
            };
            assert!(
                is_possible,
                "{treatment:?} for {action:?} when {condition:?}"
            );
        }
    }

    #[test]
    fn a_pause_is_ended_only_by_a_command_that_needs_the_guest_to_run() {
        for action in Action::ALL {
            let is_command = !matches!(action, Action::Failback(_));
            let needs_guest = action == Action::Start || shuts_down(action) && is_command;
            let treatment = treatment(Condition::Paused, action);
            assert_eq!(treatment == Treatment::Resume, needs_guest, "{action:?}");
            if transfer(action) == Some(Transfer::Live) {
                assert_eq!(treatment, Treatment::AsIs, "{action:?}");
            }
        }
    }

    #[test]
    fn a_host_can_be_emptied_or_stopped_in_every_condition() {
        for (condition, action, _) in cells().filter(|cell| cell.2 == Treatment::Refuse) {
            let empties = matches!(
                action,
                Action::Drain(_) | Action::HostReboot(_) | Action::ClusterStop
            );
            assert!(
                !empties && action != Action::Stop,
                "{action:?} when {condition:?}"
            );
        }
    }

    #[test]
    fn libvirts_codes_have_their_meaning() {
        use Condition::{Crashed, Exiting, IoError, Off, Paused, Running, Suspended};
        let conditions = [
            (1, 1, Running),
            (2, 0, Running),
            (4, 1, Exiting),
            (6, 1, Crashed),
            (7, 0, Suspended),
        ];
        let pauses = [
            (0, IoError),
            (1, Paused),
            (5, IoError),
            (6, Paused),
            (8, Exiting),
            (10, Crashed),
            (99, Paused),
        ];
        for (state, reason, condition) in conditions
            .into_iter()
            .chain(pauses.map(|(reason, it)| (3, reason, it)))
        {
            assert_eq!(
                condition_of(state, reason),
                Some(condition),
                "{state}, {reason}"
            );
        }
        let state =
            |state, reason| DomainStatus::of_codes(state, reason).map(|status| status.state);
        assert_eq!(
            state(3, 2),
            Some(DomainState::Paused(PauseReason::Migration))
        );
        assert_eq!(
            state(3, 11),
            Some(DomainState::Paused(PauseReason::Starting))
        );
        let (by_others, crashed) = (Ended::ByOthers, Ended::Crashed);
        let ends = [
            Ended::Never,
            Ended::ByHand,
            by_others,
            crashed,
            Ended::Migrated,
            by_others,
            crashed,
        ];
        for (reason, how) in (0..).zip(ends) {
            assert_eq!(state(5, reason), Some(DomainState::Off(how)));
            assert_eq!(condition_of(5, reason), Some(Off));
        }
        assert_eq!((state(0, 0), state(8, 0)), (None, None));
    }
}
