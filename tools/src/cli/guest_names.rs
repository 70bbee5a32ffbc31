//! Lets a guest's name stand for its resource in every verb: `resize web/1` becomes `resize vm-web/1`.
//!
//! The command line is rewritten before it is parsed, so no subcommand (*verb*) knows of this. An argument is rewritten
//! if its placeholder in the help begins with `RES`, and so are the keys of `twinadm set`. Such a value is a *mention*.

use std::convert::Infallible;
use std::ffi::OsString;
use std::sync::OnceLock;

use clap::{Arg, ArgMatches, Command, CommandFactory, FromArgMatches};
use twinblk_host::config::keys;

use super::help::in_either_order;
use super::{CommandLine, Globals};

/// The rewritten command line of this process. The record of a long command (a *task*) stores this line, since the
/// guest may be renamed before the command is resumed.
pub(crate) static RESOLVED_LINE: OnceLock<Vec<OsString>> = OnceLock::new();

/// The verbs whose `RES` is the name of a new resource, and so is never rewritten. Each word follows a space, as in the
/// `path` of [`with_raw_values`].
const CREATING: [&str; 3] = [" create", " adopt", " guest protect"];

/// Marks a word while the line is parsed again. No real argument contains it.
const MARKER: &str = "\0";

/// A resource's name, and that of its guest.
pub(crate) type Named = (String, Option<String>);

/// Returns `line` with each guest's name replaced by the name of its resource. A line that does not parse is returned
/// unchanged.
///
/// `known` lists the resources, and is called only if the line has a mention. It is passed a function that tells
/// whether a given list would change the line, so that it need not ask the daemon otherwise.
pub(crate) fn resolved(
    mut line: Vec<OsString>,
    known: impl FnOnce(&Globals, &dyn Fn(&[Named]) -> bool) -> Vec<Named>,
) -> Vec<OsString> {
    let Some(matches) = parse_raw(&line) else {
        return line;
    };
    let values = mentions(&matches);
    let Some(Ok(globals)) = values.first().map(|_| Globals::from_arg_matches(&matches)) else {
        return line;
    };
    let known = known(&globals, &|known| {
        values
            .iter()
            .any(|(value, separators)| with_resource(value, separators, known).is_some())
    });
    for (value, separators) in values {
        let Some(new) = with_resource(&value, separators, &known) else {
            continue;
        };
        // A verb, a node or a snapshot may have the same name as the guest. To find the word that is the mention, each
        // candidate is prefixed with `MARKER` in turn, and the line is parsed again: the right word comes back as a
        // marked mention.
        let replaced = |index: usize, text: &str| {
            let option = line[index].to_str()?.strip_suffix(&value)?;
            let mut line = line.clone();
            line[index] = format!("{option}{text}").into();
            Some(line)
        };
        let marked = format!("{MARKER}{value}");
        let is_meant = |index: &usize| {
            let matches = replaced(*index, &marked).and_then(|line| parse_raw(&line));
            matches
                .is_some_and(|matches| mentions(&matches).iter().any(|(value, _)| *value == marked))
        };
        if let Some(next) = (1..line.len())
            .find(is_meant)
            .and_then(|index| replaced(index, &new))
        {
            line = next;
        }
    }
    line
}

/// `value` with the resource in place of the guest's name at its beginning. `None` if it begins with no guest's name,
/// or if that name also means `all`, a resource or a table of the configuration.
fn with_resource(value: &str, separators: &str, known: &[Named]) -> Option<String> {
    let after = |name: &str| {
        value.strip_prefix(name).filter(|rest| {
            rest.chars()
                .next()
                .is_none_or(|next| separators.contains(next))
        })
    };
    let guests = known
        .iter()
        .filter_map(|(resource, guest)| Some((resource, after(guest.as_ref()?)?)));
    // If several guests' names match, the longest wins.
    let (resource, rest) = guests.min_by_key(|(_, rest)| rest.len())?;
    let is_table = |name: &str| keys::schema()["properties"].get(name).is_some();
    let is_taken = after("all").is_some()
        || known.iter().any(|(resource, _)| after(resource).is_some())
        || separators == IN_KEY && value.split('.').next().is_some_and(is_table);
    (!is_taken).then(|| format!("{resource}{rest}"))
}

/// The characters that may follow a resource's name in a selector, and in a key of `set`.
const IN_SELECTOR: &str = "/:";
const IN_KEY: &str = ".";

/// A mention as it was typed, without validation: a guest's name need not be a valid name for a resource.
#[derive(Clone)]
struct RawValue(String);

/// Whether the value of `argument` begins with a resource's name, as its placeholder shows.
pub(crate) fn takes_resource(argument: &Arg) -> bool {
    let placeholder = argument.get_value_names().and_then(<[_]>::first);
    placeholder.is_some_and(|name| name.starts_with("RES") && !name.contains(['@', '=']))
}

/// Parses `line`, with a [`RawValue`] for each argument that names an existing resource.
fn parse_raw(line: &[OsString]) -> Option<ArgMatches> {
    let command = || with_raw_values(CommandLine::command(), "");
    in_either_order(line, |line| command().try_get_matches_from(line)).ok()
}

/// Makes each argument of `verb` and its subcommands that names an existing resource parse as a [`RawValue`]. `path`
/// has the words that lead to `verb`, each after a space.
fn with_raw_values(verb: Command, path: &str) -> Command {
    let accept = |argument: Arg| {
        // A confirmation is typed as it was printed, so it is not rewritten.
        if CREATING.contains(&path) || !takes_resource(&argument) || argument.get_id() == "yes_lose"
        {
            return argument;
        }
        argument.value_parser(|text: &str| Ok::<_, Infallible>(RawValue(text.to_owned())))
    };
    verb.mut_args(accept).mut_subcommands(|inner| {
        let path = format!("{path} {}", inner.get_name());
        with_raw_values(inner, &path)
    })
}

/// The mentions in a line from [`parse_raw`], each with the characters that may follow the name.
fn mentions(top: &ArgMatches) -> Vec<(String, &'static str)> {
    let mut own = top;
    while let Some((_, inner)) = own.subcommand() {
        own = inner;
    }
    let raw = own
        .ids()
        .filter_map(|id| own.try_get_many::<RawValue>(id.as_str()).ok()?);
    let mut values = Vec::from_iter(raw.flatten().map(|raw| (raw.0.clone(), IN_SELECTOR)));
    if top.subcommand_name() == Some("set") {
        let [mut pairs, unset] =
            ["pairs", "unset"].map(|id| own.get_many::<String>(id).unwrap_or_default());
        values.extend(unset.map(|key| (key.clone(), IN_KEY)));
        while let Some(key) = pairs.next() {
            values.push((key.clone(), IN_KEY));
            if !key.contains('=') {
                pairs.next();
            }
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(line: &str) -> String {
        let known = [
            ("vm-web", "web"),
            ("vm-1", "web.example"),
            ("vm-2", "backup"),
            ("vm-3", "vm-web"),
            ("vm-4", "Jo's:1"),
            ("vm-5", "all"),
        ];
        let known = known.map(|(resource, guest)| (resource.to_owned(), Some(guest.to_owned())));
        let words = ["twinadm"]
            .into_iter()
            .chain(line.split(' '))
            .map(OsString::from);
        let words = resolved(words.collect(), |_, _| known.to_vec());
        Vec::from_iter(words[1..].iter().map(|word| word.to_string_lossy())).join(" ")
    }

    #[test]
    fn only_the_word_in_the_place_of_a_resource_is_replaced() {
        for (typed, meant) in [
            (
                "--node web status web:web/1",
                "--node web status vm-web:web/1",
            ),
            (
                "up web vm-web backup web all",
                "up vm-web vm-web vm-2 vm-web all",
            ),
            ("backup backup --to backup", "backup vm-2 --to backup"),
            (
                "snapshot clone web web web",
                "snapshot clone vm-web web web",
            ),
            ("snapshot list Jo's:1", "snapshot list vm-4"),
            (
                "restore web --yes-lose=web --into=web",
                "restore web --yes-lose=web --into=vm-web",
            ),
            ("-- --force primary web", "-- --force primary vm-web"),
            (
                "set web.a web.a web.example.b=1 backup.keep 1 --unset web.c",
                "set vm-web.a web.a vm-1.b=1 backup.keep 1 --unset vm-web.c",
            ),
            ("status webs", "status webs"),
        ] {
            assert_eq!(resolve(typed), meant);
        }
    }

    /// Finds the arguments by their fields, so that one with another placeholder fails.
    fn walk(verb: &Command, path: &str, count: &mut usize) {
        for inner in verb.get_subcommands().filter(|inner| !inner.is_hide_set()) {
            walk(inner, &format!("{path}{} ", inner.get_name()), count);
        }
        let is_resource = |argument: &Arg| match argument.get_id().as_str() {
            "resource" | "resources" | "selector" | "into" => true,
            "volume" | "volumes" | "peers" | "names" => argument.is_positional(),
            _ => false,
        };
        if !verb.get_arguments().any(is_resource) {
            return;
        }
        let line = |name: &str| {
            let needed = verb
                .get_arguments()
                .filter(|argument| argument.is_required_set() || is_resource(argument));
            let words = needed.map(|argument| {
                let value = match argument.get_id().as_str() {
                    _ if is_resource(argument) => name,
                    "size" => "1GiB",
                    "source" => "/dev/x",
                    _ => "x",
                };
                argument
                    .get_long()
                    .map_or(value.to_owned(), |long| format!("--{long}={value}"))
            });
            let one_of = match verb.get_name() {
                "replace-disk" => " --pool=x",
                _ => "",
            };
            format!("{path}{}{one_of}", Vec::from_iter(words).join(" "))
        };
        let creates = ["create ", "adopt ", "guest protect "].contains(&path);
        assert_eq!(
            resolve(&line("web")),
            line(if creates { "web" } else { "vm-web" })
        );
        *count += 1;
    }

    #[test]
    fn every_verb_that_takes_a_resource_takes_its_guest() {
        let mut count = 0;
        walk(&CommandLine::command(), "", &mut count);
        assert!(count > 50, "{count}");
    }
}
