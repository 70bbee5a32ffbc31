//! Runs real twinblk clusters on one machine, breaks them, and checks their data. `twinadm demo`, the process tests, the
//! campaigns and the benchmarks are built on it.
//!
//! Knows nothing of how replication works: it uses the programs' flags, the control socket and NBD.
//!
//! | module | job |
//! |---|---|
//! | [`cluster`] | directory, configuration, processes, faults, waits and transcript of two data nodes and an arbitrator; the steps of tests |
//! | [`network`], [`relay`] | namespaces in which the kernel drops packets; a proxy that cuts, delays and reorders |
//! | [`fault_disk`] | a disk with a volatile cache, which can fail, stall or lose writes |
//! | [`libvirt`], [`guest`] | a libvirt for each host; a guest that can be paused, asleep, crashed or deaf |
//! | [`cgroup`] | a cgroup for each guest, and whether it is frozen |
//! | [`scratch`] | a directory in memory, with or without snapshots |
//! | [`advice`] | the commands in a `next` or `action`, and their nodes |
//! | [`report`] | figures, tables and plots of measurements |
//! | [`process`] | other programs: to their end, or in the background |
//! | [`nbd`] | a blocking NBD connection |
//! | [`writer`], [`journal`], [`verdict`] | a client that journals its requests, and the check of disks or a served volume against the journal |
//! | [`wait`], [`parallel`] | polling that ends at Ctrl-C; clusters side by side |

// SPDX-License-Identifier: MIT OR Apache-2.0

pub mod advice;
pub mod cgroup;
pub mod clock;
pub mod cluster;
pub mod error;
pub mod fault_disk;
pub mod guest;
pub mod journal;
pub mod libvirt;
pub mod nbd;
pub mod network;
pub mod parallel;
pub mod pattern;
pub mod ports;
pub mod process;
pub mod relay;
pub mod report;
pub mod scratch;
pub mod verdict;
pub mod wait;
pub mod writer;

pub use replicator::types::SplitMix64 as Random;
