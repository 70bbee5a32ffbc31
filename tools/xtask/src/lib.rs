//! `cargo xtask`: everything a developer or CI runs, by one name each.
//!
//! Decides the order of the checks, and installs the programs that they need; knows nothing about what they
//! check. Its only dependency is a JSON parser, so that it builds in seconds.
//!
//! Invariant: CI runs only `test` and `test --slow`. So if both pass here, CI passes, too, except for tests that were
//! skipped because a package is missing: CI counts these as failures.

// SPDX-License-Identifier: MIT OR Apache-2.0

#![allow(missing_docs, reason = "only tests use it")]

mod aliases;
mod arm64;
pub mod cache;
pub mod cli;
mod cockpit;
mod conditions;
mod copy;
mod counts;
pub mod deb;
mod deny;
mod error;
mod failures;
mod fuzz;
pub mod jobs;
pub mod kernel;
mod mixed;
mod next;
mod oci;
mod packages;
pub mod packed_corpus;
pub mod plan;
pub mod released;
pub mod report;
pub mod run;
mod searches;
mod shellcheck;
pub mod synopsis;
mod targets;
mod testing;
mod timings;
mod unpacked;
mod verbs;
mod version;
mod zoo;
pub mod zoo_catalogue;

pub use error::{Error, Outcome, Result, at, exit_code};
