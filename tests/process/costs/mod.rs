//! What a write and an idle cluster cost.

pub(crate) mod idle;
mod instructions;
