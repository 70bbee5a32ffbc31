//! The conditions under which a node may become Primary of a resource. For example, a node whose replica is stale must
//! not take over from a dead peer, and the operator needs to see that this is the reason.
//!
//! - `precondition`: the checks themselves.
//! - `consent`: the veto of the administrator's `pre-promote` hook.
//! - `outage`: the delay of a takeover after this node was cut off from all others.
//! - `why`: the results of the checks, for `twinadm why`.
//! - `what_if`: the result of a dry run of the checks, assuming that another node dies.

pub mod consent;
pub(super) mod outage;
pub mod precondition;
pub mod what_if;
pub mod why;
