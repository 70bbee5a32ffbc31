//! The errors of a vhost-user block device. An [`Error`] is a fault of the *client* (QEMU, the "it" of the messages) or
//! of the connection, and closes the connection. A [`RingError`] is a virtqueue that the guest has corrupted, and only
//! halts the device.

use std::io;

use rustix::io::Errno;
use vhost::vhost_user::message::FrontendReq;

/// Why a connection cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The client has closed its socket.
    #[error("it has closed the connection")]
    Closed,
    /// A system call has failed.
    #[error("{0}")]
    System(#[from] io::Error),
    /// The header of a message has an unknown request or version, or the message is too large.
    #[error("it sent a message with an invalid header, or with too many descriptors")]
    Header,
    /// The payload or the descriptors do not fit the request.
    #[error("it sent a malformed {0:?}")]
    Malformed(FrontendReq),
    /// The request belongs to a feature that was not offered.
    #[error("it sent {0:?}, which is not supported")]
    Unsupported(FrontendReq),
    /// The request is not allowed in the state of the device.
    #[error("it sent {0:?} at the wrong time")]
    OutOfOrder(FrontendReq),
    /// The client's socket is full.
    #[error("it does not read its replies")]
    Deaf,
    /// The client asked for the size of the disk before [`Device::serve`](crate::Device::serve).
    #[error("it is not served")]
    NotServed,
    /// The client shares a file that is not in RAM. A page fault in it could block the event loop on a disk or a
    /// server.
    #[error("its memory is not in a memfd, in tmpfs or in hugetlbfs")]
    NotInMemory,
    /// The client has truncated a file that it shares, or the kernel has no page for it.
    #[error("its shared memory was truncated, or has no pages left")]
    MemoryLost,
    /// A page was written that the dirty log has no bit for.
    #[error("its dirty log does not cover its memory")]
    LogTooShort,
    /// An answer cannot be delivered.
    #[error("{0}")]
    Ring(#[from] RingError),
}

impl From<Errno> for Error {
    fn from(errno: Errno) -> Self {
        match errno {
            Errno::PIPE | Errno::CONNRESET => Self::Closed,
            _ => Self::System(errno.into()),
        }
    }
}

/// What is wrong with a virtqueue. The device takes no more requests until the guest resets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    /// A ring, a table or a buffer is not in the guest's memory.
    #[error("a ring or a buffer is misaligned, or outside of the guest's memory")]
    Address,
    /// An index is beyond its ring or table.
    #[error("an index is beyond its ring")]
    Index,
    /// A chain is offered while the device still has it.
    #[error("a descriptor chain is offered twice")]
    Reused,
    /// A chain has more descriptors than any queue.
    #[error("a descriptor chain is too long, or a loop")]
    TooLong,
    /// An indirect table is nested, or has an impossible length.
    #[error("an indirect descriptor table is malformed")]
    Indirect,
    /// A chain lacks its header or status, or has them in the wrong order.
    #[error("a descriptor chain is no block request")]
    Layout,
    /// The record of requests in flight is not that of this ring.
    #[error("the record of requests in flight does not match the ring")]
    Inflight,
}

impl From<vm_memory::GuestMemoryError> for RingError {
    fn from(_: vm_memory::GuestMemoryError) -> Self {
        Self::Address
    }
}

impl From<virtio_queue::Error> for RingError {
    fn from(error: virtio_queue::Error) -> Self {
        use virtio_queue::Error::{InvalidAvailRingIndex, InvalidDescriptorIndex, InvalidSize};
        match error {
            InvalidAvailRingIndex | InvalidDescriptorIndex | InvalidSize => Self::Index,
            _ => Self::Address,
        }
    }
}
