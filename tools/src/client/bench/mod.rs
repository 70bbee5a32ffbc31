//! What `twinadm bench` and `twinadm qualify` share: the load generators for a disk (`load`) and for a volume's NBD
//! export (`export`), the reservation that keeps other clients off a volume meanwhile, and the rule that names the
//! bottleneck.

pub(crate) mod export;
pub(crate) mod load;

use replicator::types::Compression;
use twinblk_api::{ErrorReport, Verb, VolumeStatus};
use twinblk_host::config::{Scope, load};
use twinblk_host::rpc;

use super::Conversation;
use crate::client;
use crate::context::Context;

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
    let request = rpc::stream(Verb::Reserve { resource, alone });
    client::hold(context, context.node.as_deref(), request)
}

pub(crate) fn is_compression_on(context: &Context) -> bool {
    let loaded = load(&context.config_dir, Scope::Cluster);
    loaded.is_ok_and(|checked| checked.config.net.compression != Compression::Off)
}

/// The component, such as the link or a disk, that limits a measured rate. Each component comes with its *share*: the
/// measured rate divided by the rate that the component achieves alone. Returns the highest share, if it is near 1.
pub(crate) fn bottleneck<T>(shares: impl IntoIterator<Item = (T, f64)>) -> Option<(T, f64)> {
    /// From this share on, a component counts as saturated.
    const NEAR: f64 = 0.7;
    let near = shares.into_iter().filter(|(_, share)| *share >= NEAR);
    near.max_by(|a, b| a.1.total_cmp(&b.1))
}
