//! The writer's journal: one text line for each thing the writer did or learnt, in order.
//!
//! ```text
//! w SEQUENCE BLOCK NODE     a write was sent to a node
//! a SEQUENCE NODE           it was acknowledged
//! e SEQUENCE WORDS          it was answered with an error
//! r BLOCK FLOOR SEEN NODE   a read, sent when FLOOR was the last acknowledged write of the block,
//!                           was answered with the content of write SEEN (0: blank, `-`: damaged)
//! f COUNT NODE              a flush was answered; COUNT writes were acknowledged when it was sent
//! q BLOCK                   a read was sent; a block has at most one that is unanswered
//! p COUNT                   power failed, and no disk that counted kept its cache; COUNT writes were acknowledged
//! ```
//!
//! The writer of chaos says more (`writer/watch.rs`):
//!
//! ```text
//! c CONNECTION              the answers from here on came on this connection
//! o CONNECTION              a probe was sent on an old connection: a read whose data do not matter
//! z NODE                    it was answered
//! b                         the writer begins to read back what was not flushed, and writes nothing meanwhile
//! s                         it has all answers, on one connection, from a node that must hold a prefix
//! ```
//!
//! From this chaos makes a history that the simulator's checker can judge alone (`sim --journal FILE`). It has a `p`
//! only if a view said that writes may be missing, and says in the end:
//!
//! ```text
//! l COUNT                   takeovers were allowed to lose COUNT acknowledged writes that were not flushed
//! d BLOCK SEEN NODE         what the disk of a node holds, written as for a read
//! ```

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;

use crate::error::{Result, failed};

/// One line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// A write was sent.
    Sent {
        sequence: u64,
        block: u64,
        node: usize,
    },
    /// It was acknowledged.
    Acknowledged { sequence: u64, node: usize },
    /// It was answered with an error.
    Failed { sequence: u64, words: String },
    /// A read was answered; `seen` is `None` for a damaged block.
    Read {
        block: u64,
        floor: u64,
        seen: Option<u64>,
        node: usize,
    },
    /// A flush was answered; it covers the first `acknowledged` writes that were acknowledged.
    Flushed { acknowledged: u64, node: usize },
    /// A read was sent.
    Asked { block: u64 },
    /// Power failed, and no replica that counted kept its disk's cache. Until then so many writes were acknowledged.
    CachesLost { acknowledged: u64 },
    /// The answers from here on came on this connection.
    On { connection: u64 },
    /// A probe was sent.
    Probed { connection: u64 },
    /// It was answered.
    ProbeAnswered { node: usize },
    /// The writer begins to read back what was not flushed.
    SurveyBegun,
    /// It has all answers, from a node that must hold a prefix.
    Surveyed,
    /// Takeovers were allowed to lose this many acknowledged writes in all that were not flushed.
    MayLose { count: u64 },
    /// What a disk holds after the run; `seen` as for a read.
    Held {
        block: u64,
        seen: Option<u64>,
        node: usize,
    },
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sent {
                sequence,
                block,
                node,
            } => write!(f, "w {sequence} {block} {node}"),
            Self::Acknowledged { sequence, node } => write!(f, "a {sequence} {node}"),
            Self::Failed { sequence, words } => write!(f, "e {sequence} {words}"),
            Self::Read {
                block,
                floor,
                seen,
                node,
            } => write!(f, "r {block} {floor} {} {node}", word_of(*seen)),
            Self::Flushed { acknowledged, node } => write!(f, "f {acknowledged} {node}"),
            Self::Asked { block } => write!(f, "q {block}"),
            Self::CachesLost { acknowledged } => write!(f, "p {acknowledged}"),
            Self::On { connection } => write!(f, "c {connection}"),
            Self::Probed { connection } => write!(f, "o {connection}"),
            Self::ProbeAnswered { node } => write!(f, "z {node}"),
            Self::SurveyBegun => f.write_str("b"),
            Self::Surveyed => f.write_str("s"),
            Self::MayLose { count } => write!(f, "l {count}"),
            Self::Held { block, seen, node } => write!(f, "d {block} {} {node}", word_of(*seen)),
        }
    }
}

fn word_of(seen: Option<u64>) -> String {
    seen.map_or_else(|| "-".to_owned(), |seen| seen.to_string())
}

impl Entry {
    /// The node whose answer this is; `None` if it says nothing of which node serves.
    pub fn answered_by(&self) -> Option<usize> {
        match self {
            Self::Acknowledged { node, .. }
            | Self::Read { node, .. }
            | Self::Flushed { node, .. } => Some(*node),
            _ => None,
        }
    }

    /// Parses a line; `None` if it is not an entry.
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let (kind, words): (_, Vec<&str>) = (words.next()?, words.collect());
        let number = |index: usize| words.get(index)?.parse::<u64>().ok();
        let node = |index: usize| words.get(index)?.parse::<usize>().ok();
        let seen = |index: usize| match words.get(index) {
            Some(&"-") => Some(None),
            _ => number(index).map(Some),
        };
        Some(match (kind, words.len()) {
            ("w", 3) => Self::Sent {
                sequence: number(0)?,
                block: number(1)?,
                node: node(2)?,
            },
            ("a", 2) => Self::Acknowledged {
                sequence: number(0)?,
                node: node(1)?,
            },
            ("f", 2) => Self::Flushed {
                acknowledged: number(0)?,
                node: node(1)?,
            },
            ("e", _) => Self::Failed {
                sequence: number(0)?,
                words: words[1..].join(" "),
            },
            ("r", 4) => Self::Read {
                block: number(0)?,
                floor: number(1)?,
                seen: seen(2)?,
                node: node(3)?,
            },
            ("q", 1) => Self::Asked { block: number(0)? },
            ("p", 1) => Self::CachesLost {
                acknowledged: number(0)?,
            },
            ("c", 1) => Self::On {
                connection: number(0)?,
            },
            ("o", 1) => Self::Probed {
                connection: number(0)?,
            },
            ("z", 1) => Self::ProbeAnswered { node: node(0)? },
            ("b", 0) => Self::SurveyBegun,
            ("s", 0) => Self::Surveyed,
            ("l", 1) => Self::MayLose { count: number(0)? },
            ("d", 3) => Self::Held {
                block: number(0)?,
                seen: seen(1)?,
                node: node(2)?,
            },
            _ => return None,
        })
    }
}

/// A journal that is being written. Its entries are only certain to be in the file after [`Journal::close`]:
/// the writer outlives every fault, so nothing needs to be durable earlier.
pub struct Journal(BufWriter<File>);

impl Journal {
    /// Opens a new journal, or continues an existing one.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        Ok(Self(BufWriter::new(file)))
    }

    pub fn note(&mut self, entry: &Entry) -> Result<()> {
        writeln!(self.0, "{entry}").map_err(failed("writing the journal"))
    }

    pub fn close(mut self) -> Result<()> {
        self.0.flush().map_err(failed("writing the journal"))
    }
}

/// Reads all entries of a journal. An invalid line is an error, since it could hide a loss.
pub fn read(path: &Path) -> io::Result<Vec<Entry>> {
    let invalid = |line: &str| io::Error::other(format!("not a journal line: {line}"));
    let parse = |line: &str| Entry::parse(line).ok_or_else(|| invalid(line));
    fs::read_to_string(path)?.lines().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_reads_back_as_written() {
        for entry in [
            Entry::Sent {
                sequence: 1,
                block: 2,
                node: 0,
            },
            Entry::Acknowledged {
                sequence: u64::MAX,
                node: 1,
            },
            Entry::Flushed {
                acknowledged: 7,
                node: 1,
            },
            Entry::Failed {
                sequence: 3,
                words: "input/output error".to_owned(),
            },
            Entry::Read {
                block: 9,
                floor: 3,
                seen: Some(4),
                node: 1,
            },
            Entry::Read {
                block: 9,
                floor: 3,
                seen: None,
                node: 0,
            },
            Entry::Asked { block: 9 },
            Entry::CachesLost { acknowledged: 7 },
            Entry::On { connection: 3 },
            Entry::Probed { connection: 3 },
            Entry::ProbeAnswered { node: 1 },
            Entry::SurveyBegun,
            Entry::Surveyed,
            Entry::MayLose { count: 272 },
            Entry::Held {
                block: 9,
                seen: Some(0),
                node: 1,
            },
            Entry::Held {
                block: 9,
                seen: None,
                node: 0,
            },
        ] {
            assert_eq!(Entry::parse(&entry.to_string()), Some(entry));
        }
    }

    #[test]
    fn garbage_is_no_entry() {
        for line in [
            "",
            "w",
            "e",
            "w 1",
            "w 1 2 3 4",
            "a x 1",
            "r 1 2 3",
            "d 1 x 0",
            "z 1 2",
        ] {
            assert_eq!(Entry::parse(line), None, "{line}");
        }
    }
}
