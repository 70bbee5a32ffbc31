//! How the guest or service of a resource has ended or was frozen on this node, for commands, `status` and notifications.

use std::time::Duration;

use twinblk_policy::guests::exit::Exit;
use twinblk_policy::guests::freeze::FreezeObstacle;

/// The exits of one guest or service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExitBoard {
    /// How its newest process has ended. A kill is here from the moment that it is ordered.
    pub(crate) last: Option<Exit>,
    /// The exit after which it waits for an operator.
    pub(crate) stays_off: Option<Exit>,
    /// The newest exit that the administrator is notified of.
    pub(crate) unexpected: Option<UnexpectedExit>,
    /// How often it has continued after a freeze, since the daemon started.
    pub(crate) thaws: u64,
    /// How long it may stay frozen without a lease; `None` for a service, and without a process.
    pub(crate) freeze_limit: Option<Duration>,
    /// Why it would be killed instead.
    pub(crate) freeze_obstacle: Option<FreezeObstacle>,
}

/// An exit for which [`Exit::is_unexpected`] holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnexpectedExit {
    /// Counts these exits of the resource from 1, since the daemon started.
    pub(crate) number: u64,
    pub(crate) exit: Exit,
    pub(crate) unix_millis: u64,
    /// Why a service has failed.
    pub(crate) failure: Option<String>,
}
