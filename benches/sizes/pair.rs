//! A cluster on loopback, with one volume on sparse files.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use testkit::cluster::{A, ARBITRATOR, B, Cluster, RESOURCE, Setup};
use testkit::interrupt::Interrupt;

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
    pair.start(ARBITRATOR)?;
    for node in [A, B] {
        pair.run(node, &["create-md", RESOURCE])?;
        pair.start(node)?;
    }
    for node in [A, B] {
        wait(&pair, node, "the start", |_| true)?;
        pair.run(node, &["up", RESOURCE])?;
    }
    wait(&pair, A, "the peer", |it| {
        peer(it)["disk"] == "Inconsistent"
    })?;
    pair.run(A, &["primary", RESOURCE])?;
    wait(&pair, A, "the resync", |it| peer(it)["disk"] == "UpToDate")?;
    Ok(pair)
}

/// Waits until the resource's status on `node` is as wanted, and returns that status.
pub(crate) fn wait(
    pair: &Cluster,
    node: usize,
    what: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let mut last = None;
    let found = Interrupt::never().wait_for(what, TIMEOUT, || {
        let status = pair.ask_json(node, &json!({ "verb": "status" }));
        last = status.map(|it| it["resources"][0].clone());
        Ok(last.take_if(|it| is_wanted(it)))
    });
    found.with_context(|| format!("{last:?}\n{}", pair.logs()))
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

/// The peer's replica in the status of a resource.
pub(crate) fn peer(status: &Value) -> &Value {
    &status["peers"][0]["volumes"][0]
}
