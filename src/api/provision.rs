//! The requests by which `twinadm` has each node create, extend or remove its *part* of a resource: the disks, the
//! metadata and the configuration file (docs/dev/design.md#administration).
//!
//! `create` and `adopt` send a [`PartOrder`] to both nodes several times, each time with a later [`PartStep`], so that
//! both have checked it before either changes anything. A *view* is the cluster's agreed record of a resource's Primary
//! and in-sync replicas; nodes remember it by the resource's name.
//!
//! A [`DiskOrder`] adds or enlarges disks of an existing resource, and a [`RemoveStep`] is one stage of `remove`.

use serde::{Deserialize, Serialize};

/// Asks a node to create its part of a new resource with one volume. Both nodes write the same configuration file from
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartOrder {
    /// How far to go.
    pub step: PartStep,
    /// Name of the new resource.
    pub resource: String,
    /// The preferred node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefer: Option<String>,
    /// Size of the volume in bytes. `None` asks for the size of the disk that holds the data, and nothing is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The disks of both data nodes.
    pub disks: [NodePath; 2],
    /// What the order does about the disk of the node that carries it out.
    pub origin: DiskOrigin,
    /// The node that serves the resource already, and whose data are copied to this disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
    /// The newest view that the node remembers under this resource name, even if no such resource is configured. The
    /// receiving daemon fills this in, and ignores the value that was sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remembered: Option<RememberedView>,
    /// The thin pool for the new disk of the node that carries it out, in the volume group of that disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thin_pool: Option<String>,
}

/// An order to create or extend disks of a resource on one node. It never shortens or overwrites one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskOrder {
    /// The stage to carry out. With [`PartStep::Claim`] the node only checks, as with [`PartStep::Look`].
    pub step: PartStep,
    /// Name of the resource.
    pub resource: String,
    /// The disks to create for volumes that are being added.
    pub create: Vec<SizedDisk>,
    /// How the disks in `create` get their space, if they are logical volumes.
    pub allocation: Allocation,
    /// Logical volumes that exist. If there are any, the node only checks that one of them has this allocation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub existing: Vec<String>,
    /// The number of a configured volume, and the bytes that its disk must hold.
    pub extend: Option<(u16, u64)>,
    /// Bytes of the whole resource afterwards, for which the metadata need room.
    pub total: u64,
}

/// A disk to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizedDisk {
    /// The absolute path.
    pub path: String,
    /// Its size in bytes.
    pub size: u64,
}

/// Where a new logical volume gets its space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Allocation {
    /// From its volume group.
    Thick,
    /// From this thin pool of its volume group.
    Thin(String),
    /// Like the disk of the resource's first volume.
    LikeFirst,
}

/// The newest view that a node has recorded under a resource name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RememberedView {
    /// Its number.
    pub number: u64,
    /// The nodes in its `in_sync`.
    pub in_sync: Vec<String>,
}

/// A path on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePath {
    /// Name of the node.
    pub node: String,
    /// The absolute path.
    pub path: String,
}

/// The stages of an order, in the sequence in which `twinadm` sends them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PartStep {
    /// Check whether it can be done, and change nothing.
    Look,
    /// Write only the resource's configuration file. From then on, the node refuses any order that contradicts it.
    Claim,
    /// Create what is missing, and bring the resource up.
    Make,
    /// Once the resource is served: remove the markers that identify its disks as newly created.
    Finish,
}

/// What an order does about a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskOrigin {
    /// Create it. One that exists is refused, unless an order like this one has created it.
    New,
    /// An operator has named the disk. If it exists, it is used provided that it holds no data.
    Named,
    /// The disk already holds the data that will be served (`adopt`), and not a byte of it is changed.
    Data,
}

/// A step by which a daemon removes its part of a resource, after the voters have agreed that the resource has ended.
/// `remove` orders `Erase` on both nodes before `Forget` on either, since nodes on one machine may share their
/// configuration files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RemoveStep {
    /// Take the resource down, and erase its metadata.
    Erase,
    /// Remove the resource from the configuration files, and delete the daemon's records about it.
    Forget,
}

/// The result of an order for one node's part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartReport {
    /// Size of the volume.
    pub size_bytes: u64,
    /// What was missing and has been made, as steps for people.
    pub steps: Vec<String>,
    /// `remove`: the node's disks may hold data that no other disk has, although no view counts on them.
    #[serde(default)]
    pub may_be_newest: bool,
}
