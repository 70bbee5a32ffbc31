//! Whether an acknowledged write was lost. This is judged from outside the machines, by the guest's journal and the
//! bytes of both data disks, never by what twinblk reports.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use xtask::at;

use super::guest::{self, Journal};
use super::network::Node;

/// LVM aligns logical volumes to this many bytes.
pub(super) const VOLUME_ALIGNMENT: usize = 1 << 20;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    /// The guest continues after the last record on its disk, so it repeats a number only if that record was lost, or
    /// if it runs on both hosts.
    #[error("record {record} was acknowledged twice: it was lost, or the guest ran on both hosts")]
    AcknowledgedTwice { record: u16 },
    #[error("the guest got an I/O error for record {record}")]
    IoError { record: u16 },
    #[error("the guest's volume is not on {host}'s disk")]
    NoVolume { host: Node },
    /// e2fsck rejects the guest's filesystem, of which `copy` is a copy.
    #[error("the guest's filesystem on {host}'s disk is damaged: see `e2fsck -fn {copy}`")]
    Damaged { host: Node, copy: PathBuf },
    #[error("{host}'s disk lacks acknowledged records: {records:?}")]
    Missing { host: Node, records: Vec<u16> },
}

/// The records that were acknowledged, on either host.
pub(super) fn acknowledged(journals: &[Journal]) -> Result<BTreeSet<u16>> {
    if let Some(&record) = journals.iter().flat_map(|it| &it.failed).next() {
        bail!(Violation::IoError { record });
    }
    let mut records = BTreeSet::new();
    for &record in journals.iter().flat_map(|it| &it.acknowledged) {
        if !records.insert(record) {
            bail!(Violation::AcknowledgedTwice { record });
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
    let start = start.ok_or(Violation::NoVolume { host })?;
    check_records(host, records, |record| {
        holds(
            start + guest::record_offset(record),
            &guest::record_bytes(record),
        )
    })
}

/// Fails unless `host` has each of the records.
pub(super) fn check_records(
    host: Node,
    all: &BTreeSet<u16>,
    has: impl Fn(u16) -> bool,
) -> Result<()> {
    let records = Vec::from_iter(all.iter().copied().filter(|record| !has(*record)));
    ensure!(records.is_empty(), Violation::Missing { host, records });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    fn violation<T: std::fmt::Debug>(result: Result<T>) -> Violation {
        result.unwrap_err().downcast().unwrap()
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
