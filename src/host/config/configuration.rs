//! The open successor of [`Config`], which outside programs construct, so that it cannot grow.
//!
//! A new table is a field of [`Extensions`], and a line in each of its methods. It then shows in `dump` and in the drift
//! check, `adjust` applies it at once, and `apply` keeps it from nodes that cannot read it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use replicator::types::Compression;

use super::backup::BackupTable;
use super::canonical::{Entry, Table, Value, optional, text, toml_of};
use super::diagnostic::{Diagnostic, Findings};
use super::guest::{RestartPolicy, restart_entry};
use super::notify::NotifyTable;
use super::reader::Section;
use super::source::{SourceFile, Span};
use super::types::Config;

/// The values of `[net] compression`.
const COMPRESSIONS: [(&str, Compression); 2] =
    [("off", Compression::Off), ("lz4", Compression::Lz4)];

/// The values of `[cluster] timeout-scale`.
const TIMEOUT_SCALES: std::ops::RangeInclusive<u32> = 1..=10;

/// The whole configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
            if table.path == ["cluster"] {
                table.entries.push(self.extensions.timeout_scale_entry());
            }
            if table.path == ["net"] {
                table.entries.push(self.extensions.compression_entry());
            }
            if let [first, resource] = &table.path[..]
                && first == "resource"
            {
                table
                    .entries
                    .push(self.extensions.unmanaged_entry(resource));
            }
            if let [first, resource, last] = &table.path[..]
                && [first, last] == ["resource", "guest"]
            {
                let restart = self.extensions.restart_of(resource);
                table.entries.push(restart_entry(restart));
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
            let owners = self.extensions.backup.keys();
            let points = owners.filter_map(|owner| table(owner.as_deref()).required_mount());
            points.filter(|point| to.starts_with(point)).max()
        })
    }

    /// One TOML file that reads back as the same configuration.
    #[must_use]
    pub fn to_toml(&self, show_defaults: bool) -> String {
        toml_of(self.tables(), show_defaults)
    }
}

/// The tables and keys that version 0.2.0 does not know, by resource; `None` stands for the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensions {
    backup: BTreeMap<Option<String>, BackupTable>,
    /// The table `[notify]`.
    pub notify: NotifyTable,
    /// The key `compression` of `[net]`.
    pub compression: Compression,
    /// `[disk] fua` is `false`.
    is_fua_disabled: bool,
    /// `[cluster] timeout-scale`. The default is left out.
    timeout_scale: Option<u32>,
    /// `restart` of the guests' tables. The default is left out.
    restart: BTreeMap<String, RestartPolicy>,
    /// `unmanaged` of the resources. The default is left out.
    unmanaged: BTreeMap<String, bool>,
}

/// [`Extensions`] while files are read.
#[derive(Default)]
pub(super) struct DraftExtensions {
    read: Extensions,
    backup_spans: Vec<(Option<String>, Span)>,
}

impl DraftExtensions {
    /// Reads those within the table of `resource`, or at the top of `twinblk.toml`.
    pub(super) fn read(
        &mut self,
        resource: Option<&str>,
        parent: &mut Section<'_>,
        found: &mut Findings,
    ) {
        if resource.is_none()
            && let Some(section) = parent.section("notify", "`[notify]`".to_owned(), found)
        {
            self.read.notify = NotifyTable::read(section, found);
        }
        if resource.is_none()
            && let Some(mut section) = parent.section("disk", "`[disk]`".to_owned(), found)
        {
            self.read.is_fua_disabled = section.boolean("fua", found) == Some(false);
            section.finish(found);
        }
        if let Some(resource) = resource
            && parent.boolean("unmanaged", found) == Some(true)
        {
            self.read.unmanaged.insert(resource.to_owned(), true);
        }
        let what = match resource {
            Some(_) => format!("backup of {}", parent.what()),
            None => "`[backup]`".to_owned(),
        };
        if let Some((section, span)) = parent
            .section("backup", what, found)
            .zip(parent.key_span("backup"))
        {
            let owner = resource.map(str::to_owned);
            self.backup_spans.push((owner.clone(), span));
            self.read
                .backup
                .insert(owner, BackupTable::read(section, found));
        }
    }

    /// Reads those within `[cluster]`.
    pub(super) fn read_cluster(&mut self, cluster: &mut Section<'_>, found: &mut Findings) {
        let scale = cluster.integer("timeout-scale", TIMEOUT_SCALES, found);
        self.read.timeout_scale = scale.map(|scale| scale.value).filter(|scale| *scale > 1);
    }

    /// Reads those within `[net]`.
    pub(super) fn read_net(&mut self, net: &mut Section<'_>, found: &mut Findings) {
        if let Some(word) = net.word("compression", &COMPRESSIONS, found) {
            self.read.compression = word.value;
        }
    }

    pub(super) fn set_restart(&mut self, resource: &str, restart: RestartPolicy) {
        if restart != RestartPolicy::default() {
            self.read.restart.insert(resource.to_owned(), restart);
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

    /// The backup keys of a resource, with those that it inherits.
    pub fn backup_of(&self, resource: Option<&str>) -> BackupTable {
        let of = |owner: Option<&str>| {
            self.backup
                .get(&owner.map(str::to_owned))
                .cloned()
                .unwrap_or_default()
        };
        of(resource).over(of(None))
    }

    /// After which exits the guest of a resource is started again.
    #[must_use]
    pub fn restart_of(&self, resource: &str) -> RestartPolicy {
        self.restart.get(resource).copied().unwrap_or_default()
    }

    /// The key `timeout-scale` of `[cluster]`.
    #[must_use]
    pub fn timeout_scale(&self) -> u32 {
        self.timeout_scale.unwrap_or(1)
    }

    /// The same from the `twinblk.toml` in `directory`, or the default if that is unreadable or wrong.
    #[must_use]
    pub fn timeout_scale_in(directory: &Path) -> u32 {
        let file = super::read_source(super::FileKind::Cluster, &directory.join("twinblk.toml"));
        file.map_or(1, |file| Self::of(&[file]).timeout_scale())
    }

    fn timeout_scale_entry(&self) -> Entry {
        optional(
            "timeout-scale",
            Value::Number(self.timeout_scale().into()),
            &Value::Number(1),
        )
    }

    /// The key `fua` of `[disk]`.
    #[must_use]
    pub fn allows_fua(&self) -> bool {
        !self.is_fua_disabled
    }

    /// Whether guests that do not fail over are meant to use the resource.
    #[must_use]
    pub fn is_unmanaged(&self, resource: &str) -> bool {
        self.unmanaged.contains_key(resource)
    }

    fn unmanaged_entry(&self, resource: &str) -> Entry {
        optional(
            "unmanaged",
            Value::Truth(self.is_unmanaged(resource)),
            &Value::Truth(false),
        )
    }

    fn compression_entry(&self) -> Entry {
        let value = |compression| {
            let word = COMPRESSIONS.iter().find(|it| it.1 == compression);
            text(word.map_or("", |it| it.0))
        };
        let default = value(Compression::default());
        optional("compression", value(self.compression), &default)
    }

    fn tables(&self) -> Vec<Table> {
        let table = |(owner, backup): (&Option<String>, &BackupTable)| {
            let parent = owner.iter().flat_map(|name| ["resource", name]);
            Table {
                path: parent.chain(["backup"]).map(str::to_owned).collect(),
                repeated: false,
                entries: backup.entries(),
            }
        };
        let notify = (self.notify != NotifyTable::default()).then(|| Table {
            path: vec!["notify".to_owned()],
            repeated: false,
            entries: self.notify.entries(),
        });
        // Even an empty table would change the digest, which is compared with that of older nodes.
        let disk = self.is_fua_disabled.then(|| Table {
            path: vec!["disk".to_owned()],
            repeated: false,
            entries: vec![optional("fua", Value::Truth(false), &Value::Truth(true))],
        });
        self.backup
            .iter()
            .map(table)
            .chain(notify)
            .chain(disk)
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

    /// The name of such a table in the text of a file.
    pub fn first_in(text: &str) -> Option<&'static str> {
        let top = text.parse::<toml::Table>().ok()?;
        let resources = top.get("resource").and_then(toml::Value::as_table);
        let is_written = |name: &&str| {
            top.contains_key(*name)
                || resources.is_some_and(|all| all.values().any(|it| it.get(*name).is_some()))
        };
        ["backup", "notify", "disk"].into_iter().find(is_written)
    }

    /// Whether the text of a file has a key that some versions refuse whatever its value: `[net] compression` before
    /// 0.4.0, or `[disk]`, `timeout-scale` and `unmanaged` before 0.5.0.
    pub fn has_newer_key(text: &str) -> bool {
        let top = text.parse::<toml::Table>().unwrap_or_default();
        let resources = top.get("resource").and_then(toml::Value::as_table);
        top.contains_key("disk")
            || top
                .get("cluster")
                .is_some_and(|cluster| cluster.get("timeout-scale").is_some())
            || resources
                .is_some_and(|all| all.values().any(|table| table.get("unmanaged").is_some()))
            || top
                .get("net")
                .is_some_and(|net| net.get("compression").is_some())
    }

    /// These tables, with those of `new` for the selected owners.
    pub fn with(&self, new: &Self, is_selected: impl Fn(Option<&str>) -> bool) -> Self {
        Self {
            backup: mixed(&self.backup, &new.backup, |it| is_selected(it.as_deref())),
            restart: mixed(&self.restart, &new.restart, |it| is_selected(Some(it))),
            unmanaged: mixed(&self.unmanaged, &new.unmanaged, |name| {
                is_selected(Some(name))
            }),
            notify: if is_selected(None) { new } else { self }.notify.clone(),
            compression: if is_selected(None) { new } else { self }.compression,
            is_fua_disabled: if is_selected(None) { new } else { self }.is_fua_disabled,
            timeout_scale: if is_selected(None) { new } else { self }.timeout_scale,
        }
    }

    /// The keys that have other values in `new`.
    pub fn differences(&self, new: &Self) -> Vec<super::Difference> {
        let resources = BTreeSet::from_iter(self.restart.keys().chain(new.restart.keys()));
        let unmanaged = BTreeSet::from_iter(self.unmanaged.keys().chain(new.unmanaged.keys()));
        let tables = |side: &Self| {
            let unmanaged = unmanaged.iter().map(|resource| Table {
                path: ["resource", resource].map(str::to_owned).into(),
                repeated: false,
                entries: vec![side.unmanaged_entry(resource)],
            });
            let guests = resources.iter().map(|resource| Table {
                path: ["resource", resource, "guest"].map(str::to_owned).into(),
                repeated: false,
                entries: vec![restart_entry(side.restart_of(resource))],
            });
            let cluster = Table {
                path: vec!["cluster".to_owned()],
                repeated: false,
                entries: vec![side.timeout_scale_entry()],
            };
            let net = Table {
                path: vec!["net".to_owned()],
                repeated: false,
                entries: vec![side.compression_entry()],
            };
            Vec::from_iter(
                side.tables()
                    .into_iter()
                    .chain(unmanaged)
                    .chain(guests)
                    .chain([cluster, net]),
            )
        };
        super::difference::changed_keys(&tables(self), &tables(new))
    }
}

/// The entries of `new` whose keys are selected, and the others of `old`.
fn mixed<K: Clone + Ord, V: Clone>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
    is_selected: impl Fn(&K) -> bool,
) -> BTreeMap<K, V> {
    let kept = old.iter().filter(|it| !is_selected(it.0));
    let taken = new.iter().filter(|it| is_selected(it.0));
    let all = kept.chain(taken);
    all.map(|(key, it)| (key.clone(), it.clone())).collect()
}

#[cfg(test)]
mod tests {
    use replicator::admin::ErrorId;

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

    #[test]
    fn unmanaged_is_kept_from_older_nodes() {
        assert!(Extensions::has_newer_key(
            "[resource.db]\nunmanaged = false"
        ));
        assert!(!Extensions::has_newer_key("[resource.unmanaged]"));
    }

    #[test]
    fn compression_is_dumped_with_net_and_adjusted_with_the_cluster() {
        let with = |value: &str| with_guest(&format!("[net]\ncompression = '{value}'"));
        let (usual, lz4) = (with_guest("").unwrap(), with("lz4").unwrap());
        assert_eq!(with("off").unwrap(), usual);
        assert_eq!(with("zstd").unwrap_err()[0].id, ErrorId::BadValue);
        assert_eq!(read(lz4.to_toml(false)).unwrap(), lz4);
        assert!(!usual.to_toml(false).contains("compression"));
        assert!(usual.to_toml(true).contains("compression = \"off\""));
        assert!(Extensions::has_newer_key(&usual.to_toml(true)));
        assert!(!Extensions::has_newer_key(&usual.to_toml(false)));
        let (old, new) = (&usual.extensions, &lz4.extensions);
        assert_eq!(new.compression, Compression::Lz4);
        assert_eq!(old.differences(new).len(), 1);
        assert_eq!(old.with(new, |it| it.is_some()), *old);
        assert_eq!(old.with(new, |it| it.is_none()), *new);
    }

    #[test]
    fn fua_is_on_by_default_and_its_key_is_kept_from_older_nodes() {
        let with = |value: &str| with_guest(&format!("[disk]\nfua = {value}"));
        let (usual, off) = (with_guest("").unwrap(), with("false").unwrap());
        assert_eq!(with("true").unwrap(), usual);
        with("'never'").unwrap_err();
        assert!(usual.tables().iter().all(|table| table.path != ["disk"]));
        assert_eq!(read(off.to_toml(false)).unwrap(), off);
        assert!(Extensions::has_newer_key(&off.to_toml(false)));
        let (old, new) = (&usual.extensions, &off.extensions);
        assert!(old.allows_fua() && !new.allows_fua());
        assert_eq!(old.differences(new).len(), 1);
        assert_eq!(old.with(new, |owner| owner.is_some()), *old);
        assert_eq!(old.with(new, |owner| owner.is_none()), *new);
    }

    #[test]
    fn the_timeout_scale_is_bounded_adjusted_and_kept_from_older_nodes() {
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
        assert!(Extensions::has_newer_key(&slow.to_toml(false)));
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
            assert!(
                found.iter().any(|it| it.id == ErrorId::BadValue),
                "{found:?}"
            );
        }
    }
}
