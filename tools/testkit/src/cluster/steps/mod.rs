//! The steps of which a test is written. They panic when they fail, and the cluster then prints its logs.

#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test that fails"
)]

mod advice;
mod commands;
mod guests;
mod nodes;
mod volumes;
mod waits;

pub use guests::{DOMAIN, GUEST_TIMEOUT};
pub use volumes::LIMIT;
pub use waits::{wait_for, wait_until};
