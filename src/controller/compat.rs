//! The paths under which the released version exports the controller's modules. Nothing in this tree uses them.

#[doc(hidden)]
pub use super::{
    consensus::{decision, record, register, view},
    placement::reach,
    promotion::{consent, precondition, what_if, why},
    wire::{header, health, message},
};
