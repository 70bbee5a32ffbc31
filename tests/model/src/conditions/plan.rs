//! Which cells a run covers.

use testkit::Random;
use testkit::guest::Condition;

use crate::conditions::table::{ACTIONS, Action};

/// The cells of one action, which share a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) action: Action,
    pub(crate) conditions: Vec<Condition>,
}

/// A word of the command line.
#[derive(Clone, Debug)]
pub(crate) enum Filter {
    Actions(Vec<Action>),
    Condition(Condition),
}

impl Filter {
    /// `move` stands for `move-live` and `move-reboot`.
    pub(crate) fn parse(word: &str) -> Result<Self, String> {
        if let Some(condition) = Condition::ALL.into_iter().find(|it| it.name() == word) {
            return Ok(Self::Condition(condition));
        }
        let is_meant = |name: &str| name == word || name.starts_with(&format!("{word}-"));
        let actions = Vec::from_iter(ACTIONS.iter().filter(|it| is_meant(it.1)).map(|it| it.0));
        match actions.is_empty() {
            false => Ok(Self::Actions(actions)),
            true => Err(format!(
                "actions: {}; conditions: {}",
                ACTIONS.map(|it| it.1).join(" "),
                Condition::ALL.map(Condition::name).join(" ")
            )),
        }
    }
}

/// The named actions in the named conditions; all of either kind if none is named.
pub(crate) fn select(filters: &[Filter]) -> Vec<Row> {
    let (mut actions, mut conditions) = (Vec::new(), Vec::new());
    for filter in filters {
        match filter {
            Filter::Actions(these) => actions.extend(these),
            Filter::Condition(this) => conditions.push(*this),
        }
    }
    let is_wanted = |it: &Condition| conditions.is_empty() || conditions.contains(it);
    let row = |action| Row {
        action,
        conditions: Condition::ALL.into_iter().filter(is_wanted).collect(),
    };
    let all = ACTIONS.into_iter().map(|it| it.0);
    all.filter(|it| actions.is_empty() || actions.contains(it))
        .map(row)
        .collect()
}

/// At most `size` of the rows, each with at most `size` of its conditions.
pub(crate) fn sample(mut rows: Vec<Row>, size: usize, seed: u64) -> Vec<Row> {
    let mut random = Random::new(seed);
    thin_out(&mut rows, size, &mut random);
    for row in &mut rows {
        thin_out(&mut row.conditions, size, &mut random);
    }
    rows
}

fn thin_out<T>(items: &mut Vec<T>, len: usize, random: &mut Random) {
    while items.len() > len {
        items.remove(random.index(items.len()));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn cells(rows: Vec<Row>) -> Vec<(&'static str, &'static str)> {
        let of_row = |row: Row| {
            row.conditions
                .into_iter()
                .map(move |it| (row.action.name(), it.name()))
        };
        rows.into_iter().flat_map(of_row).collect()
    }

    #[test]
    fn words_select_actions_and_conditions() {
        let filters = ["off", "move", "stop"].map(|it| Filter::parse(it).unwrap());
        assert_eq!(
            cells(select(&filters)),
            [
                ("stop", "off"),
                ("move-live", "off"),
                ("move-reboot", "off")
            ]
        );
        assert!(Filter::parse("mov").is_err());
    }

    #[test]
    fn samples_repeat_with_their_seed_and_reach_every_cell() {
        let of_seed = |seed| cells(sample(select(&[]), 3, seed));
        assert_eq!((of_seed(7), of_seed(7).len()), (of_seed(7), 9));
        let reached = BTreeSet::from_iter((0..400).flat_map(of_seed));
        assert_eq!(reached.len(), ACTIONS.len() * Condition::ALL.len());
    }
}
