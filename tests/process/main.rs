//! The real programs, three processes on this machine, driven as a user drives them: `twinadm`, signals, NBD
//! clients. Several clusters run at a time, or one where time is measured (`alone/`).

// SPDX-License-Identifier: MIT OR Apache-2.0

#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test that fails"
)]

#[macro_use]
extern crate test_common;

mod admin;
mod alone;
mod compatibility;
mod costs;
mod failover;
mod guests;
mod monitoring;
mod nbd;
mod released;
mod security;
mod storage;
mod support;
mod vhost_user;
