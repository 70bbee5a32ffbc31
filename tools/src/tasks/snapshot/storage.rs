//! The jobs on snapshots that the daemon hands to a twinadm worker process, since LVM and disks may hang: taking,
//! listing or removing this host's copy, extending thick LVM snapshots, and reading a served volume for a comparison.

use std::io;

use twinblk_api::{
    ContentReport, ErrorReport, GrowthRequest, Reply, ServedVolume, SnapshotReport, StorageOrder,
};
use twinblk_host::image::{CHUNK_LEN, RawImage, chunk_len, digest};
use twinblk_host::snapshot::{growth, named};
use twinblk_host::wait::Timeout;

use super::source::unreadable;
use crate::client::nbd::Nbd;

/// Carries out one step on this host's LVM volumes or image files. The reply has the snapshots that it concerns.
pub(crate) fn run(order: StorageOrder) -> Result<Reply, ErrorReport> {
    Ok(Reply::Snapshots(Box::new(SnapshotReport {
        snapshots: named::execute(order)?,
        ..SnapshotReport::default()
    })))
}

/// Extends thick snapshots, and reports the room that each has afterwards.
pub(crate) fn grow(requests: &[GrowthRequest]) -> ContentReport {
    ContentReport {
        rooms: requests.iter().map(growth::grow).collect(),
        ..ContentReport::default()
    }
}

/// Reads the chunks at `offsets` as a guest would, and reports their digests. `size` is the volume's, in bytes.
pub(crate) fn read_served(
    volume: &ServedVolume,
    size: u64,
    offsets: &[u64],
) -> Result<ContentReport, ErrorReport> {
    let digests = served_digests(volume, size, offsets);
    Ok(ContentReport {
        digests: digests.map_err(|error| unreadable("the served volume", &error))?,
        ..ContentReport::default()
    })
}

/// One digest for each offset; `None` for a chunk that the daemon cannot serve.
fn served_digests(
    volume: &ServedVolume,
    size: u64,
    offsets: &[u64],
) -> io::Result<Vec<Option<String>>> {
    match volume {
        ServedVolume::MappedDevice(path) => {
            let mut device = RawImage::open(path, size)?;
            let read = |offset: &u64| device.read_chunk(*offset).ok().map(digest);
            Ok(offsets.iter().map(read).collect())
        }
        ServedVolume::Export { socket, name } => {
            let mut nbd = Nbd::connect(socket, name, Timeout::Storage.get())?;
            let mut buffer = vec![0; CHUNK_LEN];
            let read = |offset: &u64| {
                let chunk = &mut buffer[..chunk_len(*offset, size)];
                let read = nbd.try_read_at(*offset, chunk)?;
                Ok(read.ok().map(|()| digest(chunk)))
            };
            offsets.iter().map(read).collect()
        }
    }
}
