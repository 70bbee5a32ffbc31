//! The clients of all frontends: who they are, which resource they belong to, and how far their sessions are.
//!
//! Each shard (a data path thread) has one [`Clients`] table, which its frontends, NBD and vhost-user, share. Admission
//! checks and status read it. A *roster* indexes one resource's clients by the stage of their sessions. A *forwarded*
//! client is relayed by the Secondary to the Primary. A volume's *place* is its position in the resource.

use std::sync::{Arc, LazyLock};

use replicator::types::slab::{Key, Slab};

use super::process::ClientProcess;
use super::roster::{Roster, Stage};
use super::{Frontend, Identity, Selection};
use crate::reactor::{KeyMap, Reactor};
use crate::resources::{Resource, Resources};
use twinblk_net::forward::ClientKind;
use twinblk_policy::ownership::Program;

/// What is known about a client, whatever its protocol.
pub(crate) struct ClientInfo {
    pub frontend: Frontend,
    /// `None`: it came by a socket for several resources and has not chosen one, or its resource was removed.
    pub resource: Option<Key>,
    pub identity: Identity,
    /// The client's process, if it may write and is known to reconnect by itself, as QEMU does.
    pub process: Option<ClientProcess>,
    /// Whether the client is a guest or a tool according to the peer, if the peer forwards it.
    pub(super) forwarded_kind: ClientKind,
    /// It has chosen an export that it can write to.
    can_write: bool,
    /// Sequence number of the connection; older connections have smaller ones.
    pub(crate) connection_seq: u64,
    /// How far its session has progressed; `None` until the frontend calls [`Clients::set_stage`].
    pub stage: Option<Stage>,
}

impl ClientInfo {
    pub(crate) fn is_guest(&self) -> bool {
        let program = self.process.as_ref().map(|process| process.id().program);
        program == Some(Program::Guest) || self.forwarded_kind == ClientKind::Guest
    }

    pub(super) fn process_id(&self) -> Option<i32> {
        self.process.as_ref().map(|it| it.id().pid)
    }
}

/// The clients of a shard. Frontends keep their sessions by the same keys.
#[derive(Default)]
pub(crate) struct Clients {
    all: Slab<ClientInfo>,
    rosters: KeyMap<Roster>,
    /// The clients without a resource.
    unassigned: Roster,
    /// Clients that their frontends have yet to cut off.
    evicted: Vec<(Frontend, Key)>,
}

impl Clients {
    pub(crate) fn add_resource(&mut self, key: Key) {
        self.rosters.insert(key, Roster::default());
    }

    pub(crate) fn remove_resource(&mut self, key: Key) {
        self.rosters.remove(key);
    }

    /// Adds a client; [`Self::set_stage`] has to follow.
    pub(crate) fn add(
        &mut self,
        io: &mut Reactor,
        frontend: Frontend,
        resource: Option<Key>,
        identity: Identity,
        process: Option<ClientProcess>,
    ) -> Key {
        self.all.insert(ClientInfo {
            frontend,
            resource,
            identity,
            process,
            forwarded_kind: ClientKind::Unknown,
            can_write: false,
            connection_seq: io.next_connection_seq(),
            stage: None,
        })
    }

    pub(crate) fn remove(&mut self, resources: &mut Resources, client: Key) -> Option<ClientInfo> {
        self.restage(resources, client, None);
        let info = self.all.remove(client)?;
        let resource = info.resource.and_then(|key| resources.get(key));
        if let Some((resource, pid)) = resource.zip(info.identity.pid) {
            resource.setup().save_watch.note_disconnect(pid);
        }
        Some(info)
    }

    pub(crate) fn get(&self, client: Key) -> Option<&ClientInfo> {
        self.all.get(client)
    }

    pub(crate) fn resource_of(&self, client: Key) -> Option<Key> {
        self.all.get(client)?.resource
    }

    /// Notes how far a client's session is. Returns whether that has changed.
    pub(crate) fn set_stage(
        &mut self,
        resources: &mut Resources,
        client: Key,
        stage: Stage,
    ) -> bool {
        let is_new = self
            .all
            .get(client)
            .is_some_and(|it| it.stage != Some(stage));
        if is_new {
            self.restage(resources, client, Some(stage));
        }
        is_new
    }

    /// Changes a client's stage in its roster, and asks for the resource's status to be published if the client list
    /// changed.
    fn restage(&mut self, resources: &mut Resources, client: Key, stage: Option<Stage>) {
        let Some(info) = self.all.get_mut(client) else {
            return;
        };
        let before = std::mem::replace(&mut info.stage, stage);
        let Some(key) = info.resource else {
            return self
                .unassigned
                .note(client, info.connection_seq, before, stage);
        };
        if let (Some(roster), Some(resource)) = (self.rosters.get_mut(key), resources.get_mut(key))
        {
            roster.note(client, info.connection_seq, before, stage);
            // A change that is large for the list's length is published at once, a small one with the next periodic
            // status.
            if roster.is_due() {
                resource.note_change();
            } else if roster.has_changed() {
                resource.note_minor_change();
            }
        }
    }

    /// Moves a client to another resource, or to none. Its stage stays.
    pub(crate) fn reassign(
        &mut self,
        resources: &mut Resources,
        client: Key,
        resource: Option<Key>,
    ) {
        let Some(stage) = self
            .all
            .get(client)
            .filter(|it| it.resource != resource)
            .map(|it| it.stage)
        else {
            return;
        };
        self.restage(resources, client, None);
        if let Some(info) = self.all.get_mut(client) {
            info.resource = resource;
        }
        self.restage(resources, client, stage);
    }

    pub(crate) fn note_forwarded_kind(&mut self, client: Key, kind: ClientKind) {
        if let Some(info) = self.all.get_mut(client) {
            info.forwarded_kind = kind;
        }
    }

    /// The connections by which guests of either host can write to the volume at `place`.
    pub(super) fn guests(&self, key: Key, place: usize) -> impl Iterator<Item = &ClientInfo> {
        let attached = self.attached(key).map(|(_, info)| info);
        attached
            .filter(move |info| info.is_guest() && info.can_write && info.identity.place == place)
    }

    /// Records the volume and access mode that a client has chosen, and moves the client to that resource.
    pub(super) fn note_selection(
        &mut self,
        resources: &mut Resources,
        client: Key,
        selection: Selection,
    ) {
        if let Some(info) = self.all.get_mut(client) {
            info.identity.place = selection.place;
            info.identity.only_reads = info.identity.address.is_some() && selection.is_read_only;
            info.can_write = !selection.is_read_only;
            info.process.take_if(|_| selection.is_read_only);
        }
        self.reassign(resources, client, Some(selection.resource));
    }

    /// The clients in their handshake that belong to this resource, or to none; the oldest first.
    pub(crate) fn in_handshake(&self, resource: Option<Key>) -> impl ExactSizeIterator<Item = Key> {
        self.roster(resource).in_handshake()
    }

    /// The clients of a resource that this node serves.
    pub(crate) fn attached(
        &self,
        resource: Key,
    ) -> impl ExactSizeIterator<Item = (Key, &ClientInfo)> {
        self.roster(Some(resource))
            .attached()
            .map(|key| (key, self.listed(key)))
    }

    /// The clients of a resource that this node forwards to the Primary, or is about to.
    pub(super) fn forwarded(&self, resource: Key) -> impl Iterator<Item = &ClientInfo> {
        self.roster(Some(resource))
            .forwarded()
            .map(|key| self.listed(key))
    }

    /// The clients of a resource that status shows, and that count towards its limit.
    pub(super) fn served(&self, resource: Key) -> impl Iterator<Item = &ClientInfo> {
        let attached = self.attached(resource).map(|(_, info)| info);
        attached.chain(self.connected_to_primary(resource))
    }

    /// Number of [`Self::served`], at a cost that does not grow with that of the attached ones.
    pub(super) fn served_count(&self, resource: Key) -> usize {
        self.attached(resource).len() + self.connected_to_primary(resource).count()
    }

    fn connected_to_primary(&self, resource: Key) -> impl Iterator<Item = &ClientInfo> {
        self.forwarded(resource)
            .filter(|it| it.stage == Some(Stage::Forwarded))
    }

    fn roster(&self, resource: Option<Key>) -> &Roster {
        static EMPTY: LazyLock<Roster> = LazyLock::new(Roster::default);
        match resource {
            None => &self.unassigned,
            Some(key) => self.rosters.get(key).unwrap_or_else(|| &EMPTY),
        }
    }

    fn listed(&self, client: Key) -> &ClientInfo {
        self.all
            .get(client)
            .expect("a client leaves its roster before it is removed")
    }

    /// Whether a process has a connection, served here or forwarded by this node.
    pub(super) fn is_connected(&self, resource: Key, pid: i32) -> bool {
        let attached = self.attached(resource).map(|(_, info)| info);
        attached
            .chain(self.forwarded(resource))
            .any(|it| it.identity.pid == Some(pid))
    }

    /// Whether a client still uses the volume at `place`. A closing client whose requests are all answered does not
    /// count.
    pub(crate) fn has_volume(&self, key: Key, place: usize) -> bool {
        self.all.iter().any(|(_, it)| {
            let is_open = matches!(
                it.stage,
                Some(Stage::Handshake | Stage::Attached | Stage::Leaving)
            );
            it.resource == Some(key) && is_open && it.identity.place == place
        })
    }

    /// A client that can write to the volume at `place`, or whose last writes may not have ended.
    pub(super) fn writer(&self, key: Key, place: usize) -> Option<&Identity> {
        let clients = self.all.iter().map(|(_, it)| it);
        let mut own = clients.filter(|it| it.resource == Some(key) && it.identity.place == place);
        let writer = own.find(|it| it.can_write && it.stage != Some(Stage::Closed));
        writer.map(|it| &it.identity)
    }

    /// Marks the clients of a resource for which `is_stale` is true. Their frontends then disconnect them.
    pub(crate) fn evict(&mut self, resource: Key, is_stale: impl Fn(&ClientInfo) -> bool) {
        let stale = self
            .all
            .iter()
            .filter(|(_, it)| it.resource == Some(resource) && is_stale(it));
        self.evicted
            .extend(stale.map(|(key, it)| (it.frontend, key)));
    }

    pub(crate) fn has_evicted(&self) -> bool {
        !self.evicted.is_empty()
    }

    /// The clients that a frontend has to cut off before it reads from any client again.
    pub(crate) fn take_evicted(&mut self, frontend: Frontend) -> Vec<Key> {
        let own = self.evicted.iter().filter(|(of, _)| *of == frontend);
        let own = own.map(|(_, key)| *key).collect();
        self.evicted.retain(|(of, _)| *of != frontend);
        own
    }

    /// The client list for a resource's published status, and how often a client attached after the last one had gone.
    /// Small changes of a long list are included only if `is_regular`, that is, in the periodic publication.
    pub(crate) fn publish(
        &mut self,
        key: Key,
        resource: &mut Resource,
        is_regular: bool,
    ) -> (Arc<[Identity]>, u64) {
        let roster = self.roster(Some(key));
        if roster.is_due() || roster.has_changed() && is_regular {
            let list = self.served(key).map(|it| it.identity.clone()).collect();
            if let Some(roster) = self.rosters.get_mut(key) {
                roster.renew(list);
            }
        } else if roster.has_changed() {
            resource.note_minor_change();
        }
        let roster = self.roster(Some(key));
        (roster.list(), roster.returns())
    }

    pub(crate) fn count_of(&self, frontend: Frontend) -> usize {
        self.all
            .iter()
            .filter(|(_, it)| it.frontend == frontend)
            .count()
    }

    pub(crate) fn check_invariants(&self, resources: &Resources) {
        assert!(self.evicted.is_empty(), "an evicted client is still there");
        let keys = resources.iter().map(|(key, _)| key);
        assert!(keys.eq(self.rosters.iter().map(|(key, _)| key)));
        let rosters = self.rosters.iter().map(|(key, it)| (Some(key), it));
        let mut roster_count = 0;
        for (resource, roster) in rosters.chain([(None, &self.unassigned)]) {
            roster_count += roster.check_invariants(|key| {
                let info = self.listed(key);
                assert_eq!(info.resource, resource);
                info.stage
            });
        }
        let is_listed = |(_, it): &(Key, &ClientInfo)| {
            let stage = it.stage.expect("its frontend says how far a new client is");
            let has_roster = it
                .resource
                .is_none_or(|key| self.rosters.get(key).is_some());
            has_roster && !matches!(stage, Stage::Leaving | Stage::Closed)
        };
        assert_eq!(roster_count, self.all.iter().filter(is_listed).count());
    }
}
