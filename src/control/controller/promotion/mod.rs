//! What must hold before a node becomes Primary, and the answers to "why" and "what if" that the same checks give.

pub mod consent;
pub mod precondition;
pub mod what_if;
pub mod why;
