//! Decides which twinadm command lines a daemon may run on behalf of a client, as a background task or as a query. No
//! I/O.
//!
//! The request may come from another node, so only the listed commands are allowed, and fewer for the arbitrator, which
//! is trusted less than a host. The client checks a line to give an early error, and the daemon's worker checks it
//! again.

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory};
use twinblk_api::{Code, ErrorReport, TaskKind, TaskRecord};

use crate::cli::CommandLine;

/// The verbs that only read.
const QUERIES: &[&str] = &[
    "guest list",
    "snapshot list",
    "backup list",
    "qualify --last",
];

/// The verbs that may take long. All others end at once, need a terminal, or are too powerful for another node.
const TASKS: &[&str] = &[
    "start",
    "stop",
    "restart",
    "move",
    "node drain",
    "cluster start",
    "guest protect",
    "guest release",
    "set",
    "create",
    "resize",
    "volume add",
    "snapshot create",
    "snapshot remove",
    "snapshot rollback",
    "snapshot clone",
    "backup",
    "backup verify",
    "backup prune",
    "restore",
    "qualify",
    "tasks --resume",
    "tasks --abandon",
];

/// The verbs that the arbitrator may request. None of them names a file of a host, or edits its configuration.
const FOR_ARBITRATOR: &[&str] = &[
    "start",
    "stop",
    "restart",
    "move",
    "node drain",
    "cluster start",
    "guest list",
    "snapshot list",
];

/// The options that the daemon sets.
const RESERVED: [&str; 3] = ["config", "run_dir", "node"];

/// The ids of the arguments that may name a command's resource, in order of preference.
const SUBJECTS: [&str; 5] = ["into", "resource", "volume", "names", "domain"];

/// A command line that a daemon may run.
#[derive(Debug)]
pub(super) struct Delegation {
    verb: String,
    /// The record under which the command is listed, unless it begins a task of its own.
    pub(super) record: TaskRecord,
    pub(super) only_reads: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DelegationRefusal {
    #[error("{0}")]
    Usage(String),
    #[error("`{0}` is none of: {verbs}", verbs = TASKS.join(", "))]
    Verb(String),
    #[error("--config, --run-dir and --node belong before the `--`")]
    Reserved,
    #[error("the path {} is not absolute", .0.display())]
    Relative(PathBuf),
    #[error("it is no query")]
    Changes,
    #[error("a host does not run `{0}` for the arbitrator")]
    Arbitrator(String),
}

impl Delegation {
    /// Parses a command line. Refuses an unlisted verb, a reserved option, and a relative path, since the daemon has
    /// another working directory.
    pub(super) fn parse(words: &[String]) -> Result<Self, DelegationRefusal> {
        let line = std::iter::once("twinadm").chain(words.iter().map(String::as_str));
        let matches = CommandLine::command().try_get_matches_from(line);
        let matches = matches.map_err(|error| usage(&error.to_string()))?;
        let (mut path, mut own) = (Vec::new(), &matches);
        while let Some((word, inner)) = own.subcommand() {
            path.push(word);
            own = inner;
        }
        let kind = TaskKind::Other(path.join("-"));
        path.extend(text_of(own, "resume").map(|_| "--resume"));
        path.extend(text_of(own, "abandon").map(|_| "--abandon"));
        path.extend(matches!(own.try_get_one::<bool>("last"), Ok(Some(true))).then_some("--last"));
        let verb = path.join(" ");
        let is_query = QUERIES.contains(&verb.as_str());
        if !is_query && !TASKS.contains(&verb.as_str()) {
            return Err(DelegationRefusal::Verb(verb));
        }
        if (RESERVED.iter()).any(|id| matches.value_source(id) == Some(ValueSource::CommandLine)) {
            return Err(DelegationRefusal::Reserved);
        }
        let paths = (own.ids()).filter_map(|id| own.try_get_many::<PathBuf>(id.as_str()).ok()?);
        if let Some(relative) = paths.flatten().find(|path| path.is_relative()) {
            return Err(DelegationRefusal::Relative(relative.clone()));
        }
        let subject = SUBJECTS.iter().find_map(|id| text_of(own, id));
        let resource = subject.and_then(|name| name.split('/').next());
        let mut record = TaskRecord::new(kind, resource.unwrap_or_default());
        record.command = words.to_vec();
        Ok(Self {
            verb,
            record,
            only_reads: is_query || matches.get_flag("dry_run"),
        })
    }

    /// Checks the line against the kind of request (`is_query`) and against its sender.
    pub(super) fn permit(
        self,
        is_query: bool,
        is_from_arbitrator: bool,
    ) -> Result<(), DelegationRefusal> {
        if is_from_arbitrator && !FOR_ARBITRATOR.contains(&self.verb.as_str()) {
            Err(DelegationRefusal::Arbitrator(self.verb))
        } else if is_query && !self.only_reads {
            // A query is killed at its timeout, which must not happen to a command that changes something.
            Err(DelegationRefusal::Changes)
        } else {
            Ok(())
        }
    }
}

fn text_of<'a>(matches: &'a ArgMatches, id: &str) -> Option<&'a str> {
    matches.try_get_raw(id).ok()??.next()?.to_str()
}

/// The first paragraph of clap's message.
fn usage(text: &str) -> DelegationRefusal {
    let lines = text.trim_start_matches("error: ").lines();
    let first = lines.take_while(|line| !line.is_empty()).map(str::trim);
    DelegationRefusal::Usage(Vec::from_iter(first).join(" "))
}

impl From<DelegationRefusal> for ErrorReport {
    fn from(refusal: DelegationRefusal) -> Self {
        let (id, next) = match refusal {
            DelegationRefusal::Verb(_)
            | DelegationRefusal::Changes
            | DelegationRefusal::Arbitrator(_) => {
                (Code::NotFromElsewhere, "run it directly, on its host")
            }
            _ => (Code::BadCommandLine, "correct it, and start it again"),
        };
        id.error("the command is not started", refusal.to_string())
            .next(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Delegation, DelegationRefusal> {
        Delegation::parse(&Vec::from_iter(line.split(' ').map(str::to_owned)))
    }

    #[test]
    fn a_query_changes_nothing() {
        let query = |line| parse(line).unwrap().permit(true, false);
        assert_eq!(query("backup list /d"), Ok(()));
        assert_eq!(query("qualify --last"), Ok(()));
        assert_eq!(query("qualify --yes"), Err(DelegationRefusal::Changes));
        assert_eq!(query("--dry-run restore /d --into r"), Ok(()));
        assert_eq!(
            query("restore /d --into r"),
            Err(DelegationRefusal::Changes)
        );
        assert_eq!(
            query("guest protect -- -n"),
            Err(DelegationRefusal::Changes)
        );
    }
}
