//! The guest's RAM, which the vhost-user *client* (QEMU) shares as a set of regions in files, and the dirty log of a
//! live migration.
//!
//! [`Memory`] maps the regions and follows the client's changes to them, such as memory hotplug, while requests are in
//! flight. [`DirtyLog`] is a bitmap, also shared with QEMU, of the guest pages that the device has written.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use vhost::vhost_user::message::{FrontendReq, VhostUserLog, VhostUserMemoryRegion};
use vm_memory::{GuestAddress, GuestMemoryMmap, GuestRegionMmap, VolatileMemory};

use crate::error::Error;
use crate::mapping::Mapping;

/// Most regions of a guest. QEMU needs about four, and one for each memory module.
pub(crate) const REGIONS_MAX: usize = 256;
/// Bytes for each bit of the dirty log.
const LOG_PAGE_LEN: u64 = 4096;

/// One mapped region. `place` is the client's description: guest address, size, address in QEMU and offset in the file.
struct Region {
    place: VhostUserMemoryRegion,
    mapping: Mapping,
}

impl Region {
    fn new(place: VhostUserMemoryRegion, fd: OwnedFd) -> Result<Self, Error> {
        let mapping = Mapping::new(fd, place.mmap_offset, place.memory_size)?;
        Ok(Self { place, mapping })
    }

    /// Its guest addresses.
    fn range(&self) -> Range<u64> {
        self.place.guest_phys_addr..self.place.guest_phys_addr + self.place.memory_size
    }

    /// A new mapping of some of its guest addresses; `None` if there are none, or they cannot be mapped by themselves.
    fn part(&self, range: Range<u64>) -> Option<Self> {
        let len = range.end.checked_sub(range.start).filter(|len| *len > 0)?;
        let skipped = range.start - self.place.guest_phys_addr;
        let (address, offset) = (
            self.place.user_addr + skipped,
            self.place.mmap_offset + skipped,
        );
        let file = self.mapping.file().try_clone().ok()?;
        Self::new(
            VhostUserMemoryRegion::new(range.start, len, address, offset),
            file,
        )
        .ok()
    }
}

/// The guest's memory.
///
/// QEMU changes a region by removing it and adding the regions that replace it, each with a message of its own, while
/// the guest's requests go on. So a removed region stays accessible until it is replaced, or until
/// [`Self::take_removed`].
#[derive(Default)]
pub(crate) struct Memory {
    /// Resolves guest addresses, over both `regions` and `removed`.
    table: GuestMemoryMmap,
    regions: Vec<Region>,
    /// Regions that the client has removed, but that requests may still access.
    removed: Vec<Region>,
    /// Replaced regions. Unmapping one may take seconds, so the event loop leaves that to [`Self::take_removed`].
    retired: Vec<Region>,
}

impl Memory {
    pub(crate) fn table(&self) -> &GuestMemoryMmap {
        &self.table
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.regions.is_empty() && self.removed.is_empty() && self.retired.is_empty()
    }

    /// Whether all accesses have reached the client's files, which fails if the client has truncated one.
    pub(crate) fn is_intact(&self) -> bool {
        self.regions
            .iter()
            .chain(&self.removed)
            .all(|it| it.mapping.is_intact())
    }

    /// Replaces all regions (`SET_MEM_TABLE`). The old ones become inaccessible at once, and are unmapped later.
    pub(crate) fn replace(
        &mut self,
        regions: Vec<(VhostUserMemoryRegion, OwnedFd)>,
    ) -> Result<(), Error> {
        let regions = regions
            .into_iter()
            .map(|(place, fd)| Region::new(place, fd));
        let old = std::mem::replace(&mut self.regions, regions.collect::<Result<_, _>>()?);
        self.retired.extend(old);
        self.retired.append(&mut self.removed);
        self.rebuild()
            .ok_or(Error::Malformed(FrontendReq::SET_MEM_TABLE))
    }

    /// Maps a new region. Of removed regions that overlap it, only the parts outside of it stay accessible.
    pub(crate) fn add(&mut self, place: VhostUserMemoryRegion, fd: OwnedFd) -> Result<(), Error> {
        if self.regions.len() >= REGIONS_MAX {
            return Err(io::Error::from(io::ErrorKind::OutOfMemory).into());
        }
        let region = Region::new(place, fd)?;
        let new = region.range();
        for old in std::mem::take(&mut self.removed) {
            let Range { start, end } = old.range();
            if end <= new.start || new.end <= start {
                self.removed.push(old);
            } else {
                self.removed.extend(old.part(start..new.start));
                self.removed.extend(old.part(new.end..end));
                self.retired.push(old);
            }
        }
        let surplus = self.removed.len().saturating_sub(REGIONS_MAX);
        self.retired.extend(self.removed.drain(..surplus));
        self.regions.push(region);
        self.rebuild()
            .ok_or(Error::Malformed(FrontendReq::ADD_MEM_REG))
    }

    /// Removes a region (`REM_MEM_REG`). It stays accessible for the requests in flight.
    pub(crate) fn remove(&mut self, place: VhostUserMemoryRegion) -> Result<(), Error> {
        let range = place.guest_phys_addr..place.guest_phys_addr + place.memory_size;
        let at = self.regions.iter().position(|it| it.range() == range);
        let at = at.ok_or(Error::Malformed(FrontendReq::REM_MEM_REG))?;
        self.removed.push(self.regions.swap_remove(at));
        Ok(())
    }

    /// Ends the access to removed regions. They are unmapped when the result is dropped.
    pub(crate) fn take_removed(&mut self) -> Option<impl Send + use<>> {
        let mut removed = std::mem::take(&mut self.retired);
        removed.append(&mut self.removed);
        let removed = Some(removed).filter(|it| !it.is_empty())?;
        self.rebuild();
        Some(removed)
    }

    /// Rebuilds `table`. Returns `None` if regions overlap; the table is then empty.
    fn rebuild(&mut self) -> Option<()> {
        self.table = GuestMemoryMmap::default();
        // Bounds the list. It grows this long only if the client never pauses long enough for `take_removed`.
        self.retired
            .drain(..self.retired.len().saturating_sub(REGIONS_MAX));
        let mut all: Vec<_> = self.regions.iter().chain(&self.removed).collect();
        all.sort_by_key(|it| it.range().start);
        let mapped = |it: &&Region| {
            GuestRegionMmap::with_arc(
                Arc::clone(it.mapping.region()),
                GuestAddress(it.range().start),
            )
        };
        if !all.is_empty() {
            self.table =
                GuestMemoryMmap::from_regions(all.iter().map(mapped).collect::<Option<_>>()?)
                    .ok()?;
        }
        Some(())
    }

    /// The guest address of what has this address in the client's process.
    pub(crate) fn translate(&self, address: u64) -> Option<GuestAddress> {
        self.regions.iter().chain(&self.removed).find_map(|it| {
            let offset = address.checked_sub(it.place.user_addr)?;
            (offset < it.place.memory_size).then(|| GuestAddress(it.place.guest_phys_addr + offset))
        })
    }
}

/// The pages that the device has changed during a live migration. QEMU sends them again.
#[derive(Default)]
pub(crate) struct DirtyLog {
    bits: Option<Mapping>,
    is_on: bool,
    /// A page was written that the log has no bit for, so the migration would lose the change.
    has_missed: Cell<bool>,
}

impl DirtyLog {
    pub(crate) fn map(&mut self, log: VhostUserLog, fd: OwnedFd) -> Result<(), Error> {
        self.bits = Some(Mapping::new(fd, log.mmap_offset, log.mmap_size)?);
        Ok(())
    }

    /// Forgets the log, which QEMU reads no longer.
    pub(crate) fn unmap(&mut self) {
        self.bits = None;
    }

    /// Turns logging on or off, following the client's `LOG_ALL` feature.
    pub(crate) fn switch(&mut self, is_on: bool) {
        if std::mem::replace(&mut self.is_on, is_on) && !is_on {
            self.unmap();
        }
    }

    /// Whether the guest's memory must not be changed yet: during a migration, QEMU starts the rings before it sends
    /// the log.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_on && self.bits.is_none()
    }

    /// Logs bytes after they were written.
    pub(crate) fn mark(&self, start: GuestAddress, len: usize) {
        if !self.is_on || len == 0 {
            return;
        }
        let last = start.0.saturating_add(len as u64 - 1);
        let marked = (start.0 / LOG_PAGE_LEN..=last / LOG_PAGE_LEN).try_for_each(|page| {
            let (bits, at) = (
                self.bits.as_ref()?.region(),
                usize::try_from(page / 8).ok()?,
            );
            bits.get_atomic_ref::<AtomicU8>(at)
                .ok()?
                .fetch_or(1 << (page % 8), Ordering::SeqCst);
            Some(())
        });
        self.has_missed
            .set(self.has_missed.get() || marked.is_none());
    }

    /// Fails if a change was not logged.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match &self.bits {
            _ if self.has_missed.get() => Err(Error::LogTooShort),
            Some(bits) if !bits.is_intact() => Err(Error::MemoryLost),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{MemfdFlags, ftruncate, memfd_create};

    use super::*;

    #[test]
    fn replaced_memory_is_unmapped_by_whoever_takes_it() {
        const NAME: &str = "replaced-memory";
        let region = || {
            let file = memfd_create(NAME, MemfdFlags::CLOEXEC).unwrap();
            ftruncate(&file, 1 << 20).unwrap();
            (VhostUserMemoryRegion::new(0, 1 << 20, 1 << 30, 0), file)
        };
        let mappings = || {
            let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
            maps.matches(NAME).count()
        };
        let mut memory = Memory::default();
        memory.replace(vec![region()]).unwrap();
        memory.replace(vec![region()]).unwrap();
        let (place, file) = region();
        memory.remove(place).unwrap();
        memory.add(place, file).unwrap();

        let replaced = memory.take_removed();
        assert_eq!(mappings(), 3);
        drop(replaced);
        assert_eq!(mappings(), 1);
    }
}
