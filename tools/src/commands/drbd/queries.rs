//! The read-only commands that scripts written for `drbdadm` call: `sh-*`, which print parts of the configuration,
//! `role`, `cstate` and `dstate`, which print states from the daemon, and `status --statistics`.

use std::slice::from_ref;

use twinblk_api::{Code, ResourceStatus, Status, exit};
use twinblk_host::config::{ResourceConfig, VolumeConfig};

use crate::cli;
use crate::client::local::{self, Replica};
use crate::client::orders::selected;
use crate::commands::observe::status;
use crate::context::{Context, Failure, Output};
use crate::render::{drbd9, words};

/// What a verb prints for each volume.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VolumeQuery {
    Disk,
    MetaDisk,
    MetaIndex,
}

/// `sh-resources`: all names on one line.
///
/// # Errors
/// If the configuration is invalid.
pub(crate) fn resources(context: &Context) -> Result<u8, Failure> {
    let config = context.load_config()?.config;
    let names: Vec<_> = config.resources.iter().map(|it| it.name.clone()).collect();
    put_words(context, &names, " ")
}

/// `sh-resource`: the name of each selected resource.
///
/// # Errors
/// If the configuration is invalid, or has no such resource.
pub(crate) fn resource(context: &Context, arguments: &cli::Resources) -> Result<u8, Failure> {
    let config = context.load_config()?.config;
    let replicas = local::replicas(&config, &arguments.resources)?;
    let names: Vec<_> = replicas.iter().map(|it| it.resource.name.clone()).collect();
    put_words(context, &names, "\n")
}

/// `sh-ip`: this node's addresses for each selected resource, without the port.
///
/// # Errors
/// If the configuration is invalid, or has no such resource or node.
pub(crate) fn addresses(context: &Context, arguments: &cli::Resources) -> Result<u8, Failure> {
    let config = context.load_config()?.config;
    let node = config.node(local::data_node(&config, &local::named_node(context))?);
    let ips = || {
        node.iter()
            .flat_map(|node| &node.addresses)
            .map(|address| address.ip().to_string())
    };
    let replicas = local::replicas(&config, &arguments.resources)?;
    let lines: Vec<_> = replicas.iter().flat_map(|_| ips()).collect();
    put_words(context, &lines, "\n")
}

/// `sh-ll-dev`, `sh-md-dev` and `sh-md-idx`: a line for each selected volume.
///
/// # Errors
/// If the configuration is invalid, or has no such volume or node.
pub(crate) fn volumes(
    context: &Context,
    arguments: &cli::Volumes,
    query: VolumeQuery,
) -> Result<u8, Failure> {
    let config = context.load_config()?.config;
    let node = local::data_node(&config, &local::named_node(context))?;
    let answer = |resource: &ResourceConfig, volume: &VolumeConfig| match query {
        VolumeQuery::Disk => volume.replica(node).disk.display().to_string(),
        VolumeQuery::MetaDisk => resource.meta(node).path.display().to_string(),
        VolumeQuery::MetaIndex if resource.meta(node).is_internal() => "internal".to_owned(),
        VolumeQuery::MetaIndex => "flexible".to_owned(),
    };
    let mut lines = Vec::new();
    for selector in &arguments.volumes {
        for Replica { resource, .. } in local::replicas(&config, from_ref(selector))? {
            let is_selected =
                |volume: &&VolumeConfig| selector.volume.is_none_or(|id| volume.id.0 == id);
            let volumes = resource.volumes.iter().filter(is_selected);
            lines.extend(volumes.map(|volume| answer(resource, volume)));
        }
    }
    put_words(context, &lines, "\n")
}

/// Prints `words` joined by `separator`, or as a JSON array on one line.
fn put_words(context: &Context, words: &[String], separator: &str) -> Result<u8, Failure> {
    match context.output {
        Output::Json => context.put_json(&words, true)?,
        Output::Plain if words.is_empty() => {}
        Output::Plain => context.put(&(words.join(separator) + "\n"))?,
    }
    Ok(exit::OK)
}

/// `cstate`. As in DRBD it fails for a resource that is down: scripts use it to find out whether one is set up.
///
/// # Errors
/// If the daemon cannot be reached, or the resource that is named does not exist or is down.
pub(crate) fn cstate(context: &Context, arguments: &cli::Selected) -> Result<u8, Failure> {
    let status = put_states(context, arguments, words::cstate)?;
    match &arguments.selector.resource {
        Some(name) if status.resources.iter().any(|resource| !resource.up) => {
            let what = format!("{name} is not up on {}", status.node);
            let report = Code::NotUp.error(what, "it has no connection here");
            Err(report.next(format!("twinadm up {name}")).into())
        }
        _ => Ok(exit::OK),
    }
}

/// Prints the lines of `state` for each selected resource, and returns the status that they come from.
pub(crate) fn put_states(
    context: &Context,
    arguments: &cli::Selected,
    state: fn(&ResourceStatus) -> String,
) -> Result<Status, Failure> {
    let status = selected(context, Some(&arguments.selector))?;
    for resource in &status.resources {
        let lines: Vec<_> = state(resource).lines().map(str::to_owned).collect();
        put_words(context, &lines, "\n")?;
    }
    Ok(status)
}

/// `status --statistics`: the status, then the counters. JSON has them anyway.
///
/// # Errors
/// As `status`.
pub(crate) fn status_with_statistics(
    context: &Context,
    arguments: &cli::Status,
) -> Result<u8, Failure> {
    let code = status::status(context, arguments)?;
    if context.output == Output::Plain {
        context.put(&drbd9::statistics(&selected(
            context,
            arguments.selector.as_ref(),
        )?))?;
    }
    Ok(code)
}
