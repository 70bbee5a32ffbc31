//! The consent of the site to a promotion: what is asked of the hook `pre-promote`, and what comes back
//! (docs/design.md#administration).
//!
//! The controller knows no programs. It shows a [`Question`] in its snapshot, and gets a [`Reply`] as an input.
//!
//! Invariant: consent is one more precondition. It can keep a node from proposing, and it replaces no other check.

/// Why a node is about to become Primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The Primary is silent, or does not serve.
    Takeover,
    /// An operator ordered `primary`.
    Order,
    /// The Primary has stepped down for this node without asking first, as it does when its daemon stops.
    HandOver,
    /// The Primary still serves, and asks before it moves the resource here.
    Move,
}

impl Occasion {
    /// The word that the hook gets.
    #[must_use]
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

/// What the site, or an operator in its place, says about a promotion.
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
    /// The order that is given next needs no consent.
    Waived,
}

/// Whether a node has the consent that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consent {
    /// There is nobody to ask, or this promotion is not asked about.
    NotNeeded,
    /// It will be asked for when nothing else is in the way.
    Open,
    /// It was asked for.
    Awaited,
    /// It was given a moment ago.
    Given,
    /// It was refused last time.
    Refused,
}
