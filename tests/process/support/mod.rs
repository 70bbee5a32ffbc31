//! What the process tests share beyond the test kit.

pub(crate) mod cgroups;
pub(crate) mod cluster;
pub(crate) mod concurrency;
pub(crate) mod fault_disks;
pub(crate) mod newer_version;
pub(crate) mod programs;
pub(crate) mod records;
pub(crate) mod reflinks;
pub(crate) mod stepped;
pub(crate) mod webhook;
