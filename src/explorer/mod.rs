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
//! A checker that finds nothing proves little about itself. So each safety rule can be taken away ([`Rules`]), and
//! then a violation must be found ([`mutants`]).
//!
//! Not in the model are clock arithmetic (proven by a test in `lease.rs`), founding, Leave, a force without a
//! majority (`controller/scenarios/force.rs`), and power loss of disk caches. The simulator tests these.
//! When a Primary may give an Add up is repeated in `engines.rs`, since the controller decides that while it acts: a
//! mistake in `controller/resource` itself would not show here.

mod check;
mod engines;
mod events;
mod machine;
mod reduce;
mod rounds;
mod search;
mod state;
mod visited;
mod words;

pub use check::Violation;
pub use search::{Found, Report, mutants, run, run_with, walk};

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
}

impl Scope {
    /// Searched completely by a test, in seconds even without optimisation.
    pub const TINY: Self = Self::of(Start::Both, [1, 1, 1, 0, 0, 0]);

    /// Searched completely by `cargo xtask test`, in seconds: two rounds with any crashes and cuts, from both
    /// beginnings; three rounds, and what follows a takeover; voters that lose their stores, are replaced and come back;
    /// a demotion by hand and a claim; a promotion by force.
    pub const SMALL: [Self; 8] = [
        Self::of(Start::Both, [3, 1, 0, 0, 0, 0]),
        Self::of(Start::Both, [2, 1, Self::ANY, Self::ANY, 0, 0]),
        Self::of(Start::Solo, [2, 1, Self::ANY, Self::ANY, 0, 0]),
        Self::of(Start::TookOver, [3, 1, 0, 0, 0, 0]),
        Self::of(Start::Both, [1, 1, 0, 0, 2, 0]),
        Self::of(Start::Both, [2, 1, 0, 0, 0, 1]),
        Self::of(Start::Solo, [2, 1, 0, 0, 0, 0]).with_force(),
        Self::of(Start::Both, [2, 1, 0, 0, 0, 0]).with_force(),
    ];

    /// Searched completely by `cargo xtask explore`, in a few minutes. All that can happen in the small ones can happen
    /// in these, with a round more. Four rounds with any crashes and cuts take a quarter of an hour and 10 GiB:
    /// `cargo xtask explore --scope 4,1,any,any,0,0`.
    pub const LARGE: [Self; 8] = [
        Self::of(Start::Both, [3, 1, Self::ANY, Self::ANY, 0, 0]),
        Self::of(Start::Both, [4, 1, 0, 0, 0, 0]),
        Self::of(Start::Solo, [3, 1, Self::ANY, Self::ANY, 0, 0]),
        Self::of(Start::Both, [2, 2, Self::ANY, Self::ANY, 0, 0]),
        Self::of(Start::Both, [2, 1, 0, 0, 2, 0]),
        Self::of(Start::Both, [3, 1, 0, 0, 0, 1]),
        Self::of(Start::Solo, [3, 1, 0, 0, 0, 0]).with_force(),
        Self::of(Start::Both, [3, 1, 0, 0, 0, 0]).with_force(),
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
        }
    }

    /// The same scope with one promotion by force.
    #[must_use]
    pub const fn with_force(self) -> Self {
        Self { forces: 1, ..self }
    }
}
