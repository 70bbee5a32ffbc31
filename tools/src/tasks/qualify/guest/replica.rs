//! Reads the blocks that the test guest of `twinadm qualify` has written from this host's own replica, bypassing the
//! daemon and the page cache.
//!
//! The guest writes record N to block N. Reading them shows whether a write is missing, and watching them arrive shows
//! how long the guest pauses, for example in a migration.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use twinblk_api::{Code, ErrorReport};
use twinblk_host::files::open_direct;
use twinblk_host::image::{CHUNK_LEN, RawImage};
use twinblk_host::wait::sleep;

use super::records::{BLOCK_LEN, BLOCKS, Record};
use crate::client::bench::load::Buffer;
use crate::client::orders::snapshot;
use crate::context::Context;
use crate::context::clock::now;
use crate::tasks::advice::cannot;
use crate::tasks::qualify::scratch::NAME;

/// The resolution of a measured pause.
const WATCH_INTERVAL: Duration = Duration::from_millis(20);

/// The disk of the scratch volume on this host.
pub(super) struct Replica(pub(super) PathBuf);

impl Replica {
    pub(super) fn here(context: &Context) -> Result<Self, ErrorReport> {
        let status = snapshot(context, Some(NAME))?;
        let mut volumes = status.resources.iter().flat_map(|it| &it.volumes);
        let path = volumes.find_map(|volume| volume.disk_path.as_deref());
        path.map(|path| Self(path.into())).ok_or_else(|| {
            let what = format!("the replica of {NAME} cannot be read");
            let why = format!("it has no disk on {}", status.node);
            Code::DeviceFailed.error(what, why)
        })
    }

    /// The record in each block, at least up to the block `highest`.
    pub(super) fn records(&self, highest: u32) -> Result<Vec<Option<Record>>, ErrorReport> {
        let len = offset_of(highest.min(BLOCKS) + 1);
        let read = || -> io::Result<_> {
            let (mut image, mut records) = (RawImage::open(&self.0, len)?, Vec::new());
            for offset in (0..len).step_by(CHUNK_LEN) {
                let blocks = image.read_chunk(offset)?.chunks(BLOCK_LEN);
                records.extend(blocks.map(Record::in_block));
            }
            Ok(records)
        };
        read().map_err(cannot("read", &self.0))
    }

    /// Watches the records after `known` arrive until `is_over`, and returns the longest time without one.
    ///
    /// Both replicas get each record, so this times a migration on one clock. Only the time in which a record was seen
    /// to be absent counts: a busy host does not add the delays of this thread.
    pub(super) fn longest_pause(
        &self,
        known: u32,
        is_over: &AtomicBool,
    ) -> Result<Duration, ErrorReport> {
        let watch = || -> io::Result<_> {
            let (disk, mut block) = (open_direct(&self.0)?, Buffer::new(BLOCK_LEN));
            let (mut next, mut arrived, mut longest) = (known + 1, now(), Duration::ZERO);
            while !is_over.load(Ordering::Relaxed) {
                let waited = arrived.elapsed();
                disk.read_exact_at(block.bytes_mut(), offset_of(next))?;
                if Record::in_block(block.bytes()).is_some() {
                    (next, arrived) = (next + 1, now());
                } else {
                    longest = longest.max(waited);
                    sleep(WATCH_INTERVAL);
                }
            }
            Ok(longest)
        };
        watch().map_err(cannot("read", &self.0))
    }
}

fn offset_of(block: u32) -> u64 {
    u64::from(block) * BLOCK_LEN as u64
}
