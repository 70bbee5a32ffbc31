//! Marks blocks in the metadata of a stopped node. A guest would take minutes and 4 GiB to write a million.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Result;
use replicator::meta::Loader;
use replicator::types::{BlockCount, BlockIndex, BlockRange, ByteLen, SplitMix64};

/// Marks `count` blocks, one at a random place in each of `count` equal parts of the volume.
pub(crate) fn scatter(path: &Path, count: u64) -> Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut loader = Loader::new(ByteLen(file.metadata()?.len()));
    let mut bytes = Vec::new();
    while let Some(range) = loader.next_read() {
        bytes.resize(usize::try_from(range.len().0)?, 0);
        file.read_exact_at(&mut bytes, range.offset().0)?;
        loader.feed(&bytes);
    }
    let mut bitmap = loader.finish()?.bitmap;
    let part = bitmap.size().0 / count.max(1);
    let mut random = SplitMix64::new(0);
    for nr in 0..count {
        let block = BlockIndex(nr * part + random.next_u64() % part);
        bitmap.set(BlockRange::new(block, BlockCount(1)));
    }
    for nr in Vec::from_iter(bitmap.pages_with_new_marks()) {
        let page = bitmap.write_page(nr);
        file.write_all_at(&page.bytes, page.offset.0)?;
    }
    Ok(file.sync_all()?)
}
