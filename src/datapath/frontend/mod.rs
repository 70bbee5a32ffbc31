//! What all frontends have in common, whatever their protocol.
//!
//! A frontend owns its sockets and sessions. For everything else it gets a [`Context`], and takes each client through
//! the same steps:
//!
//! 1. It connects: [`Context::access_denial`], [`Context::screen`], [`Clients::add`], [`Buffers::open_account`].
//! 2. It chooses a volume: [`Context::attach`], which lets only one guest write; [`Clients::set_stage`] for status.
//! 3. It sends requests: [`Context::allowance`] for their memory, [`Requests::begin`], and then [`Context::submit`] or
//!    [`Context::pass_gate`].
//! 4. It leaves: [`Context::note_orderly_disconnect`], [`Context::abandon`], [`Buffers::forget`], [`Clients::remove`].
//!
//! The event loop brings replies back, and has clients cut off, by way of `dispatch.rs`. That file and [`Frontend`]
//! are where a new frontend is added.
//!
//! Terms: a *shard* is a data path thread, and the *engine* the replication state machine of one resource. The *row* is
//! the single address space that holds all volumes of a resource; a volume's *place* is its position there. The *gate*
//! is the engine's check that this node may still serve: it was made Primary, and holds a lease where one is needed. A
//! *claim* records that a process may write to a volume.

mod admission;
mod clients;
mod owners;
mod process;
mod requests;
mod roster;
mod split;
mod waits;

use nix::sys::socket::{getsockopt, sockopt};
use replicator::engine::{GuestKind, GuestRequest, Input, Routed, route};
use replicator::io::Socket;
use replicator::types::slab::Key;
use replicator::types::{ByteLen, ByteOffset, RequestId};

use super::api::NbdClient;
use super::buffers::{Account, Allowance, Buffers};
use super::disk::Disks;
use super::peer::PeerLinks;
use super::reactor::Reactor;
use super::resources::Resources;
pub(super) use admission::{Admission, Denial};
pub(super) use clients::{ClientInfo, Clients};
pub use owners::{forwarded_pids, guests_on_record, owners_file, owners_on_record};
pub use process::is_guest;
pub(super) use process::{ClientProcess, kind_of};
pub(super) use requests::{Requester, Requests};
pub(super) use roster::Stage;
use twinblk_net::security::LogRateLimiter;
pub(super) use waits::LongWaits;

/// Who a client is, and which volume it has.
pub(super) type Identity = NbdClient;

/// Who is at the other end of a Unix socket.
pub(super) fn local_identity(socket: &Socket) -> Identity {
    let credentials = getsockopt(socket, sockopt::PeerCredentials).ok();
    Identity {
        pid: credentials.map(|credentials| credentials.pid()),
        uid: credentials.map(|credentials| credentials.uid()),
        ..Identity::default()
    }
}

/// The frontend that serves a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frontend {
    Nbd,
    Vhost,
}

/// The volume that a client asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Selection {
    pub(super) resource: Key,
    /// Place of the volume in the resource's row.
    pub(super) place: usize,
    /// Its length in bytes, as the client was told.
    pub(super) len: u64,
    pub(super) is_read_only: bool,
}

/// The volume that a client is attached to. Only [`Context::attach`] makes one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Volume {
    resource: Key,
    place: usize,
}

impl Volume {
    pub(super) fn resource(self) -> Key {
        self.resource
    }

    /// Its place in the resource's row.
    pub(super) fn place(self) -> usize {
        self.place
    }
}

/// The parts of a shard that a frontend works with.
pub(super) struct Context<'a> {
    pub(super) io: &'a mut Reactor,
    pub(super) resources: &'a mut Resources,
    pub(super) disks: &'a mut Disks,
    pub(super) links: &'a PeerLinks,
    pub(super) buffers: &'a mut Buffers,
    pub(super) clients: &'a mut Clients,
    pub(super) admission: &'a mut Admission,
    pub(super) requests: &'a mut Requests,
}

impl Context<'_> {
    /// Why this node cannot serve `client` now; `None` if it can. Without a `client`, only the rules that apply to
    /// every new client are checked.
    pub(super) fn denial(&self, key: Key, client: Option<&Identity>) -> Option<Denial> {
        self.admission
            .denial(self.clients, key, self.resources.get(key)?, client)
    }

    /// Why a client that has just connected to a Unix socket may open no volume of the resource, whichever node serves.
    ///
    /// A process with a claim was admitted before, so a guest gets its disks back after any restart or upgrade.
    pub(super) fn access_denial(&self, key: Key, client: &Identity) -> Option<Denial> {
        let (setup, pid, uid) = (self.resources.get(key)?.setup(), client.pid, client.uid);
        if pid.is_some_and(|pid| self.admission.has_claim(key, pid)) {
            return None;
        }
        let denial = Denial::Access(self.io.check_access(setup.resource, pid, uid).err()?);
        static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
        if LOG_LIMITER.may_log_unknown_caller() {
            let (resource, why) = (&setup.name, denial.describe(&setup.name));
            tracing::warn!(resource, pid, uid, "a client is refused: {why}");
        }
        Some(denial)
    }

    /// Like [`Self::denial`], for a client that has just connected. Also refuses a *stale* process: one whose cached
    /// data may no longer match the volume, because that was served elsewhere or has lost writes since.
    pub(super) fn screen(&self, key: Key, client: &Identity) -> Option<Denial> {
        self.denial(key, Some(client)).or_else(|| {
            let (name, denial) = (
                self.resources.get(key)?.name(),
                self.admission.staleness(key, client)?,
            );
            tracing::warn!(
                resource = name,
                "a guest is refused: {}",
                denial.describe(name)
            );
            Some(denial)
        })
    }

    /// Why a process may not write to the volume at `place`: another guest has it.
    pub(super) fn holder(
        &self,
        key: Key,
        place: usize,
        newcomer: &ClientProcess,
    ) -> Option<Denial> {
        self.admission.holder(self.clients, key, place, newcomer)
    }

    /// Attaches a client to the volume that it chose. `None` if it may not have that (any more): it must then be cut
    /// off without an answer, and connects again.
    ///
    /// A new guest evicts the leftover connections of processes that have exited: see [`Clients::take_evicted`].
    pub(super) fn attach(&mut self, client: Key, selection: Selection) -> Option<Volume> {
        let Selection {
            resource: key,
            place,
            len,
            is_read_only,
        } = selection;
        let (resource, info) = (self.resources.live(key)?, self.clients.get(client)?);
        // Since the offer, this node's role may have changed, or the volume may have been removed.
        if self.denial(key, Some(&info.identity)).is_some()
            || !resource.still_has_volume(place, len)
        {
            return None;
        }
        // A volume that is mapped as /dev/nbdX is writable only by that device, and a device only while it is mapped.
        if !is_read_only && info.identity.is_device != self.admission.is_mapped(key, place) {
            return None;
        }
        if let Some(process) = info.process.as_ref().filter(|_| !is_read_only) {
            if self.holder(key, place, process).is_some() {
                return None;
            }
            self.admission.claim(key, resource, place, process.clone());
            self.clients.evict(key, |it| {
                it.process.as_ref().is_some_and(|it| !it.is_running())
            });
        }
        self.clients
            .note_selection(self.resources, client, selection);
        Some(Volume {
            resource: key,
            place,
        })
    }

    /// Handles an orderly disconnect: the guest's claim on the volume ends, unless it has another connection to it.
    pub(super) fn note_orderly_disconnect(&mut self, client: Key, volume: Volume) {
        let info = self.clients.get(client);
        if info.is_some_and(|it| it.identity.is_device) {
            // Another program has disconnected the device.
            self.admission
                .release_device(self.clients, volume.resource, volume.place);
        }
        let Some(pid) = info.and_then(ClientInfo::process_id) else {
            return;
        };
        let is_other_connection = |(key, it): (Key, &ClientInfo)| {
            key != client && it.identity.place == volume.place && it.process_id() == Some(pid)
        };
        if !self
            .clients
            .attached(volume.resource)
            .any(is_other_connection)
        {
            self.admission
                .release(self.clients, volume.resource, volume.place, pid);
        }
    }

    /// Begins to grant memory to a client that has `in_flight` requests under way.
    pub(super) fn allowance<'a>(
        &'a mut self,
        client: Key,
        account: &'a mut Account,
        in_flight: usize,
    ) -> Allowance<'a> {
        let resource = self.clients.resource_of(client);
        // Writes that `suspend-io` holds have a memory limit of their own, which applies only to the clients of
        // resources that hold such writes.
        let suspended = resource.map_or(0, |key| self.resources.suspended_bytes_beside(key));
        self.buffers.allowance(account, in_flight, suspended)
    }

    /// Begins a request; its offset counts from the start of its volume.
    pub(super) fn submit(&mut self, request: Key, volume: Volume, kind: GuestKind) {
        let key = volume.resource;
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        // The QEMU of an incoming migration reads straight from the local replica, since a Secondary's engine would
        // disconnect it.
        if let GuestKind::Read { offset, len } = kind
            && self.admission.is_migration_target(key, resource)
            && self
                .requests
                .peek(self.io, self.disks, request, volume, (offset, len))
        {
            return;
        }
        resource.count_request(volume.place, &kind);
        let input = |request: Key, kind| {
            let request = RequestId(request.to_u64());
            Input::Guest(GuestRequest { request, kind })
        };
        match route(&resource.setup().row, volume.place, kind) {
            Routed::Whole(kind) => self.resources.push(key, input(request, kind)),
            // The request spans several segments of the row. Its parts are queued together, so that no later request
            // gets between them.
            Routed::Parts(kinds) => {
                for (part, kind) in self
                    .requests
                    .split(request, kinds.len())
                    .into_iter()
                    .zip(kinds)
                {
                    self.resources.push(key, input(part, kind));
                }
            }
        }
    }

    /// Has a request that the frontend carries out itself wait for the gate (R2). The engine gets a read of length 0:
    /// so during a role change the request waits there, or is dropped, like any other.
    pub(super) fn pass_gate(&mut self, request: Key, volume: Volume) {
        let request = RequestId(request.to_u64());
        let kind = GuestKind::Read {
            offset: ByteOffset(0),
            len: ByteLen(0),
        };
        self.resources.push(
            volume.resource,
            Input::Guest(GuestRequest { request, kind }),
        );
    }

    /// Has the engine drop a request that it has not started yet. The client is gone, so a late write must not
    /// overwrite what the next client of the volume writes.
    pub(super) fn abandon(&mut self, request: Key, volume: Volume) {
        // A split request has one engine id for each part.
        for id in self.requests.known_as(request) {
            let gone = Input::GuestGone(RequestId(id.to_u64()));
            self.resources.push(volume.resource, gone);
        }
    }
}
