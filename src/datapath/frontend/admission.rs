//! Decides whether an NBD or vhost-user client may attach to a resource: by this node's role, the client limit,
//! reservations, live migrations, and the rule of one writer for each volume.
//!
//! Each shard (a data path thread) has one [`Admission`]. A volume's *place* is its position in the resource. A *claim*
//! records that a process, or a mapped `/dev/nbdX` device, may write to a volume; it outlasts connections and daemon
//! restarts. A *forwarded* client connects to the Secondary, which relays it to the Primary. A *view* is the voters'
//! committed decision on who is Primary and in sync; a *loss* means that acknowledged writes are gone.
//!
//! A *reservation* lets only one process in, so that what it has read is still true when it writes. A *guest* is a QEMU
//! that runs a VM, and a *tool* any other client, such as `qemu-img`. The *owners' file* stores the claims.
//!
//! In a live migration (docs/dev/design.md#live-migration) the QEMU on the target opens its disk long before the volume
//! moves, and reads its first sectors, for the partition table or the header of an image. Its guest is paused then, and
//! QEMU trusts nothing of this once the guest runs. So the Secondary lets it in, and answers its reads from the local
//! replica. The same connection serves the guest afterwards: with libvirt 9.0, QEMU stops a guest whose connection was
//! lost.
//!
//! Invariants:
//! - While a resource is reserved, no request of any other client is carried out. This includes clients that were in
//!   their handshake at the time of the reservation.
//! - Nothing but the reads of a migration's target is carried out on a Secondary. Any other request reaches the engine,
//!   which cuts the client off.
//! - Unless a resource is `shareable`, at most one guest process of this host can write to each of its volumes. A guest
//!   in its handshake when another one attaches is cut off at the end of that handshake.
//! - While a device has a claim on a volume, no other client can write to that.

use std::path::PathBuf;

use core::time::Duration;

use replicator::io::clock;
use replicator::types::slab::Key;
use replicator::types::{DiskState, NodeId, Role, View};
use twinblk_api::text::quoted;

use super::Identity;
use super::clients::Clients;
use super::owners::VolumeOwners;
use super::process::ClientProcess;
use crate::api::{DeviceClaim, MigrationSide, ResourceSetup};
use crate::reactor::KeyMap;
use crate::resources::{Resource, Resources};
use twinblk_net::forward::ClientKind;
use twinblk_policy::ownership::{
    Claim, ClaimState, Loss, LossDetector, Ownership, Process, Sharing, Staleness,
};
use twinblk_policy::volume_access::AccessRefusal;

/// Why a client may not attach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    /// The process may not even read.
    Access(AccessRefusal),
    NotPrimary,
    SizeUnknown,
    TooManyClients {
        most: usize,
    },
    Reserved {
        pid: i32,
    },
    /// The content may be half written.
    Locked,
    /// Another guest is being migrated away. Its memory on the target matches the volume only as long as no other guest
    /// writes.
    Migrating,
    /// The process may have cached data that no longer match the volume, so it must be restarted.
    Stale {
        pid: i32,
        staleness: Staleness,
    },
    /// A device of this host has the volume.
    Mapped,
    /// A device may not have the volume, since this client can write to it.
    Open {
        by: Identity,
    },
    /// Another guest has the volume. `record`: the file that says so, if that guest has no connection.
    Held {
        by: String,
        record: Option<PathBuf>,
    },
}

impl Denial {
    /// The process `holder` has a claim among `owners`.
    fn held(owners: &VolumeOwners, holder: Process, is_connected: bool) -> Self {
        Self::Held {
            by: owners.describe(holder),
            record: (!is_connected).then(|| owners.file().to_owned()),
        }
    }

    /// The reason in words for the client, which asked for `name`.
    pub(crate) fn describe(&self, name: &str) -> String {
        match self {
            Self::Access(AccessRefusal::ForeignGuest) => format!(
                "{name} is open only to root and to the guests that have it as a disk: to plug it into a running \
                 domain, first create the empty file {name}.sock.admits-DOMAIN beside its NBD socket"
            ),
            Self::Access(AccessRefusal::NotTheGuest) => {
                format!(
                    "{name} belongs to a guest, and is open only to its QEMU and to root: run this as root"
                )
            }
            Self::NotPrimary => format!("{name} is not Primary on this node"),
            Self::SizeUnknown => format!("the size of {name} is not known yet"),
            Self::TooManyClients { most } => format!("{name} already has {most} clients"),
            Self::Reserved { pid } => format!("{name} is reserved for process {pid}: try again"),
            Self::Locked => format!("{name} is being rolled back or restored: see twinadm status"),
            Self::Migrating => format!("the guest of {name} is being migrated to the other node"),
            Self::Mapped => {
                format!("{name} is mapped as a block device on its Primary: twinadm unmap frees it")
            }
            Self::Open { by } => format!("{name} is open for writing by {}", by.describe()),
            Self::Stale { pid, staleness } => {
                let past = match staleness {
                    Staleness::ServedElsewhere => "was served elsewhere",
                    Staleness::LostWrites => "lost acknowledged writes, or was created again,",
                };
                format!("{name} {past} since process {pid} began: stop it and start it again")
            }
            Self::Held { by, record } => {
                // QEMU sends no disconnect for a disk that is unplugged while it is reconnecting.
                let way_out = record.as_ref().map_or_else(String::new, |file| {
                    let file = file.to_string_lossy();
                    format!("; or, if it no longer uses it: rm {}", quoted(&file))
                });
                format!("{name} is the disk of {by}: stop that one first{way_out}")
            }
        }
    }
}

/// The rules for the resources of a shard.
pub(crate) struct Admission {
    node: NodeId,
    /// Most clients of a resource.
    clients_max: usize,
    rules: KeyMap<Rules>,
}

/// The admission state of one resource.
struct Rules {
    /// Id of the only process that may attach; `None`: any.
    reserved: Option<i32>,
    /// Nobody may attach without a reservation.
    is_locked: bool,
    /// Which end of a live migration of its guest this node is, while there is one.
    migration: Option<MigrationSide>,
    sharing: Sharing,
    owners: VolumeOwners,
    /// Detects lost writes in the views that this node learns from others.
    losses: LossDetector,
    /// Time since boot at which this node last learned of a loss.
    loss_at: Duration,
}

impl Admission {
    pub(crate) fn new(node: NodeId, clients_max: usize) -> Self {
        Self {
            node,
            clients_max,
            rules: KeyMap::default(),
        }
    }

    pub(crate) fn add_resource(&mut self, key: Key, setup: &ResourceSetup) {
        let rules = Rules {
            reserved: None,
            is_locked: false,
            migration: None,
            sharing: match setup.shareable {
                true => Sharing::Shareable,
                false => Sharing::Exclusive,
            },
            owners: VolumeOwners::restored(&setup.nbd_socket),
            losses: LossDetector::default(),
            loss_at: Duration::ZERO,
        };
        self.rules.insert(key, rules);
    }

    pub(crate) fn remove_resource(&mut self, key: Key) {
        self.rules.remove(key);
    }

    /// Why this node cannot serve `client` now; `None` if it can. Without a `client`, only the rules that apply to
    /// every new client are checked.
    pub(super) fn denial(
        &self,
        clients: &Clients,
        key: Key,
        resource: &Resource,
        client: Option<&Identity>,
    ) -> Option<Denial> {
        let is_incoming_migration = client.is_some_and(|it| self.awaits(key, resource, it));
        if resource.role() != Role::Primary && !is_incoming_migration {
            return Some(Denial::NotPrimary);
        }
        if resource.snapshot().size_blocks.is_none() {
            return Some(Denial::SizeUnknown);
        }
        let clients_max = self.clients_max;
        if clients.served_count(key) >= clients_max {
            return Some(Denial::TooManyClients { most: clients_max });
        }
        let (rules, client_pid) = (self.rules.get(key)?, client?.pid);
        if let Some(pid) = rules.reserved.filter(|pid| client_pid != Some(*pid)) {
            return Some(Denial::Reserved { pid });
        }
        if rules.is_locked && rules.reserved.is_none() {
            return Some(Denial::Locked);
        }
        // While a guest migrates away, no other guest may attach. Tools may.
        let Some(MigrationSide::Source { pid }) = rules.migration else {
            return None;
        };
        client_pid
            .filter(|client_pid| *client_pid != pid && ClientProcess::is_guest(*client_pid))
            .map(|_| Denial::Migrating)
    }

    /// Reserves a resource for process `pid`. Returns `false` if a client is attached, a volume is mapped, or it is
    /// reserved already.
    pub(crate) fn reserve(&mut self, clients: &Clients, key: Key, pid: i32) -> bool {
        let is_free = |it: &&mut Rules| {
            it.reserved.is_none()
                && clients.attached(key).len() == 0
                && it.owners.mapped().is_empty()
        };
        let rules = self.rules.get_mut(key).filter(is_free);
        rules.map(|it| it.reserved = Some(pid)).is_some()
    }

    /// Ends the reservation, if it is for `pid`.
    pub(crate) fn free(&mut self, key: Key, pid: i32) {
        if let Some(rules) = self.rules.get_mut(key) {
            rules.reserved.take_if(|reserved| *reserved == pid);
        }
    }

    pub(crate) fn set_locked(&mut self, key: Key, is_locked: bool) {
        if let Some(rules) = self.rules.get_mut(key) {
            rules.is_locked = is_locked;
        }
    }

    /// Whether a guest or a device has a volume, with or without a connection, or a guest is being migrated.
    pub(crate) fn is_in_use(&self, key: Key, resource: &Resource) -> bool {
        self.rules.get(key).is_some_and(|rules| {
            let mut places = 0..resource.setup().row.count();
            rules.migration.is_some()
                || !rules.owners.mapped().is_empty()
                || places.any(|place| rules.owners.writer(place).is_some())
        })
    }

    /// Notes that a live migration begins or is over. Returns whether the resource's clients must be cut off, since
    /// they were let in for a migration that has not brought the volume here.
    pub(crate) fn set_migration(
        &mut self,
        key: Key,
        resource: &Resource,
        side: Option<MigrationSide>,
    ) -> bool {
        let was_target = self.is_migration_target(key, resource);
        if let Some(rules) = self.rules.get_mut(key) {
            rules.migration = side;
        }
        was_target
    }

    /// Whether a guest is being migrated here, and its volume has not followed yet.
    pub(super) fn is_migration_target(&self, key: Key, resource: &Resource) -> bool {
        let side = self.rules.get(key).and_then(|it| it.migration);
        side == Some(MigrationSide::Target) && resource.role() != Role::Primary
    }

    /// Whether this client is the QEMU of an incoming live migration, which may attach although this node is not
    /// Primary.
    pub(crate) fn awaits(&self, key: Key, resource: &Resource, client: &Identity) -> bool {
        self.is_migration_target(key, resource)
            && resource.snapshot().disk == DiskState::UpToDate
            && client.pid.is_some_and(ClientProcess::is_guest)
    }

    /// Notes that this node serves from now on, by `view`.
    pub(crate) fn note_activation(&mut self, clients: &Clients, key: Key, view: &View) {
        if let Some(owners) = self.refresh(clients, key) {
            owners.update(|it| it.note_activation(view));
        }
    }

    /// Notes a view that was committed here, or learned from others.
    pub(crate) fn note_view(&mut self, clients: &Clients, key: Key, view: &View) {
        let me = self.node;
        if let Some(owners) = self.refresh(clients, key) {
            owners.update(|it| it.note_view(view, me));
        }
    }

    /// Looks for a loss in a view that was learned from others. Returns whether forwarded clients must be cut off
    /// because of it; [`Self::note_view`] has to follow.
    pub(crate) fn detect_loss(&mut self, key: Key, view: &View) -> bool {
        let Some(rules) = self.rules.get_mut(key) else {
            return false;
        };
        let Some(loss) = rules.losses.note_view(view) else {
            return false;
        };
        rules.loss_at = clock::since_boot();
        // Only a loss that was not known before makes the existing claims stale.
        if loss == Loss::New {
            rules.owners.update(Ownership::note_loss_elsewhere);
        }
        true
    }

    /// Whether a process that started at `began`, since boot, may write through this node while that does not serve. It
    /// must be younger than the resource here, this node's last time as Primary, and the last loss. An older one may be
    /// a guest that was started again elsewhere, or one that takes lost writes for durable (R17).
    pub(crate) fn may_forward(&self, key: Key, resource: &Resource, began: Duration) -> bool {
        began > resource.secondary_since()
            && self.rules.get(key).is_some_and(|it| began > it.loss_at)
    }

    /// Frees the volumes of idle guests if somebody has removed the owners' file. Called before a new client is judged.
    pub(crate) fn notice_removed_record(&mut self, clients: &Clients, key: Key) {
        self.refresh(clients, key);
    }

    /// The claims on a resource's volumes, ready to be changed. First checks whether an operator has removed their file
    /// to free the volumes, since the next save would create the file again.
    fn refresh(&mut self, clients: &Clients, key: Key) -> Option<&mut VolumeOwners> {
        let owners = &mut self.rules.get_mut(key)?.owners;
        owners.notice_removal(|pid| clients.is_connected(key, pid));
        Some(owners)
    }

    /// Whether this daemon or an earlier one has let the running process `pid` have a volume.
    pub(super) fn has_claim(&self, key: Key, pid: i32) -> bool {
        let rules = self.rules.get(key);
        rules.is_some_and(|rules| rules.owners.has_claim(pid))
    }

    /// Why a client's process must be restarted before it may attach.
    pub(super) fn staleness(&self, key: Key, client: &Identity) -> Option<Denial> {
        let pid = client.pid?;
        let staleness = self.rules.get(key)?.owners.staleness(pid)?;
        Some(Denial::Stale { pid, staleness })
    }

    /// Refuses `newcomer` write access to the volume at `place` if another guest has a claim on it.
    pub(super) fn holder(
        &self,
        clients: &Clients,
        key: Key,
        place: usize,
        newcomer: &ClientProcess,
    ) -> Option<Denial> {
        let Rules {
            owners, sharing, ..
        } = self.rules.get(key)?;
        let is_connected = |pid| clients.is_connected(key, pid);
        let holder = owners.holder(place, newcomer.id(), *sharing, is_connected)?;
        Some(Denial::held(owners, holder, is_connected(holder.pid)))
    }

    /// Refuses a tool's write to the volume at `place` while a guest of either host has that volume; `None` if the
    /// write may proceed.
    ///
    /// NBD does not say whether a client means to write, so this is asked for each write. A client that an older peer
    /// forwards is exempt, since it may be the same guest after `virsh migrate`.
    pub(crate) fn write_denial(
        &mut self,
        clients: &Clients,
        client: Key,
        key: Key,
        resource: &Resource,
        place: usize,
    ) -> Option<Denial> {
        let info = clients.get(client).filter(|info| !info.is_guest())?;
        let (pid, is_tcp) = (info.identity.pid, info.identity.address.is_some());
        // Neither a process id nor an address: the peer forwards this client, and has not identified it as a tool.
        if pid.is_none() && !is_tcp && info.forwarded_kind != ClientKind::Tool {
            return None;
        }
        let Rules {
            owners, sharing, ..
        } = self.rules.get_mut(key)?;
        let guests = || clients.guests(key, place);
        let denial = match owners.guest_blocking_tool(place, pid, *sharing) {
            Some(guest) => Denial::held(owners, guest, clients.is_connected(key, guest.pid)),
            None if resource.setup().forward
                && *sharing == Sharing::Exclusive
                && guests().any(|guest| guest.identity.forwarded) =>
            {
                Denial::Held {
                    by: "a guest on the other host".to_owned(),
                    record: None,
                }
            }
            None => return None,
        };
        // A TCP client that connected before every guest is exempt: it may be the same guest migrating here, or a
        // remote guest that must not get I/O errors.
        let predates_guests =
            guests().map(|guest| guest.connection_seq).min() > Some(info.connection_seq);
        (!(is_tcp && predates_guests)).then_some(denial)
    }

    /// Whether a device has a claim on the volume at `place`.
    pub(crate) fn is_mapped(&self, key: Key, place: usize) -> bool {
        let rules = self.rules.get(key);
        rules.is_some_and(|it| it.owners.mapped().contains(&place))
    }

    /// Gives a device the volume at `place`, unless anybody else can write to it.
    pub(crate) fn claim_device(
        &mut self,
        clients: &Clients,
        key: Key,
        place: usize,
    ) -> Result<(), Denial> {
        if self.rules.get(key).is_some_and(|it| it.migration.is_some()) {
            return Err(Denial::Migrating);
        }
        let owners = self.refresh(clients, key).ok_or(Denial::NotPrimary)?;
        if let Some(process) = owners.writer(place) {
            let is_connected = clients.is_connected(key, process.pid);
            return Err(Denial::held(owners, process, is_connected));
        }
        if let Some(writer) = clients.writer(key, place) {
            return Err(Denial::Open { by: writer.clone() });
        }
        owners.update(|it| it.set_mapped(place, true));
        Ok(())
    }

    pub(crate) fn release_device(&mut self, clients: &Clients, key: Key, place: usize) {
        if let Some(owners) = self.refresh(clients, key) {
            owners.update(|it| it.set_mapped(place, false));
        }
    }

    /// The claims of devices on a resource's volumes, for its snapshot.
    pub(crate) fn device_claims(
        &self,
        clients: &Clients,
        key: Key,
        resource: &Resource,
    ) -> Vec<DeviceClaim> {
        let (row, total) = (&resource.setup().row, resource.engine().offered_blocks());
        let places = self.rules.get(key).map_or(&[][..], |it| it.owners.mapped());
        let claims = places.iter().filter_map(|&place| {
            let mut attached = clients.attached(key).map(|(_, it)| &it.identity);
            Some(DeviceClaim {
                volume: row.ids().nth(place)?,
                is_connected: attached.any(|it| it.is_device && it.place == place),
                size: row.size_of(place, total).bytes().0,
            })
        });
        claims.collect()
    }

    /// Like [`Self::holder`], for a client that would be forwarded. Checked only for resources with a single volume,
    /// since only the Primary knows which volume each guest has.
    pub(crate) fn holder_for_forward(
        &self,
        clients: &Clients,
        key: Key,
        resource: &Resource,
        client: &Identity,
    ) -> Option<Denial> {
        let Rules {
            owners, sharing, ..
        } = self.rules.get(key)?;
        let guest = |pid| {
            ClientProcess::of(pid)
                .map(|it| it.id())
                .filter(|it| sharing.excludes_others(*it))
        };
        let newcomer = guest(client.pid?).filter(|_| !resource.setup().row.is_several())?;
        // The resource's only volume has place 0.
        let on_record = owners.holder(0, newcomer, *sharing, |pid| clients.is_connected(key, pid));
        // Guests that the Primary has not answered yet are not recorded.
        let pids = clients.forwarded(key).filter_map(|it| it.identity.pid);
        let other =
            on_record.or_else(|| pids.filter(|pid| *pid != newcomer.pid).find_map(guest))?;
        Some(Denial::Held {
            by: format!("process {}", other.pid),
            record: None,
        })
    }

    /// Records a process that attaches to the volume at `place`.
    pub(super) fn claim(
        &mut self,
        key: Key,
        resource: &Resource,
        place: usize,
        process: ClientProcess,
    ) {
        let state = match resource.role() {
            Role::Primary => ClaimState::Served,
            _ => ClaimState::Forwarded,
        };
        if let Some(rules) = self.rules.get_mut(key) {
            rules.owners.claim(place, process, state);
        }
    }

    /// Drops the claim of process `pid` on the volume at `place`.
    pub(super) fn release(&mut self, clients: &Clients, key: Key, place: usize, pid: i32) {
        if let Some(owners) = self.refresh(clients, key) {
            owners.release(place, pid);
        }
    }

    /// Records a client that is forwarded to the Primary from now on.
    pub(crate) fn claim_forwarded(
        &mut self,
        clients: &Clients,
        key: Key,
        resource: &Resource,
        client: &Identity,
    ) {
        if let Some(owners) = self.refresh(clients, key)
            && let Some(process) = client.pid.and_then(ClientProcess::of)
        {
            owners.claim(forwarded_place(resource), process, ClaimState::Forwarded);
        }
    }

    /// Notes that a forwarded client has closed its connection. If that was the last one of its process, the process
    /// has given the volume back.
    pub(crate) fn release_forwarded(
        &mut self,
        clients: &Clients,
        key: Key,
        resource: &Resource,
        client: &Identity,
    ) {
        let own = clients
            .forwarded(key)
            .filter(|it| it.identity.pid == client.pid);
        if let Some(pid) = client.pid.filter(|_| own.count() <= 1) {
            self.release(clients, key, forwarded_place(resource), pid);
        }
    }

    pub(crate) fn check_invariants(&self, resources: &Resources, clients: &Clients) {
        let keys = resources.iter().map(|(key, _)| key);
        assert!(keys.eq(self.rules.iter().map(|(key, _)| key)));
        for (key, rules) in self.rules.iter() {
            if let Some(pid) = rules.reserved {
                let mut attached = clients.attached(key);
                assert!(
                    attached.all(|(_, it)| it.identity.pid == Some(pid)),
                    "attached in spite of a reservation"
                );
            }
        }
    }
}

/// Place under which a forwarded process is recorded. With several volumes it is the wildcard `SOME_VOLUME`, since only
/// the Primary sees which one the client chooses.
fn forwarded_place(resource: &Resource) -> usize {
    match resource.setup().row.is_several() {
        true => Claim::SOME_VOLUME,
        false => 0,
    }
}
