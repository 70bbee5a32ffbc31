//! Resolves a chain of qcow2 images, as QEMU would: for each 64 KiB *cluster* of a volume, finds the uppermost image
//! that maps it.
//!
//! The top [`Layer`] is the image of one backup, and its backing files are those of earlier backups in the same
//! directory. No other backing file is followed. A caller may stop the chain above an earlier backup, the *floor*. The
//! L2 tables of all layers are walked in step, so memory does not grow with the volume.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::digests::{Digest, digest};
use super::directory::{Directory, Part, VolumeRecord};
use super::error::{Result, damaged};
use super::qcow2::{CLUSTER, CLUSTER_LEN, Image, Mapping, Tables, index};

/// Most images of a chain. Each is an open file, also for QEMU.
pub(super) const DEPTH_MAX: usize = 200;

/// One image of the chain, with the position of the walk through its L2 tables.
pub(super) struct Layer {
    /// The backup that the image belongs to.
    pub(super) number: u32,
    pub(super) image: Arc<Image>,
    /// The smallest size, in bytes, of this image and those above it. Data beyond this offset is hidden from the top
    /// image.
    pub(super) visible: u64,
    tables: Tables,
}

/// A cluster, and the uppermost image that maps it.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub(super) cluster: u64,
    /// 0 for the backup's own image, 1 for its backing file, and so on.
    pub(super) depth: usize,
    pub(super) mapping: Mapping,
}

/// The open images of one volume's chain, and an iterator over the clusters that they map.
pub(super) struct Stack {
    /// Newest first; never empty.
    pub(super) layers: Vec<Layer>,
    /// The backup whose image is the backing file of the last layer.
    pub(super) floor: Option<u32>,
    /// The clusters of the current L2 table that [`Self::next_entry`] has not returned yet.
    pending: BTreeMap<u64, Entry>,
    /// The buffer for one cluster.
    data: Vec<u8>,
}

impl Stack {
    /// Opens the image of the volume `record` in backup `number`, and its backing files. Stops above the first backup
    /// for which `is_floor` holds.
    pub(super) fn open(
        dir: &Directory,
        number: u32,
        record: &VolumeRecord,
        is_floor: impl Fn(u32) -> bool,
    ) -> Result<Self> {
        let part = Part::Image(record.volume);
        let foreign = |image: &Image| damaged(&image.path, "it is not an image of this chain");
        let top = Image::open(&dir.file(number, part))?;
        if top.size != record.size_bytes {
            return Err(foreign(&top));
        }
        let mut stack = Self::of(number, top);
        while let Some(above) = stack.layers.last()
            && let Some(number) = backing_of(&above.image, above.number, record.volume)?
        {
            let image = Image::open(&dir.file(number, part))?;
            // Volumes only grow, so a backing file is never larger than the images above it. The exception is a backup
            // that is marked as dropped: an interrupted merge with its successor may already have enlarged its image.
            let fits = image.size <= above.visible
                || (image.size <= record.size_bytes
                    && !is_floor(number)
                    && dir.has(number, Part::Dropped));
            if !fits || stack.layers.len() == DEPTH_MAX {
                return Err(foreign(&image));
            }
            if is_floor(number) {
                stack.floor = Some(number);
                break;
            }
            stack.push(number, image);
        }
        Ok(stack)
    }

    /// One image without its backing files.
    pub(super) fn of(number: u32, image: Image) -> Self {
        let mut stack = Self {
            layers: Vec::new(),
            floor: None,
            pending: BTreeMap::new(),
            data: vec![0; CLUSTER_LEN],
        };
        stack.push(number, image);
        stack
    }

    fn push(&mut self, number: u32, image: Image) {
        let above = self.layers.last().map_or(u64::MAX, |it| it.visible);
        self.layers.push(Layer {
            number,
            visible: image.size.min(above),
            image: Arc::new(image),
            tables: Tables::default(),
        });
    }

    pub(super) fn top(&self) -> &Image {
        &self.layers[0].image
    }

    pub(super) fn rewind(&mut self) {
        self.pending.clear();
        for layer in &mut self.layers {
            layer.tables = Tables::default();
        }
    }

    /// The next cluster that a layer maps, in ascending order.
    pub(super) fn next_entry(&mut self) -> Result<Option<Entry>> {
        while self.pending.is_empty() {
            let next = self.layers.iter_mut().map(|it| it.tables.peek(&it.image));
            let next = next.collect::<Result<Vec<_>>>()?;
            let Some(lowest) = next.iter().flatten().map(|it| it.index).min() else {
                break;
            };
            for (depth, (layer, table)) in self.layers.iter_mut().zip(next).enumerate() {
                let Some(table) = table.filter(|it| it.index == lowest) else {
                    continue;
                };
                layer.tables.next(&layer.image)?;
                for (cluster, mapping) in layer.image.mappings(table)? {
                    if cluster * CLUSTER < layer.visible {
                        self.pending.entry(cluster).or_insert(Entry {
                            cluster,
                            depth,
                            mapping,
                        });
                    }
                }
            }
        }
        Ok(self.pending.pop_first().map(|(_, entry)| entry))
    }

    pub(super) fn locate(&self, entry: Entry) -> Location {
        let (layer, start) = (&self.layers[entry.depth], entry.cluster * CLUSTER);
        let bytes = match entry.mapping {
            Mapping::Data { offset } => offset..offset + (layer.visible - start).min(CLUSTER),
            Mapping::Zero => 0..0,
        };
        Location {
            cluster: entry.cluster,
            image: Arc::clone(&layer.image),
            bytes,
        }
    }

    /// Reads a whole cluster, and reports damage unless it has the `expected` digest.
    pub(super) fn read(&mut self, entry: Entry, expected: Option<Digest>) -> Result<&[u8]> {
        let location = self.locate(entry);
        location.read_through(&location, &mut self.data)?;
        location.check(digest(&self.data), expected)?;
        Ok(&self.data)
    }
}

/// Where the data of a cluster lie.
pub(super) struct Location {
    pub(super) cluster: u64,
    image: Arc<Image>,
    /// The range of the image's file. If it is shorter than a cluster, the rest reads as zeroes.
    bytes: Range<u64>,
}

impl Location {
    /// Whether this is a whole cluster, which `next` follows in the same file.
    pub(super) fn is_adjacent(&self, next: &Self) -> bool {
        Arc::ptr_eq(&self.image, &next.image)
            && self.bytes.end == self.bytes.start + CLUSTER
            && self.bytes.end == next.bytes.start
    }

    /// Fills `data` with the adjacent clusters from this one to `last`.
    pub(super) fn read_through(&self, last: &Self, data: &mut [u8]) -> Result<()> {
        let (stored, rest) = data.split_at_mut(index(last.bytes.end - self.bytes.start));
        rest.fill(0);
        self.image.read_clusters(self.bytes.start, stored)
    }

    /// Reports damage unless the digest that was `found` here is the `expected` one.
    pub(super) fn check(&self, found: Option<Digest>, expected: Option<Digest>) -> Result<()> {
        if found == expected {
            return Ok(());
        }
        let start = self.cluster * CLUSTER;
        let why = format!("the data at byte {start} of the volume do not match their digest");
        Err(damaged(&self.image.path, why))
    }
}

/// The number of the backup that holds the backing file of `image`. `image` itself belongs to backup `number`.
pub(super) fn backing_of(image: &Image, number: u32, volume: u16) -> Result<Option<u32>> {
    let parse = |name: &str| match Part::parse(name) {
        Some((older, part)) if older < number && part == Part::Image(volume) => Ok(older),
        _ => Err(damaged(
            &image.path,
            format!("its backing file {name:?} is not an earlier backup in its directory"),
        )),
    };
    image.backing.as_deref().map(parse).transpose()
}
