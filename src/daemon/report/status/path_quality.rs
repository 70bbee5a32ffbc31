//! Describes what the probes show of each network path, such as a direct link that loses a tenth of its packets.
//!
//! A path is one configured address of another node. The daemon sends probe packets over each path, and grades it by
//! loss, outages and round-trip time. Replication prefers the path with the best grade. This file turns the grades into
//! figures and problems for `status`.

use std::net::SocketAddr;
use std::time::Duration;

use replicator::types::NodeId;
use twinblk_api::{Code, PathQuality, Problem, Severity};
use twinblk_host::config::Config;
use twinblk_quorum::paths::{Count, Defect, Grade, HOLD_DOWN, Quality};

use crate::state::board::BoardState;
use crate::state::guest_state::is_heard;

/// One address of another node.
struct Path<'a> {
    node: NodeId,
    name: &'a str,
    address: SocketAddr,
    quality: Quality,
    /// Another path to that node works, and has a better grade.
    has_better: bool,
}

fn paths<'a>(config: &'a Config, board: &'a BoardState) -> impl Iterator<Item = Path<'a>> {
    board.paths.iter().flat_map(move |(node, all)| {
        let addresses = config
            .node(*node)
            .into_iter()
            .flat_map(|node| &node.addresses);
        addresses.zip(all).map(move |(address, quality)| Path {
            node: *node,
            name: config.node_name(*node),
            address: *address,
            quality: *quality,
            // Grades are ordered from best to worst.
            has_better: all
                .iter()
                .any(|other| other.grade < quality.grade && !other.is_down && other.count.sent > 0),
        })
    })
}

/// The figures for JSON and metrics.
pub(crate) fn figures(config: &Config, board: &BoardState) -> Vec<PathQuality> {
    let figures = |path: Path<'_>| {
        let (quality, Count { sent, lost }) = (path.quality, path.quality.count);
        let seconds = |time: Option<Duration>| Some(time.filter(|_| sent > 0)?.as_secs_f64());
        PathQuality {
            node: path.name.to_owned(),
            address: path.address.to_string(),
            loss_ratio: (sent > 0).then(|| f64::from(lost) / f64::from(sent)),
            round_trip_seconds: seconds(quality.round_trip),
            least_round_trip_seconds: seconds(quality.least_round_trip),
            unreliable: quality.grade == Grade::Bad,
            avoided: path.has_better && path.node.is_data(),
        }
    };
    paths(config, board).map(figures).collect()
}

/// The problems that the host `here` has found.
pub(super) fn problems(config: &Config, here: NodeId, board: &BoardState) -> Vec<Problem> {
    let problem = |path: Path<'_>| path.problem(config.node_name(here), is_heard(board, path.node));
    paths(config, board).filter_map(problem).collect()
}

impl Path<'_> {
    fn problem(&self, here: &str, is_heard: bool) -> Option<Problem> {
        let (name, quality, minutes) = (self.name, self.quality, HOLD_DOWN.as_secs() / 60);
        let problem = |fault: &str| {
            Problem::new(
                Code::PathUnreliable,
                format!("the path from {here} to {name} at {} {fault}", self.address),
            )
        };
        let loses = |Count { sent, lost }, packets| {
            format!(
                "loses {} % of its {packets} ({lost} of {sent} probes)",
                (100 * lost).div_ceil(sent.max(1))
            )
        };
        let detour = format!("replication avoids it until it has worked for {minutes} minutes");
        let fault = match quality.defect {
            Some(Defect::Loss(count)) => loses(count, "packets"),
            Some(Defect::LargeLoss(count)) => loses(count, "large packets"),
            Some(Defect::Flapping(outages)) => {
                format!("has failed {outages} times within {minutes} minutes")
            }
            Some(Defect::Slow { round_trip, usual }) => format!(
                "takes {} ms for a round trip, instead of {:.1} ms",
                round_trip.as_millis(),
                usual.as_secs_f64() * 1e3
            ),
            // Only a dead path to the arbitrator is reported here, and only while another path works. A dead path to
            // the peer is reported with each resource.
            None if quality.is_down && is_heard && !self.node.is_data() => {
                "loses all packets".to_owned()
            }
            None if self.has_better && self.node.is_data() && !quality.is_down => {
                let note = problem("has lost or delayed packets lately").why(detour);
                return Some(Problem {
                    severity: Severity::Note,
                    next: Vec::new(),
                    ..note
                });
            }
            None => return None,
        };
        let why = match (self.node.is_data(), self.has_better) {
            (true, true) => &detour,
            (true, false) => "there is no better path, so writes may stall",
            (false, _) => "votes may have to be repeated, which delays a failover",
        };
        let mtu = matches!(quality.defect, Some(Defect::LargeLoss(_)))
            .then(|| format!("give {here}, {name} and every switch between them the same MTU"));
        let hardware = format!(
            "check the cables, ports and network cards between {here} and {name}, and whether other traffic overloads \
             them; ip -s link counts the errors of each card"
        );
        Some(
            problem(&fault)
                .why(why)
                .steps(mtu.into_iter().chain([hardware])),
        )
    }
}
