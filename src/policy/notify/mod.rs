//! Which notifications a node sends: `findings` classifies its status, `incidents` decides, and `outbox` retries.

pub(crate) mod findings;
pub(crate) mod incidents;
pub(crate) mod outbox;
#[cfg(test)]
mod tests;
