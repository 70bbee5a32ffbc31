//! Formats the output of `twinadm why`, which explains why a node is or is not the Primary of a resource: a summary,
//! the preconditions of a promotion, the evidence, and next steps.
//!
//! The *view* is the numbered record of the Primary and the in-sync replicas, on which the three *voters* (both hosts
//! and the arbitrator) agree. The *lease* is the time for which a Primary may still serve without hearing its peer. The
//! *grant* is the same promise as the peer sees it: until it ends, the peer must not take over.

use twinblk_api::text::{brief_list, classes};
use twinblk_api::{NodeRelation, PreconditionReport, ViewReport, WhyReport};

use super::history::entry_line;
use super::quorum::span;

/// The whole report; each line ends with a newline. Preconditions that are met are left out unless `shows_met` is
/// set.
pub fn why_text(report: &WhyReport, shows_met: bool) -> String {
    let serves = report.verdict == NodeRelation::Primary;
    let mut lines = vec![format!("{}.", report.summary)];
    let checks = report.preconditions.iter();
    let checks = checks.filter(|check| shows_met || check.met == Some(false));
    lines.extend(checks.filter_map(precondition_line));
    lines.push(label("view", &view_words(report.view.as_ref())));
    lines.push(label("votes", &votes_words(report)));
    if report.lease.needed {
        let left = report
            .lease
            .remaining_seconds
            .filter(|_| !report.lease.lapsed);
        let words = left.map_or("none".to_owned(), |left| format!("runs for {}", span(left)));
        lines.push(label("lease", &words));
    }
    if let Some(left) = report.grant.remaining_seconds.filter(|_| !serves) {
        let after = if report.grant.boot_wait {
            " (assumed after each start)"
        } else {
            ""
        };
        let words = format!("the peer's lease may last another {}{after}", span(left));
        lines.push(label("grant", &words));
    }
    lines.push(label(
        "failover",
        &report.failover.to_string().to_lowercase(),
    ));
    lines.extend(report.placement.as_ref().map(|it| label("place", &it.text)));
    let noun = report.guest.as_ref().map_or("guest", |guest| guest.noun());
    lines.extend(guest_words(report).map(|words| label(noun, &words)));
    let rules = report.guest.iter().flat_map(|guest| &guest.rules);
    lines.extend(labelled("rules", rules.cloned()));
    // The operator's command that is under way, the change of the view that the voters are deciding, and the reason why
    // the last such change has failed.
    for (name, value) in [
        ("order", &report.order),
        ("deciding", &report.proposal),
        ("given up", &report.last_abort),
    ] {
        lines.extend(value.as_ref().map(|value| label(name, value)));
    }
    lines.push(label(
        "force",
        &format!("would lose {}", report.force_loses),
    ));
    lines.extend(labelled("history", report.history.iter().map(entry_line)));
    lines.extend(labelled("next", report.help.iter().cloned()));
    lines.join("\n") + "\n"
}

/// The summaries of `reports`. Resources with the same verdict, conditions and replicas share the line of the first.
pub(crate) fn why_of_all_text(reports: &[WhyReport]) -> String {
    let state = |report: &WhyReport| {
        let conditions = Vec::from_iter(report.preconditions.iter().map(|one| one.met));
        let in_sync = report.view.as_ref().map(|view| view.in_sync.clone());
        (report.verdict, conditions, in_sync)
    };
    let mut text = String::new();
    for class in classes(
        reports,
        |_| Some(()),
        |class, new| state(class[0]) == state(new),
    ) {
        let others = Vec::from_iter(class[1..].iter().map(|report| &*report.resource));
        text += &format!("{}.\n", class[0].summary);
        if !others.is_empty() {
            text += &format!("  likewise: {}\n", brief_list(&others));
        }
    }
    match reports {
        [] => "there is no resource\n".to_owned(),
        _ => text + "for details and next steps: twinadm why RES\n",
    }
}

/// What is wrong with the guest, or was wrong when it was last started.
fn guest_words(report: &WhyReport) -> Option<String> {
    let guest = report.guest.as_ref()?;
    let (domain, node) = (&guest.domain, &report.node);
    match (&guest.why, &guest.failed) {
        (Some(why), _) => Some(format!("{domain} is {}: {why}", guest.state)),
        (None, Some(why)) => Some(format!("{domain} did not start on {node}: {why}")),
        (None, None) => None,
    }
}

/// The line for one precondition of a promotion; `None` if it does not apply at present.
fn precondition_line(report: &PreconditionReport) -> Option<String> {
    let mark = match report.met? {
        true => "yes",
        false => "NO",
    };
    Some(format!("  {mark:<3}  {:<15}  {}", report.name, report.text))
}

fn label(name: &str, words: &str) -> String {
    format!("{name:<8} {words}")
}

/// Puts the label before the first line, and the same indent before the others.
fn labelled(name: &str, words: impl Iterator<Item = String>) -> Vec<String> {
    let names = std::iter::once(name).chain(std::iter::repeat(""));
    words
        .zip(names)
        .map(|(words, name)| label(name, &words))
        .collect()
}

fn view_words(view: Option<&ViewReport>) -> String {
    let Some(view) = view else {
        return "none: it never had a Primary".to_owned();
    };
    let mut words = format!(
        "{} ({}): Primary {}, in sync {}",
        view.number,
        view.cause,
        view.primary,
        view.in_sync.join(" and ")
    );
    for (is_set, text) in [
        (view.held, ", demoted by hand"),
        (view.lossy, ", acknowledged writes may be missing"),
        (!view.committed, ", not known to be committed"),
    ] {
        if is_set {
            words.push_str(text);
        }
    }
    words
}

fn votes_words(report: &WhyReport) -> String {
    let seen = report.voters.iter().filter(|voter| voter.seen).count();
    let silent = report.voters.iter().filter(|voter| !voter.seen);
    let silent: Vec<_> = silent
        .map(|voter| match voter.last_seen_seconds {
            Some(ago) => format!("{} silent for {}", voter.node, span(ago)),
            None => format!("{} never heard", voter.node),
        })
        .collect();
    let mut words = format!(
        "{seen} of {} seen, {} needed",
        report.voters.len(),
        report.votes_needed
    );
    if !silent.is_empty() {
        words += &format!(": {}", silent.join(", "));
    }
    words
}

#[cfg(test)]
mod tests {
    use replicator::types::Failover;
    use twinblk_api::{GrantReport, GuestStatus, LeaseReport, VoterReport};

    use super::*;

    fn precondition(name: &str, met: Option<bool>, text: &str) -> PreconditionReport {
        PreconditionReport {
            name: name.to_owned(),
            met,
            text: text.to_owned(),
        }
    }

    fn voter(node: &str, seen: bool) -> VoterReport {
        VoterReport {
            node: node.to_owned(),
            role: "data".to_owned(),
            id: None,
            seen,
            last_seen_seconds: Some(if seen { 0.1 } else { 75.0 }),
            rtt_seconds: None,
            paths_up: 1,
        }
    }

    #[test]
    fn a_secondary_is_explained_by_what_is_in_its_way() {
        let report = WhyReport {
            schema: String::new(),
            generated: String::new(),
            node: "kvm-b".to_owned(),
            resource: "vm-web".to_owned(),
            verdict: NodeRelation::Waiting,
            summary: "kvm-b is not Primary for vm-web: kvm-a may still serve".to_owned(),
            preconditions: vec![
                precondition("up", Some(true), "the resource is up on kvm-b"),
                precondition("founded", None, "does not apply now"),
                precondition("peer-gone", Some(false), "kvm-a may still serve"),
            ],
            view: Some(ViewReport {
                number: 7,
                committed: true,
                primary: "kvm-a".to_owned(),
                in_sync: vec!["kvm-a".to_owned(), "kvm-b".to_owned()],
                held: false,
                lossy: false,
                cause: "Added".to_owned(),
            }),
            voters: vec![
                voter("kvm-a", false),
                voter("kvm-b", true),
                voter("arb", true),
            ],
            votes_needed: 2,
            lease: LeaseReport::default(),
            grant: GrantReport {
                remaining_seconds: Some(1.25),
                boot_wait: false,
                seal: 3,
            },
            failover: Failover::Auto,
            order: None,
            proposal: None,
            last_abort: None,
            peer: None,
            force_loses: "no acknowledged write".to_owned(),
            force_loses_bytes: Some(0),
            placement: None,
            guest: Some(GuestStatus {
                domain: "web".to_owned(),
                failed: Some("no such bridge".to_owned()),
                ..GuestStatus::default()
            }),
            history: Vec::new(),
            help: vec!["first".to_owned(), "second".to_owned()],
        };
        let short = why_text(&report, false);
        assert!(
            short.contains("  NO   peer-gone") && !short.contains("yes"),
            "{short}"
        );
        assert_eq!(
            why_text(&report, true),
            "kvm-b is not Primary for vm-web: kvm-a may still serve.\n\
             \x20 yes  up               the resource is up on kvm-b\n\
             \x20 NO   peer-gone        kvm-a may still serve\n\
             view     7 (Added): Primary kvm-a, in sync kvm-a and kvm-b\n\
             votes    2 of 3 seen, 2 needed: kvm-a silent for 1m15s\n\
             grant    the peer's lease may last another 1.2 s\n\
             failover auto\n\
             guest    web did not start on kvm-b: no such bridge\n\
             force    would lose no acknowledged write\n\
             next     first\n\
             \x20        second\n"
        );
    }

    #[test]
    fn resources_with_the_same_answer_share_a_line() {
        let sample: WhyReport = serde_json::from_str(include_str!("samples/why.json")).unwrap();
        let reports = Vec::from_iter((0..40).map(|nr| WhyReport {
            resource: format!("r{nr}"),
            summary: format!("kvm-a is Primary for r{nr} in view {nr}"),
            verdict: if nr == 1 {
                NodeRelation::Primary
            } else {
                sample.verdict
            },
            ..sample.clone()
        }));
        assert_eq!(
            why_of_all_text(&reports),
            "kvm-a is Primary for r0 in view 0.\n  likewise: r2, r3, r4, r5, r6 and 33 more\n\
             kvm-a is Primary for r1 in view 1.\n\
             for details and next steps: twinadm why RES\n"
        );
    }

    /// The sample is the unchanged answer of a real pair.
    #[test]
    fn the_page_for_operators_shows_what_is_printed() {
        let report = serde_json::from_str(include_str!("samples/why.json")).unwrap();
        let shown = crate::render::samples::undated(&why_text(&report, false));
        let page = include_str!("../../../docs/operations.md");
        assert!(page.contains(&shown), "{shown}");
    }
}
