//! The real programs, three processes on this machine, driven as a user drives them: `twinadm`, signals, NBD
//! clients. Several clusters run at a time, or one where time is measured (`alone.rs`).

// SPDX-License-Identifier: MIT OR Apache-2.0

#![cfg(feature = "daemon")]
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test that fails"
)]

mod adjust;
mod alerts;
mod alone;
#[path = "../common/authority.rs"]
mod authority;
mod bad_disks;
mod bad_input;
mod bare_connects;
mod benching;
mod cgroups;
mod cluster;
mod commands;
mod crowd;
mod dashboard;
mod devices;
mod draining;
mod drilling;
mod explain;
mod fault_disks;
mod fencing;
mod forcing;
mod forwarding;
mod guest_disks;
mod guests;
mod hooks;
mod identity;
mod idle;
mod instructions;
mod invalidating;
mod joining;
mod leaving;
mod libvirt;
mod looking;
mod lossy;
mod meta_options;
mod metadata;
mod metrics;
mod migrating;
mod moving;
mod nbd;
mod nbd_clients;
mod nbd_conformance;
mod nbd_limits;
mod nbd_model;
mod nbd_tcp;
mod network;
mod newer;
mod ocf;
mod operations_page;
mod parting;
mod passing_on;
mod placement;
mod ports;
mod power;
#[path = "../common/proof_time.rs"]
mod proof_time;
mod protocols;
mod provisioning;
mod records;
mod removing;
mod replacing;
mod resizing;
mod restarting;
mod returning;
mod sharing;
mod sizes;
mod spreading;
mod strangers;
mod suspending;
#[path = "../common/test_dir.rs"]
mod test_dir;
mod tools;
mod turn;
mod turns;
mod two_voters;
mod upgrading;
mod verifying;
mod vetoes;
mod volumes;
