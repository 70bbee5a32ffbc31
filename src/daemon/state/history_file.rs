//! The files behind `twinadm history`, which lists the daemon's *decisions* about each resource, such as a change of
//! the Primary. Each decision is a line of text with a checksum, in one of two files of bounded length.
//!
//! ```text
//! 5f3a90c1 {"resource":"vm-web","unix_millis":1795291451402,"kind":"view",…}
//! ```
//!
//! The checksum is the crc32c of the JSON text after the space. The history is only for people, and no decision depends
//! on it. So a line that is damaged, cut off or of another version is skipped when it is read.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use twinblk_api::HistoryEntry;

/// The file being written, under the state directory.
const NAME: &str = "history.log";

/// The previous file.
const OLD_NAME: &str = "history.log.1";

/// A longer file becomes the previous one. Both together hold some thousand decisions.
const FILE_LEN_MAX: u64 = 512 * 1024;

/// Longest line that is read.
const LINE_LEN_MAX: usize = 8 * 1024;

/// One decision, as a line of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Line {
    /// Name of the resource.
    pub(crate) resource: String,
    /// What was decided.
    #[serde(flatten)]
    pub(crate) entry: HistoryEntry,
}

/// The files, opened to append.
#[derive(Debug)]
pub(crate) struct HistoryFile {
    dir: PathBuf,
    file: File,
    len: u64,
    /// A crash or a full disk may have cut off the last line, which must not swallow the next one.
    is_cut: bool,
}

impl HistoryFile {
    /// Opens or creates the file. Also returns the readable lines of both files, oldest first. Writes nothing, so that
    /// a full disk does not hide them.
    ///
    /// # Errors
    /// If the file cannot be created. One that cannot be read counts as empty.
    pub(crate) fn open(dir: &Path) -> io::Result<(Self, Vec<Line>)> {
        let mut lines = read_lines(&dir.join(OLD_NAME)).unwrap_or_default();
        lines.extend(read_lines(&dir.join(NAME)).unwrap_or_default());
        Ok((Self::begin(dir)?, lines))
    }

    fn begin(dir: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        // Opening a FIFO would wait for a reader. The flag has no effect on a file.
        options.custom_flags(nix::fcntl::OFlag::O_NONBLOCK.bits());
        let file = options.append(true).create(true).open(dir.join(NAME))?;
        let len = file.metadata()?.len();
        Ok(Self {
            dir: dir.to_owned(),
            file,
            len,
            is_cut: len > 0,
        })
    }

    /// Appends lines and makes them durable.
    ///
    /// # Errors
    /// If the disk is full or broken.
    pub(crate) fn append(&mut self, lines: &[Line]) -> io::Result<()> {
        let mut bytes = Vec::new();
        if self.is_cut {
            bytes.push(b'\n');
        }
        for line in lines {
            bytes.extend(encode(line)?);
        }
        self.is_cut = true;
        self.file.write_all(&bytes)?;
        self.is_cut = false;
        self.len += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.file.sync_data()?;
        if self.len > FILE_LEN_MAX {
            fs::rename(self.dir.join(NAME), self.dir.join(OLD_NAME))?;
            *self = Self::begin(&self.dir)?;
        }
        Ok(())
    }
}

fn encode(line: &Line) -> io::Result<Vec<u8>> {
    let text = serde_json::to_string(line)?;
    Ok(format!("{:08x} {text}\n", crc32c::crc32c(text.as_bytes())).into_bytes())
}

fn decode(line: &[u8]) -> Option<Line> {
    if line.len() > LINE_LEN_MAX {
        return None;
    }
    let text = str::from_utf8(line).ok()?;
    let (sum, text) = text.split_once(' ')?;
    let sum = u32::from_str_radix(sum, 16).ok()?;
    (sum == crc32c::crc32c(text.as_bytes())).then_some(())?;
    serde_json::from_str(text).ok()
}

fn read_lines(path: &Path) -> io::Result<Vec<Line>> {
    let mut bytes = Vec::new();
    // Twice the limit, since the last batch of lines may exceed it.
    twinblk_host::input_file::open(path)?
        .take(2 * FILE_LEN_MAX)
        .read_to_end(&mut bytes)?;
    let lines = bytes.split(|byte| *byte == b'\n');
    Ok(lines.filter_map(decode).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    fn line(nr: u64) -> Line {
        Line {
            resource: "vm-web".to_owned(),
            entry: HistoryEntry {
                unix_millis: nr,
                kind: "view".to_owned(),
                view: Some(nr),
                by: Some("kvm-a".to_owned()),
                text: format!("decision {nr}, \"quoted\"\nand broken"),
            },
        }
    }

    #[test]
    fn what_was_appended_is_read_again() {
        let dir = TestDir::new("history-again");
        for nr in 0..3 {
            let (mut history, before) = HistoryFile::open(&dir).unwrap();
            assert_eq!(before, (0..nr).map(line).collect::<Vec<_>>());
            history.append(&[line(nr)]).unwrap();
        }
    }

    /// Every way a crash can cut the file, and every single damaged byte: the other lines are read,
    /// and what is appended afterwards is, too.
    #[test]
    fn a_damaged_or_cut_line_costs_only_itself() {
        let dir = TestDir::new("history-damaged");
        let whole: Vec<u8> = (0..3).flat_map(|nr| encode(&line(nr)).unwrap()).collect();
        let path = dir.join(NAME);
        let check = |bytes: &[u8], least: usize| {
            fs::write(&path, bytes).unwrap();
            let (mut history, before) = HistoryFile::open(&dir).unwrap();
            assert!(before.len() >= least, "{before:?}");
            assert!(
                before
                    .iter()
                    .all(|it| (0..3).map(line).any(|known| known == *it))
            );
            history.append(&[line(7)]).unwrap();
            drop(history);
            let (_, after) = HistoryFile::open(&dir).unwrap();
            assert_eq!(after.last(), Some(&line(7)));
            assert_eq!(after.len(), before.len() + 1);
        };
        for len in (0..whole.len()).step_by(7) {
            let lines = whole[..len].iter().filter(|byte| **byte == b'\n').count();
            check(&whole[..len], lines);
        }
        for at in (0..whole.len()).step_by(5) {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x41;
            check(&bytes, 1);
        }
    }

    #[test]
    fn a_line_that_a_full_disk_cut_off_costs_only_itself() {
        let dir = TestDir::new("history-full");
        let path = dir.join(NAME);
        let (mut history, _) = HistoryFile::open(&dir).unwrap();
        history.append(&[line(0)]).unwrap();
        // The disk takes half a line, and then nothing more.
        let cut = encode(&line(1)).unwrap();
        history.file.write_all(&cut[..cut.len() / 2]).unwrap();
        let unwritable = File::open(&path).unwrap();
        let writable = std::mem::replace(&mut history.file, unwritable);
        history.append(&[line(1)]).unwrap_err();
        history.file = writable;
        history.append(&[line(2)]).unwrap();
        let before = fs::read(&path).unwrap();
        let (_, lines) = HistoryFile::open(&dir).unwrap();
        assert_eq!(lines, [line(0), line(2)]);
        assert_eq!(fs::read(&path).unwrap(), before, "a start needs no space");
    }

    #[test]
    fn the_files_do_not_grow_for_ever_and_the_newest_stay() {
        let dir = TestDir::new("history-grows");
        let (mut history, _) = HistoryFile::open(&dir).unwrap();
        for batch in 0..100 {
            let lines: Vec<_> = (batch * 100..batch * 100 + 100).map(line).collect();
            history.append(&lines).unwrap();
        }
        for name in [NAME, OLD_NAME] {
            let len = fs::metadata(dir.join(name)).unwrap().len();
            assert!(len < FILE_LEN_MAX + 100 * 200, "{name}: {len}");
        }
        let (_, lines) = HistoryFile::open(&dir).unwrap();
        assert_eq!(lines.last(), Some(&line(9_999)));
        let first = lines[0].entry.unix_millis;
        let count = u64::try_from(lines.len()).unwrap();
        assert_eq!(first + count, 10_000, "without gaps");
    }
}
