//! What a cluster must hold, and how each verb changes that. Pure.

mod action;
mod compare;
mod guest;
mod image;
mod placement;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub(crate) use action::{Action, KINDS, Kind, Outcome, Power, Verb};
pub(crate) use compare::{
    Images, Observation, SeenBackups, SeenFile, SeenResource, check_served, difference, same,
};
pub(crate) use guest::{Activity, Definition, Guest, SeenGuest};
pub(crate) use image::{BLOCK_LEN, GUEST, Image, Stamp, block_bytes};
pub(crate) use placement::{Holds, Placement, SeenPlacement, Upset, placements_after};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct World {
    pub(crate) resources: BTreeMap<String, Resource>,
    /// By the name of the resource, which they outlive.
    pub(crate) directories: BTreeMap<String, Directory>,
}

/// The volumes of a resource at one instant, by number.
pub(crate) type Content = BTreeMap<u64, Volume>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Volume {
    /// Tells it from an earlier volume with the same number.
    pub(crate) identity: u64,
    pub(crate) image: Image,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resource {
    pub(crate) volumes: Content,
    pub(crate) snapshots: BTreeMap<String, Snapshot>,
    settings: Settings,
    /// A new clone has the settings in the file of its source, which may be an edit that was never applied.
    is_new_clone: bool,
}

/// The keys of a resource that verbs change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) priority: Option<u64>,
    pub(crate) hold_down: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    content: Content,
    /// Whether each host must have a usable copy. Any usable copy must have the content.
    required: [bool; 2],
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Directory {
    /// The oldest first.
    pub(crate) backups: Vec<Backup>,
    pub(crate) is_damaged: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Backup {
    /// `None` until it is first observed.
    pub(crate) number: Option<u64>,
    pub(crate) content: Content,
    /// Whether it must verify. One that verifies must have the content.
    required: bool,
}

impl Volume {
    fn blank(identity: u64, blocks: usize) -> Self {
        let image = Image::default().resized(blocks);
        Self { identity, image }
    }
}

impl Resource {
    /// The snapshots that both hosts have.
    pub(crate) fn whole_snapshots(&self) -> Vec<(&String, &Content)> {
        let whole = self
            .snapshots
            .iter()
            .filter(|it| it.1.required == [true; 2]);
        whole.map(|(name, it)| (name, &it.content)).collect()
    }

    fn put_back(&mut self, content: &Content) {
        for (number, volume) in &mut self.volumes {
            if let Some(old) = content
                .get(number)
                .filter(|it| it.identity == volume.identity)
            {
                volume.image = old.image.resized(volume.image.blocks());
            }
        }
    }
}

impl Directory {
    /// The newest `keep` good backups stay in any case.
    fn prune(&mut self, keep: usize, succeeded: bool) {
        let good = self.backups.iter_mut().rev().filter(|it| it.required);
        good.skip(keep).for_each(|it| it.required = false);
        if succeeded && !self.is_damaged {
            self.backups
                .drain(..self.backups.len().saturating_sub(keep));
        }
    }

    /// Only the backups with these numbers have survived a damage.
    pub(crate) fn note_damage(&mut self, good: &[u64]) {
        self.is_damaged = true;
        for backup in &mut self.backups {
            backup.required &= backup.number.is_some_and(|it| good.contains(&it));
        }
    }
}

impl World {
    /// The world after `action` has taken effect; `None` if it cannot. One that has not `succeeded` may leave a
    /// snapshot on one host only, and more backups than it should.
    pub(crate) fn after(&self, action: &Action, succeeded: bool) -> Option<Self> {
        let mut world = self.clone();
        let subject = &action.resource;
        let resource = world.resources.get_mut(subject);
        match &action.verb {
            Verb::Write { volume, blocks } => {
                let image = &mut resource?.volumes.get_mut(volume)?.image;
                for &(block, stamp) in blocks {
                    *image.0.get_mut(block)? = stamp;
                }
            }
            Verb::Resize { volume, blocks } => {
                let image = &mut resource?.volumes.get_mut(volume)?.image;
                *image = (image.blocks() <= *blocks).then(|| image.resized(*blocks))?;
            }
            Verb::VolumeAdd {
                volume,
                blocks,
                identity,
            } => {
                let entry = resource?.volumes.entry(*volume);
                if entry
                    .or_insert(Volume::blank(*identity, *blocks))
                    .image
                    .blocks()
                    != *blocks
                {
                    return None;
                }
            }
            Verb::VolumeDel { volume } => drop(resource?.volumes.remove(volume)),
            Verb::SnapshotCreate { name } => {
                let resource = resource?;
                let (content, required) = (resource.volumes.clone(), [succeeded; 2]);
                resource
                    .snapshots
                    .insert(name.clone(), Snapshot { content, required });
            }
            Verb::SnapshotRemove { name } if succeeded => drop(resource?.snapshots.remove(name)),
            Verb::SnapshotRemove { name } => {
                resource?.snapshots.get_mut(name)?.required = [false; 2]
            }
            Verb::Rollback { content, .. } | Verb::Restore { content, .. } => {
                resource?.put_back(content)
            }
            Verb::Clone { content, new, .. } => {
                world.create(new, content.values().cloned())?;
                world.resources.get_mut(new)?.is_new_clone = true;
            }
            Verb::Backup { full, keep } => {
                let directory = world.directories.entry(subject.clone()).or_default();
                directory.backups.push(Backup {
                    number: None,
                    content: resource?.volumes.clone(),
                    // Only with a retention does an incremental backup verify the data of its chain.
                    required: *full || !directory.is_damaged,
                });
                directory.prune(keep.unwrap_or(usize::MAX), succeeded);
            }
            Verb::Prune { keep } => world.directories.get_mut(subject)?.prune(*keep, succeeded),
            Verb::Apply { priority, .. } => resource?.settings.priority = Some(*priority),
            Verb::Set { seconds } => resource?.settings.hold_down = Some(format!("{seconds}s")),
            Verb::Move { .. } | Verb::ReplaceDisk | Verb::Start | Verb::Stop { .. } => {
                resource.map(drop)?
            }
            Verb::Virsh(_) | Verb::Drain { .. } | Verb::ClusterStop | Verb::NodeReplace { .. } => {}
            // `create` can be repeated: it succeeds, and changes nothing, if the resource is as it would make it.
            Verb::Create { blocks } => match resource {
                Some(it) => {
                    // It changes nothing. Further volumes may have been added since it made the first one.
                    let (_, first) = it.volumes.first_key_value()?;
                    (first.image.blocks() == *blocks).then_some(())?;
                }
                None => world.create(subject, [Volume::blank(0, *blocks)])?,
            },
            Verb::Remove => {
                let removed = world.resources.remove(subject);
                if removed.is_some_and(|it| !it.whole_snapshots().is_empty()) {
                    return None;
                }
            }
        }
        Some(world)
    }

    fn create(&mut self, name: &str, volumes: impl IntoIterator<Item = Volume>) -> Option<()> {
        let resource = Resource {
            volumes: (0..).zip(volumes).collect(),
            ..Resource::default()
        };
        let old = self.resources.insert(name.to_owned(), resource);
        old.is_none().then_some(())
    }

    /// Whether `action` has something to do, and no reason to be refused.
    pub(crate) fn expects_success(&self, action: &Action) -> bool {
        let Some(after) = self.after(action, true) else {
            return false;
        };
        let resource = self.resources.get(&action.resource);
        let has =
            |name| resource.is_some_and(|it| it.whole_snapshots().iter().any(|it| it.0 == name));
        let directory = self.directories.get(&action.resource);
        match &action.verb {
            Verb::SnapshotCreate { name } => !has(name),
            Verb::Rollback { name, .. } | Verb::Clone { name, .. } => has(name),
            Verb::Restore { number, .. } => {
                directory.is_some_and(|it| it.backups.iter().any(|it| it.number == Some(*number)))
            }
            Verb::Backup { .. } | Verb::Prune { .. } => directory.is_none_or(|it| !it.is_damaged),
            Verb::Move { .. }
            | Verb::ReplaceDisk
            | Verb::Start
            | Verb::Virsh(_)
            | Verb::Stop { .. }
            | Verb::Drain { .. }
            | Verb::ClusterStop
            | Verb::NodeReplace { .. } => true,
            _ => after != *self,
        }
    }

    /// The same world, if `host` was away during `action` and has missed its snapshot.
    pub(crate) fn missed_by(&self, host: usize, action: &Action) -> Option<Self> {
        let Verb::SnapshotCreate { name } = &action.verb else {
            return None;
        };
        let mut world = self.clone();
        let snapshot = world
            .resources
            .get_mut(&action.resource)?
            .snapshots
            .get_mut(name)?;
        let is_whole = snapshot.required == [true; 2];
        snapshot.required[host] = false;
        is_whole.then_some(world)
    }

    /// A new machine need not know the snapshots of the old one.
    pub(crate) fn note_replaced(&mut self, host: usize) {
        let all = self
            .resources
            .values_mut()
            .flat_map(|it| it.snapshots.values_mut());
        all.for_each(|snapshot| snapshot.required[host] = false);
    }
}

/// The worlds that may follow from any of `worlds` by one or two concurrent actions.
pub(crate) fn successors(worlds: &[World], outcomes: &[Outcome]) -> Vec<World> {
    let step = |before: Vec<World>, outcome: &Outcome| {
        // In a damaged directory, an incremental backup may still be as good as a full one, and displace an older one.
        let mut at_best = outcome.action.clone();
        if let Verb::Backup { full, .. } = &mut at_best.verb {
            *full = true;
        }
        let changed = before.iter().flat_map(|world| {
            let [plain, best] =
                [&outcome.action, &at_best].map(|it| world.after(it, outcome.succeeded));
            let best = best.filter(|it| Some(it) != plain.as_ref());
            plain.into_iter().chain(best)
        });
        let unchanged = before.iter().filter(|_| !outcome.succeeded).cloned();
        unchanged.chain(changed).collect()
    };
    let forwards = outcomes.iter().fold(worlds.to_vec(), step);
    let backwards = outcomes.iter().rfold(worlds.to_vec(), step);
    let mut all = Vec::new();
    for world in forwards.into_iter().chain(backwards) {
        if !all.contains(&world) {
            all.push(world);
        }
    }
    all
}
