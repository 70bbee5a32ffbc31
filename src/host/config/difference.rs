//! Compares two configurations key by key, and works out which changes a running resource can take (`twinadm adjust`).
//!
//! A key is *live* if it may change without a restart. The `with_*_of` methods return the running configuration with
//! only one permitted kind of change taken from the new one. The *row* is the single address space that holds all
//! volumes of a resource, in *segments*. The *view*, the voters' committed state of the resource, records its size.
//!
//! *Internal* metadata lie on the disk of volume 0, right behind its `size`, so that size cannot change. Two further
//! checks for `adjust` are at the end: whether a guest stays the same, and whether a device would be used twice.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use replicator::types::NodeId;

use super::canonical::{Table, toml_text};
use super::keys;
use super::keys::{Config, GuestConfig, ResourceConfig};
use super::types::VolumeConfig;

/// One difference between an old and a new configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Only the new configuration has this resource.
    Added(String),
    /// Only the old configuration has this resource.
    Removed(String),
    /// A key has another value.
    Key {
        /// The resource that the key belongs to; `None`: the cluster.
        resource: Option<String>,
        /// Its full name, such as `net.timeout` or `vm-web.volume[0].disk`.
        key: String,
        /// Its old value as TOML; `None`: it had none.
        from: Option<String>,
        /// Its new value as TOML; `None`: it has none.
        to: Option<String>,
    },
}

impl Difference {
    /// The resource that the difference is about; `None`: the cluster.
    pub fn resource(&self) -> Option<&str> {
        match self {
            Self::Added(name) | Self::Removed(name) => Some(name),
            Self::Key { resource, .. } => resource.as_deref(),
        }
    }
}

impl Config {
    /// How `new` differs from this configuration: added resources, removed ones, then keys by name.
    pub fn differences(&self, new: &Self) -> Vec<Difference> {
        let mut found: Vec<_> = new
            .resources
            .iter()
            .filter(|added| self.resource(&added.name).is_none())
            .map(|added| Difference::Added(added.name.clone()))
            .collect();
        let gone = self.resources.iter();
        let gone = gone.filter(|old| new.resource(&old.name).is_none());
        found.extend(gone.map(|old| Difference::Removed(old.name.clone())));
        let in_both = |name: &str| self.resource(name).is_some() && new.resource(name).is_some();
        let keys = changed_keys(&self.tables(), &new.tables()).into_iter();
        found.extend(keys.filter(|key| key.resource().is_none_or(in_both)));
        found
    }
}

/// The keys that differ, by name.
fn changed_keys(old: &[Table], new: &[Table]) -> Vec<Difference> {
    let (old, new) = (values_by_key(old), values_by_key(new));
    let keys = BTreeSet::from_iter(old.keys().chain(new.keys())).into_iter();
    let changed = keys.filter(|at| old.get(at) != new.get(at));
    let difference = |at: &KeyPath| Difference::Key {
        resource: at.resource.clone(),
        key: at.key.clone(),
        from: old.get(at).cloned(),
        to: new.get(at).cloned(),
    };
    changed.map(difference).collect()
}

/// Each key with its value, defaults included.
fn values_by_key(tables: &[Table]) -> BTreeMap<KeyPath, String> {
    let mut values = BTreeMap::new();
    let runs = tables.chunk_by(|one, next| one.path == next.path);
    for (nr, table) in runs.flat_map(|run| run.iter().enumerate()) {
        let (resource, prefix) = owner_and_prefix(table, nr);
        for entry in &table.entries {
            let key = match prefix.is_empty() {
                true => entry.key.to_owned(),
                false => format!("{prefix}.{}", entry.key),
            };
            let at = KeyPath {
                resource: resource.clone(),
                key,
            };
            values.insert(at, toml_text(&entry.value));
        }
    }
    values
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct KeyPath {
    resource: Option<String>,
    key: String,
}

/// The resource of a table, and the prefix of its keys' full names. `nr` counts the tables with its name.
fn owner_and_prefix(table: &Table, nr: usize) -> (Option<String>, String) {
    let path: Vec<&str> = table.path.iter().map(String::as_str).collect();
    match path[..] {
        ["resource", name, ..] if table.repeated => (
            Some(name.to_owned()),
            format!("{}[{nr}]", path[1..].join(".")),
        ),
        ["resource", name, ..] => (Some(name.to_owned()), path[1..].join(".")),
        _ => (None, path.join(".")),
    }
}

/// Whether a key of the cluster (see [`Difference::Key`]) may change while the daemon runs.
pub fn is_live_cluster_key(key: &str) -> bool {
    match key.split_once('.').zip(key.rsplit_once('.')) {
        Some((("resource", _), _)) | None => false,
        Some(((table, _), (_, name))) => keys::is_live(table, name),
    }
}

impl ResourceConfig {
    /// This configuration with those values of `new` that may change while the resource is up.
    ///
    /// `None` if everything that differs may change: take `new` as it is then.
    pub fn with_live_values_of(&self, new: &Self) -> Option<Self> {
        let mut mixed = self.clone();
        mixed.protocol = new.protocol;
        mixed.ahead = new.ahead;
        mixed.prefer = new.prefer;
        mixed.take_live_keys(new);
        mixed.backup.clone_from(&new.backup);
        mixed.nbd_allow.clone_from(&new.nbd_allow);
        mixed.guest.clone_from(&new.guest);
        // Only the volume of the last segment has a free size: the others end where the next segment begins.
        let growing = |of: &Self| {
            let row = of.row();
            row.growing().map(|place| row.starts()[place].0)
        };
        let id = growing(self).filter(|id| growing(new) == Some(*id) && self.layout == new.layout);
        // Take that volume's new size if the layout is unchanged, unless internal metadata lie behind it.
        if let Some(own) = mixed
            .volumes
            .iter_mut()
            .find(|volume| Some(volume.id) == id)
            && let Some(known) = new.volumes.iter().find(|volume| volume.id == own.id)
            && !(self.has_internal_meta() && own.id.0 == 0)
        {
            own.size = known.size;
        }
        (mixed != *new).then_some(mixed)
    }

    /// This configuration with the paths that `new` has for the disks of `node`. This node never opens the peer's
    /// disks, so their paths may change at any time.
    pub fn with_paths_of(&self, new: &Self, node: NodeId) -> Self {
        let mut mixed = self.clone();
        for (volume, known) in mixed.volumes.iter_mut().zip(&new.volumes) {
            if volume.id == known.id {
                volume.replicas[node.index()].clone_from(&known.replicas[node.index()]);
            }
        }
        // Metadata that become internal are found by `size`, which may have been written together with them.
        if let ([only], [known]) = (&mut mixed.volumes[..], &new.volumes[..])
            && !self.has_internal_meta()
            && only.replica(node).meta.is_none()
        {
            only.size = known.size;
        }
        mixed
    }

    /// This configuration with the live values of `new` and the volumes that it appends. `None` unless `new` has the
    /// same volumes, followed by at least one more.
    ///
    /// Only the `size` of the present last volume may differ, since the view records where it really ends. Even that is
    /// fixed if internal metadata lie behind the volume.
    pub fn with_appended_volumes_of(&self, new: &Self) -> Option<Self> {
        let (known, further) = new.volumes.split_at_checked(self.volumes.len())?;
        let last = self.volumes.len().checked_sub(1)?;
        let is_same = |(nr, old): (usize, &VolumeConfig)| {
            let may_resize = nr == last && (nr > 0 || !self.has_internal_meta());
            let size = if may_resize { known[nr].size } else { old.size };
            let old = VolumeConfig {
                size,
                ..old.clone()
            };
            old == known[nr]
        };
        if further.is_empty() || !self.volumes.iter().enumerate().all(is_same) {
            return None;
        }
        let live = self.with_live_values_of(new);
        let mut mixed = live.unwrap_or_else(|| new.clone());
        mixed.volumes.clone_from(&new.volumes);
        Some(mixed)
    }

    /// This configuration with the live values of `new` and without the last volumes, which `new` lacks. `None` if
    /// the volumes differ in anything else. Whether volumes may be dropped depends on the view.
    pub fn without_last_volumes_of(&self, new: &Self) -> Option<Self> {
        // Seen from `new`, the volumes to drop are further ones.
        new.with_appended_volumes_of(self)?;
        let mut mixed = self.with_live_values_of(new)?;
        mixed.volumes.clone_from(&new.volumes);
        Some(mixed)
    }

    /// Splits the full name of a volume's key (see [`Difference::Key`]) into the volume's index, from 0, and the key
    /// itself.
    pub fn volume_key<'k>(&self, key: &'k str) -> Option<(usize, &'k str)> {
        let own = key.strip_prefix(&self.name)?.strip_prefix(".volume[")?;
        let (nr, key) = own.split_once("].")?;
        Some((nr.parse().ok()?, key))
    }

    /// The device or file on `node` that a key (see [`Difference::Key`]) is about.
    pub fn device(&self, key: &str, node: NodeId) -> Option<&Path> {
        let (nr, own) = self.volume_key(key)?;
        let paths = self.volumes.get(nr)?.replica(node);
        match own {
            "disk" => Some(&paths.disk),
            "meta" => paths.meta.as_deref(),
            _ => None,
        }
    }

    /// Whether a key (see [`Difference::Key`]) may change while the resource is up.
    pub fn is_live(&self, key: &str) -> bool {
        let own = key
            .strip_prefix(&self.name)
            .and_then(|rest| rest.strip_prefix('.'));
        let is_live = |own: &str| match own.split_once('.') {
            Some((table, name)) => keys::is_live(&format!("resource.{table}"), name),
            None => keys::is_live("resource", own),
        };
        own.is_some_and(is_live) || self.is_size(key)
    }

    /// Whether a key decides which volumes there are, or where one of them starts. That is fixed when the metadata
    /// are created.
    pub fn is_fixed(&self, new: &Self, key: &str) -> bool {
        let Some((nr, key)) = self.volume_key(key) else {
            return key.strip_prefix(&self.name) == Some(".layout");
        };
        if self.layout.is_some() && key == "size" {
            return self.row() != new.row();
        }
        let id = |of: &Self| of.volumes.get(nr).map(|volume| volume.id);
        // A volume's size is fixed if another volume, or internal metadata, begin where it ends.
        let last = self.volumes.len().max(new.volumes.len()).saturating_sub(1);
        let has_data_behind = nr < last || (nr == 0 && self.has_internal_meta());
        id(self) != id(new) || key == "size" && has_data_behind
    }

    /// Whether a key is the `size` of a volume, which counts when the metadata are created: a change resizes nothing.
    pub fn is_size(&self, key: &str) -> bool {
        let own = key.strip_prefix(&self.name);
        own.is_some_and(|own| own.starts_with(".volume[") && own.ends_with("].size"))
    }
}

/// Whether both configurations describe the same guest or service, even if they differ in how it is started, stopped or
/// migrated.
pub fn is_same_guest(guest: &GuestConfig, other: &GuestConfig) -> bool {
    guest.domain == other.domain && guest.qemu == other.qemu && guest.service == other.service
}

/// A device that is configured twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsedTwice {
    /// The device or file.
    pub path: PathBuf,
    /// A resource that uses it.
    pub first: String,
    /// The other resource that uses it; it may be the same one.
    pub second: String,
}

/// Finds a device that is used twice on `node`. Each configuration is checked for that when it is parsed, but
/// `adjust` mixes the resources of two.
pub fn device_used_twice(resources: &[ResourceConfig], node: NodeId) -> Option<UsedTwice> {
    let mut seen = BTreeMap::new();
    if !node.is_data() {
        return None;
    }
    for resource in resources {
        for volume in &resource.volumes {
            let paths = volume.replica(node);
            let is_first = resource.volumes.first() == Some(volume);
            // One metadata area serves all volumes of a resource.
            for path in [&paths.disk]
                .into_iter()
                .chain(paths.meta.as_ref().filter(|_| is_first))
            {
                if let Some(first) = seen.insert(path, &resource.name) {
                    return Some(UsedTwice {
                        path: path.clone(),
                        first: first.clone(),
                        second: resource.name.clone(),
                    });
                }
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{FileKind, SourceFile, parse};

    const BASE: &str = r#"
config-version = 1
[cluster]
name = "lab"
[node.a]
address = ["127.0.0.1:1"]
[node.b]
address = ["127.0.0.1:2"]
[net]
tls = "off"
[resource.one]
[[resource.one.volume]]
id = 0
disk = "/dev/one"
meta = "/dev/one.md"
[resource.two]
[[resource.two.volume]]
id = 0
disk = "/dev/two"
meta = "/dev/two.md"
"#;

    fn config(text: &str) -> Config {
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: "lab.toml".to_owned(),
            text: text.to_owned(),
        };
        parse(&[file]).unwrap().config
    }

    fn key(resource: Option<&str>, key: &str, from: &str, to: &str) -> Difference {
        Difference::Key {
            resource: resource.map(str::to_owned),
            key: key.to_owned(),
            from: Some(from.to_owned()),
            to: Some(to.to_owned()),
        }
    }

    #[test]
    fn every_difference_is_named_with_both_values() {
        let old = config(BASE);
        assert_eq!(old.differences(&old), []);
        let new = BASE
            .replace("tls = \"off\"", "tls = \"off\"\ntimeout = \"5s\"")
            .replace("/dev/two.md", "/dev/2.md")
            .replace("[resource.one]", "[resource.one]\nfailover = \"manual\"");
        let found = old.differences(&config(&new));
        let wanted = [
            key(None, "net.timeout", "\"3s\"", "\"5s\""),
            key(Some("one"), "one.failover", "\"auto\"", "\"manual\""),
            key(
                Some("two"),
                "two.volume[0].meta",
                "\"/dev/two.md\"",
                "\"/dev/2.md\"",
            ),
        ];
        assert_eq!(found, wanted);
    }

    #[test]
    fn resources_come_and_go_as_a_whole() {
        let (old, new) = (config(BASE), config(&BASE.replace("one", "three")));
        let found = old.differences(&new);
        let wanted = [
            Difference::Added("three".to_owned()),
            Difference::Removed("one".to_owned()),
        ];
        assert_eq!(found, wanted);
    }

    #[test]
    fn what_is_up_takes_live_values_alone() {
        let old = config(BASE);
        let live = BASE.replace("[resource.one]", "[resource.one]\nfailover = \"manual\"");
        let (one, new) = (&old.resources[0], config(&live));
        assert_eq!(one.with_live_values_of(&new.resources[0]), None);
        let both = config(&live.replace("/dev/one.md", "/dev/1.md"));
        let mixed = one.with_live_values_of(&both.resources[0]).unwrap();
        assert_eq!(mixed.failover, both.resources[0].failover);
        assert_eq!(mixed.volumes, one.volumes);
        for difference in old.differences(&both) {
            let Difference::Key { key, .. } = difference else {
                panic!("{difference:?}");
            };
            assert_eq!(one.is_live(&key), key.ends_with(".failover"), "{key}");
        }
    }

    #[test]
    fn the_other_nodes_disks_are_taken_by_name() {
        let old = config(BASE);
        let new = BASE.replace("\"/dev/one\"", "{ a = \"/dev/one\", b = \"/dev/new\" }");
        let new = config(&new);
        let (old, new) = (&old.resources[0], &new.resources[0]);
        assert!(old.with_live_values_of(new).is_some(), "it is no live key");
        let here = old.with_paths_of(new, NodeId::B);
        assert_eq!(here.with_live_values_of(new), None);
        assert_eq!(old.with_paths_of(new, NodeId::A), *old);
    }

    #[test]
    fn where_volumes_start_is_not_changed_and_only_the_last_one_grows() {
        let volumes = |sizes: &[&str]| {
            let tables = (0..).zip(sizes).map(|(nr, size)| {
                let meta = if nr == 0 { "meta = \"/m\"\n" } else { "" };
                format!(
                    "[[resource.one.volume]]\nid = {nr}\nsize = \"{size}\"\ndisk = \"/{nr}\"\n{meta}"
                )
            });
            let (before, after) = BASE.split_once("[[resource.one.volume]]").unwrap();
            let (_, after) = after.split_once("[resource.two]").unwrap();
            let all: String = tables.collect();
            config(&format!("{before}{all}[resource.two]{after}"))
        };
        let old = volumes(&["4MiB", "4MiB"]);
        let one = &old.resources[0];
        let fixed = |new: &Config| {
            let keys = old.differences(new).into_iter().map(|it| match it {
                Difference::Key { key, .. } => key,
                other => panic!("{other:?}"),
            });
            let fixed = |key: &String| one.is_fixed(&new.resources[0], key);
            keys.filter(fixed).collect::<Vec<_>>()
        };
        let longer = volumes(&["4MiB", "8MiB"]);
        assert_eq!(fixed(&longer), [""; 0]);
        assert_eq!(one.with_live_values_of(&longer.resources[0]), None);
        let shifted = volumes(&["8MiB", "4MiB"]);
        assert_eq!(fixed(&shifted), ["one.volume[0].size"]);
        assert_eq!(
            one.with_live_values_of(&shifted.resources[0]).as_ref(),
            Some(one)
        );
        // Further volumes come behind the present ones, of which only the last may have another size.
        let further = |sizes: &[&str]| {
            let new = volumes(sizes);
            let wider = one.with_appended_volumes_of(&new.resources[0]);
            wider
                .inspect(|it| assert_eq!(*it, new.resources[0]))
                .is_some()
        };
        assert!(further(&["4MiB", "4MiB", "4MiB"]) && further(&["4MiB", "8MiB", "4MiB", "4MiB"]));
        assert!(
            !further(&["4MiB", "4MiB"])
                && !further(&["8MiB", "4MiB", "4MiB"])
                && !further(&["4MiB"])
        );
        let more = volumes(&["4MiB", "4MiB", "4MiB"]);
        let of_third = ["disk", "id", "size"].map(|key| format!("one.volume[2].{key}"));
        assert_eq!(fixed(&more), of_third);
        assert_eq!(
            one.with_live_values_of(&more.resources[0]).as_ref(),
            Some(one)
        );
    }

    #[test]
    fn a_device_in_two_readings_is_found() {
        let old = config(BASE);
        let both = |one: &Config, two: &Config| {
            let resources = [one.resources[0].clone(), two.resources[1].clone()];
            device_used_twice(&resources, NodeId::B)
        };
        assert_eq!(both(&old, &old), None);
        let new = config(
            &BASE
                .replace("/dev/one", "/dev/1")
                .replace("/dev/two.md", "/dev/one"),
        );
        let twice = both(&old, &new).unwrap();
        assert_eq!(
            (twice.first.as_str(), twice.second.as_str()),
            ("one", "two")
        );
        assert_eq!(both(&new, &new), None);
    }
}
