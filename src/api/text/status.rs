//! Formats `status` for people: DRBD's indent and `key:value` words, problems in plain sentences.
//!
//! The output has a header for the cluster, a block for each resource, and then the remaining problems. A problem is a
//! `status:` line that says what is wrong, and `action:` lines with advice. Problems of several resources that have a
//! common *cause* are printed once. A *drill* is a failover test that cuts a node off from the others.

use crate::{
    Advice, ClusterStatus, GuestStatus, MappedDevice, MappingState, PeerStatus, PeerVolumeStatus,
    Problem, ResourceStatus, Status,
};
use replicator::types::{DiskState, GuestPhase, ReplicationState, Role};
use std::time::Duration;

use super::action::action_lines;
use super::resync::{resync_line, verify_line};
use super::size::{duration, size_word};

/// Width at which long text is wrapped, so that it fits an 80-column terminal.
pub(super) const WIDTH: usize = 79;

const NO_ACTION: &str = "none; it continues automatically.";

/// What to show besides the states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Detail {
    /// Show only resources with a problem.
    pub problems_only: bool,
    /// Also show view, event loop, size, clients and the URIs of the exports.
    pub verbose: bool,
    /// The reader is on another node, so the advice has to name the node of its commands.
    pub is_read_elsewhere: bool,
}

/// The whole status, with a line break at the end of each line.
pub fn status_text(status: &Status, detail: Detail) -> String {
    let mut problems = status.problems_by_cause();
    let mut lines = vec![header(status, &problems)];
    for resource in &status.resources {
        if !detail.problems_only || resource.problem.is_some() {
            push_resource(status, resource, detail, &mut lines);
            let reporter = detail.is_read_elsewhere.then_some(status.node.as_str());
            push_own_problem(resource, reporter, &mut problems, &mut lines);
        }
    }
    if !detail.problems_only {
        lines.extend(super::survival::unprotected_lines(status));
    }
    if has_all_resources(status) && !detail.problems_only {
        lines.extend(status.pools.iter().map(crate::PoolStatus::line));
    }
    push_drill(status, &mut lines);
    for problem in problems {
        let problem = match detail.is_read_elsewhere {
            true => problem.read_elsewhere(&status.node),
            false => problem,
        };
        push_problem(&problem, &mut lines);
    }
    lines.join("\n") + "\n"
}

/// Reports that a drill is under way.
fn push_drill(status: &Status, lines: &mut Vec<String>) {
    if status.cluster.cut_off {
        let node = &status.node;
        let text = format!(
            "a drill cuts {node} off from the other nodes on purpose; it ends automatically."
        );
        lines.extend(wrapped("status:", &text));
    }
}

fn push_problem(problem: &Problem, lines: &mut Vec<String>) {
    let (id, what) = (problem.id, &problem.what);
    let text = match &problem.why {
        Some(why) => format!("{what} ({id}): {why}."),
        None => format!("{what}."),
    };
    lines.extend(wrapped("status:", &text));
    for advice in &problem.next {
        lines.extend(action_lines(advice, "."));
    }
    if problem.next.is_empty() && problem.resources.len() > 1 {
        lines.extend(action_lines(&Advice::from(NO_ACTION), ""));
    }
}

/// A resource on one line, without numbers that change all the time: there is one line for each real change.
pub fn resource_line(resource: &ResourceStatus) -> String {
    let mut words = vec![local_state_words(resource, Detail::default())];
    // A resource that is down knows nothing of its peers.
    for peer in resource.peers.iter().filter(|_| resource.up) {
        words.push(format!("| {}", peer_words(peer, /* with_counters */ false)));
    }
    words.join(" ")
}

/// The first line: the cluster's name, its quorum and any unusual modes.
fn header(status: &Status, causes: &[Problem]) -> String {
    let ClusterStatus {
        name,
        quorum,
        voters,
        voters_seen,
        resources,
        ..
    } = &status.cluster;
    let mut words = vec![
        name.clone(),
        format!("node:{}", status.node),
        format!(
            "quorum:{}({voters_seen}/{voters})",
            if *quorum { "yes" } else { "no" }
        ),
    ];
    if let Some(arbitrator) = &status.cluster.arbitrator {
        let state = if arbitrator.seen { "ok" } else { "lost" };
        words.push(format!("arbitrator:{}({state})", arbitrator.node));
    }
    let shown = status.resources.len();
    let resources = resources.map_or(shown.to_string(), |all| all.to_string());
    words.push(format!("resources:{resources}"));
    words.push(problems_word(status, causes));
    let (cluster, is_stopped) = (&status.cluster, status.is_cluster_stopped());
    let is_armed = (cluster.watchdog.as_ref()).is_some_and(|watchdog| watchdog.armed);
    let is_data_clear = cluster.tls.as_deref() == Some("control-only");
    words.extend(flags_set([
        ("watchdog:armed", is_armed),
        ("standby:yes", cluster.standby),
        ("CLUSTER:stopped", is_stopped),
        ("MAINTENANCE:on", cluster.maintenance && !is_stopped),
        ("AUTOMATION:frozen", cluster.frozen),
        ("DRILL:cut-off", cluster.cut_off),
        ("INSECURE:clear-text", cluster.insecure),
        ("tls:control-only(data-in-clear-text)", is_data_clear),
    ]));
    words.join("  ")
}

/// The words of those flags that are set.
fn flags_set<const N: usize>(flags: [(&'static str, bool); N]) -> impl Iterator<Item = String> {
    let set = flags.into_iter().filter(|(_, is_set)| *is_set);
    set.map(|(word, _)| word.to_owned())
}

/// Whether the status has all configured resources, and not only those that the user has named.
fn has_all_resources(status: &Status) -> bool {
    (status.cluster.resources).is_none_or(|all| status.resources.len() >= all as usize)
}

/// The header's `problems:` word. If only some resources are shown, the problems of the others are counted separately,
/// as in `problems:1(2-elsewhere)`.
fn problems_word(status: &Status, causes: &[Problem]) -> String {
    let shown = causes.iter().filter(|problem| problem.is_alarm()).count();
    let all = status.cause_count(causes);
    match all.saturating_sub(shown) {
        hidden if hidden == 0 || has_all_resources(status) => format!("problems:{all}"),
        hidden => format!("problems:{shown}({hidden}-elsewhere)"),
    }
}

fn push_resource(
    status: &Status,
    resource: &ResourceStatus,
    detail: Detail,
    lines: &mut Vec<String>,
) {
    lines.push(local_state_words(resource, detail));
    let mapped = resource
        .volumes
        .iter()
        .filter_map(|volume| volume.mapped.as_ref());
    lines.extend(mapped.map(mapped_line));
    if resource.up {
        push_volumes(resource, lines);
        if detail.verbose {
            push_exports(resource, lines);
        }
        for peer in &resource.peers {
            push_peer(peer, lines);
        }
    }
    lines.extend(super::survival::survival_lines(status, resource));
}

/// Describes the resource's gravest problem and takes it out of `problems`, unless it shares its cause with others.
/// `reporter` is the node of this status, if the reader is on another one.
fn push_own_problem(
    resource: &ResourceStatus,
    reporter: Option<&str>,
    problems: &mut Vec<Problem>,
    lines: &mut Vec<String>,
) {
    let Some(sentence) = &resource.status else {
        return;
    };
    let what = format!("{}: {sentence}", resource.name);
    let is_unshared = problems
        .extract_if(.., |problem| problem.what == what)
        .count()
        > 0;
    // A sentence without an error id is only a remark, such as "demoted by hand". It is not in `problems`, so it is
    // always printed here.
    if is_unshared || resource.problem.is_none() {
        lines.extend(wrapped("status:", &format!("{what}.")));
        let action = resource.action.as_deref().unwrap_or(NO_ACTION);
        let peers = resource.peers.iter().map(|peer| peer.node.as_str());
        let nodes = Vec::from_iter(peers.chain(reporter));
        let advice = reporter.map_or_else(
            || action.into(),
            |node| Advice::placed(action, node, &nodes),
        );
        lines.extend(action_lines(&advice, ""));
    }
}

/// The first line of a resource: its name, and its role, disk, flags and guest on this node.
fn local_state_words(resource: &ResourceStatus, detail: Detail) -> String {
    let mut words = vec![resource.name.clone()];
    if !resource.up {
        words.push("up:no".to_owned());
        return words.join(" ");
    }
    words.push(format!("role:{}", resource.role.unwrap_or(Role::Unknown)));
    if let [volume] = resource.volumes.as_slice() {
        words.push(format!(
            "disk:{}",
            volume.shown_disk().unwrap_or(DiskState::Diskless)
        ));
    }
    if let Some(reason) = &resource.suspended {
        if ["quorum", "io-error"].contains(&reason.as_str()) {
            words.push("quorum:no".to_owned());
        }
        words.push(match reason.as_str() {
            "io-error" => "on-no-quorum:io-error".to_owned(),
            _ => format!("suspended:{reason}"),
        });
    }
    words.extend(flags_set([
        ("held:yes", resource.held),
        ("pause-sync:yes", resource.sync_paused),
        ("lossy:yes", resource.lossy),
        ("flush-sync:no", !resource.flush_sync),
    ]));
    if let Some(prefer) = &resource.prefer {
        words.push(format!("prefer:{prefer}"));
    }
    // The snapshot from before a resync shows its time only if it is usable. `why` is set if it is not.
    if let Some(kept) = &resource.resync_snapshot {
        let taken = kept.taken.as_deref().filter(|_| kept.why.is_none());
        words.push(format!("resync-snapshot:{}", taken.unwrap_or("none")));
    }
    // Show the failback state only if this node serves the resource away from its preferred node.
    let placement = resource
        .placement
        .as_ref()
        .map(|placed| placed.word.as_str());
    if let Some(word) = placement.filter(|word| !["home", "not-here", "none"].contains(word)) {
        words.push(format!("failback:{word}"));
    }
    words.extend(resource.guest.as_ref().map(guest_word));
    push_details(resource, detail, &mut words);
    words.join(" ")
}

/// Adds the event loop if it is not the usual one, and with `verbose` all details.
fn push_details(resource: &ResourceStatus, detail: Detail, words: &mut Vec<String>) {
    if let Some(backend) = &resource.io_backend
        && (detail.verbose || backend != "io_uring")
    {
        words.push(format!("io:{backend}"));
    }
    if detail.verbose {
        words.extend(resource.view.map(|view| format!("view:{view}")));
        words.push(format!("protocol:{}", resource.protocol));
        for volume in &resource.volumes {
            words.extend(
                volume
                    .size_bytes
                    .map(|bytes| format!("size:{}", size_word(bytes))),
            );
            words.push(format!("clients:{}", volume.nbd_clients));
        }
        if !resource.idle_clients.is_empty() {
            words.push(format!("idle-clients:{}", resource.idle_clients.len()));
        }
    }
}

fn guest_word(guest: &GuestStatus) -> String {
    let node = guest
        .node
        .as_ref()
        .map_or(String::new(), |node| format!("@{node}"));
    let state = match guest.phase() {
        GuestPhase::Running => String::new(),
        // This node cannot see the state of a guest on the other node.
        _ if guest.is_unknown() => "(?)".to_owned(),
        _ => format!("({})", guest.state),
    };
    format!(
        "{}:{}{node}{state}",
        guest.noun(),
        super::printable(&guest.domain)
    )
}

/// As in DRBD, volumes get their own lines only if there are several.
fn push_volumes(resource: &ResourceStatus, lines: &mut Vec<String>) {
    if resource.volumes.len() > 1 {
        for volume in &resource.volumes {
            let disk = volume.shown_disk().unwrap_or(DiskState::Diskless);
            lines.push(format!("  volume:{} disk:{disk}", volume.volume));
        }
    }
}

fn mapped_line(mapped: &MappedDevice) -> String {
    let MappedDevice { path, device, .. } = mapped;
    match mapped.state {
        MappingState::Connected => format!("  mapped:{path} device:{device}"),
        MappingState::Waiting => format!("  mapped:{path} device:{device} (I/O waits)"),
        MappingState::Failed => format!("  device:{device} (failed: unmount it)"),
    }
}

/// Where clients find the volumes. Each URI has a line of its own, so that it can be copied as a whole.
fn push_exports(resource: &ResourceStatus, lines: &mut Vec<String>) {
    for volume in &resource.volumes {
        let exports = [
            ("export", &volume.export),
            ("export-read-only", &volume.export_read_only),
            ("export-tcp", &volume.export_tcp),
            ("export-vhost-user", &volume.export_vhost_user),
        ];
        for (word, uri) in exports {
            lines.extend(uri.as_ref().map(|uri| format!("  {word}:{uri}")));
        }
    }
}

fn push_peer(peer: &PeerStatus, lines: &mut Vec<String>) {
    lines.push(format!("  {}", peer_words(peer, /* with_counters */ true)));
    let several = peer.volumes.len() > 1;
    for volume in &peer.volumes {
        if several && peer.is_connected() {
            let mut words = vec![format!("volume:{}", volume.volume)];
            push_peer_volume(volume, /* with_counters */ true, &mut words);
            lines.push(format!("    {}", words.join(" ")));
        }
        if let Some(resync) = &volume.resync {
            lines.push(format!("    {}", resync_line(resync)));
        }
        if let Some(verify) = &volume.verify {
            lines.push(format!("    {}", verify_line(verify)));
        }
    }
}

/// Describes a connected peer by its role, any other by its connection. `with_counters`: include those that change all
/// the time.
fn peer_words(peer: &PeerStatus, with_counters: bool) -> String {
    let mut words = vec![peer.node.clone()];
    if peer.is_connected() {
        words.push(format!("role:{}", peer.role));
    } else {
        words.push(format!("connection:{}", peer.connection));
        if let Some(seconds) = peer.last_seen_seconds.filter(|_| with_counters) {
            let seconds = Duration::try_from_secs_f64(seconds).map_or(0, |time| time.as_secs());
            words.push(format!("last-seen:{}", duration(seconds)));
        }
    }
    if let Some(path) = peer.detour() {
        words.push(format!("path:{}", path.address));
    }
    if peer.sync_paused {
        words.push("pause-sync:yes".to_owned());
    }
    if let [volume] = peer.volumes.as_slice() {
        if peer.is_connected() {
            push_peer_volume(volume, with_counters, &mut words);
        } else {
            push_out_of_sync(volume, with_counters, &mut words);
        }
    }
    words.join(" ")
}

fn push_peer_volume(volume: &PeerVolumeStatus, with_counters: bool, words: &mut Vec<String>) {
    if !matches!(
        volume.replication,
        ReplicationState::Established | ReplicationState::Off
    ) {
        words.push(format!("replication:{}", volume.replication));
    }
    words.push(format!("peer-disk:{}", volume.disk));
    if volume.assumed_equal {
        words.push("equal:assumed".to_owned());
    }
    if volume.resync.is_none() {
        push_out_of_sync(volume, with_counters, words);
    }
}

fn push_out_of_sync(volume: &PeerVolumeStatus, with_counters: bool, words: &mut Vec<String>) {
    let bytes = volume
        .out_of_sync_bytes
        .filter(|bytes| with_counters && *bytes > 0);
    words.extend(bytes.map(|bytes| format!("out-of-sync:{}", size_word(bytes))));
}

/// `head` and `text` on as many lines as needed; further lines are indented by the length of `head`.
pub fn wrapped(head: &str, text: &str) -> Vec<String> {
    let (first, further) = (format!("{head} "), " ".repeat(head.len() + 1));
    let options = textwrap::Options::new(WIDTH)
        .initial_indent(&first)
        .subsequent_indent(&further)
        .word_splitter(textwrap::WordSplitter::NoHyphenation)
        .break_words(false);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    textwrap::wrap(&text, options)
        .into_iter()
        .map(String::from)
        .collect()
}
