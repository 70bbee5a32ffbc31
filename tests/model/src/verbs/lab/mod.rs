//! Carries out the actions of the model on a real cluster, and observes their results.

pub(crate) mod backups;
pub(crate) mod commands;
pub(crate) mod domains;
pub(crate) mod files;
pub(crate) mod guest;
pub(crate) mod hosts;
pub(crate) mod observe;
mod status;
mod upsets;

use std::fs;
use std::path::Path;
use std::time::Duration;

use testkit::cluster::{A, B, Cluster, HOSTS};
use testkit::error::Result;
use testkit::scratch::system;
use testkit::wait::eventually;

pub(crate) use status::Status;
pub(crate) use upsets::Upsets;

/// For anything that must happen. It only ends a run that has failed, so it allows for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

const MOUNT_STATE_DIR: &str = "mount --mkdir -t tmpfs -o size=16m,mode=700 tmpfs";

pub(crate) fn peer(host: usize) -> usize {
    A + B - host
}

/// Why the test cannot run on this machine.
pub(crate) fn obstacle(has_guest: bool) -> Option<String> {
    testkit::process::obstacle(&["mkfs.xfs", "qemu-img"])
        .or_else(|| testkit::libvirt::obstacle().filter(|_| has_guest))
}

/// A healthy cluster without resources, with a libvirt on each host if it `has_guest`.
pub(crate) fn start(programs: &Path, has_guest: bool) -> Result<Cluster> {
    let mut cluster = Cluster::in_memory(programs, "default", true)?;
    fs::create_dir(cluster.dir.join("backups"))?;
    for host in HOSTS {
        // A filesystem of its own, so that it can be filled.
        system(MOUNT_STATE_DIR, &[&cluster.state_dir(host)])?;
    }
    if has_guest {
        cluster.install_libvirts()?;
        domains::provide_virsh(&cluster)?;
    }
    cluster.start_nodes()?;
    eventually(TIMEOUT, || Status::of(&cluster).check_health())?;
    Ok(cluster)
}

/// The elements of a JSON array; none of anything else.
fn items(value: &serde_json::Value) -> impl Iterator<Item = &serde_json::Value> {
    value.as_array().into_iter().flatten()
}
