//! Asks a thin pool which chunks of a snapshot are mapped, and which it shares with that of the previous backup.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek};
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};
use serde_json::Value;

use super::error::{Result, reading, writing};
use super::extents::{Extent, Extents};
use super::files;
use super::qcow2::CLUSTER;
use crate::capture::in_c_locale;
use crate::operations::provision::lvm::{self, failed};

/// Runs `thin_delta` on a metadata snapshot. A pool has only one, which even outlasts a reboot. So a process of its own
/// releases it, whatever happens to this one; and if both die, a tag on the pool tells the next backup whose it is.
/// `thin_delta` keeps all mappings in memory, so it has a limit.
const DELTA: &str = r#"
trap '' HUP INT PIPE TERM
pool=$1 major=$2 minor=$3 tag=twinblk.metadata-snapshot status=1
shift 3
message() { dmsetup message -j "$major" -m "$minor" 0 "$1"; }
case $(lvs --noheadings -o lv_tags -- "$pool") in
*"$tag"*) message release_metadata_snap 2> /dev/null ;;
*) lvchange --addtag "$tag" -- "$pool" > /dev/null || exit ;;
esac
if message reserve_metadata_snap; then
  (ulimit -d 262144; exec thin_delta --metadata-snap "$@")
  status=$?
  message release_metadata_snap || exit
else
  echo "another program may hold the metadata snapshot of $pool" >&2
fi
lvchange --deltag "$tag" -- "$pool" > /dev/null
exit $status
"#;

/// A thin snapshot that is active.
pub(super) struct ThinVolume {
    id: String,
    is_read_only: bool,
    /// `VG/LV`.
    pool: String,
    /// Major and minor number of the pool's device.
    pool_device: [String; 2],
}

/// The report of `thin_delta`, in a file: the metadata snapshot is not held while the data are copied.
pub(super) struct Delta {
    report: File,
    has_base: bool,
}

impl ThinVolume {
    /// `None` for anything else, and for a volume with an external origin, whose unmapped chunks are not zero.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let volume = lvm::Volume::of(path)?;
        let name = format!("{}/{}", volume.group, volume.name);
        let report = lvm::report("lvs", &["-o", "lv_attr,lv_dm_path,pool_lv", "--", &name]).ok()?;
        let report: Value = serde_json::from_str(&report).ok()?;
        let column = |name: &str| report["report"][0]["lv"][0][name].as_str();
        let device = column("lv_dm_path")?.rsplit('/').next()?;
        let table = lvm::run("dmsetup", &["table", device]).ok()?;
        let ["0", _, "thin", pool, id] = table.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self {
            id: id.to_owned(),
            is_read_only: column("lv_attr")?.get(1..2) == Some("r"),
            pool: format!("{}/{}", volume.group, column("pool_lv")?),
            pool_device: <[_; 2]>::from(pool.split_once(':')?).map(str::to_owned),
        })
    }

    /// `base` must be the snapshot that the previous backup has read.
    pub(super) fn delta(&self, base: Option<&Self>, run_dir: &Path) -> Result<Delta> {
        let version = lvm::run("thin_delta", &["--version"]);
        let version =
            version.map_err(|_| failed("thin_delta", "install thin-provisioning-tools"))?;
        if !is_reliable(&version) {
            return Err(failed(
                "thin_delta",
                "versions 1.0.0 to 1.0.5 overlook changes",
            ));
        }
        let [major, minor] = &self.pool_device;
        let table = lvm::run("dmsetup", &["table", "-j", major, "-m", minor])?;
        let metadata = table.split_whitespace().nth(3).unwrap_or_default();
        let metadata = format!(
            "/dev/dm-{}",
            metadata.rsplit(':').next().unwrap_or_default()
        );
        // A volume compared with itself shows what is mapped.
        let base = base.filter(|it| it.is_read_only && it.pool == self.pool);
        let left = &base.unwrap_or(self).id;

        let path = run_dir.join(format!("thin-pool-{major}-{minor}.lock"));
        let lock = files::options().write(true).create(true).open(&path);
        let lock = Flock::lock(lock.map_err(writing(&path))?, FlockArg::LockExclusive);
        let lock = lock.map_err(|(_, errno)| writing(&path)(errno.into()))?;
        let report = files::unnamed(Path::new("/var/tmp"))?;
        let mut shell = in_c_locale("sh");
        shell.args(["-c", DELTA, "sh", &self.pool, major, minor]);
        shell.args(["--snap1", left, "--snap2", &self.id, &metadata]);
        shell.env("LVM_SUPPRESS_FD_WARNINGS", "1");
        // As its standard input, the lock lasts as long as the shell.
        let output = (lock.try_clone())
            .and_then(|lock| shell.stdin(lock).stdout(report.try_clone()?).output())
            .map_err(|error| failed("thin_delta", &error.to_string()))?;
        if !output.status.success() {
            return Err(failed(
                "thin_delta",
                String::from_utf8_lossy(&output.stderr).trim(),
            ));
        }
        let has_base = base.is_some();
        Ok(Delta { report, has_base })
    }
}

/// The others join adjacent chunks without looking at where their data are, and so report changed ones as the same.
fn is_reliable(version: &str) -> bool {
    let version = version.trim_start_matches(|it: char| !it.is_ascii_digit());
    let mut numbers = version
        .split(|it: char| !it.is_ascii_digit())
        .map(str::parse::<u32>);
    !matches!(
        [(); 3].map(|()| numbers.next()?.ok()),
        [Some(1), Some(0), Some(0..=5)] | [None, ..]
    )
}

impl Delta {
    /// The extents up to byte `size`.
    pub(super) fn extents(&self, size: u64) -> Result<Extents<'_>> {
        let path = Path::new("the report of thin_delta");
        (&self.report).rewind().map_err(reading(path))?;
        let lines = BufReader::new(&self.report).lines();
        let mut parser = Parser {
            end: size.div_ceil(CLUSTER),
            has_base: self.has_base,
            ..Parser::default()
        };
        let lines = lines.map(Some).chain([None]);
        Ok(Box::new(lines.filter_map(move |line| {
            let parsed = match line {
                Some(Ok(line)) => parser.line(line.trim()),
                Some(Err(error)) => return Some(Err(reading(path)(error))),
                None => parser.is_complete.then_some(None),
            };
            let unexpected = || failed("thin_delta", "its report is not as expected");
            parsed.ok_or_else(unexpected).transpose()
        })))
    }
}

/// Reads the report, which has one element in each line and can be larger than memory. Chunks that it does not name
/// count as zeroes, so whatever is not understood is an error.
#[derive(Default)]
struct Parser {
    end: u64,
    has_base: bool,
    clusters_per_chunk: Option<u64>,
    position: u64,
    is_complete: bool,
}

impl Parser {
    /// `None` if the line is not understood.
    fn line(&mut self, line: &str) -> Option<Option<Extent>> {
        let attribute = |name: &str| -> Option<u64> {
            let (_, rest) = line.split_once(&format!(" {name}=\""))?;
            rest.split('"').next()?.parse().ok()
        };
        let element = line.split([' ', '>']).next()?;
        match element {
            "<same" | "<different" | "<right_only" if line.matches('<').count() == 1 => {}
            "<superblock" => {
                let chunk = attribute("data_block_size")?.checked_mul(512)?;
                self.clusters_per_chunk = chunk.is_multiple_of(CLUSTER).then_some(chunk / CLUSTER);
                return Some(None);
            }
            "" | "<diff" | "<left_only" | "</diff" | "</superblock" => {
                self.is_complete |= element == "</superblock";
                return (line.matches('<').count() <= 1).then_some(None);
            }
            _ => return None,
        }
        let start = attribute("begin")?.checked_mul(self.clusters_per_chunk?)?;
        let len = attribute("length")?.checked_mul(self.clusters_per_chunk?)?;
        let end = start.checked_add(len).filter(|_| start >= self.position)?;
        self.position = end;
        Some((start < self.end).then_some(Extent {
            clusters: start..end.min(self.end),
            is_unchanged: self.has_base && element == "<same",
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const REPORT: &str = r#"<superblock uuid="" time="2" transaction="5" data_block_size="256" nr_data_blocks="0">
  <diff left="2" right="3">
    <same begin="0" length="2"/>
    <left_only begin="2" length="1"/>
    <different begin="3" length="1"/>
    <right_only begin="6" length="4"/>
    <same begin="10" length="1"/>
  </diff>
</superblock>"#;

    fn extents(text: &str, has_base: bool) -> Result<Vec<(u64, u64, bool)>> {
        let dir = test_common::TestDir::new("thin-delta");
        let mut report = files::unnamed(&dir).unwrap();
        report.write_all(text.as_bytes()).unwrap();
        let delta = Delta { report, has_base };
        let short = |it: Extent| (it.clusters.start, it.clusters.end, it.is_unchanged);
        let extents = delta.extents(15 * CLUSTER - 4096)?;
        extents.map(|it| it.map(short)).collect()
    }

    #[test]
    fn only_chunks_shared_with_the_base_are_unchanged_and_the_volume_ends_before_its_metadata() {
        let with = |is_unchanged| vec![(0, 4, is_unchanged), (6, 8, false), (12, 15, false)];
        assert_eq!(extents(REPORT, true).unwrap(), with(true));
        assert_eq!(extents(REPORT, false).unwrap(), with(false));
    }

    #[test]
    fn a_report_that_is_cut_off_or_not_understood_is_no_empty_volume() {
        for text in [
            "",
            &REPORT[..REPORT.len() - 14],
            &REPORT.replace("different", "moved"),
            &REPORT.replace('\n', ""),
            &REPORT.replace("begin=\"6\"", "begin=\"1\""),
        ] {
            assert!(extents(text, true).is_err(), "{text}");
        }
    }

    #[test]
    fn versions_that_overlook_changes_are_not_used() {
        let versions = [
            "0.9.0\n",
            "thin_delta 1.0.5",
            "1.0.12",
            "thin_delta 1.1.0",
            "",
        ];
        assert_eq!(versions.map(is_reliable), [true, false, true, true, false]);
    }
}
