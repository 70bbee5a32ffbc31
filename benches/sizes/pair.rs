//! A cluster on loopback, with one volume on sparse files.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use testkit::cluster::{A, B, Cluster, RESOURCE, Setup, peer_replica};

use crate::options::{Metadata, Options};

/// A step that takes longer has failed.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// A pair in sync, of which `kvm-a` serves a volume of `len` bytes on disks of `disk_len`.
pub(crate) fn serving(
    options: &Options,
    metadata: Metadata,
    len: u64,
    disk_len: u64,
) -> Result<Cluster> {
    let dir = options.dir.join(format!("sizes-{}", std::process::id()));
    fs::create_dir(&dir).with_context(|| dir.display().to_string())?;
    let pair = Cluster::prepare(&Setup {
        programs: options.programs.clone(),
        dir: Some(dir),
        shields_daemons: false,
        prefers_a: false,
        volume: Some(format!("size = \"{len}B\"\n{}\n", metadata.line)),
        disk_len,
        ..Setup::default()
    });
    let mut pair = pair.context("preparing the pair; XFS and tmpfs have files this large")?;
    pair.start_resources(&[RESOURCE])?;
    // The handshake of a large volume may take longer than `primary` waits.
    pair.wait_resource(TIMEOUT, A, "the peer is met", |status| {
        peer_replica(status)["disk"] == "Inconsistent"
    })?;
    pair.run(A, &["primary", RESOURCE])?;
    pair.wait_mirrored(A)?;
    Ok(pair)
}

/// Waits until the resource's status on `node` is as wanted, and returns that status.
pub(crate) fn wait(
    pair: &Cluster,
    node: usize,
    what: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let found = pair.wait_resource(TIMEOUT, node, what, is_wanted);
    found.with_context(|| pair.logs())
}

/// Peak resident memory of the larger daemon.
pub(crate) fn peak_memory_kib(pair: &Cluster) -> Result<u64> {
    let mut peak = 0;
    for pid in [A, B].into_iter().filter_map(|node| pair.process_id(node)) {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find_map(|it| it.strip_prefix("VmHWM:"));
        let kib = line.and_then(|it| it.split_whitespace().next());
        peak = peak.max(kib.context("a daemon has ended")?.parse()?);
    }
    Ok(peak)
}
