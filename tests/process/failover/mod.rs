//! Which node serves: takeovers, planned moves, quorum and fencing.

mod cold_program;
mod container;
mod drill;
mod fencing;
mod forced_promotion;
mod impaired_links;
pub(crate) mod node_drain;
mod node_replace;
mod overtaken_replacement;
mod packet_loss;
mod placement;
mod planned_move;
pub(crate) mod pre_promote_hook;
pub(crate) mod protocols;
mod rejoin;
mod replacement;
mod scratch_drill;
mod secondary_shutdown;
mod shared_arbitrator;
mod two_voters;
mod undecided;
