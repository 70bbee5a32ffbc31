//! Read-only `twinadm` commands that each send one query to the daemon and print its report: `why` (why a node is or is
//! not Primary), `quorum show` (the voters and their state), `what-if kill` (the predicted effect of a node's death)
//! and `history` (the logged decisions about a resource).

use crate::context::{Context, Failure};
use crate::render::history::{history_of_all_text, history_text};
use crate::render::quorum::quorum_text;
use crate::render::what_if::what_if_text;
use crate::render::why::{why_of_all_text, why_text};
use crate::{cli, client};
use twinblk_host::rpc;

/// The answers to a question about each resource.
fn of_each<T>(
    context: &Context,
    ask: impl Fn(&str) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let resources = client::orders::snapshot(context, None)?.resources;
    resources
        .iter()
        .map(|resource| ask(&resource.name))
        .collect()
}

/// `why`: answered by the node that the question is about.
///
/// # Errors
/// If that node cannot be reached or does not know the resource.
pub(crate) fn why(context: &Context, arguments: &cli::Why) -> Result<u8, Failure> {
    let node = arguments.about.clone().or_else(|| context.node.clone());
    let ask = |name: &str| Ok(client::send(context, node.as_deref(), rpc::why(name))?);
    if arguments.resource == "all" {
        let reports = of_each(context, ask)?;
        return context.put_as(&reports, &why_of_all_text(&reports));
    }
    let report = ask(&arguments.resource)?;
    context.put_as(&report, &why_text(&report, context.verbose > 0))
}

/// `quorum show`.
///
/// # Errors
/// If the daemon cannot be reached.
pub(crate) fn quorum(context: &Context) -> Result<u8, Failure> {
    let report = client::query(context, rpc::quorum())?;
    context.put_as(&report, &quorum_text(&report))
}

/// `what-if kill`.
///
/// # Errors
/// If no node that would be left can be reached.
pub(crate) fn what_if(context: &Context, dead: &str) -> Result<u8, Failure> {
    let report = client::query(context, rpc::what_if(dead))?;
    context.put_as(&report, &what_if_text(&report))
}

/// `history`.
///
/// # Errors
/// If the daemon cannot be reached or there is no such resource.
pub(crate) fn history(context: &Context, arguments: &cli::History) -> Result<u8, Failure> {
    let ask = |name: &str| Ok(client::query(context, rpc::history(name, arguments.last))?);
    if arguments.resource == "all" {
        let reports = of_each(context, ask)?;
        return context.put_as(
            &reports,
            &history_of_all_text(&reports, arguments.last as usize),
        );
    }
    let report = ask(&arguments.resource)?;
    context.put_as(&report, &history_text(&report))
}
