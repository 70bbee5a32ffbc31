//! `primary --accept-loss`: ends the mark `lossy`.

use replicator::admin::{Command, exit};
use serde_json::json;

use crate::client::orders::{first_failure, put_plan, selected};
use crate::context::{Context, Failure, Output};
use crate::{cli, client};
use twinblk_host::rpc::{self, Done};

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
        match client::query(context, rpc::command(Command::AcceptLoss { resource })) {
            Ok(Done { changed, message }) => match context.output {
                Output::Plain => context.tell(&message),
                Output::Json => context.put_json(
                    &json!({ "resource": shown.name, "changed": changed, "message": message }),
                    true,
                )?,
            },
            Err(error) => {
                context.tell_error(error.report());
                code = first_failure(code, error.report().exit);
            }
        }
    }
    Ok(code)
}
