//! The types through which the administrator's `pre-promote` hook can veto a promotion to Primary
//! (docs/dev/design.md#administration). For example, a guest may need a licence that the hook must first obtain for
//! this host.
//!
//! The controller does no I/O and runs no programs. It publishes a [`Question`] in its status snapshot; the daemon runs
//! the hook, and passes the result back as a [`Reply`].
//!
//! Invariant: consent is one more precondition. It can keep a node from proposing itself as Primary, and it replaces no
//! other check.

/// Why a node is about to become Primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The Primary is silent, or does not serve.
    Takeover,
    /// An operator issued `primary`.
    Order,
    /// The Primary has stepped down for this node without asking first, as it does when its daemon stops.
    HandOver,
    /// The Primary still serves, and asks before it moves the resource here.
    Move,
}

impl Occasion {
    /// The word that the hook gets.
    pub fn word(self) -> &'static str {
        match self {
            Self::Takeover => "takeover",
            Self::Order => "primary",
            Self::HandOver => "handover",
            Self::Move => "move",
        }
    }
}

/// A question whether this node may become Primary of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    /// Higher than that of every earlier question of this controller, about whichever resource.
    pub number: u64,
    /// Why it is asked.
    pub occasion: Occasion,
}

/// The hook's answer about a promotion, or an operator's waiver of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The answer to a [`Question`]. It is ignored if the question is no longer open.
    Answer {
        /// Number of the question.
        question: u64,
        /// Whether the node may go ahead.
        agrees: bool,
    },
    /// The answer to the Primary's question before a move. After a yes, the handover is not asked about again.
    BeforeMove {
        /// Whether the resource may come here.
        agrees: bool,
    },
    /// The operator's next command needs no consent.
    Waived,
}

/// Whether a node has the consent that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consent {
    /// There is no hook, or this promotion needs no consent.
    NotNeeded,
    /// The hook has not been asked yet. It will be once all other preconditions hold.
    Open,
    /// The hook was asked, and has not answered.
    Awaited,
    /// The hook agreed recently.
    Given,
    /// The hook's last answer was a veto.
    Refused,
}
