//! `drill isolate NODE --for 5s`: a failover exercise, in which a node drops all traffic to and from the others for a
//! while.
//!
//! The node first asks a surviving host what would happen, and refuses if a resource or guest would be lost. For
//! `twinadm qualify`, the acceptance test of a cluster, it can instead cut off only that test's scratch resource.

use std::time::Duration;

use replicator::io::clock;
use replicator::types::NodeId;
use twinblk_api::{Code, DRILL_DELAY, QUALIFY_RESOURCE, Verb, WhatIfReport, drill_time_is_sane};

use crate::commands::checks::describe_asker;
use crate::commands::{Outcome, done, would};
use crate::peer::relay::PeerClient;
use crate::state::daemon::Daemon;
use twinblk_host::rpc;
use twinblk_net::request::Asker;

/// Carries out `drill isolate` on the node `name`, which will be cut off. That node sends the same command to the other
/// data nodes. There this function only notes the drill, so that no second one begins meanwhile.
pub(crate) fn drill_isolate(
    daemon: &Daemon,
    peers: &PeerClient,
    name: &str,
    time: Duration,
    asker: Asker,
) -> Outcome {
    let (seconds, isolation) = (time.as_secs_f64(), peers.isolation());
    let refused = |why: String| Code::DrillRefused.error(format!("{name} is not cut off"), why);
    if name != daemon.name() {
        // Only the node itself can announce that it will be cut off.
        let sender = asker.relayed_by.map(|node| daemon.node_name(node));
        if asker.is_dry_run || sender != Some(name) {
            return Err(refused(format!("only {name} itself can do that")));
        }
        let (now, here) = (clock::now(), daemon.name());
        if !isolation.note_other(now, now.plus(DRILL_DELAY + time)) {
            return Err(refused(format!(
                "{here} reports that another drill is running"
            )));
        }
        let text = format!("{name} is cut off from the other nodes for {seconds} s, on purpose");
        tracing::warn!("drill: {text}");
        return done(true, text);
    }
    if !drill_time_is_sane(time) {
        return Err(refused(format!("a drill cannot last {seconds} s")));
    }
    let others: Vec<NodeId> = [NodeId::A, NodeId::B]
        .into_iter()
        .filter(|node| *node != daemon.node())
        .collect();
    // At least one host remains. The first would have to serve, so it is asked what would happen.
    if let Some(why) = harm(&peers.ask_as(asker, others[0], rpc::what_if(name))?) {
        return Err(refused(why));
    }
    if asker.is_dry_run {
        return would([format!("{name}: cut off from the others for {seconds} s")]);
    }
    for other in others {
        let verb = Verb::DrillIsolate {
            isolated: name.to_owned(),
            time_ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
        };
        peers.ask_as(asker, other, rpc::verb(verb))?;
    }
    let now = clock::now();
    if !isolation.begin(now, now.plus(DRILL_DELAY), time) {
        return Err(refused("a drill is already running".to_owned()));
    }
    let text = format!("{name} is cut off from the other nodes for {seconds} s");
    announce(daemon, asker, text)
}

/// Cuts the scratch resource of `qualify` off on this node. Nothing else is at stake, so no other node is asked.
///
/// The command is limited to that resource, since the guest of a real one would lose its protection by the watchdog.
pub(crate) fn drill_scratch(
    daemon: &Daemon,
    peers: &PeerClient,
    time: Duration,
    asker: Asker,
) -> Outcome {
    let (node, seconds) = (daemon.name(), time.as_secs_f64());
    let refused = |why: String| {
        let what = format!("{QUALIFY_RESOURCE} is not cut off on {node}");
        Err(Code::DrillRefused.error(what, why))
    };
    if !drill_time_is_sane(time) {
        return refused(format!("a drill cannot last {seconds} s"));
    }
    let now = clock::now();
    if !peers
        .isolation()
        .begin_scratch(now, now.plus(DRILL_DELAY), time)
    {
        return refused("a drill is already running".to_owned());
    }
    let text = format!("{QUALIFY_RESOURCE} is cut off on {node} for {seconds} s");
    announce(daemon, asker, text)
}

/// Logs a drill that has begun, and returns the answer for the client.
fn announce(daemon: &Daemon, asker: Asker, text: String) -> Outcome {
    let by = describe_asker(daemon, asker);
    tracing::warn!("drill: {text}, by order of {by}");
    done(true, text)
}

/// The reasons against a drill: resources that no node would serve any more, and guests that it would kill and that
/// nothing would start again.
fn harm(report: &WhatIfReport) -> Option<String> {
    let all = report.resources.iter();
    let unserved = all
        .clone()
        .filter(|fate| fate.primary_now.is_some() && fate.primary_then.is_none());
    let mut lost = Vec::from_iter(unserved.map(|fate| match fate.why.first() {
        Some(why) => format!("{}: {}, because {why}", fate.resource, fate.text),
        None => format!("{}: {}", fate.resource, fate.text),
    }));
    lost.extend(all.filter_map(|fate| fate.guest_stays_off.clone()));
    (!lost.is_empty()).then(|| lost.join("; "))
}

#[cfg(test)]
mod tests {
    use twinblk_api::{FateKind, FateReport};

    use super::*;

    #[test]
    fn what_would_not_be_served_any_more_speaks_against_a_drill() {
        let fate = |now: Option<&str>, then: Option<&str>| FateReport {
            resource: "vm-web".to_owned(),
            fate: FateKind::Moves,
            text: "no node would serve it".to_owned(),
            primary_now: now.map(str::to_owned),
            primary_then: then.map(str::to_owned),
            after_seconds: None,
            why: vec!["it misses writes".to_owned()],
            guest_stays_off: None,
            help: Vec::new(),
        };
        let report = |fates: Vec<FateReport>| WhatIfReport {
            schema: String::new(),
            generated: String::new(),
            node: "kvm-b".to_owned(),
            dead: "kvm-a".to_owned(),
            resources: fates,
            outlook: String::new(),
        };
        let moves = fate(Some("kvm-a"), Some("kvm-b"));
        assert_eq!(harm(&report(vec![moves.clone(), fate(None, None)])), None);
        let why = harm(&report(vec![moves, fate(Some("kvm-a"), None)]));
        let expected = "vm-web: no node would serve it, because it misses writes";
        assert_eq!(why.as_deref(), Some(expected));
    }
}
