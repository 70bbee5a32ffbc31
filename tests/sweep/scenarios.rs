//! Finds what to sweep: the lines of `scenarios.txt`, and each verb of `twinadm` that they leave out.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Scenario {
    pub(crate) name: String,
    pub(crate) setup: String,
    pub(crate) command: String,
    /// The steps after the command, before its result is noted.
    pub(crate) rest: String,
}

impl Scenario {
    /// Whether the monitors act, and no command.
    pub(crate) fn is_event(&self) -> bool {
        self.command.starts_with("sleep")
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
    for (verb, line) in derived {
        let names_it = |command: &str| {
            format!(
                "{} ",
                command
                    .trim_start_matches("kvm-b: ")
                    .trim_start_matches("try ")
            )
            .starts_with(&verb)
        };
        let is_excused = pairs(" !! ").any(|(verbs, _)| verbs.split(", ").any(names_it));
        if !is_excused && !listed.iter().any(|(_, command)| names_it(command)) {
            listed.push(("@guest", line));
        }
    }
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
        rest: expand("@rest".to_owned()),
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
    // The hidden verbs are steps of others.
    for command in parent
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
    {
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
