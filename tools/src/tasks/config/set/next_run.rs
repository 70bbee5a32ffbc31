//! The notes that `twinadm set` prints after it has changed a schedule or a failback window.
//!
//! They say when it is next due in local time, whether a backup starts at once, and whether the retention keeps only
//! one of several daily backups. `01:00` means UTC, which is five in the afternoon in California; an operator should
//! learn that now, and not from a backup during office hours.
//!
//! A failback window is the time of day in which a resource may move back to its preferred host.

use std::time::Duration;

use replicator::types::{Failback, Zone};
use twinblk_host::config::{
    Config, host_zone, last_due, local_time_text, next_due, parse_failback, parse_schedule,
    shortest_interval, zone_of,
};

use super::{Assignment, Plan};
use crate::context::Context;
use crate::context::clock::unix_millis;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Prints a line or two for each assignment of a schedule or a failback window.
pub(super) fn tell_next_runs(context: &Context, assignments: &[Assignment<'_>]) {
    let now = unix_millis() / 1000;
    for (key, value) in assignments {
        let value = value.unwrap_or_default().trim_matches(['"', '\'']);
        let Some((event, at, zone)) = next_event(key, value, now) else {
            continue;
        };
        context.tell(&format!("{key}: {event} {}", local_time_text(at)));
        let local = host_zone().filter(|local| zone == Zone::UTC && !is_utc_all_year(*local, now));
        if let Some(local) = local.filter(|_| !value.to_uppercase().ends_with("UTC")) {
            context.tell(&format!(
                "a time without a zone is UTC; for this host's local time, write \"{value} {}\"",
                local.name()
            ));
        }
    }
}

/// Warns that a backup may begin at once. The daemons catch up on a missed backup, and the last due time of a changed
/// schedule looks like a missed one.
pub(super) fn tell_catch_up(context: &Context, plan: &Plan) {
    let Some(before) = &plan.before else { return };
    let (tables, now) = ([before, &plan.after], unix_millis() / 1000);
    let mut resources = plan.after.resources.iter();
    if let Some(due) = resources.find_map(|resource| missed_due(tables, &resource.name, now)) {
        context.tell(&format!(
            "the new backup schedule was last due on {}; if the old one was in force by then, what has no backup \
             since is backed up at once",
            local_time_text(due)
        ));
    }
}

/// The last due time of the resource's new backup schedule, if it is later than that of the old one. `tables` are the
/// configurations before and after the edit. Times are in Unix seconds.
fn missed_due(tables: [&Config; 2], resource: &str, now: u64) -> Option<u64> {
    let [old, new] = tables.map(|it| last_due(it.backup_of(resource).plan(resource)?.0, now));
    new.filter(|new| old.is_some_and(|old| old < *new))
}

/// For a `schedule` or `failback` key with this value: the words that announce its next event, the time of that event
/// in Unix seconds, and the value's time zone. `None` for any other key, an empty schedule, or a `failback` that is no
/// window.
fn next_event(key: &str, value: &str, now: u64) -> Option<(&'static str, u64, Zone)> {
    match key.rsplit('.').next()? {
        "schedule" => {
            let schedule = parse_schedule(value).ok()??;
            Some(("next run on", next_due(schedule, now)?, zone_of(schedule)))
        }
        "failback" => {
            let Failback::Window(window) = parse_failback(value).ok()? else {
                return None;
            };
            let (event, at) = match window.opened_at(now) {
                Some(opened) => ("the window is open since", opened),
                None => ("the window opens on", now + window.opens_in(now).as_secs()),
            };
            Some((event, at, window.zone()))
        }
        _ => None,
    }
}

fn is_utc_all_year(zone: Zone, now: u64) -> bool {
    let mut months = (0..12).map(|month| now + month * 30 * DAY.as_secs());
    months.all(|time| zone.local_seconds(time) == time.cast_signed())
}

/// Whether `resource` is backed up several times a day, but its retention keeps at most one backup of each day.
pub(super) fn keeps_one_a_day(tables: &Config, resource: &str) -> bool {
    let plan = tables.backup_of(resource).plan(resource);
    plan.is_some_and(|(schedule, plan)| {
        let by_calendar = plan.keep_daily.or(plan.keep_weekly).or(plan.keep_monthly);
        shortest_interval(schedule) < DAY
            && by_calendar.is_some()
            && plan.keep_last.or(plan.keep_hourly).is_none()
    })
}

#[cfg(test)]
mod tests {
    use twinblk_api::{rfc3339_seconds, unix_seconds};
    use twinblk_host::config::{FileKind, SourceFile, parse_zone};

    use super::*;

    #[test]
    fn every_key_with_a_time_has_its_next_one() {
        let now = unix_seconds("2027-07-01T12:30:00Z").unwrap();
        for (key, value, expected) in [
            ("backup.schedule", "01:00", Some("2027-07-02T01")),
            ("web.backup.schedule", "hourly", Some("2027-07-01T13")),
            (
                "verify.schedule",
                "Sun 03:00 Europe/Berlin",
                Some("2027-07-04T01"),
            ),
            (
                "web.failback",
                "Sat 02:00 Europe/Berlin",
                Some("2027-07-03T00"),
            ),
            ("web.failback", "12:00", Some("2027-07-01T12")),
            ("web.failback", "never", None),
            ("backup.schedule", "", None),
            ("backup.directory", "01:00", None),
        ] {
            let next = next_event(key, value, now).map(|it| rfc3339_seconds(it.1 * 1000));
            assert_eq!(
                next.as_deref().map(|it| &it[..13]),
                expected,
                "{key} {value}"
            );
        }
        let is_utc = |name| is_utc_all_year(parse_zone(name).unwrap(), now);
        assert_eq!(["Etc/UTC", "Europe/London"].map(is_utc), [true, false]);
    }

    fn tables(keys: &str) -> Config {
        let text = format!(
            "cluster.name = 'lab'\nnode.a.address = ['10.0.0.1:1']\nnode.b.address = ['10.0.0.2:1']\n\
             backup = {{ directory = '/b', {keys} }}\n"
        );
        let (kind, path) = (FileKind::Cluster, "lab.toml".to_owned());
        twinblk_host::config::parse(&[SourceFile { kind, path, text }])
            .unwrap()
            .config
    }

    #[test]
    fn a_schedule_that_moves_to_a_time_since_the_last_run_has_missed_that() {
        let now = unix_seconds("2027-07-01T18:00:00Z").unwrap();
        for (old, new, hours_ago) in [
            ("01:00", "01:00 America/Los_Angeles", Some(10)),
            ("01:00", "23:00", None),
            ("01:00", "01:00", None),
            ("", "09:00", None),
            ("01:00", "", None),
        ] {
            let [before, after] = [old, new].map(|it| tables(&format!("schedule = '{it}'")));
            let missed = missed_due([&before, &after], "r", now);
            assert_eq!(missed, hours_ago.map(|it: u64| now - it * 3600), "{new}");
        }
    }

    #[test]
    fn hourly_backups_need_a_rule_that_keeps_them() {
        for (keys, expected) in [
            ("schedule = 'hourly', keep-daily = 7", true),
            (
                "schedule = 'hourly', keep-daily = 7, keep-hourly = 24",
                false,
            ),
            ("schedule = 'hourly'", false),
            ("schedule = 'daily', keep-daily = 7", false),
        ] {
            assert_eq!(keeps_one_a_day(&tables(keys), "r"), expected, "{keys}");
        }
    }
}
