//! The explorer: a model checker for the failover protocol. It tries every order of messages, crashes and lease
//! expiries within small bounds (a [`Scope`]), and so finds races that tests would hardly hit. An example: node B
//! grants the Primary A a lease, restarts, forgets the grant, and takes over while A still serves.
//!
//! Two data nodes and an arbitrator vote on *views*, the numbered records of who is Primary and which replicas are in
//! sync. They do so in Paxos-like *rounds* on the view *register*. Voters, rounds, proposals, decisions and leases are
//! the production code of `crate::controller` (`register`, `view`, `decision`, `lease`). Time is reduced to one rule:
//! the peer's *grant* expires only after the lease that rests on it. The replication engines are reduced to which write
//! is on which disk.
//!
//! A node's *gate* is open while it may answer guests. These invariants are checked after every step:
//! - At most one gate is open.
//! - The node with the open gate has every acknowledged write, and is in sync in its view. It serves without its peer
//!   only if no view that lists the peer as in sync can be chosen any more.
//! - No gate opens, and so no frozen guest continues, once a newer view with another Primary is chosen.
//! - A view number identifies one view.
//! - No write of an old replication session reaches a Primary's disk.
//! - A Primary whose disk has failed does not complete a view without its peer that it could avoid (`withdrawal.rs`).
//!
//! A forced promotion begins another *lineage*, a separate history of the data. The invariants then hold within each
//! lineage; the two nodes may both serve, but never connect.
//!
//! Some scopes use the asynchronous protocols A or B, fail the Primary's disk (`disks.rs`), or include a handover, a
//! planned change of Primary. There the controller's preconditions decide who may be promoted, and whether the view is
//! *lossy* (`promotion.rs`). An acknowledged write may be missing only from a lossy view on, and under protocols B and
//! C only after two faults. Other scopes have guest reads, and disk writes that outlive their process (`io.rs`).
//!
//! `reduce.rs` and `shortcuts.rs` merge equivalent states. [`compare()`] checks the shortcuts against a search without
//! them. To test the checker itself, each safety rule can be disabled ([`Rules`]), and a violation must then be found
//! ([`Mutant`]).
//!
//! The model omits clock arithmetic (proven by a test in `lease.rs`), the creation of the first view, a forced
//! promotion without a majority (`controller/tests/scenarios/force.rs`), flushes and power loss of disk caches, a
//! change of the protocol, and a disk that fails on a Secondary or under protocols A and B. The simulator tests these.
//! The model has its own copy of the conditions under which an active Primary may cancel adding its peer, take its own
//! replica out of the view, remove its peer or hand over. The controller decides these while it acts, so a bug in
//! `controller/resource` itself would not be found.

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
#[cfg(test)]
mod tests;
mod trace;
mod visited;
mod withdrawal;

use ReplicationProtocol::{A, B};

pub use check::Violation;
pub use compare::compare;
pub use mutants::{Mutant, mutants};
pub use search::{Found, Report, run, run_plain, run_with, walk};

pub use replicator::types::ReplicationProtocol;

pub use crate::controller::rules::Rules;

/// Limits for what may happen, so that a search ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scope {
    /// Initial state.
    pub start: Start,
    /// Voting rounds that may begin after the one that created the first view.
    pub rounds: usize,
    /// Guest writes.
    pub writes: usize,
    /// Crashes of data nodes, each followed by a restart; or [`Self::ANY`].
    pub crashes: usize,
    /// Disconnects of the replication session between the data nodes; or [`Self::ANY`].
    pub cuts: usize,
    /// Times that one voter's store (its durable votes) is lost, or comes back.
    pub wipes: usize,
    /// Demotions by an operator's command.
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

    /// Searched exhaustively by the slow tier, in seconds. They cover two rounds with any crashes and disconnects,
    /// from both initial states; three rounds, and the steps after a takeover; voters that lose their stores, are
    /// replaced and come back; a demotion by an operator, followed by a promotion of the peer; a forced promotion;
    /// protocols A and B, a failed disk and a handover; reads, and writes that hang.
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

    /// A small scope in which every shortcut applies. The slow tier searches it with and without shortcuts;
    /// `cargo xtask explore` does that with all of [`Self::SMALL`].
    pub const COMPARED: Self = Self::of(Start::Both, [2, 1, Self::ANY, Self::ANY, 0, 0]);

    /// Searched exhaustively by `cargo xtask explore`, in a few minutes. The first two have four rounds with any
    /// crashes and disconnects. These scopes include all behaviour of the small ones, with one more round, except for
    /// some combinations of a demotion and a handover.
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
    /// "Unlimited", as a bound for crashes or cuts. They are then not counted, which saves states.
    pub const ANY: usize = 255;

    /// A scope with these limits for rounds, writes, crashes, cuts, wipes and orders, in this order.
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

    /// Whether promotions depend on a node's facts about its replica and its peer (`promotion.rs`). Otherwise a node
    /// may attempt any promotion at any time, and only the vote decides.
    pub fn has_facts(&self) -> bool {
        self.protocol != ReplicationProtocol::C || self.failures > 0 || self.moves > 0
    }

    /// Whether the model supports this combination. A failed disk needs protocol C. [`Self::has_facts`] excludes forced
    /// promotions and lost voter stores, and [`Self::io`] excludes all three.
    pub fn is_modelled(&self) -> bool {
        (self.failures == 0 || self.protocol == ReplicationProtocol::C)
            && (!self.has_facts() || self.forces + self.wipes == 0)
            && !(self.io && (self.has_facts() || self.forces + self.wipes > 0))
    }
}
