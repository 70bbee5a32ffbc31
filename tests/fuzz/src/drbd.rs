//! DRBD's configuration, as files or as a dump, and its import.
//!
//! Beyond "does not panic": a mistake has a place within the text, and every result is a configuration that
//! twinblk accepts.

// SPDX-License-Identifier: MIT OR Apache-2.0

use tools::drbd::metadata::{self, SUPERBLOCK_LEN};
use tools::import_drbd::import_text;
use twinblk_host::config::{FileKind, SourceFile, parse};

/// Fuzzes one file.
pub fn import(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    match import_text(&text) {
        Ok(Some(made)) => {
            let file = SourceFile {
                kind: FileKind::Cluster,
                path: "made".to_owned(),
                text: made,
            };
            let checked = parse(&[file]);
            assert!(checked.is_ok(), "{checked:?}");
        }
        Ok(None) => {}
        Err(mistake) => {
            assert!(mistake.at.start <= mistake.at.end && mistake.at.start <= text.len())
        }
    }
}

/// Fuzzes the superblock on a disk that DRBD had: the first bytes of its page.
pub fn superblock(data: &[u8]) {
    let mut page = [0; SUPERBLOCK_LEN];
    let len = data.len().min(SUPERBLOCK_LEN);
    page[..len].copy_from_slice(&data[..len]);
    if let Some(superblock) = metadata::decode(&page) {
        let clean = superblock.apart().is_none() && superblock.state.fault().is_none();
        assert!(!clean || !superblock.out_of_sync, "{superblock:?}");
    }
}
