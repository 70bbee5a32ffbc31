//! `guest state`: lists, restores or resets a guest's definition, UEFI variables and TPM state.

use std::time::Duration;

use replicator::admin::{
    Call, Command, ErrorId, ErrorReport, GenerationStep, Reply, Response, StatePart, exit,
};
use replicator::types::NodeId;
use serde_json::json;

use crate::cli::GuestState;
use crate::client::call;
use crate::client::orders::{put_plan, unexpected};
use crate::context::{Context, Failure, Output};

/// The daemon may wait for libvirt on both hosts.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn state(context: &Context, arguments: &GuestState) -> Result<u8, Failure> {
    let (config, domain) = (context.load_config()?.config, &arguments.domain);
    let mut resources = config.resources.iter();
    let resource =
        resources.find(|resource| resource.guest.iter().any(|guest| guest.domain == *domain));
    let resource = resource.ok_or_else(|| {
        let what = format!("{domain} is not a protected guest");
        ErrorReport::new(ErrorId::NoSuchResource, what, "no guest table names it")
            .next("twinadm guest list")
    })?;
    let ask = |step, node: Option<&str>| {
        let resource = resource.name.clone();
        let request = Call::new(Command::GuestGeneration { resource, step }, node);
        call(context, &request, context.timeout.unwrap_or(REPLY_TIMEOUT))
    };
    let Some((step, plan)) = change(arguments) else {
        let hosts = [NodeId::A, NodeId::B].map(|node| config.node_name(node));
        return list(
            context,
            hosts.map(|host| ask(GenerationStep::List, Some(host))),
        );
    };
    if context.dry_run {
        return put_plan(
            context,
            &[format!("{domain}: {plan}, and keep the replaced state")],
        );
    }
    let Reply::Response(Response::Done { changed, message }) = ask(step, context.node.as_deref())?
    else {
        return Err(unexpected().into());
    };
    match context.output {
        Output::Plain => context.tell(&message),
        Output::Json => context.put_json(
            &json!({ "resource": resource.name, "changed": changed, "message": message }),
            true,
        )?,
    }
    Ok(exit::OK)
}

/// The request for a change, and its description.
fn change(arguments: &GuestState) -> Option<(GenerationStep, String)> {
    if arguments.restore {
        let copy = arguments.copy.clone();
        let plan = format!("restore {}", copy.as_deref().unwrap_or("its last record"));
        return Some((GenerationStep::Restore { copy }, plan));
    }
    let mut reset = StatePart::ALL.to_vec();
    reset.retain(|part| arguments.reset.iter().any(|word| word == part.word()));
    let plan = match arguments.accept {
        true => "accept its present state".to_owned(),
        false if reset.is_empty() => return None,
        false => format!("reset {}", arguments.reset.join(" and ")),
    };
    Some((GenerationStep::Begin { reset }, plan))
}

fn list(context: &Context, answers: [Result<Reply, ErrorReport>; 2]) -> Result<u8, Failure> {
    if let [Err(report), Err(_)] = answers {
        return Err(report.into());
    }
    let mut all = Vec::new();
    for answer in answers {
        match answer {
            Ok(Reply::KeptStates { states }) => all.extend(states),
            Ok(_) => return Err(unexpected().into()),
            Err(report) => context.tell_warning(&report),
        }
    }
    all.sort_by(|first, second| first.copy.cmp(&second.copy));
    match context.output {
        Output::Json => context.put_json(&json!({ "copies": all }), true)?,
        Output::Plain if all.is_empty() => context.tell("no replaced state is kept"),
        Output::Plain => {
            let row = |[copy, uuid, files, host]: [&str; 4]| {
                context.put(&format!("{copy:33}  {uuid:36}  {files:9}  {host}\n"))
            };
            row(["COPY", "UUID", "FILES", "HOST"])?;
            for kept in &all {
                let files = Vec::from_iter(kept.parts.iter().map(|part| part.word())).join(",");
                row([&kept.copy, &kept.uuid, &files, &kept.node])?;
            }
        }
    }
    Ok(exit::OK)
}
