//! `[backup]` and `[resource.NAME.backup]`. Each key of a resource overrides the cluster's.

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::{Component, Path, PathBuf};

use replicator::types::Zone;
use twinblk_api::{BackupPlan, Code};

use super::diagnostic::Findings;
use super::keys::{Values, backup as keys};
use super::quantity::parse_rate;
use super::schedule::{Schedule, zone_of};
use super::source::Span;
use super::types::Rate;

/// The keys that hold for a resource. A zero switches off what the cluster's table has switched on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupTable(Values);

pub(super) fn parse_path(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    let is_plain =
        !text.contains(char::is_control) && path.components().all(|it| it != Component::ParentDir);
    match path.is_absolute() && is_plain && text.len() <= 1024 {
        true => Ok(path),
        false => Err("write an absolute path without `..`, such as \"/mnt/backup\"".to_owned()),
    }
}

pub(super) fn parse_limit(text: &str) -> Result<Rate, String> {
    match parse_rate(text)? {
        rate @ (Rate::BytesPerSecond(_) | Rate::Unlimited) => Ok(rate),
        Rate::Auto => Err("write a rate such as \"100MiB/s\", or \"unlimited\"".to_owned()),
    }
}

impl BackupTable {
    /// The keys of `own`, and those of `inherited` that it lacks.
    pub(super) fn new(own: Values, mut inherited: Values) -> Self {
        // `/` allows the root filesystem only for the directory that it was written for.
        if let Some(directory) = own.written(&keys::DIRECTORY)
            && let Some(point) = inherited.written(&keys::MOUNT_POINT)
            && !(directory.starts_with(&point) && point.parent().is_some())
        {
            inherited.0.remove(keys::MOUNT_POINT.name);
        }
        inherited.0.extend(own.0);
        Self(inherited)
    }

    /// Checks a table that has its inherited keys.
    pub(super) fn check(&self, span: Span, found: &mut Findings) {
        let [directory, point] =
            [keys::DIRECTORY, keys::MOUNT_POINT].map(|key| self.0.written(&key));
        match (&directory, &point, self.0.written(&keys::SCHEDULE)) {
            (None, _, Some(Some(_))) => {
                let message = "backups are scheduled, but have no `directory`";
                found.at(
                    Code::MissingKey,
                    span,
                    message,
                    "add directory = \"/mnt/backup\"",
                );
            }
            (Some(_), _, None) => {
                let label = "add schedule = \"01:00\", or \"\" for never";
                found.at(Code::MissingKey, span, "backups have no `schedule`", label);
            }
            (Some(directory), Some(point), _) if !directory.starts_with(point) => {
                let label = "write the mount point of the filesystem that holds the directory";
                found.at(
                    Code::BadValue,
                    span,
                    "`directory` is not below `mount-point`",
                    label,
                );
            }
            _ => {}
        }
    }

    /// What must be mounted for a backup in `to`, if that lies in this table's directory.
    pub(super) fn mount_point_for(&self, to: &Path) -> Option<PathBuf> {
        let directory = self.0.written(&keys::DIRECTORY)?;
        self.required_mount().filter(|_| to.starts_with(directory))
    }

    /// What must be mounted for this table's directory.
    pub(super) fn required_mount(&self) -> Option<PathBuf> {
        let point = self.0.written(&keys::MOUNT_POINT);
        point.or(self.0.written(&keys::DIRECTORY))
    }

    /// When and how `resource` is backed up; `None`: never.
    pub fn plan(self, resource: &str) -> Option<(Schedule, BackupPlan)> {
        let values = &self.0;
        let schedule = values.written(&keys::SCHEDULE)??;
        let kept = |key| NonZeroUsize::new(usize::try_from(values.written::<u32>(key)?).ok()?);
        let mut plan = BackupPlan::default();
        resource.clone_into(&mut plan.resource);
        plan.to = values.written(&keys::DIRECTORY)?.join(resource);
        plan.mount_point = self.required_mount()?;
        plan.keep_last = kept(&keys::KEEP_LAST);
        plan.keep_hourly = kept(&keys::KEEP_HOURLY);
        plan.keep_daily = kept(&keys::KEEP_DAILY);
        plan.keep_weekly = kept(&keys::KEEP_WEEKLY);
        plan.keep_monthly = kept(&keys::KEEP_MONTHLY);
        let zone = zone_of(schedule);
        plan.time_zone = (zone != Zone::UTC).then(|| zone.name().to_owned());
        plan.verify_every = Some(values.get(&keys::VERIFY_EVERY)).filter(|time| !time.is_zero());
        if let Rate::BytesPerSecond(rate) = values.get(&keys::MAX_RATE) {
            plan.bytes_per_second_max = NonZeroU64::new(rate);
        }
        plan.snapshot_bytes = values.written(&keys::SNAPSHOT_SIZE).filter(|len| *len > 0);
        plan.scratch_dir = values.written(&keys::SCRATCH_DIR);
        plan.no_freeze = !values.get(&keys::FREEZE);
        plan.no_guest_state = !values.get(&keys::GUEST_STATE);
        Some((schedule, plan))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::config::{Configuration, Diagnostic, FileKind, SourceFile};

    fn text(cluster: &str, own: &str) -> String {
        format!(
            "cluster.name = 'lab'\nnode.a.address = ['10.0.0.1:1']\nnode.b.address = ['10.0.0.2:1']\n\
             backup = {{ {cluster} }}\n[resource.r]\nvolume = [{{ id = 0, disk = '/d', meta = '/m' }}]\nbackup = {{ {own} }}\n"
        )
    }

    fn read(text: String) -> Result<Configuration, Vec<Diagnostic>> {
        let (kind, path) = (FileKind::Cluster, "lab.toml".to_owned());
        Configuration::parse(&[SourceFile { kind, path, text }])
    }

    #[test]
    fn a_resource_overrides_single_keys_and_a_dump_keeps_them() {
        let cluster = "directory = '/nas/b', mount-point = '/nas', schedule = 'daily', keep-last = 3, keep-weekly = 4, \
                       max-rate = '10MB/s', verify-every = '30d'";
        let plan = |own: &str| {
            let config = read(text(cluster, own)).unwrap();
            assert_eq!(read(config.to_toml(false)).unwrap(), config);
            config
                .extensions
                .backup_of(Some("r"))
                .plan("r")
                .map(|it| it.1)
        };
        let own =
            plan("keep-last = 0, max-rate = 'unlimited', freeze = false, verify-every = '0s'")
                .unwrap();
        assert_eq!(
            own.words().join(" "),
            "backup r --to /nas/b/r --keep-weekly 4 --no-freeze"
        );
        assert_eq!(own.mount_point, Path::new("/nas"));
        assert_eq!(
            plan("directory = '/usb'").unwrap().mount_point,
            Path::new("/usb")
        );
        assert_eq!(plan("schedule = ''"), None);
        let hourly = plan("schedule = 'hourly Asia/Tokyo', keep-hourly = 6").unwrap();
        let words = hourly.words().join(" ");
        assert!(
            words.contains("--keep-hourly 6 --keep-weekly 4 --time-zone Asia/Tokyo"),
            "{words}"
        );
    }

    #[test]
    fn a_table_that_would_make_no_backups_is_refused() {
        for (own, wanted) in [
            ("schedule = 'daily'", "no `directory`"),
            ("directory = '/b'", "no `schedule`"),
            ("directory = 'b', schedule = ''", "absolute"),
            ("directory = '/b/../c', schedule = ''", "absolute"),
            (
                "directory = '/b', mount-point = '/c', schedule = ''",
                "not below",
            ),
            ("keep-dayly = 7", "keep-daily"),
            ("keep-last = -1", "whole number"),
        ] {
            let said = format!("{:?}", read(text("", own)).unwrap_err());
            assert!(said.contains(wanted), "{own}: {said}");
        }
    }
}
