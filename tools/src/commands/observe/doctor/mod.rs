//! `twinadm doctor`: audits all nodes of the cluster for misconfigurations that would hurt in a failure, and prints
//! advice. Changes nothing.
//!
//! This file gathers the *facts*: the status of each data node, each node's report about its host, and local libvirt
//! settings. [`judge`] turns them into *checks* without any I/O. A check prints its *findings*, each an error report
//! with next steps. One without any is only named, unless `-v` asks for its summary.

mod capacity;
mod cluster;
mod encryption;
mod freezers;
mod judge;
mod local;
mod programs;
mod syncs;
mod timing;
mod tuning;

use serde_json::json;
use twinblk_api::text::wrapped;
use twinblk_api::{ErrorReport, Severity, Status, exit};

use self::judge::{Answer, Check, Facts, Node, judge, worst};
use crate::client;
use crate::context::clock::unix_millis;
use crate::context::{Context, Failure};
use twinblk_host::rpc;

/// Carries out all checks, and prints what should be changed.
///
/// # Errors
/// If no daemon answers here.
pub(crate) fn doctor(context: &Context) -> Result<u8, Failure> {
    let status = client::query(context, rpc::status(None))?;
    let node = |name: &str| Node {
        host_answer: ask_host(context, name),
        name: name.to_owned(),
    };
    let nodes = status.nodes().map(node).collect();
    let facts = Facts {
        nodes,
        others: status_of_others(context, &status),
        guests: local::guests(context, &status),
        denied_sockets: local::denied_sockets(context, &status),
        status,
    };
    let mut checks = judge(&facts);
    checks.extend(programs::checks(context, &facts));
    checks.extend(encryption::check(context, &facts));
    checks.extend(tuning::check(context, &facts.status));
    let (document, severity) = (
        json!({ "checks": as_json(&checks) }),
        worst(&facts, &checks),
    );
    // The check `nodes` lists the nodes that sent no report. If the cluster's problems already name each of them as
    // silent, the text leaves that repetition out.
    if cluster::explains_missing_reports(&facts) && context.verbose == 0 {
        checks.retain(|check| check.name != "nodes" || check.findings.is_empty());
    }
    context.put_as(&document, &text(&checks, context.verbose > 0))?;
    Ok(severity.exit())
}

/// Status of the other data nodes. If one does not answer, [`ask_host`] reports why.
fn status_of_others(context: &Context, own: &Status) -> Vec<Status> {
    let others = own.hosts().into_iter().filter(|name| *name != own.node);
    others
        .filter_map(|name| client::send(context, Some(name), rpc::status(None)).ok())
        .collect()
}

fn ask_host(context: &Context, node: &str) -> Result<Answer, ErrorReport> {
    let asked_unix_millis = unix_millis();
    Ok(Answer {
        host: client::send(context, Some(node), rpc::host())?,
        asked_unix_millis,
        answered_unix_millis: unix_millis(),
    })
}

/// A few lines for each finding. The checks without findings are named together, or have a line each if `is_verbose`.
fn text(checks: &[Check], is_verbose: bool) -> String {
    let passed = checks.iter().filter(|check| check.findings.is_empty());
    let mut text = match is_verbose {
        true => String::new(),
        false => wrapped("ok:", &judge::listed(passed.map(|check| check.name))).join("\n") + "\n",
    };
    for check in checks {
        if check.findings.is_empty() && is_verbose {
            text += &format!("{:<10} ok     {}\n", check.name, check.summary);
        }
        for found in &check.findings {
            text += &format!("{:<10} {}  {}\n", check.name, found.id, found.what);
            text += &format!("           why    {}\n", found.why);
            for step in &found.next {
                text += &format!("           next   {step}\n");
            }
        }
    }
    let count: usize = checks.iter().map(|check| check.findings.len()).sum();
    text + &match count {
        0 => "nothing to do\n".to_owned(),
        1 => "1 thing to do\n".to_owned(),
        count => format!("{count} things to do\n"),
    }
}

fn as_json(checks: &[Check]) -> Vec<serde_json::Value> {
    let all = checks.iter().map(|check| {
        let found = check.findings.iter().map(|finding| {
            // A finding carries its severity as the exit code that it would cause.
            let severity = match finding.exit {
                exit::OK => Severity::Note,
                exit::UNAVAILABLE => Severity::Critical,
                _ => Severity::Warning,
            };
            json!({ "id": finding.id, "severity": severity, "what": finding.what, "why": finding.why, "next": finding.next })
        });
        let is_ok = check.findings.is_empty();
        json!({
            "check": check.name,
            "ok": is_ok,
            "found": found.collect::<Vec<_>>(),
            "words": is_ok.then_some(&check.summary),
        })
    });
    all.collect()
}
