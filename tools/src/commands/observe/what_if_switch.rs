//! `twinadm what-if switch`: predicts what a failed network switch would do, when no node hears another. Changes
//! nothing.
//!
//! Without a majority nobody can take over, so each resource stays on its Primary, but is not served if its peer was in
//! sync. This command fetches the status of both hosts, and reports each resource's *fate*: whether its requests wait
//! or fail, and whether its guest is frozen or killed.

use twinblk_api::text::duration;
use twinblk_api::{FateKind, FateReport, ResourceStatus, Status, WHAT_IF_SCHEMA, WhatIfReport};
use twinblk_host::config::OnNoQuorum;
use twinblk_host::rpc;

use crate::client;
use crate::client::orders::snapshot;
use crate::client::outage::Outage;
use crate::context::{Context, Failure};
use crate::render::what_if::fates_text;

pub(crate) fn run(context: &Context) -> Result<u8, Failure> {
    let quorum = client::query(context, rpc::quorum())?;
    let loaded = context.load_config().ok();
    let policy = loaded.map(|loaded| loaded.config.quorum.on_no_quorum);
    let (mut resources, mut outlook, mut has_second_path) = (Vec::new(), Vec::new(), false);
    for voter in quorum.voters.iter().filter(|voter| voter.role == "data") {
        has_second_path |= voter.node != quorum.node && voter.paths_up > 1;
        let Ok(host) = snapshot(&context.at(&voter.node), None) else {
            outlook.push(format!(
                "{} does not answer, so whatever it serves is left out",
                voter.node
            ));
            continue;
        };
        let all = host.resources.iter();
        let served = all.filter(|resource| resource.is_primary());
        resources.extend(served.map(|resource| fate(&host, resource, policy)));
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

/// Says what happens to I/O requests without quorum. `policy` is `None` if the configuration cannot be read.
fn requests(policy: Option<OnNoQuorum>) -> &'static str {
    match policy {
        Some(OnNoQuorum::SuspendIo) => "its requests wait",
        Some(OnNoQuorum::IoError) => "its requests fail, since on-no-quorum is io-error",
        None => "its requests wait or fail, as on-no-quorum says",
    }
}

/// The fate of a resource whose Primary is `host`. A Primary whose peer is in sync must stop serving once it hears no
/// other node, since it cannot rule out a takeover. Its guest is then frozen if possible, and otherwise killed.
fn fate(host: &Status, resource: &ResourceStatus, policy: Option<OnNoQuorum>) -> FateReport {
    let (node, outage) = (&host.node, Outage::of(host, resource));
    let guest = resource.guest.as_ref().map_or("", |guest| &guest.domain);
    let (effect, why) = match &outage {
        Outage::Unaffected => ("it has one copy in sync, so nothing waits".to_owned(), None),
        Outage::Held => (requests(policy).to_owned(), None),
        Outage::Frozen { limit_seconds } => {
            let (limit, requests) = (duration(*limit_seconds), requests(policy));
            (
                format!(
                    "{guest} is frozen, and continues if the network is back within {limit}; {requests}"
                ),
                None,
            )
        }
        Outage::Killed(reason) => (format!("{guest} is killed"), Some(reason.words())),
        Outage::Unknown => (
            format!("{guest} may be killed"),
            Some("its host does not report that it can freeze it"),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_predicted_unless_requests_are_known_to_wait() {
        let all = [Some(OnNoQuorum::SuspendIo), Some(OnNoQuorum::IoError), None];
        assert_eq!(
            all.map(|policy| requests(policy).contains("fail")),
            [false, true, true]
        );
    }
}
