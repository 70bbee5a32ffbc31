//! Verbs that explain: `why`, `quorum show`, `what-if`, `history`.

use replicator::admin::exit;

use crate::context::{Context, Failure, Output};
use crate::render::history::history_text;
use crate::render::quorum::quorum_text;
use crate::render::what_if::what_if_text;
use crate::render::why::why_text;
use crate::{cli, client};
use twinblk_host::rpc;

/// `why`: answered by the node that the question is about.
///
/// # Errors
/// If that node cannot be reached or does not know the resource.
pub(crate) fn why(context: &Context, arguments: &cli::Why) -> Result<u8, Failure> {
    let node = arguments.about.clone().or_else(|| context.node.clone());
    let report = client::send(context, node.as_deref(), rpc::why(&arguments.resource))?;
    match context.output {
        Output::Plain => context.put(&why_text(&report, context.verbose > 0))?,
        Output::Json => context.put_json(&report, false)?,
    }
    Ok(exit::OK)
}

/// `quorum show`.
///
/// # Errors
/// If the daemon cannot be reached.
pub(crate) fn quorum(context: &Context) -> Result<u8, Failure> {
    let report = client::query(context, rpc::quorum())?;
    match context.output {
        Output::Plain => context.put(&quorum_text(&report))?,
        Output::Json => context.put_json(&report, false)?,
    }
    Ok(exit::OK)
}

/// `what-if kill`.
///
/// # Errors
/// If no node that would be left can be reached.
pub(crate) fn what_if(context: &Context, arguments: &cli::WhatIfKill) -> Result<u8, Failure> {
    let report = client::query(context, rpc::what_if(&arguments.dead))?;
    match context.output {
        Output::Plain => context.put(&what_if_text(&report))?,
        Output::Json => context.put_json(&report, false)?,
    }
    Ok(exit::OK)
}

/// `history`.
///
/// # Errors
/// If the daemon cannot be reached or there is no such resource.
pub(crate) fn history(context: &Context, arguments: &cli::History) -> Result<u8, Failure> {
    let report = client::query(context, rpc::history(&arguments.resource, arguments.last))?;
    match context.output {
        Output::Plain => context.put(&history_text(&report))?,
        Output::Json => context.put_json(&report, false)?,
    }
    Ok(exit::OK)
}
