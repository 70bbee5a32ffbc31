//! Checks in advance whether a host could run a workload after a failover: now, after its next boot, and with all its
//! data.
//!
//! For example, a guest may use a bridge that exists only on the host where it runs, which would otherwise be noticed
//! only when that host fails. `guest` checks libvirt guests, `migration` whether they could also migrate live, and
//! `service` checks services that consist of systemd units, mounts and floating addresses. The daemon collects the
//! facts; these modules only judge them.

pub mod guest;
pub mod migration;
pub mod processor;
pub mod service;
pub mod storage;
pub mod transport;
