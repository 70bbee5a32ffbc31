//! One state of the explorer, the model checker of the failover protocol: three voters, two data nodes, and the
//! messages in flight.
//!
//! A search visits millions of states, so they must be small and fast to hash. For example, a [`View`] is stored as a
//! one-byte index into a [`Table`], and a set of guest writes as a bit mask. The production types are rebuilt from this
//! form for each call of production code.
//!
//! A *view* is the numbered record of who is Primary and which replicas are in sync. A node changes it in a Paxos-like
//! *round* with a unique *ballot*: it collects the voters' promises, and then sends an Accept message. A voter keeps
//! its votes in a *store*. Protocol C replicates synchronously; under A and B the peer's disk may lag. R4 and similar
//! numbers refer to docs/dev/rules.md.

use replicator::types::{Ballot, View};

/// Index of a view in [`Table`]; 0 is "none".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ViewIndex(pub(super) u8);

impl ViewIndex {
    pub(super) const NONE: Self = Self(0);

    pub(super) fn is_none(self) -> bool {
        self == Self::NONE
    }
}

/// A ballot, reduced to its place in the order of the ballots in use, and its node: voters and proposers compare
/// nothing else. Places are even between steps, so that a new ballot fits between any two; 0 is "none".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Rank(u8);

impl Rank {
    pub(super) const NONE: Self = Self(0);

    pub(super) fn new(place: u8, node: usize) -> Self {
        Self(place << 1 | u8::from(node == 1))
    }

    /// The rank of a ballot that [`Self::ballot`] has made.
    pub(super) fn of(ballot: Ballot) -> Self {
        let place = u8::try_from(ballot.round).expect("it was a place");
        Self::new(place, ballot.node.into())
    }

    pub(super) fn place(self) -> u8 {
        self.0 >> 1
    }

    pub(super) fn node(self) -> usize {
        usize::from(self.0 & 1)
    }

    pub(super) fn ballot(self) -> Ballot {
        Ballot {
            round: self.place().into(),
            node: self.0 & 1,
            incarnation: 0,
        }
    }
}

/// What a voter has recorded durably.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Voter {
    pub(super) promised: Rank,
    pub(super) accepted: Accepted,
    /// Whether its original store was lost and it has the new one, with another id.
    pub(super) replaced: bool,
}

/// A ballot and the view accepted under it; the view is `NONE` if none was accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Accepted {
    pub(super) ballot: Rank,
    pub(super) view: ViewIndex,
}

impl Accepted {
    pub(super) const NONE: Self = Self {
        ballot: Rank::NONE,
        view: ViewIndex::NONE,
    };
}

/// Stage of a proposer's round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    #[default]
    None,
    /// It collects promises.
    Preparing,
    /// Before a takeover, it writes out the queued writes of the old Primary.
    Draining,
    /// It has sent its Accept, and collects the answers.
    Accepting,
}

/// Kind of change behind a proposed view; the other fields of `Change` are fixed in the model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// No change: another node's view is being finished, or the present one is committed again.
    #[default]
    Finish,
    /// The last Primary resumes.
    Recover,
    /// The Secondary replaces the Primary.
    Takeover,
    /// The peer leaves the in-sync set.
    Remove,
    /// A Remove that settles an Add whose outcome is unknown.
    EndAdd,
    /// The peer joins the in-sync set.
    Add,
    /// The Primary's own failed replica leaves the in-sync set.
    Leave,
    /// An operator stops the resource.
    Hold,
    /// The other node becomes Primary of a held resource.
    Claim,
    /// A Recover that ends a hold, on an operator's command.
    Resume,
    /// A promotion by force.
    Force,
    /// This id loses its vote, on an operator's command.
    DismissVoter(VoterIdentity),
    /// This id gets a vote.
    AddVoter(VoterIdentity),
}

/// A voter, and which of its two ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct VoterIdentity {
    pub(super) voter: u8,
    pub(super) replaced: bool,
}

/// The store that a voter does not have at present: the lost one, or the new one after the lost one came back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct AbsentStore {
    /// Number of the voter, counted from 1; 0: no store was lost.
    pub(super) voter: u8,
    pub(super) store: Voter,
    /// The durable seal, for a data node.
    pub(super) seal: u8,
}

/// A promise as the proposer holds it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PromiseNote {
    pub(super) given: bool,
    /// Whether the voter's second id gave it.
    pub(super) replaced: bool,
    pub(super) accepted: Accepted,
}

/// The state of a data node without its voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Node {
    /// The newest committed view that it knows.
    pub(super) committed: ViewIndex,
    /// The view in which it serves as Primary.
    pub(super) active: ViewIndex,
    /// A view that it has proposed, and whose outcome it does not know.
    pub(super) undecided: ViewIndex,
    pub(super) undecided_kind: Kind,

    /// The ballot of its current round.
    pub(super) ballot: Rank,
    /// The newest committed view known when that round began.
    pub(super) committed_at_begin: ViewIndex,
    pub(super) stage: Stage,
    pub(super) kind: Kind,
    pub(super) proposed: ViewIndex,
    pub(super) promises: [PromiseNote; 3],
    /// Bit n is set if voter n has accepted, with either of its ids. All bits are set once there is a majority, if it
    /// does not matter which.
    pub(super) accepted_by: u8,
    /// Of these, the voters that accepted with their second id.
    pub(super) accepted_by_replaced: u8,

    /// It holds a lease: the peer's promise not to take over yet.
    pub(super) lease: bool,
    /// It may have granted the peer a lease that still runs.
    pub(super) granted: bool,
    /// The highest view number that it refuses, because it has begun a takeover.
    pub(super) seal: u8,
    pub(super) seal_on_disk: u8,

    /// Writes need the peer's acknowledgement, because an Add was begun, and neither cancelled nor ended by a view
    /// (R4).
    pub(super) strict_add: bool,
    /// View number of an Add whose Accept was sent, until this node commits that view or a newer one; 0 is none.
    pub(super) add_sent: u8,
    /// The engines prepared an Add.
    pub(super) add_ready: bool,
    /// An operator demoted the node: it has stepped down, and the hold is not committed yet.
    pub(super) stopped: bool,
    /// The node is Primary and has a session with the other one.
    pub(super) session: bool,
    /// Number of the view in which its replica was served last, as its metadata say.
    pub(super) last_view: u8,
    /// Writes on the disk, as bits.
    pub(super) data: u8,
    /// Writes that the other node sent and that are not on this disk yet.
    pub(super) queue: u8,
    /// View number of the replication session in which the queued writes arrived.
    pub(super) queue_view: u8,
    /// What is on the disk once the writes of an earlier process have landed; 0 if there are none.
    pub(super) hung: u8,
    /// Writes of this node's guests that are not acknowledged yet.
    pub(super) inflight: u8,
    /// Of these, the ones that are on the other node's disk; under protocol B, that it has received.
    pub(super) peer_has: u8,
    /// Whether its data belong to the lineage (the separate history) that a forced promotion began.
    pub(super) forced: bool,

    pub(super) record: Record,
    /// Its disk has failed since this process began.
    pub(super) failed: bool,
    /// It is `stopped`, and all writes were on both disks when it stopped.
    pub(super) quiesced: bool,
    /// Number of the newest view that it knows the peer to have handed over; 0 is none.
    pub(super) peer_left: u8,
}

/// What a node has recorded about its replica. This survives a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// It was a Secondary under protocol A or B, and has not been Primary since.
    pub(super) may_lag: bool,
    /// It may have lost acknowledged writes (R16).
    pub(super) lost: bool,
    /// Its disk failed (R23).
    pub(super) failed: bool,
}

impl core::hash::Hash for Record {
    /// As one byte: hashing takes much of the time of a search.
    fn hash<H: core::hash::Hasher>(&self, hasher: &mut H) {
        let Self {
            may_lag,
            lost,
            failed,
        } = *self;
        hasher.write_u8(u8::from(may_lag) | u8::from(lost) << 1 | u8::from(failed) << 2);
    }
}

/// An Accept that was sent: it may arrive at any time, more than once, or never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Sent {
    pub(super) ballot: Rank,
    pub(super) view: ViewIndex,
}

/// Most rounds of any scope.
pub(super) const ROUNDS_MAX: usize = 8;
/// Most view numbers of any scope.
pub(super) const NUMBERS_MAX: usize = 12;

/// The state of the whole model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) voters: [Voter; 3],
    pub(super) absent: AbsentStore,
    pub(super) nodes: [Node; 2],
    pub(super) sent: [Sent; ROUNDS_MAX],
    /// This and the following counters say how much of each bound of the scope is used.
    pub(super) rounds: u8,
    pub(super) crashes: u8,
    pub(super) wipes: u8,
    pub(super) cuts: u8,
    pub(super) orders: u8,
    pub(super) forces: u8,
    pub(super) failures: u8,
    pub(super) moves: u8,
    /// For each node, the number of the newest view that it has handed over. The announcement may arrive at any time.
    pub(super) left: [u8; 2],
    /// A view that is marked lossy may lack acknowledged writes: always under protocol A, and otherwise after two
    /// faults.
    pub(super) loss_allowed: bool,
    pub(super) writes: u8,
    /// Acknowledged writes, as bits.
    pub(super) acked: u8,
    /// Acknowledged writes of the lineage that a forced promotion began.
    pub(super) acked_forced: u8,
    /// Writes that a guest has read.
    pub(super) read: u8,
    /// The committed view of each number, to check that there is only one.
    pub(super) chosen: [ViewIndex; NUMBERS_MAX],
}

/// Interns the views that the search has met.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    views: Vec<View>,
}

impl Table {
    pub(super) fn index(&mut self, view: &View) -> ViewIndex {
        let place = match self.views.iter().position(|known| known == view) {
            Some(place) => place,
            None => {
                self.views.push(*view);
                self.views.len() - 1
            }
        };
        ViewIndex(u8::try_from(place + 1).expect("no scope has 255 views"))
    }

    pub(super) fn view(&self, index: ViewIndex) -> Option<View> {
        let place = usize::from(index.0).checked_sub(1)?;
        Some(self.views[place])
    }

    /// Number of the view at `index`, or 0.
    pub(super) fn number(&self, index: ViewIndex) -> u64 {
        let place = usize::from(index.0).checked_sub(1);
        place.map_or(0, |place| self.views[place].number.0)
    }

    /// The view at `index`, which must not be `NONE`.
    pub(super) fn get(&self, index: ViewIndex) -> View {
        self.view(index).expect("asked only where a view is")
    }
}
