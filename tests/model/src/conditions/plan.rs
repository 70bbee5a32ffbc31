//! Which cells a run covers.

use testkit::Random;
use testkit::guest::Condition;

use crate::conditions::table::{ACTIONS, Action};
use crate::transport::Transport;

/// The cells of one action, which share a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) action: Action,
    pub(crate) cells: Vec<(Condition, Transport)>,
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

/// The named actions in the named conditions; all of either kind if none is named. Unless the transport is `fixed`, the
/// seed draws one for each cell, whatever the filters are.
pub(crate) fn select(filters: &[Filter], fixed: Option<Transport>, seed: u64) -> Vec<Row> {
    let (mut actions, mut conditions) = (Vec::new(), Vec::new());
    for filter in filters {
        match filter {
            Filter::Actions(these) => actions.extend(these),
            Filter::Condition(this) => conditions.push(*this),
        }
    }
    let is_wanted = |it: &Condition| conditions.is_empty() || conditions.contains(it);
    let row = |(index, action): (usize, Action)| {
        let cell = |condition: Condition| {
            let drawn = Transport::draw(seed, index * Condition::ALL.len() + condition as usize);
            (condition, fixed.unwrap_or(drawn))
        };
        let cells = Condition::ALL
            .into_iter()
            .filter(is_wanted)
            .map(cell)
            .collect();
        Row { action, cells }
    };
    let all = ACTIONS.into_iter().map(|it| it.0).enumerate();
    all.filter(|it| actions.is_empty() || actions.contains(&it.1))
        .map(row)
        .collect()
}

/// At most `size` of the rows, each with at most `size` of its conditions.
pub(crate) fn sample(mut rows: Vec<Row>, size: usize, seed: u64) -> Vec<Row> {
    let mut random = Random::new(seed);
    thin_out(&mut rows, size, &mut random);
    for row in &mut rows {
        thin_out(&mut row.cells, size, &mut random);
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
            row.cells
                .into_iter()
                .map(move |it| (row.action.name(), it.0.name()))
        };
        rows.into_iter().flat_map(of_row).collect()
    }

    #[test]
    fn words_select_actions_and_conditions() {
        let filters = ["off", "move", "stop"].map(|it| Filter::parse(it).unwrap());
        assert_eq!(
            cells(select(&filters, None, 1)),
            [
                ("stop", "off"),
                ("move-live", "off"),
                ("move-reboot", "off")
            ]
        );
        assert!(Filter::parse("mov").is_err());
    }

    #[test]
    fn each_cell_gets_both_transports_unless_one_is_fixed() {
        let count = |fixed| {
            let rows = (0..30).flat_map(|seed| select(&[], fixed, seed));
            let cells = rows.flat_map(|row| row.cells.into_iter().map(move |it| (row.action, it)));
            BTreeSet::from_iter(cells).len()
        };
        assert_eq!(count(None), 2 * count(Some(Transport::VhostUser)));
    }

    #[test]
    fn samples_repeat_with_their_seed_and_reach_every_cell() {
        let of_seed = |seed| cells(sample(select(&[], None, seed), 3, seed));
        assert_eq!((of_seed(7), of_seed(7).len()), (of_seed(7), 9));
        let reached = BTreeSet::from_iter((0..400).flat_map(of_seed));
        assert_eq!(reached.len(), ACTIONS.len() * Condition::ALL.len());
    }
}
