//! One split virtqueue of a vhost-user block device: the settings that the *client* (QEMU) has sent for it, and access
//! to its rings while it runs.
//!
//! The device reads the next request with [`Queue::peek`], takes it with [`Queue::consume`] once it has memory for it,
//! and returns it with [`Queue::complete`]. A request is identified by its *head*, the index of its first descriptor. A
//! *kick* is the guest's eventfd notification of new requests; `call` is the eventfd that interrupts the guest.
//!
//! Taken requests are noted in the *inflight record*, shared memory that outlives the connection. After a reconnect,
//! the requests found there are resubmitted before any new ones.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use vhost::vhost_user::message::{VhostUserVringAddr, VhostUserVringAddrFlags};
use virtio_queue::{QueueOwnedT, QueueT};
use vm_memory::{Bytes, GuestAddress};

use crate::block::feature;
use crate::chain::Chain;
use crate::error::{Error, RingError};
use crate::inflight::{Inflight, Record};
use crate::memory::{DirtyLog, Memory};

/// Flag of the available ring with which a driver without event indices asks for no interrupt.
const NO_INTERRUPT: u16 = 1;

/// What the queues of a device share.
#[derive(Default)]
pub(crate) struct Shared {
    /// The virtio features that the driver has accepted.
    pub(crate) features: u64,
    pub(crate) memory: Memory,
    pub(crate) log: DirtyLog,
    /// Changes only while no queue runs.
    pub(crate) inflight: Option<Inflight>,
    /// The owner busy-polls the rings, so kicks stay suppressed even when a ring is empty.
    pub(crate) is_polled: bool,
}

impl Shared {
    /// Fails if the client has truncated shared memory, or if a write was missed by the dirty log of a live migration.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.memory.is_intact() && self.inflight.as_ref().is_none_or(Inflight::is_intact) {
            true => self.log.check(),
            false => Err(Error::MemoryLost),
        }
    }
}

/// A virtqueue. It runs from the message with its kick descriptor until the one that asks for its position.
pub(crate) struct Queue {
    index: u8,
    pub(crate) size: u16,
    /// Position in the available ring at which it starts.
    pub(crate) base: u16,
    pub(crate) addresses: VhostUserVringAddr,
    /// It takes no new requests. Unlike in the specification this is not the initial state, since some versions of
    /// QEMU never enable the queues of a block device.
    pub(crate) is_disabled: bool,
    /// The available ring may have requests.
    pub(crate) is_kicked: bool,
    pub(crate) kick: Option<OwnedFd>,
    call: Option<OwnedFd>,
    /// `None` until the running queue is first read.
    rings: Option<Rings>,
}

/// The state of a running queue whose rings have been validated.
struct Rings {
    queue: virtio_queue::Queue,
    /// Heads that an earlier connection has taken, and this one not yet.
    recovered: VecDeque<u16>,
    /// By head: whether its request is under way.
    is_in_flight: Vec<bool>,
    in_flight: usize,
    next_sequence: u64,
    /// The guest was told that it need not kick.
    is_suppressed: bool,
    /// The used ring has changed since the guest was last notified.
    has_unnotified_completions: bool,
}

impl Queue {
    pub(crate) fn new(index: u8) -> Self {
        Self {
            index,
            size: 0,
            base: 0,
            addresses: VhostUserVringAddr::default(),
            is_disabled: false,
            is_kicked: false,
            kick: None,
            call: None,
            rings: None,
        }
    }

    pub(crate) fn index(&self) -> u8 {
        self.index
    }

    pub(crate) fn is_running(&self) -> bool {
        self.kick.is_some()
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.rings.as_ref().map_or(0, |it| it.in_flight)
    }

    /// Whether its ring was found empty, and the guest does not kick.
    pub(crate) fn is_polled(&self) -> bool {
        !self.is_kicked
            && !self.is_disabled
            && self.rings.as_ref().is_some_and(|it| it.is_suppressed)
    }

    /// Whether [`Self::peek`] has a request or an error to report.
    pub(crate) fn poll(&mut self, shared: &Shared) -> bool {
        self.rings.as_ref().is_some_and(|Rings { queue, .. }| {
            let index = queue.avail_idx(shared.memory.table(), Ordering::Acquire);
            !index.is_ok_and(|it| it.0 == queue.next_avail())
        })
    }

    /// Like [`Self::poll`], after asking the guest to kick for its next request.
    pub(crate) fn enable_kicks(&mut self, shared: &Shared) -> bool {
        let Some(rings) = &mut self.rings else {
            return false;
        };
        rings.is_suppressed = false;
        let has_more = rings.queue.enable_notification(shared.memory.table());
        log_used_ring(shared, &self.addresses, self.size);
        has_more.unwrap_or(true)
    }

    pub(crate) fn set_call(&mut self, call: Option<OwnedFd>) {
        self.call = call;
        if self.rings.is_some() {
            // The last interrupt may have gone to a descriptor that nobody reads any more.
            self.interrupt();
        }
    }

    /// Stops a queue that has nothing in flight. Returns its position in the available ring.
    pub(crate) fn stop(&mut self) -> u16 {
        if let Some(rings) = self.rings.take() {
            self.base = rings.queue.next_avail();
        }
        (self.kick, self.is_kicked, self.is_disabled) = (None, false, false);
        self.base
    }

    /// Loads the next request into `chain` and returns its head. It stays the next one until [`Self::consume`].
    pub(crate) fn peek(
        &mut self,
        shared: &Shared,
        chain: &mut Chain,
    ) -> Result<Option<u16>, RingError> {
        if self.rings.is_none() {
            self.rings = Some(self.open(shared)?);
            // An earlier connection may have ended between an answer and its interrupt.
            self.interrupt();
        }
        let Some(rings) = &mut self.rings else {
            return Ok(None);
        };
        let head = match rings.recovered.front() {
            Some(head) => Some(*head),
            None if self.is_disabled => None,
            None => {
                let head = rings.next_available(shared);
                log_used_ring(shared, &self.addresses, self.size);
                head?
            }
        };
        let Some(head) = head else {
            self.is_kicked = false;
            return Ok(None);
        };
        if *rings
            .is_in_flight
            .get(usize::from(head))
            .ok_or(RingError::Index)?
        {
            return Err(RingError::Reused);
        }
        let table = GuestAddress(rings.queue.desc_table());
        chain.load(shared.memory.table(), table, self.size, head)?;
        Ok(Some(head))
    }

    /// Takes the request that [`Self::peek`] has returned.
    pub(crate) fn consume(&mut self, shared: &Shared, head: u16) {
        let record = self.record(shared).ok().flatten();
        let Some(rings) = &mut self.rings else {
            return;
        };
        // A recovered request has already left the available ring, and is already in the inflight record.
        if rings.recovered.pop_front().is_none() {
            rings
                .queue
                .set_next_avail(rings.queue.next_avail().wrapping_add(1));
            if let Some(record) = record {
                record.note_taken(head, rings.next_sequence);
            }
            rings.next_sequence = rings.next_sequence.wrapping_add(1);
        }
        rings.is_in_flight[usize::from(head)] = true;
        rings.in_flight += 1;
    }

    /// Gives a request back to the guest; `len` bytes of its buffers were written. [`Self::notify`] has to follow.
    pub(crate) fn complete(
        &mut self,
        shared: &Shared,
        head: u16,
        len: u32,
    ) -> Result<(), RingError> {
        let record = self.record(shared)?;
        let rings = self
            .rings
            .as_mut()
            .expect("a queue with requests in flight does not stop");
        if let Some(record) = &record {
            record.begin_completion(head);
        }
        rings.queue.add_used(shared.memory.table(), head, len)?;
        log_used_ring(shared, &self.addresses, self.size);
        if let Some(record) = &record {
            record.end_completion(head, rings.queue.next_used());
        }
        rings.is_in_flight[usize::from(head)] = false;
        rings.in_flight -= 1;
        rings.has_unnotified_completions = true;
        Ok(())
    }

    /// Interrupts the guest for the requests completed since the last call, unless it has asked not to be.
    pub(crate) fn notify(&mut self, shared: &Shared) -> Result<(), RingError> {
        let Some(rings) = self
            .rings
            .as_mut()
            .filter(|it| it.has_unnotified_completions)
        else {
            return Ok(());
        };
        rings.has_unnotified_completions = false;
        let memory = shared.memory.table();
        let mut is_wanted = rings.queue.needs_notification(memory)?;
        if !rings.queue.event_idx_enabled() {
            let flags: u16 =
                memory.load(GuestAddress(rings.queue.avail_ring()), Ordering::Relaxed)?;
            is_wanted = u16::from_le(flags) & NO_INTERRUPT == 0;
        }
        if is_wanted {
            self.interrupt();
        }
        Ok(())
    }

    /// Interrupts the guest by the `call` eventfd, without ever blocking.
    fn interrupt(&self) {
        let Some(call) = &self.call else {
            return;
        };
        // The client decides whether its eventfd blocks, and a write to a full counter would. With such a counter it
        // has an interrupt pending anyway.
        let mut fds = [PollFd::new(call, PollFlags::OUT)];
        let is_full = poll(&mut fds, Some(&Timespec::default())).is_ok()
            && !fds[0].revents().contains(PollFlags::OUT);
        if !is_full {
            #[allow(
                clippy::host_endian_bytes,
                reason = "an eventfd counts in the host's byte order"
            )]
            rustix::io::write(call, &1_u64.to_ne_bytes()).ok();
        }
    }

    /// This queue's part of the inflight record; `None` if the client keeps none.
    fn record<'a>(&self, shared: &'a Shared) -> Result<Option<Record<'a>>, RingError> {
        shared
            .inflight
            .as_ref()
            .map(|it| it.record(self.index, self.size))
            .transpose()
    }

    /// Validates the rings in the guest's memory, and recovers the requests that an earlier connection left in flight.
    fn open(&self, shared: &Shared) -> Result<Rings, RingError> {
        let memory = shared.memory.table();
        let translate = |address| shared.memory.translate(address).ok_or(RingError::Address);
        let mut queue = virtio_queue::Queue::new(self.size).map_err(|_| RingError::Index)?;
        queue.try_set_desc_table_address(translate(self.addresses.descriptor)?)?;
        queue.try_set_avail_ring_address(translate(self.addresses.available)?)?;
        queue.try_set_used_ring_address(translate(self.addresses.used)?)?;
        queue.set_event_idx(shared.features & feature::EVENT_IDX != 0);
        queue.set_ready(true);
        if !queue.is_valid(memory) {
            return Err(RingError::Address);
        }
        let used = queue.used_idx(memory, Ordering::Acquire)?.0;
        let recovered = self
            .record(shared)?
            .map(|it| it.recover(used))
            .transpose()?
            .flatten();
        queue.set_next_used(used);
        // After a lost connection QEMU does not know the position, and sends the index of the used ring as the base.
        queue.set_next_avail(match &recovered {
            Some(it) => {
                used.wrapping_add(it.heads.len().try_into().map_err(|_| RingError::Inflight)?)
            }
            None => self.base,
        });
        log_used_ring(shared, &self.addresses, self.size);
        Ok(Rings {
            queue,
            next_sequence: recovered.as_ref().map_or(0, |it| it.next_sequence),
            recovered: recovered.map(|it| it.heads.into()).unwrap_or_default(),
            is_in_flight: vec![false; self.size.into()],
            in_flight: 0,
            is_suppressed: false,
            has_unnotified_completions: false,
        })
    }
}

impl Rings {
    /// The next head in the available ring. If there is none, the guest kicks when it adds one, unless it is polled.
    fn next_available(&mut self, shared: &Shared) -> Result<Option<u16>, RingError> {
        let memory = shared.memory.table();
        let mut head = self.queue.iter(memory)?.next().map(|it| it.head_index());
        if head.is_none() && !(shared.is_polled && self.is_suppressed) {
            self.is_suppressed = false;
            if self.queue.enable_notification(memory)? {
                head = self.queue.iter(memory)?.next().map(|it| it.head_index());
            }
        }
        if head.is_some() {
            self.queue.go_to_previous_position();
            if !std::mem::replace(&mut self.is_suppressed, true) {
                self.queue.disable_notification(memory)?;
            }
        }
        Ok(head)
    }
}

/// Marks the whole used ring, which has three pages at most, in the dirty log of a live migration.
fn log_used_ring(shared: &Shared, addresses: &VhostUserVringAddr, size: u16) {
    if addresses.flags & VhostUserVringAddrFlags::VHOST_VRING_F_LOG.bits() != 0 {
        shared
            .log
            .mark(GuestAddress(addresses.log), 6 + 8 * usize::from(size));
    }
}
