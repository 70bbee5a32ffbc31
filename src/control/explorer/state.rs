//! One state of the model, packed: views and ballots are indices and codes, so that millions of states fit into
//! memory and are hashed fast. For each call of a production function the production types are built from it.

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

/// A ballot, by its place among those that matter, and its node: voters and proposers look at nothing else. Places are
/// even between steps, so that a new ballot fits between any two; 0 is "none".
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
    Preparing,
    Draining,
    Accepting,
}

/// Kind of change behind a proposed view; the other fields of `Change` are fixed in the model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// No change: another node's view is being finished.
    #[default]
    Finish,
    Recover,
    Takeover,
    Remove,
    EndAdd,
    Add,
    Leave,
    Hold,
    Claim,
    /// A Recover that ends a hold, by order.
    Resume,
    /// A promotion by force.
    Force,
    /// The vote of this id ends, by order.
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
    pub(super) committed: ViewIndex,
    pub(super) active: ViewIndex,
    pub(super) undecided: ViewIndex,
    pub(super) undecided_kind: Kind,

    pub(super) ballot: Rank,
    /// The newest committed view known when that round began.
    pub(super) committed_at_begin: ViewIndex,
    pub(super) stage: Stage,
    pub(super) kind: Kind,
    pub(super) proposed: ViewIndex,
    pub(super) promises: [PromiseNote; 3],
    /// Bit n is set if voter n accepted, with its present id or the other one. All are set if any majority will do.
    pub(super) accepted_by: u8,
    /// Of these, the voters that accepted with their second id.
    pub(super) accepted_by_replaced: u8,

    pub(super) lease: bool,
    pub(super) granted: bool,
    pub(super) seal: u8,
    pub(super) seal_on_disk: u8,

    /// R4: an Add was begun, and neither given up nor ended by a view.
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
    /// View number of the session in which they came.
    pub(super) queue_view: u8,
    /// What is on the disk once the writes of an earlier process have landed; 0 if there are none.
    pub(super) hung: u8,
    /// Writes of this node's guests that are not acknowledged yet.
    pub(super) inflight: u8,
    /// Of these, the ones that are on the other node's disk; under protocol B, that it has received.
    pub(super) peer_has: u8,
    /// Whether its data belong to the lineage that a forced promotion began.
    pub(super) forced: bool,

    pub(super) record: Record,
    /// Its disk has failed since this process began.
    pub(super) failed: bool,
    /// It is `stopped`, and everything was on both disks then.
    pub(super) quiesced: bool,
    /// Number of the newest view of which it has heard that the peer left it; 0 is none.
    pub(super) peer_left: u8,
}

/// What a node has recorded about its replica. This survives a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// It was a Secondary under protocol A or B, and was not activated since.
    pub(super) took: bool,
    /// It may have lost acknowledged writes (R16).
    pub(super) lost: bool,
    /// Its disk failed (R23).
    pub(super) failed: bool,
}

impl core::hash::Hash for Record {
    /// As one byte: hashing takes much of the time of a search.
    fn hash<H: core::hash::Hasher>(&self, hasher: &mut H) {
        let Self { took, lost, failed } = *self;
        hasher.write_u8(u8::from(took) | u8::from(lost) << 1 | u8::from(failed) << 2);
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
    pub(super) rounds: u8,
    pub(super) crashes: u8,
    pub(super) wipes: u8,
    pub(super) cuts: u8,
    pub(super) orders: u8,
    pub(super) forces: u8,
    pub(super) failures: u8,
    pub(super) moves: u8,
    /// For each node, the number of the newest view of which it said that it left it. That may be heard at any time.
    pub(super) left: [u8; 2],
    /// A lossy view may lack acknowledged writes: always under protocol A, and otherwise once two faults have met.
    pub(super) excused: bool,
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

/// The views met so far, each once.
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
