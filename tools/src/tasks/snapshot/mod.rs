//! Named snapshots of a resource (docs/snapshots.md). Each host keeps its own copy of a snapshot, as an LVM snapshot or
//! a reflink of its replica.
//!
//! | file | job |
//! |---|---|
//! | here | requests to the daemons |
//! | `verbs.rs`, `rollback.rs`, `clone.rs` | the commands |
//! | `create.rs`, `scrub.rs` | take a snapshot, and check it if the resource has checksums |
//! | `replace/` | overwrites a resource with a snapshot or backup (`source.rs`), for rollback, clone and restore |
//! | `guest.rs`, `omissions.rs` | the guest's definition in a snapshot, and its disks that a snapshot lacks |
//! | `storage.rs` | the worker's jobs on LVM, reflinks and exports |

mod clone;
mod compare;
mod create;
pub(crate) mod guest;
mod listing;
mod nodes;
mod omissions;
pub(crate) mod replace;
mod reservation;
mod rollback;
mod scrub;
mod source;
pub(crate) mod storage;
mod verbs;

use twinblk_api::{
    Code, ContentQuery, ContentReport, ErrorReport, Generations, GuestStateReport,
    ResourceIdentity, SnapshotReport, SnapshotStep, Verb, snapshot_order,
};

pub(crate) use self::clone::check_no_unfinished_clone;
pub(crate) use self::create::create;
pub(crate) use self::listing::Listing;
use self::nodes::ReplicaPair;
pub(crate) use self::omissions::Coverage;
pub(crate) use self::reservation::Reservation;
pub(crate) use self::rollback::recover;
pub(crate) use self::source::{ReadChunk, SavedVolume, Source};
pub(crate) use self::verbs::snapshot;
use crate::client;
use crate::context::Context;
use twinblk_host::rpc::{self, Rpc};

/// The snapshots of `resource` on both hosts. An unreachable peer is listed as away.
pub(crate) fn list(context: &Context, resource: &str) -> Result<Listing, ErrorReport> {
    let nodes = ReplicaPair::of(context, resource)?.names;
    list_on(context, resource, &nodes)
}

/// Like [`list`], but does not ask the other host.
pub(crate) fn list_local(context: &Context, resource: &str) -> Result<Listing, ErrorReport> {
    let nodes = ReplicaPair::of(context, resource)?.names;
    list_on(context, resource, &nodes[..1])
}

/// Like [`list`], but lists only this host's copies for a left-over, which is a resource that was removed while this
/// host was away. What the other host has under that name belongs to another resource.
fn list_own(context: &Context, resource: &str) -> Result<Listing, ErrorReport> {
    let mut nodes = ReplicaPair::of(context, resource)?;
    if nodes.status.removed {
        nodes.names.truncate(1);
    }
    list_on(context, resource, &nodes.names)
}

/// Lists the copies on `nodes`, of which the first is this host.
fn list_on(context: &Context, resource: &str, nodes: &[String]) -> Result<Listing, ErrorReport> {
    let mut listing = Listing {
        here: nodes[0].clone(),
        copies: Vec::new(),
        away: Vec::new(),
    };
    for node in nodes.iter().cloned() {
        let request = rpc::list_snapshots(resource);
        match ask(context, Some(&node), resource, request) {
            Ok(report) => {
                let copies = report.snapshots.into_iter();
                listing
                    .copies
                    .extend(copies.map(|copy| (node.clone(), copy)));
            }
            Err(report) if node != listing.here && is_away(&report) => listing.away.push(node),
            Err(report) => return Err(report),
        }
    }
    listing
        .copies
        .sort_by_key(|(node, info)| (snapshot_order(info), node.clone()));
    Ok(listing)
}

/// Removes the copies that exist, except on a peer that is away.
fn remove(context: &Context, resource: &str, name: &str) -> Result<(), ErrorReport> {
    let nodes = ReplicaPair::of(context, resource)?.names;
    for (nr, node) in nodes.iter().enumerate() {
        match remove_on(context, resource, name, node) {
            // The first node is this host. Only the peer may be away.
            Err(report) if nr > 0 && is_away(&report) => {}
            removed => removed?,
        }
    }
    Ok(())
}

/// Removes the copy of `node`, if it has one.
pub(crate) fn remove_on(
    context: &Context,
    resource: &str,
    name: &str,
    node: &str,
) -> Result<(), ErrorReport> {
    let (name, id) = (name.to_owned(), None);
    let request = rpc::snapshot_step(resource, SnapshotStep::Remove { name, id });
    ask(context, Some(node), resource, request).map(drop)
}

/// The guest's state in this host's copy of a snapshot.
pub(crate) fn guest_state(
    context: &Context,
    resource: &str,
    name: &str,
) -> Result<Option<GuestStateReport>, ErrorReport> {
    let request = rpc::snapshot_guest_state(resource, name);
    ask(context, None, resource, request)
}

/// Refuses to remove a resource that has snapshots on this node: afterwards no command would find them.
pub(crate) fn check_no_snapshots(
    context: &Context,
    node: &str,
    resource: &str,
) -> Result<(), ErrorReport> {
    let report = match ask(context, Some(node), resource, rpc::list_snapshots(resource)) {
        Ok(report) => report,
        // A denied permission is ignored, since any user may run `remove --dry-run`.
        Err(report) if !is_away(&report) && report.id != Code::Permission => {
            return Err(report);
        }
        _ => return Ok(()),
    };
    if report.snapshots.is_empty() {
        return Ok(());
    }
    let what = format!("{resource} is not removed");
    let why = format!("it has snapshots on {node}");
    let steps = report.snapshots.iter();
    let steps = steps.map(|copy| {
        format!(
            "on {node}: twinadm snapshot remove {resource} {}",
            copy.name
        )
    });
    Err(Code::SnapshotExists.error(what, why).steps(steps))
}

/// The generation of each volume, which tells it from an earlier volume with the same number.
pub(crate) fn generations(context: &Context, resource: &str) -> Result<Generations, ErrorReport> {
    Ok(query(context, None, resource, ContentQuery::Generations(None))?.generations)
}

/// The id that tells the resource from others with its name.
pub(crate) fn identity(
    context: &Context,
    resource: &str,
) -> Result<Option<ResourceIdentity>, ErrorReport> {
    Ok(query(context, None, resource, ContentQuery::Identity)?.identity)
}

/// The local daemon's snapshot state of the resource, including the lock of an unfinished rollback or restore.
fn show(context: &Context, resource: &str) -> Result<SnapshotReport, ErrorReport> {
    ask(context, None, resource, rpc::snapshot_state(resource))
}

/// Asks `node`, or the daemon here, about the content of the resource's replica or snapshots.
fn query(
    context: &Context,
    node: Option<&str>,
    resource: &str,
    query: ContentQuery,
) -> Result<ContentReport, ErrorReport> {
    Ok(client::send(context, node, rpc::content(resource, query))?)
}

/// Has `node`, or the daemon here, carry out a verb.
fn command(context: &Context, node: Option<&str>, verb: Verb) -> Result<(), ErrorReport> {
    Ok(client::send(context, node, rpc::verb(verb)).map(drop)?)
}

/// Whether the error means that a node cannot take part: it is unreachable, too old, or does not know the resource.
fn is_away(report: &ErrorReport) -> bool {
    let ids = [
        Code::NodeUnreachable,
        Code::BadRequest,
        Code::NoSuchResource,
    ];
    ids.contains(&report.id)
}

/// Passes `--timeout` to the daemon, and extends the request's own timeout by it, since it limits only one part of the
/// work.
fn with_timeout<R>(context: &Context, request: Rpc<R>) -> Rpc<R> {
    let time = request
        .time()
        .saturating_add(context.timeout.unwrap_or_default());
    request
        .with_time(Some(time))
        .with_callee_timeout(context.timeout)
}

/// Sends a request to `node`, or to the daemon here, and prints its progress under the name of the `resource`.
fn ask<R>(
    context: &Context,
    node: Option<&str>,
    resource: &str,
    request: Rpc<R>,
) -> Result<R, ErrorReport> {
    client::begin(context, node, with_timeout(context, request))?
        .finish(|message| context.tell_result(&format!("{resource}: {message}")))
        .map_err(Into::into)
}
