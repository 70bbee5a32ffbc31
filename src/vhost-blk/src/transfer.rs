//! Cuts a guest's virtio-blk read or write into the requests that the storage behind the device gets. The guest's
//! buffers are a descriptor `Chain`, and a `Pool` grants the memory for each request.
//!
//! Most transfers become one request. But firmware ignores the limits that the device announces: OVMF reads a file of
//! up to 1 GiB into one buffer. Such a transfer goes part by part, so it never holds more memory than one part needs.

use vm_memory::GuestMemoryMmap;

use crate::block::{HEADER_LEN, Pool, REQUEST_LEN_MAX, Request};
use crate::chain::Chain;
use crate::error::RingError;

/// Parts end at multiples of this many bytes of the disk, so that no cut falls inside a block.
const PART_LEN: u64 = 4 << 20;

#[derive(Clone, Copy)]
pub(crate) enum Direction {
    Read,
    Write { fua: bool },
}

/// A read or write within the disk, and its progress. All numbers are bytes.
#[derive(Clone, Copy)]
pub(crate) struct Transfer {
    direction: Direction,
    offset: u64,
    len: usize,
    done: usize,
}

impl Transfer {
    pub(crate) fn new(direction: Direction, offset: u64, len: usize) -> Self {
        Self {
            direction,
            offset,
            len,
            done: 0,
        }
    }

    /// The request for the current part; `None` if the pool has no memory for it now.
    pub(crate) fn request<P: Pool>(
        self,
        memory: &GuestMemoryMmap,
        chain: &Chain,
        pool: &mut P,
    ) -> Result<Option<Request<P::Buffer>>, RingError> {
        let (offset, len) = self.part();
        let Direction::Write { fua } = self.direction else {
            return Ok(pool
                .reserve_read(len)
                .then_some(Request::Read { offset, len }));
        };
        let Some(mut data) = pool.take(len) else {
            return Ok(None);
        };
        chain
            .readable
            .read(memory, HEADER_LEN + self.done, data.as_mut())?;
        Ok(Some(Request::Write { offset, data, fua }))
    }

    /// What is left after the current part.
    pub(crate) fn rest(self) -> Option<Self> {
        let done = self.done + self.part().1;
        (done < self.len).then_some(Self { done, ..self })
    }

    /// Offset on the disk and length of the current part.
    fn part(self) -> (u64, usize) {
        let (offset, left) = (self.offset + self.done as u64, self.len - self.done);
        if self.len <= REQUEST_LEN_MAX {
            return (offset, left);
        }
        let to_boundary = usize::try_from(PART_LEN - offset % PART_LEN);
        (offset, to_boundary.map_or(left, |it| it.min(left)))
    }
}
