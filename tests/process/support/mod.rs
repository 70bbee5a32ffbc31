//! What the process tests share beyond the test kit.

pub(crate) mod cgroups;
pub(crate) mod cluster;
pub(crate) mod concurrency;
pub(crate) mod fault_disks;
pub(crate) mod libvirt;
pub(crate) mod nbd;
pub(crate) mod network;
pub(crate) mod newer_version;
pub(crate) mod ports;
pub(crate) mod programs;
mod voter_records;
