//! Generates the texts of `docs/commands.md` and `docs/errors.md` from the help and the catalogue of errors, so that a
//! renamed option or a new error id cannot be missing from the manual. It is compiled only for the tests in
//! `reference.rs`, which compare or rewrite those pages. Does no I/O.

use std::fmt::Write as _;

use clap::{Arg, CommandFactory};
use twinblk_api::Code;

use crate::cli::{CommandLine, EXIT_CODES, GROUPS, TASKS};

/// The first line of each generated page.
pub(super) const NOTICE: &str =
    "<!-- Generated from the program: TWINBLK_TEST_BLESS=1 cargo xtask test manual::reference -->";

/// The index of the common tasks and of all verbs.
pub(super) fn commands() -> String {
    let mut page = format!(
        "{NOTICE}\n# Commands\n\nThis page helps you find a verb. `twinadm VERB --help` and `man twinadm-VERB` explain \
         it with all its options, and\n`twinadm --help` says in a line what each verb does. `RES` is a resource or the \
         name of its guest.\n\n## Common tasks\n\n| to | run |\n|---|---|\n"
    );
    for (goal, command) in TASKS {
        _ = writeln!(page, "| {goal} | `{command}` |");
    }
    page.push_str("\n## All verbs\n\n| group | verbs |\n|---|---|\n");
    let top = CommandLine::command();
    let with_second_words = |name: &&str| {
        let below = top.find_subcommand(name).unwrap().get_subcommands();
        let shown = below.filter(|verb| !verb.is_hide_set());
        match Vec::from_iter(shown.map(|verb| format!("`{}`", verb.get_name())))[..] {
            [] => format!("`{name}`"),
            ref words => format!("`{name}` ({})", words.join(", ")),
        }
    };
    for group in GROUPS {
        let verbs = Vec::from_iter(group.verbs.iter().map(with_second_words));
        _ = writeln!(page, "| {} | {} |", group.title, verbs.join(", "));
    }
    page.push_str("\n## Options of every verb\n");
    let mut built = CommandLine::command();
    built.build();
    page += &argument_table(built.get_arguments().filter(|it| it.is_global_set()));
    _ = writeln!(page, "\n{}", prose(EXIT_CODES));
    page
}

/// A table of the documented ones among `arguments`; empty if there are none.
fn argument_table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let mut rows = String::new();
    for argument in arguments.filter(|it| !it.is_hide_set()) {
        let short = argument.get_short().map(|it| format!("-{it}, "));
        let name = format!("`{}{argument}`", short.unwrap_or_default());
        _ = writeln!(rows, "| {} | {} |", cell(&name), cell(&meaning(argument)));
    }
    match rows.is_empty() {
        true => rows,
        false => format!("\n| argument | meaning |\n|---|---|\n{rows}"),
    }
}

/// The help of an argument, with its possible values and its default.
fn meaning(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help());
    let mut text = help.unwrap_or_default().to_string();
    if !argument.get_action().takes_values() {
        return text;
    }
    let values = argument.get_possible_values();
    let shown = values.iter().filter(|it| !it.is_hide_set());
    let names = Vec::from_iter(shown.map(clap::builder::PossibleValue::get_name));
    if !names.is_empty() {
        _ = write!(text, " [values: {}]", names.join(", "));
    }
    if let Some(default) = argument.get_default_values().first() {
        _ = write!(text, " [default: {}]", default.display());
    }
    text
}

/// The page of all errors and warnings, in the order of their ids.
pub(super) fn errors() -> String {
    let mut page = format!(
        "{NOTICE}\n# Errors and warnings\n\nEach message begins with an id, whose meaning never changes. The message \
         itself says why it appeared, and what to do in\nthat case; this page has the general advice, as does \
         `twinadm help ID`. [Troubleshooting](troubleshooting.md) goes by\nsymptom, and \
         [commands](commands.md#options-of-every-verb) lists the exit codes.\n"
    );
    let mut ids = Code::ALL.to_vec();
    ids.sort_by_key(ToString::to_string);
    for (title, is_warning) in [("Errors", false), ("Warnings", true)] {
        _ = writeln!(
            page,
            "\n## {title}\n\n| id | meaning | next step | exit code |\n|---|---|---|--:|"
        );
        for id in ids.iter().filter(|id| id.is_warning() == is_warning) {
            let steps = Vec::from_iter(id.next().iter().map(|step| cell(step))).join("<br>");
            let (code, meaning, exit) = (id.code(), cell(id.meaning()), id.exit());
            _ = writeln!(page, "| {code} | {meaning} | {steps} | {exit} |");
        }
    }
    page
}

/// Text for a terminal as one line of Markdown. Outside backticks, `<reconnect>` would vanish as a tag.
fn prose(text: &str) -> String {
    let (mut line, mut is_code) = (String::new(), false);
    for character in Vec::from_iter(text.split_whitespace()).join(" ").chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '<' | '*' | '\\') {
            line.push('\\');
        }
        line.push(character);
    }
    line
}

/// Like [`prose`], for a table, where a bar ends the cell even within backticks.
fn cell(text: &str) -> String {
    prose(text).replace('|', "\\|")
}

#[test]
fn a_cell_shows_tags_and_bars_as_they_are() {
    let text = "add <locked/>\n  or `<on|off>`, not *.toml";
    assert_eq!(cell(text), r"add \<locked/> or `<on\|off>`, not \*.toml");
}
