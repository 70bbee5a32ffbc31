//! The mistakes for which the zoo must have a bug: kinds that replicated storage is known for (K1…), and the
//! interleavings of `docs/dev/rules.md` (F1…).

use crate::zoo_catalogue::Bug;

/// Taken from the change logs, bug reports and studies of other systems.
const KINDS: [&str; 25] = [
    "Two replicas differ, and agree that nothing has to be copied.",
    "The peer goes missing, and nothing records that it is behind.",
    "An old copy is promoted.",
    "Two nodes write although there is a quorum.",
    "One history is taken for two.",
    "A write is lost because a resync copies its block.",
    "A mark is cleared before both disks have the block durably.",
    "The end of a resync is missed, or never comes.",
    "A resync that was interrupted is forgotten.",
    "A flush or FUA does not reach the Secondary's disk.",
    "Something is acknowledged before it is safe.",
    "A flush that failed is repeated, and then believed.",
    "A request is answered for a failed disk before the failure is recorded.",
    "The bad copy is the source of a resync.",
    "Both nodes fail, and the older disk overwrites the newer one.",
    "A crash tears the metadata.",
    "The activity log is behind the data.",
    "A request gets no answer after its connection was lost.",
    "A message of an old connection counts for a new one.",
    "A snapshot is taken while writes are under way.",
    "An old Primary answers after a takeover.",
    "Two operations wait for each other.",
    "A damaged frame is accepted.",
    "Memory grows without a limit.",
    "The nodes differ in configuration or version, and misunderstand each other.",
];

const INTERLEAVINGS: usize = 25;

/// The name of each, and what it is.
fn all() -> Vec<(String, String)> {
    let kind = |(nr, what): (usize, &str)| (format!("K{nr}"), what.to_owned());
    let interleaving = |nr| {
        (
            format!("F{nr}"),
            "an interleaving of docs/dev/rules.md".to_owned(),
        )
    };
    let kinds = (1..).zip(KINDS).map(kind);
    kinds.chain((1..=INTERLEAVINGS).map(interleaving)).collect()
}

/// The end of the page: which bugs stand for which known mistake.
pub(super) fn section(bugs: &[Bug]) -> String {
    let mut text =
        "\n## Known mistakes, and the bugs that stand for them\n\n| | | bugs |\n|---|---|---|\n"
            .to_owned();
    for (name, what) in all() {
        let its = bugs.iter().filter(|bug| bug.stands_for.contains(&name));
        let its: Vec<String> = its.map(|bug| format!("`{}`", bug.name)).collect();
        let its = its.join(", ");
        text.push_str(&format!("| {name} | {what} | {its} |\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::zoo_catalogue as catalogue;

    use super::*;
    use crate::run;

    #[test]
    fn each_known_mistake_has_a_bug_and_no_bug_names_another() {
        let bugs = catalogue::read(&run::root()).unwrap();
        let named: BTreeSet<String> = bugs.into_iter().flat_map(|bug| bug.stands_for).collect();
        let known: BTreeSet<String> = all().into_iter().map(|(name, _)| name).collect();
        let odd: Vec<_> = named.symmetric_difference(&known).collect();
        assert!(odd.is_empty(), "without a bug, or not known: {odd:?}");
    }

    #[test]
    fn the_interleavings_are_those_of_the_rules() {
        let rules = std::fs::read_to_string(run::root().join("docs/dev/rules.md")).unwrap();
        let rows = rules.lines().filter_map(|line| line.strip_prefix("| F"));
        let rows = rows.filter(|rest| rest.starts_with(|it: char| it.is_ascii_digit()));
        assert_eq!(rows.count(), INTERLEAVINGS);
    }
}
