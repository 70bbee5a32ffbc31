//! One vhost-user connection: its admission, and the translation between its device and the engine.
//!
//! The [`Device`] speaks the protocol and reads the virtqueues; the *engine* replicates the resource. A new connection
//! waits until this node may serve it and no other guest has the volume, and is checked again periodically. A *turn* is
//! one iteration of the event loop, and a *place* the volume's position in its resource.

use std::sync::Arc;

use core::time::Duration;

use replicator::engine::{GuestError, GuestKind, GuestReply};
use replicator::io::{AlignedBuf, Op, OpKey};
use replicator::types::slab::Key;
use replicator::types::{ByteLen, ByteOffset, Instant, VolumeId};
use vhost_blk::{Device, Error, Pool, Reply, Request, Tag, Taken};

use crate::buffers::{Account, Allowance, read_buffer_bytes};
use crate::frontend::{Context, Denial, Frontend, Requester, Selection, Stage, Volume};
use crate::reactor::{Reactor, TURN_BYTES_MAX, VhostOp, VhostTimer};
use crate::resources::Resource;
use twinblk_net::security::LogRateLimiter;
use twinblk_os::threads::{WAITER_STACK_LEN, spawn_named};

/// Most requests that are taken from one device in a turn: a guest can refill its rings as fast as they are read.
const TURN_REQUESTS_MAX: usize = 256;
/// A client that has sent no message for this long is not in the middle of a sequence of them.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How often a client that waits for its volume is judged again.
const ADMISSION_RETRY: Duration = Duration::from_millis(100);

/// Whether a client has its volume.
enum Access {
    /// Why not; `None` until it is first judged.
    Waiting(Option<Denial>),
    Attached(Volume),
}

/// A request that an engine has.
#[derive(Clone, Copy)]
struct OpenRequest {
    request: Key,
    /// Bytes that are reserved for its data.
    read_room: usize,
}

pub(super) struct Session {
    /// Its key among the clients.
    key: Key,
    pub(super) resource: Key,
    volume: VolumeId,
    access: Access,
    pub(super) device: Device,
    pub(super) account: Account,
    /// The requests in flight, indexed by the device's tag.
    open: Vec<Option<OpenRequest>>,
    /// The wait for the device's next event.
    watch: OpKey,
    /// When [`SETTLE_TIME`] will have passed since the client's last message.
    settles_at: Option<Instant>,
    /// It is in the server's list of active clients.
    pub(super) is_active: bool,
    /// Its next request has found no memory.
    is_starved: bool,
}

impl Pool for Allowance<'_> {
    type Buffer = AlignedBuf;

    fn take(&mut self, len: usize) -> Option<AlignedBuf> {
        Allowance::take(self, len)
    }

    fn reserve_read(&mut self, len: usize) -> bool {
        Allowance::reserve_read(self, len)
    }
}

impl Session {
    pub(super) fn new(
        cx: &mut Context<'_>,
        key: Key,
        (resource, volume): (Key, VolumeId),
        device: Device,
    ) -> Self {
        let mut session = Self {
            key,
            resource,
            volume,
            access: Access::Waiting(None),
            device,
            account: cx.buffers.open_account(),
            open: Vec::new(),
            watch: OpKey::default(),
            settles_at: None,
            is_active: false,
            is_starved: false,
        };
        session.watch(cx.io);
        cx.clients.set_stage(cx.resources, key, Stage::Handshake);
        session
    }

    pub(super) fn is_attached(&self) -> bool {
        matches!(self.access, Access::Attached(_))
    }

    pub(super) fn is_starved(&self) -> bool {
        self.is_starved
    }

    /// Attaches the client if it may have its volume now. Returns whether it did.
    pub(super) fn try_attach(&mut self, cx: &mut Context<'_>) -> bool {
        let Access::Waiting(before) = &self.access else {
            return false;
        };
        let admission = self.check_admission(cx).and_then(|selection| {
            // `attach` gives no reason for a refusal. `SizeUnknown` stands in for it, and leads to a retry.
            let volume = cx.attach(self.key, selection).ok_or(Denial::SizeUnknown)?;
            Ok((volume, selection.len))
        });
        match admission {
            Ok((volume, len)) => {
                self.access = Access::Attached(volume);
                self.device.serve(len);
                cx.clients
                    .set_stage(cx.resources, self.key, Stage::Attached);
            }
            Err(denial) => {
                if matches!(denial, Denial::Held { .. }) && before.as_ref() != Some(&denial) {
                    static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
                    self.warn(cx, &LOG_LIMITER, |name| {
                        format!("gets no volume: {}", denial.describe(name))
                    });
                }
                // A process with stale cached data can never be admitted, so there is no retry. It keeps its
                // connection, since it would otherwise reconnect every second.
                if !matches!(denial, Denial::Stale { .. }) {
                    cx.io.set_timer(
                        cx.io.now().plus(ADMISSION_RETRY),
                        VhostTimer::Admission(self.key),
                    );
                }
                self.access = Access::Waiting(Some(denial));
            }
        }
        self.is_attached()
    }

    /// Tells the guest if its volume has grown.
    pub(super) fn update_capacity(&mut self, resource: &Resource) {
        if let Some((_, len)) = self.extent(resource).filter(|_| self.is_attached()) {
            self.device.serve(len);
        }
    }

    /// Handles the messages and kicks that have come.
    pub(super) fn on_readable(&mut self, io: &mut Reactor) -> Result<(), Error> {
        if self.device.poll()? {
            let (at, timer) = (io.now().plus(SETTLE_TIME), VhostTimer::Settle(self.key));
            if let Some(earlier) = self.settles_at.replace(at) {
                io.clear_timer(earlier, timer);
            }
            io.set_timer(at, timer);
        }
        self.watch(io);
        Ok(())
    }

    /// Called after [`SETTLE_TIME`] without messages: frees guest memory that the device no longer needs.
    pub(super) fn on_settled(&mut self) {
        self.settles_at = None;
        unmap_in_background(self.device.settle());
    }

    /// Hands the guest's new requests to the engine.
    pub(super) fn take_requests(&mut self, cx: &mut Context<'_>) -> Result<(), Error> {
        let Access::Attached(volume) = self.access else {
            return Ok(());
        };
        let mut copied = 0;
        self.is_starved = false;
        for _ in 0..TURN_REQUESTS_MAX {
            if self.is_starved || copied >= TURN_BYTES_MAX || !self.device.has_requests() {
                break;
            }
            let in_flight = self.device.in_flight();
            let taken =
                self.device
                    .take(&mut cx.allowance(self.key, &mut self.account, in_flight))?;
            match taken {
                Taken::Request(tag, request) => {
                    if let Request::Write { data, .. } = &request {
                        copied += data.len();
                    }
                    self.submit(cx, volume, tag, request);
                }
                Taken::Answered | Taken::Nothing => {}
                Taken::Denied => self.is_starved = true,
                Taken::Halted(error) => {
                    static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
                    self.warn(cx, &LOG_LIMITER, |_| match self.device.has_memory() {
                        true => format!("is not served until its guest resets the disk: {error}"),
                        false => "is not served: it has shared no memory. A QEMU before 9.1 can do that after a \
                                  restart of the daemon (W0663), and then has to be killed and started anew".to_owned(),
                    });
                }
            }
        }
        Ok(())
    }

    /// Gives the device the engine's reply. The guest sees it when the device publishes.
    pub(super) fn reply(
        &mut self,
        cx: &mut Context<'_>,
        tag: u64,
        result: &Result<GuestReply, GuestError>,
    ) {
        let tag = Tag::try_from(tag).expect("a requester has the tag that the device gave");
        if let Some(open) = self.open[usize::from(tag)].take() {
            cx.buffers.free_read_room(&mut self.account, open.read_room);
            let reply = match result {
                Ok(GuestReply::Done) => Reply::Done,
                Ok(GuestReply::Data(data)) => Reply::Data(data),
                Err(_) => Reply::Failed,
            };
            self.device.complete(tag, reply);
        }
    }

    /// Notes why the connection is about to end.
    pub(super) fn note_error(&self, cx: &mut Context<'_>, error: &Error) {
        match (error, &self.access) {
            // The protocol has no disconnect message. QEMU closes a stopped device only when it exits or the disk is
            // unplugged, so this releases its claim on the volume.
            (Error::Closed, Access::Attached(volume)) if self.device.is_shut_down() => {
                cx.note_orderly_disconnect(self.key, *volume)
            }
            (Error::Closed, _) => {}
            (Error::NotServed, Access::Waiting(Some(denial))) => {
                static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
                self.warn(cx, &LOG_LIMITER, |name| {
                    format!("is refused: {}", denial.describe(name))
                });
            }
            _ => {
                static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
                self.warn(cx, &LOG_LIMITER, |_| format!("is disconnected: {error}"));
            }
        }
    }

    /// Ends the connection. Requests in flight get no reply (R9): they stay in the client's in-flight log, and are
    /// executed again after it reconnects.
    pub(super) fn close(mut self, cx: &mut Context<'_>) {
        for open in self.open.iter().flatten() {
            if let Access::Attached(volume) = self.access {
                cx.abandon(open.request, volume);
            }
            cx.requests.end(open.request);
        }
        cx.io.cancel(self.watch);
        cx.buffers.forget(&mut self.account);
        cx.clients.remove(cx.resources, self.key);
        unmap_in_background(self.device.close());
    }

    pub(super) fn check_invariants(&self, cx: &Context<'_>) {
        let info = cx.clients.get(self.key).expect("a session is a client");
        assert_eq!(info.stage == Some(Stage::Attached), self.is_attached());
        let open = self.open.iter().flatten();
        assert_eq!(
            open.clone().count(),
            self.device.in_flight(),
            "an answer was not published"
        );
        assert_eq!(
            open.map(|it| it.read_room).sum::<usize>(),
            self.account.read_room()
        );
    }

    fn watch(&mut self, io: &mut Reactor) {
        let fd = Arc::clone(self.device.readiness());
        self.watch = io.submit(VhostOp::Readable(self.key), Op::Readable { fd });
    }

    /// The place of its volume in the row, and its length in bytes; `None` if the volume has not joined, or has left.
    fn extent(&self, resource: &Resource) -> Option<(usize, u64)> {
        let row = &resource.setup().row;
        let place = row.ids().position(|it| it == self.volume)?;
        let len = row
            .size_of(place, resource.engine().offered_blocks())
            .bytes()
            .0;
        (len > 0).then_some((place, len))
    }

    /// Checks whether the client may attach now, and returns its volume or the reason why not.
    fn check_admission(&self, cx: &mut Context<'_>) -> Result<Selection, Denial> {
        let resource = self.resource;
        cx.admission.notice_removed_record(cx.clients, resource);
        let info = cx.clients.get(self.key).expect("a session is a client");
        if let Some(denial) = cx.screen(resource, &info.identity) {
            return Err(denial);
        }
        let extent = cx.resources.live(resource).and_then(|it| self.extent(it));
        let (place, len) = extent.ok_or(Denial::SizeUnknown)?;
        if cx.admission.is_mapped(resource, place) {
            return Err(Denial::Mapped);
        }
        match info
            .process
            .as_ref()
            .and_then(|it| cx.holder(resource, place, it))
        {
            Some(denial) => Err(denial),
            None => Ok(Selection {
                resource,
                place,
                len,
                is_read_only: false,
            }),
        }
    }

    fn submit(
        &mut self,
        cx: &mut Context<'_>,
        volume: Volume,
        tag: Tag,
        request: Request<AlignedBuf>,
    ) {
        let read_room = match request {
            Request::Read { len, .. } => read_buffer_bytes(len),
            _ => 0,
        };
        let kind = guest_kind(request);
        let request = cx.requests.begin(Requester {
            since: cx.io.now(),
            frontend: Frontend::Vhost,
            client: self.key,
            tag: tag.into(),
        });
        let tag = usize::from(tag);
        self.open.resize(self.open.len().max(tag + 1), None);
        self.open[tag] = Some(OpenRequest { request, read_room });
        cx.submit(request, volume, kind);
    }

    /// Logs a warning about this client, rate-limited since a client can cause it at will. `what` gets the resource's
    /// name.
    fn warn(&self, cx: &Context<'_>, limit: &LogRateLimiter, what: impl FnOnce(&str) -> String) {
        if let (Some(info), Some(resource)) =
            (cx.clients.get(self.key), cx.resources.get(self.resource))
            && limit.may_log_unknown_caller()
        {
            let (resource, pid) = (resource.name(), info.identity.pid);
            tracing::warn!(resource, pid, "a vhost-user client {}", what(resource));
        }
    }
}

/// Translates a request for the engine.
///
/// A read goes through the engine and is copied afterwards. A direct read into the guest's memory would bypass the
/// checksums, the repair of an unreadable block from the peer, and the range locks that keep it from returning data
/// that the peer does not have yet (R15).
fn guest_kind(request: Request<AlignedBuf>) -> GuestKind {
    match request {
        Request::Read { offset, len } => GuestKind::Read {
            offset: ByteOffset(offset),
            len: ByteLen(len as u64),
        },
        Request::Write { offset, data, fua } => GuestKind::Write {
            offset: ByteOffset(offset),
            payload: data.freeze(),
            fua,
        },
        Request::Flush => GuestKind::Flush,
        Request::Discard { offset, len, fua } => GuestKind::Trim {
            offset: ByteOffset(offset),
            len: ByteLen(len),
            fua,
        },
        Request::Zeroes {
            offset,
            len,
            may_unmap,
            fua,
        } => GuestKind::Zeroes {
            offset: ByteOffset(offset),
            len: ByteLen(len),
            may_unmap,
            fua,
        },
    }
}

/// Unmaps a guest's memory on another thread: after its QEMU has ended, that frees all of it, which may take seconds.
fn unmap_in_background(memory: Option<impl Send + 'static>) {
    if let Some(memory) = memory {
        // Without a thread it is dropped here.
        spawn_named("vhost-unmap", WAITER_STACK_LEN, move || drop(memory)).ok();
    }
}
