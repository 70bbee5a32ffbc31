//! Whether a host could run a workload, now and after its next boot, with all its data.

pub mod guest;
pub mod service;
