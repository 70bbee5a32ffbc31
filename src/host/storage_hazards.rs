//! Finds settings of LVM and ZFS that lose data without any I/O error.
//!
//! After `zfs set sync=disabled`, for example, every flush succeeds at once, and nothing shows until the power fails.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::lvm::Volume;
use crate::lvm::report::Listing;
use crate::program::{Output, Program, ProgramError};
use crate::sysfs::disks_of;
use crate::wait::Timeout;
use crate::{disk_identity, disk_users, mounts};

/// A way in which storage loses data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hazard {
    /// This thin pool leaves other volumes' old data in the unwritten part of a new chunk.
    PoolNotZeroing(Volume),
    /// LVM merges this snapshot at the next activation, over everything that is written until then.
    MergePostponed(Volume),
    /// This ZFS dataset ignores flushes.
    SyncDisabled(String),
    /// The inspection failed, so any hazard may be present. The text says why, for the user.
    Unknown(String),
}

/// One inspection of any number of paths. It runs `lvs` once for each volume group, and `zfs` once. May block.
#[derive(Debug, Default)]
pub struct Inspection {
    groups: BTreeMap<String, Result<Listing, Hazard>>,
    mounts: Option<Vec<mounts::MountEntry>>,
    sync_properties: Option<Result<String, ProgramError>>,
}

impl Inspection {
    /// The hazards of a logical volume, by whichever path it is named; none for anything else.
    pub fn of_lvm(&mut self, path: &Path) -> Vec<Hazard> {
        let Some(volume) = Volume::behind(path) else {
            return Vec::new();
        };
        let list =
            || Listing::of(&volume.group).map_err(|error| Hazard::Unknown(error.to_string()));
        let is_merge_running = || disk_identity::of_all(File::open(path).iter()).reverting;
        match self.groups.entry(volume.group.clone()).or_insert_with(list) {
            Ok(listing) => in_listing(listing, &volume, is_merge_running),
            Err(unknown) => vec![unknown.clone()],
        }
    }

    /// The hazard of the ZFS volume or filesystem below a device, file or directory.
    pub fn of_zfs(&mut self, path: &Path) -> Option<Hazard> {
        let mut zvols = disks_of(path);
        // The kernel names ZFS volumes `zd0`, `zd16` and so on. `/dev/zvol/DATASET` links to them.
        zvols.retain(|disk| disk.starts_with("zd"));
        let (table, device) = (
            self.mounts
                .get_or_insert_with(|| mounts::read().unwrap_or_default()),
            path.metadata().ok()?.dev(),
        );
        let mount = table
            .iter()
            .find(|mount| mount.fs_type == "zfs" && mount.device == device);
        if zvols.is_empty() && mount.is_none() {
            return None;
        }
        let is_below = |dataset: &str| {
            let link = Path::new("/dev/zvol").join(dataset);
            mount.is_some_and(|mount| mount.source == Path::new(dataset))
                || zvols
                    .iter()
                    .any(|zvol| disk_users::is_same(&link, &Path::new("/dev").join(zvol)))
        };
        let query = || {
            let words = "get -H -o name,value -t filesystem,volume sync".split(' ');
            Program::new("zfs")
                .args(words)
                .run(Timeout::Change)
                .and_then(Output::success)
        };
        match self.sync_properties.get_or_insert_with(query) {
            Ok(table) => in_sync_properties(table, is_below),
            Err(error) => Some(Hazard::Unknown(format!("zfs failed: {error}"))),
        }
    }
}

/// The hazards of `volume` according to `lvs`. That shows a postponed merge like a running one, so `is_merge_running`
/// asks the device-mapper. A running merge is no hazard: the volume already reads like its snapshot, and keeps new
/// writes.
fn in_listing(
    listing: &Listing,
    volume: &Volume,
    is_merge_running: impl Fn() -> bool,
) -> Vec<Hazard> {
    let Some(row) = listing.find(&volume.name) else {
        return vec![Hazard::Unknown(format!("lvs does not list {volume}"))];
    };
    let hazards = listing.0.iter().filter_map(|other| {
        let name = || Volume::new(&volume.group, &other.lv_name);
        if row.thin_pool() == Some(&other.lv_name) && !other.zeroes_new_chunks() {
            return Some(Hazard::PoolNotZeroing(name()));
        }
        let is_postponed = other.origin == volume.name && other.lv_merging && !is_merge_running();
        is_postponed.then(|| Hazard::MergePostponed(name()))
    });
    hazards.collect()
}

/// The hazard of the datasets for which `is_below` holds. Each line of `table` has a dataset, a tab and its value of
/// `sync`, whether that is its own or inherited.
fn in_sync_properties(table: &str, is_below: impl Fn(&str) -> bool) -> Option<Hazard> {
    let rows = table.lines().filter_map(|line| line.split_once('\t'));
    let rows = Vec::from_iter(rows.filter(|(dataset, _)| is_below(dataset)));
    if rows.is_empty() {
        return Some(Hazard::Unknown("zfs does not list its dataset".to_owned()));
    }
    let (dataset, _) = rows.into_iter().find(|(_, sync)| *sync == "disabled")?;
    Some(Hazard::SyncDisabled(dataset.to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_pool_and_the_snapshots_of_the_volume_itself_count() {
        let rows = json!([
            { "lv_name": "safe", "lv_attr": "twi-aotz--" },
            { "lv_name": "fast", "lv_attr": "twi-aot---" },
            { "lv_name": "web", "lv_attr": "Vwi-aotz--", "pool_lv": "safe" },
            { "lv_name": "web.old", "origin": "web" },
            { "lv_name": "db", "lv_attr": "Vwi-aot---", "pool_lv": "fast" },
            { "lv_name": "mail", "lv_attr": "Owi-aos---" },
            { "lv_name": "[mail.old]", "origin": "mail", "lv_merging": "merging" },
        ]);
        let listing = Listing(serde_json::from_value(rows).unwrap());
        let volume = |name| Volume::new("vg0", name);
        let hazards = |name, is_running| in_listing(&listing, &volume(name), || is_running);
        assert_eq!(hazards("web", false), []);
        assert_eq!(
            hazards("db", false),
            [Hazard::PoolNotZeroing(volume("fast"))]
        );
        assert_eq!(
            hazards("mail", false),
            [Hazard::MergePostponed(volume("mail.old"))]
        );
        assert_eq!(hazards("mail", true), []);
        assert!(matches!(hazards("hidden", false)[..], [Hazard::Unknown(_)]));
    }

    #[test]
    fn only_the_dataset_itself_counts_and_a_missing_one_is_unknown() {
        let table = "tank\tdisabled\ntank/web\tstandard\ntank/my db\tdisabled\n";
        let hazard = |own: &str| in_sync_properties(table, |dataset| dataset == own);
        assert_eq!(hazard("tank/web"), None);
        assert_eq!(
            hazard("tank/my db"),
            Some(Hazard::SyncDisabled("tank/my db".to_owned()))
        );
        assert!(matches!(hazard("pond/web"), Some(Hazard::Unknown(_))));
    }
}
