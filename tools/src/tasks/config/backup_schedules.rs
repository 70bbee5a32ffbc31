//! Keeps `set`, `apply` and `adjust` from scheduling backups that could not be written.
//!
//! Either host may make a scheduled backup, so both are asked about its *target*, the configured directory with its
//! mount point.

use std::collections::BTreeSet;

use twinblk_api::{BackupQuery, BackupTarget, Code, ErrorReport, Reply};
use twinblk_host::config::Config;

use crate::client::orders;
use crate::context::Context;
use crate::tasks::task::background::ask_backup_storage;

/// Refuses, unless `--yes` is given, if a host could not write the backups that the `changed` keys schedule. A host
/// that cannot be asked only causes a warning: its daemon makes the same check.
pub(super) fn check(
    context: &Context,
    config: &Config,
    changed: &[String],
) -> Result<(), ErrorReport> {
    let targets = changed_targets(config, changed);
    if targets.is_empty() {
        return Ok(());
    }
    let status = orders::snapshot(context, None)?;
    for target in targets {
        for node in status.hosts() {
            let query = BackupQuery::Check {
                target: target.clone(),
                may_write: !context.dry_run,
            };
            // `Ok(Reply::Error)` is the host's answer that it cannot write. `Err` means that it gave no answer.
            let (id, what, cause) = match ask_backup_storage(context, node, query) {
                Ok(Reply::Error(cause)) => (Code::BackupTargetRefused, "cannot write", cause),
                Ok(_) => continue,
                Err(cause) => (
                    Code::BackupsUnknown,
                    "has not said whether it can write",
                    cause,
                ),
            };
            let what = format!(
                "{node} {what} scheduled backups to {}",
                target.directory.display()
            );
            let report = id.error(what, cause.summary());
            if id == Code::BackupsUnknown {
                context.tell_warning(&report.next("see what it finds later: twinadm status"));
                continue;
            }
            let report = report.steps(cause.next.iter().map(|step| format!("on {node}: {step}")));
            if !context.yes {
                return Err(report.next(
                    "or correct backup.directory; to set the schedule all the same, add --yes",
                ));
            }
            context.tell_warning(&report);
        }
    }
    Ok(())
}

/// The backup targets whose schedule, directory or mount point depends on a `changed` key.
///
/// A resource's `backup` table inherits each key that it omits from the cluster's `[backup]` table. `changed` names the
/// keys as `twinadm adjust` prints them: `backup.KEY` for the cluster, `NAME.backup.KEY` for a resource, and `resource
/// NAME` for a resource as a whole.
fn changed_targets(config: &Config, changed: &[String]) -> BTreeSet<BackupTarget> {
    const KEYS: [&str; 3] = ["backup.directory", "backup.mount-point", "backup.schedule"];
    let is_changed = |key: &str| changed.iter().any(|changed| changed == key);
    let of_cluster = config
        .backup
        .clone()
        .filter(|_| KEYS.into_iter().any(is_changed));
    let of_resources = config.resources.iter().filter_map(|resource| {
        let (name, own) = (&resource.name, resource.backup.as_ref()?);
        let are_inherited = [
            own.directory.is_none(),
            own.mount_point.is_none(),
            own.schedule.is_none(),
        ];
        let is_affected = KEYS
            .into_iter()
            .zip(are_inherited)
            .any(|(key, is_inherited)| {
                is_changed(&format!("{name}.{key}")) || is_inherited && is_changed(key)
            });
        (is_affected || is_changed(&format!("resource {name}"))).then(|| config.backup_of(name))
    });
    of_resources
        .chain(of_cluster)
        .filter_map(|table| table.target())
        .collect()
}

#[cfg(test)]
mod tests {
    use twinblk_host::config::{FileKind, SourceFile, parse};

    use super::*;

    #[test]
    fn only_the_targets_that_a_change_concerns_are_checked() {
        let mut text = "cluster.name = 'lab'\nnode.a.address = ['10.0.0.1:1']\nnode.b.address = ['10.0.0.2:1']\n\
            backup = { directory = '/nas', schedule = 'daily' }\n".to_owned();
        for (name, own) in [("usb", "directory = '/usb'"), ("never", "schedule = ''")] {
            text += &format!(
                "[resource.{name}]\nvolume = [{{ id = 0, disk = '/d{name}', meta = '/m{name}' }}]\nbackup = {{ {own} }}\n"
            );
        }
        let (kind, path) = (FileKind::Cluster, "lab.toml".to_owned());
        let config = parse(&[SourceFile { kind, path, text }]).unwrap().config;
        for (key, expected) in [
            ("backup.schedule", "/nas /usb"),
            ("backup.directory", "/nas"),
            ("usb.backup.mount-point", "/usb"),
            ("resource usb", "/usb"),
            ("never.backup.schedule", ""),
            ("backup.keep-daily", ""),
        ] {
            let targets = changed_targets(&config, &[key.to_owned()]);
            let directories = targets
                .iter()
                .map(|target| target.directory.to_str().unwrap());
            assert_eq!(Vec::from_iter(directories).join(" "), expected, "{key}");
        }
    }
}
