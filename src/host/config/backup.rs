//! Rules of the `[backup]` and `[resource.NAME.backup]` tables: parses and checks their values, and turns them into the
//! plan for scheduled backups.
//!
//! Each key of a resource overrides the cluster's. A backup requires a mount point to be mounted, so that it does not
//! fill the root filesystem when the backup storage is missing.

use std::collections::BTreeMap;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::{Component, Path, PathBuf};

use replicator::types::Zone;
use twinblk_api::{BackupPlan, BackupTarget, Code, MaxRate};

use super::diagnostic::Findings;
use super::keys::{BackupConfig, Config, backup as keys};
use super::quantity::parse_rate;
use super::schedule::{Schedule, zone_of};
use super::source::{Located, Span};

pub(super) fn parse_path(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    let is_plain = !text.contains(char::is_control)
        && path.components().all(|part| part != Component::ParentDir);
    match path.is_absolute() && is_plain && text.len() <= 1024 {
        true => Ok(path),
        false => Err("write an absolute path without `..`, such as \"/mnt/backup\"".to_owned()),
    }
}

pub(super) fn parse_limit(text: &str) -> Result<MaxRate, String> {
    match parse_rate(text)? {
        rate @ (MaxRate::BytesPerSecond(_) | MaxRate::Unlimited) => Ok(rate),
        MaxRate::Auto => Err("write a rate such as \"100MiB/s\", or \"unlimited\"".to_owned()),
    }
}

impl Config {
    /// The backup keys of a resource, with those that it inherits from the cluster's table. A resource switches an
    /// inherited setting off by writing a zero for it.
    pub fn backup_of(&self, resource: &str) -> BackupConfig {
        let own = self
            .resource(resource)
            .and_then(|resource| resource.backup.as_ref());
        BackupConfig::inheriting(own, self.backup.as_ref())
    }

    /// The backup keys of each resource, then the cluster's own table.
    fn backup_tables(&self) -> impl Iterator<Item = BackupConfig> {
        let resources = self.resources.iter();
        let of_resources = resources.map(move |resource| self.backup_of(&resource.name));
        of_resources.chain(self.backup.clone())
    }

    /// Where scheduled backups go, and when. The cluster's table counts even if no resource follows it yet.
    pub fn backup_targets(&self) -> BTreeMap<BackupTarget, Vec<Schedule>> {
        let mut targets = BTreeMap::<_, Vec<_>>::new();
        for table in self.backup_tables() {
            if let Some(target) = table.target() {
                targets
                    .entry(target)
                    .or_default()
                    .extend(table.schedule.flatten());
            }
        }
        targets
    }

    /// What must be mounted for a backup of `resource` in `to`, if that lies in its configured directory, or below the
    /// mount point of any `[backup]` table.
    pub fn backup_mount_point(&self, resource: &str, to: &Path) -> Option<PathBuf> {
        self.backup_of(resource).mount_point_for(to).or_else(|| {
            let points = self
                .backup_tables()
                .filter_map(|table| table.required_mount());
            points.filter(|point| to.starts_with(point)).max()
        })
    }
}

/// Checks the table of the cluster, and those of the resources with their inherited keys.
pub(super) fn check<'a>(
    cluster: Option<&'a Located<BackupConfig>>,
    resources: impl Iterator<Item = &'a Located<BackupConfig>>,
    found: &mut Findings,
) {
    for table in cluster.into_iter().chain(resources) {
        let whole = BackupConfig::inheriting(Some(&table.value), cluster.map(|table| &table.value));
        // `given` withholds these errors if one of the keys already has an error of its own.
        found.given(&["directory", "mount-point", "schedule"], |found| {
            whole.check(table.span, found)
        });
    }
}

impl BackupConfig {
    /// The keys of `own`, and those of `inherited` that it lacks.
    pub fn inheriting(own: Option<&Self>, inherited: Option<&Self>) -> Self {
        let [mut own, mut inherited] =
            [own, inherited].map(|table| table.cloned().unwrap_or_default());
        // A resource with its own directory inherits the mount point only if that contains the directory. It never
        // inherits `/`, which permits the root filesystem only for the cluster's directory.
        if let Some(directory) = &own.directory {
            let holds_it =
                |point: &PathBuf| directory.starts_with(point) && point.parent().is_some();
            inherited.mount_point = inherited.mount_point.filter(holds_it);
        }
        own.inherit(&inherited);
        own
    }

    /// Reports a schedule without a directory or the reverse, and a directory outside its mount point.
    fn check(&self, span: Span, found: &mut Findings) {
        // `schedule` is `None` if the key is absent, and `Some(None)` for `schedule = ""`, which means never.
        match (&self.directory, &self.mount_point, self.schedule) {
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
    fn mount_point_for(&self, to: &Path) -> Option<PathBuf> {
        let directory = self.directory.as_ref()?;
        self.required_mount().filter(|_| to.starts_with(directory))
    }

    /// The path at which a filesystem must be mounted for backups into this table's directory: `mount-point`, or else
    /// the directory itself.
    fn required_mount(&self) -> Option<PathBuf> {
        self.mount_point.clone().or_else(|| self.directory.clone())
    }

    /// Where this table's scheduled backups go; `None` without a schedule.
    pub fn target(&self) -> Option<BackupTarget> {
        self.schedule.flatten().and(Some(BackupTarget {
            directory: self.directory.clone()?,
            mount_point: self.required_mount()?,
        }))
    }

    /// When and how `resource` is backed up; `None`: never.
    pub fn plan(&self, resource: &str) -> Option<(Schedule, BackupPlan)> {
        // The outer `None` is an absent key, the inner one `schedule = ""`.
        self.schedule.flatten().zip(self.plan_at_any_time(resource))
    }

    /// How `resource` is backed up, with or without a schedule; `None` without a directory.
    pub fn plan_at_any_time(&self, resource: &str) -> Option<BackupPlan> {
        let retention = |count: Option<u32>| NonZeroUsize::new(usize::try_from(count?).ok()?);
        let zone = self.schedule.flatten().map_or(Zone::UTC, zone_of);
        Some(BackupPlan {
            resource: resource.to_owned(),
            to: self.directory.as_ref()?.join(resource),
            mount_point: self.required_mount()?,
            keep_last: retention(self.keep_last),
            keep_hourly: retention(self.keep_hourly),
            keep_daily: retention(self.keep_daily),
            keep_weekly: retention(self.keep_weekly),
            keep_monthly: retention(self.keep_monthly),
            time_zone: (zone != Zone::UTC).then(|| zone.name().to_owned()),
            verify_every: Some(keys::VERIFY_EVERY.or_default(self.verify_every))
                .filter(|time| !time.is_zero()),
            bytes_per_second_max: keys::MAX_RATE
                .or_default(self.max_rate)
                .limit()
                .and_then(NonZeroU64::new),
            snapshot_bytes: self.snapshot_size.filter(|len| *len > 0),
            scratch_dir: self.scratch_dir.clone(),
            no_freeze: !keys::FREEZE.or_default(self.freeze),
            no_guest_state: !keys::GUEST_STATE.or_default(self.guest_state),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::config::{Config, Diagnostic, FileKind, SourceFile};

    fn text(cluster: &str, own: &str) -> String {
        format!(
            "cluster.name = 'lab'\nnode.a.address = ['10.0.0.1:1']\nnode.b.address = ['10.0.0.2:1']\n\
             backup = {{ {cluster} }}\n[resource.r]\nvolume = [{{ id = 0, disk = '/d', meta = '/m' }}]\nbackup = {{ {own} }}\n"
        )
    }

    fn read(text: String) -> Result<Config, Vec<Diagnostic>> {
        let (kind, path) = (FileKind::Cluster, "lab.toml".to_owned());
        crate::config::parse(&[SourceFile { kind, path, text }]).map(|checked| checked.config)
    }

    #[test]
    fn a_resource_overrides_single_keys_and_a_dump_keeps_them() {
        let cluster = "directory = '/nas/b', mount-point = '/nas', schedule = 'daily', keep-last = 3, keep-weekly = 4, \
                       max-rate = '10MB/s', verify-every = '30d'";
        let plan = |own: &str| {
            let config = read(text(cluster, own)).unwrap();
            assert_eq!(read(config.to_toml(false)).unwrap(), config);
            config.backup_of("r").plan("r").map(|it| it.1)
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
