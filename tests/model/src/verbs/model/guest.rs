//! What an administrator expects of the managed guest, as docs/guests.md promises it. It shares nothing with the
//! product's own table.
//!
//! For example, a paused guest must be resumed and shut down by `stop`, but must still be paused after a live move.

use testkit::error::Result;
use testkit::guest::Record;

use super::compare::{difference, same};
use crate::transport::Transport;

/// The parts of the guest's definition that rounds change. Both hosts must come to have the Primary's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Definition {
    pub(crate) name: String,
    pub(crate) uuid: String,
    pub(crate) title: String,
    pub(crate) transports: Vec<Transport>,
}

/// What the guest does, as far as a user can tell. So a guest whose disk is disconnected just runs, and one that is
/// slow to exit is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Running,
    Deaf,
    ShuttingDown,
    Paused,
    IoError,
    Suspended,
    Crashed,
    Off,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Guest {
    pub(crate) resource: String,
    pub(crate) activity: Activity,
    /// It has `migrate-to`.
    pub(crate) migrates: bool,
    /// `twinadm stop` keeps it off.
    is_stopped: bool,
    /// Its user has ended it, which counts as a stop once twinblk has noticed that.
    is_switched_off: bool,
    /// It is off for twinblk's reasons, so twinblk has to start it again.
    is_due: bool,
    /// What has happened since the last comparison.
    has_booted: bool,
    may_be_killed: bool,
    may_be_restored: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SeenGuest {
    pub(crate) activity: Activity,
    /// Where its process is.
    pub(crate) host: Option<usize>,
    /// As each host reports it.
    pub(crate) is_stopped: [bool; 2],
    pub(crate) counters: Record,
}

impl SeenGuest {
    /// How many of its boots have ended without a shutdown.
    fn kills(&self) -> i64 {
        let (boots, shutdowns) = (self.counters.boots, self.counters.shutdowns);
        i64::from(boots) - i64::from(shutdowns) - i64::from(self.activity != Activity::Off)
    }
}

impl Guest {
    /// One that runs, and whose counters are not known yet.
    pub(crate) fn new(resource: &str) -> Self {
        Self {
            resource: resource.to_owned(),
            activity: Activity::Running,
            migrates: false,
            is_stopped: false,
            is_switched_off: false,
            is_due: false,
            has_booted: false,
            may_be_killed: false,
            may_be_restored: true,
        }
    }

    fn doing(&self, activity: Activity) -> Self {
        Self {
            activity,
            is_switched_off: self.is_switched_off && activity == Activity::Off,
            ..self.clone()
        }
    }

    pub(crate) fn switched_off(self) -> Self {
        Self {
            activity: Activity::Off,
            is_switched_off: true,
            ..self
        }
    }

    /// `start` kills a crashed guest and boots it, so one verb can leave it off for a moment.
    pub(super) fn has_stayed_on(&self) -> bool {
        self.activity != Activity::Off && !(self.may_be_killed && self.has_booted)
    }

    /// What becomes of it without any command.
    pub(super) fn left_alone(&self) -> Self {
        match self.activity {
            Activity::ShuttingDown => self.clone().switched_off().left_alone(),
            Activity::Off if self.is_switched_off && !self.is_due => Self {
                is_stopped: true,
                is_switched_off: false,
                ..self.clone()
            },
            Activity::IoError => self.doing(Activity::Running),
            _ => self.clone(),
        }
    }

    pub(super) fn resumed(&self) -> Self {
        match self.activity {
            Activity::Paused | Activity::IoError | Activity::Suspended => {
                self.doing(Activity::Running)
            }
            _ => self.clone(),
        }
    }

    pub(super) fn killed(&self) -> Self {
        Self {
            may_be_killed: self.may_be_killed || self.activity != Activity::Off,
            ..self.doing(Activity::Off)
        }
    }

    /// Only a guest that cannot shut down is killed.
    pub(super) fn shut_down(&self) -> Self {
        match self.activity {
            Activity::Deaf | Activity::Crashed => self.killed(),
            _ => self.doing(Activity::Off),
        }
    }

    pub(super) fn due(self) -> Self {
        Self {
            is_due: self.activity == Activity::Off && !self.is_stopped,
            ..self
        }
    }

    pub(super) fn booted_if_due(self) -> Self {
        match self.is_due {
            true => Self {
                is_due: false,
                has_booted: true,
                ..self.doing(Activity::Running)
            },
            false => self,
        }
    }

    pub(super) fn started(&self) -> Self {
        let guest = match self.activity {
            Activity::Crashed => self.killed(),
            _ => self.resumed(),
        };
        Self {
            is_stopped: false,
            ..guest
        }
        .due()
    }

    /// `None` if `stop` has to fail, and leave it running.
    pub(super) fn stopped(&self, force: bool) -> Option<Self> {
        let guest = match self.activity {
            _ if force => self.killed(),
            Activity::Deaf => return None,
            _ => self.shut_down(),
        };
        Some(Self {
            is_stopped: true,
            is_due: false,
            ..guest
        })
    }

    /// After its resource has moved to the other host.
    pub(super) fn moved(&self) -> Self {
        match self.activity {
            Activity::Paused if self.migrates => self.clone(),
            Activity::Crashed => self.killed().due(),
            _ if self.migrates => self.resumed().due(),
            _ => self.shut_down().due(),
        }
    }

    /// After its disk was overwritten; `None` if that has to be refused.
    pub(super) fn restored(&self) -> Option<Self> {
        (self.activity == Activity::Off).then(|| Self {
            may_be_restored: true,
            ..self.clone()
        })
    }

    /// Like [`Self::restored`], if that came before its last boot; `None` if it has not booted since it was last seen.
    pub(super) fn restored_before_boot(&self) -> Option<Self> {
        self.has_booted.then(|| Self {
            may_be_restored: true,
            ..self.clone()
        })
    }

    /// Checks that this explains the step from `before` to `seen`, and returns the guest from which the next one begins.
    pub(super) fn confirmed(&self, before: &SeenGuest, seen: &SeenGuest) -> Result<Self> {
        let looks = match self.activity {
            Activity::Deaf => Activity::Running,
            other => other,
        };
        same("the guest", seen.activity, looks)?;
        same(
            "the guest is stopped",
            seen.is_stopped,
            [self.is_stopped; 2],
        )?;
        let (old, new) = (before.counters, seen.counters);
        if self.may_be_restored {
            // Its counters are those of another time.
        } else if new.boots < old.boots || new.shutdowns < old.shutdowns {
            return Err(difference("the guest's disk", new, old));
        } else {
            let (has_booted, was_killed) = (new.boots > old.boots, seen.kills() > before.kills());
            // One that is off again may have been killed before it could count its boot.
            let must_show = has_booted || self.activity != Activity::Off;
            same(
                "the guest has booted",
                has_booted,
                self.has_booted && must_show,
            )?;
            same(
                "the guest was killed",
                was_killed,
                was_killed && self.may_be_killed,
            )?;
        }
        Ok(Self {
            has_booted: false,
            may_be_killed: false,
            may_be_restored: false,
            ..self.clone()
        })
    }
}
