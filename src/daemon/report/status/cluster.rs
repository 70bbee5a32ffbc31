//! The part of `status` that is about the node and the voters.
//!
//! The voters are the two hosts and the arbitrator. Everything is read from the board, the daemon's shared state. It
//! has two sources about other nodes: their UDP heartbeats (`voters`), and the results of occasional TCP calls
//! (`probed`). This file also gathers the problems that the daemon's background checks have published.

use std::sync::Arc;

use replicator::types::{Ailment, Instant, NodeId, ResourceId};
use twinblk_api::PoolStatus;
use twinblk_api::{
    AilingStore, ArbitratorStatus, CertificateStatus, ClusterStatus, Code, NodeStatus, PingStatus,
    Problem,
};

use super::{Moment, StatusContext};
use crate::report::exits;
use crate::state::board::BoardState;
use crate::state::guest_state::probes_of_heard;
use crate::state::{health, readiness};
use twinblk_quorum::controller::placement::reach::Target;

/// Assembles the cluster section of `status`. Despite its name, its field `self_check` gets the problems of all
/// background checks.
pub(super) fn cluster_status(
    context: StatusContext<'_>,
    board: &BoardState,
    moment: Moment,
) -> ClusterStatus {
    let config = context.config;
    let count = |count: usize| u8::try_from(count).unwrap_or(u8::MAX);
    let node = board.node.as_ref();
    let arbitrator = node.map(|node| node.voters[NodeId::ARBITRATOR.index()]);
    let resources = || board.resources.values();
    let name = |node: &NodeId| config.node_name(*node).to_owned();
    // Warns about a guest that has exited here, and now waits for an operator to start it.
    let stays_off =
        |resource: &Arc<_>| exits::stays_off(board, resource, config.node_name(context.node));
    ClusterStatus {
        name: config.cluster.clone(),
        quorum: node.is_some_and(|node| node.quorum),
        voters: count(config.nodes.len()),
        voters_seen: node.map_or(1, |node| count(node.voters_seen)),
        // `Status::concluded` fills in these two fields, once all resources are known.
        problems: 0,
        node_problems: Vec::new(),
        other_nodes: other_nodes(context, board),
        self_check: (board.problems.values().flatten())
            .filter(|problem| !is_about_removed_resource(board, problem))
            // Optional features, such as listeners, that this process could not set up.
            .chain(board.lacking.iter().flat_map(|lack| &lack.problem))
            .chain(board.disks.iter().flat_map(|disks| &disks.problems))
            .chain(resources().flat_map(|known| &known.guest.state_copy.problem))
            .chain(
                board
                    .probed
                    .values()
                    .flat_map(|probed| &probed.notify_failures),
            )
            // Disks that keep failing, which the daemon therefore no longer reattaches automatically.
            .chain(resources().filter_map(|known| known.returns.left_out.as_deref()))
            .chain(readiness::problems(board))
            .chain(probes_of_heard(board).flat_map(|probed| &probed.alarms))
            .cloned()
            .chain(context.resources.iter().filter_map(stays_off))
            .chain(super::guest::silent_libvirt(context, board))
            .chain(crate::report::survival::crowded_out(context, board))
            .chain(super::unjoined::problems(context, board))
            .chain(board.pools.iter().filter_map(PoolStatus::warning))
            .chain(super::path_quality::problems(config, context.node, board))
            .chain(super::client_errors::problems(context, board, moment))
            .chain(super::power::unagreed(context, board))
            .chain(super::power::cluster_stop(&board.power))
            .collect(),
        resources: u32::try_from(context.resources.len()).ok(),
        arbitrator: config.arbitrator().map(|node| ArbitratorStatus {
            node: node.name.clone(),
            seen: arbitrator.is_some_and(|voter| context.node == NodeId::ARBITRATOR || voter.seen),
            hears_peer: board.witness,
            // The arbitrator runs from an older copy of its state directory or machine, so it is ignored.
            from_copy: arbitrator.is_some_and(|voter| voter.from_copy),
            two_run: board.two_arbitrators,
        }),
        store_error: board.store_error.clone(),
        store_full: board.store_full.clone(),
        ailing_stores: ailing_stores(context, board, moment),
        standby: board.automation.standby,
        maintenance: board.automation.maintenance,
        frozen: board.automation.frozen,
        veto_hooks: board.hooks.installed.names(),
        insecure: config.is_insecure(),
        tls: Some(config.net.tls.word().to_owned()),
        tls_mismatch: board.tls_mismatch.clone(),
        version_mismatch: board.version_mismatch.clone(),
        without_new_keys: board.without_next_keys.iter().map(name).collect(),
        other_timing: node.and_then(|node| {
            let other = |id: &NodeId| node.voters[id.index()].other_timing;
            Some(name(&[NodeId::A, NodeId::B].into_iter().find(other)?))
        }),
        cut_off: board.cut_off,
        ping: ping_status(&board.reach, moment.now),
        config_drift: board.config_drift.iter().map(name).collect(),
        file_conflicts: board.file_conflicts.clone(),
        without_file: {
            let is_configured_again = |id| context.configured.iter().any(|other| other.id() == id);
            let missing = board
                .without_file
                .iter()
                .filter(|(id, _)| !is_configured_again(*id));
            missing.map(|(_, name)| name.clone()).collect()
        },
        unused_files: board.unused_files.clone(),
        // `Reporter::status` fills this in.
        watchdog: None,
        leases: board.lease_margin.shown(config.quorum.timing),
        nbd_certificate: (board.certificate_valid.as_ref())
            .map(|valid| CertificateStatus::new(valid, moment.unix_millis)),
    }
}

/// Whether `problem` reports half-written volumes of a resource that has been removed. It is hidden, since its advice
/// is wrong there: no resync or restore ends it, only the removal of the replica.
fn is_about_removed_resource(board: &BoardState, problem: &Problem) -> bool {
    let id = problem.resource.as_deref().map(ResourceId::of_name);
    let known = id.and_then(|id| board.resources.get(&id));
    problem.id == Code::BeingReplaced
        // The voters have removed the resource, and the replica here still belongs to it.
        && known.is_some_and(|known| known.has_replica_of_removed_resource || known.has_ended && known.is_left_over())
}

/// What this node knows of each other node, from heartbeats and TCP probes.
fn other_nodes(context: StatusContext<'_>, board: &BoardState) -> Vec<NodeStatus> {
    let of = |id: NodeId| {
        let node = context.config.node(id).filter(|_| id != context.node)?;
        let voter =
            (board.node.as_ref()).map_or_else(Default::default, |node| node.voters[id.index()]);
        let probed = board.probed.get(&id).cloned().unwrap_or_default();
        // Heartbeats are newer than the last probe, so probe results that they contradict are hidden. While a drill
        // cuts this node off, missing heartbeats are expected and need no diagnosis.
        let (seen, unseen) = (voter.seen, !voter.seen && !board.cut_off);
        Some(NodeStatus {
            node: node.name.clone(),
            addresses: node.addresses.iter().map(ToString::to_string).collect(),
            seen,
            heard: voter.paths_up != 0,
            // The node runs from an older copy of its state directory or machine. Its heartbeats arrive but are
            // ignored, so it counts as unseen although UDP is not blocked.
            from_copy: voter.from_copy,
            ignores_this_node: unseen && probed.ignores_this_node,
            udp_blocked: unseen && !voter.from_copy && probed.udp_blocked,
            tcp_error: probed.tcp_error.filter(|_| seen),
            tcp_error_there: probed.tcp_error_there.filter(|_| seen),
            takeover_blockers: if seen {
                probed.takeover_blockers
            } else {
                Vec::new()
            },
            serves: probed.serves,
        })
    };
    NodeId::ALL.into_iter().filter_map(of).collect()
}

/// The voters whose voter store (the file with their votes) hangs or has failed. For this node only a hang is listed,
/// since `store_error` and `store_full` report the rest.
fn ailing_stores(
    context: StatusContext<'_>,
    board: &BoardState,
    moment: Moment,
) -> Vec<AilingStore> {
    let of = |node: NodeId| {
        let ailment = match node == context.node {
            true => health::store_hangs(board, moment.now).then_some(Ailment::Hangs),
            false => board.node.as_ref()?.voters[node.index()].store,
        };
        ailment.map(|ailment| AilingStore {
            node: context.config.node_name(node).to_owned(),
            ailment,
        })
    };
    NodeId::ALL.into_iter().filter_map(of).collect()
}

/// Whether each address of `[quorum] ping` answers, and for how long that has been so. The peer reads this, too.
pub(crate) fn ping_status(targets: &[Target], now: Instant) -> Vec<PingStatus> {
    let seen = targets.iter().filter_map(|target| target.seen(now));
    seen.map(|seen| PingStatus {
        address: seen.address.to_string(),
        reached: seen.reached,
        seconds: seen.steady.as_secs_f64(),
    })
    .collect()
}
