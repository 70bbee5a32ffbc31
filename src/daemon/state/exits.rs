//! How the guest or service of a resource has ended or was frozen on this node, for commands, `status` and notifications.
//!
//! An *exit* is any end of its process: a shutdown, a crash, or a kill by twinblk. A guest is *frozen*, with all its
//! threads halted, while this host lacks the *lease*, the peer's promise not to take over. It is thawed if the lease
//! returns and the peer has not taken over. A service is never frozen.

use std::time::Duration;

use twinblk_policy::guests::exit::Exit;
use twinblk_policy::guests::freeze::FreezeObstacle;

/// The exits of one guest or service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExitBoard {
    /// How its newest process has ended. A kill is recorded as soon as it is ordered, before the process is gone.
    pub(crate) last: Option<Exit>,
    /// The exit after which it is not started again until an operator acts, if there is one.
    pub(crate) stays_off: Option<Exit>,
    /// The newest exit that the administrator is notified of.
    pub(crate) unexpected: Option<UnexpectedExit>,
    /// How often it has continued after a freeze, since the daemon started.
    pub(crate) thaws: u64,
    /// How long it may stay frozen without a lease; `None` for a service, and without a process.
    pub(crate) freeze_limit: Option<Duration>,
    /// Why the guest cannot stay frozen, for example because of a passed-through device, and would be killed instead.
    pub(crate) freeze_obstacle: Option<FreezeObstacle>,
}

/// An exit of which the administrator is notified ([`Exit::is_unexpected`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnexpectedExit {
    /// Counts these exits of the resource from 1, since the daemon started.
    pub(crate) number: u64,
    pub(crate) exit: Exit,
    pub(crate) unix_millis: u64,
    /// Why a service has failed.
    pub(crate) failure: Option<String>,
}
