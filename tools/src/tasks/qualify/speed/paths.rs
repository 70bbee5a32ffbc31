//! Checks, for `twinadm qualify`, that small and large packets pass between all nodes, on each network path and in each
//! direction.
//!
//! A switch that drops jumbo frames lets the small heartbeats through, so the cluster looks healthy until a guest
//! writes. On a second path, that shows only when the first one has failed.

use twinblk_api::{Code, Passage, PathProbe};

use super::{has_id, unmeasured};
use crate::client;
use crate::context::Failure;
use crate::tasks::qualify::outcome::{Check, Figure, Verdict};
use crate::tasks::qualify::run::{Run, describe};
use twinblk_host::rpc;

const ID: &str = "path";

const SAME_MTU: &str = "lower the MTU of both nodes on that path, or raise that of every switch and tunnel between them";

/// Which kinds of node a packet travels between. The arbitrator is the third voter, and holds no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ends {
    Hosts,
    ToArbitrator,
    FromArbitrator,
}

/// Probes all paths, and records the checks. Returns whether the hosts can replicate: no check between them has failed.
pub(super) fn check(run: &Run) -> Result<bool, Failure> {
    run.step("sending small and large packets on each path");
    let arbitrator = run.arbitrator.as_deref();
    let nodes = Vec::from_iter(run.both().into_iter().chain(arbitrator));
    let (mut unreachable, mut can_replicate) = (Vec::new(), true);
    // Each node's daemon probes its own paths. This host comes first, so that no request is sent to a node that it has
    // failed to reach: such a request could hang.
    for &from in &nodes {
        run.check_in()?;
        let probed = match unreachable.contains(&from) {
            true => Err(Check::skipped(ID, "the path to it has failed")),
            false => client::query(&run.on(from), rpc::measure_paths())
                .map_err(|error| unanswered(from, &error.into())),
        };
        let paths = match probed {
            Ok(paths) => paths,
            Err(check) => {
                can_replicate &= Some(from) == arbitrator || check.verdict != Verdict::Failed;
                run.record(check.about(format!("from {from}")));
                continue;
            }
        };
        for &to in nodes.iter().filter(|node| **node != from) {
            let ends = match (Some(from) == arbitrator, Some(to) == arbitrator) {
                (true, _) => Ends::FromArbitrator,
                (_, true) => Ends::ToArbitrator,
                _ => Ends::Hosts,
            };
            let own = Vec::from_iter(paths.iter().filter(|path| path.to == to));
            for check in judge(&format!("{from} to {to}"), ends, &own) {
                if check.verdict == Verdict::Failed {
                    can_replicate &= ends != Ends::Hosts;
                    unreachable.extend((from == run.node).then_some(to));
                }
                run.record(check);
            }
        }
    }
    Ok(can_replicate)
}

/// The check for a node that has not answered the request to probe its paths. If it is unreachable although all
/// packets reach it, its part of the TLS handshake is the first large one that can be lost.
fn unanswered(node: &str, failure: &Failure) -> Check {
    if !has_id(failure, &[Code::NodeUnreachable]) {
        return unmeasured(ID, node, failure);
    }
    let message = format!(
        "it answers probes but no request, as when large packets from it are lost: {}",
        describe(failure)
    );
    Check::failed(ID, message).next(SAME_MTU)
}

/// One check for each broken path of a direction, and one for those that work.
fn judge(direction: &str, ends: Ends, paths: &[&PathProbe]) -> Vec<Check> {
    let is_closed = |path: &&PathProbe| matches!(path.passage, Passage::Closed { .. });
    let all_closed = paths.iter().all(is_closed);
    let (mut checks, mut open) = (Vec::new(), Vec::new());
    for path in paths {
        let check = match &path.passage {
            Passage::Open { round_trip_seconds } => {
                open.push((path.path + 1, *round_trip_seconds));
                continue;
            }
            Passage::LargePacketsLost { mtu } => {
                let size = mtu.map_or_else(String::new, |mtu| format!(" (the MTU is {mtu})"));
                let message = format!("large packets are lost{size}, while small ones pass");
                Check::failed(ID, message).next(SAME_MTU)
            }
            Passage::Closed { why } => {
                let message = format!("no connection: {why}");
                let check = match (ends, all_closed) {
                    (Ends::Hosts | Ends::ToArbitrator, true) => Check::failed(ID, message),
                    // An arbitrator votes by UDP, and needs its own connections only to fetch the configuration.
                    (Ends::Hosts, false) | (Ends::FromArbitrator, true) => {
                        Check::warning(ID, message)
                    }
                    // The arbitrator need not be reachable on every path, such as a direct link between the hosts.
                    (Ends::ToArbitrator | Ends::FromArbitrator, false) => continue,
                };
                check.next("check that the daemon runs, the cable, and that the firewalls let TCP to its port pass")
            }
        };
        checks.push(check.about(format!("{direction}, path {}", path.path + 1)));
    }
    if let Some(&(_, round_trip)) = open.first() {
        let numbers = Vec::from_iter(open.iter().map(|(number, _)| number.to_string()));
        let message = format!(
            "small and large packets pass on path {}",
            numbers.join(" and ")
        );
        let check = Check::passed(ID, message).about(direction);
        // The round trip between the hosts is left out, since a later check measures it more precisely.
        checks.push(match ends {
            Ends::ToArbitrator => check.with(Figure::seconds("round trip", round_trip)),
            Ends::Hosts | Ends::FromArbitrator => check,
        });
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each path: open, large packets lost, closed.
    fn judged(ends: Ends, letters: &str) -> Vec<Check> {
        let paths = Vec::from_iter(letters.chars().enumerate().map(|(path, letter)| {
            let passage = match letter {
                'o' => Passage::Open {
                    round_trip_seconds: 0.2,
                },
                'l' => Passage::LargePacketsLost { mtu: Some(9000) },
                _ => Passage::Closed { why: String::new() },
            };
            PathProbe::new("b", path, passage)
        }));
        judge("a to b", ends, &Vec::from_iter(&paths))
    }

    #[test]
    fn a_black_hole_fails_on_any_path_and_a_closed_one_only_if_it_is_needed() {
        use Verdict::{Failed, Passed, Warning};
        let table: [(Ends, &str, &[Verdict]); 9] = [
            (Ends::Hosts, "oo", &[Passed]),
            (Ends::Hosts, "ol", &[Failed, Passed]),
            (Ends::Hosts, "co", &[Warning, Passed]),
            (Ends::Hosts, "cc", &[Failed, Failed]),
            (Ends::ToArbitrator, "l", &[Failed]),
            (Ends::ToArbitrator, "c", &[Failed]),
            (Ends::FromArbitrator, "co", &[Passed]),
            (Ends::FromArbitrator, "cl", &[Failed]),
            (Ends::FromArbitrator, "c", &[Warning]),
        ];
        for (ends, letters, expected) in table {
            let verdicts = Vec::from_iter(judged(ends, letters).iter().map(|it| it.verdict));
            assert_eq!(verdicts, expected, "{ends:?} {letters}");
        }
        let lost = judged(Ends::Hosts, "ol").remove(0);
        assert_eq!(lost.subject.as_deref(), Some("a to b, path 2"));
        assert!(
            lost.message
                .starts_with("large packets are lost (the MTU is 9000)")
        );
    }
}
