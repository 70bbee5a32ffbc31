//! Keeps the time of each resource's last good backup, for the metrics. `twinadm` makes the backups.

use std::fs;

use super::{Outcome, done};
use crate::config::ResourceConfig;
use crate::daemon::os::state_file;
use crate::daemon::state::settings::Settings;
use crate::system_error;

const DIR: &str = "backups";

fn file_name(resource: &str) -> String {
    format!("{resource}.time")
}

pub(crate) fn backup_done(
    settings: &Settings,
    resource: &ResourceConfig,
    unix_seconds: u64,
) -> Outcome {
    if unix_seconds == 0 && last_backup(settings, &resource.name).is_some() {
        return done(false, format!("{} has a backup", resource.name));
    }
    let dir = settings.state_dir().join(DIR);
    let text = format!("{unix_seconds}\n");
    fs::create_dir_all(&dir)
        .and_then(|()| state_file::replace(&dir, &file_name(&resource.name), &text))
        .map_err(|error| {
            system_error::report(format!("cannot write to {}", dir.display()), &error)
        })?;
    done(true, format!("the backup of {} is recorded", resource.name))
}

/// In seconds since 1970-01-01 UTC.
pub(crate) fn last_backup(settings: &Settings, resource: &str) -> Option<u64> {
    let file = settings.state_dir().join(DIR).join(file_name(resource));
    state_file::read(&file).ok()?.trim().parse().ok()
}

/// Carries out the requests about backups that version 0.2.0 lacks.
pub(crate) fn carry_out(settings: &Settings, _: replicator::admin::Command) -> Outcome {
    Err(super::checks::holds_no_data(settings))
}
