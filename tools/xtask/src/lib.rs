//! File formats that `cargo xtask` and the tests of other crates both read.

// SPDX-License-Identifier: MIT OR Apache-2.0

#![allow(missing_docs, reason = "only tests use it")]

pub mod packed_corpus;
pub mod zoo_catalogue;
