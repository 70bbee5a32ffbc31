//! `events2`, as in DRBD: the status as a stream. Events are the differences between two snapshots, so that a client
//! that applies all of them always arrives at what `status` says.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::status::{
    GuestStatus, PeerStatus, PeerVolumeStatus, ResourceStatus, Status, VolumeStatus,
};
use replicator::types::{ConnectionState, DiskState, Role};

/// What happened to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// Part of the first snapshot.
    Exists,
    /// Came up.
    Create,
    /// A state changed.
    Change,
    /// Went down.
    Destroy,
}

impl EventKind {
    /// The word in the stream.
    pub fn word(self) -> &'static str {
        match self {
            Self::Exists => "exists",
            Self::Create => "create",
            Self::Change => "change",
            Self::Destroy => "destroy",
        }
    }
}

/// One line of `events2`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Milliseconds since 1970-01-01 UTC.
    pub unix_millis: u64,
    /// What happened.
    pub event: EventKind,
    /// `resource`, `guest`, `device`, `connection`, `peer-device`, or `-` at the end of the snapshot.
    pub object: String,
    /// Names and values in the order in which they are printed: first those that identify the object, then its
    /// states.
    pub fields: Vec<(String, String)>,
    /// Sizes and counters, printed on request. A change of these alone causes no event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub statistics: Vec<(String, String)>,
}

/// Identifies an object. Sorted as in the stream: a resource comes before its parts. For kinds without a peer or a
/// volume, these fields are empty and 0.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ObjectKey {
    resource: String,
    kind: ObjectKind,
    peer: String,
    volume: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ObjectKind {
    Resource,
    Guest,
    Device,
    Connection,
    PeerDevice,
}

type Fields = Vec<(&'static str, String)>;

/// The values of one object. Only a change of `states` causes an event.
#[derive(Default)]
struct Object {
    states: Fields,
    statistics: Fields,
}

type Objects = BTreeMap<ObjectKey, Object>;

impl Event {
    /// The event `exists -`, which ends the snapshot: all later events are changes.
    pub fn end_of_snapshot(unix_millis: u64) -> Self {
        Self {
            unix_millis,
            event: EventKind::Exists,
            object: "-".to_owned(),
            fields: Vec::new(),
            statistics: Vec::new(),
        }
    }

    /// All objects of a snapshot, without the end mark. Resources that are not up have none.
    pub fn snapshot(status: &Status, unix_millis: u64) -> Vec<Self> {
        objects(status)
            .iter()
            .map(|(key, object)| Self::of(EventKind::Exists, key, object, unix_millis))
            .collect()
    }

    /// The changes between two snapshots: first what is gone (parts before their resource), then what has changed
    /// or is new.
    pub fn changes(old: &Status, new: &Status, unix_millis: u64) -> Vec<Self> {
        let (old, new) = (objects(old), objects(new));
        let nothing = Object::default();
        let gone = old
            .keys()
            .rev()
            .filter(|key| !new.contains_key(key))
            .map(|key| Self::of(EventKind::Destroy, key, &nothing, unix_millis));
        let here = new.iter().filter_map(|(key, object)| {
            let kind = match old.get(key) {
                None => EventKind::Create,
                Some(before) if before.states != object.states => EventKind::Change,
                Some(_) => return None,
            };
            Some(Self::of(kind, key, object, unix_millis))
        });
        gone.chain(here).collect()
    }

    fn of(event: EventKind, key: &ObjectKey, object: &Object, unix_millis: u64) -> Self {
        let owned = |(name, value): &(&'static str, String)| ((*name).to_owned(), value.clone());
        let fields = key.fields();
        Self {
            unix_millis,
            event,
            object: key.kind.word().to_owned(),
            fields: fields.iter().chain(&object.states).map(owned).collect(),
            statistics: object.statistics.iter().map(owned).collect(),
        }
    }
}

impl ObjectKind {
    fn word(self) -> &'static str {
        match self {
            Self::Resource => "resource",
            Self::Guest => "guest",
            Self::Device => "device",
            Self::Connection => "connection",
            Self::PeerDevice => "peer-device",
        }
    }
}

impl ObjectKey {
    fn fields(&self) -> Vec<(&'static str, String)> {
        let mut fields = vec![("name", self.resource.clone())];
        if matches!(self.kind, ObjectKind::Connection | ObjectKind::PeerDevice) {
            fields.push(("peer", self.peer.clone()));
        }
        if matches!(self.kind, ObjectKind::Device | ObjectKind::PeerDevice) {
            fields.push(("volume", self.volume.to_string()));
        }
        fields
    }
}

fn objects(status: &Status) -> Objects {
    let up = status.resources.iter().filter(|resource| resource.up);
    up.flat_map(|resource| objects_of_resource(status, resource))
        .collect()
}

fn objects_of_resource(status: &Status, resource: &ResourceStatus) -> Objects {
    let key = |kind, peer: &str, volume| ObjectKey {
        resource: resource.name.clone(),
        kind,
        peer: peer.to_owned(),
        volume,
    };
    let own = resource_object(&status.node, resource);
    let mut objects = Objects::from([(key(ObjectKind::Resource, "", 0), own)]);
    if let Some(guest) = &resource.guest {
        // Only the guest's host knows its state, which the other one has from that host's report.
        let mut workloads = status.workloads.iter();
        let reported = workloads.find(|workload| {
            workload.resource == resource.name && guest.node.as_ref() == Some(&workload.node)
        });
        let state = reported.map_or(&guest.state, |workload| &workload.state);
        objects.insert(key(ObjectKind::Guest, "", 0), guest_object(guest, state));
    }
    let has_quorum = resource.suspended.as_deref() != Some("quorum");
    for volume in &resource.volumes {
        let device = key(ObjectKind::Device, "", volume.volume);
        objects.insert(device, device_object(volume, has_quorum));
    }
    for peer in &resource.peers {
        let connection = key(ObjectKind::Connection, &peer.node, 0);
        objects.insert(connection, connection_object(peer));
        for volume in &peer.volumes {
            let device = key(ObjectKind::PeerDevice, &peer.node, volume.volume);
            objects.insert(device, peer_device_object(volume));
        }
    }
    objects
}

fn resource_object(node: &str, resource: &ResourceStatus) -> Object {
    let suspended = resource.suspended.as_deref().unwrap_or("no");
    Object {
        states: vec![
            ("role", resource.role.unwrap_or(Role::Unknown).to_string()),
            ("suspended", suspended.to_owned()),
            ("may_promote", yes_no(resource.may_promote)),
            (
                "promotion_score",
                promotion_score(node, resource).to_string(),
            ),
        ],
        statistics: Vec::new(),
    }
}

fn guest_object(guest: &GuestStatus, state: &str) -> Object {
    let node = guest.node.as_deref().unwrap_or("-");
    Object {
        states: vec![
            ("domain", guest.domain.clone()),
            ("node", node.to_owned()),
            ("state", state.to_owned()),
        ],
        statistics: Vec::new(),
    }
}

fn device_object(volume: &VolumeStatus, has_quorum: bool) -> Object {
    let disk = volume.disk.unwrap_or(DiskState::Diskless);
    let mut statistics = Vec::new();
    if let Some(size) = volume.size_bytes {
        statistics.push(("size", size.to_string()));
    }
    if let Some(counters) = volume.statistics {
        statistics.extend([
            ("read", counters.read_bytes.to_string()),
            ("written", counters.written_bytes.to_string()),
            ("al-writes", counters.activity_log_writes.to_string()),
            ("bm-writes", counters.bitmap_writes.to_string()),
        ]);
    }
    Object {
        states: vec![
            ("disk", disk.to_string()),
            ("open", yes_no(volume.nbd_clients > 0)),
            ("quorum", yes_no(has_quorum)),
        ],
        statistics,
    }
}

fn connection_object(peer: &PeerStatus) -> Object {
    let mut states = vec![
        ("connection", peer.connection.to_string()),
        ("role", peer.role.to_string()),
    ];
    states.extend(peer.rule.clone().map(|rule| ("rule", rule)));
    states.extend(peer.verdict.clone().map(|verdict| ("verdict", verdict)));
    Object {
        states,
        statistics: Vec::new(),
    }
}

fn peer_device_object(volume: &PeerVolumeStatus) -> Object {
    let mut statistics = Vec::new();
    if let Some(bytes) = volume.out_of_sync_bytes {
        statistics.push(("out-of-sync", bytes.to_string()));
    }
    if let Some(resync) = &volume.resync {
        statistics.push(("done", resync.done_bytes.to_string()));
        statistics.push(("total", resync.total_bytes.to_string()));
    }
    Object {
        states: vec![
            ("replication", volume.replication.to_string()),
            ("peer-disk", volume.disk.to_string()),
        ],
        statistics,
    }
}

fn yes_no(yes: bool) -> String {
    if yes { "yes" } else { "no" }.to_owned()
}

/// How good a Primary this node would be: 10000 for up-to-date data, 100 for each connected peer,
/// 1 for being the preferred node; 0 without up-to-date data. Consumers compare, never interpret.
fn promotion_score(node: &str, resource: &ResourceStatus) -> usize {
    let up_to_date = !resource.volumes.is_empty()
        && resource
            .volumes
            .iter()
            .all(|volume| volume.disk == Some(DiskState::UpToDate));
    if !up_to_date {
        return 0;
    }
    let is_connected = |peer: &&PeerStatus| peer.connection == ConnectionState::Connected;
    let connected = resource.peers.iter().filter(is_connected).count();
    10_000 + 100 * connected + usize::from(resource.prefer.as_deref() == Some(node))
}

#[cfg(test)]
mod tests;
