//! `what-if kill NODE`: a dry run on the live state, answered by a data node that would survive.
//!
//! The quorum controller, the thread that decides on failovers, predicts each resource's `Fate` if that node died now.
//! This file words the predictions. Whether a guest would then start here is the verdict that `status` shows.

use std::time::Duration;

use replicator::types::NodeId;
use twinblk_api::{
    Code, FateKind, FateReport, Reply, SurvivalReason, SurvivalVerdict, WHAT_IF_SCHEMA,
    WhatIfReport, rfc3339_seconds,
};

use super::quorum::outlook_now;
use super::why::controller_silent;
use crate::commands::Outcome;
use crate::commands::checks::find_node;
use crate::commands::local::Local;
use crate::commands::role::move_resource::primary_now;
use crate::quorum::handle::{Answer, Question, QuorumHandle};
use crate::report::current::moment;
use crate::report::refusals::Names;
use crate::report::survival::Candidate;
use crate::state::daemon::Daemon;
use crate::state::readiness;
use twinblk_quorum::controller::{Blocker, Command, Fate};

/// The node that has to answer `what-if`, if it is not this one: a data node that would survive. `None` if this
/// node can answer.
pub(crate) fn node_to_answer_what_if(daemon: &Daemon, dead: NodeId) -> Option<NodeId> {
    if daemon.node().is_data() && dead != daemon.node() {
        return None;
    }
    Some(if dead.is_data() {
        dead.peer()
    } else {
        NodeId::A
    })
}

/// Predicts what happens to each resource if the node named `kill` dies now.
pub(crate) fn what_if(daemon: &Daemon, quorum: &QuorumHandle, kill: &str) -> Outcome {
    let dead = find_node(daemon, kill)?;
    let Some(Answer::Fates(fates, mut seen)) = quorum.ask(Question::Fates(dead)) else {
        return Err(controller_silent(daemon));
    };
    // Count the node as dead, so that the outlook describes the loss of one further voter.
    let gone = &mut seen.voters[dead.index()];
    seen.voters_seen -= usize::from(core::mem::replace(&mut gone.seen, false));
    let resources = daemon.resources().all();
    let mut reports: Vec<_> = resources
        .iter()
        .filter_map(|resource| {
            let (_, fate) = fates.iter().find(|(id, _)| *id == resource.id())?;
            let local = Local::new(daemon, resource);
            Some(fate_report(local, kill, fate))
        })
        .collect();
    reports.sort_by(|one, other| one.resource.cmp(&other.resource));
    Ok(Reply::WhatIf(Box::new(WhatIfReport {
        schema: WHAT_IF_SCHEMA.to_owned(),
        generated: rfc3339_seconds(moment().unix_millis),
        node: daemon.name().to_owned(),
        dead: kill.to_owned(),
        resources: reports,
        outlook: outlook_now(daemon, &seen).to_owned(),
    })))
}

/// The report for one resource. If it would move here, known problems of its guest are added.
fn fate_report(local: Local<'_>, dead: &str, fate: &Fate) -> FateReport {
    let mut report = describe_fate(local, dead, fate);
    if report.fate == FateKind::Moves {
        // A failover boots the guest, so obstacles to live migration or live backup do not matter.
        let unrelated = [
            Code::MigrationBlocked,
            Code::NoLiveBackup,
            Code::QemuLosesDisks,
        ];
        local.daemon.read(|board| {
            for problem in readiness::problems(board) {
                if problem.resource.as_deref() == Some(local.name())
                    && !unrelated.contains(&problem.id)
                {
                    report.why.push(problem.what.clone());
                    report.help.extend(problem.next.first().map(String::from));
                }
            }
        });
        report.guest_stays_off = why_guest_stays_off(local, &mut report.why);
    }
    report
}

/// Why this node would fail to start the resource's guest after a takeover. Other remarks about the guest, such as that
/// an operator has stopped it, are added to `remarks`.
fn why_guest_stays_off(local: Local<'_>, remarks: &mut Vec<String>) -> Option<String> {
    let (daemon, domain, node) = (local.daemon, &local.guest()?.domain, local.node_name());
    let survival = daemon
        .read(|board| Some(Candidate::of(daemon, board, local.resource)?.as_successor(None)))?;
    let why = survival.remark()?;
    if survival.verdict == SurvivalVerdict::No && survival.reason != Some(SurvivalReason::Stopped) {
        return Some(format!("{domain} would not be started on {node}: {why}"));
    }
    remarks.push(format!("{domain}: {why}"));
    None
}

/// Words `fate`. `dead` names the node that is assumed to die.
fn describe_fate(local: Local<'_>, dead: &str, fate: &Fate) -> FateReport {
    let (daemon, names) = (local.daemon, local.names());
    let current_primary = daemon.read(|board| primary_now(daemon, board, local.id()));
    let current_primary = current_primary.map(|node| daemon.node_name(node));
    let Names {
        resource,
        node,
        peer,
        ..
    } = names;
    let plain_text = |kind: FateKind, text: String| FateReport {
        resource: local.name().to_owned(),
        fate: kind,
        text,
        primary_now: current_primary.map(str::to_owned),
        primary_then: match kind {
            FateKind::Unaffected => current_primary.map(str::to_owned),
            FateKind::GoesOn | FateKind::Moves => Some(local.node_name().to_owned()),
            FateKind::Held | FateKind::NobodyServes => None,
        },
        after_seconds: None,
        why: Vec::new(),
        guest_stays_off: None,
        help: Vec::new(),
    };
    let about = |after: Duration| format!("about {:.1} s", after.as_secs_f64());
    match fate {
        Fate::Unaffected => {
            let current_primary = current_primary.unwrap_or("nobody");
            plain_text(
                FateKind::Unaffected,
                format!("still served by {current_primary}; its guests notice nothing"),
            )
        }
        Fate::GoesOn { after } => {
            let wait = about(*after);
            let text = format!("stays on {node}; writes wait {wait}, until {dead} is left behind");
            FateReport {
                after_seconds: Some(after.as_secs_f64()),
                ..plain_text(FateKind::GoesOn, text)
            }
        }
        Fate::ServesHere { after } => {
            let text = format!("moves to {node} after {}", about(*after));
            FateReport {
                after_seconds: Some(after.as_secs_f64()),
                ..plain_text(FateKind::Moves, text)
            }
        }
        Fate::Held { blocker } => {
            let text =
                format!("stays on {node}, but its guests wait: {dead} cannot be left behind");
            FateReport {
                why: vec![names.why(*blocker)],
                help: vec!["bring back the other voters first: twinadm quorum show".to_owned()],
                ..plain_text(FateKind::Held, text)
            }
        }
        Fate::NoData => {
            let text = format!("no node could serve it: only {peer} has the data");
            FateReport {
                why: vec![format!("{node} serves it from the disk of {peer}")],
                help: vec![format!(
                    "unless {node} has a disk again: twinadm attach {resource}; then: twinadm wait-sync {resource}"
                )],
                ..plain_text(FateKind::NobodyServes, text)
            }
        }
        Fate::NobodyServes { blockers } => {
            let text = match current_primary {
                Some(_) => format!("no node would serve it: {node} may not"),
                None => {
                    format!("as far as {node} knows, no node serves it, and this would not change")
                }
            };
            let first = Blocker::first_of(blockers.iter().copied());
            FateReport {
                why: blockers.iter().map(|blocker| names.why(*blocker)).collect(),
                help: first
                    .map(|it| names.next_steps(it, Command::Primary))
                    .unwrap_or_default(),
                ..plain_text(FateKind::NobodyServes, text)
            }
        }
    }
}
