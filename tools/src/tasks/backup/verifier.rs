//! Verifies backups: the *structure* of each qcow2 image (header, tables, refcounts), and each data cluster against the
//! digest that the backup recorded for it.
//!
//! An image's backing files are the images of earlier backups; together they form a *chain*. A [`Verifier`] remembers
//! the backups that it has found good, and does not read their images again. So, asked oldest first, it reads each
//! image once. [`check_restorable`] and [`extensible`] are the lighter checks before a restore and before an
//! incremental backup.

use std::collections::{BTreeMap, BTreeSet};

use twinblk_api::ErrorReport;

use super::chain::Chain;
use super::directory::{Directory, Manifest, Part, VolumeRecord};
use super::error::{Result, damage_of, damaged};
use super::guest;
use super::stack::DEPTH_MAX;

/// A progress callback, which gets the number of bytes of each read. It may sleep for a rate limit, or fail at Ctrl-C.
pub(super) type Advance<'a> = &'a mut dyn FnMut(u64) -> Result<()>;

/// An image: the number of its backup, and its volume.
pub(super) type ImageId = (u32, u16);

pub(super) struct Verifier<'a> {
    dir: &'a Directory,
    /// The result for each backup that was checked: its damage, or `None` if it is good.
    verdicts: BTreeMap<u32, Option<ErrorReport>>,
    /// The volumes that are good, with the lengths of their chains.
    verified_volumes: BTreeMap<ImageId, (VolumeRecord, usize)>,
    /// The images whose structure is good, each with the number of the backup that holds its backing file.
    checked_images: BTreeMap<ImageId, Option<u32>>,
    /// Volume and cluster of each digest mismatch. Later backups usually share that cluster, so it is read first.
    bad_clusters: BTreeSet<(u16, u64)>,
}

impl<'a> Verifier<'a> {
    pub(super) fn new(dir: &'a Directory) -> Self {
        Self {
            dir,
            verdicts: BTreeMap::new(),
            verified_volumes: BTreeMap::new(),
            checked_images: BTreeMap::new(),
            bad_clusters: BTreeSet::new(),
        }
    }

    /// The damage of a backup; `None` if it is good. An error means that this is unknown.
    pub(super) fn damage(
        &mut self,
        number: u32,
        advance: Advance<'_>,
    ) -> Result<Option<ErrorReport>> {
        if !self.verdicts.contains_key(&number) {
            let verdict = damage_of(self.check(number, advance))?.err();
            self.verdicts.insert(number, verdict);
        }
        Ok(self.verdicts[&number].clone())
    }

    /// The damaged backups that were found so far.
    pub(super) fn damaged(&self) -> Vec<(u32, ErrorReport)> {
        self.verdicts
            .iter()
            .filter_map(|(number, it)| Some((*number, it.clone()?)))
            .collect()
    }

    /// An upper bound for the bytes still to be read: the sizes of the images that were not checked yet.
    pub(super) fn unread_bytes(&self) -> Result<u64> {
        let images = self.dir.images()?.into_iter();
        let unread = images.filter(|image| !self.checked_images.contains_key(image));
        let files = unread.flat_map(|image| self.dir.image(image).metadata());
        Ok(files.map(|it| it.len()).fold(0, u64::saturating_add))
    }

    pub(super) fn backing_files(&self) -> &BTreeMap<ImageId, Option<u32>> {
        &self.checked_images
    }

    /// Sets or clears each checked backup's "damaged" marker file, so that the next backup does not build on damage.
    /// Errors are ignored, since the directory may be read-only.
    pub(super) fn record(&self) {
        for (number, damage) in &self.verdicts {
            self.dir
                .set_marker(*number, Part::Damaged, damage.is_some())
                .ok();
        }
    }

    fn check(&mut self, number: u32, advance: Advance<'_>) -> Result<()> {
        let manifest = self.dir.manifest(number)?;
        let is_unlisted = |it: &ImageId| it.0 == number && manifest.volume(it.1).is_none();
        if let Some((_, volume)) = self.dir.images()?.into_iter().find(is_unlisted) {
            let why = format!("it lacks volume {volume}, which has an image");
            return Err(damaged(&self.dir.file(number, Part::Manifest), why));
        }
        if let Some(record) = &manifest.guest {
            guest::load(self.dir, number, record)?;
        }
        manifest
            .volumes
            .iter()
            .try_for_each(|it| self.check_volume(number, it, advance))
    }

    /// Checks one volume of backup `number`: the length of its chain, the structure of each image, and the data.
    /// Clusters that come from an already verified backup (the chain's `floor`) are not read again.
    fn check_volume(
        &mut self,
        number: u32,
        record: &VolumeRecord,
        advance: Advance<'_>,
    ) -> Result<()> {
        let volume = record.volume;
        let verified = |number| self.verified_volumes.get(&(number, volume));
        let open =
            || Chain::open_above(self.dir, number, record, |it| verified(it).map(|it| &it.0));
        let mut chain = open()?;
        let stack = &chain.stack;
        let depth = stack.layers.len() + stack.floor.and_then(verified).map_or(0, |it| it.1);
        if depth > DEPTH_MAX {
            return Err(damaged(&stack.top().path, "its chain is too long"));
        }
        let mut backing = stack.floor;
        for layer in stack.layers.iter().rev() {
            if self.checked_images.get(&(layer.number, volume)) != Some(&backing) {
                // The page cache may still have what the storage has lost since an earlier verification.
                layer.image.evict();
                layer.image.check_structure()?;
                self.checked_images.insert((layer.number, volume), backing);
            }
            backing = Some(layer.number);
        }
        // A quick first pass reads only the clusters that were bad in earlier backups, to fail early on inherited
        // damage.
        if stack.layers.len() > 1 && !self.bad_clusters.is_empty() {
            while let Some(stored) = chain.next_stored()? {
                if self.bad_clusters.contains(&(volume, stored.cluster)) {
                    chain.read(stored)?;
                }
            }
            drop(chain);
            chain = open()?;
        }
        chain.read_all(|cluster, data| {
            if data.is_err() {
                self.bad_clusters.insert((volume, cluster));
            }
            advance(data?.len() as u64)
        })?;
        self.verified_volumes
            .insert((number, volume), (record.clone(), depth));
        Ok(())
    }
}

/// Verifies backup `number`, but of what it shares with the older backup `floor` only the structure.
pub(super) fn check_above(
    dir: &Directory,
    number: u32,
    floor: u32,
    advance: Advance<'_>,
) -> Result<()> {
    let mut verifier = Verifier::new(dir);
    for record in dir.manifest(floor)?.volumes {
        let layers = Chain::open(dir, floor, &record)?.stack.layers;
        layers
            .iter()
            .try_for_each(|layer| layer.image.check_structure().map(drop))?;
        verifier
            .verified_volumes
            .insert((floor, record.volume), (record, layers.len()));
    }
    verifier.check(number, advance)
}

/// Reads everything that a restore would. Unlike [`Verifier`], it overlooks damage that only QEMU would notice.
pub(super) fn check_restorable(
    dir: &Directory,
    manifest: &Manifest,
    advance: Advance<'_>,
) -> Result<()> {
    if let Some(record) = &manifest.guest {
        guest::load(dir, manifest.number, record)?;
    }
    for record in &manifest.volumes {
        let chain = Chain::open(dir, manifest.number, record)?;
        for layer in &chain.stack.layers {
            layer.image.check_tables()?;
        }
        chain.read_all(|_, data| advance(data?.len() as u64))?;
    }
    Ok(())
}

/// The volumes of a backup whose chains have room for another image. It refuses known damage and checks the structure,
/// but reads no data that have a digest.
pub(super) fn extensible(dir: &Directory, number: u32) -> Result<Vec<VolumeRecord>> {
    let mut volumes = Vec::new();
    for record in dir.manifest(number)?.volumes {
        let mut chain = Chain::open(dir, number, &record)?;
        if chain.stack.layers.len() == DEPTH_MAX {
            continue;
        }
        for layer in &chain.stack.layers {
            layer.image.check_structure()?;
        }
        while let Some(stored) = chain.next_stored()? {
            // A stored cluster without a digest must be all zeroes. Reading it reports damage otherwise.
            if stored.digest.is_none() {
                chain.read(stored)?;
            }
        }
        volumes.push(record);
    }
    match dir.has(number, Part::Damaged) {
        true => Err(damaged(
            &dir.path,
            format!("backup {number} has failed its last verification"),
        )),
        false => Ok(volumes),
    }
}
