//! `[backup]` and `[resource.NAME.backup]`. Each key of a resource overrides the cluster's.

use std::path::{Component, PathBuf};
use std::time::Duration;

use replicator::admin::ErrorId;
use replicator::types::Zone;

use super::canonical::{Entry, Value, text};
use super::diagnostic::Findings;
use super::quantity::parse_rate;
use super::reader::Section;
use super::schedule::{self, Schedule, parse_schedule, schedule_text, zone_of};
use super::source::Span;
use super::types::Rate;
use super::units::{duration_text, size_text};

const KEEP_KEYS: [&str; 5] = [
    "keep-last",
    "keep-hourly",
    "keep-daily",
    "keep-weekly",
    "keep-monthly",
];
const KEEP_MAX: u32 = 100_000;

/// The keys as they are written. A zero switches off what the cluster's table has switched on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupTable {
    directory: Option<PathBuf>,
    mount_point: Option<PathBuf>,
    /// `Some(None)`: never.
    schedule: Option<Option<Schedule>>,
    /// In the order of [`KEEP_KEYS`].
    keep: [Option<u32>; 5],
    verify_every: Option<Duration>,
    bytes_per_second_max: Option<u64>,
    snapshot_bytes: Option<u64>,
    scratch_dir: Option<PathBuf>,
    freeze: Option<bool>,
    guest_state: Option<bool>,
}

fn parse_path(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    let is_plain =
        !text.contains(char::is_control) && path.components().all(|it| it != Component::ParentDir);
    match path.is_absolute() && is_plain && text.len() <= 1024 {
        true => Ok(path),
        false => Err("write an absolute path without `..`, such as \"/mnt/backup\"".to_owned()),
    }
}

fn parse_limit(text: &str) -> Result<u64, String> {
    match parse_rate(text)? {
        Rate::BytesPerSecond(rate) => Ok(rate),
        Rate::Unlimited => Ok(0),
        Rate::Auto => Err("write a rate such as \"100MiB/s\", or \"unlimited\"".to_owned()),
    }
}

impl BackupTable {
    pub(super) fn read(mut section: Section<'_>, found: &mut Findings) -> Self {
        let [directory, mount_point, scratch_dir] = ["directory", "mount-point", "scratch-dir"]
            .map(|key| {
                section
                    .parsed(key, "a path", parse_path, found)
                    .map(|it| it.value)
            });
        let schedule = section.parsed("schedule", schedule::WANTED, parse_schedule, found);
        let rate = section.quantity(
            "max-rate",
            "a rate such as \"100MiB/s\"",
            parse_limit,
            found,
        );
        let table = Self {
            directory,
            mount_point,
            scratch_dir,
            schedule: schedule.map(|it| it.value),
            keep: KEEP_KEYS.map(|key| section.integer(key, 0..=KEEP_MAX, found).map(|it| it.value)),
            verify_every: section.duration("verify-every", found),
            bytes_per_second_max: rate.map(|it| it.value),
            snapshot_bytes: section.size("snapshot-size", found).map(|it| it.value),
            freeze: section.boolean("freeze", found),
            guest_state: section.boolean("guest-state", found),
        };
        section.finish(found);
        table
    }

    /// This table, with the keys of `cluster` that it lacks.
    pub(super) fn over(self, cluster: Self) -> Self {
        // `/` allows the root filesystem only for the directory that it was written for.
        let holds_it = |point: &PathBuf| {
            (self.directory.as_ref())
                .is_none_or(|it| it.starts_with(point) && point.parent().is_some())
        };
        Self {
            mount_point: self.mount_point.or(cluster.mount_point.filter(holds_it)),
            directory: self.directory.or(cluster.directory),
            schedule: self.schedule.or(cluster.schedule),
            keep: std::array::from_fn(|at| self.keep[at].or(cluster.keep[at])),
            verify_every: self.verify_every.or(cluster.verify_every),
            bytes_per_second_max: self.bytes_per_second_max.or(cluster.bytes_per_second_max),
            snapshot_bytes: self.snapshot_bytes.or(cluster.snapshot_bytes),
            scratch_dir: self.scratch_dir.or(cluster.scratch_dir),
            freeze: self.freeze.or(cluster.freeze),
            guest_state: self.guest_state.or(cluster.guest_state),
        }
    }

    /// Checks a table that has its inherited keys.
    pub(super) fn check(&self, span: Span, found: &mut Findings) {
        match (&self.directory, &self.mount_point, self.schedule) {
            (None, _, Some(Some(_))) => {
                let message = "backups are scheduled, but have no `directory`";
                found.at(
                    ErrorId::MissingKey,
                    span,
                    message,
                    "add directory = \"/mnt/backup\"",
                );
            }
            (Some(_), _, None) => {
                let label = "add schedule = \"01:00\", or \"\" for never";
                found.at(
                    ErrorId::MissingKey,
                    span,
                    "backups have no `schedule`",
                    label,
                );
            }
            (Some(directory), Some(point), _) if !directory.starts_with(point) => {
                let label = "write the mount point of the filesystem that holds the directory";
                found.at(
                    ErrorId::BadValue,
                    span,
                    "`directory` is not below `mount-point`",
                    label,
                );
            }
            _ => {}
        }
    }

    /// The written keys in canonical form. None counts as a default: it may override an inherited one.
    pub(super) fn entries(&self) -> Vec<Entry> {
        let path = |it: &Option<PathBuf>| it.as_ref().map(|it| text(&it.to_string_lossy()));
        let rate = |rate| match rate {
            0 => text("unlimited"),
            _ => text(&format!("{}/s", size_text(rate))),
        };
        let mut values = vec![
            ("directory", path(&self.directory)),
            ("mount-point", path(&self.mount_point)),
            ("schedule", self.schedule.map(|it| text(&schedule_text(it)))),
        ];
        values.extend(
            KEEP_KEYS
                .into_iter()
                .zip(self.keep.map(|it| Some(Value::Number(it?.into())))),
        );
        values.extend([
            (
                "verify-every",
                self.verify_every.map(|it| text(&duration_text(it))),
            ),
            ("max-rate", self.bytes_per_second_max.map(rate)),
            (
                "snapshot-size",
                self.snapshot_bytes.map(|it| text(&size_text(it))),
            ),
            ("scratch-dir", path(&self.scratch_dir)),
            ("freeze", self.freeze.map(Value::Truth)),
            ("guest-state", self.guest_state.map(Value::Truth)),
        ]);
        let entry = |(key, value): (_, Option<Value>)| {
            Some(Entry {
                key,
                value: value?,
                is_default: false,
            })
        };
        values.into_iter().filter_map(entry).collect()
    }

    /// What must be mounted for a backup in `to`, if that lies in this table's directory.
    pub(super) fn mount_point_for(self, to: &std::path::Path) -> Option<PathBuf> {
        let directory = self.directory.filter(|it| to.starts_with(it))?;
        Some(self.mount_point.unwrap_or(directory))
    }

    /// What must be mounted for this table's directory.
    pub(super) fn required_mount(self) -> Option<PathBuf> {
        self.mount_point.or(self.directory)
    }

    /// When and how `resource` is backed up; `None`: never.
    pub fn plan(self, resource: &str) -> Option<(Schedule, replicator::admin::BackupPlan)> {
        let (schedule, directory) = (self.schedule??, self.directory?);
        let mut plan = replicator::admin::BackupPlan::default();
        resource.clone_into(&mut plan.resource);
        plan.to = directory.join(resource);
        plan.mount_point = self.mount_point.unwrap_or(directory);
        [
            plan.keep_last,
            plan.keep_hourly,
            plan.keep_daily,
            plan.keep_weekly,
            plan.keep_monthly,
        ] = self
            .keep
            .map(|it| std::num::NonZeroUsize::new(usize::try_from(it?).ok()?));
        let zone = zone_of(schedule);
        plan.time_zone = (zone != Zone::UTC).then(|| zone.name().to_owned());
        plan.verify_every = Some(
            self.verify_every
                .unwrap_or(replicator::admin::BackupPlan::VERIFY_EVERY),
        )
        .filter(|it| !it.is_zero());
        plan.bytes_per_second_max = self
            .bytes_per_second_max
            .and_then(std::num::NonZeroU64::new);
        plan.snapshot_bytes = self.snapshot_bytes.filter(|it| *it > 0);
        plan.scratch_dir = self.scratch_dir;
        plan.no_freeze = self.freeze == Some(false);
        plan.no_guest_state = self.guest_state == Some(false);
        Some((schedule, plan))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::config::{Configuration, Diagnostic, Extensions, FileKind, SourceFile};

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
        assert_eq!(Extensions::first_in("[resource.r.backup]"), Some("backup"));
        assert_eq!(Extensions::first_in("[resource.backup]"), None);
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
