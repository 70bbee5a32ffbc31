//! The rolling restart behind `reexec --all` and the `--restart` of `apply` and `set`: restarts the daemons one after
//! the other, while guests run.
//!
//! Invariant: a daemon is restarted only while all nodes hear each other, each served resource is in sync, each guest
//! runs as it did at the beginning, and no node reports a problem that it did not have then. So a bad program or
//! configuration stops the procedure after one node.
//!
//! The host that serves fewer resources goes first, since a failure costs least there. The arbitrator (the third voter,
//! which has no data) goes last, since it refuses the restart if other clusters share it.

use std::time::Duration;

use replicator::types::GuestPhase;
use serde_json::json;
use twinblk_api::{Code, ConfigChange, ErrorReport, Problem, Status, TaskKind};
use twinblk_host::wait::{Deadline, Timeout, Wait, sleep};

use super::adjust::apply_files;
use super::reexec::{self, Restarted, served_by};
use crate::client::orders::{put_plan, snapshot};
use crate::context::{Context, Failure};
use crate::tasks::resource::{is_in_sync, served_on};
use crate::tasks::task::{self, Intent};

/// The interval between the messages that say what the command is waiting for.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

/// How long a restarted host is watched for new alarms. Its daemon's periodic self-check takes 2 s to begin.
const WATCH_TIME: Duration = Duration::from_secs(3);

/// How long the first of the two hosts is watched. This is longer, since a ping needs 6 s to count as lost.
const WATCH_TIME_FIRST: Duration = Duration::from_secs(8);

/// Warnings about a host's setup, which the daemon detects but does not cause. If one appears during an upgrade, the
/// new version merely checks more. Stopping the upgrade for it would leave the cluster with two versions.
const SETUP_WARNINGS: [Code; 8] = [
    Code::QemuLosesDisks,
    Code::CacheNotFlushed,
    Code::HostNotReady,
    Code::NoLiveBackup,
    Code::MigrationBlocked,
    Code::ServiceDisabled,
    Code::StorageUnsafe,
    // This only repeats a warning of another node, which is checked on that node.
    Code::OtherNodeCannotNotify,
];

/// Warnings about how a guest was started. No restart causes them, but the peer may learn of them during one.
const GUEST_START_WARNINGS: [Code; 2] = [Code::GuestGetsErrors, Code::GuestUnprotected];

/// Warnings about a network path between two nodes. They are expected until the last restart: after a change of
/// addresses, a new path works only once the daemons at both of its ends have been restarted.
const PATH_WARNINGS: [Code; 2] = [Code::PathAway, Code::PathUnreliable];

/// Why the next daemon must not be restarted.
#[derive(Debug, PartialEq, Eq)]
enum RestartBlocker {
    /// The node `by` gets no heartbeats from `node`.
    Unheard {
        node: String,
        by: String,
    },
    NotInSync(String),
    /// The guest of this resource does not run.
    GuestDown(String),
    /// The guest of this resource has another process than at the beginning.
    GuestRestarted(String),
    /// `node` raises an alarm that it did not have at the beginning.
    NewProblem {
        node: String,
        problem: Box<Problem>,
    },
}

impl RestartBlocker {
    fn report(&self) -> ErrorReport {
        let (what, why, next) = match self {
            Self::Unheard { node, by } => (
                format!("{by} does not hear {node}"),
                "a restart would cost the quorum",
                "twinadm quorum show".to_owned(),
            ),
            Self::NotInSync(name) => (
                format!("{name} is not served with both replicas in sync"),
                "no host could take over if a daemon did not come back",
                format!("twinadm status {name}"),
            ),
            Self::GuestDown(name) => (
                format!("the guest of {name} does not run"),
                "it ran before",
                format!("twinadm status {name}"),
            ),
            Self::GuestRestarted(name) => (
                format!("the guest of {name} was restarted"),
                "that may happen to others, too",
                format!("twinadm history {name}"),
            ),
            Self::NewProblem { node, problem } => {
                let what = format!("{node} reports a new problem, {}", problem.id);
                let report = Code::RestartRefused.error(what, &problem.what);
                return report
                    .steps(&problem.next)
                    .next("if the next node may get this problem, too, run the command again");
            }
        };
        Code::RestartRefused.error(what, why).next(next)
    }
}

/// `reexec --all`.
pub(crate) fn reexec_all(context: &Context) -> Result<u8, Failure> {
    if context.dry_run {
        return put_plan(context, &plan(context, |_| true)?);
    }
    context.record(&json!({ "restarted": restart(context, |_| true)? }))
}

/// The lines that a dry run prints for [`restart`].
pub(crate) fn plan(
    context: &Context,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<String>, Failure> {
    task::run(context, Intent::new(TaskKind::Reexec, ""), |_| {
        let nodes = survey(context)?;
        let wanted = nodes.iter().filter(|status| is_wanted(&status.node));
        wanted
            .map(|status| Ok(reexec::plan(&context.at(&status.node))?))
            .collect()
    })
}

/// Restarts the daemon of each node whose name `is_wanted` accepts, and stops at the first failure or
/// [`RestartBlocker`]. It runs as a task, a command that the daemons record, so that no other task runs meanwhile.
pub(crate) fn restart(
    context: &Context,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<Restarted>, Failure> {
    task::run(context, Intent::new(TaskKind::Reexec, ""), |_| {
        let before = survey(context)?;
        let order: Vec<_> = before
            .iter()
            .map(|status| status.node.as_str())
            .filter(|node| is_wanted(node))
            .collect();
        let (mut restarted, mut is_upgrade) = (Vec::new(), false);
        for (nr, node) in order.iter().enumerate() {
            context.tell(&format!(
                "restarting the daemon of {node} ({} of {})",
                nr + 1,
                order.len()
            ));
            let stopped = |report: ErrorReport| ErrorReport {
                what: format!("the restart has stopped at {node}: {}", report.what),
                why: match &order[nr + 1..] {
                    [] => report.why,
                    left => format!("{}; not restarted: {}", report.why, left.join(", ")),
                },
                ..report
            };
            let daemon = reexec::restart(&context.at(node)).map_err(stopped)?;
            is_upgrade |= daemon.has_other_version();
            restarted.push(daemon);
            // First wait for quorum, sync and guests. Then, once the new daemon's self-check has had time to run, also
            // require that no node has a new alarm.
            let checked = Deadline::after(watch_time(&before, &order[nr..]));
            wait_until_unblocked(context, &before, Timeout::Storage.get(), find_blocker)
                .map_err(stopped)?;
            sleep(checked.left());
            let of_setup = SETUP_WARNINGS.into_iter().filter(|_| is_upgrade);
            let of_paths = PATH_WARNINGS.into_iter().filter(|_| nr + 1 < order.len());
            let excused = Vec::from_iter(of_setup.chain(of_paths));
            let any = |before: &[Status], now: &[Status]| {
                find_blocker(before, now).or_else(|| new_problem(before, now, &excused))
            };
            wait_until_unblocked(context, &before, Timeout::Query + Timeout::Query, any)
                .map_err(stopped)?;
        }
        // Setup warnings were excused during an upgrade, so report the first one now.
        if is_upgrade
            && let Ok(now) = statuses(context, &before)
            && let Some(RestartBlocker::NewProblem { node, problem }) =
                new_problem(&before, &now, &[])
        {
            context.tell(&format!(
                "{node} now warns that {} ({}); see: twinadm status --node {node}",
                problem.what, problem.id
            ));
        }
        Ok(restarted)
    })
}

/// How long to watch the node that was just restarted, `left[0]`, for new problems. The rest of `left` is yet to be
/// restarted.
fn watch_time(all: &[Status], left: &[&str]) -> Duration {
    let is_host = |node: &&&str| !all.iter().any(|status| status.cluster.is_arbitrator(node));
    match left.iter().filter(is_host).count() {
        // The arbitrator checks itself at once.
        0 => Duration::ZERO,
        1 => WATCH_TIME,
        _ => WATCH_TIME_FIRST,
    }
}

/// Refuses what [`restart`] would refuse before its first restart, with the files that each node has now.
pub(super) fn check_restart_may_begin(context: &Context) -> Result<(), ErrorReport> {
    survey(context).map(drop)
}

/// The status of each node, in the order of their restarts. Refuses unless the first one may begin.
fn survey(context: &Context) -> Result<Vec<Status>, ErrorReport> {
    let refused = |report: ErrorReport| {
        let what = format!("no daemon is restarted: {}", report.what);
        ErrorReport { what, ..report }.next("when that has ended, run the command again; or for one node: twinadm reexec --node NODE")
    };
    let own = snapshot(context, None)?;
    let others = own
        .cluster
        .other_nodes
        .iter()
        .map(|other| snapshot(&context.at(&other.node), None));
    let mut nodes = others.collect::<Result<Vec<_>, _>>().map_err(refused)?;
    nodes.push(own);
    if nodes.iter().any(Status::is_cluster_stopped) {
        let why = "the cluster is stopped, and a restart would start its guests";
        return Err(Code::RestartRefused
            .error("no daemon is restarted", why)
            .next("if they may run: twinadm cluster start"));
    }
    nodes.sort_by_key(|status| {
        (
            status.cluster.is_arbitrator(&status.node),
            served_by(status).len(),
        )
    });
    // A dry run on each node shows whether it can read its files, and which changes the restart will put in force.
    for node in &nodes {
        let changes = match apply_files(&context.at(&node.node), None, true) {
            Ok(changes) => changes,
            Err(_) if context.yes => continue,
            Err(report) => {
                let what = format!("no daemon is restarted: on {}, {}", node.node, report.what);
                return Err(ErrorReport { what, ..report }
                    .next("if only the new version can read the files, add --yes"));
            }
        };
        check_rolling_restart_possible(&changes)?;
    }
    wait_until_unblocked(context, &nodes, Timeout::Disk.get(), find_blocker).map_err(refused)?;
    Ok(nodes)
}

/// Refuses changes for which all daemons have to stop together.
pub(super) fn check_rolling_restart_possible(changes: &[ConfigChange]) -> Result<(), ErrorReport> {
    let Some(ConfigChange { key, .. }) = changes.iter().find(|it| splits_cluster(it)) else {
        return Ok(());
    };
    let why = format!(
        "a node that starts with the new {key}, also by a reboot, is cut off from the others"
    );
    let what = "the daemons cannot be restarted one by one";
    let while_running = key
        .ends_with(".address")
        .then(|| format!("with the old value in the files, and no other keys: twinadm set {key} ADDRESS --restart"));
    Err(Code::RestartRefused.error( what, why)
        .steps(while_running)
        .next("apply it without --restart, stop the guests and the daemons of all nodes, and then start them"))
}

/// Whether a node that starts with the change cannot talk to nodes that run without it: TLS or the cluster's name
/// changes, or a node keeps none of its old addresses.
fn splits_cluster(change: &ConfigChange) -> bool {
    let (key, new) = (
        change.key.as_str(),
        change.to.as_deref().unwrap_or_default(),
    );
    let old = change
        .from
        .as_ref()
        .and_then(|value| value.parse::<toml_edit::Value>().ok());
    let mut addresses = old.iter().filter_map(|value| value.as_array());
    let loses_all = addresses.any(|all| all.iter().all(|it| !new.contains(it.to_string().trim())));
    matches!(key, "net.tls" | "cluster.name")
        || key.starts_with("node.") && key.ends_with(".address") && loses_all
}

/// The present status of each of these nodes.
fn statuses(context: &Context, nodes: &[Status]) -> Result<Vec<Status>, ErrorReport> {
    let ask = |status: &Status| snapshot(&context.at(&status.node), None);
    nodes.iter().map(ask).collect()
}

/// Polls the status of all nodes until `find` returns no blocker. A restarted guest fails at once, since that does not
/// pass.
fn wait_until_unblocked(
    context: &Context,
    before: &[Status],
    timeout: Duration,
    find: impl Fn(&[Status], &[Status]) -> Option<RestartBlocker>,
) -> Result<(), ErrorReport> {
    let mut wait = Wait::new(context.timeout.unwrap_or(timeout));
    let mut notice = Deadline::after(NOTICE_INTERVAL / 2);
    loop {
        let now = statuses(context, before);
        let report = match now.map(|now| find(before, &now)) {
            Ok(None) => return Ok(()),
            Ok(Some(lasting @ RestartBlocker::GuestRestarted(_))) => return Err(lasting.report()),
            Ok(Some(blocker)) => blocker.report(),
            Err(report) => report,
        };
        if wait.pause().is_err() {
            return Err(report);
        }
        if notice.is_over() {
            context.tell(&format!("waiting: {}", report.what));
            notice = Deadline::after(NOTICE_INTERVAL);
        }
    }
}

/// The first reason against a further restart: a node that is not heard, a resource that is not in sync, or a guest
/// that no longer runs as it did `before` the first restart. Nodes that only the new files add are ignored.
fn find_blocker(before: &[Status], now: &[Status]) -> Option<RestartBlocker> {
    for status in now {
        let mut others = status.cluster.other_nodes.iter();
        if let Some(other) =
            others.find(|other| !other.seen && now.iter().any(|status| status.node == other.node))
        {
            return Some(RestartBlocker::Unheard {
                node: other.node.clone(),
                by: status.node.clone(),
            });
        }
    }
    let mut served = before.iter().flat_map(served_on);
    served.find_map(|was| {
        let name = was.name.clone();
        let known = now.iter().filter_map(|node| node.resource(&was.name));
        let mut replicas = known.filter(|replica| replica.role.is_some());
        let is_mirrored = replicas.clone().all(is_in_sync);
        let Some(primary) = replicas
            .find(|replica| is_mirrored && replica.is_primary() && replica.suspended.is_none())
        else {
            return Some(RestartBlocker::NotInSync(name));
        };
        // Only a guest that ran at the beginning is compared. Otherwise `?` yields "no blocker" for this resource.
        let (ran, guest) = (
            was.guest
                .as_ref()
                .filter(|guest| guest.phase() == GuestPhase::Running)?,
            primary.guest.as_ref()?,
        );
        match guest.phase() == GuestPhase::Running {
            true => (guest.pid != ran.pid).then_some(RestartBlocker::GuestRestarted(name)),
            false => Some(RestartBlocker::GuestDown(name)),
        }
    })
}

/// The first problem that a node did not have `before`, or not as badly. Both list the nodes in the same order.
fn new_problem(before: &[Status], now: &[Status], excused: &[Code]) -> Option<RestartBlocker> {
    before.iter().zip(now).find_map(|(before, now)| {
        // Problems are matched by id, resource and severity. Their text may differ, as in a count of seconds.
        let mut known = before.problems();
        let mut is_known = |problem: &Problem| {
            let is_same = |old: &Problem| {
                old.id == problem.id
                    && old.resource == problem.resource
                    && old.severity >= problem.severity
            };
            let found = known.iter().position(is_same);
            found.map(|at| known.remove(at)).is_some()
        };
        // Timing profiles differ until the last restart.
        let counts = |problem: &Problem| {
            problem.is_alarm()
                && !problem.is(Code::OtherTiming)
                // This only repeats a problem of the peer, which is checked there.
                && !problem.is(Code::PeerProblem)
                && !excused.iter().chain(&GUEST_START_WARNINGS).any(|id| problem.is(*id))
        };
        let problem = now
            .problems()
            .into_iter()
            .filter(counts)
            .find(|problem| !is_known(problem))?;
        Some(RestartBlocker::NewProblem {
            node: now.node.clone(),
            problem: Box::new(problem),
        })
    })
}

#[cfg(test)]
mod tests {
    use twinblk_api::{ChangeEffect, ResourceStatus, Severity};

    use super::*;
    use crate::render::samples::healthy;

    #[test]
    fn a_guest_or_replica_that_has_not_come_back_is_trouble() {
        let after = |change: fn(&mut ResourceStatus)| {
            let mut now = healthy();
            change(&mut now.resources[1]);
            find_blocker(&[healthy()], &[now])
        };
        let web = || "vm-web".to_owned();
        assert_eq!(after(|_| ()), None);
        assert_eq!(
            after(|it| it.in_sync.truncate(1)),
            Some(RestartBlocker::NotInSync(web()))
        );
        assert_eq!(
            after(|it| it.role = None),
            Some(RestartBlocker::NotInSync(web()))
        );
        assert_eq!(
            after(|it| it.guest.as_mut().unwrap().state = "paused-io".to_owned()),
            Some(RestartBlocker::GuestDown(web()))
        );
        assert_eq!(
            after(|it| it.guest.as_mut().unwrap().pid = Some(1)),
            Some(RestartBlocker::GuestRestarted(web()))
        );
    }

    #[test]
    fn any_alarm_that_is_new_or_worse_is_trouble() {
        let with = |problems: &[&Problem]| {
            let mut status = healthy();
            status.cluster.self_check = problems.iter().copied().cloned().collect();
            [status]
        };
        let is_new = |before: &[&Problem], now: &[&Problem]| {
            new_problem(&with(before), &with(now), &[]).is_some()
        };
        let warning = Problem::new(Code::ListenerClosed, "for 1 s");
        let reworded = Problem::new(Code::ListenerClosed, "for 2 s");
        let [note, critical] = [Severity::Note, Severity::Critical].map(|severity| Problem {
            severity,
            ..warning.clone()
        });
        assert!(is_new(&[], &[&warning]));
        assert!(is_new(&[&warning], &[&critical]));
        assert!(is_new(&[&warning], &[&warning, &reworded]));
        assert!(is_new(&[&warning], &[&warning.clone().about("vm-web")]));
        assert!(!is_new(&[&warning], &[&reworded]));
        assert!(!is_new(&[&critical], &[&warning]));
        assert!(!is_new(&[], &[&note]));
        assert!(!is_new(
            &[],
            &[&Problem::new(Code::OtherTiming, "they differ")]
        ));
    }

    #[test]
    fn an_upgrade_passes_what_a_new_version_finds_in_the_setup_but_no_fault() {
        let stops = |id: Code, is_upgrade| {
            let mut now = healthy();
            now.cluster.self_check = vec![Problem::new(id, "it is so")];
            let excused: &[Code] = if is_upgrade { &SETUP_WARNINGS } else { &[] };
            new_problem(&[healthy()], &[now], excused).is_some()
        };
        for id in [Code::MigrationBlocked, Code::CacheNotFlushed] {
            assert!(stops(id, false) && !stops(id, true));
        }
        for id in [Code::ListenerClosed, Code::RestartUnsafe] {
            assert!(stops(id, true));
        }
    }

    #[test]
    fn a_node_has_to_keep_one_of_its_addresses() {
        let splits = |from: Option<&str>, to: &str| {
            splits_cluster(&ConfigChange {
                key: "node.a.address".to_owned(),
                from: from.map(str::to_owned),
                to: Some(to.to_owned()),
                effect: ChangeEffect::WaitsForRestart,
            })
        };
        let old = Some(r#"["10.0.0.1:1", "10.1.0.1:1"]"#);
        assert!(splits(old, r#"["10.0.0.1:11"]"#));
        assert!(!splits(old, r#"["10.2.0.1:1", "10.1.0.1:1"]"#));
        assert!(!splits(None, r#"["10.0.0.1:1"]"#));
    }
}
