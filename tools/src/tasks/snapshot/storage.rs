//! The worker's part of a snapshot: one step on this host's storage.

use std::io;

use twinblk_api::{
    ContentReport, ErrorReport, GrowthRequest, Reply, ServedVolume, SnapshotReport, StorageOrder,
    exit,
};
use twinblk_host::image::{CHUNK_LEN, RawImage, chunk_len, digest};
pub(super) use twinblk_host::snapshot::named::FULL_PERCENT;
use twinblk_host::snapshot::{growth, named};
use twinblk_host::wait::Timeout;

use super::source::unreadable;
use crate::client::nbd::Nbd;
use crate::context::{Context, Failure};
use crate::tasks::provision::attribute_to_node;

/// Carries out the request, and prints the reply in the form of the control socket.
pub(crate) fn run(context: &Context, request: StorageOrder) -> Result<u8, Failure> {
    let reply = match named::execute(request) {
        Ok(snapshots) => Reply::Snapshots(Box::new(SnapshotReport {
            snapshots,
            ..SnapshotReport::default()
        })),
        Err(error) => Reply::Error(attribute_to_node(&context.local_node(), error.into())),
    };
    context.put_json(&reply, true)?;
    Ok(exit::OK)
}

pub(crate) fn grow(context: &Context, requests: &[GrowthRequest]) -> Result<u8, Failure> {
    let report = ContentReport {
        rooms: requests.iter().map(growth::grow).collect(),
        ..ContentReport::default()
    };
    put_content(context, Ok(report))
}

pub(crate) fn read_served(
    context: &Context,
    volume: &ServedVolume,
    size: u64,
    offsets: &[u64],
) -> Result<u8, Failure> {
    let mut report = ContentReport::default();
    let read = served_digests(volume, size, offsets).map(|digests| report.digests = digests);
    let read = read.map_err(|error| unreadable("the served volume", &error));
    put_content(context, read.map(|()| report))
}

/// `None` for a chunk that the daemon cannot serve.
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
                Ok(nbd
                    .try_read_at(*offset, chunk)?
                    .ok()
                    .map(|()| digest(chunk)))
            };
            offsets.iter().map(read).collect()
        }
    }
}

fn put_content(
    context: &Context,
    answer: Result<ContentReport, ErrorReport>,
) -> Result<u8, Failure> {
    context.put_json(&answer, true)?;
    Ok(exit::OK)
}
