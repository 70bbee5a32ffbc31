//! Tracks each resource's backups, so that `status` can warn of failed or overdue ones.
//!
//! `twinadm backup` makes the backups, started by a systemd timer or by the schedule of a `[backup]` table, and reports
//! each result as an event. Either host may make the next one, so the daemons send each other their events. They keep
//! them in `backups/` of the state directory:
//!
//! | file | content |
//! |---|---|
//! | `RES.events` | a [`BackupLog`] |
//! | `RES.time` | the time of the last good backup; version 0.2.0 has only this file |

mod log;
pub(crate) mod offsite;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use replicator::io::clock;
use twinblk_api::{BackupEvent, ErrorReport, Problem, Verb};

pub(crate) use self::log::Pending;
use self::log::{BackupLog, Entry};
use super::checks::find_resource;
use super::{Outcome, done, would};
use crate::peer::relay::PeerClient;
use crate::report::state_files::unreadable;
use crate::state::daemon::Daemon;
use twinblk_host::config::Schedule;
use twinblk_host::files::entries;
use twinblk_host::rpc::{self, RpcError};
use twinblk_host::system_error;
use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull, StateFile};

const ENABLED_TIMERS: &str = "/etc/systemd/system/timers.target.wants";

fn dir(daemon: &Daemon) -> PathBuf {
    daemon.state_dir().join("backups")
}

fn events_file(daemon: &Daemon, resource: &str) -> StateFile<BackupLog> {
    Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Fail)
        .at(daemon.state_dir(), &format!("backups/{resource}.events"))
}

fn time_file(daemon: &Daemon, resource: &str) -> StateFile<u64> {
    let format = Format::new(|time| format!("{time}\n"), |text| text.trim().parse().ok());
    Kind::new(format, OnDamage::Replace, OnFull::Fail)
        .at(daemon.state_dir(), &format!("backups/{resource}.time"))
}

/// Carries out [`Verb::BackupEvent`]. An event from the peer comes with its `stamp`, and is merged in that order. An
/// event without one is new, and gets the present time.
pub(crate) fn record_event(
    daemon: &Daemon,
    resource: &str,
    event: BackupEvent,
    stamp: Option<u64>,
    is_dry_run: bool,
) -> Outcome {
    let name = &find_resource(daemon, resource)?.name;
    // A repeated `unschedule` changes nothing here, but is recorded, to supersede the events of a peer that is away.
    let is_empty = |log: BackupLog| log.entries().iter().all(|entry| entry.event == event);
    let is_news = event != BackupEvent::Unscheduled || !read(daemon, name).is_ok_and(is_empty);
    if is_dry_run {
        return would(is_news.then(|| format!("{name}: update which backups are expected")));
    }
    let changed = update(daemon, name, |log| match stamp {
        Some(stamp) => log.merge(Entry { stamp, event }),
        None => log.record(event, clock::unix_millis()),
    })?;
    done(
        changed && is_news,
        format!("the backup event of {name} is recorded"),
    )
}

/// Keeps a later resource of this name from inheriting the backups, also from a peer that is away now.
pub(crate) fn forget(daemon: &Daemon, resource: &str) {
    let forgotten = update(daemon, resource, |log| {
        if !log.entries().is_empty() {
            log.record(BackupEvent::Unscheduled, clock::unix_millis());
        }
    });
    if let Err(ErrorReport { what, why, .. }) = forgotten {
        tracing::warn!(resource, "its backups are still recorded: {what}: {why}");
    }
}

/// The time of the last good backup, in seconds since 1970-01-01 UTC.
pub(crate) fn last_backup(daemon: &Daemon, resource: &str) -> Option<u64> {
    time_file(daemon, resource).read().ok()?
}

/// Like [`last_backup`], but 0 if there is none, and `None` only if that is not known.
pub(crate) fn last_backup_or_zero(daemon: &Daemon, resource: &str) -> Option<u64> {
    Some(time_file(daemon, resource).read().ok()?.unwrap_or(0))
}

/// The backup that `schedule` asks for now. Due times count from the first call for a resource.
pub(crate) fn pending(daemon: &Daemon, resource: &str, schedule: Schedule) -> Option<Pending> {
    let (log, now) = (read(daemon, resource).ok()?, clock::unix_millis());
    if log.fulfilled_until().is_none() {
        // The schedule has no starting point yet, so record one. A failure is ignored: the next call tries again, and
        // the peer sends its own event.
        update(daemon, resource, |log| {
            log.record(BackupEvent::Planned, now)
        })
        .ok();
    }
    log.pending(schedule, now / 1000)
}

/// Records an event on both hosts. A peer that is away gets it from [`BackupSender`].
pub(crate) fn announce(daemon: &Daemon, peers: &PeerClient, resource: &str, event: BackupEvent) {
    let command = Verb::BackupEvent {
        resource: resource.to_owned(),
        event: event.clone(),
        stamp: None,
    };
    if let Err(ErrorReport { what, why, .. }) = record_event(daemon, resource, event, None, false) {
        tracing::warn!(
            resource,
            "the result of its backup is not recorded: {what}: {why}"
        );
    }
    peers.ask(rpc::verb(command)).ok();
}

/// The scheduled backups that have failed, are overdue or are damaged.
pub(crate) fn problems(daemon: &Daemon) -> Vec<Problem> {
    let now = clock::unix_millis() / 1000;
    let problem = |name: &String| {
        let file = events_file(daemon, name);
        let log = match file.read() {
            Ok(log) => log.unwrap_or_else(|| log_from_time_file(daemon, name)),
            Err(error) => {
                return Some(unreadable(daemon.name(), &file.path(), &error).about(name));
            }
        };
        let plan = daemon.backup_of(name).plan(name);
        let is_scheduled = plan.is_some() || log.is_scheduled();
        // In order of precedence: the `[backup]` table's schedule, failed or overdue backups, and damaged ones.
        plan.and_then(|(schedule, plan)| log.table_problem(schedule, &plan, now))
            .or_else(|| log.problem(name, last_backup(daemon, name), now))
            .or_else(|| log.damage(name).filter(|_| is_scheduled))
    };
    let resources = resources_with_backup_files(daemon);
    let of_copies = resources
        .iter()
        .filter_map(|name| offsite::problem(daemon, name, now));
    resources
        .iter()
        .filter_map(problem)
        .chain(of_copies)
        .collect()
}

/// The resources that have a file.
fn resources_with_backup_files(daemon: &Daemon) -> BTreeSet<String> {
    let names = entries(&dir(daemon)).filter_map(|it| Some(it.file_stem()?.to_str()?.to_owned()));
    names
        .filter(|it| daemon.resources().named(it).is_some())
        .collect()
}

/// Reads the resource's log. A missing or damaged log must not stop the backups, so it restarts from `RES.time`.
fn read(daemon: &Daemon, resource: &str) -> io::Result<BackupLog> {
    let of_time = || log_from_time_file(daemon, resource);
    let log = events_file(daemon, resource).read_or(of_time)?;
    Ok(log.unwrap_or_else(of_time))
}

/// The log for a resource that has only `RES.time`. It counts as scheduled if its timer is enabled.
fn log_from_time_file(daemon: &Daemon, resource: &str) -> BackupLog {
    let timer = Path::new(ENABLED_TIMERS).join(format!("twinblk-backup@{resource}.timer"));
    let of_time = |time| BackupLog::of_time(resource, time, timer.is_symlink());
    last_backup(daemon, resource)
        .map(of_time)
        .unwrap_or_default()
}

/// Changes the log durably. Returns whether it has changed.
fn update(
    daemon: &Daemon,
    resource: &str,
    change: impl FnOnce(&mut BackupLog),
) -> Result<bool, ErrorReport> {
    static LOCK: Guarded<()> = Guarded::new(());
    let _alone = LOCK.lock();
    let dir = dir(daemon);
    let failed = |error| system_error::report(format!("cannot write to {}", dir.display()), &error);
    let old = read(daemon, resource).map_err(failed)?;
    let mut log = old.clone();
    change(&mut log);
    if log == old {
        return Ok(false);
    }
    events_file(daemon, resource).write(&log).map_err(failed)?;
    let time = log.last_success();
    if time != last_backup(daemon, resource) {
        time_file(daemon, resource)
            .set(time.as_ref())
            .map_err(failed)?;
    }
    Ok(true)
}

/// Sends the peer the events that it may have missed.
#[derive(Default)]
pub(crate) struct BackupSender {
    /// By resource, the log that the peer has last accepted in full.
    delivered: BTreeMap<String, BackupLog>,
}

impl BackupSender {
    /// Returns whether the peer could not be reached.
    pub(crate) fn send(&mut self, daemon: &Daemon, peers: &PeerClient) -> bool {
        for resource in resources_with_backup_files(daemon) {
            let Ok(log) = read(daemon, &resource) else {
                continue;
            };
            if self.delivered.get(&resource) == Some(&log) {
                continue;
            }
            let mut is_delivered = true;
            // Newest first, so that the peer never reports a failure that has ended.
            for Entry { stamp, event } in log.entries().iter().rev().cloned() {
                let (resource, stamp) = (resource.clone(), Some(stamp));
                let command = Verb::BackupEvent {
                    resource,
                    event,
                    stamp,
                };
                match peers.ask(rpc::verb(command)) {
                    Err(RpcError::Unknown(..)) => return true,
                    Err(RpcError::Refused(_)) => is_delivered = false,
                    Ok(_) => {}
                }
            }
            if is_delivered {
                self.delivered.insert(resource, log);
            }
        }
        false
    }
}
