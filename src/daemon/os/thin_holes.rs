//! Finds the chunks of a thin volume that its pool has not mapped (docs/design.md#trim-and-thin-volumes).
//!
//! The kernel does not say. It only keeps a snapshot of the pool's metadata on request, which `thin_dump` prints.
//!
//! Invariant: holes are named only if the mappings that were read add up to the number that the pool states. A backup
//! skips holes, so a mapping that is overlooked would lose data.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};

use nix::sys::stat::{major, minor};
use replicator::io::{Holes, ThinVolume};

use super::subprocess;

/// Arguments: major and minor number of the pool, id of the volume, path of the metadata. A pool has only one such
/// snapshot, so it is released even if the daemon ends meanwhile: the shell outlives it.
const DUMP: &str = r#"
trap '' HUP INT TERM
exec 2>&1
dmsetup message -j "$1" -m "$2" 0 reserve_metadata_snap || exit
thin_dump --metadata-snap --dev-id "$3" "$4"
status=$?
dmsetup message -j "$1" -m "$2" 0 release_metadata_snap && exit $status
"#;

/// Why the holes of a thin volume are not known.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DumpError {
    #[error("it no longer zeroes or frees chunks")]
    Changed,
    #[error("{0}: {1}")]
    Link(String, std::io::Error),
    #[error(transparent)]
    System(#[from] std::io::Error),
    #[error("dmsetup or thin_dump failed")]
    Failed,
    #[error("dmsetup or thin_dump says {0:?}")]
    Line(String),
    #[error("thin_dump prints {found} chunks, and states {stated:?} for its volumes")]
    Count { found: u64, stated: Vec<(u64, u64)> },
}

/// The holes among the first `len` bytes of the device with this number, at one moment during the call. May take
/// seconds, and hangs with the pool.
pub(crate) fn find(number: u64, len: u64) -> Result<Holes, DumpError> {
    // Volumes mostly share one pool.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let volume = ThinVolume::with_number(number).ok_or(DumpError::Changed)?;
    let words = [major(volume.pool), minor(volume.pool), volume.id].map(|it| it.to_string());
    let mut shell = subprocess::command("sh");
    shell
        .env("LC_ALL", "C")
        .args(["-c", DUMP, "sh"])
        .args(words)
        .arg(path_of(volume.metadata)?);
    shell.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = shell.spawn()?;
    let holes = child
        .stdout
        .take()
        .map(|it| parse(BufReader::new(it), &volume, len));
    let has_succeeded = child.wait().is_ok_and(|status| status.success());
    let holes = holes.filter(|it| has_succeeded || it.is_err());
    holes.unwrap_or(Err(DumpError::Failed))
}

fn path_of(number: u64) -> Result<std::path::PathBuf, DumpError> {
    let link = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    let place = fs::read_link(&link).map_err(|error| DumpError::Link(link.clone(), error))?;
    Ok(Path::new("/dev").join(place.file_name().unwrap_or_default()))
}

/// Parses the output of `thin_dump` for one volume: XML with one tag on each line. From version 1.0 on, mappings that
/// occur in several places may be defined before the volume; with one volume, all that are defined are its own.
fn parse(dump: impl BufRead, volume: &ThinVolume, len: u64) -> Result<Holes, DumpError> {
    let mut holes = Holes::all(len);
    let (mut stated, mut found) = (Vec::new(), 0_u64);
    for line in dump.lines() {
        let line = line?;
        let strange = || DumpError::Line(line.clone());
        let number = |name: &str| attribute(&line, name).ok_or_else(strange);
        let (first, count) = match line.trim_start().split(' ').next() {
            Some("<single_mapping") => (number("origin_block")?, 1),
            Some("<range_mapping") => (number("origin_begin")?, number("length")?),
            Some("<device") => {
                stated.push((number("dev_id")?, number("mapped_blocks")?));
                continue;
            }
            Some(word) if word.is_empty() || word.starts_with('<') => continue,
            _ => return Err(strange()),
        };
        let byte = |chunk: u64| chunk.saturating_mul(volume.chunk_len).min(len);
        holes.fill(&(byte(first)..byte(first.saturating_add(count))));
        found = found.saturating_add(count);
    }
    match stated == [(volume.id, found)] {
        true => Ok(holes),
        false => Err(DumpError::Count { found, stated }),
    }
}

fn attribute(tag: &str, name: &str) -> Option<u64> {
    let (_, rest) = tag.split_once(&format!(" {name}=\""))?;
    rest.split_once('"')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CHUNK: u64 = 128 << 10;
    const VOLUME: ThinVolume = ThinVolume {
        pool: 0,
        metadata: 0,
        id: 7,
        chunk_len: CHUNK,
    };

    const PRINTED: &str = r#"<superblock uuid="" time="0" transaction="1" version="2" data_block_size="256" nr_data_blocks="0">
  <device dev_id="7" mapped_blocks="4" transaction="0" creation_time="0" snap_time="0">
    <range_mapping origin_begin="1" data_begin="0" length="3" time="0"/>
    <single_mapping origin_block="6" data_block="3" time="0"/>
  </device>
</superblock>
"#;

    /// For each of eight chunks, whether it is a hole.
    fn holes_in(printed: &str) -> Result<[bool; 8], DumpError> {
        let holes = parse(printed.as_bytes(), &VOLUME, 8 * CHUNK)?;
        Ok(core::array::from_fn(|nr| {
            holes.has(nr as u64 * CHUNK) || holes.has((nr as u64 + 1) * CHUNK - 1)
        }))
    }

    const HOLES: [bool; 8] = [true, false, false, false, true, true, false, true];

    #[test]
    fn what_is_not_mapped_is_a_hole() {
        assert_eq!(holes_in(PRINTED).unwrap(), HOLES);
    }

    #[test]
    fn nothing_is_known_of_a_dump_that_does_not_add_up() {
        for (right, wrong) in [
            ("<single_mapping", "<new_kind_of_mapping"),
            ("dev_id=\"7\"", "dev_id=\"8\""),
            ("length=\"3\"", "length=\"three\""),
            ("</device>", "<device dev_id=\"8\" mapped_blocks=\"0\">"),
            ("</superblock>", "bad checksum in a node"),
            (PRINTED, ""),
        ] {
            assert!(holes_in(&PRINTED.replace(right, wrong)).is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn a_dump_that_is_cut_short_names_no_wrong_hole(len in 0..PRINTED.len()) {
            prop_assert!(holes_in(&PRINTED[..len]).ok().is_none_or(|it| it == HOLES));
        }
    }
}
