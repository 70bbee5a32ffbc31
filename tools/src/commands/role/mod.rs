//! Verbs that decide which node serves, against the usual rules.

pub(crate) mod accept_loss;
pub(crate) mod drill;
pub(crate) mod force;
pub(crate) mod split_brain;
