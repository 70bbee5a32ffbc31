//! Decides which machines are nodes of the cluster: by keys, certificates, and the tokens with which a node gets
//! them.
//!
//! ```text
//! init ── authority ──▶ files of the first node, tokens
//! join ── token, message ── TLS pinned to the authority ──▶ certificate, secret ──▶ files
//! daemon ── files ──▶ peers (TLS between nodes), sealing (datagrams), tokens (who may join)
//! ```
//!
//! `twinadm init` creates the cluster's certificate authority on the first node, which then issues one-time tokens.
//! `twinadm join` uses a token to get a certificate and the cluster's shared secret. The daemon uses the certificates
//! for TLS, and the secret to authenticate datagrams.
//!
//! This module owns the directory `keys/` in a node's state directory. It starts no threads, and [`token`] and
//! [`message`] do no I/O.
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
