//! The vhost-user-blk back end for one connection: handles the control messages of the *client* (QEMU), and passes a
//! guest's requests from its virtqueues to the owner of the [`Device`], which does the I/O.
//!
//! Nothing here blocks. The owner's event loop moves each request through three steps:
//!
//! 1. [`Device::take`] reads it from a virtqueue, and gives it a [`Tag`].
//! 2. [`Device::complete`] stores its result.
//! 3. [`Device::publish`] puts it into the used ring and interrupts the guest. Only now is it acknowledged.
//!
//! A *kick* is the guest's eventfd notification that a queue has new requests; [`Device::poll`] handles kicks and
//! control messages. A very long read or write is handed out in several *parts* under one tag. If the guest corrupts a
//! ring, the device is *halted*: it takes no new requests until the client has stopped all its queues.

use std::collections::VecDeque;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{Shutdown, shutdown};
use vhost::vhost_user::message::{
    BackendReq, FrontendReq, VhostUserConfig, VhostUserHeaderFlag, VhostUserProtocolFeatures,
    VhostUserVirtioFeatures,
};
use vm_memory::ByteValued;

use crate::block::{
    Disk, ID_LEN, Parsed, Pool, Request, SEGMENT_LIMITS, Status, config_space, feature,
};
use crate::chain::Chain;
use crate::channel::{Channel, Frame, send};
use crate::error::{Error, RingError};
use crate::inflight::Inflight;
use crate::memory::REGIONS_MAX;
use crate::message::{Message, QUEUES_MAX, QueueMessage, decode};
use crate::queue::{Queue, Shared};
use crate::transfer::Transfer;

/// Most requests of a device that are taken and not published. Further ones wait in their rings.
pub const IN_FLIGHT_MAX: usize = 1024;
/// Most messages, and most kicks, that one [`Device::poll`] handles.
const BATCH: usize = 16;
/// What epoll reports for the socket; for a kick it reports the index of the queue.
const SOCKET: u64 = u64::MAX;

const FEATURES: u64 = feature::ALL
    | VhostUserVirtioFeatures::LOG_ALL.bits()
    | VhostUserVirtioFeatures::PROTOCOL_FEATURES.bits();

const PROTOCOL_FEATURES: VhostUserProtocolFeatures = VhostUserProtocolFeatures::MQ
    .union(VhostUserProtocolFeatures::LOG_SHMFD)
    .union(VhostUserProtocolFeatures::REPLY_ACK)
    .union(VhostUserProtocolFeatures::BACKEND_REQ)
    .union(VhostUserProtocolFeatures::CONFIG)
    .union(VhostUserProtocolFeatures::INFLIGHT_SHMFD)
    .union(VhostUserProtocolFeatures::CONFIGURE_MEM_SLOTS);

/// Names a request until it is completed. Below [`IN_FLIGHT_MAX`].
pub type Tag = u16;

/// What [`Device::take`] has found.
#[derive(Debug, PartialEq, Eq)]
pub enum Taken<B> {
    /// A request that has to be completed.
    Request(Tag, Request<B>),
    /// A request that the device has completed by itself.
    Answered,
    /// There is no request, or none can be taken before others are published.
    Nothing,
    /// The pool has no memory for the next request.
    Denied,
    /// The guest has broken the rules. The device takes nothing more until all its queues were stopped.
    Halted(RingError),
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug)]
pub enum Reply<'a> {
    /// It has succeeded, and is no read.
    Done,
    /// The data of a read.
    Data(&'a [u8]),
    /// The guest gets an I/O error.
    Failed,
}

/// A request that is taken and not published.
#[derive(Default)]
struct Pending {
    queue: u8,
    head: u16,
    chain: Chain,
    status: Status,
    /// Bytes of data that were written to its buffers.
    written: usize,
    /// What is left of a long read or write after the part that is under way.
    rest: Option<Transfer>,
}

/// What the client knows of the size of the disk, and how it learns of a new one.
#[derive(Default)]
struct Capacity {
    /// In bytes; `None` while the device is not served.
    len: Option<u64>,
    /// What the client has read on this connection, or was asked to read.
    announced: Option<u64>,
    /// The size that the client has last read from the configuration space.
    read: Option<u64>,
    /// The socket for messages from the back end to the client, on which a change of the size is announced.
    channel: Option<OwnedFd>,
}

/// A block device for the client at the other end of one socket.
///
/// Until [`Self::serve`] it lets the client set up its queues, and touches none of them. A QEMU that reconnects
/// therefore waits, while one that starts asks for the size of the disk and gets [`Error::NotServed`].
pub struct Device {
    channel: Channel,
    /// An epoll instance with the socket and all kicks.
    events: Arc<OwnedFd>,
    serial: [u8; ID_LEN],
    capacity: Capacity,
    segment_limits: (u32, u32),
    /// The features that it offers.
    features: u64,
    /// The state that all queues use: features, guest memory, the migration's dirty log and the record of requests in
    /// flight.
    shared: Shared,
    queues: Vec<Queue>,
    /// The queue that is read first: they take turns.
    next_queue: usize,
    /// By tag. Entries are used again, with their allocations.
    pending: Vec<Pending>,
    /// Tags that are not in use.
    free: Vec<Tag>,
    /// Tags of requests that are completed, but not yet published.
    completed: Vec<Tag>,
    /// Long reads and writes between two parts. They continue even on a halted device, or its queues could not stop.
    unfinished: VecDeque<(Tag, Transfer)>,
    /// The queue that the client is stopping. Its `GET_VRING_BASE` is answered once that queue has no request in
    /// flight.
    stopping: Option<u8>,
    /// The guest has corrupted a ring, so no new requests are taken.
    is_halted: bool,
    /// The client has stopped all its queues, and has not begun to start them again.
    is_shut_down: bool,
    /// No message has come since [`Self::settle`].
    is_settled: bool,
}

impl Device {
    /// The guest sees the first 20 bytes of `serial`.
    ///
    /// # Errors
    /// If no descriptor is left.
    pub fn new(socket: OwnedFd, serial: &str) -> Result<Self, Error> {
        let events = epoll::create(CreateFlags::CLOEXEC)?;
        epoll::add(&events, &socket, EventData::new_u64(SOCKET), EventFlags::IN)?;
        Ok(Self {
            channel: Channel::new(socket),
            events: Arc::new(events),
            serial: core::array::from_fn(|at| serial.as_bytes().get(at).copied().unwrap_or(0)),
            capacity: Capacity::default(),
            segment_limits: SEGMENT_LIMITS,
            features: FEATURES,
            shared: Shared::default(),
            queues: Vec::new(),
            next_queue: 0,
            pending: Vec::new(),
            free: Vec::new(),
            completed: Vec::new(),
            unfinished: VecDeque::new(),
            stopping: None,
            is_halted: false,
            is_shut_down: false,
            is_settled: true,
        })
    }

    /// Switches to busy polling: the guest's kicks stay suppressed even when a ring has been emptied. While
    /// [`Self::is_polled`], the caller then has to call [`Self::poll_rings`], or [`Self::enable_kicks`] before it
    /// sleeps.
    #[must_use]
    pub fn polled(mut self) -> Self {
        self.shared.is_polled = true;
        self
    }

    /// Asks the guest for requests of at most `count` segments of `len` bytes. Larger requests are still served, since
    /// firmware and some drivers ignore the limits.
    #[must_use]
    pub fn with_segment_limits(mut self, (count, len): (u32, u32)) -> Self {
        self.segment_limits = (count, len);
        self
    }

    /// Offers no `FLUSH`, so that each write has FUA, whatever the driver accepts. A flush is still carried out.
    #[must_use]
    pub fn write_through(mut self) -> Self {
        self.features &= !feature::FLUSH;
        self
    }

    /// Whether a request may come without a kick.
    pub fn is_polled(&self) -> bool {
        self.queues.iter().any(Queue::is_polled)
    }

    /// Notes requests that have come without a kick, and returns whether there are new ones. Makes no system call.
    pub fn poll_rings(&mut self) -> bool {
        self.check_polled_queues(Queue::poll)
    }

    /// Asks the guest to kick for new requests again. Returns whether requests have arrived while kicks were still
    /// suppressed.
    pub fn enable_kicks(&mut self) -> bool {
        self.check_polled_queues(Queue::enable_kicks)
    }

    /// Applies `look` to each queue whose kicks are suppressed. Returns whether any of them may have requests.
    fn check_polled_queues(&mut self, look: fn(&mut Queue, &Shared) -> bool) -> bool {
        let (may_read_rings, mut has_found) = (self.may_read_rings(), false);
        for queue in self.queues.iter_mut().filter(|it| it.is_polled()) {
            // A ring that must not be touched now is read as soon as it may be.
            queue.is_kicked = !may_read_rings || look(queue, &self.shared);
            has_found |= queue.is_kicked;
        }
        has_found
    }

    /// A descriptor that is readable when [`Self::poll`] has something to do.
    pub fn readiness(&self) -> &Arc<OwnedFd> {
        &self.events
    }

    /// Lets the guest use a disk of `len` bytes, or changes that size.
    pub fn serve(&mut self, len: u64) {
        self.capacity.len = Some(len);
        self.announce_capacity();
    }

    /// Handles messages and notes kicks. Returns whether there was a message; [`Self::settle`] then has to follow.
    ///
    /// # Errors
    /// If the connection cannot go on. As after any error, the device may only be dropped.
    pub fn poll(&mut self) -> Result<bool, Error> {
        let mut space = [MaybeUninit::uninit(); BATCH];
        let events = match epoll::wait(&*self.events, &mut space, Some(&Timespec::default())) {
            Err(Errno::INTR) => return Ok(false),
            events => events?.0,
        };
        let mut is_readable = false;
        for source in events.iter().map(|it| it.data).map(|it| it.u64()) {
            match usize::try_from(source)
                .ok()
                .and_then(|it| self.queues.get_mut(it))
            {
                Some(queue) => queue.is_kicked = queue.is_running(),
                None => is_readable = true,
            }
        }
        let mut count = 0;
        while is_readable
            && count < BATCH
            && let Some(frame) = self.channel.receive()?
        {
            self.is_settled = false;
            self.handle(frame)?;
            count += 1;
        }
        Ok(count > 0)
    }

    /// To be called when the client has sent no message for a while, so that it is not in the middle of a sequence of
    /// them. Returns memory that it has removed; dropping that may take long.
    pub fn settle(&mut self) -> Option<impl Send + use<>> {
        self.is_settled = true;
        self.announce_capacity();
        self.shared.memory.take_removed()
    }

    /// Whether [`Self::take`] may find a request.
    pub fn has_requests(&self) -> bool {
        !self.unfinished.is_empty()
            || self.may_read_rings()
                && self.in_flight() < IN_FLIGHT_MAX
                && self.queues.iter().any(|it| it.is_kicked)
    }

    /// Number of requests that are taken and not published. A long one does not count between its parts.
    pub fn in_flight(&self) -> usize {
        self.pending.len() - self.free.len() - self.unfinished.len()
    }

    /// Takes the next request. Those that an earlier connection has left come first in their queue.
    ///
    /// # Errors
    /// If the client's memory is lost.
    pub fn take<P: Pool>(&mut self, pool: &mut P) -> Result<Taken<P::Buffer>, Error> {
        let taken = match self.take_part(pool) {
            Some(taken) => Ok(taken),
            None => self.take_next(pool),
        };
        // Otherwise the zeroes that replace lost memory would be written to the disk.
        self.shared.check()?;
        Ok(taken.unwrap_or_else(|error| {
            self.is_halted = true;
            Taken::Halted(error)
        }))
    }

    /// Notes the outcome of a request, and copies its data into the guest's memory.
    ///
    /// # Panics
    /// If no request ever had the tag.
    pub fn complete(&mut self, tag: Tag, reply: Reply<'_>) {
        let pending = &mut self.pending[usize::from(tag)];
        let (memory, buffers) = (self.shared.memory.table(), &pending.chain.writable);
        let at = pending.written;
        (pending.status, pending.written) = match reply {
            Reply::Done => (Status::Ok, 0),
            Reply::Data(data) if buffers.write(memory, &self.shared.log, at, data).is_ok() => {
                (Status::Ok, at + data.len())
            }
            Reply::Data(_) | Reply::Failed => (Status::IoError, 0),
        };
        match pending.rest.take() {
            Some(rest) if pending.status == Status::Ok => self.unfinished.push_back((tag, rest)),
            _ => self.completed.push(tag),
        }
    }

    /// Gives the completed requests back to the guest, and answers a client that waits for a queue to stop. To be
    /// called after [`Self::poll`], [`Self::take`] and [`Self::complete`].
    ///
    /// # Errors
    /// If an answer cannot be delivered.
    pub fn publish(&mut self) -> Result<(), Error> {
        let shared = &self.shared;
        shared.check()?;
        for tag in self.completed.drain(..) {
            let Pending {
                queue,
                head,
                chain,
                status,
                written,
                ..
            } = &self.pending[usize::from(tag)];
            let last = chain.writable.len() - 1;
            chain
                .writable
                .write(shared.memory.table(), &shared.log, last, &[*status as u8])?;
            let len = u32::try_from(written + 1).unwrap_or(u32::MAX);
            self.queues[usize::from(*queue)].complete(shared, *head, len)?;
            self.free.push(tag);
        }
        self.queues
            .iter_mut()
            .try_for_each(|it| it.notify(shared))?;
        shared.check()?;
        self.finish_stop()
    }

    /// Whether any queue is started.
    pub fn is_running(&self) -> bool {
        self.queues.iter().any(Queue::is_running)
    }

    /// Whether the client has shared any of its guest's memory on this connection.
    pub fn has_memory(&self) -> bool {
        !self.shared.memory.is_empty()
    }

    /// Whether the client has stopped all queues in order, as QEMU does before it removes a disk.
    pub fn is_shut_down(&self) -> bool {
        self.is_shut_down
    }

    /// Closes the connection. Returns the guest's memory if there is any: this may be its last mapping, and then
    /// dropping it takes as long as the kernel needs to free it.
    pub fn close(self) -> Option<impl Send + use<>> {
        shutdown(self.channel.socket(), Shutdown::Both).ok();
        Some(self.shared.memory).filter(|it| !it.is_empty())
    }

    /// Whether the rings may be read: the disk is served, the device is not halted, and no dirty log is awaited.
    fn may_read_rings(&self) -> bool {
        self.capacity.len.is_some() && !self.is_halted && !self.shared.log.is_awaited()
    }

    /// Takes the next part of a long read or write, if one is unfinished.
    fn take_part<P: Pool>(&mut self, pool: &mut P) -> Option<Taken<P::Buffer>> {
        let (tag, transfer) = self.unfinished.pop_front()?;
        let pending = &mut self.pending[usize::from(tag)];
        let part = transfer.request(self.shared.memory.table(), &pending.chain, pool);
        Some(match part {
            Ok(Some(request)) => {
                pending.rest = transfer.rest();
                Taken::Request(tag, request)
            }
            Ok(None) => {
                self.unfinished.push_front((tag, transfer));
                Taken::Denied
            }
            // The client has removed the memory of its buffers meanwhile.
            Err(_) => {
                self.complete(tag, Reply::Failed);
                Taken::Answered
            }
        })
    }

    /// Takes a new request from the next kicked queue, round-robin.
    fn take_next<P: Pool>(&mut self, pool: &mut P) -> Result<Taken<P::Buffer>, RingError> {
        let Some(len) = self.capacity.len.filter(|_| self.has_requests()) else {
            return Ok(Taken::Nothing);
        };
        if self.free.is_empty() {
            self.free.extend(Tag::try_from(self.pending.len()));
            self.pending.push(Pending::default());
        }
        let (shared, tag) = (&self.shared, self.free[self.free.len() - 1]);
        let pending = &mut self.pending[usize::from(tag)];
        let is_write_through = shared.features & feature::FLUSH == 0;
        let disk = Disk {
            len,
            is_write_through,
        };
        for _ in 0..self.queues.len() {
            let index = self.next_queue % self.queues.len();
            self.next_queue = index + 1;
            let queue = &mut self.queues[index];
            if !queue.is_kicked {
                continue;
            }
            let Some(head) = queue.peek(shared, &mut pending.chain)? else {
                continue;
            };
            let Some(parsed) = disk.parse(shared.memory.table(), &pending.chain, pool)? else {
                return Ok(Taken::Denied);
            };
            queue.consume(shared, head);
            self.free.pop();
            (pending.queue, pending.head, pending.written) = (queue.index(), head, 0);
            match parsed {
                Parsed::Request(request) => return Ok(Taken::Request(tag, request)),
                Parsed::Transfer(first, rest) => {
                    pending.rest = rest;
                    return Ok(Taken::Request(tag, first));
                }
                Parsed::Answer(status) => {
                    pending.status = status;
                    self.completed.push(tag);
                }
                Parsed::Id => {
                    let (serial, len) = (self.serial, ID_LEN.min(pending.chain.writable.len() - 1));
                    self.complete(tag, Reply::Data(&serial[..len]));
                }
            }
            return Ok(Taken::Answered);
        }
        Ok(Taken::Nothing)
    }

    /// Carries out one control message of the client, and replies if the message requires that.
    fn handle(&mut self, frame: Frame) -> Result<(), Error> {
        let (request, needs_reply) = (frame.request, frame.needs_reply);
        if self.stopping.is_some() {
            return Err(Error::OutOfOrder(request));
        }
        let number = |value: u64| self.channel.reply(request, &value.to_le_bytes(), &[]);
        match decode(frame)? {
            Message::GetFeatures => return number(self.features),
            Message::GetProtocolFeatures => return number(PROTOCOL_FEATURES.bits()),
            Message::GetQueueCount => return number(QUEUES_MAX.into()),
            Message::GetMemorySlots => return number(REGIONS_MAX as u64),
            Message::GetConfig(part) => return self.send_config(part),
            Message::GetInflight(area) => {
                let (fd, payload) = Inflight::create(&area)?;
                return self.channel.reply(request, &payload, &[fd.as_fd()]);
            }
            Message::SetLog(log, fd) => {
                self.shared.log.map(log, fd)?;
                return number(0);
            }
            // Nothing in the configuration space can be written. A reply other than 0 reports a failure.
            Message::SetConfig if needs_reply => return number(1),
            Message::SetConfig | Message::Ignored => {}
            Message::SetFeatures(features) if features & !FEATURES == 0 => {
                self.shared.features = features & self.features;
                self.shared
                    .log
                    .switch(features & VhostUserVirtioFeatures::LOG_ALL.bits() != 0);
                self.is_shut_down = false;
            }
            Message::SetProtocolFeatures(features) if features & !PROTOCOL_FEATURES.bits() == 0 => {
            }
            Message::SetFeatures(_) | Message::SetProtocolFeatures(_) => {
                return Err(Error::Malformed(request));
            }
            Message::SetMemory(regions) => self.shared.memory.replace(regions)?,
            Message::AddMemory(region, fd) => self.shared.memory.add(region, fd)?,
            Message::RemoveMemory(region) => self.shared.memory.remove(region)?,
            Message::SetInflight(..) if self.is_running() => {
                return Err(Error::OutOfOrder(request));
            }
            Message::SetInflight(area, fd) => {
                self.shared.inflight = Some(Inflight::map(&area, fd)?)
            }
            Message::SetBackendChannel(channel) => self.capacity.channel = Some(channel),
            Message::Queue(index, message) => {
                self.handle_queue(request, index, message)?;
                if self.stopping.is_some() {
                    return Ok(());
                }
            }
        }
        match needs_reply {
            true => self.channel.reply(request, &[0; 8], &[]),
            false => Ok(()),
        }
    }

    /// Carries out a control message about the virtqueue `index`, which is created on first use.
    fn handle_queue(
        &mut self,
        request: FrontendReq,
        index: u8,
        message: QueueMessage,
    ) -> Result<(), Error> {
        let known = self.queues.len();
        self.queues.extend((0..=index).skip(known).map(Queue::new));
        let queue = &mut self.queues[usize::from(index)];
        match message {
            QueueMessage::SetSize(_) | QueueMessage::SetBase(_) if queue.is_running() => {
                return Err(Error::OutOfOrder(request));
            }
            QueueMessage::SetSize(size) => queue.size = size,
            QueueMessage::SetBase(base) => queue.base = base,
            // While the queue runs, only the part about logging has an effect.
            QueueMessage::SetAddresses(addresses) => queue.addresses = addresses,
            QueueMessage::SetCall(call) => queue.set_call(call),
            QueueMessage::Enable(is_enabled) => queue.is_disabled = !is_enabled,
            QueueMessage::Start(kick) => {
                if let Some(old) = queue.kick.take() {
                    epoll::delete(&*self.events, old)?;
                }
                // Edge-triggered, so the counter is never read: a read could block, since the client shares it.
                let (source, flags) = (
                    EventData::new_u64(index.into()),
                    EventFlags::IN | EventFlags::ET,
                );
                epoll::add(&*self.events, &kick, source, flags)?;
                queue.kick = Some(kick);
                self.is_shut_down = false;
                // QEMU ignores a change of the size that arrives while its device is stopped.
                self.capacity.announced = self.capacity.read;
            }
            QueueMessage::Stop => {
                queue.is_disabled = true;
                self.stopping = Some(index);
            }
        }
        // The guest does not kick again for what it has offered before.
        queue.is_kicked = queue.is_running();
        Ok(())
    }

    /// Answers the client once the queue that it stops has nothing left. The record of requests in flight is not
    /// migrated, so recovered requests are carried out first.
    fn finish_stop(&mut self) -> Result<(), Error> {
        let Some(index) = self.stopping else {
            return Ok(());
        };
        let may_read_rings = self.may_read_rings();
        let queue = &mut self.queues[usize::from(index)];
        if queue.in_flight() > 0 || queue.is_kicked && may_read_rings {
            return Ok(());
        }
        let kick = queue.kick.take();
        let state = [index.into(), queue.stop().into()].map(u32::to_le_bytes);
        self.stopping = None;
        if let Some(kick) = kick {
            epoll::delete(&*self.events, kick)?;
            if !self.is_running() {
                (self.is_shut_down, self.is_halted) = (true, false);
                self.shared.log.unmap();
            }
        }
        self.channel
            .reply(FrontendReq::GET_VRING_BASE, state.as_flattened(), &[])
    }

    /// Replies with the requested part of the configuration space, and notes that the client knows the present size.
    fn send_config(&mut self, part: VhostUserConfig) -> Result<(), Error> {
        let len = self.capacity.len.ok_or(Error::NotServed)?;
        (self.capacity.read, self.capacity.announced) = (Some(len), Some(len));
        let has_cache = self.features & feature::FLUSH != 0;
        let space = config_space(len, self.segment_limits, has_cache)
            .into_iter()
            .chain(core::iter::repeat(0));
        let mut payload = part.as_slice().to_vec();
        payload.extend(space.skip(part.offset as usize).take(part.size as usize));
        self.channel.reply(FrontendReq::GET_CONFIG, &payload, &[])
    }

    /// Asks the client to read the size again. QEMU does not do so when it reconnects, although the disk may have grown
    /// meanwhile. Some versions of QEMU handle this message while they wait for a reply, and then confuse the two. So
    /// it is sent only when the client is *settled*: it has sent no message for a while.
    fn announce_capacity(&mut self) {
        let is_due = self.is_settled && self.is_running() && self.stopping.is_none();
        let Capacity {
            len,
            announced,
            channel,
            ..
        } = &mut self.capacity;
        if let Some(channel) = channel.as_ref().filter(|_| is_due && len != announced) {
            let request = BackendReq::CONFIG_CHANGE_MSG.into();
            // A client that does not read this channel keeps the old size.
            send(
                channel.as_fd(),
                request,
                VhostUserHeaderFlag::empty(),
                &[],
                &[],
            )
            .ok();
            *announced = *len;
        }
    }
}
