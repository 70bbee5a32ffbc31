//! `twinadm reexec`: makes the daemon execute its program anew, as after an upgrade, while guests keep running.
//!
//! The command waits until the new daemon answers and every resource has a Primary again. It then compares the status
//! with that from before, and fails if the peer has taken a resource over or a guest has lost its process.

use serde::Serialize;
use twinblk_api::{Code, ErrorReport, ResourceStatus, Status, Verb, VersionInfo};

use super::disruption::{Disruption, are_guests_known, still_paused};
use crate::client;
use crate::client::orders::{put_plan, snapshot};
use crate::context::clock::{POLL, now};
use crate::context::{Context, Failure};
use crate::tasks::resource::served_on;
use twinblk_host::rpc;
use twinblk_host::wait::{Deadline, Timeout, Wait, sleep};

/// Restarts the daemon and waits.
///
/// # Errors
/// If the daemon refuses, does not come back, does not serve again what it served, or has lost a guest.
pub(crate) fn reexec(context: &Context) -> Result<u8, Failure> {
    if context.dry_run {
        return put_plan(context, &[plan(context)?]);
    }
    context.record(&restart(context)?)
}

/// The result of one restart, as printed with JSON output.
#[derive(Serialize)]
pub(crate) struct Restarted {
    node: String,
    seconds: f64,
    /// The resources that the node served before the restart, and serves again.
    serves: Vec<String>,
    taken_over: Vec<String>,
    version: String,
    version_before: String,
}

impl Restarted {
    pub(super) fn has_other_version(&self) -> bool {
        self.version != self.version_before
    }
}

/// Restarts the daemon that `context` selects, waits for it, and checks that nothing was disrupted.
pub(super) fn restart(context: &Context) -> Result<Restarted, ErrorReport> {
    let before = version(context)?;
    let status_before = snapshot(context, None)?;
    let peer_before = status_of_peer(context, &status_before);
    client::query(context, rpc::verb(Verb::Reexec))?;
    // The downtime starts after the reply. Before it, the daemon may prepare for a minute, while it still serves.
    let downtime_start = now();
    // At this deadline the peer has taken over: it waits for 45 s of silence, and for 30 s more while disks are opened.
    let deadline = Deadline::after(
        context
            .timeout
            .unwrap_or(Timeout::Change + Timeout::Cluster),
    );
    let VersionInfo {
        program,
        version,
        node,
        ..
    } = wait_for_new_daemon(context, &before, deadline)?;
    let status = wait_until_served(context, &status_before, deadline)?;
    let serving = ServingNodes::of(&status, &served_by(&status_before));
    let (seconds, words) = (downtime_start.elapsed().as_secs_f64(), serving.words());
    let mut disruption = Disruption::of(&status_before, &status);
    if let Some(peer) = &peer_before
        && let Ok(after) = snapshot(&context.at(&peer.node), None)
    {
        disruption.add_guests(peer, &after);
    }
    if let Some(report) = disruption.report(&node, &serving.peer, seconds) {
        return Err(report);
    }
    if let Some(problem) = still_paused(&status_before, &status) {
        let what = format!("{node} runs again, but a guest does not");
        let report = Code::RestartDisrupted.error(what, problem.what.clone());
        return Err(report.next(format!("twinadm status --node {node}")));
    }
    let earlier = match before.version == version {
        true => "as before".to_owned(),
        false => format!("{} before", before.version),
    };
    context.tell(&format!(
        "{node} runs {program} {version} ({earlier}) again after {seconds:.1} s{words}"
    ));
    Ok(Restarted {
        node,
        seconds,
        serves: serving.here,
        taken_over: serving.taken_over,
        version,
        version_before: before.version,
    })
}

/// The peer's status, if it serves a resource with a guest and answers. This restart can harm those guests too, since
/// their leases come from this node or the arbitrator.
fn status_of_peer(context: &Context, own: &Status) -> Option<Status> {
    let mut with_guests = own.resources.iter().filter(|it| it.guest.is_some());
    let peer = with_guests.find_map(ResourceStatus::primary_peer)?;
    snapshot(&context.at(&peer.node), None).ok()
}

pub(super) fn version(context: &Context) -> Result<VersionInfo, ErrorReport> {
    Ok(client::query(context, rpc::version())?)
}

/// The line that a dry run prints for the restart, unless the daemon would refuse it.
pub(super) fn plan(context: &Context) -> Result<String, ErrorReport> {
    match client::dry_run::steps(context, &Verb::Reexec) {
        Ok(_) => {}
        // A daemon of an older version cannot check this dry run, and a restart is how it gets upgraded.
        Err(report) if report.id == Code::CannotCheck => context.tell_warning(&report),
        Err(report) => return Err(report),
    }
    let VersionInfo { program, node, .. } = version(context)?;
    Ok(match &served_by(&snapshot(context, None)?)[..] {
        [] => format!("{node}: restart {program}"),
        served => format!(
            "{node}: restart {program}; NBD clients of {} reconnect",
            served.join(", ")
        ),
    })
}

/// Which node serves the resources that the restarted one served before.
struct ServingNodes {
    here: Vec<String>,
    taken_over: Vec<String>,
    peer: String,
}

impl ServingNodes {
    fn of(status: &Status, served: &[String]) -> Self {
        let serves = served_by(status);
        let (here, taken_over) = served.iter().cloned().partition(|it| serves.contains(it));
        let peer = status.resources.iter().flat_map(|it| &it.peers).next();
        Self {
            here,
            taken_over,
            peer: peer.map(|peer| peer.node.clone()).unwrap_or_default(),
        }
    }

    /// The end of the success message, which says who serves each resource now.
    fn words(&self) -> String {
        let mut words = String::new();
        if !self.here.is_empty() {
            words += &format!("; it serves {}", self.here.join(", "));
        }
        if !self.taken_over.is_empty() {
            let names = self.taken_over.join(", ");
            words += &format!("; {} took over {names} meanwhile", self.peer);
        }
        words
    }
}

/// Names of the resources that the node serves.
pub(super) fn served_by(status: &Status) -> Vec<String> {
    served_on(status).map(|own| own.name.clone()).collect()
}

/// Whether the daemon has been restarted. The start times are compared only for equality, since the wall clock may have
/// been set back meanwhile.
fn has_restarted(before: &VersionInfo, after: &VersionInfo) -> bool {
    after.started != before.started
}

/// Waits for the restarted daemon. Until the deadline, requests may fail in any way.
fn wait_for_new_daemon(
    context: &Context,
    before: &VersionInfo,
    deadline: Deadline,
) -> Result<VersionInfo, ErrorReport> {
    // `Err(None)` means that the old daemon still answers.
    let ask = || match client::query_within(context, POLL, rpc::version()) {
        Ok(after) if has_restarted(before, &after) => Ok(after),
        other => Err(other.err().map(ErrorReport::from)),
    };
    Wait::new(deadline).retry(|_| true, ask).map_err(|error| {
        let what = format!("{} is not back on {}", before.program, before.node);
        let why = error.map_or("it has not ended yet".to_owned(), |error| error.why);
        let report = Code::DaemonGone.error(what, why);
        report.next("read its log, and start it if it is not running")
    })
}

/// Waits until each resource that was served `before` has a Primary again, which may be the peer, and until the
/// daemon has found its guests. Returns that status.
fn wait_until_served(
    context: &Context,
    before: &Status,
    deadline: Deadline,
) -> Result<Status, ErrorReport> {
    let served = &served_by(before);
    let mut wait = Wait::new(deadline);
    loop {
        let asked = now();
        let status = client::query_within(context, POLL, rpc::status(None)).ok();
        let missing = (status.as_ref()).map_or_else(|| served.clone(), |it| unserved(it, served));
        if let Some(status) = status.filter(|it| missing.is_empty() && are_guests_known(before, it))
        {
            return Ok(status);
        }
        // Back off for as long as the query took: the status of hundreds of resources takes CPU from the starting
        // daemon.
        sleep(asked.elapsed().min(deadline.left()));
        if wait.pause().is_err() {
            return Err(not_served(&missing));
        }
    }
}

/// The timeout error. If no resource is `missing`, the daemon was silent or had not yet found its guests.
fn not_served(missing: &[String]) -> ErrorReport {
    let Some(first) = missing.first() else {
        let why =
            "it does not answer a request for its status, or has not found or thawed its guests";
        return Code::TimedOut.error("the daemon is not ready yet", why);
    };
    let what = format!("{} is not served again yet", missing.join(", "));
    let why = "the daemon is back, but no node is Primary";
    Code::TimedOut
        .error(what, why)
        .next(format!("twinadm why {first}"))
}

/// The resources that have no Primary. One that does not exist any more is among them.
fn unserved(status: &Status, served: &[String]) -> Vec<String> {
    let serves = |own: &ResourceStatus| own.is_primary() || own.primary_peer().is_some();
    let mut waiting = served.to_vec();
    waiting.retain(|name| !status.resource(name).is_some_and(serves));
    waiting
}

#[cfg(test)]
mod tests {
    use replicator::types::Role;

    use super::*;
    use crate::render::samples::healthy;

    /// Story: a host whose hardware clock keeps local time boots two hours ahead, and NTP sets it back.
    #[test]
    fn a_life_that_began_earlier_by_the_clock_is_the_next_one_too() {
        let life = |started| VersionInfo {
            program: "twinblkd".to_owned(),
            version: "1".to_owned(),
            node: "kvm-a".to_owned(),
            started,
            config: None,
        };
        let before = life(1_795_298_651.402);
        assert!(!has_restarted(&before, &before.clone()));
        assert!(has_restarted(&before, &life(1_795_291_451.402)));
        assert!(has_restarted(&before, &life(1_795_298_652.402)));
    }

    #[test]
    fn what_was_served_is_waited_for_and_may_be_served_by_the_peer() {
        let mut status = healthy();
        let served = served_by(&status);
        assert_eq!(served, ["vm-web"]);
        assert_eq!(
            ServingNodes::of(&status, &served).words(),
            "; it serves vm-web"
        );
        assert!(unserved(&status, &served).is_empty());
        let web = status.resources.iter_mut().find(|it| it.name == "vm-web");
        web.unwrap().role = Some(Role::Secondary);
        assert_eq!(unserved(&status, &served), ["vm-web"]);
        let web = status.resources.iter_mut().find(|it| it.name == "vm-web");
        web.unwrap().peers[0].role = Role::Primary;
        assert!(unserved(&status, &served).is_empty());
        let words = ServingNodes::of(&status, &served).words();
        assert_eq!(words, "; kvm-b took over vm-web meanwhile");
        status.resources.retain(|it| it.name != "vm-web");
        assert_eq!(unserved(&status, &served), ["vm-web"]);
    }
}
