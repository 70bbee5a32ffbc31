//! `what-if switch`: what each host would do with what it serves, if no node heard another.

use replicator::admin::text::duration;
use replicator::admin::{
    FateKind, FateReport, ResourceStatus, StatusReport, WHAT_IF_SCHEMA, WhatIfReport,
};
use replicator::types::Role;
use twinblk_host::rpc;

use crate::client;
use crate::client::orders::status_report;
use crate::client::outage::Outage;
use crate::context::{Context, Failure};
use crate::render::what_if::fates_text;

pub(crate) fn run(context: &Context) -> Result<u8, Failure> {
    let quorum = client::query(context, rpc::quorum())?;
    let (mut resources, mut outlook, mut has_second_path) = (Vec::new(), Vec::new(), false);
    for voter in quorum.voters.iter().filter(|voter| voter.role == "data") {
        has_second_path |= voter.node != quorum.node && voter.paths_up > 1;
        let Ok(host) = status_report(&context.at(&voter.node), None) else {
            outlook.push(format!(
                "{} does not answer, so whatever it serves is left out",
                voter.node
            ));
            continue;
        };
        let all = host.status.resources.iter();
        let served = all.filter(|resource| resource.role == Some(Role::Primary));
        resources.extend(served.map(|resource| fate(&host, resource)));
    }
    resources.sort_by(|one, other| one.resource.cmp(&other.resource));
    outlook.push("each host continues when the network is back, unless its own port stays down much longer than the others".to_owned());
    outlook.push(
        match has_second_path {
            true => "nothing stops if one of the paths between the hosts avoids that switch",
            false => "with a direct link between the hosts, nothing would stop",
        }
        .to_owned(),
    );
    let report = WhatIfReport {
        schema: WHAT_IF_SCHEMA.to_owned(),
        generated: quorum.generated,
        node: quorum.node,
        dead: "the switch".to_owned(),
        resources,
        outlook: outlook.join("; "),
    };
    let heading = "if a switch failed now, so that no node heard another:";
    context.put_as(&report, &fates_text(heading, &report))
}

fn fate(host: &StatusReport, resource: &ResourceStatus) -> FateReport {
    let (node, outage) = (&host.status.node, Outage::of(host, resource));
    let guest = resource.guest.as_ref().map_or("", |guest| &guest.domain);
    let (effect, why) = match &outage {
        Outage::Unaffected => ("it has one copy in sync, so nothing waits".to_owned(), None),
        Outage::Held => ("its requests wait".to_owned(), None),
        Outage::Frozen { limit_seconds } => {
            let limit = duration(*limit_seconds);
            (
                format!("{guest} is frozen, and continues if the network is back within {limit}"),
                None,
            )
        }
        Outage::Killed(reason) => (format!("{guest} is killed"), Some(reason.words())),
        Outage::Unknown => (
            format!("{guest} may be killed"),
            Some("its host does not report that it can freeze it; versions before 0.5.0 cannot"),
        ),
    };
    let is_served = outage == Outage::Unaffected;
    FateReport {
        resource: resource.name.clone(),
        fate: if is_served {
            FateKind::Unaffected
        } else {
            FateKind::Held
        },
        text: format!("stays on {node}; {effect}"),
        primary_now: Some(node.clone()),
        primary_then: is_served.then(|| node.clone()),
        after_seconds: None,
        why: why.into_iter().map(str::to_owned).collect(),
        guest_stays_off: None,
        help: Vec::new(),
    }
}
