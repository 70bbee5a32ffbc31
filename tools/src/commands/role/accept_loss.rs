//! `primary --accept-loss`: ends the mark `lossy`.

use std::time::Duration;

use replicator::admin::{Call, Command, Reply, Response, exit};
use serde_json::json;

use crate::cli;
use crate::client::call;
use crate::client::orders::{first_failure, put_plan, selected, unexpected};
use crate::context::{Context, Failure, Output};

/// The daemon may ask its peer twice.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn accept_loss(context: &Context, arguments: &cli::PrimaryArgs) -> Result<u8, Failure> {
    let mut resources = Vec::new();
    for selector in &arguments.resources {
        resources.extend(selected(context, Some(selector))?.resources);
    }
    if context.dry_run {
        let lossy = resources.iter().filter(|it| it.lossy);
        let steps = lossy.map(|it| format!("{}: end the mark lossy, and allow failback", it.name));
        return put_plan(context, &steps.collect::<Vec<_>>());
    }
    let mut code = exit::OK;
    for shown in resources {
        let resource = shown.name.clone();
        let request = Call::new(Command::AcceptLoss { resource }, context.node.as_deref());
        match call(context, &request, REPLY_TIMEOUT) {
            Ok(Reply::Response(Response::Done { changed, message })) => match context.output {
                Output::Plain => context.tell(&message),
                Output::Json => context.put_json(
                    &json!({ "resource": shown.name, "changed": changed, "message": message }),
                    true,
                )?,
            },
            Ok(_) => return Err(unexpected().into()),
            Err(report) => {
                context.tell_error(&report);
                code = first_failure(code, report.exit);
            }
        }
    }
    Ok(code)
}
