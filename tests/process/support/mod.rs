//! What the process tests share beyond the test kit.

mod advice;
pub(crate) mod cgroups;
pub(crate) mod cluster;
pub(crate) mod concurrency;
pub(crate) mod fault_disks;
pub(crate) mod newer_version;
pub(crate) mod programs;
pub(crate) mod reflinks;
pub(crate) mod stepped;
mod voter_records;
pub(crate) mod webhook;
