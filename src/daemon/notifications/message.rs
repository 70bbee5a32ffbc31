//! Words a notification. The resulting `Message` is the JSON body of a webhook, and the source of a mail.
//!
//! A `Notice` is the notification policy's decision to report something: incidents (lasting problems) that have begun
//! or are resolved, failovers, unexpected exits of guests, disks that are back in use, or a test. An incident's `Topic`
//! says what it is about, such as a node that does not answer. Text from guests and other programs is limited to single
//! lines of bounded length.

use replicator::io::clock;
use replicator::types::NodeId;
use serde::{Deserialize, Serialize};
use twinblk_api::{Advice, Code, Problem, Severity, Topic, by_cause, rfc3339_seconds};

use crate::state::daemon::Daemon;
use twinblk_policy::notify::exits::ExitReport;
use twinblk_policy::notify::incidents::{Incident, Notice};

const SCHEMA: &str = "twinblk.notification/1";

// These keep a line within the 998 bytes of mail, and a message within the 100 KiB of an option of curl.
const LINE_LEN_MAX: usize = 500;
const PROBLEMS_MAX: usize = 10;
const FAILOVERS_MAX: usize = 100;
const EXITS_MAX: usize = 20;
const TITLE_NAMES_MAX: usize = 3;

/// [`Message::shorten`] keeps this much text for as long as it can drop anything else.
const SHORT_TEXT_LEN: usize = 4000;

pub(super) const CUT_NOTE: &str = "\n(shortened; see twinadm status)";

/// One notification. Its fields are the JSON schema that webhooks receive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Message {
    schema: String,
    /// Stays the same in every delivery attempt, so that a receiver can drop duplicates.
    pub(super) id: String,
    pub(super) event: String,
    pub(super) severity: Severity,
    time: String,
    cluster: String,
    pub(super) node: String,
    pub(super) title: String,
    pub(super) message: String,
    /// The title, with the markup of chat services escaped.
    text: String,
    problems: Vec<Problem>,
    failovers: Vec<String>,
    /// Absent in a message that an older version has queued.
    #[serde(default)]
    exits: Vec<ExitReport>,
}

impl Message {
    /// Words `notice`: a title from its first incident or exit, and a text with all details.
    pub(super) fn new(daemon: &Daemon, notice: &Notice) -> Self {
        let (node, cluster) = (daemon.name(), &daemon.config().cluster);
        let (event, incidents, mut failovers): (_, &[Incident], Vec<String>) = match notice {
            Notice::Problem {
                incidents,
                failovers,
                ..
            } => ("problem", incidents, failovers.iter().cloned().collect()),
            Notice::Resolved(incidents) => ("resolved", incidents, Vec::new()),
            Notice::Exits(_) => ("exit", &[], Vec::new()),
            Notice::Disks(_) => ("disk", &[], Vec::new()),
            Notice::Test => ("test", &[], Vec::new()),
        };
        let mut exits = match notice {
            Notice::Problem { exits, .. } | Notice::Exits(exits) | Notice::Disks(exits) => {
                exits.iter().map(in_single_lines).collect()
            }
            Notice::Resolved(_) | Notice::Test => Vec::new(),
        };
        let is_resolved = matches!(notice, Notice::Resolved(_));
        let resources = daemon.resources().all();
        let guests = resources
            .iter()
            .map(|one| (&*one.name, one.guest.as_ref().map(|guest| &*guest.domain)));
        let described = incidents.iter().map(|incident| describe(daemon, incident));
        let mut problems = by_cause(described.collect(), &guests.collect());
        let severity = problems
            .iter()
            .map(|problem| problem.severity)
            .chain(exits.first().map(|_| Severity::Warning))
            .fold(Severity::Note, Ord::max);
        let mut summary = match incidents
            .first()
            .map(|incident| &incident.topic)
            .zip(problems.first())
        {
            Some((Topic::Node(id), _)) if is_resolved => {
                format!("{} is back", daemon.node_name(*id))
            }
            Some((Topic::Hosts, _)) if is_resolved => "a host answers again".to_owned(),
            Some((_, problem)) => problem.what.clone(),
            None => exits_summary(&exits).unwrap_or_else(|| format!("{node} can notify you")),
        };
        match failovers.len() {
            0 => {}
            1..=TITLE_NAMES_MAX => {
                summary += &format!("; {} failed over to {node}", failovers.join(", "))
            }
            count => summary += &format!("; {count} resources failed over to {node}"),
        }
        if problems.len() > 1 {
            summary += &format!(" (and {} more)", problems.len() - 1);
        }
        problems.truncate(PROBLEMS_MAX);
        failovers.truncate(FAILOVERS_MAX);
        let title = format!("[twinblk {cluster}] {}: {summary}", event.to_uppercase());
        let time = rfc3339_seconds(clock::unix_millis());
        let mut message = details(&problems, is_resolved);
        for name in &failovers {
            message += &format!("{name} failed over to {node}.\n");
        }
        if matches!(notice, Notice::Disks(_)) {
            let disks = std::mem::take(&mut exits);
            message += &event_details(&disks, node, "return", "disks returned");
        }
        message += &event_details(&exits, node, "exit", "guests or services ended");
        exits.truncate(EXITS_MAX);
        message += &format!(
            "\nSent by {node} of cluster {cluster} at {time}.\nFor the current state, on a host: twinadm status\n"
        );
        Self {
            schema: SCHEMA.to_owned(),
            id: format!("{:x}.{:x}", clock::unix_millis(), clock::now().0),
            event: event.to_owned(),
            severity,
            time,
            cluster: cluster.clone(),
            node: node.to_owned(),
            text: escape_slack_markup(&title),
            title,
            message: message.trim_start().to_owned(),
            problems,
            failovers,
            exits,
        }
    }

    /// Marks a message that newer ones have overtaken, so that the reader does not take an old problem for the current
    /// state.
    pub(super) fn mark_late(&mut self) {
        self.title += " (late)";
        self.text = escape_slack_markup(&self.title);
        self.message += "This message is late: newer ones have arrived before it.\n";
    }

    /// Drops the least important part. Returns `false` if nothing is left to drop.
    pub(super) fn shorten(&mut self) -> bool {
        let len = self.message.len();
        if len > SHORT_TEXT_LEN {
            self.message = cut(&self.message, SHORT_TEXT_LEN - 1) + "\n";
            return true;
        }
        if self.exits.pop().is_some()
            || self.problems.pop().is_some()
            || self.failovers.pop().is_some()
        {
            return true;
        }
        self.message = cut(&self.message, len / 2) + "\n";
        self.message.len() < len
    }

    pub(super) fn mark_relayed(&mut self, relay: &str) {
        let node = &self.node;
        self.message += &format!("{relay} has delivered this message, because {node} could not.\n");
    }
}

/// Shortens `text` to `len_max` bytes. It ends after a word, so that no entity is cut in two.
pub(super) fn cut(text: &str, len_max: usize) -> String {
    if text.len() <= len_max {
        return text.to_owned();
    }
    let gaps = text.match_indices([' ', '\n']).map(|(at, _)| at);
    let end = gaps.take_while(|at| at + CUT_NOTE.len() <= len_max).last();
    format!("{}{CUT_NOTE}", &text[..end.unwrap_or(0)])
}

/// Escapes the characters with which Slack begins links and mentions.
pub(super) fn escape_slack_markup(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

fn in_single_lines(exit: &ExitReport) -> ExitReport {
    ExitReport {
        what: one_line(&exit.what),
        why: exit.why.as_deref().map(one_line),
        ..exit.clone()
    }
}

fn exits_summary(exits: &[ExitReport]) -> Option<String> {
    let what = &exits.first()?.what;
    Some(match exits.iter().map(|exit| exit.count).sum::<u64>() {
        0 | 1 => what.clone(),
        count => format!("{what} (and {} more)", count - 1),
    })
}

/// Lists guest exits or disk returns. `noun` names one such event, and `others` describes those beyond the limit.
fn event_details(exits: &[ExitReport], node: &str, noun: &str, others: &str) -> String {
    let mut text = String::new();
    for exit in exits.iter().take(EXITS_MAX) {
        text += &format!("{noun} at {}: {}\n", exit.time, exit.what);
        text.extend(exit.why.iter().map(|why| format!("  why    {why}\n")));
        if exit.count > 1 {
            text += &format!("  count  {} {noun}s; this was the last\n", exit.count);
        }
        text += &format!("  next   twinadm history {} --node {node}\n", exit.resource);
    }
    if exits.len() > EXITS_MAX {
        let count = exits.len() - EXITS_MAX;
        text += &format!("{count} more {others} on {node}.\n");
    }
    text
}

fn details(problems: &[Problem], is_resolved: bool) -> String {
    let mut text = String::new();
    for problem in problems {
        let Problem { id, what, why, .. } = problem;
        if is_resolved {
            text += &format!("no longer applies [{id}]: {what}\n");
            continue;
        }
        text += &format!("{} [{id}]: {what}\n", problem.severity.word());
        text.extend(why.iter().map(|why| format!("  why    {why}\n")));
        text.extend(problem.next.iter().map(|step| format!("  next   {step}\n")));
    }
    text
}

/// The incident as a problem. An incident about a silent node has none of its own, so one is worded here.
fn describe(daemon: &Daemon, incident: &Incident) -> Problem {
    let name = |node| daemon.node_name(node);
    let nodes = Vec::from_iter(daemon.config().nodes.iter().map(|node| node.name.as_str()));
    match (&incident.problem, &incident.topic) {
        (Some(problem), _) => Problem {
            what: one_line(&problem.what),
            why: problem.why.as_deref().map(one_line),
            next: problem
                .next
                .iter()
                .map(|step| Advice::placed(&one_line(step), daemon.name(), &nodes))
                .collect(),
            ..problem.clone()
        },
        (None, Topic::Node(NodeId::ARBITRATOR)) => Problem::new(
            Code::ArbitratorLost,
            format!(
                "the arbitrator {} does not answer",
                name(NodeId::ARBITRATOR)
            ),
        )
        .why("until it is back, the loss of a host holds I/O"),
        (None, Topic::Node(host)) if incident.began_alone => {
            Problem::new(Code::PeerAway, format!("{} does not answer", name(*host)))
                .why("each resource has at most one up-to-date copy")
                .steps([format!(
                    "bring back {} or the link to it; it then resyncs automatically",
                    name(*host)
                )])
        }
        (None, Topic::Node(host)) => {
            Problem::new(Code::PeerAway, format!("{} was unreachable", name(*host)))
                .steps([format!("look for the cause in the log of {}", name(*host))])
        }
        (None, _) => Problem::new(
            Code::Unserved,
            format!(
                "neither {} nor {} answers",
                name(NodeId::A),
                name(NodeId::B)
            ),
        )
        .why("all guests are down, unless only the arbitrator is cut off")
        .steps(["check power and network of both hosts"]),
    }
}

/// Text of a guest or another program as one line of limited length.
pub(super) fn one_line(text: &str) -> String {
    let kept = &text[..text.ceil_char_boundary(LINE_LEN_MAX)];
    let line = twinblk_api::text::printable(&kept.replace(char::is_control, " "));
    if text.len() > LINE_LEN_MAX {
        line + "..."
    } else {
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_forty_resources_share_is_one_problem_of_a_message() {
        let incident = |nr| {
            let name = format!("r{nr:02}");
            let what = format!("{name}: the replica on kvm-a is Failed");
            Incident {
                problem: Some(Problem::new(Code::LocalDiskAway, what).about(&name)),
                topic: Topic::Degraded(name),
                began_alone: false,
            }
        };
        let notice = Notice::Problem {
            incidents: (0..40).map(incident).collect(),
            failovers: std::collections::BTreeSet::new(),
            exits: Vec::new(),
        };
        let (host, _peer) = crate::tests::pair();
        let message = Message::new(&host.daemon(), &notice);
        assert!(
            message
                .title
                .ends_with("r04 and 35 more: the replica on kvm-a is Failed"),
            "{message:?}"
        );
        assert_eq!(
            (message.problems.len(), message.problems[0].resources.len()),
            (1, 40)
        );
    }
}
