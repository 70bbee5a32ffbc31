//! A cluster on loopback, with one volume on sparse files.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use testkit::cluster::{A, Cluster, RESOURCE, Setup, peer_replica};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(600);

/// A pair in sync, in a new directory below `dir`. `kvm-a` serves the volume.
pub fn serving(dir: &Path, programs: &Path, setup: Setup) -> Result<Cluster> {
    let dir = std::path::absolute(dir)?.join(format!("pair-{}", std::process::id()));
    fs::create_dir(&dir).with_context(|| dir.display().to_string())?;
    let pair = Cluster::prepare(&Setup {
        programs: programs.to_owned(),
        dir: Some(dir),
        shields_daemons: false,
        ..setup
    });
    let mut pair = pair.context("preparing the pair; XFS and tmpfs have files this large")?;
    pair.start_resources(&[RESOURCE])?;
    // The handshake of a large volume may take longer than `primary` waits.
    pair.wait_resource(HANDSHAKE_TIMEOUT, A, "the peer is met", |status| {
        peer_replica(status)["disk"] == "Inconsistent"
    })?;
    pair.run(A, &["primary", RESOURCE])?;
    pair.wait_mirrored(A)?;
    Ok(pair)
}

/// A figure of `/proc/PID/status`, such as `VmHWM:`.
pub fn memory_kib(pid: u32, key: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let mut words = status.split_whitespace().skip_while(|word| *word != key);
    Ok(words.nth(1).context("a daemon has ended")?.parse()?)
}
