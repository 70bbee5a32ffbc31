//! `adjust`: applies changed configuration files to the running daemon, and prints each difference.

use std::time::Duration;

use replicator::admin::{ConfigChange, ErrorReport, Request, Response, Verb as Order, exit};
use serde_json::json;

use crate::cli::Adjust;
use crate::client::orders::unexpected;
use crate::client::{CONNECT_PATIENCE, Conversation};
use crate::context::{Context, Failure, Output};

/// How long the daemon may take if `--timeout` was not given. It waits several seconds for each new volume whose
/// disk another process still has open.
const ADJUST_WAIT: Duration = Duration::from_secs(30);

/// Sends the order to the daemon and prints a line for each difference.
///
/// # Errors
/// If the daemon cannot be reached, the files are not valid, or there is no such resource.
pub(crate) fn adjust(context: &Context, arguments: &Adjust) -> Result<u8, Failure> {
    let named = arguments.resource.as_ref();
    let name = named.and_then(|selector| selector.resource.clone());
    let changes = apply_files(context, name, context.dry_run)?;
    match context.output {
        Output::Json => context.put_json(&json!({ "changes": changes }), true)?,
        Output::Plain => {
            for change in &changes {
                context.put(&format!("{change}\n"))?;
            }
        }
    }
    if changes.is_empty() {
        context.tell("everything matches the files already");
    }
    Ok(match context.dry_run && !changes.is_empty() {
        true => exit::PENDING,
        false => exit::OK,
    })
}

/// Makes the daemon follow the files, for one resource or for everything. Returns each difference. With `dry_run`
/// nothing is changed.
///
/// # Errors
/// If the daemon cannot be reached, refuses, or has no such resource.
pub(crate) fn apply_files(
    context: &Context,
    resource: Option<String>,
    dry_run: bool,
) -> Result<Vec<ConfigChange>, ErrorReport> {
    let order = Order::Adjust { resource, dry_run };
    let request = Request {
        node: context.node.clone(),
        ..order.into()
    };
    let wait = Some(context.timeout.unwrap_or(ADJUST_WAIT));
    let conversation = Conversation::begin(&context.run_dir, CONNECT_PATIENCE, &request, wait)?;
    match conversation.finish(|message| context.tell(message))? {
        Response::Adjusted { changes, .. } => Ok(changes),
        _ => Err(unexpected()),
    }
}
