//! The check of `twinadm doctor` for whether fsync is really durable in each node's state directory.
//!
//! Each node is a *voter* in failover decisions, and records its votes there. A voter that forgets a vote in a power
//! cut could vote twice, and so elect two Primaries. The check looks for a filesystem in RAM, mount options that
//! disable flushes, an overlay filesystem, and an fsync that is too fast for a rotating disk.

use twinblk_api::{Code, ErrorReport, HostReport, StoreReport};
use twinblk_host::disk_cache::{is_in_memory, option_without_flushes};

use super::judge::{Check, note};

const MAY_VOTE_TWICE: &str =
    "after a power cut it may have forgotten a vote and give another one, so that two nodes serve";

/// Whether anything suggests that fsync in a state directory is not durable. `None` if no node reports on its
/// filesystem.
pub(super) fn syncs(hosts: &[&HostReport]) -> Option<Check> {
    let known = hosts
        .iter()
        .filter_map(|host| Some((host, host.store.as_ref()?)));
    let known = Vec::from_iter(known);
    let findings = known.iter().filter_map(|(host, store)| {
        finding(
            &format!("{} of {}", host.state_dir, host.daemon.node),
            store,
        )
    });
    let summary = "no sign that a voter forgets what it has synced";
    (!known.is_empty()).then(|| Check::new("syncs", summary, findings))
}

/// The first sign that fsync is not durable in a state directory; `place` names that directory and its node. A sign
/// that may be harmless becomes a *note*, which does not change the exit code.
fn finding(place: &str, store: &StoreReport) -> Option<ErrorReport> {
    let report = |what: String, why: &str| Code::VotesNotDurable.error(what, why);
    let filesystem = store.filesystem.as_str();
    if is_in_memory(filesystem, &store.disks) {
        let why = "at each reboot that node loses its vote; if a copy is put back then, it may vote twice";
        return Some(report(format!("{place} is in memory"), why));
    }
    if let Some(option) = option_without_flushes(&store.options) {
        let what = format!("{place} is mounted with {option}");
        return Some(report(what, MAY_VOTE_TWICE).next(format!("mount it without {option}")));
    }
    if filesystem == "overlay" {
        let why = "a container that is made anew, or a read-only system that boots, discards what was written there: \
                   that node then loses its vote, or has an older one";
        let step = "unless the overlay is kept on a disk, give the directory a volume or a partition of its own";
        return Some(note(report(format!("{place} is on an overlay"), why)).next(step));
    }
    // The node sets this time only if all disks below the directory rotate, and its fsync was faster than any platter.
    let millis = store.hasty_sync_seconds? * 1000.0;
    let disks = store.disks.join(", ");
    let what = format!(
        "a sync in {place} takes {millis:.2} ms, too fast for a disk that rotates ({disks})"
    );
    let why = format!("a cache answers instead. Unless it has a battery, {MAY_VOTE_TWICE}");
    let step = "nothing, if the cache has a battery or the disk is an SSD; otherwise switch the cache off: hdparm -W0, \
                or in the controller";
    Some(note(report(what, &why)).next(step))
}
