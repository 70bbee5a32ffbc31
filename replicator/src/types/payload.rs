//! [`Payload`], a reference-counted handle to the data of a write or read. The replication engine passes such handles
//! between guests, disks and the network, and never copies their bytes. The memory is either an ordinary allocation, or
//! a [`Loan`] from a buffer pool, to which it returns when the last handle is dropped.

use core::fmt;
use std::sync::Arc;

use bytes::Bytes;

/// Reference-counted bytes. In production they live in 4 KiB-aligned pooled buffers (`io::buffer`); pure code and tests
/// make them from vectors, and the code that performs the I/O copies those into an aligned buffer when a disk needs it.
#[derive(Clone)]
pub struct Payload(Memory);

#[derive(Clone)]
enum Memory {
    Plain(Bytes),
    /// The bytes `start..end` of a pooled buffer. This is not a [`Bytes`], which would allocate a new reference counter
    /// for each loan, and so for each write.
    Lent {
        loan: Arc<dyn Loan>,
        start: u32,
        end: u32,
    },
}

/// A buffer that a pool has lent to payloads. The pool keeps the `Arc` with the buffer, and reuses both for the next
/// loan.
pub trait Loan: Send + Sync {
    /// All of the memory.
    fn bytes(&self) -> &[u8];

    /// Returns the buffer to its pool. The last payload that refers to it calls this when it is dropped.
    fn end(self: Arc<Self>);
}

impl Payload {
    /// The first `len` bytes of lent memory.
    ///
    /// # Panics
    /// If `len` is 4 GiB or more: requests and frames are far shorter.
    pub fn lent(loan: Arc<dyn Loan>, len: usize) -> Self {
        let (start, end) = (0, position(len));
        Self(Memory::Lent { loan, start, end })
    }

    /// Length in bytes.
    pub fn len(&self) -> usize {
        match &self.0 {
            Memory::Plain(bytes) => bytes.len(),
            Memory::Lent { start, end, .. } => (end - start) as usize,
        }
    }

    /// Whether there is no byte.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes `start..end` of it, sharing the same memory.
    ///
    /// # Panics
    /// If the range is not inside the payload: callers know its length.
    pub fn slice(&self, start: usize, end: usize) -> Self {
        let len = self.len();
        assert!(start <= end && end <= len, "{start}..{end} of {len} bytes");
        Self(match &self.0 {
            Memory::Plain(bytes) => Memory::Plain(bytes.slice(start..end)),
            Memory::Lent {
                loan, start: first, ..
            } => Memory::Lent {
                loan: Arc::clone(loan),
                start: first + position(start),
                end: first + position(end),
            },
        })
    }
}

fn position(at: usize) -> u32 {
    u32::try_from(at).expect("a payload is shorter than 4 GiB")
}

impl Drop for Payload {
    /// The last handle returns a lent buffer to its pool. If two threads drop the last two handles at the same moment,
    /// each may still count the other's. Then the buffer is freed instead of being reused.
    #[inline]
    fn drop(&mut self) {
        if matches!(&self.0, Memory::Lent { loan, .. } if Arc::strong_count(loan) == 1)
            && let Memory::Lent { loan, .. } =
                core::mem::replace(&mut self.0, Memory::Plain(Bytes::new()))
        {
            loan.end();
        }
    }
}

impl Default for Payload {
    fn default() -> Self {
        Self(Memory::Plain(Bytes::new()))
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Payload {}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Memory::Plain(bytes.into()))
    }
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Self(Memory::Plain(bytes))
    }
}

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl core::ops::Deref for Payload {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Memory::Plain(bytes) => bytes,
            Memory::Lent { loan, start, end } => &loan.bytes()[*start as usize..*end as usize],
        }
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Payload({} bytes, crc32c {:08x})",
            self.len(),
            crc32c::crc32c(self)
        )
    }
}
