//! The *voter store*: the file in which a node keeps its part in the quorum protocol. A voter that forgot a promise
//! could allow two Primaries, so every acknowledged record survives any crash, and only one daemon can use the store at
//! a time.
//!
//! The file has one *entry* for the node itself and one for each resource. Each write of an entry is a new
//! *generation*, which goes to other sectors than the previous one, in two copies. The node's entry counts the starts
//! of the daemon: each *life* has a new *incarnation* number, by which other nodes tell old messages from new ones.
//!
//! [`Entries`] implements this on any file, so that tests can inject crashes. [`VoterStore`] adds the directory, its
//! lock, and the check that the file is this node's own.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use replicator::meta::superblock::unreadable_page;
use replicator::types::{ResourceId, VoterId};
use thiserror::Error;

use super::layout::{self, ENTRY_LEN, SECTOR_LEN};
use super::origin;
use super::record::{BadField, NodeRecord};
use crate::bad_sectors::read_by;
use crate::files::{create_dirs, open_lock, replace_private};
use crate::identity::files::DAEMONS_LOCK;
use crate::input_file;
use twinblk_quorum::controller::{CodecError, VoterRecord};

/// Most resources that one voter can know, including removed ones. 16 KiB each: 64 MiB of root disk.
pub const RESOURCES_MAX: usize = 4096;

/// The store's name in the state directory.
pub const STORE_FILE: &str = "voter-store";

/// Why a state directory cannot be used.
#[derive(Debug, Error)]
pub enum OpenStoreError {
    /// Another daemon holds it.
    #[error("{dir} is in use by another daemon: each node needs a state directory of its own")]
    Locked { dir: PathBuf },
    /// A system call failed.
    #[error("{path}: {error}")]
    System { path: PathBuf, error: io::Error },
    /// It was made by another node or for another cluster.
    #[error(
        "{dir} belongs to node {found_node} of cluster {found_cluster}, not to {node} of {cluster}"
    )]
    Foreign {
        /// The state directory.
        dir: PathBuf,
        /// Name of this node.
        node: String,
        /// Name of this node's cluster.
        cluster: String,
        /// Name of the node in the store.
        found_node: String,
        /// Name of the cluster in the store.
        found_cluster: String,
    },
    /// It is another file than at the last start, so it may lack later votes.
    #[error("{path} is a copy, and one from a backup has forgotten this node's later votes")]
    Copied { path: PathBuf },
    /// It holds something that only a newer program knows.
    #[error("{path} was written by a newer twinblk")]
    Newer { path: PathBuf },
    /// Something in it cannot be read. It is never taken as blank: a voter that forgot what it
    /// promised must not vote.
    #[error("{path} is damaged: {what}")]
    Damaged { path: PathBuf, what: String },
}

fn system_error(path: &Path) -> impl FnOnce(io::Error) -> OpenStoreError + use<> {
    let path = path.to_owned();
    move |error| OpenStoreError::System { path, error }
}

/// Why the contents of the file cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    /// A newer program wrote it.
    Newer,
    /// What cannot be read, as a text for people.
    Damaged(String),
}

impl Unreadable {
    fn at(self, path: &Path) -> OpenStoreError {
        let path = path.to_owned();
        match self {
            Self::Newer => OpenStoreError::Newer { path },
            Self::Damaged(what) => OpenStoreError::Damaged { path, what },
        }
    }
}

/// The file operations that the store needs. A trait, so that a test can stop it between any two steps.
pub(super) trait StoreFile {
    fn length(&self) -> io::Result<u64>;
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()>;
    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
}

impl StoreFile for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        self.read_exact_at(buffer, at)
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        // This covers the length of the file, too, and records are overwritten in place. `sync_all` would also wait for
        // the time of the last change: on ext4 for its journal, and so for what others write to the same filesystem.
        self.sync_data()
    }
}

/// Reads the whole file. After a power cut the disk may return an error for the sector that was being written. That one
/// counts as a copy with a wrong checksum, since each record has another.
///
/// # Errors
/// If both copies of a record cannot be read: nothing shows whether it was the newest one.
fn read_all(file: &impl StoreFile) -> io::Result<Vec<u8>> {
    let len_max = (RESOURCES_MAX + 1) * ENTRY_LEN;
    let len = usize::try_from(file.length()?).unwrap_or(usize::MAX);
    let mut bytes = vec![0; len.min(len_max)];
    // `read_by` retries a failed read in smaller parts, and fills each unreadable sector with this pattern.
    let lost = unreadable_page();
    let is_lost = |entry: &[u8], at: usize| entry.get(at..at + SECTOR_LEN) == Some(&lost[..]);
    // The offsets of both copies, for even and for odd generations.
    let copies = [0, 1].map(layout::copies_of);
    let has_lost_both = |entry: &[u8]| {
        let mut copies = copies.iter();
        copies.any(|[one, other]| is_lost(entry, *one) && is_lost(entry, *other))
    };
    for (entry, at) in bytes.chunks_mut(ENTRY_LEN).zip((0..).step_by(ENTRY_LEN)) {
        read_by(entry, at, |part, at| file.read_at(part, at))?;
        // The rest is not tried: a dying disk may take seconds for each of its sectors, and the start would hang.
        if has_lost_both(entry) {
            return Err(Errno::EIO.into());
        }
    }
    Ok(bytes)
}

/// The entry of one resource in the file.
#[derive(Debug)]
struct Slot {
    entry: u32,
    sequence: u64,
    /// The record's bytes as read or written; perhaps in an older version than this program would write.
    payload: Vec<u8>,
    record: VoterRecord,
}

/// Whether the data in memory are certainly on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    /// The data were read, perhaps from cached pages that never reached the disk: after a failed sync many
    /// filesystems keep such pages readable, and treat them as clean.
    Read,
    /// All data are on the disk.
    Durable,
    /// A write or a sync failed: what the disk holds is unknown, so nothing is acknowledged until everything has been
    /// written again (a second fsync alone would report success for lost pages).
    Failed,
}

/// The contents of the store, in memory and in its file.
#[derive(Debug)]
pub(super) struct Entries<F> {
    file: F,
    node: NodeRecord,
    node_sequence: u64,
    node_payload: Vec<u8>,
    /// Boxed: a map takes room for eleven values at once, and an arbitrator has hundreds of stores.
    slots: BTreeMap<ResourceId, Box<Slot>>,
    /// Entries that have space in the file. Those beyond `node.entries` are still empty.
    allocated_entries: u32,
    trust: Trust,
    /// Copies whose checksum was wrong when the store was read.
    damaged_copies: usize,
}

/// The node to which the store must belong, and the id for a new one.
#[derive(Clone, Debug)]
pub struct StoreIdentity {
    /// Name of the cluster.
    pub cluster: String,
    /// Name of the node.
    pub node: String,
    /// Random id for the store, used only when it is created.
    pub fresh_voter: VoterId,
}

/// First incarnation number of a new store, chosen at random. Votes and lease grants name an incarnation but not a
/// store, so those that were recorded from this node's previous store must not match. 31 bits leave room for 2^31
/// restarts.
fn first_incarnation(fresh_voter: VoterId) -> u32 {
    let [a, b, c, d, ..] = fresh_voter.0.to_le_bytes();
    u32::from_le_bytes([a, b, c, d]) & (u32::MAX >> 1)
}

/// The file of a new store: generation 1 of the node's own record in entry 0, and no resources.
pub(super) fn fresh_bytes(identity: &StoreIdentity) -> Vec<u8> {
    let node = NodeRecord {
        cluster: identity.cluster.clone(),
        node: identity.node.clone(),
        voter: identity.fresh_voter,
        incarnation: first_incarnation(identity.fresh_voter),
        entries: 0,
    };
    let mut bytes = vec![0; ENTRY_LEN];
    let sector = layout::encode(0, 1, &node.encode());
    for at in layout::copies_of(1) {
        bytes[at..at + SECTOR_LEN].copy_from_slice(&sector);
    }
    bytes
}

fn encode_resource(resource: ResourceId, record: &VoterRecord) -> Vec<u8> {
    let mut payload = resource.0.to_le_bytes().to_vec();
    payload.extend_from_slice(&record.encode());
    payload
}

fn decode_resource(payload: &[u8]) -> Result<(ResourceId, VoterRecord), CodecError> {
    let (id, record) = payload.split_first_chunk().ok_or(CodecError::Short)?;
    let id = ResourceId(u64::from_le_bytes(*id));
    Ok((id, VoterRecord::decode(record)?))
}

impl<F: StoreFile> Entries<F> {
    /// Reads the whole file.
    pub(super) fn load(file: F) -> Result<Self, Unreadable> {
        let damaged = Unreadable::Damaged;
        let bytes = read_all(&file).map_err(|error| damaged(error.to_string()))?;
        // An entry beyond the end of the file is empty.
        let entry_bytes = |entry: u32| {
            bytes
                .chunks(ENTRY_LEN)
                .nth(entry as usize)
                .unwrap_or_default()
        };
        let node_entry = layout::decode(0, entry_bytes(0))
            .map_err(|_| damaged("the node's own record has no readable copy".to_owned()))?
            .ok_or_else(|| damaged("the node's own record is missing".to_owned()))?;
        let node = NodeRecord::decode(&node_entry.payload).map_err(|error| match error {
            BadField("version") => Unreadable::Newer,
            _ => damaged(format!("the node's own record: {error}")),
        })?;
        let mut damaged_copies = node_entry.damaged_copies;
        let mut slots = BTreeMap::new();
        for entry in 1..=node.entries {
            let generation = layout::decode(entry, entry_bytes(entry))
                .map_err(|error| damaged(format!("the record of resource {error}")))?
                .ok_or_else(|| {
                    damaged(format!("the record of resource entry {entry} is missing"))
                })?;
            damaged_copies += generation.damaged_copies;
            let (resource, record) =
                decode_resource(&generation.payload).map_err(|error| match error {
                    CodecError::Version(_) => Unreadable::Newer,
                    _ => damaged(format!("the record of resource entry {entry}: {error}")),
                })?;
            slots.insert(
                resource,
                Box::new(Slot {
                    entry,
                    sequence: generation.sequence,
                    payload: generation.payload,
                    record,
                }),
            );
        }
        let node_sequence = node_entry.sequence;
        Ok(Self {
            file,
            allocated_entries: node.entries,
            node,
            node_sequence,
            node_payload: node_entry.payload,
            slots,
            trust: Trust::Read,
            damaged_copies,
        })
    }

    /// Writes both copies of generation `sequence` of an entry, without a sync.
    fn write_entry(&self, entry: u32, sequence: u64, payload: &[u8]) -> io::Result<()> {
        let sector = layout::encode(entry, sequence, payload);
        for at in layout::copies_of(sequence) {
            let start = u64::from(entry) * ENTRY_LEN as u64;
            self.file.write_at(&sector, start + at as u64)?;
        }
        Ok(())
    }

    /// Makes `node` the node's record, durably.
    fn write_node(&mut self, node: NodeRecord) -> io::Result<()> {
        debug_assert!(
            node.entries <= self.allocated_entries,
            "the node's record counts an entry that has no space in the file"
        );
        let payload = node.encode();
        self.write_entry(0, self.node_sequence + 1, &payload)?;
        self.file.sync()?;
        self.node_sequence += 1;
        self.node_payload = payload;
        self.node = node;
        Ok(())
    }

    /// Tests that the store is writable, by writing a new generation of every entry with unchanged content, and one
    /// sync. If this fails, the generations do not advance, so the next records go to the same sectors.
    ///
    /// These are also the only sectors that a failed write has left in doubt, so a success ends that failure.
    pub(super) fn test_write(&mut self) -> io::Result<()> {
        if self.trust != Trust::Failed {
            self.check_writable()?;
        }
        for slot in self.slots.values() {
            self.write_entry(slot.entry, slot.sequence + 1, &slot.payload)?;
        }
        self.write_node(self.node.clone())?;
        for slot in self.slots.values_mut() {
            slot.sequence += 1;
        }
        self.trust = Trust::Durable;
        Ok(())
    }

    /// Reserves space in the file for those of `resources` that are new, for all generations. If this fails, known
    /// resources can be written all the same.
    pub(super) fn make_room(
        &mut self,
        resources: impl Iterator<Item = ResourceId>,
    ) -> io::Result<()> {
        let new = resources.filter(|id| !self.slots.contains_key(id)).count();
        if self.slots.len() + new > RESOURCES_MAX {
            return Err(io::Error::other("it knows as many resources as it can"));
        }
        let new = u32::try_from(new).expect("at most RESOURCES_MAX");
        let wanted = self.node.entries + new;
        if wanted <= self.allocated_entries {
            return Ok(());
        }
        for entry in self.allocated_entries + 1..=wanted {
            let start = u64::from(entry) * ENTRY_LEN as u64;
            self.file.write_at(&[0; ENTRY_LEN], start)?;
        }
        self.file.sync()?;
        self.allocated_entries = wanted;
        Ok(())
    }

    /// Writes the records and makes them durable with one sync, or two when a resource is new: the node's record
    /// counts the entries, so that a missing one is noticed. The slots change only on success, so that no later write
    /// touches the newest durable generation.
    fn write_records(&mut self, records: BTreeMap<ResourceId, VoterRecord>) -> io::Result<()> {
        let mut entries = self.node.entries;
        let mut written = Vec::with_capacity(records.len());
        for (resource, record) in records {
            let (entry, sequence) = if let Some(slot) = self.slots.get(&resource) {
                (slot.entry, slot.sequence + 1)
            } else {
                entries += 1;
                assert!(
                    entries <= self.allocated_entries,
                    "no room for entry {entries}"
                );
                (entries, 1)
            };
            let payload = encode_resource(resource, &record);
            self.write_entry(entry, sequence, &payload)?;
            let slot = Slot {
                entry,
                sequence,
                payload,
                record,
            };
            written.push((resource, Box::new(slot)));
        }
        self.file.sync()?;
        if entries != self.node.entries {
            self.write_node(NodeRecord {
                entries,
                ..self.node.clone()
            })?;
        }
        self.slots.extend(written);
        Ok(())
    }

    /// Writes everything that was read to the same sectors again, and syncs. The bytes must be the same: if a power
    /// cut tore a write of other ones, such as a newer format, neither the old nor the new record would be left.
    ///
    /// The previous generation is in the other sectors and stays: if the one that was read never reached the disk,
    /// the previous one is still there after a power cut. Reading with `O_DIRECT` would show what is on the disk,
    /// but not every filesystem supports that (tmpfs, overlays), some read the cached pages all the same, and dirty
    /// pages would have to be flushed first.
    pub(super) fn rewrite(&self) -> io::Result<()> {
        self.write_entry(0, self.node_sequence, &self.node_payload)?;
        for slot in self.slots.values() {
            self.write_entry(slot.entry, slot.sequence, &slot.payload)?;
        }
        self.file.sync()
    }

    /// Makes durable what was read, and records a new incarnation of this node's process. Before that nothing else
    /// may be written or answered.
    pub(super) fn begin_incarnation(&mut self) -> io::Result<()> {
        let incarnation = self.node.incarnation.checked_add(1);
        let incarnation =
            incarnation.ok_or_else(|| io::Error::other("the incarnation counter is exhausted"))?;
        self.rewrite()?;
        self.write_node(NodeRecord {
            incarnation,
            ..self.node.clone()
        })?;
        self.trust = Trust::Durable;
        Ok(())
    }

    fn check_writable(&self) -> io::Result<()> {
        match self.trust {
            Trust::Durable => Ok(()),
            Trust::Read => Err(io::Error::other("no life was begun")),
            Trust::Failed => Err(io::Error::other("an earlier write failed")),
        }
    }

    /// Writes records durably. After a failure [`Self::test_write`] must succeed first, unless only the space for new
    /// resources was missing ([`Self::make_room`]). Each resource may have only one record in a batch: a second
    /// generation would overwrite the last durable one before the sync.
    pub(super) fn write(&mut self, records: BTreeMap<ResourceId, VoterRecord>) -> io::Result<()> {
        self.check_writable()?;
        self.make_room(records.keys().copied())?;
        let written = self.write_records(records);
        if written.is_err() {
            self.trust = Trust::Failed;
        }
        written
    }

    pub(super) fn node(&self) -> &NodeRecord {
        &self.node
    }

    pub(super) fn records(&self) -> impl Iterator<Item = (ResourceId, &VoterRecord)> {
        self.slots
            .iter()
            .map(|(resource, slot)| (*resource, &slot.record))
    }

    pub(super) fn record(&self, resource: ResourceId) -> Option<&VoterRecord> {
        self.slots.get(&resource).map(|slot| &slot.record)
    }
}

/// The store of this node, opened and locked for this process.
#[derive(Debug)]
pub struct VoterStore {
    entries: Entries<File>,
    /// Never read: holds the lock.
    _lock: Flock<File>,
    created: bool,
}

impl VoterStore {
    /// Opens the store in `dir`, creates what is missing of both, and records a new incarnation. When this returns
    /// everything that was read is durable, even if an earlier process could not sync it.
    ///
    /// # Errors
    /// If it is in use, foreign, damaged, or the system refuses; see [`OpenStoreError`].
    pub fn open(dir: &Path, identity: &StoreIdentity) -> Result<Self, OpenStoreError> {
        create_dirs(dir, 0o700).map_err(system_error(dir))?;
        let lock = lock_dir(dir)?;
        let path = dir.join(STORE_FILE);
        let created = !path.try_exists().map_err(system_error(&path))?;
        if created {
            replace_private(&path, fresh_bytes(identity)).map_err(system_error(&path))?;
        }
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(&path)
            .map_err(system_error(&path))?;
        let mut entries = load_own(file, dir, identity)?;
        // The name of a file, like its pages, can be visible before it is on the disk.
        sync_names(dir).map_err(system_error(dir))?;
        entries.begin_incarnation().map_err(system_error(&path))?;
        // Remember which file this is, so that the next start notices a copy that was restored from a backup.
        origin::record(dir, &entries.file, entries.node.voter);
        Ok(Self {
            entries,
            _lock: lock,
            created,
        })
    }

    /// Checks whether the store in `dir`, if there is one, could be opened. Ignores its lock, and changes nothing.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn check(dir: &Path, identity: &StoreIdentity) -> Result<(), OpenStoreError> {
        let path = dir.join(STORE_FILE);
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened.map_err(system_error(&path))?,
        };
        load_own(file, dir, identity).map(drop)
    }

    /// This node's record of a resource in the store in `dir`, which a daemon may be using. Changes nothing. `None`
    /// also if the store is another node's.
    ///
    /// # Errors
    /// As [`Self::open`], but a missing store is no error.
    pub fn look(
        dir: &Path,
        (cluster, node): (&str, &str),
        resource: ResourceId,
    ) -> Result<Option<VoterRecord>, OpenStoreError> {
        let path = dir.join(STORE_FILE);
        let file = match input_file::open(&path).map_err(io::Error::from) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(system_error(&path))?,
        };
        let entries = Entries::load(file).map_err(|error| error.at(&path))?;
        let whose = entries.node();
        let ours = whose.cluster == cluster && whose.node == node;
        Ok(entries.record(resource).filter(|_| ours).copied())
    }

    /// The node's own record, with the present incarnation.
    pub fn node(&self) -> &NodeRecord {
        self.entries.node()
    }

    /// Whether this start made the store.
    pub fn was_created(&self) -> bool {
        self.created
    }

    /// Copies whose checksum was wrong, so that the other copy was used: the root disk should be checked.
    pub fn damaged_copies(&self) -> usize {
        self.entries.damaged_copies
    }

    /// All records, in the order of the resources' ids.
    pub fn records(&self) -> impl Iterator<Item = (ResourceId, &VoterRecord)> {
        self.entries.records()
    }

    /// The record of one resource.
    pub fn record(&self, resource: ResourceId) -> Option<&VoterRecord> {
        self.entries.record(resource)
    }

    /// Writes all records again, as the next start will do first of all. Their content stays the same, even if this
    /// fails.
    ///
    /// # Errors
    /// If writing fails, as it would at the next start.
    pub fn rewrite(&self) -> io::Result<()> {
        self.entries.rewrite()
    }

    /// Finds out whether the store can still be written, at times without other writes. This is as much work as a vote
    /// on every resource, and the records stay the same, even if it fails. A success ends the failure of an earlier
    /// write.
    ///
    /// # Errors
    /// If it cannot.
    pub fn test_write(&mut self) -> io::Result<()> {
        self.entries.test_write()
    }

    /// Reserves space for resources that are not in the store yet. If this fails, only those cannot be recorded now.
    ///
    /// # Errors
    /// If the disk is full, or the store.
    pub fn make_room(&mut self, resources: impl Iterator<Item = ResourceId>) -> io::Result<()> {
        self.entries.make_room(resources)
    }

    /// Writes records durably, with a single sync if no resource is new.
    ///
    /// # Errors
    /// If a write or sync failed, now or since the last successful [`Self::test_write`], or if new resources find no
    /// space: nothing may be acknowledged.
    pub fn write(&mut self, records: BTreeMap<ResourceId, VoterRecord>) -> io::Result<()> {
        self.entries.write(records)
    }
}

/// Whether `dir` has a store, so that its node may have a vote.
pub fn store_exists(dir: &Path) -> bool {
    dir.join(STORE_FILE).exists()
}

/// Loads the store. Fails if it belongs to another node or cluster, or is a copy that may lack later votes.
fn load_own(
    file: File,
    dir: &Path,
    identity: &StoreIdentity,
) -> Result<Entries<File>, OpenStoreError> {
    let path = dir.join(STORE_FILE);
    let entries = Entries::load(file).map_err(|error| error.at(&path))?;
    let node = entries.node();
    if node.cluster != identity.cluster || node.node != identity.node {
        return Err(OpenStoreError::Foreign {
            dir: dir.to_owned(),
            node: identity.node.clone(),
            cluster: identity.cluster.clone(),
            found_node: node.node.clone(),
            found_cluster: node.cluster.clone(),
        });
    }
    match origin::is_copy(dir, &entries.file, entries.node.voter) {
        true => Err(OpenStoreError::Copied { path }),
        false => Ok(entries),
    }
}

fn lock_dir(dir: &Path) -> Result<Flock<File>, OpenStoreError> {
    let path = dir.join(DAEMONS_LOCK);
    let file = open_lock(&path).map_err(system_error(&path))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
        nix::errno::Errno::EWOULDBLOCK => OpenStoreError::Locked {
            dir: dir.to_owned(),
        },
        other => system_error(&path)(other.into()),
    })
}

/// Makes the names of the file and of its directory durable, since both may be new.
fn sync_names(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()?;
    match dir.canonicalize()?.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}
