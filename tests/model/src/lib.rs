//! Compares real daemons, libvirt and QEMU with models of what an administrator expects.
//!
//! The models judge independently. They share the test kit, but no expectations with each other, and no code with the
//! product.

// SPDX-License-Identifier: MIT OR Apache-2.0

pub mod conditions;
pub mod transients;
mod transport;
pub mod verbs;
