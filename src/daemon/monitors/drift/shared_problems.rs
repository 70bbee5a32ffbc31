//! Chooses the problems of another node that this node repeats in its own `status`, so that an operator can ask either
//! host. The file does no I/O: the caller passes in the status of both nodes.
//!
//! Only the Secondary sees that its image was deleted, but people watch the Primary. So a host repeats every *alarm* (a
//! problem that is more severe than a note) of its peer, unless `NOT_REPEATED` lists it.
//!
//! Invariant: a problem never returns to its origin. Its repetition has an id in `NOT_REPEATED`, or it is repeated in
//! one direction only.

use replicator::types::Failover;
use twinblk_api::{Code, Problem, ResourceStatus, Severity, Status};

use crate::state::board::Probed;

/// The alarms that are not repeated as [`Code::PeerProblem`].
const NOT_REPEATED: &[Code] = &[
    // They are repetitions themselves.
    Code::PeerProblem,
    Code::NoFailover,
    Code::OtherNodeCannotNotify,
    // An operator has chosen them.
    Code::Standby,
    Code::Maintenance,
    Code::AutomationFrozen,
    Code::WritesSuspended,
    // Each host sees its own side of the replication, of the voters and of the links.
    Code::Resyncing,
    Code::StandsStill,
    Code::SyncPaused,
    Code::PeerAway,
    Code::LocalDiskAway,
    Code::PeerDiskAway,
    Code::LeftBehind,
    Code::Flapping,
    Code::Unserved,
    Code::VoterForgot,
    Code::VoterAiling,
    Code::OtherTiming,
    Code::UdpBlocked,
    Code::TcpBlocked,
    // Both hosts have the records of tasks and of stopped guests.
    Code::BeingReplaced,
    Code::TaskInterrupted,
    Code::IntentUnconfirmed,
    Code::StateUnsaved,
];

/// The problems of the arbitrator that the hosts repeat.
const FROM_ARBITRATOR: &[Code] = &[
    Code::RestartUnsafe,
    Code::ServiceDisabled,
    Code::ListenerClosed,
];

/// The problems that a Primary repeats from its Secondary: what that host lacks to run or receive the guest.
const TO_PRIMARY: &[Code] = &[Code::HostNotReady, Code::MigrationBlocked];

/// The problems that a Secondary repeats from its Primary: what only the host of a running guest knows about it.
const TO_SECONDARY: &[Code] = &[
    Code::DiskNotReplicated,
    Code::GuestStateStale,
    Code::GuestGetsErrors,
    Code::GuestUnprotected,
];

/// Sorts the problems in the other node's status, `theirs`, into the lists that this node repeats. Those in `readiness`
/// and `takeover_blockers` keep their id, while those in `alarms` are reworded as reports about that node.
pub(super) fn of(own: &Status, theirs: &Status) -> Probed {
    let (known, mut shared) = (own.problems(), Probed::default());
    for mut problem in theirs.problems() {
        let is_in = |causes: &[Code]| causes.iter().any(|cause| problem.is(*cause));
        let serves = |status| served(status, &problem).next().is_some();
        let is_alarm = problem.severity > Severity::Note;
        let is_same = |other: &Problem| {
            (&other.id, &other.resource) == (&problem.id, &problem.resource)
                && other.severity >= problem.severity
        };
        let is_of_disk = is_in(&[Code::DiskDead, Code::DiskSlow]);
        // These are repeated even if this host has the same problem, since the remedy on one host relies on the other
        // being healthy.
        let is_per_host = is_of_disk
            || is_in(&[
                Code::DiskUnlinked,
                Code::GuestTrouble,
                Code::PoolFilling,
                Code::PoolUnknown,
            ]);
        let is_unreported_alarm = is_alarm && (is_per_host || !known.iter().any(is_same));
        if problem.is(Code::NotificationFailed) {
            problem.id = Code::OtherNodeCannotNotify;
            shared.notify_failures.push(problem);
        } else if own.cluster.is_arbitrator(&theirs.node) && is_of_disk {
            // Listed as an alarm, because alarms are compared without their text, and its figures change with each
            // probe.
            shared.alarms.push(as_peer_problem(problem, &theirs.node));
        } else if own.cluster.is_arbitrator(&theirs.node) {
            let is_repeated = is_alarm && is_in(FROM_ARBITRATOR);
            shared.readiness.extend(is_repeated.then_some(problem));
        } else if is_in(TO_PRIMARY) || is_in(TO_SECONDARY) {
            // Repeat it only in its own direction: from the Secondary to the Primary, or the reverse.
            let is_repeated = problem.resource.is_some()
                && (serves(own), serves(theirs)) == (is_in(TO_PRIMARY), is_in(TO_SECONDARY));
            shared.readiness.extend(is_repeated.then_some(problem));
        } else if is_unreported_alarm && blocks_takeover(own, &problem) {
            shared.takeover_blockers.push(problem);
        } else if is_unreported_alarm
            && !is_in(NOT_REPEATED)
            && !own.cluster.is_arbitrator(&own.node)
        {
            shared.alarms.push(as_peer_problem(problem, &theirs.node));
        }
    }
    shared
}

/// The resources that the node of `status` serves, and that `problem` concerns.
fn served<'a>(
    status: &'a Status,
    problem: &'a Problem,
) -> impl Iterator<Item = &'a ResourceStatus> {
    status.resources.iter().filter(|resource| {
        resource.is_primary() && problem.resource.iter().all(|name| *name == resource.name)
    })
}

/// Whether a problem of the peer would keep it from taking over a resource that is served here.
fn blocks_takeover(own: &Status, problem: &Problem) -> bool {
    let is_blocker = match problem.id {
        Code::Standby
        | Code::Maintenance
        | Code::AutomationFrozen
        | Code::NoWatchdog
        | Code::HookUnusable
        | Code::GuestTrouble => true,
        // The peer lacks a voter. If this node sees all voters, it has no such problem of its own to show.
        Code::ArbitratorLost | Code::ArbitratorCopied | Code::UdpBlocked => {
            own.cluster.voters_seen == own.cluster.voters
        }
        _ => false,
    };
    is_blocker && served(own, problem).any(|resource| resource.failover != Failover::Manual)
}

/// Rewords `problem` as a report about `node`, under the id [`Code::PeerProblem`].
fn as_peer_problem(mut problem: Problem, node: &str) -> Problem {
    let id = problem.id;
    problem.what = format!("{node} reports {id}: {}", problem.what);
    problem.id = Code::PeerProblem;
    problem.read_elsewhere(node)
}

#[cfg(test)]
mod tests {
    use replicator::types::Role;
    use twinblk_api::samples::healthy;

    use super::*;
    use crate::report::status::tests::of_a_serving_primary;

    fn hosts() -> [Status; 2] {
        let mut secondary = healthy();
        secondary.node = "kvm-b".to_owned();
        secondary.resources[0].role = Some(Role::Secondary);
        [healthy(), secondary]
    }

    #[test]
    fn an_alarm_of_the_peer_keeps_its_severity_and_says_where_to_act() {
        let [mut primary, secondary] = hosts();
        primary.cluster.self_check = vec![Problem::new(Code::SocketMissing, "no socket")];
        let shown = of(&secondary, &primary).alarms.remove(0);
        assert_eq!(shown.what, "kvm-a reports W0251: no socket");
        assert_eq!(shown.severity, Severity::Critical);
        assert_eq!(shown.next, ["on kvm-a: twinadm reexec"]);
    }

    #[test]
    fn no_problem_returns_to_the_host_on_which_it_has_ended() {
        for (cause, from) in Code::ALL
            .iter()
            .flat_map(|cause| [(*cause, 0), (*cause, 1)])
        {
            let (mut hosts, to) = (hosts(), 1 - from);
            hosts[from].cluster.self_check = vec![Problem::new(cause, "").about("vm-web")];
            let shared = of(&hosts[to], &hosts[from]);
            hosts[from].cluster.self_check.clear();
            hosts[to].cluster.self_check =
                [shared.alarms, shared.readiness, shared.notify_failures].concat();
            assert_eq!(of(&hosts[from], &hosts[to]), Probed::default(), "{cause:?}");
        }
    }

    #[test]
    fn a_slow_disk_of_any_other_node_is_shown_beside_the_own() {
        let mut own = of_a_serving_primary();
        own.cluster.self_check = vec![Problem::new(Code::DiskSlow, "it is slow")];
        for node in [
            "kvm-b".to_owned(),
            own.cluster.arbitrator.clone().unwrap().node,
        ] {
            let expected = format!("{node} reports W0438: it is slow");
            let theirs = Status {
                node,
                ..own.clone()
            };
            assert_eq!(of(&own, &theirs).alarms[0].what, expected);
        }
    }

    #[test]
    fn a_failed_notification_is_repeated_once() {
        let [mut own, mut theirs] = [(); 2].map(|()| of_a_serving_primary());
        let failure = Problem::new(Code::NotificationFailed, "kvm-b cannot notify by mail");
        theirs.cluster.self_check = vec![failure];
        own.cluster.self_check = of(&own, &theirs).notify_failures;
        assert!(matches!(&own.cluster.self_check[..], [problem] if problem.id == "W0365"));
        assert_eq!(of(&theirs, &own).notify_failures, []);
    }

    #[test]
    fn only_the_arbitrators_warning_of_a_restart_keeps_its_id() {
        let own = of_a_serving_primary();
        let mut theirs = own.clone();
        theirs.cluster.self_check = vec![Problem::new(Code::RestartUnsafe, "it would not start")];
        theirs.node = "kvm-b".to_owned();
        assert_eq!(of(&own, &theirs).readiness, []);
        theirs.node = own.cluster.arbitrator.clone().unwrap().node;
        assert_eq!(of(&own, &theirs).readiness, theirs.cluster.self_check);
    }

    #[test]
    fn only_what_the_peer_alone_reports_blocks_a_takeover() {
        type Change = fn(&mut Status);
        let blockers = |here: Change, there: Change| {
            let mut own = of_a_serving_primary();
            own.cluster.voters_seen = 3;
            own.cluster.arbitrator.as_mut().unwrap().seen = true;
            let mut theirs = own.clone();
            theirs.node = "kvm-b".to_owned();
            here(&mut own);
            there(&mut theirs);
            let found = of(&own, &theirs).takeover_blockers.into_iter();
            found
                .map(|it| it.id.to_string())
                .collect::<Vec<_>>()
                .join(" ")
        };
        let maintenance: Change = |it| it.cluster.maintenance = true;
        let no_arbitrator: Change = |it| {
            it.cluster.voters_seen = 2;
            it.cluster.arbitrator.as_mut().unwrap().seen = false;
        };
        let no_guest: Change = |it| it.resources[0].problem = Some(Code::GuestTrouble);
        assert_eq!(blockers(|_| (), |_| ()), "");
        assert_eq!(blockers(|_| (), maintenance), "W0143");
        assert_eq!(blockers(|_| (), no_arbitrator), "W0137");
        assert_eq!(blockers(|_| (), no_guest), "W0145");
        assert_eq!(blockers(maintenance, maintenance), "");
        assert_eq!(blockers(no_arbitrator, no_arbitrator), "");
        let secondary: Change = |it| it.resources[0].role = Some(Role::Secondary);
        assert_eq!(blockers(secondary, maintenance), "");
    }
}
