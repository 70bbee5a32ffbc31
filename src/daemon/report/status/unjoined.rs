//! Reports the configured nodes that this one has never heard.
//!
//! `twinadm init` creates the cluster on the first node, and each other node gets its keys by `twinadm join`. Until
//! then, the usual advice to bring a silent node back or to replace it would be wrong. A node counts as joined if it
//! was heard since this daemon started, or if any resource's view (its agreed state) lists it as a voter.

use replicator::types::NodeId;
use twinblk_api::{Code, Problem};

use super::StatusContext;
use crate::state::board::BoardState;
use twinblk_host::config::Tls;

pub(super) fn problems(context: StatusContext<'_>, board: &BoardState) -> Vec<Problem> {
    let (config, here) = (context.config, context.config.node_name(context.node));
    // Without TLS there are no keys, and so no join. The arbitrator leaves this report to the hosts.
    if config.net.tls == Tls::Off || !context.node.is_data() {
        return Vec::new();
    }
    let describe = |id: NodeId| {
        let name = &config.node(id).filter(|_| id != context.node)?.name;
        let voter = board.node.as_ref()?.voters[id.index()];
        let answers_probes = board
            .probed
            .get(&id)
            .is_some_and(|probed| probed.udp_blocked || probed.ignores_this_node);
        // The node evidently runs if its heartbeats are accepted, or arrive and are ignored because it was restored
        // from a copy, or if it answers by TCP.
        let runs = voter.seen || voter.from_copy || answers_probes;
        let mut views = board.resources.values().filter_map(|known| known.view());
        if runs
            || voter.last_seen.is_some()
            || views.any(|view| view.voters.0[id.index()].is_some())
        {
            return None;
        }
        let cause = match id.is_data() {
            true => Code::PeerAway,
            false => Code::ArbitratorLost,
        };
        let what = format!("{name} has not joined yet, or has not answered since {here} started");
        Some(Problem::new(cause, what).steps([
            format!("on {name}: twinadm join TOKEN; for a new token, on the first node: twinadm init --token {name}"),
            format!("once {name} has joined, start its daemon, and check the link to it"),
        ]))
    };
    NodeId::ALL.into_iter().filter_map(describe).collect()
}
