//! What `lvs` reports about a volume and the snapshot that is its way back. Pure.

use serde_json::Value;

/// Tag of snapshots that were made here.
pub(super) const TAG: &str = "twinblk.before-resync";

/// Tag of a volume that goes back to its snapshot. It stays when that is done, while LVM forgets the snapshot.
pub(super) const BACK: &str = "twinblk.goes-back";

/// A snapshot has the name of its volume with this suffix.
pub(super) const SUFFIX: &str = ".before-resync";

/// The columns that [`seen`] reads, for all volumes of the group (`-a`).
pub(super) const COLUMNS: &str = "lv_name,lv_tags,lv_size,lv_merging,lv_merge_failed,lv_snapshot_invalid,\
    origin,pool_lv,data_percent,metadata_percent,vg_free,vg_extent_size";

/// A thin pool that is fuller than this may soon stop all its volumes.
const POOL_FULL_PERCENT: u64 = 90;

/// The state of a volume's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kept {
    /// There is none.
    Nothing,
    /// The volume can go back to it.
    Whole,
    /// It had no room for everything that was overwritten.
    Overflowed,
    /// LVM merges it into the volume, now or when the volume is activated next.
    Merging,
    /// A snapshot of that name was not made here, or belongs to another volume.
    Foreign,
}

/// A volume as `lvs` reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) kept: Kept,
    /// It has the tag [`BACK`].
    pub(super) goes_back: bool,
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

impl Seen {
    /// Whether the volume can go back, or did so before an earlier order was interrupted. `began`: the replica's
    /// metadata say that going back has begun, and that nothing was copied to it since.
    pub(super) fn may_go_back(&self, began: bool) -> bool {
        match self.kept {
            Kept::Whole => true,
            Kept::Merging | Kept::Nothing => began && self.goes_back,
            Kept::Overflowed | Kept::Foreign => false,
        }
    }

    /// Whether the tag [`BACK`] must be removed, since LVM refused the merge. If the snapshot were later removed by
    /// hand, a half-copied volume would pass for one that went back. A merge that LVM began needs the tag.
    pub(super) fn was_refused(&self) -> bool {
        self.goes_back && matches!(self.kept, Kept::Whole | Kept::Overflowed)
    }
}

pub(super) fn seen(report: &str, name: &str) -> Option<Seen> {
    let report: Value = serde_json::from_str(report).ok()?;
    let volumes = report.get("report")?.get(0)?.get("lv")?.as_array()?;
    let called = |wanted: &str| volumes.iter().find(|it| bare(&it["lv_name"]) == wanted);
    let volume = called(name)?;
    let pool = match bare(&volume["pool_lv"]) {
        "" => None,
        pool => Some(pool_of(called(pool)?)?),
    };
    let snapshot = called(&format!("{name}{SUFFIX}"));
    let kept = match snapshot {
        None => Kept::Nothing,
        Some(snapshot) if !is_tagged(snapshot, TAG) => Kept::Foreign,
        Some(snapshot) if bare(&snapshot["origin"]) != name => Kept::Foreign,
        Some(snapshot) if is_set(&snapshot["lv_merging"]) => Kept::Merging,
        Some(snapshot) if is_set(&snapshot["lv_snapshot_invalid"]) => Kept::Overflowed,
        Some(_) => Kept::Whole,
    };
    // During a merge, either of the two may report the failure.
    let has_failed =
        |it: &Value| is_set(&it["lv_merge_failed"]) || is_set(&it["lv_snapshot_invalid"]);
    Some(Seen {
        kept,
        goes_back: is_tagged(volume, BACK),
        is_stuck: kept == Kept::Merging && (has_failed(volume) || snapshot.is_some_and(has_failed)),
        size: number(&volume["lv_size"])?,
        free: number(&volume["vg_free"])?,
        extent: number(&volume["vg_extent_size"])?,
        pool,
    })
}

fn pool_of(pool: &Value) -> Option<Pool> {
    let size = number(&pool["lv_size"])?;
    // A pool that is not active does not report its use, and takes no writes either.
    let data = hundredths(&pool["data_percent"]);
    let notes = hundredths(&pool["metadata_percent"]);
    Some(Pool {
        size,
        free: size / 10_000 * 10_000_u64.saturating_sub(data.unwrap_or(10_000)),
        is_full: data.max(notes) > Some(POOL_FULL_PERCENT * 100),
    })
}

/// Parses a percentage such as `12.34` into hundredths of a percent.
fn hundredths(value: &Value) -> Option<u64> {
    let (whole, rest) = value.as_str()?.split_once(['.', ','])?;
    let rest: u64 = format!("{rest:0<2}").get(..2)?.parse().ok()?;
    whole
        .parse::<u64>()
        .ok()?
        .checked_mul(100)?
        .checked_add(rest)
}

fn number(value: &Value) -> Option<u64> {
    value.as_str()?.parse().ok()
}

/// The name without the brackets that LVM puts around internal volumes.
fn bare(value: &Value) -> &str {
    value.as_str().unwrap_or_default().trim_matches(['[', ']'])
}

fn is_tagged(volume: &Value, tag: &str) -> bool {
    let tags = volume["lv_tags"].as_str().unwrap_or_default();
    tags.split(',').any(|it| it == tag)
}

/// Whether a flag is set. It is not if LVM does not know it, as for volumes that are inactive or thin.
fn is_set(value: &Value) -> bool {
    let text = value.as_str();
    text.is_some_and(|text| !["", "0", "-1", "unknown"].contains(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume as `lvs` reports it, with these columns changed.
    fn volume(name: &str, changes: &[(&str, &str)]) -> Value {
        let mut volume = serde_json::json!({
            "lv_name": name, "lv_tags": "", "lv_size": "8192", "lv_merging": "",
            "lv_merge_failed": "unknown", "lv_snapshot_invalid": "unknown",
            "origin": "", "pool_lv": "", "data_percent": "", "metadata_percent": "",
            "vg_free": "4096", "vg_extent_size": "4096",
        });
        for (column, value) in changes {
            volume[column] = (*value).into();
        }
        volume
    }

    fn judge(volumes: &[Value]) -> Option<Seen> {
        let report = serde_json::json!({"report": [{"lv": volumes}]});
        seen(&report.to_string(), "web")
    }

    const NAME: &str = "web.before-resync";

    #[test]
    fn only_a_whole_snapshot_of_this_very_volume_is_a_way_back() {
        let ours = [("lv_tags", TAG), ("origin", "web")];
        let kept = |name: &str, changes: &[(&str, &str)]| {
            let snapshot = volume(name, &[&ours, changes].concat());
            judge(&[volume("web", &[]), snapshot]).unwrap().kept
        };
        assert_eq!(judge(&[volume("web", &[])]).unwrap().kept, Kept::Nothing);
        assert_eq!(kept(NAME, &[]), Kept::Whole);
        assert_eq!(kept(NAME, &[("lv_snapshot_invalid", "")]), Kept::Whole);
        let full = [("lv_snapshot_invalid", "snapshot invalid")];
        assert_eq!(kept(NAME, &full), Kept::Overflowed);
        let merging = [("lv_merging", "merging"), ("origin", "[web]")];
        assert_eq!(kept(&format!("[{NAME}]"), &merging), Kept::Merging);
        assert_eq!(kept(NAME, &[("lv_tags", "mine")]), Kept::Foreign);
        // The volume was renamed, and another one made in its place: the old one would go back.
        assert_eq!(kept(NAME, &[("origin", "web.old")]), Kept::Foreign);
        assert_eq!(judge(&[]), None);
    }

    #[test]
    fn an_order_that_broke_off_is_taken_up_where_nothing_was_copied_since() {
        let after = |tag| judge(&[volume("web", &[("lv_tags", tag)])]).unwrap();
        for (tag, began, may) in [
            ("x,twinblk.goes-back", true, true),
            (BACK, false, false),
            ("x", true, false),
        ] {
            assert_eq!(after(tag).may_go_back(began), may, "{tag} {began}");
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
        assert!(refused(BACK, ""));
        assert!(!refused(BACK, "merging"), "the order has to be taken up");
        assert!(!refused("", ""));
        let over = judge(&[volume("web", &[("lv_tags", BACK)])]).unwrap();
        assert!(!over.was_refused(), "it went back");
    }

    #[test]
    fn a_thin_pool_tells_how_full_it_is_and_spoils_no_snapshot() {
        let with = |data, notes| {
            let used = [("data_percent", data), ("metadata_percent", notes)];
            let pool = volume("pool", &[&used[..], &[("lv_size", "1000000")]].concat());
            let thin = volume("web", &[("pool_lv", "pool")]);
            let snapshot = [("pool_lv", "pool"), ("origin", "web"), ("lv_tags", TAG)];
            let seen = judge(&[pool, thin, volume(NAME, &snapshot)]).unwrap();
            assert_eq!(seen.kept, Kept::Whole);
            seen.pool.map(|it| (it.free, it.is_full)).unwrap()
        };
        assert_eq!(with("70.25", "10.00"), (297_500, false));
        assert_eq!(with("90.01", "10.00"), (99_900, true));
        assert_eq!(with("20.00", "95.00"), (800_000, true));
        // The pool is not active, so nothing writes.
        assert_eq!(with("", ""), (0, false));
    }
}
