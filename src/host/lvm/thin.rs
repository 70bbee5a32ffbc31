//! Reads from a thin pool's metadata snapshot which chunks of a volume are mapped (`thin_dump`), and which differ
//! between two volumes (`thin_delta`).
//!
//! A pool has only one such snapshot, which even outlasts a reboot. Invariant: it is reserved only under a lock on the
//! pool's device, and released only if it was reserved here.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::stat::{major, makedev, minor};
use rustix::fs::{FlockOperation, flock};

use super::{LvmError, Volume, run, thin_dump, with_environment};
use crate::program::{NO_TIMEOUT, Output, Program, ProgramError};
use crate::sysfs::{attribute, place_of};
use crate::wait::Timeout;

/// A shell script that reserves the pool's metadata snapshot, runs a command, and releases the snapshot even if its
/// caller dies.
///
/// Meanwhile the pool has an LVM tag. If the script itself is killed, that tag tells the next run that the leftover
/// snapshot is twinblk's and may be released. A pool outside LVM has no name, and gets no tag.
const WITH_SNAPSHOT: &str = r#"
trap '' HUP INT PIPE TERM
pool=$1 major=$2 minor=$3 memory=$4 tag=twinblk.metadata-snapshot status=1
shift 4
message() { dmsetup message -j "$major" -m "$minor" 0 "$1"; }
on_pool() { [ -z "$pool" ] || "$@" -- "$pool" < /dev/null; }
case $(on_pool lvs --noheadings -o lv_tags) in
*"$tag"*) message release_metadata_snap 2> /dev/null ;;
*) on_pool lvchange --addtag "$tag" > /dev/null || exit ;;
esac
if message reserve_metadata_snap; then
  ([ -z "$memory" ] || ulimit -d "$memory"; exec "$@")
  status=$?
  message release_metadata_snap || exit
else
  echo "another program may hold the metadata snapshot of ${pool:-the pool}" >&2
fi
on_pool lvchange --deltag "$tag" > /dev/null
exit $status
"#;

/// Memory limit for `thin_delta`, which keeps all mappings in memory.
const DELTA_MEMORY_KIB_MAX: u32 = 256 << 10;

/// An active thin pool, by the numbers of its devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThinPool {
    /// The device number of the pool.
    pub device: u64,
    /// The device number of its metadata volume.
    pub metadata: u64,
    /// The bytes in its unit of allocation.
    pub chunk_len: u64,
}

/// An active thin volume.
#[derive(Clone, Copy, Debug)]
pub struct ThinVolume {
    pool: ThinPool,
    id: u64,
    is_read_only: bool,
}

impl ThinPool {
    /// Passes the mapped ranges among the first `len` bytes of volume `id` to `mapped`, in any order. After an error
    /// they are incomplete. `shell` is a `Command` for `sh`, which the caller may have prepared.
    pub fn mappings(
        self,
        shell: Command,
        id: u64,
        len: u64,
        mut mapped: impl FnMut(Range<u64>),
    ) -> Result<(), LvmError> {
        let byte = |chunk: u64| chunk.saturating_mul(self.chunk_len).min(len);
        let dump = || -> Result<_, ProgramError> {
            let tool = ["thin_dump", "--dev-id", &id.to_string()];
            let mut running = self.with_snapshot(shell, &tool, None)?.spawn()?;
            let parsed = thin_dump::parse(BufReader::new(&mut running), id, |run| {
                mapped(byte(run.start)..byte(run.end))
            });
            running.finish(NO_TIMEOUT)?.success().map(|_| parsed)
        };
        dump()
            .map_err(failure_of("thin_dump"))?
            .map_err(failure_of("thin_dump"))
    }

    /// Locks the pool's device, waiting if necessary, and returns the program that runs `tool` on the metadata
    /// snapshot. The program inherits the lock as its standard input. It must not be killed, since it releases the
    /// snapshot.
    fn with_snapshot(
        self,
        shell: Command,
        tool: &[&str],
        memory_kib: Option<u32>,
    ) -> io::Result<Program> {
        let lock = File::open(device_node(self.device)?)?;
        flock(&lock, FlockOperation::LockExclusive)?;
        Ok(with_environment(shell.into())
            .args(["-c", WITH_SNAPSHOT, "sh"])
            .arg(self.volume().map_or_default(|volume| volume.to_string()))
            .args([major(self.device), minor(self.device)].map(|number| number.to_string()))
            .arg(memory_kib.map_or_default(|kib| kib.to_string()))
            // An option follows `--metadata-snap`, since some versions take a value for it.
            .args([tool[0], "--metadata-snap"])
            .args(&tool[1..])
            .arg(device_node(self.metadata)?)
            .stdin(lock)
            .process_group())
    }

    /// The pool as LVM knows it.
    fn volume(self) -> Option<Volume> {
        let read = |name| attribute(&place_of(self.device), name);
        pool_volume(&read("dm/uuid")?, &read("dm/name")?)
    }
}

impl ThinVolume {
    /// Looks up the thin volume at `path` in the device-mapper's tables. `None` for any other device, and for a volume
    /// with an external origin, whose unmapped chunks are not zero.
    pub fn of(path: &Path) -> Option<Self> {
        let row = Volume::of(path)?.row("lv_attr,lv_dm_path").ok()?;
        let dmsetup = |words: &[&str]| run("dmsetup", words, Timeout::Storage.get()).ok();
        let table = dmsetup(&["table", row.lv_dm_path.rsplit('/').next()?])?;
        // The table is `START LENGTH thin POOL_DEVICE ID`. An external origin would be a further word.
        let ["0", _, "thin", pool, id] = table.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let (major, minor) = pool.split_once(':')?;
        let pool_table = dmsetup(&["table", "-j", major, "-m", minor])?;
        // The pool's table begins `START LENGTH thin-pool METADATA_DEVICE DATA_DEVICE CHUNK_SECTORS`.
        let [_, _, "thin-pool", metadata, _, sectors, ..] =
            pool_table.split_whitespace().collect::<Vec<_>>()[..]
        else {
            return None;
        };
        Some(Self {
            pool: ThinPool {
                device: device_number(pool)?,
                metadata: device_number(metadata)?,
                chunk_len: sectors.parse::<u64>().ok()?.checked_mul(512)?,
            },
            id: id.parse().ok()?,
            is_read_only: row.is_read_only(),
        })
    }

    /// The mapped ranges among its first `len` bytes, in order. Everything else reads as zeroes.
    pub(crate) fn data_ranges(&self, len: u64) -> Result<Vec<Range<u64>>, LvmError> {
        let mut ranges: Vec<Range<u64>> = Vec::new();
        self.pool
            .mappings(Command::new("sh"), self.id, len, |range| {
                match ranges.last_mut() {
                    _ if range.is_empty() => {}
                    Some(last) if last.end == range.start => last.end = range.end,
                    _ => ranges.push(range),
                }
            })?;
        ranges.sort_unstable_by_key(|range| range.start);
        Ok(ranges)
    }

    /// Whether this snapshot can be the base of a delta to `newer`. It must be in the same pool, and be read-only, so
    /// that it still holds what it held when it was taken.
    pub fn is_base_for(&self, newer: &Self) -> bool {
        self.is_read_only && self.pool == newer.pool
    }

    /// Writes the output of `thin_delta` from `base`, which is in the same pool, to this volume into `report`.
    pub fn write_delta(&self, base: &Self, report: &File) -> Result<(), LvmError> {
        let version = run("thin_delta", &["--version"], Timeout::Storage.get());
        if !is_reliable(&version.map_err(|_| LvmError::NoThinDelta)?) {
            return Err(LvmError::UnreliableThinDelta);
        }
        let [left, right] = [base.id, self.id].map(|id| id.to_string());
        let tool = ["thin_delta", "--snap1", &left, "--snap2", &right];
        let compare = || {
            let program =
                self.pool
                    .with_snapshot(Command::new("sh"), &tool, Some(DELTA_MEMORY_KIB_MAX))?;
            program.stdout(report.try_clone()?).run(NO_TIMEOUT)
        };
        compare()
            .and_then(Output::success)
            .map(drop)
            .map_err(failure_of("thin_delta"))
    }
}

fn failure_of<E: ToString>(program: &'static str) -> impl Fn(E) -> LvmError {
    move |error| LvmError::Failed {
        program,
        message: error.to_string(),
    }
}

/// The logical volume of a pool, from its device-mapper UUID and name. LVM may append the layer `-tpool` to both.
pub(super) fn pool_volume(uuid: &str, name: &str) -> Option<Volume> {
    let name = match uuid.strip_prefix("LVM-")?.ends_with("-tpool") {
        true => name.strip_suffix("-tpool")?,
        false => name,
    };
    Volume::of(&Path::new("/dev/mapper").join(name))
}

fn device_number(text: &str) -> Option<u64> {
    let (major, minor) = text.split_once(':')?;
    Some(makedev(major.parse().ok()?, minor.parse().ok()?))
}

fn device_node(device: u64) -> io::Result<PathBuf> {
    let target = fs::read_link(place_of(device))?;
    Ok(Path::new("/dev").join(target.file_name().unwrap_or_default()))
}

/// Whether this version of `thin_delta` can be trusted. Versions 1.0.0 to 1.0.5 merge adjacent chunks without checking
/// where their data are, and so report changed chunks as equal. An unknown version is not trusted either.
fn is_reliable(version: &str) -> bool {
    let version = version.trim_start_matches(|letter: char| !letter.is_ascii_digit());
    let mut numbers = version
        .split(|letter: char| !letter.is_ascii_digit())
        .map(str::parse::<u32>);
    !matches!(
        [(); 3].map(|()| numbers.next()?.ok()),
        [Some(1), Some(0), Some(0..=5)] | [None, ..]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_is_named_after_its_device() {
        let name = |uuid, name| pool_volume(uuid, name).map(|it| it.to_string());
        assert_eq!(
            name("LVM-x-tpool", "vg--a-my--pool-tpool").unwrap(),
            "vg-a/my-pool"
        );
        assert_eq!(name("LVM-x", "vg-tpool").unwrap(), "vg/tpool");
        assert_eq!(name("", "docker-pool"), None);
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
