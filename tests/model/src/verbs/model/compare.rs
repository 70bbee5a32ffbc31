//! What was found in a cluster, and whether a world explains it.

use std::collections::BTreeMap;
use std::fmt::Debug;

use testkit::cluster::NAMES;
use testkit::error::{Result, TestError};

use super::{Backup, Content, Directory, Image, Resource, Settings, World};

/// By volume number.
pub(crate) type Images = BTreeMap<u64, Image>;

#[derive(Default)]
pub(crate) struct Observation {
    pub(crate) resources: BTreeMap<String, SeenResource>,
    pub(crate) directories: BTreeMap<String, SeenBackups>,
}

#[derive(Default)]
pub(crate) struct SeenResource {
    /// What a client reads.
    pub(crate) served: Images,
    pub(crate) replicas: [Images; 2],
    pub(crate) files: [SeenFile; 2],
    /// Each listed snapshot, with its usable copies.
    pub(crate) snapshots: BTreeMap<String, [Option<Images>; 2]>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SeenFile {
    pub(crate) blocks: BTreeMap<u64, usize>,
    pub(crate) settings: Settings,
    pub(crate) layout: Option<String>,
}

#[derive(Default)]
pub(crate) struct SeenBackups {
    /// Those that `backup verify` accepts, by number.
    pub(crate) good: BTreeMap<u64, Images>,
    pub(crate) is_damaged: bool,
}

/// The only [`TestError::Violation`] of this test: the cluster is not as the model has it.
pub(crate) fn difference(place: &str, found: impl Debug, expected: impl Debug) -> TestError {
    let text = format!("{place}: found {found:?}, but the model has {expected:?}");
    TestError::Violation(text)
}

pub(crate) fn same<T: Debug + PartialEq>(place: &str, found: T, expected: T) -> Result<()> {
    match found == expected {
        true => Ok(()),
        false => Err(difference(place, found, expected)),
    }
}

fn same_image(place: &str, found: &Image, expected: &Image) -> Result<()> {
    same(
        &format!("{place}, blocks"),
        found.blocks(),
        expected.blocks(),
    )?;
    match (0..found.blocks()).find(|&it| found.0[it] != expected.0[it]) {
        Some(it) => same(&format!("{place}, block {it}"), found.0[it], expected.0[it]),
        None => Ok(()),
    }
}

fn same_content(place: &str, found: &Images, expected: &Content) -> Result<()> {
    same(
        &format!("{place}, volumes"),
        Vec::from_iter(found.keys()),
        Vec::from_iter(expected.keys()),
    )?;
    found.iter().try_for_each(|(number, image)| {
        same_image(
            &format!("{place}, volume {number}"),
            image,
            &expected[number].image,
        )
    })
}

/// Checks that a volume which a client could read is that of one of `worlds`, and so not half written.
pub(crate) fn check_served(worlds: &[World], name: &str, number: u64, found: &Image) -> Result<()> {
    // A clone is empty before the copy begins.
    let is_new = worlds.iter().any(|it| !it.resources.contains_key(name));
    if is_new && found.written().is_empty() {
        return Ok(());
    }
    let place = format!("{name} as served, volume {number}");
    let volumes = worlds
        .iter()
        .filter_map(|it| it.resources.get(name)?.volumes.get(&number));
    let compared = volumes.map(|it| same_image(&place, found, &it.image));
    compared.fold(Err(difference(&place, "a volume", "none")), Result::or)
}

impl World {
    /// Checks that this world explains `seen`. The result has what was left open decided as it was seen.
    pub(crate) fn confirmed(&self, seen: &Observation) -> Result<Self> {
        let mut world = self.clone();
        same(
            "resources",
            Vec::from_iter(seen.resources.keys()),
            Vec::from_iter(self.resources.keys()),
        )?;
        for (name, resource) in &mut world.resources {
            resource.confirm(name, &seen.resources[name])?;
        }
        for name in seen.directories.keys() {
            world.directories.entry(name.clone()).or_default();
        }
        for (name, directory) in &mut world.directories {
            directory.confirm(
                name,
                seen.directories
                    .get(name)
                    .unwrap_or(&SeenBackups::default()),
            )?;
        }
        Ok(world)
    }
}

impl Resource {
    fn confirm(&mut self, name: &str, seen: &SeenResource) -> Result<()> {
        same_content(&format!("{name} as served"), &seen.served, &self.volumes)?;
        if std::mem::take(&mut self.is_new_clone) {
            self.settings = seen.files[0].settings.clone();
        }
        let file = SeenFile {
            blocks: self
                .volumes
                .iter()
                .map(|(&nr, it)| (nr, it.image.blocks()))
                .collect(),
            settings: self.settings.clone(),
            layout: seen.files[0].layout.clone(),
        };
        for (host, node) in NAMES[..2].iter().enumerate() {
            same_content(
                &format!("{name} on the disks of {node}"),
                &seen.replicas[host],
                &self.volumes,
            )?;
            same(&format!("{name}.toml on {node}"), &seen.files[host], &file)?;
            for (label, snapshot) in &mut self.snapshots {
                let place = format!("snapshot {label} of {name} on {node}");
                let copy = seen.snapshots.get(label).and_then(|it| it[host].as_ref());
                match copy {
                    Some(images) => same_content(&place, images, &snapshot.content)?,
                    None => same(
                        &format!("{place} is usable"),
                        false,
                        snapshot.required[host],
                    )?,
                }
                snapshot.required[host] = copy.is_some();
            }
        }
        self.snapshots
            .retain(|label, _| seen.snapshots.contains_key(label));
        // An interrupted backup may leave its own snapshot.
        let labels = seen
            .snapshots
            .keys()
            .filter(|it| !it.starts_with("backup-"));
        same(
            &format!("snapshots of {name}"),
            Vec::from_iter(labels),
            Vec::from_iter(self.snapshots.keys()),
        )
    }
}

impl Directory {
    fn confirm(&mut self, name: &str, seen: &SeenBackups) -> Result<()> {
        if seen.is_damaged {
            same(
                &format!("a backup of {name} is damaged"),
                true,
                self.is_damaged,
            )?;
        }
        self.is_damaged = seen.is_damaged;
        let expected = Vec::from_iter(self.backups.iter().map(|it| (it.number, it.required)));
        let place = format!("good backups of {name} (number, required)");
        let other_backups = || difference(&place, seen.good.keys(), &expected);
        // From the newest, since a new backup is known only by its position.
        let mut good = seen.good.iter().rev().peekable();
        let newest_known = self.backups.iter().filter_map(|it| it.number).max();
        let mut required_new = expected.iter().filter(|it| **it == (None, true)).count();
        for backup in std::mem::take(&mut self.backups).into_iter().rev() {
            required_new -= usize::from(backup.number.is_none() && backup.required);
            let new = good.clone().filter(|it| Some(*it.0) > newest_known).count();
            match good.next_if(|it| backup.number.map_or(new > required_new, |nr| nr == *it.0)) {
                Some((&number, images)) => {
                    same_content(
                        &format!("backup {number} of {name}"),
                        images,
                        &backup.content,
                    )?;
                    self.backups.insert(
                        0,
                        Backup {
                            number: Some(number),
                            required: true,
                            ..backup
                        },
                    );
                }
                None if backup.required => return Err(other_backups()),
                None => {}
            }
        }
        good.next().map_or(Ok(()), |_| Err(other_backups()))
    }
}
