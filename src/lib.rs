//! The daemon and the arbitrator of twinblk: threads, sockets and disks around the pure decisions of `twinblk-control`.

// SPDX-License-Identifier: MIT OR Apache-2.0

pub mod daemon;
