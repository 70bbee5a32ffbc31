//! `create`, `adopt` and `volume add`: one command makes everything that a resource or a volume needs on both nodes.
//!
//! A node changes only its own disks and files. The command sends an order to each node's daemon, which runs a twinadm
//! worker for that node's part. There are three kinds of order:
//!
//! | order | worker | purpose |
//! |---|---|---|
//! | `PartOrder` | `part` | a new resource: its file, first disk and metadata |
//! | `DiskOrder` | `disks` | further or larger disks for a served resource |
//! | `ReplicaOrder` | `new_replica` | all disks and metadata for a replacement replica |
//!
//! All three examine a single disk through `target`, and check and make their disks through `changes`. This file has
//! the helpers for sending orders.

mod add_volume;
mod adopt;
mod changes;
mod create;
mod disks;
mod file;
pub(crate) mod mirrored;
pub(crate) mod new_replica;
mod new_resource;
mod new_volumes;
mod node_orders;
mod part;
mod plan;
mod pool;
pub(crate) mod relocation;
mod snapshot_support;
mod space;
mod target;
pub(crate) mod volume_plan;

use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::meta::MetaOptions;
use twinblk_api::{
    Allocation, Code, DiskOrder, ErrorReport, NodePath, PartOrder, PartReport, PartStep,
    ResourceStatus, Verb,
};
use twinblk_host::config::Config;
use twinblk_host::rpc;

use crate::cli::selector::Selector;
use crate::client;
use crate::client::wait::Goal;
use crate::context::{Context, Output};
use crate::tasks::replica::beside::place;
use crate::tasks::resource::{await_goal, status_of};

pub(crate) use add_volume::{Addition, add_volume};
pub(crate) use adopt::adopt;
pub(crate) use create::create;
pub(crate) use disks::run_disks_part;

pub(crate) use new_resource::{NewResource, check_thin_resource, ensure_thin_resource};
pub(crate) use new_volumes::{NewVolume, check_volumes, ensure_volume, next_volume};
pub(crate) use part::{attribute_to_node, part_report, run_part};
pub(crate) use pool::{
    check_in_pools, check_pool_nodes, disks_of_volume, first_disk_in, is_in_pool, place_named_for,
    pool_of, pool_text,
};
pub(crate) use space::check_place;

/// Long enough for two healthy nodes to connect, and to find that their zeroed disks need no resync.
const SOON: Duration = Duration::from_secs(5);

/// The metadata path for each of the order's two disks, for a volume of `size` bytes. Every node computes the same
/// result.
fn metas(order: &PartOrder, size: u64) -> [PathBuf; 2] {
    let name = &order.resource;
    let metas = order.disks.each_ref();
    let metas = metas.map(|disk| place(name, &disk.path, Some(size), MetaOptions::default()).path);
    let [a, b] = &order.disks;
    if metas[0] != metas[1] || a.path == b.path {
        return metas.map(PathBuf::from);
    }
    // The metadata are not beside the disks, and both nodes may be on one machine, so each gets its own name.
    let [path, _] = metas;
    let path = Path::new(&path);
    [a, b].map(|disk| path.with_file_name(format!("{name}.{}.md", disk.node)))
}

/// Refuses to use one disk for two nodes on the same machine, as in a trial setup. `next` makes the advice from the
/// names of both nodes.
fn check_distinct_disks(
    config: &Config,
    disks: &[NodePath; 2],
    next: impl FnOnce(&str, &str) -> String,
) -> Result<(), ErrorReport> {
    let [a, b] = disks;
    if !config.is_loopback() || a.path != b.path {
        return Ok(());
    }
    let what = format!("both nodes would use {}", a.path);
    let report = Code::DeviceTwice.error(what, "they are on one machine");
    Err(report.next(next(&a.node, &b.node)))
}

/// The basic [`DiskOrder`], to which callers add disks. As it is, it only checks that the metadata have room for a
/// resource of `total` bytes.
fn disk_order(resource: &str, total: u64) -> DiskOrder {
    DiskOrder {
        step: PartStep::Look,
        resource: resource.to_owned(),
        create: Vec::new(),
        allocation: Allocation::Thick,
        existing: Vec::new(),
        extend: None,
        total,
    }
}

/// The steps in a node's report, each prefixed with the node's name.
pub(crate) fn steps_of(node: &str, report: &PartReport) -> Vec<String> {
    Vec::from_iter(report.steps.iter().map(|step| format!("{node}: {step}")))
}

/// Lets `node` carry out the order, and returns what it does or would do.
/// `warn` gets the node's warnings about the place of new disks.
fn request_disks(
    context: &Context,
    node: &str,
    order: DiskOrder,
    warn: impl FnMut(&str),
) -> Result<Vec<String>, ErrorReport> {
    let order = Box::new(order);
    let pending = client::begin(context, Some(node), rpc::part(Verb::Disks { order }))?;
    let report = pending.finish(warn)?;
    Ok(steps_of(node, &report))
}

/// Sends a request for a node's part, and prints the messages that come meanwhile.
pub(crate) fn request_part(
    context: &Context,
    node: &str,
    verb: Verb,
) -> Result<PartReport, ErrorReport> {
    let pending = client::begin(context, Some(node), rpc::part(verb))?;
    Ok(pending.finish(|message| context.tell(&format!("{node}: {message}")))?)
}

/// What the daemon of `node` says of the resource; `None` if it does not know it.
pub(crate) fn known(
    context: &Context,
    resource: &str,
    node: &str,
) -> Result<Option<ResourceStatus>, ErrorReport> {
    match status_of(&context.at(node), resource) {
        Ok(status) => Ok(Some(status)),
        Err(report) if report.id == Code::NoSuchResource => Ok(None),
        Err(report) => Err(report),
    }
}

/// Whether the resource reaches `goal` within [`SOON`], as `node` sees it.
fn reaches_goal_soon(context: &Context, node: &str, resource: &str, goal: Goal) -> bool {
    let soon = Context {
        timeout: Some(SOON),
        quiet: true,
        ..context.at(node)
    };
    await_goal(&soon, Selector::of(resource), goal).is_ok()
}

/// The name of the node whose daemon listens on the local control socket.
pub(crate) fn answering(context: &Context) -> Result<String, ErrorReport> {
    Ok(client::send(context, None, rpc::version())?.node)
}

/// The context for a command that runs as a step of another one. It is never a dry run, and prints no JSON result of
/// its own: if the outer command prints JSON, the step is quiet.
pub(crate) fn substep_context(context: &Context) -> Context {
    Context {
        dry_run: false,
        quiet: context.quiet || context.output == Output::Json,
        output: Output::Plain,
        ..context.clone()
    }
}

/// Like [`substep_context`], for a step that prints no messages at all.
pub(crate) fn quiet_substep_context(context: &Context) -> Context {
    Context {
        quiet: true,
        ..substep_context(context)
    }
}

/// The path and the size of a resource's first disk.
fn first_disk(status: &ResourceStatus) -> (Option<&str>, Option<u64>) {
    let first = status.volumes.first();
    let found = first.map(|volume| (volume.disk_path.as_deref(), volume.size_bytes));
    found.unwrap_or_default()
}
