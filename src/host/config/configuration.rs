//! The open successor of [`Config`], which outside programs construct, so that it cannot grow.
//!
//! A key that has `since` in [`keys`] is held by [`Extensions`]. It shows in `dump` and in the drift check, `adjust`
//! applies it at once, and `apply` keeps it from nodes that cannot read it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use replicator::types::Compression;

use super::backup::BackupTable;
use super::canonical::{Table, toml_of};
use super::diagnostic::{Diagnostic, Findings};
use super::guest::RestartPolicy;
use super::keys::{self, Key, TableKeys, Values};
use super::reader::Section;
use super::source::{SourceFile, Span};
use super::types::Config;

/// The whole configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// What version 0.2.0 knows.
    pub base: Config,
    pub(crate) extensions: Extensions,
}

impl Configuration {
    /// Like [`parse`](super::parse), without the warnings.
    ///
    /// # Errors
    /// Every mistake at once.
    pub fn parse(files: &[SourceFile]) -> Result<Self, Vec<Diagnostic>> {
        let (checked, extensions) = super::parse_all(files)?;
        Ok(Self {
            base: checked.config,
            extensions,
        })
    }

    /// All tables in canonical order.
    #[must_use]
    pub fn tables(&self) -> Vec<Table> {
        let resource_of = |table: &Table| match &table.path[..] {
            [first, name, ..] if first == "resource" => Some(name.clone()),
            _ => None,
        };
        let mut tables = self.base.tables();
        let is_defined =
            |it: &Table| resource_of(it).is_none_or(|name| self.base.resource(&name).is_some());
        for table in &mut tables {
            let owner = resource_of(table);
            let mut path = table.path.clone();
            if owner.is_some() {
                path.remove(1);
            }
            if let Some(keys) = keys::table_at(&path.join(".")) {
                let added = self.extensions.values(keys.path, owner.as_deref());
                table.entries.extend(added.entries(keys));
            }
        }
        tables.extend(self.extensions.tables().into_iter().filter(is_defined));
        tables.sort_by_cached_key(resource_of);
        tables
    }

    /// What must be mounted for a backup of `resource` in `to`, if that lies in its configured directory, or below the
    /// mount point of any `[backup]` table.
    #[must_use]
    pub fn backup_mount_point(&self, resource: &str, to: &Path) -> Option<PathBuf> {
        let table = |owner| self.extensions.backup_of(owner);
        table(Some(resource)).mount_point_for(to).or_else(|| {
            let owners = self.extensions.owners_of(&keys::backup::TABLE);
            let points = owners.filter_map(|owner| table(owner).required_mount());
            points.filter(|point| to.starts_with(point)).max()
        })
    }

    /// One TOML file that reads back as the same configuration.
    #[must_use]
    pub fn to_toml(&self, show_defaults: bool) -> String {
        toml_of(self.tables(), show_defaults)
    }
}

/// The tables and keys that version 0.2.0 does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensions {
    /// By the path of the table and its resource; `None` stands for the cluster.
    tables: BTreeMap<(&'static str, Option<String>), Values>,
}

/// [`Extensions`] while files are read.
#[derive(Default)]
pub(super) struct DraftExtensions {
    read: Extensions,
    backup_spans: Vec<(Option<String>, Span)>,
}

impl DraftExtensions {
    /// Reads the added keys of one table, and returns them.
    pub(super) fn read(
        &mut self,
        table: &TableKeys,
        resource: Option<&str>,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Values {
        let values = Values::read(table, section, found);
        // Even an empty table would change the digest, which is compared with that of older nodes. They count an empty
        // `[backup]`, though.
        if !values.0.is_empty() || table.is_inherited {
            let place = (table.path, resource.map(str::to_owned));
            self.read.tables.insert(place, values.clone());
        }
        values
    }

    /// Reads `backup` within the table of `resource`, or at the top of `twinblk.toml`.
    pub(super) fn read_backup(
        &mut self,
        resource: Option<&str>,
        parent: &mut Section<'_>,
        found: &mut Findings,
    ) {
        if let Some(mut section) = parent.section("backup", found)
            && let Some(span) = parent.key_span("backup")
        {
            self.backup_spans.push((resource.map(str::to_owned), span));
            self.read(&keys::backup::TABLE, resource, &mut section, found);
            section.finish(found);
        }
    }

    pub(super) fn check(self, found: &mut Findings) -> Extensions {
        for (resource, span) in self.backup_spans {
            let table = self.read.backup_of(resource.as_deref());
            found.given(&["directory", "mount-point", "schedule"], |found| {
                table.check(span, found)
            });
        }
        self.read
    }
}

impl Extensions {
    /// The whole configuration that consists of `base` and these tables.
    #[must_use]
    pub fn with_base(&self, base: Config) -> Configuration {
        let extensions = self.clone();
        Configuration { base, extensions }
    }

    /// The value of an added key that has a default. `resource` is `None` for a key of the cluster.
    #[must_use]
    pub fn get<T: Clone>(&self, resource: Option<&str>, key: &Key<T>) -> T {
        self.values(key.table, resource).get(key)
    }

    /// Like [`Self::get`], for a key without a default.
    #[must_use]
    pub fn written<T: Clone>(&self, resource: Option<&str>, key: &Key<T>) -> Option<T> {
        self.values(key.table, resource).written(key)
    }

    /// The backup keys of a resource, with those that it inherits.
    pub fn backup_of(&self, resource: Option<&str>) -> BackupTable {
        let of = |owner| self.values(keys::backup::TABLE.path, owner).clone();
        BackupTable::new(of(resource), of(None))
    }

    /// After which exits the guest of a resource is started again.
    #[must_use]
    pub fn restart_of(&self, resource: &str) -> RestartPolicy {
        self.get(Some(resource), &keys::guest::RESTART)
    }

    /// How long the guest of a resource may stay frozen without a lease.
    #[must_use]
    pub fn freeze_limit_of(&self, resource: &str) -> std::time::Duration {
        self.get(Some(resource), &keys::guest::FREEZE_LIMIT)
    }

    /// The key `compression` of `[net]`.
    #[must_use]
    pub fn compression(&self) -> Compression {
        self.get(None, &keys::net::COMPRESSION)
    }

    /// The key `timeout-scale` of `[cluster]`.
    #[must_use]
    pub fn timeout_scale(&self) -> u32 {
        self.get(None, &keys::cluster::TIMEOUT_SCALE)
    }

    /// The same from the `twinblk.toml` in `directory`, or the default if that is unreadable or wrong.
    #[must_use]
    pub fn timeout_scale_in(directory: &Path) -> u32 {
        let file = super::read_source(super::FileKind::Cluster, &directory.join("twinblk.toml"));
        file.map_or(1, |file| Self::of(&[file]).timeout_scale())
    }

    /// The key `fua` of `[disk]`.
    #[must_use]
    pub fn allows_fua(&self) -> bool {
        self.get(None, &keys::disk::FUA)
    }

    /// Whether the disks of a resource are probed; for `None`, the system disk.
    #[must_use]
    pub fn allows_probes(&self, resource: Option<&str>) -> bool {
        self.get(None, &keys::disk::PROBE) && self.get(resource, &keys::resource::PROBE)
    }

    /// Whether guests that do not fail over are meant to use the resource.
    #[must_use]
    pub fn is_unmanaged(&self, resource: &str) -> bool {
        self.get(Some(resource), &keys::resource::UNMANAGED)
    }

    fn values(&self, table: &'static str, resource: Option<&str>) -> &Values {
        static NONE: Values = Values(BTreeMap::new());
        let place = (table, resource.map(str::to_owned));
        self.tables.get(&place).unwrap_or(&NONE)
    }

    fn owners_of(&self, table: &TableKeys) -> impl Iterator<Item = Option<&str>> {
        let places = self.tables.keys().filter(|(path, _)| *path == table.path);
        places.map(|(_, owner)| owner.as_deref())
    }

    fn print(&self, table: &TableKeys, owner: Option<&str>) -> Table {
        table.print(owner, self.values(table.path, owner).entries(table))
    }

    /// The tables that version 0.2.0 does not know at all.
    fn tables(&self) -> Vec<Table> {
        let added = keys::TABLES.iter().filter(|table| table.since.is_some());
        added
            .flat_map(|table| self.owners_of(table).map(|owner| self.print(table, owner)))
            .collect()
    }
}

/// Like [`load`](super::load) for an arbitrator, and keeps the file, from which its extensions are read.
pub fn load_cluster(directory: &std::path::Path) -> Result<super::Usable, Vec<Diagnostic>> {
    let file = super::read_source(super::FileKind::Cluster, &directory.join("twinblk.toml"));
    let files = vec![file.map_err(|error| vec![*error])?];
    Ok(super::Usable {
        checked: super::parse(&files)?,
        files,
        refused: Vec::new(),
        ignored: Vec::new(),
    })
}

impl Extensions {
    /// Those of files that are known to be valid.
    pub fn of(files: &[SourceFile]) -> Self {
        super::parse_all(files).map(|it| it.1).unwrap_or_default()
    }

    /// These tables, with those of `new` for the selected owners.
    pub fn with(&self, new: &Self, is_selected: impl Fn(Option<&str>) -> bool) -> Self {
        let (mut tables, mut taken) = (self.tables.clone(), new.tables.clone());
        tables.retain(|(_, owner), _| !is_selected(owner.as_deref()));
        taken.retain(|(_, owner), _| is_selected(owner.as_deref()));
        tables.extend(taken);
        Self { tables }
    }

    /// The keys that have other values in `new`.
    pub fn differences(&self, new: &Self) -> Vec<super::Difference> {
        let places = BTreeSet::from_iter(self.tables.keys().chain(new.tables.keys()));
        let tables = |side: &Self| {
            Vec::from_iter(places.iter().filter_map(|(path, owner)| {
                Some(side.print(keys::table_at(path)?, owner.as_deref()))
            }))
        };
        super::difference::changed_keys(&tables(self), &tables(new))
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::Code;

    use super::*;
    use crate::config::FileKind;

    fn read(text: String) -> Result<Configuration, Vec<Diagnostic>> {
        let (kind, path) = (FileKind::Cluster, "lab.toml".to_owned());
        Configuration::parse(&[SourceFile { kind, path, text }])
    }

    fn with_guest(keys: &str) -> Result<Configuration, Vec<Diagnostic>> {
        read(format!(
            "cluster.name = 'lab'\nnode.a.address = ['10.0.0.1:1']\nnode.b.address = ['10.0.0.2:1']\n\
             [resource.r]\nvolume = [{{ id = 0, disk = '/d', meta = '/m' }}]\n\
             [resource.r.guest]\ndomain = 'web'\n{keys}"
        ))
    }

    #[test]
    fn restart_is_dumped_with_its_guest_and_adjusted_with_its_resource() {
        let (usual, always) = (
            with_guest("").unwrap(),
            with_guest("restart = 'always'").unwrap(),
        );
        assert_eq!(with_guest("restart = 'on-failure'").unwrap(), usual);
        assert_eq!(read(always.to_toml(false)).unwrap(), always);
        assert!(!usual.to_toml(false).contains("restart"));
        assert!(usual.to_toml(true).contains("restart = \"on-failure\""));
        let (old, new) = (&usual.extensions, &always.extensions);
        assert_eq!(old.differences(new).len(), 1);
        for (selected, restart) in [
            ("r", RestartPolicy::Always),
            ("s", RestartPolicy::OnFailure),
        ] {
            let adjusted = old.with(new, |it| it == Some(selected));
            assert_eq!(adjusted.restart_of("r"), restart);
        }
        assert_eq!(new.with(old, |_| true), *old);
    }

    /// A row without a field and without `since`, or in a table that has no extensions, would be in the schema only.
    #[test]
    fn every_row_of_the_table_of_keys_is_read() {
        for table in keys::TABLES {
            let owner = ["node", "resource"]
                .iter()
                .any(|name| table.path.starts_with(name));
            for key in table.keys {
                let path = table.print(owner.then_some("x"), Vec::new()).path.join(".");
                let header = match (path.is_empty(), table.is_repeated) {
                    (true, _) => String::new(),
                    (_, true) => format!("[[{path}]]"),
                    (_, false) => format!("[{path}]"),
                };
                let found = read(format!("{header}\n{} = 2001-01-01", key.name())).unwrap_err();
                let is_read = found.iter().any(|error| error.id == Code::WrongType);
                assert!(is_read, "{header} {}: {found:?}", key.name());
            }
        }
    }

    #[test]
    fn compression_is_dumped_with_net_and_adjusted_with_the_cluster() {
        let with = |value: &str| with_guest(&format!("[net]\ncompression = '{value}'"));
        let (usual, lz4) = (with_guest("").unwrap(), with("lz4").unwrap());
        assert_eq!(with("off").unwrap(), usual);
        assert_eq!(with("zstd").unwrap_err()[0].id, Code::BadValue);
        assert_eq!(read(lz4.to_toml(false)).unwrap(), lz4);
        assert!(!usual.to_toml(false).contains("compression"));
        assert!(usual.to_toml(true).contains("compression = \"off\""));
        let (old, new) = (&usual.extensions, &lz4.extensions);
        assert_eq!(new.compression(), Compression::Lz4);
        assert_eq!(old.differences(new).len(), 1);
        assert_eq!(old.with(new, |it| it.is_some()), *old);
        assert_eq!(old.with(new, |it| it.is_none()), *new);
    }

    #[test]
    fn fua_is_on_by_default() {
        let with = |value: &str| with_guest(&format!("[disk]\nfua = {value}"));
        let (usual, off) = (with_guest("").unwrap(), with("false").unwrap());
        assert_eq!(with("true").unwrap(), usual);
        with("'never'").unwrap_err();
        assert!(usual.tables().iter().all(|table| table.path != ["disk"]));
        assert_eq!(read(off.to_toml(false)).unwrap(), off);
        let (old, new) = (&usual.extensions, &off.extensions);
        assert!(old.allows_fua() && !new.allows_fua());
        assert_eq!(old.differences(new).len(), 1);
        assert_eq!(old.with(new, |owner| owner.is_some()), *old);
        assert_eq!(old.with(new, |owner| owner.is_none()), *new);
    }

    #[test]
    fn the_timeout_scale_is_bounded_and_adjusted() {
        let usual = with_guest("").unwrap();
        let with = |value: &str| {
            let table = format!("[cluster]\ntimeout-scale = {value}");
            read(usual.to_toml(false).replace("[cluster]", &table))
        };
        assert_eq!(with("1").unwrap(), usual);
        for wrong in ["0", "11", "1.5", "'4'"] {
            with(wrong).unwrap_err();
        }
        let slow = with("4").unwrap();
        assert_eq!(read(slow.to_toml(false)).unwrap(), slow);
        let (old, new) = (&usual.extensions, &slow.extensions);
        assert_eq!((old.timeout_scale(), new.timeout_scale()), (1, 4));
        assert_eq!(old.differences(new).len(), 1);
        assert_eq!(old.with(new, |owner| owner.is_none()), *new);
    }

    #[test]
    fn a_restart_that_cannot_be_kept_is_refused() {
        for wrong in [
            "restart = 'yes'",
            "restart = 'always'\non-failover = 'leave'",
        ] {
            let found = with_guest(wrong).unwrap_err();
            assert!(found.iter().any(|it| it.id == Code::BadValue), "{found:?}");
        }
    }
}
