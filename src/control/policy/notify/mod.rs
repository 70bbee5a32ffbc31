//! Which notifications a node sends: `findings` classifies its status, `incidents` decides, and `outbox` retries.

pub mod findings;
pub mod incidents;
pub mod outbox;
#[cfg(test)]
mod tests;
