//! The file of a voter store with any contents: it is refused, or the next start finds all that this one knows.
//!
//! The input is a list of patches for a small, valid file. A patch can correct the checksum of its sector, so that
//! values behind the checksum are reached.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use replicator::types::{ResourceId, VoterId};
use twinblk_host::voter_store::{StoreIdentity, VoterStore};
use twinblk_quorum::controller::VoterRecord;

use test_common::TestDir;

const FILE: &str = "voter-store";
const CLUSTER: &str = "lab";
const NODE: &str = "kvm-a";
const RESOURCES: [ResourceId; 2] = [ResourceId(1), ResourceId(2)];

const SECTOR_LEN: usize = 4096;
/// Offset of the last byte of a sector's sequence number, and of its checksum.
const SEQUENCE_END: usize = 23;
const CRC_AT: usize = SECTOR_LEN - 4;
/// Bytes of a patch: sector, place in the sector (two bytes), choices, and eight bytes to put there.
const PATCH_LEN: usize = 12;

static BASE: LazyLock<Vec<u8>> = LazyLock::new(base);

/// Fuzzes the start on a store: patches of twelve bytes.
pub fn open(data: &[u8]) {
    let mut file = BASE.clone();
    let (patches, _) = data.as_chunks::<PATCH_LEN>();
    for patch in patches {
        apply(&mut file, patch);
    }
    let dir = directory();
    fs::write(dir.join(FILE), &file).expect("a small file");
    if VoterStore::check(&dir, &identity()).is_err() {
        return;
    }
    // It may have counted all the starts that it can.
    let Ok(mut store) = VoterStore::open(&dir, &identity()) else {
        return;
    };
    let record = VoterRecord::default();
    let written = store.write(BTreeMap::from([(RESOURCES[0], record)]));
    written.expect("a store that was opened can be written");
    assert_eq!(store.record(RESOURCES[0]), Some(&record));
    for (resource, record) in store.records() {
        let again = VoterStore::look(&dir, (CLUSTER, NODE), resource);
        assert_eq!(again.expect("its own file"), Some(*record));
    }
}

fn apply(file: &mut [u8], patch: &[u8; PATCH_LEN]) {
    let sectors = file.len() / SECTOR_LEN;
    let start = usize::from(patch[0]) % sectors * SECTOR_LEN;
    let sector = &mut file[start..start + SECTOR_LEN];
    let at = usize::from(u16::from_le_bytes([patch[1], patch[2]])) % (SECTOR_LEN - 8);
    sector[at..at + 8].copy_from_slice(&patch[4..]);
    // Nobody writes that often: the next records would be refused.
    sector[SEQUENCE_END] &= 0x3f;
    if patch[3] & 1 != 0 {
        let crc = crc32c::crc32c(&sector[..CRC_AT]);
        sector[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
    }
}

/// A directory in memory, if there is such a filesystem: a start waits for the disk several times.
fn directory() -> TestDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        TestDir::under(memory, "fuzz")
    } else {
        TestDir::new("fuzz")
    }
}

fn identity() -> StoreIdentity {
    StoreIdentity {
        cluster: CLUSTER.to_owned(),
        node: NODE.to_owned(),
        fresh_voter: VoterId(7),
    }
}

/// The file of a store that knows two resources.
fn base() -> Vec<u8> {
    let dir = directory();
    let mut store = VoterStore::open(&dir, &identity()).expect("a new store");
    let records = RESOURCES.map(|resource| (resource, VoterRecord::default()));
    store.write(records.into()).expect("room for two records");
    fs::read(dir.join(FILE)).expect("its file")
}
