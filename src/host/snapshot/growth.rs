//! Extends thick snapshots before they overflow.
//!
//! A thick snapshot becomes invalid when its space is used up, even beside a volume group with gigabytes free. LVM's
//! own extension is off by default, and depends on `dmeventd`, which looks only every ten seconds.
//!
//! A `Listing` is the output of `lvs` for one volume group, and a `Row` is one logical volume in it. *Headroom* is a
//! snapshot's unused space. *Announced* bytes are writes that the caller knows to be coming.

use twinblk_api::{GrowthRequest, SnapshotRoom};

use super::{named, resync};
use crate::lvm::report::{Listing, Row, Usage};
use crate::lvm::{LvmError, Volume};

/// Unused space that lasts for the first burst of a writer, until the snapshot is extended.
const HEADROOM_BYTES: u64 = 1 << 30;

/// For how long the unused space has to last at the present rate of writes.
const HEADROOM_SECONDS: u64 = 10;

/// From this usage on, a thin pool may soon need the group's free space.
const POOL_FILLING_PERCENT: u8 = 70;

/// Bytes with which the kernel records one saved chunk.
const EXCEPTION_LEN: u64 = 16;

/// Extends a thick snapshot if it is short of space, and returns how much may then be written before it overflows.
pub fn grow(request: &GrowthRequest) -> SnapshotRoom {
    let Some(snapshot) = Volume::of(&request.path) else {
        return SnapshotRoom::Unlimited;
    };
    let room = Listing::of(&snapshot.group)
        .and_then(|listing| grow_in(&listing, &snapshot, request, |size| snapshot.extend(size)));
    room.unwrap_or_else(|error| SnapshotRoom::Unknown(error.to_string()))
}

/// Decides from `listing` whether `snapshot` needs more space, and calls `extend` with the new size if so.
fn grow_in(
    listing: &Listing,
    snapshot: &Volume,
    request: &GrowthRequest,
    extend: impl FnOnce(u64) -> Result<(), LvmError>,
) -> Result<SnapshotRoom, LvmError> {
    // A request without an id is about the automatic snapshot from before a resync.
    let (tag, chunk_kib) = match &request.id {
        Some(id) => (named::tag(id), named::CHUNK_KIB),
        None => (resync::TAG.to_owned(), resync::CHUNK_KIB),
    };
    let row = named::find_tagged_snapshot(listing, snapshot, &tag);
    // Only a valid thick snapshot that is smaller than its origin can overflow. Any other puts no limit on writes.
    let row = row.filter(|row| row.thin_pool().is_none() && !row.lv_snapshot_invalid);
    let Some(row) = row.filter(|row| !is_full_size(listing, row, chunk_kib)) else {
        return Ok(SnapshotRoom::Unlimited);
    };
    let Some((free, size_max)) = row.free_bytes().zip(full_size(listing, row, chunk_kib)) else {
        return Ok(SnapshotRoom::Unknown(format!("{snapshot} is not active")));
    };
    let space = Space {
        size: row.lv_size,
        free,
        group_free: spare_bytes(listing, row),
    };
    let size = row.whole_extents(space.wanted_size(request, size_max));
    if size > space.size {
        extend(size)?;
    }
    Ok(match size >= size_max {
        true => SnapshotRoom::Unlimited,
        false => SnapshotRoom::Limited {
            free_bytes: free + (size - space.size),
        },
    })
}

/// The free space of the group, less a fifth of each thin pool that is filling up. LVM may be set to extend such a pool
/// by that much, and a full pool stops its guests, which is worse than the loss of a snapshot.
fn spare_bytes(listing: &Listing, snapshot: &Row) -> u64 {
    let is_filling = |row: &&Row| {
        row.is_thin_pool() && row.usage() >= Some(Usage::from_percent(POOL_FILLING_PERCENT))
    };
    let pools = listing.0.iter().filter(is_filling);
    let extensions = pools.map(|pool| snapshot.whole_extents(pool.lv_size / 5));
    extensions.fold(snapshot.vg_free, u64::saturating_sub)
}

/// Whether a thick snapshot has room for its whole origin.
pub(super) fn is_full_size(listing: &Listing, snapshot: &Row, chunk_kib: u32) -> bool {
    full_size(listing, snapshot, chunk_kib).is_some_and(|size| snapshot.lv_size >= size)
}

/// The size at which a snapshot cannot overflow: every chunk of the origin, the kernel's exception table, and a header.
fn full_size(listing: &Listing, snapshot: &Row, chunk_kib: u32) -> Option<u64> {
    let chunk_len = u64::from(chunk_kib) << 10;
    let chunks = listing.find(&snapshot.origin)?.lv_size.div_ceil(chunk_len);
    let records = chunks / (chunk_len / EXCEPTION_LEN) + 1;
    Some(snapshot.whole_extents((chunks + records + 1) * chunk_len))
}

/// The size of a new snapshot that needs `min_bytes`, in a group that has `spare` more.
pub(super) fn initial_size(min_bytes: u64, spare: u64) -> u64 {
    min_bytes.max((min_bytes + spare / 4).min(2 * HEADROOM_BYTES))
}

/// A thick snapshot's size and unused bytes, and the bytes that its volume group can spare.
#[derive(Clone, Copy, Debug)]
struct Space {
    size: u64,
    free: u64,
    group_free: u64,
}

impl Space {
    /// The size to extend the snapshot to. Mere headroom takes only a share of the group's free space, which other
    /// snapshots may need. Space that is used, or that the caller has announced, may take all of it.
    fn wanted_size(self, request: &GrowthRequest, size_max: u64) -> u64 {
        let (used, available) = (self.size - self.free, self.free + self.group_free);
        let at_this_rate = request.bytes_per_second.saturating_mul(HEADROOM_SECONDS);
        let headroom = (self.size / 4)
            .max(HEADROOM_BYTES.min(available / 4))
            .max(at_this_rate.min(available / 2));
        let mut wanted = match self.free < headroom {
            true => used + headroom + headroom / 2,
            false => self.size,
        };
        // Space for announced writes is reserved only if all of them fit. Otherwise the caller refuses them, and the
        // space would be wasted.
        let announced = used.saturating_add(request.announced_bytes).min(size_max);
        if announced <= used + available {
            wanted = wanted.max(announced);
        }
        wanted.min(size_max).min(used + available)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    /// A thick snapshot in a group with extents of 4 MiB.
    #[derive(Clone, Copy)]
    struct Group {
        origin: u64,
        size: u64,
        used: u64,
        free: u64,
    }

    impl Group {
        fn listing(self, tag: &str, changes: &[(&str, &str)]) -> Listing {
            let hundredths = (self.used * 10_000).div_ceil(self.size);
            let mut snapshot = json!({
                "lv_name": "web.snap.s", "lv_tags": tag, "origin": "web", "lv_size": self.size.to_string(),
                "data_percent": format!("{}.{:02}", hundredths / 100, hundredths % 100),
                "vg_free": self.free.to_string(), "vg_extent_size": (4 * MIB).to_string(),
            });
            for (column, value) in changes {
                snapshot[column] = (*value).into();
            }
            let origin = json!({"lv_name": "web", "lv_size": self.origin.to_string()});
            Listing(
                [origin, snapshot]
                    .map(|row| from_value(row).unwrap())
                    .into(),
            )
        }

        fn grow(&mut self, bytes_per_second: u64, announced_bytes: u64) -> SnapshotRoom {
            let request = GrowthRequest {
                id: Some("1".to_owned()),
                bytes_per_second,
                announced_bytes,
                ..GrowthRequest::default()
            };
            let listing = self.listing(&named::tag("1"), &[]);
            let room = grow_in(
                &listing,
                &Volume::new("vg", "web.snap.s"),
                &request,
                |size| {
                    assert!(size.is_multiple_of(4 * MIB) && size - self.size <= self.free);
                    (self.free, self.size) = (self.free - (size - self.size), size);
                    Ok(())
                },
            );
            room.unwrap()
        }
    }

    fn small(origin: u64, free: u64) -> Group {
        Group {
            origin,
            size: 64 * MIB,
            used: 0,
            free,
        }
    }

    #[test]
    fn a_snapshot_stays_ahead_of_a_writer_until_its_group_is_full() {
        for rate in [MIB, 100 * MIB, GIB] {
            let mut group = small(1024 * GIB, 20 * GIB);
            while group.used <= group.size {
                group.grow(rate, 0);
                // LVM needs three seconds for each extension.
                group.used += 3 * rate;
            }
            assert_eq!(group.free, 0, "{rate}");
        }
    }

    #[test]
    fn a_snapshot_grows_no_further_than_its_origin_can_fill() {
        let mut group = small(200 * MIB, 1700 * MIB);
        assert_eq!(group.grow(0, 0), SnapshotRoom::Unlimited);
        assert_eq!(group.size, 204 * MIB);
    }

    #[test]
    fn an_idle_snapshot_leaves_most_of_the_group_to_others() {
        let mut group = small(40 * GIB, GIB);
        (0..10).for_each(|_| drop(group.grow(0, 0)));
        assert!(group.size > 256 * MIB && group.free > GIB / 2);
        assert_eq!(initial_size(64 * MIB, 0), 64 * MIB);
        assert_eq!(initial_size(64 * MIB, 100 * GIB), 2 * GIB);
        assert_eq!(initial_size(8 * GIB, 100 * GIB), 8 * GIB);
    }

    #[test]
    fn a_thin_pool_that_is_filling_up_keeps_room_for_its_own_extension() {
        let spare = |used: &str| {
            let mut listing = small(GIB, 3 * GIB).listing("", &[]);
            let pool = json!({"lv_attr": "twi-aotz--", "lv_size": (10 * GIB).to_string(), "data_percent": used});
            listing.0.push(from_value(pool).unwrap());
            spare_bytes(&listing, &listing.0[1])
        };
        assert_eq!([spare("20.00"), spare("75.00")], [3 * GIB, GIB]);
    }

    #[test]
    fn announced_writes_get_all_their_space_or_none() {
        let mut group = small(40 * GIB, 10 * GIB);
        group.grow(0, 11 * GIB);
        assert!(group.size < 2 * GIB);
        let room = group.grow(0, 9 * GIB);
        assert!(matches!(room, SnapshotRoom::Limited { free_bytes } if free_bytes >= 9 * GIB));
    }

    #[test]
    fn only_a_valid_thick_snapshot_of_ours_is_extended() {
        let grows = |tag: &str, changes: &[(&str, &str)]| {
            let (listing, mut grows) = (small(GIB, GIB).listing(tag, changes), false);
            let extend = |_| {
                grows = true;
                Ok(())
            };
            let snapshot = Volume::new("vg", "web.snap.s");
            grow_in(&listing, &snapshot, &GrowthRequest::default(), extend).unwrap();
            grows
        };
        assert!(grows(resync::TAG, &[]));
        assert!(!grows("mine", &[]));
        for change in [
            ("lv_snapshot_invalid", "snapshot invalid"),
            ("lv_merging", "merging"),
            ("lv_attr", "Vwi-aotz--"),
            ("data_percent", ""),
        ] {
            assert!(!grows(resync::TAG, &[change]), "{change:?}");
        }
    }
}
