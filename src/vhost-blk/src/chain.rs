//! Reads a descriptor chain of a split virtqueue, which lists the guest buffers of one request, and copies bytes from
//! and to these buffers. The guest is not trusted, so every index, address and length is checked. Writes are recorded
//! in the dirty log, so that a live migration sends the changed pages again.
//!
//! The iterator of the `virtio-queue` crate does not suffice. It cannot begin at a given head descriptor, which is
//! needed to resubmit requests after a reconnect, and it ends at a malformed descriptor as if the chain were complete.

use core::ops::Range;

use virtio_queue::desc::split::Descriptor;
use vm_memory::{Address, Bytes, GuestAddress, GuestMemoryBackend, GuestMemoryMmap};

use crate::error::RingError;
use crate::memory::DirtyLog;
use crate::message::QUEUE_SIZE_MAX;

const DESCRIPTOR_LEN: u32 = 16;

/// Buffers in the guest's memory, seen as one sequence of bytes.
#[derive(Default)]
pub(crate) struct Buffers {
    pieces: Vec<(GuestAddress, usize)>,
    len: usize,
}

impl Buffers {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Fills `bytes` from offset `at`.
    pub(crate) fn read(
        &self,
        memory: &GuestMemoryMmap,
        at: usize,
        bytes: &mut [u8],
    ) -> Result<(), RingError> {
        self.each(at, bytes.len(), |address, range| {
            Ok(memory.read_slice(&mut bytes[range], address)?)
        })
    }

    /// Writes `bytes` at offset `at`.
    pub(crate) fn write(
        &self,
        memory: &GuestMemoryMmap,
        log: &DirtyLog,
        at: usize,
        bytes: &[u8],
    ) -> Result<(), RingError> {
        self.each(at, bytes.len(), |address, range| {
            let (len, written) = (range.len(), memory.write_slice(&bytes[range], address));
            log.mark(address, len);
            Ok(written?)
        })
    }

    /// Calls `copy` for each piece of `len` bytes from offset `at`, with its address and its place among those bytes.
    fn each(
        &self,
        at: usize,
        len: usize,
        mut copy: impl FnMut(GuestAddress, Range<usize>) -> Result<(), RingError>,
    ) -> Result<(), RingError> {
        let (mut skip, mut done) = (at, 0);
        for &(address, piece_len) in &self.pieces {
            let count = piece_len.saturating_sub(skip).min(len - done);
            if count > 0 {
                copy(address.unchecked_add(skip as u64), done..done + count)?;
            }
            (skip, done) = (skip.saturating_sub(piece_len), done + count);
        }
        (done == len).then_some(()).ok_or(RingError::Layout)
    }

    fn clear(&mut self) {
        self.pieces.clear();
        self.len = 0;
    }
}

/// The buffers of one request.
#[derive(Default)]
pub(crate) struct Chain {
    pub(crate) readable: Buffers,
    pub(crate) writable: Buffers,
}

impl Chain {
    /// Replaces this chain with the one at `head` of a table with `size` descriptors.
    pub(crate) fn load(
        &mut self,
        memory: &GuestMemoryMmap,
        table: GuestAddress,
        size: u16,
        head: u16,
    ) -> Result<(), RingError> {
        self.readable.clear();
        self.writable.clear();
        let (mut table, mut size, mut index) = (table, u32::from(size), u32::from(head));
        let mut is_indirect = false;
        // The bound ends a chain that the guest has linked into a loop.
        for _ in 0..=QUEUE_SIZE_MAX {
            if index >= size {
                return Err(RingError::Index);
            }
            let address = table.checked_add(u64::from(index * DESCRIPTOR_LEN));
            let descriptor: Descriptor = memory.read_obj(address.ok_or(RingError::Address)?)?;
            if descriptor.refers_to_indirect_table() {
                if is_indirect
                    || descriptor.has_next()
                    || !descriptor.len().is_multiple_of(DESCRIPTOR_LEN)
                {
                    return Err(RingError::Indirect);
                }
                (table, size, index) = (descriptor.addr(), descriptor.len() / DESCRIPTOR_LEN, 0);
                is_indirect = true;
                continue;
            }
            self.push(memory, &descriptor)?;
            if !descriptor.has_next() {
                return Ok(());
            }
            index = descriptor.next().into();
        }
        Err(RingError::TooLong)
    }

    fn push(&mut self, memory: &GuestMemoryMmap, descriptor: &Descriptor) -> Result<(), RingError> {
        let (address, len) = (descriptor.addr(), descriptor.len() as usize);
        if address.checked_add(len as u64).is_none() || !memory.check_range(address, len) {
            return Err(RingError::Address);
        }
        // virtio requires all device-readable buffers to come before the device-writable ones.
        let buffers = match descriptor.is_write_only() {
            true => &mut self.writable,
            false if self.writable.pieces.is_empty() => &mut self.readable,
            false => return Err(RingError::Layout),
        };
        buffers.len = buffers.len.checked_add(len).ok_or(RingError::TooLong)?;
        buffers.pieces.push((address, len));
        Ok(())
    }
}
