//! Authenticates the UDP datagrams of the quorum protocol (votes, leases and heartbeats). The *seal* is an HMAC that
//! shows that a node of the cluster made the datagram. Nothing is encrypted.
//!
//! Each datagram is followed by 32 bytes: the HMAC-SHA256 of all of it. There is one key for each cluster, sender and
//! receiver, derived from the cluster's secret (HKDF-SHA256). Sender and receiver are named in the datagram and covered
//! by the HMAC. Replays are not detected here: the quorum protocol recognises them by the sender's boot id, start count
//! and sequence number.
//!
//! During a rotation of the cluster's keys, a node has its *present* keys and the *next* ones. [`Seals`] accepts both,
//! and tracks which nodes have the next keys.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;

use replicator::types::{Instant, NodeId};
use ring::{hkdf, hmac};

use super::SECRET_LEN;

/// Length of the seal behind a datagram, in bytes.
pub const TAG_LEN: usize = 32;

/// Offsets of sender, receiver and cluster in a datagram (`src/quorum/controller/wire/header.rs`).
const FROM_AT: usize = 5;
const TO_AT: usize = 6;
const CLUSTER_AT: usize = 9;

/// The keys of one node, for each node that it sends to and receives from.
pub struct DatagramKeys {
    node: NodeId,
    to: [hmac::Key; 3],
    from: [hmac::Key; 3],
}

impl core::fmt::Debug for DatagramKeys {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("DatagramKeys").finish_non_exhaustive()
    }
}

impl DatagramKeys {
    /// Derives the keys of `node`.
    pub fn new(secret: &[u8; SECRET_LEN], cluster_id: u128, node: NodeId) -> Self {
        let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, &cluster_id.to_le_bytes());
        let prk = salt.extract(secret);
        let key = |from: NodeId, to: NodeId| key(&prk, from, to);
        Self {
            node,
            to: NodeId::ALL.map(|other| key(node, other)),
            from: NodeId::ALL.map(|other| key(other, node)),
        }
    }

    /// Appends the seal to a datagram for the node `to`.
    pub fn seal(&self, to: NodeId, datagram: &mut Vec<u8>) {
        let tag = hmac::sign(&self.to[to.index()], datagram);
        datagram.extend_from_slice(tag.as_ref());
    }

    /// The datagram without its seal; `None` unless a node of the cluster made it, for this one.
    pub fn open<'b>(&self, bytes: &'b [u8]) -> Option<&'b [u8]> {
        let (datagram, tag) = split(bytes)?;
        let node = |at: usize| NodeId::from_raw(*datagram.get(at)?);
        let (from, to) = (node(FROM_AT)?, node(TO_AT)?);
        if from == self.node || to != self.node {
            return None;
        }
        hmac::verify(&self.from[from.index()], datagram, tag).ok()?;
        Some(datagram)
    }
}

/// How long a node counts as having the next keys after it has used them. An idle arbitrator sends a datagram every
/// two seconds.
const NEXT_KEYS_SEEN_LIFETIME: Duration = Duration::from_secs(10);

/// The keys of one node for datagrams. While all keys of the cluster are replaced, these are two sets, and both are
/// accepted.
///
/// A node that has used the next keys has them on its disk, and understands them from then on.
#[derive(Debug)]
pub struct Seals {
    present: DatagramKeys,
    next: Option<Box<DatagramKeys>>,
    /// When each node last used the next keys, in nanoseconds of the clock; 0: never.
    next_keys_seen_at: [AtomicU64; 3],
}

impl Seals {
    /// The keys in use, and those that will replace them.
    pub fn new(present: DatagramKeys, next: Option<DatagramKeys>) -> Self {
        Self {
            present,
            next: next.map(Box::new),
            next_keys_seen_at: Default::default(),
        }
    }

    /// Seals a datagram for the node `to`. During a key replacement it returns two copies, one for each set of keys,
    /// until that node is known to have the next keys. A node that can open both drops the second as a duplicate.
    pub fn seal(&self, to: NodeId, mut datagram: Vec<u8>, now: Instant) -> [Option<Vec<u8>>; 2] {
        let Some(next) = &self.next else {
            self.present.seal(to, &mut datagram);
            return [Some(datagram), None];
        };
        let old = (!self.has_next(to, now)).then(|| {
            let mut copy = datagram.clone();
            self.present.seal(to, &mut copy);
            copy
        });
        next.seal(to, &mut datagram);
        [Some(datagram), old]
    }

    /// Verifies a datagram with the next keys, then with those in use. Returns the keys that fit (by default those in
    /// use), and the datagram without its seal, or `None` if neither set fits.
    pub fn open<'b>(&self, bytes: &'b [u8], now: Instant) -> (&DatagramKeys, Option<&'b [u8]>) {
        if let Some(next) = &self.next
            && let Some(datagram) = next.open(bytes)
        {
            if let Some(from) = named_sender(datagram) {
                self.next_keys_seen_at[from.index()].store(now.0.max(1), Ordering::Relaxed);
            }
            return (next, Some(datagram));
        }
        (&self.present, self.present.open(bytes))
    }

    /// Whether a node has used the next keys lately.
    pub fn has_next(&self, node: NodeId, now: Instant) -> bool {
        let heard = self.next_keys_seen_at[node.index()].load(Ordering::Relaxed);
        heard != 0 && now.since(Instant(heard)) < NEXT_KEYS_SEEN_LIFETIME
    }
}

/// The node that a datagram names as its sender, sealed or not. Only the right seal proves it.
pub fn named_sender(datagram: &[u8]) -> Option<NodeId> {
    datagram.get(FROM_AT).copied().and_then(NodeId::from_raw)
}

/// The hash of the cluster that a datagram names, sealed or not. Only the right seal proves it.
pub fn named_cluster(datagram: &[u8]) -> Option<u64> {
    let bytes = datagram.get(CLUSTER_AT..)?.first_chunk()?;
    Some(u64::from_le_bytes(*bytes))
}

/// Splits a sealed datagram into its content and the seal, which is not checked.
pub fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = bytes.len().checked_sub(TAG_LEN)?;
    Some(bytes.split_at(at))
}

/// Derives the HMAC key for datagrams in one direction between two nodes.
fn key(prk: &hkdf::Prk, from: NodeId, to: NodeId) -> hmac::Key {
    let direction = [from.raw(), to.raw()];
    let info: [&[u8]; 2] = [b"twinblk datagram 1", &direction];
    let okm = prk.expand(&info, hmac::HMAC_SHA256);
    hmac::Key::from(okm.expect("one block of output is always to be had"))
}
