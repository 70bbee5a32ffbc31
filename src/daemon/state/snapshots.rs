//! Remembers across restarts which snapshots were taken of replicas before a resync: one small file in the state
//! directory.
//!
//! ```text
//! twinblk-resync-snapshots 1
//! vm-web 7 1795226400
//! vm-db 9 - the volume group has no room
//! ```
//!
//! A resync leaves its target inconsistent until it ends, so an LVM snapshot from before it is the *way back* if the
//! source is lost meanwhile. A *view* is the voters' numbered record of the Primary and the in-sync replicas.
//!
//! A line has the resource, the number of the view in which the resync's source was Primary, the time of the snapshot,
//! and, if the snapshot is unusable, the reason. The time is `-` unless the replica was consistent then.
//!
//! The request with which the data path asks for such a snapshot, [`Question`], is defined here, too.

use std::collections::BTreeMap;
use std::path::Path;

use replicator::types::ViewNumber;

use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;

/// Name of the file in the state directory.
const NAME: &str = "resync-snapshots";

/// First line of the file.
const HEAD: &str = "twinblk-resync-snapshots 1";

/// The snapshot of a replica before a resync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    /// The number of the view in which the source was Primary. The snapshot is no longer needed once a later view names
    /// this replica as in sync.
    pub(crate) view: u64,
    /// When it was taken, in seconds since 1970-01-01 UTC; `None`: there is nothing to go back to.
    pub(crate) taken: Option<u64>,
    /// Why it is of no use, if so.
    pub(crate) why: Option<String>,
}

impl Kept {
    /// Whether the replica can go back to it.
    pub(crate) fn is_way_back(&self) -> bool {
        self.taken.is_some() && self.why.is_none()
    }
}

/// The file and its records, by resource.
pub(crate) type KeptFile = Stored<BTreeMap<String, Kept>>;

/// Opens the file. If it is unreadable, it counts as empty, so the snapshots that it listed are neither offered as a
/// way back nor removed.
pub(crate) fn open_kept(dir: &Path) -> KeptFile {
    let kind = Kind::new(Format::new(text, parse), OnDamage::SetAside, OnFull::Fail);
    Stored::open(kind.at(dir, NAME), BTreeMap::new)
}

fn text(all: &BTreeMap<String, Kept>) -> String {
    let line = |(name, kept): (&String, &Kept)| {
        let taken = kept.taken.map_or("-".to_owned(), |taken| taken.to_string());
        // The reason must fit in one line, whatever a program has printed.
        let why = kept
            .why
            .as_deref()
            .unwrap_or_default()
            .replace(['\n', '\r'], " ");
        format!(
            "{}\n",
            format!("{name} {} {taken} {why}", kept.view).trim_end()
        )
    };
    format!("{HEAD}\n{}", all.iter().map(line).collect::<String>())
}

fn parse(text: &str) -> Option<BTreeMap<String, Kept>> {
    let mut lines = text.lines();
    if lines.next()? != HEAD {
        return None;
    }
    let line = |line: &str| {
        let mut words = line.splitn(4, ' ');
        let (name, view, taken) = (words.next()?, words.next()?, words.next()?);
        let taken = match taken {
            "-" => None,
            seconds => Some(seconds.parse().ok()?),
        };
        let kept = Kept {
            view: view.parse().ok()?,
            taken,
            why: words.next().map(str::to_owned),
        };
        Some((name.to_owned(), kept))
    };
    lines.map(line).collect()
}

/// The request of a resource's replication engine for a snapshot, for which it waits before the resync begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Question {
    /// Id of this request; `SnapshotDone` repeats it.
    pub(crate) asked: u64,
    /// How many blocks will be copied.
    pub(crate) blocks: u64,
    /// The view in which the source of the resync serves.
    pub(crate) view: ViewNumber,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_garbage_is_no_way_back() {
        let kept = |taken, why: Option<&str>| Kept {
            view: 7,
            taken,
            why: why.map(str::to_owned),
        };
        let all: BTreeMap<_, _> = [
            ("a", kept(Some(5), None)),
            ("b", kept(None, Some("no room in vg0"))),
            ("c", kept(Some(5), Some("it overflowed"))),
        ]
        .map(|(name, kept)| (name.to_owned(), kept))
        .into();
        assert_eq!(parse(&text(&all)), Some(all));
        let two_lines = [("a".to_owned(), kept(None, Some("x\nb 1 5")))].into();
        assert_eq!(parse(&text(&two_lines)).map(|all| all.len()), Some(1));
        for garbage in [
            "",
            "twinblk-resync-snapshots 2\n",
            &format!("{HEAD}\na 1\n"),
            &format!("{HEAD}\na 1 x\n"),
        ] {
            assert_eq!(parse(garbage), None, "{garbage:?}");
        }
    }
}
