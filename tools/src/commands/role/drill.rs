//! `twinadm drill isolate`: tests a real failover. It prints the predicted effects, asks for confirmation, and has one
//! node cut itself off from the others for a given time. Then it waits until the replicas are in sync and the guests
//! run, and reports for each resource what happened. It fails if a predicted takeover did not occur, or a guest stays
//! down.
//!
//! The timings come from the *history*, the log of decisions, of the data node that was not cut off (the
//! *survivor*), so they are all on one clock. That history has the drill's request, each takeover, and each new *view*
//! (the record of the Primary and the in-sync replicas). The isolated node itself refuses a drill that would leave a
//! resource unserved.

mod guests;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use twinblk_api::{
    Code, DRILL_DELAY, ErrorReport, FateKind, GuestStatus, HistoryEntry, HistoryReport, Verb,
    WhatIfReport, exit,
};

use crate::client;
use crate::client::drill::shortest_drill;
use crate::client::orders::put_plan;
use crate::context::clock::now;
use crate::context::{Context, Failure};
use crate::render::what_if::what_if_text;
use twinblk_host::rpc;
use twinblk_host::wait::{Deadline, Timeout, Wait, sleep};

/// Entries of the history that are read for each resource: a drill makes about ten.
const DECISIONS: u32 = 50;

/// `drill isolate`.
///
/// # Errors
/// If a node cannot be reached, or refuses.
pub(crate) fn isolate(context: &Context, node: &str, time: Duration) -> Result<u8, Failure> {
    let prediction = client::query(context, rpc::what_if(node))?;
    let step = format!(
        "{node}: cut off from the others for {} s",
        time.as_secs_f64()
    );
    check_duration(&prediction, time)?;
    let verb = Verb::DrillIsolate {
        isolated: node.to_owned(),
        time_ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
    };
    if context.dry_run {
        return put_plan(context, &client::dry_run::steps(&context.at(node), &verb)?);
    }
    context.tell(what_if_text(&prediction).trim_end());
    if !context.agrees(&step) {
        let what = format!("{node} is not cut off until you confirm it");
        let why =
            "resources will move, and their guests are stopped there and started on the other node";
        let next = format!(
            "twinadm drill isolate {node} --for {}ms --yes",
            time.as_millis()
        );
        return Err(Code::NeedsYes.error(what, why).next(next).into());
    }
    // The prediction comes from the data node that would be left. The drill speaks to both data nodes, whichever one
    // `--node` names.
    let survivor = context.at(&prediction.node);
    let mut primaries = prediction
        .resources
        .iter()
        .flat_map(|fate| &fate.primary_now);
    let other = primaries.find(|primary| **primary != prediction.node);
    let mut nodes = vec![survivor.clone()];
    nodes.extend(other.map(|primary| context.at(primary)));
    let before = guests::observe(&nodes);
    context.tell(&client::send(context, Some(node), rpc::verb(verb))?.message);
    // The node cuts itself off only after `DRILL_DELAY`, so that its answer still gets out.
    sleep(DRILL_DELAY + time);
    let ended = now();
    let deadline = Deadline::after(context.timeout.unwrap_or(Timeout::Change.get()));
    let in_sync = wait_until_in_sync(&survivor, &prediction, ended, deadline);
    let after = guests::wait_until_settled(&nodes, &before, deadline);
    let mut results = Vec::new();
    for fate in &prediction.resources {
        let history = client::query(&survivor, rpc::history(&fate.resource, DECISIONS))?;
        let equal = in_sync.get(&fate.resource);
        let (was, is) = (before.get(&fate.resource), after.get(&fate.resource));
        results.push(ResourceResult {
            resource: fate.resource.clone(),
            outcome: match outcome(&history, node) {
                Outcome::Unaffected if fate.fate == FateKind::Moves => Outcome::NotTakenOver,
                outcome => outcome,
            },
            in_sync_after_seconds: equal.and_then(|after| Some((*after)?.as_secs_f64())),
            guest: is.map(guest_words),
            guest_killed_on: was.zip(is).and_then(|(was, is)| guests::killed_on(was, is)),
            guest_is_down: was.is_some_and(guests::runs) && !is.is_some_and(guests::runs),
        });
    }
    let lines = results.iter().map(|one| line(one, &prediction.node));
    context.put_as(
        &serde_json::json!({ "node": node, "resources": results }),
        &String::from_iter(lines),
    )?;
    if let Some(report) = results.iter().find_map(|it| failure(it, &prediction.node)) {
        return Err(report.into());
    }
    let is_late = |result: &&ResourceResult| !in_sync.contains_key(&result.resource);
    let Some(late) = results.iter().find(is_late) else {
        return Ok(exit::OK);
    };
    let name = &late.resource;
    let what = format!("the drill is over, but {name} is not in sync yet");
    let why = "its replicas were not equal in time: see what its resync waits for";
    let report = Code::TimedOut.error(what, why);
    Err(report.next(format!("twinadm status {name}")).into())
}

/// Refuses a drill that would end before the takeovers that it is meant to show.
fn check_duration(report: &WhatIfReport, time: Duration) -> Result<(), ErrorReport> {
    let moves = report
        .resources
        .iter()
        .filter(|fate| fate.fate == FateKind::Moves);
    let takeovers = moves.filter_map(|fate| Duration::try_from_secs_f64(fate.after_seconds?).ok());
    let Some(takeover) = takeovers.max().filter(|it| time < shortest_drill(*it)) else {
        return Ok(());
    };
    let (name, needed) = (&report.dead, shortest_drill(takeover).as_secs());
    let why = format!(
        "{} s is too short: {} takes over after about {:.1} s, and before that guests on {name} may already be killed",
        time.as_secs_f64(),
        report.node,
        takeover.as_secs_f64()
    );
    let report = Code::DrillRefused.error(format!("{name} is not cut off"), why);
    Err(report.next(format!("twinadm drill isolate {name} --for {needed}s")))
}

/// The error for a resource that has not failed over as predicted.
fn failure(result: &ResourceResult, survivor: &str) -> Option<ErrorReport> {
    let name = &result.resource;
    if result.outcome == Outcome::NotTakenOver {
        let what = format!("the drill is over, but {survivor} has not taken {name} over");
        let why = "the takeover was refused, or took longer than the drill";
        let report = Code::TimedOut.error(what, why);
        return Some(report.next(format!("twinadm history {name} --node {survivor}")));
    }
    result.guest_is_down.then(|| {
        let what = format!("the drill is over, but the guest of {name} does not run");
        let report = Code::GuestNotStarted.error(what, "it ran before the drill");
        report.next(format!("twinadm status {name} --node {survivor}"))
    })
}

/// Waits until both replicas of each resource are in sync, or until the deadline. Maps each resource to the time from
/// `ended` until it was in sync, or to `None` if nobody serves it, so that no resync will come. A resource that is
/// absent from the map has missed the deadline.
fn wait_until_in_sync(
    survivor: &Context,
    prediction: &WhatIfReport,
    ended: std::time::Instant,
    deadline: Deadline,
) -> BTreeMap<String, Option<Duration>> {
    let mut in_sync = BTreeMap::new();
    let mut wait = Wait::new(deadline);
    loop {
        // The remaining node cannot be reached yet if this machine is the one that was cut off.
        if let Ok(status) = client::query(survivor, rpc::status(None)) {
            for resource in status.resources {
                // A resource without a Primary, or one that an operator has demoted (`held`), is not resynced.
                let is_served = resource.view_primary.is_some() && !resource.held;
                let is_equal = resource.in_sync.len() == 2;
                if is_equal || !is_served {
                    let after = is_equal.then(|| now() - ended);
                    in_sync.entry(resource.name).or_insert(after);
                }
            }
        }
        if in_sync.len() >= prediction.resources.len() || wait.pause().is_err() {
            return in_sync;
        }
    }
}

/// What happened to one resource.
#[derive(Debug, Serialize)]
struct ResourceResult {
    resource: String,
    #[serde(flatten)]
    outcome: Outcome,
    in_sync_after_seconds: Option<f64>,
    guest: Option<String>,
    /// The node on which the drill has ended the guest's process.
    guest_killed_on: Option<String>,
    /// The guest ran before the drill, and does not run now.
    guest_is_down: bool,
}

/// What the remaining node did meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
enum Outcome {
    /// It took the resource over.
    TookOver { after_seconds: f64 },
    /// It served the resource before, and went on without the other node.
    WentOn { after_seconds: f64 },
    /// It should have taken the resource over, and has not.
    NotTakenOver,
    /// No decision was needed.
    Unaffected,
}

/// Reads the survivor's history from the newest request (an `order` entry) to isolate `isolated`. A `primary` entry
/// after it is a takeover. A `view` entry that the survivor itself has decided, without a takeover, means that it was
/// Primary already and has continued without its peer.
fn outcome(history: &HistoryReport, isolated: &str) -> Outcome {
    let request = Verb::DrillIsolate {
        isolated: isolated.to_owned(),
        time_ms: 0,
    };
    let is_request = |entry: &HistoryEntry| entry.records(&request);
    let Some(request_index) = history.entries.iter().rposition(is_request) else {
        return Outcome::Unaffected;
    };
    let delay = u64::try_from(DRILL_DELAY.as_millis()).unwrap_or(u64::MAX);
    let cut_at = history.entries[request_index]
        .unix_millis
        .saturating_add(delay);
    let after = |entry: &HistoryEntry| {
        Duration::from_millis(entry.unix_millis.saturating_sub(cut_at)).as_secs_f64()
    };
    let later = &history.entries[request_index + 1..];
    let first = |kind: &str| later.iter().find(|entry| entry.kind == kind);
    let decided_here = |entry: &&HistoryEntry| entry.by.as_deref() == Some(&history.node);
    match (first("primary"), first("view").filter(decided_here)) {
        (Some(entry), _) => Outcome::TookOver {
            after_seconds: after(entry),
        },
        (None, Some(entry)) => Outcome::WentOn {
            after_seconds: after(entry),
        },
        (None, None) => Outcome::Unaffected,
    }
}

fn guest_words(guest: &GuestStatus) -> String {
    let node = guest.node.as_deref().unwrap_or("-");
    format!("{}@{node} {}", guest.domain, guest.state)
}

fn line(result: &ResourceResult, survivor: &str) -> String {
    let what = match result.outcome {
        Outcome::TookOver { after_seconds } => {
            format!("{survivor} took over after {after_seconds:.2} s")
        }
        Outcome::WentOn { after_seconds } => {
            format!("{survivor} continued alone after {after_seconds:.2} s")
        }
        Outcome::NotTakenOver => format!("{survivor} did not take over"),
        Outcome::Unaffected => "no failover was needed".to_owned(),
    };
    let equal = match result.in_sync_after_seconds {
        Some(after) => format!("both replicas up to date {after:.1} s after the end"),
        None => "the replicas are not in sync yet: twinadm status".to_owned(),
    };
    let guest = result
        .guest
        .as_ref()
        .map(|guest| match &result.guest_killed_on {
            Some(node) => format!("; guest killed on {node}, now {guest}"),
            None => format!("; guest {guest}"),
        });
    format!(
        "{}  {what}; {equal}{}\n",
        result.resource,
        guest.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(entries: &[(u64, &str, &str, &str)]) -> HistoryReport {
        HistoryReport {
            schema: String::new(),
            node: "kvm-b".to_owned(),
            resource: "vm-web".to_owned(),
            entries: entries
                .iter()
                .map(|(at, kind, by, text)| HistoryEntry {
                    unix_millis: 1_000_000 + at,
                    kind: (*kind).to_owned(),
                    view: None,
                    by: Some((*by).to_owned()),
                    text: (*text).to_owned(),
                })
                .collect(),
            more: false,
        }
    }

    const ORDER: &str = "drill isolate kvm-a: kvm-a is cut off from the others for 5 s";

    #[test]
    fn a_takeover_is_timed_from_the_cut_of_this_drill() {
        let told = history(&[
            (0, "order", "user 0", ORDER),
            (900, "primary", "kvm-b", "Primary here in view 3"),
            (9_000, "order", "user 0", ORDER),
            (
                9_100,
                "order",
                "user 0",
                "drill isolate kvm-a refused, E1: one runs",
            ),
            (9_980, "takeover", "kvm-b", "taking over, because"),
            (10_000, "view", "kvm-b", "view 7 (TookOver)"),
            (10_010, "primary", "kvm-b", "Primary here in view 7"),
        ]);
        let after_seconds = 0.71;
        assert_eq!(outcome(&told, "kvm-a"), Outcome::TookOver { after_seconds });
        assert_eq!(outcome(&told, "kvm-c"), Outcome::Unaffected);
        assert_eq!(outcome(&told, "kvm"), Outcome::Unaffected);
    }

    #[test]
    fn who_served_before_went_on_alone_or_noticed_nothing() {
        let order = (0, "order", "user 0", ORDER);
        let removed = (520, "view", "kvm-b", "view 4 (Removed)");
        let after_seconds = 0.22;
        assert_eq!(
            outcome(&history(&[order, removed]), "kvm-a"),
            Outcome::WentOn { after_seconds }
        );
        assert_eq!(outcome(&history(&[order]), "kvm-a"), Outcome::Unaffected);
    }

    #[test]
    fn what_came_of_it_is_one_line() {
        let told = ResourceResult {
            resource: "vm-web".to_owned(),
            outcome: Outcome::TookOver {
                after_seconds: 0.712,
            },
            in_sync_after_seconds: Some(1.3),
            guest: Some("web@kvm-b running".to_owned()),
            guest_killed_on: Some("kvm-a".to_owned()),
            guest_is_down: false,
        };
        assert_eq!(
            line(&told, "kvm-b"),
            "vm-web  kvm-b took over after 0.71 s; both replicas up to date 1.3 s after the end; guest \
             killed on kvm-a, now web@kvm-b running\n"
        );
        assert_eq!(failure(&told, "kvm-b"), None);
        let down = ResourceResult {
            guest_is_down: true,
            ..told
        };
        assert_eq!(failure(&down, "kvm-b").unwrap().id, "E1015");
        let stayed = ResourceResult {
            outcome: Outcome::NotTakenOver,
            ..down
        };
        assert!(line(&stayed, "kvm-b").starts_with("vm-web  kvm-b did not take over;"));
        assert_eq!(failure(&stayed, "kvm-b").unwrap().exit, exit::TIMEOUT);
    }
}
