//! `twinadm backup list [RES]`: what both hosts have in the configured backup directories.
//!
//! The hosts may share one mount, or each may have its own disk there, and either may have made a backup. So each is
//! asked for its [`Holding`]. One that cannot read its directory, or does not answer, never counts as having none.
//!
//! The file has both sides of that query: [`list`] asks, and [`answer`] runs on each host as a worker of its daemon.
//! `restore` uses the same query in [`check_not_elsewhere`], so that it does not take an older local backup when the
//! other host has the one that is meant.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;
use twinblk_api::text::{duration, quoted};
use twinblk_api::{
    BackupPlan, BackupQuery, Code, ErrorReport, Problem, ResourceStatus, exit, rfc3339_seconds,
};
use twinblk_host::config::schedule_text;

use super::directory::{Directory, Manifest, Part};
use super::error::Result;
use super::inspect::{self, Listing, unreadable};
use super::point::is_by;
use super::schedule::hold_mount;
use crate::cli::RestoreArgs;
use crate::client::orders;
use crate::client::unknown_resource::resources_with_guests;
use crate::context::clock::unix_millis;
use crate::context::{Context, Failure, Output};
use crate::render::tasks::table;
use crate::tasks::snapshot::Coverage;
use crate::tasks::task::background;

/// What one host has of the backups of one resource.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Holding {
    node: String,
    #[serde(flatten)]
    state: State,
    directory: Option<PathBuf>,
    schedule: Option<String>,
    error: Option<ErrorReport>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
enum State {
    /// The host has read its directory, which may have no backups.
    Read(Listing),
    Unconfigured,
    Unreadable,
    /// The host has not answered.
    #[default]
    Unknown,
}

impl Holding {
    fn listing(&self) -> Option<&Listing> {
        match &self.state {
            State::Read(listing) => Some(listing),
            _ => None,
        }
    }

    fn summary(&self) -> String {
        let has = match &self.state {
            State::Read(Listing { count: 0, .. }) => "none".to_owned(),
            State::Read(Listing { count, damaged, .. }) if damaged.is_empty() => count.to_string(),
            State::Read(Listing { count, damaged, .. }) => {
                format!("{count} ({} damaged)", damaged.len())
            }
            State::Unconfigured => "no directory".to_owned(),
            State::Unreadable => "cannot read".to_owned(),
            State::Unknown => "unknown".to_owned(),
        };
        format!("{}: {has}", self.node)
    }
}

#[derive(Serialize)]
struct Row<'a> {
    resource: &'a str,
    /// As the daemons have recorded it. That backup may be in any directory.
    last_backup_unix_seconds: Option<u64>,
    /// The time of the newest backup that is off site, or 0; `None` if no such copy is configured.
    offsite_backup_unix_seconds: Option<u64>,
    offsite_problem: Option<&'a Problem>,
    hosts: Vec<Holding>,
}

impl Row<'_> {
    /// The cells of the table row: resource, last backup, its age, schedule, off-site copy, and the count on each host.
    fn cells(&self, now: u64) -> [String; 6] {
        let found = self
            .hosts
            .iter()
            .filter_map(|host| host.listing()?.good().next_back());
        let newest = found.max_by_key(|manifest| manifest.unix_seconds());
        let is_all_read = self.hosts.iter().all(|host| host.listing().is_some());
        // The time that the daemons have recorded counts only if a directory could not be read. 0 means no backup.
        let recorded = self
            .last_backup_unix_seconds
            .filter(|time| *time > 0 && !is_all_read);
        let time = newest.map(Manifest::unix_seconds).max(recorded);
        let is_known = self
            .hosts
            .iter()
            .all(|host| matches!(host.state, State::Read(_) | State::Unconfigured));
        let mut last = match time {
            Some(time) => rfc3339_seconds(time.saturating_mul(1000)),
            None => if is_known { "none" } else { "unknown" }.to_owned(),
        };
        if newest.is_some_and(|manifest| manifest.coverage() != Coverage::Complete) {
            last += " (partial)";
        }
        let schedule = self.hosts.iter().find_map(|host| host.schedule.clone());
        [
            self.resource.to_owned(),
            last,
            time.map_or("-".to_owned(), |time| duration(now.saturating_sub(time))),
            schedule.unwrap_or("-".to_owned()),
            match self.offsite_backup_unix_seconds {
                None => "-".to_owned(),
                Some(0) => "none".to_owned(),
                Some(time) => format!("{} old", duration(now.saturating_sub(time))),
            },
            Vec::from_iter(self.hosts.iter().map(Holding::summary)).join(", "),
        ]
    }
}

/// `backup list`. A single word means a resource or its guest, unless a directory of that name has backups.
pub(crate) fn list(context: &Context, subject: Option<&Path>) -> Result<u8, Failure> {
    let Some(path) = subject.filter(|path| *path != Path::new("all") || path.exists()) else {
        return list_resources(context, None);
    };
    let word = path.to_string_lossy();
    if !word.contains('/')
        && Directory::open(path)
            .and_then(|dir| inspect::numbers(&dir))
            .is_err()
    {
        let known = resources_with_guests(context, &|_| true);
        let named = known.iter().find(|(name, _)| *name == word);
        let named = named.or_else(|| {
            known
                .iter()
                .find(|(_, guest)| guest.as_deref() == Some(&*word))
        });
        if named.is_some() || !path.exists() {
            return list_resources(
                context,
                Some(named.map_or(&*word, |(name, _)| name.as_str())),
            );
        }
    }
    match background::names_other_node(context) {
        true => background::start(context, &["backup", "list", "--", &word].map(str::to_owned)),
        false => inspect::list(context, path),
    }
}

fn list_resources(context: &Context, resource: Option<&str>) -> Result<u8, Failure> {
    let mut status = orders::snapshot(context, resource)?;
    if status.cluster.is_arbitrator(&status.node) {
        // The arbitrator knows no resources.
        let of_host = |host| orders::snapshot(&context.at(host), resource).ok();
        let of_host = status.hosts().into_iter().find_map(of_host);
        status = of_host.ok_or_else(|| {
            Code::BackupsUnknown.error("no backups are listed", "neither host answers")
        })?;
    }
    let answers = status
        .hosts()
        .into_iter()
        .map(|node| holdings(context, node, resource));
    let answers = Vec::from_iter(answers);
    let of_copies = status
        .cluster
        .self_check
        .iter()
        .filter(|problem| problem.is(Code::OffsiteCopyStale));
    let of_copies =
        BTreeMap::from_iter(of_copies.map(|problem| (problem.resource.as_deref(), problem)));
    let rows = Vec::from_iter(status.resources.iter().map(|shown: &ResourceStatus| {
        Row {
            resource: &shown.name,
            last_backup_unix_seconds: shown.last_backup_unix_seconds,
            offsite_backup_unix_seconds: shown.offsite_backup_unix_seconds,
            offsite_problem: of_copies.get(&Some(shown.name.as_str())).copied(),
            hosts: answers
                .iter()
                .map(|holding_of| holding_of(&shown.name))
                .collect(),
        }
    }));
    let cells = rows.iter().map(|row| {
        let problem = row
            .offsite_problem
            .map(|problem| format!("{} ({})", problem.what, problem.id.code()));
        (row.cells(unix_millis() / 1000), Vec::from_iter(problem))
    });
    let text = table(
        [
            "RESOURCE",
            "LAST BACKUP",
            "AGE",
            "SCHEDULE",
            "OFF SITE",
            "KEPT",
        ],
        cells,
    );
    context.put_as(&json!({ "resources": rows }), &text)?;
    let (mut errors, mut shown) = (Vec::new(), None);
    for host in rows.iter().flat_map(|row| &row.hosts) {
        errors.extend(host.error.as_ref().filter(|error| !errors.contains(error)));
        if let (Some(listing), Some(directory)) = (host.listing(), &host.directory)
            && resource.is_some()
            && context.output == Output::Plain
            && listing.count > 0
        {
            // Hosts that share one mount have the same listing, which is printed only once.
            let is_same = shown.replace(json!(listing)) == Some(json!(listing));
            let same = if is_same { " the same" } else { "" };
            context.put(&format!(
                "\n{} on {}:{same}\n",
                directory.display(),
                host.node
            ))?;
            if !is_same {
                listing.put(context)?;
            }
        }
    }
    errors.iter().for_each(|error| context.tell_error(error));
    Ok(errors.first().map_or(exit::OK, |error| error.exit))
}

/// Asks `node`, and returns its holding of each resource.
fn holdings(
    context: &Context,
    node: &str,
    resource: Option<&str>,
) -> impl Fn(&str) -> Holding + use<> {
    let query = BackupQuery::List {
        resource: resource.map(str::to_owned),
    };
    let (answer, node) = (
        background::ask_backup_storage::<BTreeMap<String, Holding>>(context, node, query),
        node.to_owned(),
    );
    move |name| {
        let cause = match answer.as_ref().map(|all| all.get(name)) {
            Ok(Some(holding)) => return holding.clone(),
            Ok(None) => orders::missing(&format!("the file of {name}")),
            Err(cause) => cause.clone(),
        };
        let what = format!("it is not known which backups {node} has");
        let error = match cause.id {
            Code::Permission => cause,
            _ => Code::BackupsUnknown
                .error(what, cause.summary())
                .next(format!(
                    "run the command again once {node} and its backup storage answer"
                ))
                .next(format!(
                    "if {node} runs version 0.5: twinadm backup list DIR --node {node}"
                )),
        };
        Holding {
            node: node.clone(),
            error: Some(error),
            ..Holding::default()
        }
    }
}

/// Answers [`BackupQuery::List`].
pub(super) fn answer(context: &Context, resource: Option<&str>) -> Result<u8, Failure> {
    let (config, node) = (context.load_config()?.config, context.local_node());
    let names = config.resources.iter().map(|configured| &configured.name);
    let holdings = names
        .filter(|name| resource.is_none_or(|wanted| wanted == *name))
        .map(|name| {
            let table = config.backup_of(name);
            let plan = table.plan_at_any_time(name);
            let (state, error) = match plan.as_ref().map(read) {
                None => (State::Unconfigured, None),
                Some(Err(cause)) => (State::Unreadable, Some(unreadable(&node, &cause))),
                Some(Ok((mut listing, errors))) => {
                    // The table of all resources needs only the newest good backup of each.
                    if resource.is_none() {
                        let newest = listing.good().next_back().cloned();
                        listing.backups = Vec::from_iter(newest);
                    }
                    (State::Read(listing), errors.into_iter().next())
                }
            };
            let schedule = table
                .schedule
                .flatten()
                .map(|schedule| schedule_text(Some(schedule)));
            let directory = plan.map(|plan| plan.to);
            (
                name,
                Holding {
                    node: node.clone(),
                    state,
                    directory,
                    schedule,
                    error,
                },
            )
        });
    context.put_json(&BTreeMap::from_iter(holdings), true)?;
    Ok(exit::OK)
}

/// Lists the configured directory of one resource. A missing directory means "no backups" only if the storage is
/// mounted and its parent directory can be read.
fn read(plan: &BackupPlan) -> Result<(Listing, Vec<ErrorReport>)> {
    let _mounted = hold_mount(&plan.mount_point)?;
    Directory::open(plan.to.parent().unwrap_or(&plan.to))?;
    match Directory::open(&plan.to) {
        Err(absent) if absent.id == Code::NoSuchBackup => Ok((Listing::default(), Vec::new())),
        dir => dir.and_then(|dir| Ok(Listing::read(&dir, &dir.numbers(Part::Manifest)?))),
    }
}

/// Refuses a restore from a configured directory if the other host has the backup that is meant. `chosen` is the best
/// that this host has.
pub(super) fn check_not_elsewhere(
    context: &Context,
    arguments: &RestoreArgs,
    chosen: Option<&Manifest>,
) -> Result<()> {
    let (at, into) = (arguments.at.as_deref(), &arguments.into);
    let number = at.and_then(|at| at.parse::<u32>().ok());
    let configured = || {
        let path = std::path::absolute(&arguments.dir).ok()?;
        let name = path.file_name()?.to_str()?;
        let plan = context
            .usable_config()?
            .backup_of(name)
            .plan_at_any_time(name)?;
        (plan.to == path).then(|| Some((orders::snapshot(context, Some(name)).ok()?, plan)))?
    };
    // Nothing is checked for a directory that is not the configured one, or if `--at` names a backup number that this
    // host has.
    let Some((status, plan)) = configured().filter(|_| chosen.and(number).is_none()) else {
        return Ok(());
    };
    let own_time = chosen.map_or(0, Manifest::unix_seconds);
    for node in status
        .hosts()
        .into_iter()
        .filter(|node| *node != status.node)
    {
        let holding = holdings(context, node, Some(&plan.resource))(&plan.resource);
        // The other host's list is missing or incomplete. Warn only if the daemons know of a newer backup than the
        // chosen one.
        if let Some(error) = &holding.error
            && status.resources[0].last_backup_unix_seconds > Some(own_time)
        {
            context.tell_warning(error);
        }
        let mut theirs = holding.listing().into_iter().flat_map(Listing::good);
        let meant = theirs.rfind(|other| match number {
            Some(number) => other.number == number,
            None => at.is_none_or(|at| is_by(&other.time, at)),
        });
        if let Some(meant) = meant.filter(|meant| meant.unix_seconds() > own_time) {
            let path = plan.to.to_string_lossy();
            let why = format!(
                "the backup from {} is in {path} on {node}, and not on this host",
                meant.time
            );
            return Err(Code::BackupOnOtherHost
                .error(format!("{into} is not restored"), why)
                .next(format!(
                    "make that host the Primary: twinadm move {into} {node}"
                ))
                .next(format!(
                    "then on {node}: twinadm restore {} --into {into} --at {}",
                    quoted(&path),
                    meant.number
                ))
                .steps(chosen.map(|own| {
                    format!(
                        "or restore this host's backup from {}, with --at {}",
                        own.time, own.number
                    )
                })));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_cannot_tell_never_counts_as_having_none() {
        let empty = || State::Read(Listing::default());
        for (other, recorded, expected) in [
            (empty(), 0, "none|-|-|-|a: none, b: none"),
            (empty(), 60, "none|-|-|-|a: none, b: none"),
            (
                State::Unreadable,
                0,
                "unknown|-|-|-|a: none, b: cannot read",
            ),
            (State::Unknown, 0, "unknown|-|-|-|a: none, b: unknown"),
            (
                State::Unknown,
                60,
                &format!(
                    "1970-01-01T00:01:00Z|{}|-|-|a: none, b: unknown",
                    duration(40)
                ),
            ),
        ] {
            let holding = |(node, state): (&str, _)| Holding {
                node: node.to_owned(),
                state,
                ..Holding::default()
            };
            let row = Row {
                resource: "web",
                last_backup_unix_seconds: Some(recorded),
                offsite_backup_unix_seconds: None,
                offsite_problem: None,
                hosts: [("a", empty()), ("b", other)].map(holding).into(),
            };
            assert_eq!(row.cells(100)[1..].join("|"), expected);
            let other = json!(row.hosts[1]);
            assert_eq!(
                other["count"].is_null(),
                other["state"] != "read",
                "{other}"
            );
        }
    }
}
