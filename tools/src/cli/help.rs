//! Builds the help pages of `twinadm`, which list the subcommands (*verbs*) in groups, and parses a command line with
//! those pages installed. Does no I/O.
//!
//! The texts are the doc comments of the clap types, which the man pages and the completions use, too.

use std::ffi::OsString;
use std::fmt::Write as _;

use clap::{Command, CommandFactory, Parser};

use super::command::{GROUPS, TASKS};
use super::{CommandLine, EXIT_CODES, backup, from_drbd};

/// The verbs of daily use, with which the list of all verbs begins.
const DAILY: &[&str] = &[
    "status", "top", "why", "history", "tasks", "doctor", "guest", "start", "stop", "restart",
    "move", "node", "set", "apply", "create", "resize", "volume", "snapshot", "backup", "restore",
    "reexec",
];

/// Width of help pages in columns, as in `status`.
const WIDTH: usize = 96;
/// Column in which the description of a verb begins.
const INDENT: usize = 20;

/// Checks a command line without carrying it out.
///
/// # Errors
/// If it is not valid, or asks for help.
pub fn check(arguments: &[OsString]) -> Result<(), clap::Error> {
    parse_as::<super::CommandLine>(arguments).map(drop)
}

/// Reads a command line, in twinadm's order of words or in that of `drbdadm`.
pub(crate) fn parse_as<P: Parser>(arguments: &[OsString]) -> Result<P, clap::Error> {
    // The help pages take longer to make than most verbs take to run, and only a line that fails can need them.
    if let Ok(parsed) = P::try_parse_from(arguments) {
        return Ok(parsed);
    }
    in_either_order(arguments, |arguments| {
        let mut command = with_help_pages(P::command());
        let mut matches = command.try_get_matches_from_mut(arguments)?;
        P::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
    })
}

/// Calls `parse` with the line as it was typed, and after a usage error with its words rearranged.
pub(super) fn in_either_order<T>(
    arguments: &[OsString],
    parse: impl Fn(&[OsString]) -> Result<T, clap::Error>,
) -> Result<T, clap::Error> {
    let rearranged = || match arguments
        .windows(2)
        .position(|pair| pair == ["backup", "browse"])
    {
        // The order of `drbdadm` drops `--`, which `backup browse` needs.
        Some(verb) => backup::with_resource_last(arguments, verb + 1),
        None => from_drbd::rearranged(arguments),
    };
    parse(arguments).or_else(|error| match rearranged() {
        Some(arguments) if error.use_stderr() => parse(&arguments),
        _ => Err(error),
    })
}

/// The clap tree with the help pages for a terminal.
pub fn command() -> Command {
    with_help_pages(CommandLine::command())
}

fn with_help_pages(top: Command) -> Command {
    with_own_options(
        top,
        "Options of every verb, such as --node and -o json: twinadm help options",
    )
    .help_template("{before-help}")
    .before_help(overview())
    .before_long_help(all())
}

/// Hides the global options in the help of each verb, and ends that help with `footer`.
pub(crate) fn with_own_options(top: Command, footer: &str) -> Command {
    fn with_footer(verb: Command, footer: &str) -> Command {
        verb.after_help(footer.to_owned())
            .mut_subcommands(|verb| with_footer(verb, footer))
    }
    let hidden = |argument: clap::Arg| {
        let is_global = argument.is_global_set();
        argument.hide(is_global)
    };
    top.mut_args(hidden)
        .mut_subcommands(|verb| with_footer(verb, footer))
}

/// The first help page: what most people look for.
pub fn overview() -> String {
    let mut text =
        String::from("twinadm: manages volumes that are mirrored between two KVM hosts\n\n");
    for group in GROUPS {
        _ = writeln!(text, "  {:<12}{}", group.title, group.common.join("  "));
    }
    let count: usize = GROUPS.iter().map(|group| group.verbs.len()).sum();
    _ = write!(
        text,
        "\n  twinadm help VERB    twinadm help all ({count} verbs)    man twinadm\n"
    );
    text
}

/// The help page of the common tasks, and of all verbs, each with what it does.
pub fn all() -> String {
    let cli = CommandLine::command();
    let mut text = String::from("Usage: twinadm [OPTIONS] VERB ...\n\ncommon tasks\n");
    for (goal, command) in TASKS {
        _ = writeln!(text, "  to {goal:<38}{command}");
    }
    let others = GROUPS.iter().map(|group| {
        let verbs = group.verbs.iter().filter(|verb| !DAILY.contains(verb));
        (group.title, verbs.copied().collect())
    });
    for (title, verbs) in [("daily use", DAILY.to_vec())].into_iter().chain(others) {
        _ = writeln!(text, "\n{title}");
        for name in verbs {
            let verb = cli.find_subcommand(name);
            let about = verb.and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            _ = writeln!(text, "{}", wrapped(&format!("  {name}"), INDENT, &about));
        }
    }
    format!("{text}\n{}\n{}\n", options(), wrapped("", 0, EXIT_CODES))
}

/// The options that every verb has.
pub fn options() -> String {
    let cli = CommandLine::command();
    let globals = cli
        .get_arguments()
        .filter(|argument| argument.is_global_set());
    let mut only = Command::new("twinadm")
        .disable_help_flag(true)
        .args(globals.cloned())
        .help_template("{all-args}");
    only.render_help().to_string()
}

/// The help of a verb, which may have two words; `None` if there is no such verb.
pub(crate) fn of_verb(words: &[String]) -> Option<String> {
    let mut command = command();
    command.build();
    let mut verb = &mut command;
    for word in words {
        verb = verb.find_subcommand_mut(word)?;
    }
    Some(verb.render_long_help().to_string())
}

/// Puts `words` behind `head`, wrapped from the column `indent` on.
fn wrapped(head: &str, indent: usize, words: &str) -> String {
    let (first, further) = (format!("{head:<indent$}"), " ".repeat(indent));
    let options = textwrap::Options::new(WIDTH)
        .initial_indent(&first)
        .subsequent_indent(&further)
        .word_splitter(textwrap::WordSplitter::NoHyphenation)
        .break_words(false);
    textwrap::fill(words, options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tests::parse_words as parse;

    #[test]
    fn every_verb_is_in_exactly_one_group() {
        let cli = CommandLine::command();
        let verbs = cli.get_subcommands().filter(|verb| !verb.is_hide_set());
        let mut verbs: Vec<&str> = verbs.map(Command::get_name).collect();
        let grouped = GROUPS.iter().flat_map(|group| group.verbs);
        let mut grouped: Vec<&str> = grouped.copied().collect();
        verbs.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(verbs, grouped);
        assert!(DAILY.iter().all(|it| verbs.contains(it)));
        let page = all();
        assert!(page.find("\n  restore ") < page.find("\n  demo "), "{page}");
        for verb in verbs {
            assert_eq!(page.matches(&format!("\n  {verb} ")).count(), 1, "{verb}");
        }
    }

    /// A page that names what cannot be typed is worse than none.
    #[test]
    fn the_first_page_is_short_and_names_only_what_there_is() {
        let page = overview();
        assert!(page.lines().count() <= 14, "{page}");
        assert!(
            page.lines().all(|line| line.chars().count() <= 80),
            "{page}"
        );
        for typed in GROUPS.iter().flat_map(|group| group.common) {
            let mut words = typed.split([' ', '|']);
            let cli = CommandLine::command();
            let verb = cli.find_subcommand(words.next().unwrap()).expect(typed);
            for word in words {
                let option = word
                    .strip_prefix("--")
                    .map(|option| verb.get_arguments().any(|it| it.get_long() == Some(option)));
                assert!(
                    option.unwrap_or_else(|| verb.find_subcommand(word).is_some()),
                    "{typed}"
                );
            }
        }
    }

    #[test]
    fn a_verb_shows_its_own_options_and_where_the_others_are() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let primary = of_verb(&words("primary")).unwrap();
        assert!(
            primary.contains("--yes-lose") && !primary.contains("--run-dir"),
            "{primary}"
        );
        assert!(primary.contains("twinadm help options"), "{primary}");
        let kill = of_verb(&words("what-if kill")).unwrap();
        assert!(
            kill.contains("twinadm what-if kill") && !kill.contains("--run-dir"),
            "{kill}"
        );
        assert!(options().contains("--run-dir") && all().contains("--run-dir"));
        assert_eq!(of_verb(&words("frobnicate")), None);
    }

    #[test]
    fn the_words_that_people_search_for_are_beside_their_commands() {
        let page = all();
        for (word, verb) in [
            ("reboot", "node drain"),
            ("reboot", "restart"),
            ("drain", "node drain"),
            ("migrate", "move"),
            ("schedule", "set"),
            ("space", "status"),
        ] {
            let is_found =
                |line: &str| line.contains(word) && line.contains(&format!("twinadm {verb}"));
            assert!(page.lines().any(is_found), "{word}: {page}");
        }
        assert!(
            page.find("\n  help ") < page.find("\nfor scripts\n"),
            "{page}"
        );
        assert!(
            page.find("\nfor scripts\n") < page.find("\n  cstate "),
            "{page}"
        );
    }

    #[test]
    fn hidden_options_are_read_all_the_same() {
        let line = [
            "twinadm", "what-if", "kill", "a", "--node", "b", "-o", "json",
        ]
        .map(OsString::from);
        assert_eq!(parse(&line).unwrap().globals.node.as_deref(), Some("b"));
        let short = parse(&["twinadm".into(), "-h".into()])
            .unwrap_err()
            .to_string();
        let long = parse(&["twinadm".into(), "--help".into()])
            .unwrap_err()
            .to_string();
        assert_eq!(short.trim(), overview().trim());
        assert!(
            long.contains("wipe-md") && long.contains("Exit codes"),
            "{long}"
        );
    }
}
