//! Reads the free and the promised space of volume groups and thin pools.
//!
//! A thin pool *promises* its volumes more space than they have allocated. The promised space is what they would still
//! take from the pool if every block were overwritten.

use std::path::Path;

use twinblk_api::{PoolKind, PoolStatus};

use super::report::{Listing, Row, Usage, query};
use super::thin::pool_volume;
use super::{LvmError, Volume, run};
use crate::sysfs::{DEPTH_MAX, attribute, place_below, slaves, whole_device};
use crate::wait::Timeout;

/// LVM checks a pool's usage in steps of this many percent. If a pool is further beyond its autoextend threshold than
/// that, the extension evidently does not work.
const EXTENSION_LAG_PERCENT: u8 = 5;

/// The thin pools below a device, or below the filesystem of a file, by sysfs alone.
pub fn thin_pools_below(path: &Path) -> Vec<Volume> {
    let (mut pools, mut layer) = (Vec::new(), Vec::from_iter(place_below(path)));
    for _ in 0..DEPTH_MAX {
        pools.extend(layer.iter().filter_map(|place| {
            let uuid = attribute(place, "dm/uuid").filter(|uuid| uuid.ends_with("-tpool"))?;
            pool_volume(&uuid, &attribute(place, "dm/name")?)
        }));
        let devices = layer.iter().filter_map(|place| whole_device(place));
        layer = devices.flat_map(|place| slaves(&place)).collect();
    }
    pools
}

/// The space of a volume group. It promises nothing, since thick volumes have all their space.
pub(crate) fn of_group(group: &str) -> PoolStatus {
    let row = query("vgs", "vg_size,vg_free", &["--", group])
        .and_then(|mut rows| rows.pop().ok_or(LvmError::BadReport { program: "vgs" }));
    match row {
        Ok(row) => PoolStatus {
            size_bytes: Some(row.vg_size),
            free_bytes: Some(row.vg_free),
            promised_bytes: Some(0),
            ..PoolStatus::new(group, PoolKind::VolumeGroup)
        },
        Err(error) => PoolStatus::unknown(group, PoolKind::VolumeGroup, format!("vgs: {error}")),
    }
}

/// The space of a thin pool. Its promised space includes all writable volumes in it, not only twinblk's.
pub fn of_thin_pool(pool: &Volume) -> PoolStatus {
    let unknown = |why: String| PoolStatus::unknown(pool.to_string(), PoolKind::ThinPool, why);
    match Listing::of(&pool.group) {
        Ok(listing) => {
            in_listing(&listing, pool, || extension_threshold(pool)).unwrap_or_else(|| {
                unknown("lvs shows no usage; it has failed, or is not active".to_owned())
            })
        }
        Err(error) => unknown(format!("lvs: {error}")),
    }
}

/// The status of `pool` according to `lvs`. `threshold` gives the usage at which LVM extends the pool.
fn in_listing(
    listing: &Listing,
    pool: &Volume,
    threshold: impl Fn() -> Option<u8>,
) -> Option<PoolStatus> {
    let row = listing.find(&pool.name)?;
    let promise = |volume: &Row| {
        // Chunks that a snapshot shares need new space when they are overwritten.
        let is_shared = !volume.origin.is_empty()
            || listing.0.iter().any(|other| other.origin == volume.lv_name);
        volume
            .free_bytes()
            .filter(|_| !is_shared)
            .unwrap_or(volume.lv_size)
    };
    let volumes = (listing.0.iter())
        .filter(|volume| volume.thin_pool() == Some(&pool.name) && !volume.is_read_only());
    // If LVM extends the pool automatically, the free space of its group counts as room to grow.
    let is_extended = row.vg_free > 0
        && threshold().is_some_and(|percent| {
            row.usage() < Some(Usage::from_percent(percent + EXTENSION_LAG_PERCENT))
        });
    Some(PoolStatus {
        size_bytes: Some(row.lv_size),
        free_bytes: Some(row.free_bytes()?),
        promised_bytes: Some(volumes.map(promise).fold(0, u64::saturating_add)),
        growth_bytes: if is_extended { row.vg_free } else { 0 },
        metadata_used_ratio: row.metadata_percent.map(Usage::ratio),
        ..PoolStatus::new(pool.to_string(), PoolKind::ThinPool)
    })
}

/// The usage at which LVM extends the pool. `None` if the threshold is unknown or above 90 %, which is too late to rely
/// on (100, the default, turns it off), or if `dmeventd` does not monitor the pool.
fn extension_threshold(pool: &Volume) -> Option<u8> {
    let words = ["config", "activation/thin_pool_autoextend_threshold"];
    let setting = run("lvm", &words, Timeout::Query.get()).ok()?;
    let percent: u8 = setting.trim().split_once('=')?.1.parse().ok()?;
    let is_monitored = || {
        pool.row("seg_monitor")
            .is_ok_and(|row| row.seg_monitor == "monitored")
    };
    (percent <= 90 && is_monitored()).then_some(percent)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(used: &str, threshold: Option<u8>) -> Option<PoolStatus> {
        let thin = |name, attributes, origin| {
            json!({ "lv_name": name, "lv_attr": attributes, "pool_lv": "pool", "origin": origin,
                    "lv_size": "1000", "data_percent": "90.00" })
        };
        let rows = json!([
            { "lv_name": "pool", "lv_attr": "twi-aotz--", "lv_size": "4000", "vg_free": "700",
              "data_percent": used, "metadata_percent": "25.00" },
            { "lv_name": "thick", "lv_attr": "-wi-ao----", "lv_size": "5000" },
            thin("web", "Vwi-aotz--", ""),
            thin("db", "Vwi-aotz--", ""),
            thin("db.snap.old", "Vri-a-tz--", "db"),
        ]);
        let listing = Listing(serde_json::from_value(rows).unwrap());
        in_listing(&listing, &Volume::new("vg0", "pool"), || threshold)
    }

    #[test]
    fn a_volume_with_a_snapshot_may_take_its_whole_size_again() {
        let pool = read("75.00", None).unwrap();
        assert_eq!(
            (pool.free_bytes, pool.promised_bytes),
            (Some(1000), Some(1100))
        );
        assert_eq!(pool.metadata_used_ratio, Some(0.25));
        assert_eq!(read("", None), None);
    }

    #[test]
    fn automatic_extension_counts_only_while_it_keeps_up() {
        let growth = |used, threshold| read(used, threshold).unwrap().growth_bytes;
        assert_eq!(growth("82.00", Some(80)), 700);
        assert_eq!(growth("86.00", Some(80)), 0);
        assert_eq!(growth("50.00", None), 0);
    }
}
