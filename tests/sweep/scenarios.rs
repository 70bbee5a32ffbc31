//! Finds what to sweep: the lines of `scenarios.txt`, each verb of `twinadm` that they leave out, and the monitors.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct Scenario {
    pub(crate) name: String,
    pub(crate) setup: String,
    pub(crate) command: String,
}

impl Scenario {
    /// Whether the monitors act, and no command.
    pub(crate) fn is_event(&self) -> bool {
        self.command.starts_with("sleep")
    }

    /// The monitors whose action this scenario is about.
    pub(crate) fn monitors(&self) -> impl Iterator<Item = &str> {
        self.command.split(' ').skip(3).filter(|_| self.is_event())
    }
}

pub(crate) fn data(name: &str) -> String {
    std::fs::read_to_string(format!("{}/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

pub(crate) fn all() -> Vec<Scenario> {
    let text = data("scenarios.txt").replace("\n    ", " ");
    let lines = || text.lines().filter(|line| !line.starts_with(['#', '*']));
    let pairs =
        |separator| lines().filter_map(move |line: &str| line.split_once::<&str>(separator));
    let values = BTreeMap::from_iter(pairs(" := "));
    let mut listed =
        Vec::from_iter(pairs(" => ").map(|(setup, command)| (setup, command.to_owned())));
    let mut derived = Vec::new();
    derive(&tools::cli::help::command(), "", &values, &mut derived);
    // `backup list` does not cover `backup`. Subcommands come before their parents.
    let verb_of = |command: &str| {
        let line = format!("{command} ")
            .replace("kvm-b: ", "")
            .replace("try ", "");
        derived.iter().find(|(verb, _)| line.starts_with(verb))
    };
    let exempt = exempt("verbs");
    let commands = listed.iter().map(|(_, command)| command).chain(&exempt);
    let covered = Vec::from_iter(commands.filter_map(|command| verb_of(command)));
    let others = derived.iter().filter(|verb| !covered.contains(verb));
    listed.extend(others.map(|(_, line)| ("@guest", line.clone())));
    let expand = |mut steps: String| {
        while let Some((name, value)) = values
            .iter()
            .find(|(name, _)| name.starts_with('@') && steps.contains(**name))
        {
            steps = steps.replace(name, value);
        }
        steps
    };
    let scenario = |(setup, command): (&str, String)| Scenario {
        name: format!("{setup} => {command}"),
        setup: expand(setup.to_owned()),
        command,
    };
    listed.into_iter().map(scenario).collect()
}

/// Adds each verb below `parent`, and a command line with its required arguments.
fn derive(
    parent: &clap::Command,
    prefix: &str,
    values: &BTreeMap<&str, &str>,
    found: &mut Vec<(String, String)>,
) {
    for command in parent.get_subcommands() {
        let verb = format!("{prefix}{} ", command.get_name());
        derive(command, &verb, values, found);
        let mut line = verb.clone();
        for argument in command
            .get_arguments()
            .filter(|argument| argument.is_required_set())
        {
            let name = argument
                .get_value_names()
                .map_or("", |names| names[0].split('[').next().unwrap());
            line.extend(argument.get_long().map(|flag| format!("--{flag} ")));
            line.extend([values.get(name).unwrap_or(&name), " "]);
        }
        found.extend(
            (!command.is_subcommand_required_set()).then(|| (verb, line.trim_end().to_owned())),
        );
    }
}

/// Parts of the names of the cases that have found a bug.
pub(crate) fn regressions() -> Vec<String> {
    data("scenarios.txt")
        .lines()
        .filter_map(|line| Some(line.strip_prefix("* ")?.to_owned()))
        .collect()
}

/// The `verbs` or `monitors` that need no scenario.
pub(crate) fn exempt(kind: &str) -> Vec<String> {
    let text = data("scenarios.txt");
    let lists = text
        .lines()
        .filter_map(|line| line.strip_prefix(kind)?.split_once(" !! "));
    let names = lists.flat_map(|(names, _)| names.split(','));
    names.map(|name| name.trim().to_owned()).collect()
}

/// The names of all monitors. A running daemon would show only those that its configuration needs.
pub(crate) fn monitors() -> Vec<String> {
    let source = data("../../src/daemon/runtime/running.rs");
    let name = |rest: &str| rest.split('"').nth(1).unwrap().to_owned();
    source.split(".add(").skip(1).map(name).collect()
}
