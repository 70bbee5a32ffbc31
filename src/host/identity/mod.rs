//! Decides which machines are nodes of the cluster: by keys, certificates, and the tokens with which a node gets
//! them.
//!
//! ```text
//! init ── authority ──▶ files of the first node, tokens
//! join ── token, message ── TLS pinned to the authority ──▶ certificate, secret ──▶ files
//! daemon ── files ──▶ peers (TLS between nodes), sealing (datagrams), tokens (who may join)
//! ```
//!
//! Owns what is in `keys/` of a state directory. Knows neither threads nor what is said within TLS.
//! [`token`] and [`message`] are pure.
//!
//! Invariant: a private key never leaves the directory it was made in, and nothing secret is in the
//! `Debug` form of anything here. See docs/dev/design.md#security.

pub mod authority;
pub mod files;
pub mod joining;
pub mod message;
pub mod peers;
pub mod sealing;
pub mod stream;
pub mod token;
pub mod tokens;

#[cfg(test)]
mod tests;

/// Bytes of the cluster's secret, from which the keys of datagrams are derived.
pub const SECRET_LEN: usize = 32;
