//! `twinadm notify test`: has each node's daemon send a test alert to its configured notification receivers, and prints
//! the result of each delivery. The daemons send the messages themselves, so that their configuration and their systemd
//! sandboxes are tested, too.

use serde_json::json;
use twinblk_api::{Code, ErrorReport, TestDelivery, exit};

use crate::client;
use crate::client::orders::{put_plan, snapshot};
use crate::context::{Context, Failure, Output};
use twinblk_host::rpc;

const SCHEMA: &str = "twinblk.notify-test/1";

pub(crate) fn test(context: &Context) -> Result<u8, Failure> {
    let status = snapshot(context, None)?;
    let others = status
        .cluster
        .other_nodes
        .iter()
        .filter(|_| context.node.is_none());
    let nodes = [&status.node].into_iter().chain(others.map(|it| &it.node));
    if context.dry_run {
        let steps = nodes.map(|node| format!("{node} would send a test message to each receiver"));
        return put_plan(context, &Vec::from_iter(steps));
    }
    let mut all = Vec::new();
    for node in nodes {
        let deliveries = match client::send(context, Some(node), rpc::notify_test())
            .map_err(ErrorReport::from)
        {
            Ok(deliveries) => deliveries,
            // A failure of the node that answered first ends the command. That of another node counts as one failed
            // delivery.
            Err(report) if *node == status.node => return Err(report.into()),
            Err(ErrorReport { what, why, .. }) => vec![TestDelivery::new(
                node,
                None,
                Some(format!("{what}: {why}")),
            )],
        };
        if deliveries.is_empty() {
            context.tell(&format!(
                "{node} sends no notifications, so nobody reports a failure of both hosts"
            ));
        }
        for delivery in deliveries
            .iter()
            .filter(|_| context.output == Output::Plain)
        {
            context.put(&format!("{}\n", line(delivery)))?;
        }
        all.extend(deliveries);
    }
    if context.output == Output::Json {
        context.put_json(&json!({ "schema": SCHEMA, "deliveries": all }), true)?;
    }
    let failed = Vec::from_iter(all.iter().filter(|delivery| delivery.error.is_some()));
    let Some(first) = failed.first() else {
        context.tell(match all.iter().any(|delivery| delivery.advice.is_some()) {
            true => {
                "all messages were accepted, but some need another format; set it, and test again"
            }
            false => "all messages were accepted; check that they arrive",
        });
        return Ok(exit::OK);
    };
    let what = format!(
        "{} of {} test messages were not sent",
        failed.len(),
        all.len()
    );
    Err(Code::NotNotified.error(what, line(first)).into())
}

fn line(delivery: &TestDelivery) -> String {
    let result = match (&delivery.error, &delivery.advice) {
        (Some(error), _) => error.clone(),
        (None, Some(advice)) => format!("sent, but {advice}"),
        (None, None) => "sent".to_owned(),
    };
    match &delivery.receiver {
        Some(receiver) => format!("{}: {receiver}: {result}", delivery.node),
        None => result,
    }
}
