//! Whether an acknowledged write was lost. This is judged from outside the machines, by the guest's journal and the
//! bytes of both data disks, never by what twinblk reports.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::error::{Error, Result, at};
use super::guest::{self, Journal};
use super::network::Node;

/// LVM aligns logical volumes to this many bytes.
pub(super) const VOLUME_ALIGNMENT: usize = 1 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Violation {
    /// The guest continues after the last record on its disk, so it repeats a number only if that record was lost, or
    /// if it runs on both hosts.
    AcknowledgedTwice {
        record: u16,
    },
    IoError {
        record: u16,
    },
    NoVolume {
        host: Node,
    },
    /// e2fsck rejects the guest's filesystem, of which `copy` is a copy.
    Damaged {
        host: Node,
        copy: PathBuf,
    },
    Missing {
        host: Node,
        records: Vec<u16>,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AcknowledgedTwice { record } => write!(
                f,
                "record {record} was acknowledged twice: it was lost, or the guest ran on both hosts"
            ),
            Self::IoError { record } => write!(f, "the guest got an I/O error for record {record}"),
            Self::NoVolume { host } => write!(f, "the guest's volume is not on {host}'s disk"),
            Self::Damaged { host, copy } => write!(
                f,
                "the guest's filesystem on {host}'s disk is damaged: see `e2fsck -fn {}`",
                copy.display()
            ),
            Self::Missing { host, records } => {
                write!(f, "{host}'s disk lacks acknowledged records: {records:?}")
            }
        }
    }
}

/// The records that were acknowledged, on either host.
pub(super) fn acknowledged(journals: &[Journal]) -> Result<BTreeSet<u16>> {
    if let Some(&record) = journals.iter().flat_map(|it| &it.failed).next() {
        return Err(Error::Violation(Violation::IoError { record }));
    }
    let mut records = BTreeSet::new();
    for &record in journals.iter().flat_map(|it| &it.acknowledged) {
        if !records.insert(record) {
            return Err(Error::Violation(Violation::AcknowledgedTwice { record }));
        }
    }
    Ok(records)
}

/// Checks that a host's data disk has these records, in the last logical volume that begins with `boot_sector`: an
/// earlier one is the disk from which the guest was copied.
pub(super) fn check_replica(
    host: Node,
    disk: &Path,
    boot_sector: &[u8],
    records: &BTreeSet<u16>,
) -> Result<()> {
    let file = File::open(disk).map_err(at(disk))?;
    let len = file.metadata().map_err(at(disk))?.len();
    let holds = |offset: u64, expected: &[u8]| {
        let mut bytes = vec![0; expected.len()];
        file.read_exact_at(&mut bytes, offset).is_ok() && bytes == expected
    };
    let starts = (0..len).step_by(VOLUME_ALIGNMENT);
    let start = starts.filter(|&offset| holds(offset, boot_sector)).max();
    let start = start.ok_or(Error::Violation(Violation::NoVolume { host }))?;
    let is_missing = |&it: &u16| !holds(start + guest::record_offset(it), &guest::record_bytes(it));
    let records: Vec<u16> = records.iter().copied().filter(is_missing).collect();
    match records.is_empty() {
        true => Ok(()),
        false => Err(Error::Violation(Violation::Missing { host, records })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    fn violation<T: fmt::Debug>(result: Result<T>) -> Violation {
        match result {
            Err(Error::Violation(violation)) => violation,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_write_in_flight_may_be_missing_from_the_journal_but_none_may_be_repeated() {
        let after_takeover =
            |survivor| acknowledged(&["[B0000][W0001][W0002]", survivor].map(Journal::parse));
        assert_eq!(after_takeover("[B0003][W0004]").unwrap(), [1, 2, 4].into());
        let lost = violation(after_takeover("[B0001][W0002]"));
        assert_eq!(lost, Violation::AcknowledgedTwice { record: 2 });
        let failed = violation(after_takeover("[B0002][E0003][W0003]"));
        assert_eq!(failed, Violation::IoError { record: 3 });
    }

    #[test]
    fn a_replica_needs_every_byte_of_every_acknowledged_record() {
        let dir = TestDir::new("hosts-verdict");
        let (host, disk, start) = (Node::KvmB, dir.join("data"), 5 << 20);
        let file = File::create(&disk).unwrap();
        let check = |records: &[u16]| {
            check_replica(host, &disk, b"boot", &records.iter().copied().collect())
        };
        let write = |bytes: &[u8], offset| file.write_all_at(bytes, start + offset).unwrap();
        for record in [1, 2, 9] {
            write(&guest::record_bytes(record), guest::record_offset(record));
        }
        assert_eq!(violation(check(&[1])), Violation::NoVolume { host });
        write(b"boot", 0);
        check(&[1, 2, 9]).unwrap();
        write(&[0], guest::record_offset(2) + guest::BLOCK_LEN - 1);
        let records = vec![2, 3];
        let missing = violation(check(&[1, 2, 3, 9]));
        assert_eq!(missing, Violation::Missing { host, records });
    }
}
