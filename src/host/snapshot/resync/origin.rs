//! Reads from `lvs` the state of a replica's logical volume (the *origin*) and of its snapshot from before a resync.
//!
//! A resync leaves its target inconsistent until it ends. If the source is lost meanwhile, the target *goes back* to
//! the snapshot by an LVM merge. LVM forgets a snapshot once it is merged, so a tag on the origin records that the
//! merge was requested.

use super::SUFFIX;
use crate::lvm::report::{Listing, Row, Usage};
use crate::lvm::{LvmError, Volume};

/// Tag of snapshots that were made here.
pub(crate) const TAG: &str = "twinblk.before-resync";

/// Tag of a volume that goes back to its snapshot. It stays when that is done, while LVM forgets the snapshot.
pub(super) const MERGED_TAG: &str = "twinblk.goes-back";

/// A thin pool that is fuller than this may soon stop all its volumes.
const POOL_FULL_PERCENT: u8 = 90;

/// The state of a volume's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// There is none.
    Absent,
    /// The volume can go back to it.
    Valid,
    /// It had no room for everything that was overwritten.
    Overflowed,
    /// LVM merges it into the volume, now or when the volume is activated next.
    Merging,
    /// A snapshot of that name was not made here, or belongs to another volume.
    Foreign,
}

/// A volume as `lvs` reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) snapshot: State,
    /// Space that the snapshot uses.
    pub(super) snapshot_bytes: u64,
    /// It has the tag [`MERGED_TAG`].
    pub(super) is_merge_tagged: bool,
    /// LVM cannot finish the merge: a disk failed, or the snapshot is broken.
    pub(super) is_stuck: bool,
    pub(super) size: u64,
    /// Free bytes in its volume group.
    pub(super) free: u64,
    pub(super) extent: u64,
    /// The pool of a thin volume.
    pub(super) pool: Option<Pool>,
}

/// A thin pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pool {
    pub(super) size: u64,
    pub(super) free: u64,
    pub(super) is_full: bool,
}

impl Origin {
    pub(super) fn read(volume: &Volume) -> Result<Self, LvmError> {
        classify(&Listing::of(&volume.group)?, &volume.name)
            .ok_or_else(|| LvmError::NoVolume(volume.clone()))
    }

    /// Whether the snapshot can be merged, or already was by an interrupted command. `began`: the replica's metadata
    /// say that such a command has begun, and that nothing was copied to the replica since.
    pub(super) fn can_merge(&self, began: bool) -> bool {
        match self.snapshot {
            State::Valid => true,
            State::Merging | State::Absent => began && self.is_merge_tagged,
            State::Overflowed | State::Foreign => false,
        }
    }

    /// Whether the tag [`MERGED_TAG`] must be removed, since LVM refused the merge. If the snapshot were later removed by
    /// hand, a half-copied volume would pass for one that went back. A merge that LVM began needs the tag.
    pub(super) fn was_refused(&self) -> bool {
        self.is_merge_tagged && matches!(self.snapshot, State::Valid | State::Overflowed)
    }
}

fn classify(listing: &Listing, name: &str) -> Option<Origin> {
    let volume = listing.find(name)?;
    let pool = match volume.thin_pool() {
        None => None,
        Some(pool) => Some(pool_of(listing.find(pool)?)),
    };
    let row = listing.find(&format!("{name}{SUFFIX}"));
    let snapshot = match row {
        None => State::Absent,
        Some(row) if !row.has_tag(TAG) || row.origin != name => State::Foreign,
        Some(row) if row.lv_merging => State::Merging,
        Some(row) if row.lv_snapshot_invalid => State::Overflowed,
        Some(_) => State::Valid,
    };
    // During a merge, either of the two may report the failure.
    let has_failed = |row: &Row| row.lv_merge_failed || row.lv_snapshot_invalid;
    Some(Origin {
        snapshot,
        snapshot_bytes: row.map_or(0, |row| row.lv_size - row.free_bytes().unwrap_or(0)),
        is_merge_tagged: volume.has_tag(MERGED_TAG),
        is_stuck: snapshot == State::Merging && (has_failed(volume) || row.is_some_and(has_failed)),
        size: volume.lv_size,
        free: volume.vg_free,
        extent: volume.vg_extent_size,
        pool,
    })
}

fn pool_of(row: &Row) -> Pool {
    Pool {
        size: row.lv_size,
        // An inactive pool takes no writes.
        free: row.free_bytes().unwrap_or(0),
        is_full: row.usage() > Some(Usage::from_percent(POOL_FULL_PERCENT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume as `lvs` reports it, with these columns changed.
    fn volume(name: &str, changes: &[(&str, &str)]) -> Row {
        let mut volume = serde_json::json!({
            "lv_name": name, "lv_tags": "", "lv_size": "8192", "lv_merging": "",
            "lv_merge_failed": "unknown", "lv_snapshot_invalid": "unknown",
            "origin": "", "pool_lv": "", "data_percent": "", "metadata_percent": "",
            "vg_free": "4096", "vg_extent_size": "4096",
        });
        for (column, value) in changes {
            volume[column] = (*value).into();
        }
        serde_json::from_value(volume).unwrap()
    }

    fn judge(volumes: &[Row]) -> Option<Origin> {
        classify(&Listing(volumes.to_vec()), "web")
    }

    const NAME: &str = "web.before-resync";

    #[test]
    fn only_a_whole_snapshot_of_this_very_volume_is_a_way_back() {
        let ours = [("lv_tags", TAG), ("origin", "web")];
        let kept = |name: &str, changes: &[(&str, &str)]| {
            let snapshot = volume(name, &[&ours, changes].concat());
            judge(&[volume("web", &[]), snapshot]).unwrap().snapshot
        };
        assert_eq!(
            judge(&[volume("web", &[])]).unwrap().snapshot,
            State::Absent
        );
        assert_eq!(kept(NAME, &[]), State::Valid);
        assert_eq!(kept(NAME, &[("lv_snapshot_invalid", "")]), State::Valid);
        let full = [("lv_snapshot_invalid", "snapshot invalid")];
        assert_eq!(kept(NAME, &full), State::Overflowed);
        let merging = [("lv_merging", "merging"), ("origin", "[web]")];
        assert_eq!(kept(&format!("[{NAME}]"), &merging), State::Merging);
        assert_eq!(kept(NAME, &[("lv_tags", "mine")]), State::Foreign);
        // The volume was renamed, and another one made in its place: the old one would go back.
        assert_eq!(kept(NAME, &[("origin", "web.old")]), State::Foreign);
        assert_eq!(judge(&[]), None);
    }

    #[test]
    fn an_order_that_broke_off_is_taken_up_where_nothing_was_copied_since() {
        let after = |tag| judge(&[volume("web", &[("lv_tags", tag)])]).unwrap();
        for (tag, began, may) in [
            ("x,twinblk.goes-back", true, true),
            (MERGED_TAG, false, false),
            ("x", true, false),
        ] {
            assert_eq!(after(tag).can_merge(began), may, "{tag} {began}");
        }
    }

    #[test]
    fn a_merge_that_failed_is_told_from_one_that_goes_on() {
        let stuck = |origin: &[(&str, &str)], snapshot: &[(&str, &str)]| {
            let ours = [("lv_tags", TAG), ("origin", "web")];
            let snapshot = volume(NAME, &[&ours, snapshot].concat());
            judge(&[volume("web", origin), snapshot]).unwrap().is_stuck
        };
        let merging = ("lv_merging", "merging");
        let failed = ("lv_merge_failed", "merge failed");
        let invalid = ("lv_snapshot_invalid", "snapshot invalid");
        assert!(!stuck(&[], &[merging]));
        assert!(!stuck(&[("lv_merge_failed", "")], &[merging]));
        assert!(stuck(&[failed], &[merging]));
        assert!(stuck(&[], &[merging, failed]));
        assert!(stuck(&[], &[merging, invalid]));
        assert!(
            !stuck(&[], &[invalid]),
            "it overflowed, and nobody merges it"
        );
    }

    #[test]
    fn a_merge_that_was_refused_leaves_no_word_that_it_was_done() {
        let refused = |tag, merging| {
            let ours = [("lv_tags", TAG), ("origin", "web"), ("lv_merging", merging)];
            let volumes = [volume("web", &[("lv_tags", tag)]), volume(NAME, &ours)];
            judge(&volumes).unwrap().was_refused()
        };
        assert!(refused(MERGED_TAG, ""));
        assert!(
            !refused(MERGED_TAG, "merging"),
            "the order has to be taken up"
        );
        assert!(!refused("", ""));
        let over = judge(&[volume("web", &[("lv_tags", MERGED_TAG)])]).unwrap();
        assert!(!over.was_refused(), "it went back");
    }

    #[test]
    fn a_thin_pool_tells_how_full_it_is_and_spoils_no_snapshot() {
        let with = |data, notes| {
            let used = [("data_percent", data), ("metadata_percent", notes)];
            let pool = volume("pool", &[&used[..], &[("lv_size", "1000000")]].concat());
            let thin = volume("web", &[("pool_lv", "pool"), ("lv_attr", "Vwi-aotz--")]);
            let snapshot = [("pool_lv", "pool"), ("origin", "web"), ("lv_tags", TAG)];
            let seen = judge(&[pool, thin, volume(NAME, &snapshot)]).unwrap();
            assert_eq!(seen.snapshot, State::Valid);
            seen.pool.map(|it| (it.free, it.is_full)).unwrap()
        };
        assert_eq!(with("70.25", "10.00"), (297_500, false));
        assert_eq!(with("90.01", "10.00"), (99_900, true));
        assert_eq!(with("20.00", "95.00"), (800_000, true));
        // The pool is not active, so nothing writes.
        assert_eq!(with("", ""), (0, false));
    }
}
