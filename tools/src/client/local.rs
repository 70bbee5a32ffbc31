//! Resolves the node name and the `RES[/VOL]` selectors for those `twinadm` commands that open this machine's disks and
//! metadata themselves, with or without a running daemon.
//!
//! Such commands cannot be forwarded to another node. Both hosts usually have the same device paths, so a wrong
//! `--node` would act on the wrong disks; it is refused here.

use std::path::Path;

use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::{Config, ResourceConfig, VolumeConfig};
use twinblk_host::rpc;

use crate::cli::selector::Selector;
use crate::context::Context;
use crate::{cli, client};

/// Name of the node whose devices are here: that of the daemon that answers, or else the one of `--node`, or else
/// this host's name.
///
/// # Errors
/// If `--node` names a node whose devices are on another host.
pub(crate) fn node_name(context: &Context, verb: &str) -> Result<String, ErrorReport> {
    let Ok(daemon) = client::query_if_running(&context.here(), rpc::version()) else {
        return node_name_without_daemon(context, verb);
    };
    match &context.node {
        Some(named) if *named != daemon.node => {
            let what = format!("{verb} for {named} cannot be run from here");
            let why = format!(
                "this is {}, but the devices of {named} are on {named}",
                daemon.node
            );
            Err(Code::NodeUnreachable.error(what, why).next(format!(
                "on {named}: twinadm {verb} RES; or here, with the --run-dir of its daemon"
            )))
        }
        _ => Ok(daemon.node),
    }
}

/// The node that `--node` names, or else the one of this host. Unlike [`node_name`], this is for commands that open no
/// device, so any node may be named.
pub(crate) fn named_node(context: &Context) -> String {
    let of_daemon = || client::query_if_running(context, rpc::version()).ok();
    let name = context.node.clone().or_else(|| Some(of_daemon()?.node));
    name.unwrap_or_else(|| context.local_node())
}

/// The node's name if no daemon answers. Refuses `--node` if this host's own name is that of another node: the paths
/// are the same on both hosts, the disks are not. Nodes on loopback are all on this machine.
fn node_name_without_daemon(context: &Context, verb: &str) -> Result<String, ErrorReport> {
    let named = context.local_node();
    let host = context.here().local_node();
    let config = context.usable_config();
    let host_is_a_node = |config: &Config| !config.is_loopback() && config.node_id(&host).is_some();
    // A `--run-dir` other than the default shows that the user means a further node on this machine.
    let is_local_node = named == host || context.run_dir != Path::new(cli::RUN_DIR);
    if is_local_node || !config.as_ref().is_some_and(host_is_a_node) {
        return Ok(named);
    }
    let what = format!("{verb} for {named} cannot be run from here");
    let why =
        format!("this host is {host}, and no daemon answers here that could forward the command");
    Err(Code::NodeUnreachable
        .error(what, why)
        .next(format!("on {named}: run the same command without --node")))
}

/// The data node called `name`.
///
/// # Errors
/// If there is none.
pub(crate) fn data_node(config: &Config, name: &str) -> Result<NodeId, ErrorReport> {
    match config.node_id(name) {
        Some(node) if node.is_data() => Ok(node),
        Some(_) => Err(Code::ArbitratorHoldsNoData.error(
            format!("{name} has no metadata"),
            "it is the arbitrator and holds no data",
        )),
        None => Err(no_such_node(config, name)),
    }
}

/// The error for `name`, which is this host's name or that of `--node`.
pub(crate) fn no_such_node(config: &Config, name: &str) -> ErrorReport {
    let names: Vec<_> = config.nodes.iter().map(|node| node.name.as_str()).collect();
    let what = format!("no node is called {name}");
    let why = format!("the configuration has {}", names.join(", "));
    let Some(similar_name) = config.node_with_similar_name(name) else {
        return Code::NoSuchNode.error(what, why);
    };
    let why = format!("{why}; capitals and the domain count");
    Code::NoSuchNode
        .error(what, why)
        .next(format!("run the command again with --node {similar_name}"))
}

/// The replica that this node has of a resource: all its volumes, with one metadata area.
pub(crate) struct Replica<'c> {
    pub(crate) resource: &'c ResourceConfig,
    /// Its first volume, whose metadata settings apply to all volumes.
    pub(crate) first: &'c VolumeConfig,
    /// Only volumes other than the first were selected.
    pub(crate) further: bool,
}

/// The name for messages: `RES/VOL`, or `RES` if there are several volumes.
pub(crate) fn label(resource: &ResourceConfig) -> String {
    match resource.volumes.as_slice() {
        [only] => format!("{}/{}", resource.name, only.id.0),
        _ => resource.name.clone(),
    }
}

/// The replicas of the selected volumes, each once, in the order of the selectors.
///
/// # Errors
/// If a selector matches nothing.
pub(crate) fn replicas<'c>(
    config: &'c Config,
    selectors: &[Selector],
) -> Result<Vec<Replica<'c>>, ErrorReport> {
    let mut targets: Vec<Replica<'c>> = Vec::new();
    for selector in selectors {
        let resources: Vec<&ResourceConfig> = match &selector.resource {
            None => config.resources.iter().collect(),
            Some(name) => vec![resource(config, name)?],
        };
        for resource in resources {
            let fits = |volume: &&VolumeConfig| selector.volume.is_none_or(|id| volume.id.0 == id);
            let found = resource.volumes.iter().find(fits);
            let (Some(found), Some(first)) = (found, resource.volumes.first()) else {
                let volume = selector.volume.unwrap_or_default();
                let what = format!("{} has no volume {volume}", resource.name);
                return Err(not_configured(Code::NoSuchPart, what));
            };
            let further = found.id != first.id;
            match targets
                .iter_mut()
                .find(|target| target.resource.name == resource.name)
            {
                Some(known) => known.further &= further,
                None => targets.push(Replica {
                    resource,
                    first,
                    further,
                }),
            }
        }
    }
    Ok(targets)
}

pub(crate) fn no_such_resource(name: &str) -> ErrorReport {
    let what = format!("no resource is called {name}");
    not_configured(Code::NoSuchResource, what)
}

/// The configuration of the resource that the user has named.
pub(crate) fn resource<'c>(
    config: &'c Config,
    name: &str,
) -> Result<&'c ResourceConfig, ErrorReport> {
    config.resource(name).ok_or_else(|| no_such_resource(name))
}

fn not_configured(id: Code, what: String) -> ErrorReport {
    id.error(what, "it is not configured")
        .next("twinadm dump shows what is configured")
}
