//! The facts that `twinadm why` prints: why a node is or is not Primary of a resource. For example, the Primary has
//! died and its peer does not take over; [`Why`] shows which precondition fails, and what `primary --force` would lose.
//!
//! A *view* is the three voters' numbered record of the Primary and the in-sync replicas. A *grant* is a node's promise
//! not to take over for a while, and a *lease* is the Primary's resulting right to serve. An *order* is an operator's
//! command, and a [`Blocker`] is one reason why a promotion or a command cannot proceed.

use core::time::Duration;

use replicator::types::{Failover, NodeId, View, ViewNumber};

use super::precondition::{Check, Precondition};
use crate::controller::consensus::view::{Abort, ProposalKind};
use crate::controller::input::Command;
use crate::controller::output::Blocker;

/// Everything that decides whether a node serves a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Why {
    /// The view in which the node serves, if it does.
    pub active: Option<View>,
    /// All preconditions for beginning to serve, and whether they hold now.
    pub checks: Vec<(Precondition, Check)>,
    /// Why the command `primary` would be refused now; empty if it would not.
    pub order_blockers: Vec<Blocker>,
    /// Why the command `move` on this node would be refused now; empty if it would not.
    pub move_blockers: Vec<Blocker>,
    /// The newest view heard of, committed or only accepted by this node's voter.
    pub view: Option<View>,
    /// Number of the newest view known to be committed.
    pub committed: ViewNumber,
    /// The lease that this node has from its peer.
    pub lease: LeaseFacts,
    /// The grant that this node gave its peer.
    pub grant: GrantFacts,
    /// Too few of the voters that the view records are left to change it: the others answer with new stores.
    pub votes_lost: bool,
    /// Whether the node takes over automatically.
    pub failover: Failover,
    /// The command being carried out here.
    pub order: Option<Command>,
    /// The proposal being decided.
    pub proposal: Option<ProposalKind>,
    /// Why the last proposal did not apply, unless a view was committed since.
    pub last_abort: Option<(ProposalKind, Abort)>,
}

/// The holder's side of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseFacts {
    /// The peer is or may be in sync and could take over, so the node needs a lease to serve.
    pub needed: bool,
    /// The lease is needed and has expired: guest I/O is suspended.
    pub lapsed: bool,
    /// Time left of the lease; `None` if there was none since the node became Primary.
    pub remaining: Option<Duration>,
}

/// The granter's side of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantFacts {
    /// Time left of the grant; `None` if it is over.
    pub remaining: Option<Duration>,
    /// The grant is only assumed, since the node may have given one before it started (R7).
    pub boot_wait: bool,
    /// Views up to this one are refused.
    pub seal: ViewNumber,
}

/// The acknowledged writes that a forced promotion of the node would lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceLoss {
    /// Nothing: the resource was never served.
    NeverServed,
    /// Unknown: the node's replica is not in sync.
    LeftOut,
    /// Unknown: the view lists this replica as in sync, but it may lack writes nevertheless, for this reason.
    Replica(Blocker),
    /// Unknown: the view was forced on this node without a quorum, and the other voters may have committed newer ones.
    MayBeOverruled,
    /// Unknown: too few voters are seen to know that the view is the newest.
    MayBeOld,
    /// No acknowledged write.
    Nothing,
}

impl Why {
    /// What a forced promotion would give up on `node`, the node that reported this. Problems of its replica come
    /// before doubts about the view, which does not know of them.
    pub fn force_loss(&self, node: NodeId) -> ForceLoss {
        let Some(view) = &self.view else {
            return ForceLoss::NeverServed;
        };
        if !view.in_sync.contains(node) {
            return ForceLoss::LeftOut;
        }
        let unmet = |wanted: &[Precondition]| {
            let mut of = self
                .checks
                .iter()
                .filter(|(precondition, _)| wanted.contains(precondition));
            of.find_map(|(_, check)| check.blocker())
        };
        let of_replica = [
            Precondition::Attached,
            Precondition::SameReplica,
            Precondition::Whole,
            Precondition::KeptEverything,
        ];
        if let Some(blocker) = unmet(&of_replica) {
            ForceLoss::Replica(blocker)
        } else if view.voters.needed() == 1 {
            ForceLoss::MayBeOverruled
        } else if unmet(&[Precondition::Majority]).is_some() {
            ForceLoss::MayBeOld
        } else {
            ForceLoss::Nothing
        }
    }

    /// The main reason why the node does not begin to serve by itself.
    pub fn first_blocker(&self) -> Option<Blocker> {
        Blocker::first_of(self.checks.iter().filter_map(|(_, check)| check.blocker()))
    }

    /// Whether only an operator's command `primary` is missing.
    pub fn awaits_order(&self) -> bool {
        self.active.is_none() && self.first_blocker().is_some() && self.order_blockers.is_empty()
    }
}
