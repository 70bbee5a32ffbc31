//! The loads with which `bench` and `qualify` measure a disk or a volume, and what both conclude from them.

pub(crate) mod export;
pub(crate) mod load;

use std::time::Duration;

use replicator::admin::{ErrorReport, Request, Response, Verb, VolumeStatus};
use replicator::types::Compression;
use twinblk_host::config::{Extensions, read_sources};

use super::orders::unexpected;
use super::{CONNECT_PATIENCE, Conversation};
use crate::context::Context;

/// How long a reservation may take: the daemon's own orders take 15 s at most.
pub(crate) const RESERVING: Duration = Duration::from_secs(20);

/// The path of the NBD socket and the export name of a volume.
pub(crate) fn export_of(volume: &VolumeStatus) -> Option<(String, String)> {
    let uri = volume.export.as_deref()?;
    let (export, socket) = uri.strip_prefix("nbd+unix:///")?.split_once("?socket=")?;
    Some((socket.to_owned(), export.to_owned()))
}

/// Reserves the volume for this process until the returned value is dropped. With `alone` it is disconnected
/// from its peer for that time.
pub(crate) fn reserve(
    context: &Context,
    name: &str,
    alone: bool,
) -> Result<Conversation, ErrorReport> {
    let resource = name.to_owned();
    let request = Request {
        node: context.node.clone(),
        ..Verb::Reserve { resource, alone }.into()
    };
    let mut conversation = Conversation::begin(
        &context.run_dir,
        CONNECT_PATIENCE,
        &request,
        Some(RESERVING),
    )?;
    match conversation.next_answer()? {
        Response::Progress { .. } => Ok(conversation),
        _ => Err(unexpected()),
    }
}

pub(crate) fn is_compression_on(context: &Context) -> bool {
    let files = read_sources(&context.config_dir).unwrap_or_default();
    !files.is_empty() && Extensions::of(&files).compression != Compression::Off
}

/// The part that explains a rate, with its share. Each part comes with the rate as a share of what it achieves alone.
pub(crate) fn bottleneck<T>(shares: impl IntoIterator<Item = (T, f64)>) -> Option<(T, f64)> {
    /// From this share of a limit on, the limit explains the rate.
    const NEAR: f64 = 0.7;
    let near = shares.into_iter().filter(|(_, share)| *share >= NEAR);
    near.max_by(|a, b| a.1.total_cmp(&b.1))
}
