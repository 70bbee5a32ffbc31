//! Explores every order in which messages, crashes and ends of leases can occur for the view register, with the
//! production functions of `crate::controller`, in a world small enough to be searched completely.
//!
//! There are two data nodes and an arbitrator. Voters, rounds, proposals, decisions, grants and seals are production
//! code (`register`, `view`, `decision`, `lease`). Time is reduced to "the lease has ended, so the grant may end",
//! and the engines to which write is on which disk. After every step these must hold: at most one gate is open. The
//! node behind it has every acknowledged write, is in sync in its view, and does without its peer only if no view
//! that counts on the peer can be chosen any more. A view number names one view. Nothing of an old session reaches a
//! Primary's disk. A promotion by force begins another lineage; then all this holds within each lineage, and two
//! nodes may serve only separately, and never connect.
//!
//! Some scopes have protocol A or B, a Primary whose disk fails (`disks.rs`), or a handover. There the controller's
//! preconditions decide who may be promoted, and whether the view is lossy (`promotion.rs`). An acknowledged write may
//! be missing only from a lossy view on, and under protocols B and C only after two faults.
//!
//! Others have guests that read, and disk writes that outlive their process (`io.rs`).
//!
//! One state stands for many (`reduce.rs`, `shortcuts.rs`). The shortcuts are checked against the search without them
//! ([`compare()`]).
//!
//! A checker that finds nothing proves little about itself. So each safety rule can be taken away ([`Rules`]), and
//! then a violation must be found ([`mutants`]).
//!
//! Not in the model are clock arithmetic (proven by a test in `lease.rs`), founding, a force without a majority
//! (`controller/tests/scenarios/force.rs`), flushes and power loss of disk caches, a change of the protocol, and a disk
//! that fails on a Secondary or under protocols A and B. The simulator tests these. When an active Primary may give an
//! Add up, leave, remove its peer or hand over is repeated here, since the controller decides that while it acts: a
//! mistake in `controller/resource` itself would not show.

mod check;
mod compare;
mod disks;
mod engines;
mod events;
mod io;
mod machine;
mod mutants;
mod promotion;
mod reduce;
mod rounds;
mod search;
mod shortcuts;
mod state;
mod visited;
mod words;

use ReplicationProtocol::{A, B};

pub use check::Violation;
pub use compare::compare;
pub use mutants::mutants;
pub use search::{Found, Report, run, run_plain, run_with, walk};

pub use replicator::types::ReplicationProtocol;

pub use crate::controller::rules::Rules;

/// Limits for what may happen, so that a search ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scope {
    /// Initial state.
    pub start: Start,
    /// Rounds of the register that may be begun after the founding one.
    pub rounds: usize,
    /// Guest writes.
    pub writes: usize,
    /// Crashes of data nodes, each followed by a restart; or [`Self::ANY`].
    pub crashes: usize,
    /// Cuts of the session between the data nodes; or [`Self::ANY`].
    pub cuts: usize,
    /// Losses and returns of one voter's store.
    pub wipes: usize,
    /// Demotions by hand.
    pub orders: usize,
    /// Promotions by force: 0 or 1, since a state distinguishes only two lineages.
    pub forces: usize,
    /// Failures of the disk of a Primary whose peer is in sync. Only under protocol C.
    pub failures: usize,
    /// Times that a Primary hands over to its peer.
    pub moves: usize,
    /// When a write is acknowledged.
    pub protocol: ReplicationProtocol,
    /// Whether guests read, and a disk write may outlive its process.
    pub io: bool,
}

/// Initial state of an exploration. First A serves in view 1, and every node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Both are in sync, A holds a lease.
    Both,
    /// Only A is in sync; B is connected and lacks nothing.
    Solo,
    /// Both were in sync. Then A's lease ended before a write was answered, and B took over, which A has not heard of
    /// yet. That write and that round count for the limits of the scope.
    TookOver,
    /// Both are in sync, and A has acknowledged a write as early as the protocol allows. That write counts for the
    /// limits of the scope.
    Answered,
}

impl Scope {
    /// Searched completely by a test, in seconds even without optimisation.
    pub const TINY: Self = Self::of(Start::Both, [1, 1, 1, 0, 0, 0]);

    /// Searched completely by `cargo xtask test`, in seconds: two rounds with any crashes and cuts, from both
    /// beginnings; three rounds, and what follows a takeover; voters that lose their stores, are replaced and come back;
    /// a demotion by hand and a claim; a promotion by force; protocols A and B, a failed disk and a handover;
    /// reads and writes that hang.
    pub const SMALL: [Self; 14] = [
        Self::of(Start::Both, [3, 1, 0, 0, 0, 0]),
        Self::of(Start::Both, [2, 1, Self::ANY, Self::ANY, 0, 0]),
        Self::of(Start::Solo, [2, 1, Self::ANY, Self::ANY, 0, 0]),
        Self::of(Start::TookOver, [3, 1, 0, 0, 0, 0]),
        Self::of(Start::Both, [1, 1, 0, 0, 2, 0]),
        Self::of(Start::Both, [2, 1, 0, 0, 0, 1]),
        Self::of(Start::Solo, [2, 1, 0, 0, 0, 0]).with_force(),
        Self::of(Start::Both, [2, 1, 0, 0, 0, 0]).with_force(),
        Self::of(Start::Both, [1, 1, Self::ANY, Self::ANY, 0, 1])
            .under(A)
            .with_move(),
        Self::of(Start::Both, [2, 1, 0, 0, 0, 0])
            .under(A)
            .with_move(),
        Self::of(Start::Both, [1, 1, Self::ANY, Self::ANY, 0, 1])
            .under(B)
            .with_move(),
        Self::of(Start::Both, [1, 1, Self::ANY, Self::ANY, 0, 1])
            .with_failure()
            .with_move(),
        Self::of(Start::Both, [2, 1, 0, 0, 0, 0]).with_failure(),
        Self::of(Start::Both, [1, 2, Self::ANY, Self::ANY, 0, 0]).with_io(),
    ];

    /// Searched with and without shortcuts by `cargo xtask test`: a small scope in which each of them is taken.
    /// `cargo xtask explore` does that with all of [`Self::SMALL`].
    pub const COMPARED: Self = Self::of(Start::Both, [2, 1, Self::ANY, Self::ANY, 0, 0]);

    /// Searched completely by `cargo xtask explore`, in a few minutes: first four rounds with any crashes and cuts, from
    /// both beginnings. All that can happen in the small ones can happen in these, with a round more, but for some
    /// mixtures of a demotion and a handover.
    pub const LARGE: [Self; 16] = [
        Self::of(Start::Both, [4, 1, Self::ANY, Self::ANY, 0, 0]),
        Self::of(Start::Solo, [4, 1, Self::ANY, Self::ANY, 0, 0]),
        Self::of(Start::Both, [3, 2, Self::ANY, Self::ANY, 0, 0]),
        Self::of(Start::Both, [2, 2, Self::ANY, Self::ANY, 0, 0]).with_io(),
        Self::of(Start::Both, [2, 1, 0, 0, 2, 0]),
        Self::of(Start::Both, [3, 1, 0, 0, 0, 1]),
        Self::of(Start::Solo, [3, 1, 0, 0, 0, 0]).with_force(),
        Self::of(Start::Both, [3, 1, 0, 0, 0, 0]).with_force(),
        Self::of(Start::Both, [2, 1, Self::ANY, Self::ANY, 0, 0])
            .under(A)
            .with_move(),
        Self::of(Start::Both, [2, 1, Self::ANY, Self::ANY, 0, 1]).under(A),
        Self::of(Start::Solo, [2, 1, Self::ANY, Self::ANY, 0, 0]).under(A),
        Self::of(Start::Answered, [3, 1, 0, 0, 0, 0])
            .under(A)
            .with_move(),
        Self::of(Start::Both, [2, 1, Self::ANY, Self::ANY, 0, 0]).under(B),
        Self::of(Start::Solo, [2, 1, Self::ANY, Self::ANY, 0, 0]).under(B),
        Self::of(Start::Both, [2, 1, Self::ANY, Self::ANY, 0, 0])
            .with_failure()
            .with_move(),
        Self::of(Start::Both, [3, 1, 0, 0, 0, 0]).with_failure(),
    ];

    /// Most rounds a state can hold.
    pub const ROUNDS_MAX: usize = state::ROUNDS_MAX - 1;
    /// Most writes a state can hold.
    pub const WRITES_MAX: usize = 8;
    /// As a limit for crashes or cuts: there is none. They are not counted then, which saves states.
    pub const ANY: usize = 255;

    /// A scope with these limits for rounds, writes, crashes, cuts, wipes and orders, in this order.
    #[must_use]
    pub const fn of(start: Start, bounds: [usize; 6]) -> Self {
        let [rounds, writes, crashes, cuts, wipes, orders] = bounds;
        Self {
            start,
            rounds,
            writes,
            crashes,
            cuts,
            wipes,
            orders,
            forces: 0,
            failures: 0,
            moves: 0,
            protocol: ReplicationProtocol::C,
            io: false,
        }
    }

    /// The same scope with one promotion by force.
    #[must_use]
    pub const fn with_force(self) -> Self {
        Self { forces: 1, ..self }
    }

    /// The same scope with one failure of a Primary's disk.
    #[must_use]
    pub const fn with_failure(self) -> Self {
        Self {
            failures: 1,
            ..self
        }
    }

    /// The same scope with one handover.
    #[must_use]
    pub const fn with_move(self) -> Self {
        Self { moves: 1, ..self }
    }

    /// The same scope with reads, and with disk writes that outlive their process.
    #[must_use]
    pub const fn with_io(self) -> Self {
        Self { io: true, ..self }
    }

    /// The same scope under another protocol.
    #[must_use]
    pub const fn under(self, protocol: ReplicationProtocol) -> Self {
        Self { protocol, ..self }
    }

    /// Whether it matters what a node knows about its replica and its peer (`promotion.rs`). Otherwise a node may
    /// want any promotion at any time, and only the register decides.
    #[must_use]
    pub fn has_facts(&self) -> bool {
        self.protocol != ReplicationProtocol::C || self.failures > 0 || self.moves > 0
    }

    /// Whether the model covers this mixture: a failed disk only under protocol C, and neither a force nor a lost voter
    /// store together with [`Self::has_facts`]; [`Self::io`] with none of these.
    #[must_use]
    pub fn is_modelled(&self) -> bool {
        (self.failures == 0 || self.protocol == ReplicationProtocol::C)
            && (!self.has_facts() || self.forces + self.wipes == 0)
            && !(self.io && (self.has_facts() || self.forces + self.wipes > 0))
    }
}
