//! Measures the raw disk under one replica for `twinadm qualify`, and looks for signs that it ignores flushes.
//!
//! In a volume group, the only space that the test may write to is that of its own scratch volume. So the loads go
//! directly to that replica's disk, bypassing the daemon, and rewrite the bytes that are there: both replicas stay
//! equal, whenever this process dies.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use twinblk_api::{Code, ErrorReport};
use twinblk_host::disk_cache::{
    all_rotate, disks_of, is_in_memory, option_without_flushes, place_below, unflushed_below,
};
use twinblk_host::mounts;

use super::loads::{Loads, Speed};
use super::{has_time, unmeasured};
use crate::client::bench::load::Target;
use crate::client::orders::missing;
use crate::context::{Context, Failure};
use crate::tasks::qualify::outcome::{Check, Unit};
use crate::tasks::qualify::probe::Probe;
use crate::tasks::qualify::run::Run;
use crate::tasks::qualify::scratch::{self, NAME};
use crate::tasks::qualify::text::quantity;

const ID: &str = "disk";
const FLUSHES_ID: &str = "flushes";

/// The shortest credible commit time of a rotating disk, in seconds. A random write waits half a revolution on average,
/// which is 2 ms at 15,000 rpm.
const ROTATING_COMMIT_MIN: f64 = 0.001;

/// What a host has found about the disk of its replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in super::super) struct Disk {
    /// `None` if the filesystem has no direct I/O.
    speed: Option<Speed>,
    /// The kernel's names of the physical disks.
    disks: Vec<String>,
    all_rotate: bool,
    /// The disks with a write cache that the kernel does not flush.
    unflushed: Vec<String>,
    /// The filesystem's type and options; empty for a device.
    filesystem: String,
    options: Vec<String>,
}

/// A sign that flushed writes would not survive a power cut.
#[derive(Debug, PartialEq)]
enum FlushRisk<'a> {
    InMemory,
    CacheNotFlushed,
    MountOption(&'a str),
    FasterThanPlatters { commit: f64 },
}

/// Measures the disk of `host`, and records the checks of its speed and its flushes. `other` is its peer, for the
/// advice.
pub(super) fn check(
    run: &Run,
    host: &str,
    other: &str,
    loads: Loads,
) -> Result<Option<Speed>, Failure> {
    if !has_time(run, ID)? {
        return Ok(None);
    }
    run.step(&format!("measuring the disk of {host}"));
    let disk: Disk = match run.probe(host, Probe::Speed(super::Probe::Disk(loads))) {
        Ok(disk) => disk,
        Err(failure) => {
            run.check_in()?;
            run.record(unmeasured(ID, host, &failure).about(host));
            return Ok(None);
        }
    };
    let measured = match disk.speed {
        Some(speed) => speed.check(ID),
        None => Check::skipped(ID, "its filesystem has no direct I/O"),
    };
    run.record(measured.about(host));
    run.record(disk.flushes(host, other));
    Ok(disk.speed)
}

/// Runs the loads on this host's disk of the scratch (test) volume, and inspects the storage below it. Nothing else may
/// write to the volume meanwhile.
pub(in super::super) fn measure_here(context: &Context, loads: Loads) -> Result<Disk, ErrorReport> {
    let status = scratch::status(context)?;
    let volume = status
        .volumes
        .first()
        .ok_or_else(|| missing("the scratch volume"))?;
    let unusable = |why: String| {
        let what = format!("the disk of {NAME} cannot be measured");
        Code::DeviceUnusable.error(what, why)
    };
    let fits = volume.size_bytes.is_some_and(|len| loads.fit(len));
    let Some(path) = volume.disk_path.as_deref().filter(|_| fits).map(Path::new) else {
        return Err(unusable("it is not attached, or too small".to_owned()));
    };
    let len = usize::try_from(loads.region_len).map_err(|error| unusable(error.to_string()))?;
    let speed = match Target::rewriting(path, len) {
        // The filesystem does not support `O_DIRECT`.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => None,
        target => {
            let speed = target.and_then(|target| loads.measure(|job, time| target.run(job, time)));
            Some(speed.map_err(|error| unusable(error.to_string()))?)
        }
    };
    let disks = disks_of(path);
    let caches = place_below(path).map(|place| unflushed_below(&place));
    let mount = path.is_file().then(|| mounts::holding(path)).flatten();
    let (filesystem, options) = mount
        .map(|mount| (mount.fs_type, mount.super_options))
        .unwrap_or_default();
    Ok(Disk {
        speed,
        all_rotate: all_rotate(&disks),
        disks,
        unflushed: caches.into_iter().flatten().map(|it| it.disk).collect(),
        filesystem,
        options,
    })
}

impl Disk {
    fn flush_risk(&self) -> Option<FlushRisk<'_>> {
        if is_in_memory(&self.filesystem, &self.disks) {
            return Some(FlushRisk::InMemory);
        }
        if !self.unflushed.is_empty() {
            return Some(FlushRisk::CacheNotFlushed);
        }
        if let Some(option) = option_without_flushes(&self.options) {
            return Some(FlushRisk::MountOption(option));
        }
        let commit = self.speed?.commit;
        (self.all_rotate && commit < ROTATING_COMMIT_MIN)
            .then_some(FlushRisk::FasterThanPlatters { commit })
    }

    /// A warning if there is a sign that flushes are ignored, and otherwise a skipped check. It never passes, since a
    /// disk that ignores flushes looks like one with a protected cache.
    fn flushes(&self, host: &str, other: &str) -> Check {
        let proof =
            format!("on {other}: twinadm node drain {host}; twinadm qualify --power-cut {host}");
        let warning = |message: String, repair: &str| {
            Check::warning(FLUSHES_ID, message).next(format!("{repair}. The only proof: {proof}"))
        };
        let check = match self.flush_risk() {
            None => Check::optional(
                FLUSHES_ID,
                "only a power cut shows whether flushed writes survive",
            )
            .next(&proof),
            Some(FlushRisk::InMemory) => warning(
                "the pool is in memory, so a power cut loses everything".to_owned(),
                "put the pool on a disk",
            ),
            Some(FlushRisk::CacheNotFlushed) => warning(
                format!(
                    "the write cache of {} is never flushed, since it or a volume on it is set to `write through`",
                    self.unflushed.join(" and ")
                ),
                "set it back, as twinadm help W0212 shows",
            ),
            Some(FlushRisk::MountOption(option)) => warning(
                format!("the pool is mounted with {option}, so flushes do not reach the disk"),
                &format!("mount it without {option}"),
            ),
            Some(FlushRisk::FasterThanPlatters { commit }) => warning(
                format!(
                    "a commit takes {}, too fast for a disk that rotates ({}): a cache answers instead",
                    quantity(commit, Unit::Seconds),
                    self.disks.join(", ")
                ),
                "unless that cache has a battery, switch it off: hdparm -W0, or in the controller",
            ),
        };
        check.about(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::qualify::outcome::Verdict;

    #[test]
    fn signs_of_ignored_flushes_warn_and_their_absence_proves_nothing() {
        let disk = |all_rotate, commit| Disk {
            speed: Some(Speed {
                commit,
                commit_p99: commit,
                throughput: 1e8,
            }),
            disks: vec!["sda".to_owned()],
            all_rotate,
            ..Disk::default()
        };
        let ssd = || disk(false, 0.000_05);
        let table = [
            (ssd(), None),
            (disk(true, 0.008), None),
            (
                disk(true, 0.0002),
                Some(FlushRisk::FasterThanPlatters { commit: 0.0002 }),
            ),
            (
                Disk {
                    unflushed: vec!["sda".to_owned()],
                    ..ssd()
                },
                Some(FlushRisk::CacheNotFlushed),
            ),
            (
                Disk {
                    options: vec!["rw".to_owned(), "nobarrier".to_owned()],
                    ..ssd()
                },
                Some(FlushRisk::MountOption("nobarrier")),
            ),
            (
                Disk {
                    filesystem: "tmpfs".to_owned(),
                    speed: None,
                    ..ssd()
                },
                Some(FlushRisk::InMemory),
            ),
        ];
        for (disk, flush_risk) in table {
            assert_eq!(disk.flush_risk(), flush_risk);
            let check = disk.flushes("kvm-b", "kvm-a");
            assert_eq!(
                check.verdict,
                flush_risk.map_or(Verdict::Skipped, |_| Verdict::Warning)
            );
            assert!(check.next.unwrap().ends_with(
                "on kvm-a: twinadm node drain kvm-b; twinadm qualify --power-cut kvm-b"
            ));
        }
    }
}
