//! What must hold after every story, judged when all nodes are dead: by the journal, the disks, the witness and the logs.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use testkit::cluster::{Cluster, NAMES, NODES, RESOURCE};
use testkit::error::Result;
use testkit::journal::{self, Entry, Journal};

use crate::outcome::Outcome;
use crate::witness::{Served, changes};

/// What was seen from outside while the story ran.
#[derive(Default)]
pub(super) struct Seen {
    /// By the witness.
    pub(super) served: Vec<Served>,
    /// The times in which no node may have answered it.
    pub(super) silences: Vec<(Instant, Instant)>,
    /// The acknowledgements that an operator has given up: how many came before the first, and before the next one.
    pub(super) given_up: Option<(u64, u64)>,
    /// How many writes had been acknowledged when each node's power last failed.
    pub(super) off_after: [u64; NODES],
    /// The view of the last `Step::Serves`.
    pub(super) view: u64,
    /// The bytes of `Step::NoteDisk`.
    pub(super) disk: Vec<u8>,
}

/// The cause and the Primary of a view, as a log names them.
type View<'a> = (&'a str, &'a str);

/// Adds figures and violations to `outcome`. A takeover that says so may lose `loss_max` writes that were not flushed.
pub(super) fn all(
    cluster: &mut Cluster,
    run: u64,
    loss_max: u64,
    checker: Option<&Path>,
    seen: &Seen,
    outcome: &mut Outcome,
) -> Result<()> {
    if let Some((first, end)) = seen.given_up {
        remove_answers(&cluster.journal(), first..end)?;
        outcome
            .figures
            .push(format!("{} given up by force", end - first));
        // Reads may return what was there before, and the checker knows of no force.
        outcome.judge(cluster, run, Some(0), None)?;
    } else {
        let loss_max = (cluster.reported_losses() > 0).then_some(loss_max);
        outcome.judge(cluster, run, loss_max, checker)?;
    }
    let logs = Vec::from_iter((0..NODES).map(|node| cluster.log_text(node)));
    let lines = logs.iter().flat_map(|log| log.lines());
    match views(lines.filter(|line| line.contains(RESOURCE))) {
        Ok(views) => of_service(&views, seen, outcome),
        Err(words) => outcome.violations.push(words),
    }
    Ok(())
}

/// The nodes took turns no more often than the views say, and none answered while none should.
fn of_service(views: &[View<'_>], seen: &Seen, outcome: &mut Outcome) {
    let allowed = views.windows(2).filter(|it| it[0].1 != it[1].1).count();
    let changes = changes(&seen.served);
    if changes > allowed {
        outcome.violations.push(format!(
            "two Primaries: the node that answered changed {changes} times, the Primary {allowed} times"
        ));
    }
    let is_within = |it: &&Served| {
        let mut silences = seen.silences.iter();
        silences.any(|(from, to)| *from <= it.asked && it.answered <= *to)
    };
    if let Some(served) = seen.served.iter().find(is_within) {
        let words = format!("{} answered while no node may", NAMES[served.node]);
        outcome.violations.push(words);
    }
    if seen.served.is_empty() {
        let words = "no node ever answered the witness".to_owned();
        outcome.violations.push(words);
    }
    let removes = views.iter().filter(|view| view.0 == "Removed").count();
    let figures = format!("takeovers {allowed}, removes {removes}");
    outcome.figures.push(figures);
}

/// The views that these lines of logs name, in their order. Fails if two of them have one number.
fn views<'a>(lines: impl Iterator<Item = &'a str>) -> Result<Vec<View<'a>>, String> {
    let named = |line: &'a str| {
        let (before, after) = line.split_once("), Primary ")?;
        let (before, cause) = before.rsplit_once(" (")?;
        let number: u64 = before.rsplit(' ').next()?.parse().ok()?;
        Some((number, (cause, after.split_once(':')?.0)))
    };
    let mut views = BTreeMap::new();
    for (number, view) in lines.filter_map(named) {
        if let Some(other) = views.insert(number, view).filter(|other| *other != view) {
            return Err(format!("view {number} is both {other:?} and {view:?}"));
        }
    }
    Ok(views.into_values().collect())
}

/// Removes these acknowledgements, counted from 0, from the journal. The original stays beside it.
fn remove_answers(path: &Path, given_up: Range<u64>) -> Result<()> {
    let original = path.with_extension("original");
    fs::rename(path, &original)?;
    let (mut journal, mut count) = (Journal::open(path)?, 0);
    for entry in journal::read(&original)? {
        let is_answer = matches!(entry, Entry::Acknowledged { .. });
        if !(is_answer && given_up.contains(&count)) {
            journal.note(&entry)?;
        }
        count += u64::from(is_answer);
    }
    journal.close()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use testkit::clock::now;
    use testkit::cluster::{A, B};

    const FOUNDED: &str = "INFO view 1 (Founded), Primary kvm-a: first Primary";
    const TAKEN: &str = "WARN view 2 (TookOver), Primary kvm-b: kvm-b serves (alone)";

    /// What is found after one takeover, if these nodes answered at these milliseconds, and none may from 100 to 200.
    fn found(answers: &[(usize, u64)]) -> Vec<String> {
        let start = now();
        let at = |millis| start + Duration::from_millis(millis);
        let served = answers.iter().map(|(node, millis)| Served {
            node: *node,
            asked: at(*millis - 5),
            answered: at(*millis),
        });
        let seen = Seen {
            served: served.collect(),
            silences: vec![(at(100), at(200))],
            ..Seen::default()
        };
        let views = views([TAKEN, FOUNDED, "INFO up", TAKEN].into_iter()).unwrap();
        let mut outcome = Outcome::default();
        of_service(&views, &seen, &mut outcome);
        outcome.violations
    }

    #[test]
    fn an_old_primary_that_answers_again_is_found() {
        assert!(found(&[(A, 10), (B, 300), (B, 400)]).is_empty());
        // It was asked before the other one answered.
        assert!(found(&[(A, 10), (B, 300), (A, 302), (B, 400)]).is_empty());
        assert!(found(&[(A, 10), (B, 300), (A, 310)])[0].starts_with("two Primaries"));
    }

    #[test]
    fn an_answer_in_a_silence_is_found_and_so_is_a_blind_witness() {
        assert!(found(&[(A, 10), (A, 102), (B, 201)]).is_empty());
        assert_eq!(found(&[(A, 150)]), ["kvm-a answered while no node may"]);
        assert_eq!(found(&[]).len(), 1);
    }

    #[test]
    fn two_views_with_one_number_are_found() {
        let other = "INFO view 2 (Removed), Primary kvm-a: alone";
        assert!(views([FOUNDED, TAKEN, other].into_iter()).is_err());
    }
}
