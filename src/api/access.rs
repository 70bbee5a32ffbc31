//! Who may make which class of request (docs/security.md#requests). The table of verbs gives each request its class.
//!
//! A request can reach a daemon by the control socket or from another node, and a check at one of these entrances
//! misses the other. So the daemon checks the class before it carries out or forwards any request.
//!
//! A node that joins is no [`Caller`]. It has no certificate yet, so it cannot send a request at all.

/// Who makes a request, as the node that carries it out sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A user of any node who is neither root nor the daemon's user.
    Reader,
    /// Root or the daemon's user on this node.
    Local,
    /// Another node that is a host: its daemon, or root there.
    Host,
    /// The arbitrator: its daemon, or root there.
    Arbitrator,
}

/// A class of requests that have the same callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Shows the state.
    Read,
    /// Changes what runs where, within the configuration in force, and gives up no acknowledged write.
    Operate,
    /// Changes the configuration in force, names a path, or reads a guest's data or definition. That amounts to root
    /// on the node.
    Configure,
    /// Overwrites a replica, or lets one serve that may lack acknowledged writes. Only a host can judge that, and the
    /// arbitrator is often a small machine that is less protected.
    Discard,
    /// Refers to the sending process or to one of its files, and so is meaningful only on the sender's node.
    Local,
    /// An internal step of a command, which only the daemon of another host may request.
    Daemon,
}

impl Access {
    /// Whether `caller` may make such a request.
    pub fn admits(self, caller: Caller) -> bool {
        match self {
            Self::Read => true,
            Self::Operate => caller != Caller::Reader,
            Self::Configure | Self::Discard => matches!(caller, Caller::Local | Caller::Host),
            Self::Local => caller == Caller::Local,
            Self::Daemon => caller == Caller::Host,
        }
    }
}
