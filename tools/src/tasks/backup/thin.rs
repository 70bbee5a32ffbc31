//! Lets a backup of an LVM thin snapshot skip what it need not read. `thin_delta` compares the snapshot's mappings with
//! those of the *base*, the snapshot that the previous backup has read. Chunks that both share are unchanged, and
//! unmapped chunks are zero. This file parses that XML report into [`Extents`] of 64 KiB clusters.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek};
use std::path::Path;

use twinblk_host::files::unnamed;
use twinblk_host::lvm::LvmError;
use twinblk_host::lvm::thin::ThinVolume;

use super::error::{Result, reading, writing};
use super::extents::{Extent, Extents};
use super::qcow2::CLUSTER;

/// The report of `thin_delta`. It is spooled to a file, so that the pool's metadata snapshot, which `thin_delta` needs,
/// is released before the data are copied.
pub(super) struct Delta {
    report: File,
    has_base: bool,
}

impl Delta {
    /// `base` must be the snapshot that the previous backup has read.
    pub(super) fn of(volume: &ThinVolume, base: Option<&ThinVolume>) -> Result<Self> {
        let base = base.filter(|it| it.is_base_for(volume));
        let directory = Path::new("/var/tmp");
        let report = unnamed(directory).map_err(writing(directory))?;
        // A volume compared with itself shows what is mapped.
        volume.write_delta(base.unwrap_or(volume), &report)?;
        let has_base = base.is_some();
        Ok(Self { report, has_base })
    }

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
        // A final `None` marks the end of the file, where a report without its closing tag is refused as truncated.
        let lines = lines.map(Some).chain([None]);
        Ok(Box::new(lines.filter_map(move |line| {
            let parsed = match line {
                Some(Ok(line)) => parser.line(line.trim()),
                Some(Err(error)) => return Some(Err(reading(path)(error))),
                None => parser.is_complete.then_some(None),
            };
            let unexpected = || {
                LvmError::BadReport {
                    program: "thin_delta",
                }
                .into()
            };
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
    /// Parses one line. Returns `None` if it is not understood, and `Some(None)` if it is valid but yields no extent.
    fn line(&mut self, line: &str) -> Option<Option<Extent>> {
        let attribute = |name: &str| -> Option<u64> {
            let (_, rest) = line.split_once(&format!(" {name}=\""))?;
            rest.split('"').next()?.parse().ok()
        };
        let element = line.split([' ', '>']).next()?;
        match element {
            // The base is the left side, and the new snapshot the right. These three kinds of range are mapped in the
            // new snapshot, and are parsed below. A `left_only` range is unmapped there, and so is zero.
            "<same" | "<different" | "<right_only" if line.matches('<').count() == 1 => {}
            "<superblock" => {
                // The pool's chunk size is given in sectors.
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
        let mut report = unnamed(&dir).unwrap();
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
}
