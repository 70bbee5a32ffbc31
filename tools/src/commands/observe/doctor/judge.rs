//! The evaluation of `twinadm doctor`: turns the [`Facts`] that were gathered from all nodes into a list of [`Check`]s.
//! Does no I/O.
//!
//! A check has *findings*, which are error reports with advice, and a summary for when there are none. A *note* is a
//! finding that does not change the exit code. [`judge`] lists all checks in their order. This file has those of
//! reachability, versions, configuration files, clocks, kernel, MTU, free space, write caches, watchdogs, socket
//! permissions and guests' disk settings.

use std::collections::BTreeSet;

use twinblk_api::{Code, ErrorReport, HostReport, Problem, Severity, Status, exit};

use super::capacity::{definitions, memory, pools};
use super::cluster::{cluster, findings, resources};
use super::freezers::freezers;
use super::syncs::syncs;
use super::timing::{arbitrator, leases, pauses, priority, shared_paths, votes};
use twinblk_api::text::{quoted, size};
use twinblk_host::wait::SCALE_KEY;

/// Clocks that differ by less than this count as equal: people compare seconds.
const CLOCK_SLACK_MILLIS: u64 = 2_000;

/// Fewest free bytes in a state directory: the voter store is small, but must always be writable.
const STATE_FREE_MIN: u64 = 64 << 20;

/// On older kernels each write through io_uring costs more.
const KERNEL_MIN: (u32, u32) = (6, 1);

/// What is known of one node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: String,
    /// Its report, or why there is none.
    pub(super) host_answer: Result<Answer, ErrorReport>,
}

/// A node's report about its host, and when it was requested and received by the clock of this machine.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) host: HostReport,
    pub(super) asked_unix_millis: u64,
    pub(super) answered_unix_millis: u64,
}

/// The guests of this host.
#[derive(Debug, Default)]
pub(super) struct Guests {
    pub(super) checked: Vec<Guest>,
    /// A query of libvirt has failed, so there may be more.
    pub(super) is_incomplete: bool,
}

/// A libvirt guest of this host whose disks are volumes of `resource`.
#[derive(Debug)]
pub(super) struct Guest {
    pub(super) domain: String,
    pub(super) resource: String,
    /// The host on which to edit the guest's definition, since the other host gets a copy; `None` if each host keeps
    /// its own.
    pub(super) home: Option<String>,
    pub(super) disks: DiskSettings,
    /// Whether this host's libvirt knows a reconnect delay for NBD disks.
    pub(super) can_reconnect: bool,
    /// libvirt starts it when this host boots.
    pub(super) autostart: bool,
}

/// How a guest's disks behave when their connection to the daemon ends.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DiskSettings {
    /// Seconds for which QEMU tries to reconnect; `None`: it does not try.
    pub(super) reconnect_delay: Option<u64>,
    /// Whether the guest is paused, instead of getting an error, when a read or write fails.
    pub(super) pauses: bool,
    /// The guest has a vhost-user disk that QEMU does not connect again.
    pub(super) loses_vhost_user: bool,
}

/// A socket that QEMU's user may not open.
#[derive(Debug)]
pub(super) struct InaccessibleSocket {
    pub(super) path: String,
    pub(super) user: String,
}

/// All facts that were gathered. A field is `None` if they are not available here.
#[derive(Debug)]
pub(super) struct Facts {
    pub(super) status: Status,
    /// Status of each other data node that answers.
    pub(super) others: Vec<Status>,
    /// All nodes, first the one whose daemon answered.
    pub(super) nodes: Vec<Node>,
    pub(super) guests: Option<Guests>,
    pub(super) denied_sockets: Option<Vec<InaccessibleSocket>>,
}

impl Facts {
    /// The status of the node that was asked, then those of the others.
    pub(super) fn statuses(&self) -> impl Iterator<Item = &Status> {
        core::iter::once(&self.status).chain(&self.others)
    }

    /// What the reachable nodes have reported.
    pub(super) fn reports(&self) -> Vec<&HostReport> {
        let answers = self.nodes.iter().flat_map(|node| &node.host_answer);
        answers.map(|answer| &answer.host).collect()
    }
}

/// The result of one check: `summary` is printed if there are no findings.
#[derive(Debug)]
pub(super) struct Check {
    pub(super) name: &'static str,
    pub(super) summary: String,
    pub(super) findings: Vec<ErrorReport>,
}

impl Check {
    pub(super) fn new(
        name: &'static str,
        summary: impl Into<String>,
        findings: impl IntoIterator<Item = ErrorReport>,
    ) -> Self {
        Self {
            name,
            summary: summary.into(),
            findings: Vec::from_iter(findings),
        }
    }
}

/// Turns a finding into a note, which does not change the exit code.
pub(super) fn note(report: ErrorReport) -> ErrorReport {
    ErrorReport {
        exit: exit::OK,
        ..report
    }
}

/// Joins words with commas.
pub(super) fn listed(words: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(words.into_iter().map(|word| word.to_string())).join(", ")
}

/// The reports of the data nodes.
pub(super) fn data_hosts<'a>(hosts: &[&'a HostReport]) -> Vec<&'a HostReport> {
    let is_data = |host: &&HostReport| host.daemon.program == "twinblkd";
    hosts.iter().copied().filter(is_data).collect()
}

/// Carries out all checks that the facts allow, the most urgent first.
pub(super) fn judge(facts: &Facts) -> Vec<Check> {
    let mut checks = vec![resources(facts), cluster(facts), nodes(facts)];
    let hosts = facts.reports();
    checks.extend([
        versions(&hosts),
        files(&hosts),
        clocks(&facts.nodes),
        kernels(&facts.status, &hosts),
        mtus(&hosts),
        shared_paths(&hosts),
        priority(&hosts),
        pauses(&hosts),
        state_space(&hosts),
        caches(facts, &hosts),
        pools(&hosts),
    ]);
    checks.extend(arbitrator(&hosts));
    checks.extend(leases(facts.statuses()));
    checks.extend(votes(&hosts));
    checks.extend(syncs(&hosts));
    checks.extend(watchdogs(facts, &hosts));
    checks.extend(freezers(facts.statuses()));
    // `memory` is an estimate. It is left out if a daemon already names the guests that would stay off.
    let mut reported = facts
        .statuses()
        .flat_map(|status| &status.cluster.self_check);
    if !reported.any(|problem| problem.is(Code::GuestsCrowdedOut)) {
        checks.extend(memory(&hosts));
    }
    checks.extend(definitions(&hosts));
    checks.extend(facts.denied_sockets.as_deref().map(sockets));
    checks.extend(facts.guests.as_ref().map(guests));
    checks
}

/// The overall health, which decides the exit code. Findings with exit code 0 are only notes.
pub(super) fn worst(facts: &Facts, checks: &[Check]) -> Severity {
    let mut found = checks.iter().flat_map(|check| &check.findings);
    let degraded = found.any(|finding| finding.exit != exit::OK);
    let reported = facts
        .statuses()
        .map(Status::severity)
        .fold(Severity::Note, Severity::max);
    match degraded {
        true => reported.max(Severity::Warning),
        false => reported,
    }
}

/// Whether every node has answered, and if not, whether it is unreachable or only its TCP port is blocked.
fn nodes(facts: &Facts) -> Check {
    let silent = facts.nodes.iter().filter_map(|node| {
        let report = node.host_answer.as_ref().err()?;
        let known = facts.status.cluster.other_node(&node.name);
        let id = match facts.status.cluster.is_arbitrator(&node.name) {
            _ if known.is_some_and(|known| known.tcp_error.is_some()) => Code::TcpBlocked,
            true => Code::ArbitratorLost,
            false => Code::NodeUnreachable,
        };
        let what = format!("{} does not report its state", node.name);
        Some(id.error(what, report.summary()))
    });
    let names = listed(facts.nodes.iter().map(|node| &node.name));
    Check::new("nodes", format!("{names} answer"), silent)
}

fn versions(hosts: &[&HostReport]) -> Check {
    let daemons = || hosts.iter().map(|host| &host.daemon);
    let all = BTreeSet::from_iter(daemons().map(|daemon| &daemon.version));
    let why = listed(daemons().map(|daemon| format!("{} runs {}", daemon.node, daemon.version)));
    let what = "the nodes run different versions";
    // Only a note: if the versions did not understand each other, `status` would say so.
    let finding = (all.len() > 1).then(|| note(Code::VersionsDiffer.error(what, why)));
    Check::new("versions", format!("{} everywhere", listed(all)), finding)
}

/// Whether all nodes run with the same configuration files as the first one.
fn files(hosts: &[&HostReport]) -> Check {
    let differ = hosts.iter().skip(1).filter_map(|other| {
        let (own, other) = (&hosts[0].daemon, &other.daemon);
        let what = format!(
            "{} runs with different configuration files from {}",
            other.node, own.node
        );
        let why = "the nodes may follow different rules: the files must be identical on every node";
        let differs = own.config.as_ref()?.differs(other.config.as_ref()?);
        differs.then(|| Code::ConfigDrift.error(what, why))
    });
    Check::new("files", "the same everywhere", differ)
}

/// Whether each node's clock lies between the times of the request and the answer, give or take the slack.
fn clocks(nodes: &[Node]) -> Check {
    let answers = nodes.iter().flat_map(|node| &node.host_answer);
    let late = answers.filter_map(|answer| {
        let host_millis = answer.host.unix_millis;
        let ahead = host_millis.saturating_sub(answer.answered_unix_millis);
        let (by, word) = match ahead {
            0 => (
                answer.asked_unix_millis.saturating_sub(host_millis),
                "behind",
            ),
            _ => (ahead, "ahead of"),
        };
        let node = &answer.host.daemon.node;
        let what = format!(
            "the clock of {node} is {:.1} s {word} this one",
            by as f64 / 1000.0
        );
        let why =
            "events of the nodes cannot be put in order, and certificates may not be valid yet";
        (by > CLOCK_SLACK_MILLIS).then(|| Code::ClocksDiffer.error(what, why))
    });
    Check::new("clocks", "within 2 s of each other", late)
}

/// Whether the data nodes can use io_uring, and their kernels are recent enough.
fn kernels(status: &Status, hosts: &[&HostReport]) -> Check {
    let mut findings = Vec::new();
    for host in data_hosts(hosts) {
        let node = &host.daemon.node;
        let release = host.kernel.as_deref().unwrap_or_default();
        // The sysctl's value 2 disables io_uring for all processes; 1 only for unprivileged ones.
        if let Some(disabled) = host.io_uring_disabled.filter(|level| *level > 1) {
            let what = format!("io_uring is disabled on {node}");
            let why = format!(
                "kernel.io_uring_disabled is {disabled}: each operation costs a system call"
            );
            let next =
                format!("on {node}: sysctl kernel.io_uring_disabled=0, then: twinadm reexec");
            findings.push(Code::NoRing.error(what, why).next(next));
        } else if kernel_version(release).is_some_and(|version| version < KERNEL_MIN) {
            let what = format!("the kernel of {node} is {release}");
            let why = "writes cost less from 6.1 on";
            // Only a note: nothing is wrong with this kernel.
            findings.push(note(
                Code::NoRing.error(what, why).next("use Linux 6.1 or newer"),
            ));
        }
    }
    // "portable" is the I/O backend that a daemon falls back to without io_uring. It is reported only if no finding
    // above has been made.
    let mut portable = status
        .resources
        .iter()
        .filter(|resource| resource.io_backend.as_deref() == Some("portable"));
    if let Some(resource) = portable.next().filter(|_| findings.is_empty()) {
        let what = format!("{} does not use io_uring on {}", resource.name, status.node);
        let why = "the kernel refused io_uring when the daemon started: a seccomp filter, a security module or a \
                   sysctl forbade it then, or the kernel lacks it";
        let report = Code::NoRing
            .error(what, why)
            .next("read the kernel's error: journalctl -u twinblkd --grep io_uring")
            .next("allow io_uring in the daemon's unit or container, and restart the daemon");
        findings.push(report);
    }
    let releases = hosts.iter().flat_map(|host| &host.kernel);
    let summary = listed(BTreeSet::from_iter(releases));
    Check::new("kernel", format!("{summary}, io_uring available"), findings)
}

/// Major and minor version of a kernel release: `(6, 1)` of `6.1.0-18-amd64`.
fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|letter: char| !letter.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Whether both ends of each path have the same MTU. The nth addresses of both data nodes are one path.
fn mtus(hosts: &[&HostReport]) -> Check {
    let mut findings = Vec::new();
    let mut sizes = BTreeSet::new();
    if let [one, other] = data_hosts(hosts)[..] {
        for (own, theirs) in one.addresses.iter().zip(&other.addresses) {
            let (Some(here), Some(there)) = (own.mtu, theirs.mtu) else {
                continue;
            };
            sizes.insert(here);
            if here != there {
                let what = format!(
                    "{} ({}) has MTU {here}, and {} ({}) has {there}",
                    own.address, one.daemon.node, theirs.address, other.daemon.node
                );
                let why = "small messages arrive but data does not: the connection breaks again and again";
                findings.push(Code::MtuDiffers.error(what, why));
            }
        }
    }
    let summary = match sizes.is_empty() {
        true => "not known from here".to_owned(),
        false => format!("{} at both ends", listed(sizes)),
    };
    Check::new("MTU", summary, findings)
}

/// Whether each node has enough free space in its state directory to record its votes.
fn state_space(hosts: &[&HostReport]) -> Check {
    let free = hosts
        .iter()
        .filter_map(|host| Some((host, host.state_free_bytes?)));
    let scarce = free.clone().filter(|(_, free)| *free < STATE_FREE_MIN);
    let findings = scarce.map(|(host, free)| {
        let what = format!(
            "only {} is free in {} of {}",
            size(free),
            host.state_dir,
            host.daemon.node
        );
        let why = "a vote counts only once it is written there";
        Code::StateDirFull.error(what, why)
    });
    let least = free.map(|(_, free)| free).min().unwrap_or(0);
    Check::new("state", format!("{} free or more", size(least)), findings)
}

/// Whether a disk has a write cache that the kernel never flushes. Takes the problems from each node's status, or else
/// from its host report.
fn caches(facts: &Facts, hosts: &[&HostReport]) -> Check {
    let is_cache = |problem: &Problem| problem.is(Code::CacheNotFlushed);
    // The arbitrator's status is not among the facts, and a data node's may not list the problem yet.
    let reports_them = |node: &str| {
        let mut statuses = facts.statuses();
        statuses.any(|status| status.node == node && status.problems().iter().any(is_cache))
    };
    let others = hosts.iter().filter(|host| !reports_them(&host.daemon.node));
    let of_others = others.flat_map(|host| { let node = &host.daemon.node; host.unflushed_disks.iter().map(move |disk| {
            let what = format!("the write cache of {disk} on {node} is never flushed");
            let why = "the disk has one, but the kernel is set to assume that it has none: a power cut loses data \
                       that was reported as durable";
            Code::CacheNotFlushed.error( what, why)
        })
    });
    let mut found = findings(facts, is_cache);
    found.extend(of_others);
    Check::new("caches", "flushed", found)
}

/// Whether a watchdog is armed on each host with guests; `None` if no host reports on one. To have none is a finding
/// only where the daemon expects one: the default configuration arms none.
fn watchdogs(facts: &Facts, hosts: &[&HostReport]) -> Option<Check> {
    let known = hosts
        .iter()
        .filter_map(|host| Some((&host.daemon.node, host.watchdog.as_ref()?)));
    let known: Vec<_> = known.collect();
    let findings = findings(facts, |problem| problem.is(Code::NoWatchdog));
    let shown = known.iter().map(|(node, watchdog)| match &watchdog.why {
        Some(why) => format!("{node} uses none ({why})"),
        None if watchdog.armed => format!("{node} armed"),
        None => format!("{node} ready"),
    });
    let summary = listed(shown);
    (!known.is_empty()).then(|| Check::new("watchdog", summary, findings))
}

fn sockets(denied_sockets: &[InaccessibleSocket]) -> Check {
    let findings = denied_sockets.iter().map(|socket| {
        let what = format!("{} may not open {}", socket.user, socket.path);
        let why = "guests of libvirt run as that user";
        Code::SocketNotForQemu.error(what, why)
    });
    Check::new("sockets", "open to QEMU", findings)
}

/// Whether each guest survives a restart of the daemon, and is not started by libvirt at boot.
fn guests(all: &Guests) -> Check {
    let guests = &all.checked;
    let not_waiting = guests.iter().filter_map(reconnect_finding);
    let started = guests.iter().filter(|guest| guest.autostart).map(|guest| {
        let domain = &guest.domain;
        let what = format!("libvirt starts {domain} when this host boots");
        let why = "it may run on the other host by then; only twinblk may start it";
        Code::GuestAutostarts.error(what, why).next(format!(
            "on both hosts: virsh autostart --disable {}",
            quoted(domain)
        ))
    });
    let unchecked = all.is_incomplete.then(|| {
        let what = "not all guests of this host were checked";
        let report = Code::LibvirtSilent.error(what, "libvirt has failed or not answered");
        note(report.next(format!(
            "run this command again; on a slow host, raise {SCALE_KEY}"
        )))
    });
    Check::new(
        "guests",
        format!("{} wait for their disks, and for twinblk", guests.len()),
        not_waiting.chain(started).chain(unchecked),
    )
}

/// A finding if the guest's I/O would fail or hang when the daemon restarts. It survives if QEMU reconnects. If libvirt
/// is too old to configure that, it survives if disk errors pause it, since the daemon then resumes it.
fn reconnect_finding(guest: &Guest) -> Option<ErrorReport> {
    let (domain, resource, disks) = (&guest.domain, &guest.resource, &guest.disks);
    let (why, change) = match guest.can_reconnect {
        _ if disks.loses_vhost_user => (
            "its vhost-user disk does not reconnect: the guest's I/O hangs for good when the connection ends",
            "put <reconnect enabled='yes' timeout='1'/> into the <source> of that disk",
        ),
        _ if disks.reconnect_delay.is_some_and(|delay| delay > 0) => return None,
        false if disks.pauses => return None,
        true => (
            "its disk has no reconnect delay: QEMU fails requests at once when the connection ends",
            "put <reconnect delay='30'/> into the <source> of that disk",
        ),
        false => (
            "this libvirt has no reconnect delay, and errors of the disk do not pause the guest: it gets them when \
             the connection ends",
            "put error_policy='stop' rerror_policy='stop' into the <driver> of that disk",
        ),
    };
    let what = format!("{domain} does not wait for {resource}");
    let home = guest.home.as_deref().unwrap_or("both hosts");
    let edit = format!("on {home}: virsh edit {}", quoted(domain));
    let report = Code::NoReconnectDelay.error(what, why);
    let restart = format!("then, if it runs: twinadm restart {resource}");
    Some(report.steps([format!("{edit}; {change}"), restart]))
}

#[cfg(test)]
mod tests;
