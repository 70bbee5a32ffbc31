//! A fake vhost-user front end, for the tests and fuzz targets of the block device. It does what QEMU (the *client*)
//! and a guest's virtio-blk driver would do, one step at a time.
//!
//! Like QEMU, a [`Driver`] keeps its memory and its record of requests in flight from one connection to the next.
#![allow(
    clippy::missing_panics_doc,
    clippy::unwrap_used,
    reason = "a failure of the test's own setup is a failure of the test"
)]

use std::fs::File;
use std::io::{self, IoSliceMut, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{Ordering, fence};

use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
pub use vhost::vhost_user::message::FrontendReq;
use vhost::vhost_user::message::VhostUserHeaderFlag;
use vm_memory::{Bytes, FileOffset, GuestAddress, GuestMemoryMmap};

use crate::block::{feature, kind};
use crate::channel::{HEADER_LEN, send};

/// Descriptors of each queue.
pub const QUEUE_SIZE: u16 = 128;
/// Number of queues.
pub const QUEUES: u8 = 2;
/// Bytes of the guest's memory.
pub const MEMORY_LEN: u64 = 32 << 20;
/// The client's address of guest address 0.
pub const MAPPED_AT: u64 = 0x7000_0000_0000;
/// Requests that a queue can have at a time. Each has a slot with three descriptors, and memory for its buffers.
pub const SLOTS: u16 = 32;
/// Most bytes of data of a request.
pub const DATA_LEN_MAX: usize = 256 << 10;
/// The features that a Linux guest accepts, and bit 30, `VHOST_USER_F_PROTOCOL_FEATURES`, which QEMU adds.
pub const FEATURES: u64 = feature::ALL | 1 << 30;
/// The feature without which the disk must be write-through.
pub const FLUSH: u64 = feature::FLUSH;
/// The feature that replaces the flags of the rings with indices.
pub const EVENT_IDX: u64 = feature::EVENT_IDX;
/// The feature that switches the dirty log on.
pub const LOG_ALL: u64 = 1 << 26;
/// Flag of a descriptor: another one follows.
pub const NEXT: u16 = 1;
/// Flag of a descriptor: the device writes to it.
pub const WRITE: u16 = 2;
/// Flag of a descriptor: it names a table of descriptors.
pub const INDIRECT: u16 = 4;

/// A block request; offsets and lengths in bytes.
#[derive(Clone, Copy, Debug)]
pub enum Command<'a> {
    Read(u64, usize),
    Write(u64, &'a [u8]),
    Flush,
    Discard(u64, u32),
    Zeroes {
        offset: u64,
        len: u32,
        flags: u32,
    },
    GetId,
    /// A request of this type without data.
    Other(u32),
}

/// A request that the device has given back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The slot that it was offered in.
    pub slot: u16,
    /// 0: success; 1: I/O error; 2: unsupported.
    pub status: u8,
    /// What the device says that it has written.
    pub data: Vec<u8>,
}

/// Guest addresses of the parts of a queue.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The descriptor table.
    pub table: u64,
    /// The available ring.
    pub available: u64,
    /// The used ring.
    pub used: u64,
}

impl Layout {
    /// The layout of the queue with this index.
    pub fn of(queue: u8) -> Self {
        let table = 0x1_0000 * (1 + u64::from(queue));
        Self {
            table,
            available: table + 0x1000,
            used: table + 0x2000,
        }
    }

    /// Address of the header of a slot's request; its status follows.
    pub fn header(self, slot: u16) -> u64 {
        self.table + 0x3000 + 32 * u64::from(slot)
    }

    /// Address of the data of a slot's request.
    pub fn data(self, slot: u16) -> u64 {
        (self.table / 0x1_0000 * u64::from(SLOTS) + u64::from(slot)) * DATA_LEN_MAX as u64
    }
}

/// The guest's side of one virtqueue: its two eventfds, its next index in the available ring (`offered`), and its next
/// one in the used ring (`seen`).
struct Ring {
    kick: OwnedFd,
    call: OwnedFd,
    offered: u16,
    seen: u16,
}

/// A client with a guest.
pub struct Driver {
    /// The features to accept.
    pub features: u64,
    /// Called before a reply is awaited, to run a device on this thread.
    pub pump: Box<dyn FnMut()>,
    file: File,
    memory: GuestMemoryMmap,
    rings: Vec<Ring>,
    inflight: Option<(Vec<u8>, OwnedFd)>,
    socket: Option<UnixStream>,
    backend_channel: Option<UnixStream>,
}

/// A file in memory.
pub fn memory_file(len: u64) -> File {
    let file = File::from(memfd_create("guest", MemfdFlags::CLOEXEC).unwrap());
    file.set_len(len).unwrap();
    file
}

/// An eventfd that does not block.
pub fn event() -> OwnedFd {
    eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).unwrap()
}

/// A payload of 64-bit words.
pub fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|it| it.to_le_bytes()).collect()
}

/// The payload of a message that sets one value of a queue (`vhost_vring_state`).
fn state(queue: u8, value: u16) -> Vec<u8> {
    words(&[u64::from(queue) | u64::from(value) << 32])
}

impl Default for Driver {
    fn default() -> Self {
        let file = memory_file(MEMORY_LEN);
        let whole = Some(FileOffset::new(file.try_clone().unwrap(), 0));
        let range = (GuestAddress(0), usize::try_from(MEMORY_LEN).unwrap(), whole);
        let ring = |_| Ring {
            kick: event(),
            call: event(),
            offered: 0,
            seen: 0,
        };
        Self {
            features: FEATURES,
            pump: Box::new(|| ()),
            file,
            memory: GuestMemoryMmap::from_ranges_with_files([range]).unwrap(),
            rings: (0..QUEUES).map(ring).collect(),
            inflight: None,
            socket: None,
            backend_channel: None,
        }
    }
}

/// Messages. They fail when the device has closed the connection, or does not answer within the socket's timeout.
impl Driver {
    /// Negotiates on a new connection.
    pub fn connect(&mut self, socket: UnixStream) -> io::Result<()> {
        self.socket = Some(socket);
        self.ask(FrontendReq::GET_FEATURES, &[], &[])?;
        let (offered, _) = self.ask(FrontendReq::GET_PROTOCOL_FEATURES, &[], &[])?;
        self.ask(FrontendReq::SET_PROTOCOL_FEATURES, &offered, &[])?;
        let (own, theirs) = UnixStream::pair()?;
        own.set_nonblocking(true)?;
        self.backend_channel = Some(own);
        self.ask(FrontendReq::SET_BACKEND_REQ_FD, &[], &[theirs.as_fd()])?;
        self.ask(FrontendReq::SET_OWNER, &[], &[]).map(drop)
    }

    /// Closes the connection without a word.
    pub fn disconnect(&mut self) {
        self.socket = None;
    }

    /// The connection.
    pub fn socket(&self) -> &UnixStream {
        self.socket.as_ref().unwrap()
    }

    /// Sends a message that asks for a reply.
    pub fn send(
        &self,
        request: FrontendReq,
        payload: &[u8],
        fds: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let flags = VhostUserHeaderFlag::NEED_REPLY;
        send(self.socket().as_fd(), request.into(), flags, payload, fds).map_err(io::Error::other)
    }

    /// Receives a reply: its payload, and its descriptor if it has one.
    pub fn receive(&mut self) -> io::Result<(Vec<u8>, Option<OwnedFd>)> {
        (self.pump)();
        let mut header = [0; HEADER_LEN];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let (pieces, flags) = (&mut [IoSliceMut::new(&mut header)], RecvFlags::CMSG_CLOEXEC);
        if rustix::io::retry_on_intr(|| recvmsg(self.socket(), pieces, &mut control, flags))?.bytes
            < HEADER_LEN
        {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let fd = control.drain().find_map(|it| match it {
            RecvAncillaryMessage::ScmRights(mut fds) => fds.next(),
            _ => None,
        });
        let mut payload = vec![0; u16::from_le_bytes([header[8], header[9]]).into()];
        self.socket().read_exact(&mut payload)?;
        Ok((payload, fd))
    }

    /// Sends a message and receives its reply.
    pub fn ask(
        &mut self,
        request: FrontendReq,
        payload: &[u8],
        fds: &[BorrowedFd<'_>],
    ) -> io::Result<(Vec<u8>, Option<OwnedFd>)> {
        self.send(request, payload, fds)?;
        self.receive()
    }

    /// Reads the size of the disk in bytes.
    pub fn capacity(&mut self) -> io::Result<u64> {
        Ok(u64::from_le_bytes(self.config()?[..8].try_into().unwrap()) * crate::SECTOR_LEN)
    }

    /// Reads the configuration space.
    pub fn config(&mut self) -> io::Result<Vec<u8>> {
        // The payload is an offset, a size and flags (12 bytes), followed by room for 60 bytes of the space.
        let mut payload = [0_u32, 60, 0].map(u32::to_le_bytes).concat();
        payload.resize(12 + 60, 0);
        let (reply, _) = self.ask(FrontendReq::GET_CONFIG, &payload, &[])?;
        Ok(reply[12..].to_vec())
    }

    /// Adds or removes the guest's memory between two addresses.
    #[cfg(test)]
    pub(crate) fn change_memory(
        &mut self,
        request: FrontendReq,
        start: u64,
        end: u64,
    ) -> io::Result<()> {
        let (region, file) = (
            words(&[0, start, end - start, MAPPED_AT + start, start]),
            self.file.try_clone()?,
        );
        self.ask(request, &region, &[file.as_fd()]).map(drop)
    }

    /// Shares the memory and starts all queues, at the indices of their used rings.
    pub fn start(&mut self) -> io::Result<()> {
        self.ask(FrontendReq::SET_FEATURES, &words(&[self.features]), &[])?;
        if self.inflight.is_none() {
            // `VhostUserInflight`: the size and offset, which the device fills in, and the number and size of queues.
            let shape = words(&[0, 0, u64::from(QUEUES) | u64::from(QUEUE_SIZE) << 16]);
            let (area, fd) = self.ask(FrontendReq::GET_INFLIGHT_FD, &shape, &[])?;
            self.inflight = Some((area, fd.unwrap()));
        }
        let (area, fd) = self.inflight.as_ref().unwrap();
        self.send(FrontendReq::SET_INFLIGHT_FD, area, &[fd.as_fd()])?;
        self.receive()?;
        // One region: its guest address, its size, its address in the client, and its offset in the file.
        let table = words(&[1, 0, MEMORY_LEN, MAPPED_AT, 0]);
        self.send(FrontendReq::SET_MEM_TABLE, &table, &[self.file.as_fd()])?;
        self.receive()?;
        for queue in 0..QUEUES {
            let Layout {
                table,
                available,
                used,
            } = Layout::of(queue);
            self.ask(FrontendReq::SET_VRING_NUM, &state(queue, QUEUE_SIZE), &[])?;
            self.ask(
                FrontendReq::SET_VRING_BASE,
                &state(queue, self.load(used + 2)),
                &[],
            )?;
            // `vhost_vring_addr`: the queue and the flag for logging, the three rings, and the address to log.
            let head = u64::from(queue) | u64::from(self.features & LOG_ALL != 0) << 32;
            let addresses = [
                head,
                MAPPED_AT + table,
                MAPPED_AT + used,
                MAPPED_AT + available,
                used,
            ];
            self.ask(FrontendReq::SET_VRING_ADDR, &words(&addresses), &[])?;
            let ring = &self.rings[usize::from(queue)];
            let (call, kick) = (ring.call.try_clone()?, ring.kick.try_clone()?);
            self.ask(
                FrontendReq::SET_VRING_CALL,
                &state(queue, 0),
                &[call.as_fd()],
            )?;
            self.ask(
                FrontendReq::SET_VRING_KICK,
                &state(queue, 0),
                &[kick.as_fd()],
            )?;
            self.ask(FrontendReq::SET_VRING_ENABLE, &state(queue, 1), &[])?;
        }
        Ok(())
    }

    /// Stops a queue, and returns its position in the available ring.
    pub fn stop(&mut self, queue: u8) -> io::Result<u16> {
        let (reply, _) = self.ask(FrontendReq::GET_VRING_BASE, &state(queue, 0), &[])?;
        Ok(u16::from_le_bytes([reply[4], reply[5]]))
    }
}

/// The guest.
impl Driver {
    /// Resets the device, whose queues are stopped.
    pub fn reset(&mut self) {
        self.inflight = None;
        for queue in 0..QUEUES {
            // Clears the descriptor table and both rings.
            self.write(Layout::of(queue).table, &[0; 0x3000]);
            let ring = &mut self.rings[usize::from(queue)];
            (ring.offered, ring.seen) = (0, 0);
        }
    }

    /// The file with the guest's memory.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Whether the device has said that its size has changed (request 2, `CONFIG_CHANGE_MSG`), since the last call.
    #[cfg(test)]
    pub(crate) fn take_config_change(&self) -> bool {
        let mut header = [0; HEADER_LEN];
        self.backend_channel
            .as_ref()
            .unwrap()
            .read_exact(&mut header)
            .is_ok()
            && header[0] == 2
    }

    /// Whether a queue has had an interrupt since the last call.
    #[cfg(test)]
    pub(crate) fn take_interrupt(&self, queue: u8) -> bool {
        rustix::io::read(&self.rings[usize::from(queue)].call, &mut [0; 8]).is_ok()
    }

    /// Writes to the guest's memory.
    pub fn write(&self, address: u64, bytes: &[u8]) {
        self.memory
            .write_slice(bytes, GuestAddress(address))
            .unwrap();
    }

    /// Reads from the guest's memory.
    pub fn read(&self, address: u64, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.memory
            .read_slice(&mut bytes, GuestAddress(address))
            .unwrap();
        bytes
    }

    /// Reads an index or the flags of a ring.
    pub fn load(&self, address: u64) -> u16 {
        self.memory
            .load(GuestAddress(address), Ordering::Acquire)
            .unwrap()
    }

    /// Writes descriptors from `address` on: of each its address, length, flags and successor.
    pub fn describe(&self, address: u64, descriptors: &[(u64, u32, u16, u16)]) {
        let encode = |&(address, len, flags, next): &(u64, u32, u16, u16)| {
            [
                address,
                u64::from(len) | u64::from(flags) << 32 | u64::from(next) << 48,
            ]
        };
        self.write(
            address,
            &words(&descriptors.iter().flat_map(encode).collect::<Vec<_>>()),
        );
    }

    /// Offers a request in a slot that is free.
    pub fn submit(&mut self, queue: u8, slot: u16, command: Command<'_>) {
        self.prepare(queue, slot, command);
        self.offer(queue, 3 * slot);
    }

    /// Writes a request and its descriptors, which begin at three times the slot.
    pub fn prepare(&self, queue: u8, slot: u16, command: Command<'_>) {
        let range = |offset: u64, len: u32, flags: u32| {
            words(&[offset / 512, u64::from(len / 512) | u64::from(flags) << 32])
        };
        let (kind, offset, write_data, read_len) = match command {
            Command::Read(offset, len) => (kind::READ, offset, Vec::new(), len),
            Command::Write(offset, data) => (kind::WRITE, offset, data.to_vec(), 0),
            Command::Flush => (kind::FLUSH, 0, Vec::new(), 0),
            Command::Discard(offset, len) => (kind::DISCARD, 0, range(offset, len, 0), 0),
            Command::Zeroes { offset, len, flags } => {
                (kind::WRITE_ZEROES, 0, range(offset, len, flags), 0)
            }
            Command::GetId => (kind::GET_ID, 0, Vec::new(), 20),
            Command::Other(kind) => (kind, 0, Vec::new(), 0),
        };
        let (layout, head) = (Layout::of(queue), 3 * slot);
        self.write(
            layout.header(slot),
            &words(&[kind.into(), offset / 512, 0xff]),
        );
        self.write(layout.data(slot), &write_data);
        let len = u32::try_from(write_data.len() + read_len).unwrap();
        let chain = [
            (
                layout.header(slot),
                16,
                NEXT,
                if len > 0 { head + 1 } else { head + 2 },
            ),
            (
                layout.data(slot),
                len,
                if read_len > 0 { NEXT | WRITE } else { NEXT },
                head + 2,
            ),
            (layout.header(slot) + 16, 1, WRITE, 0),
        ];
        self.describe(layout.table + 16 * u64::from(head), &chain);
    }

    /// Puts a head into the available ring, and kicks unless the device has said that this is not needed. Returns
    /// whether it has kicked.
    pub fn offer(&mut self, queue: u8, head: u16) -> bool {
        let (layout, before) = (Layout::of(queue), self.rings[usize::from(queue)].offered);
        self.write(
            layout.available + 4 + 2 * u64::from(before % QUEUE_SIZE),
            &head.to_le_bytes(),
        );
        let (offered, index) = (before.wrapping_add(1), GuestAddress(layout.available + 2));
        self.rings[usize::from(queue)].offered = offered;
        self.memory
            .store(offered, index, Ordering::Release)
            .unwrap();
        fence(Ordering::SeqCst);
        // Without event indices, the used ring's flags say whether to kick. With them, its `avail_event` field does.
        let kicks = match self.features & EVENT_IDX {
            0 => self.load(layout.used) == 0,
            _ => self.load(layout.used + 4 + 8 * u64::from(QUEUE_SIZE)) == before,
        };
        if kicks {
            self.kick(queue);
        }
        kicks
    }

    /// Tells the device to look at a queue.
    pub fn kick(&self, queue: u8) {
        #[allow(
            clippy::host_endian_bytes,
            reason = "an eventfd counts in the host's byte order"
        )]
        rustix::io::write(&self.rings[usize::from(queue)].kick, &1_u64.to_ne_bytes()).unwrap();
    }

    /// The next request in the used ring, if there is one.
    pub fn answer(&mut self, queue: u8) -> Option<Answer> {
        let (layout, seen) = (Layout::of(queue), self.rings[usize::from(queue)].seen);
        if self.load(layout.used + 2) == seen {
            return None;
        }
        self.rings[usize::from(queue)].seen = seen.wrapping_add(1);
        let entry = layout.used + 4 + 8 * u64::from(seen % QUEUE_SIZE);
        let len = u32::from_le_bytes(self.read(entry + 4, 4).try_into().unwrap());
        let slot = self.load(entry) / 3;
        Some(Answer {
            slot,
            status: self.read(layout.header(slot) + 16, 1)[0],
            data: self.read(layout.data(slot), len as usize - 1),
        })
    }
}
