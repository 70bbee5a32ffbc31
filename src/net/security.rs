//! How the nodes identify themselves to each other: `[net] tls`, the keys of the state directory, and the detection
//! of another node whose settings differ.
//!
//! Decides which connections are within TLS: with "required" all, with "control-only" all but the data links. A new
//! connection asks for the keys in force and keeps them. While all keys of the cluster are replaced, both sets are in
//! force (docs/dev/design.md#key-rotation, `key_rotation`).
//!
//! Heartbeats and votes travel as UDP datagrams, which are *sealed* with an HMAC instead. A *data link* is the TCP
//! connection that replicates a resource, and the *authority* is the cluster's own certificate authority. [`Security`]
//! holds the keys. [`Mismatch`] explains why a datagram was rejected, and [`Mismatches`] and [`LogRateLimiter`] keep
//! strangers from flooding the log with such explanations.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, NodeId};
use twinblk_api::{Code, ErrorReport};

use twinblk_host::config::{Config, Tls};
use twinblk_host::identity::files::{self, KeysError, KeysStamp, NodeKeys};
use twinblk_host::identity::peers::PeerTls;
use twinblk_host::identity::sealing::{DatagramKeys, Seals, split};
use twinblk_host::living_cluster::{living_node, steps_to_join};
use twinblk_quorum::controller::{Header, Versions};

use twinblk_os::guarded::Guarded;

/// TLS mode and keys of this node. There is none with `tls = "off"`.
pub struct Security {
    mode: Tls,
    node: NodeId,
    names: [String; 3],
    /// The other nodes that are configured.
    others: Vec<NodeId>,
    state_dir: PathBuf,
    cluster_id: u128,
    /// Held while the files are read, so that what was read last is in force in the end.
    reading: Guarded<()>,
    in_force: Guarded<InForce>,
}

/// The keys in force, as they were read from the files.
struct InForce {
    datagrams: Arc<Seals>,
    peers: Arc<PeerTls>,
    /// Like `peers`, but with this node's next certificate. Set only while the keys are being replaced.
    next_peers: Option<Arc<PeerTls>>,
    /// Identifies the key files that were read, so that a later change is noticed.
    stamp: KeysStamp,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omits the keys.
        f.debug_struct("Security")
            .field("mode", &self.mode)
            .finish_non_exhaustive()
    }
}

impl Security {
    /// Reads the keys, if the configuration asks for any.
    ///
    /// # Errors
    /// If there are no usable keys: then the daemon must not start.
    pub fn open(
        config: &Config,
        node: NodeId,
        state_dir: &Path,
    ) -> Result<Option<Arc<Self>>, ErrorReport> {
        if config.net.tls == Tls::Off {
            return Ok(None);
        }
        let names = NodeId::ALL.map(|id| config.node_name(id).to_owned());
        let keys = read(&config.cluster, node, &names, state_dir);
        let (cluster_id, in_force) = keys.map_err(|mut report| {
            // If another node of the cluster is alive, the operator must join it, and not create a new cluster.
            if report.id == Code::TlsKeysMissing && living_node(config, node).is_some() {
                report.next = steps_to_join(config.node_name(node)).into();
            }
            report
        })?;
        let is_other = |id: &NodeId| *id != node && config.node(*id).is_some();
        Ok(Some(Arc::new(Self {
            mode: config.net.tls,
            node,
            names,
            others: NodeId::ALL.into_iter().filter(is_other).collect(),
            state_dir: state_dir.to_owned(),
            cluster_id,
            reading: Guarded::new(()),
            in_force: Guarded::new(in_force),
        })))
    }

    /// Whether data links are within TLS too.
    pub fn covers_links(&self) -> bool {
        self.mode == Tls::Required
    }

    /// The keys for a new TLS connection with `other`. That node is shown the next certificate once it has the next
    /// keys, since it may have deleted the old ones.
    pub fn peers(&self, other: NodeId) -> Arc<PeerTls> {
        let keys = self.in_force.lock();
        match &keys.next_peers {
            Some(next) if keys.datagrams.has_next(other, clock::now()) => Arc::clone(next),
            _ => Arc::clone(&keys.peers),
        }
    }

    /// The keys that seal datagrams.
    pub fn datagrams(&self) -> Arc<Seals> {
        Arc::clone(&self.in_force.lock().datagrams)
    }

    /// The other nodes that have not used the next keys lately. `None` if the keys are not being replaced.
    pub fn without_next_keys(&self) -> Option<Vec<NodeId>> {
        let keys = self.in_force.lock();
        keys.next_peers.as_ref()?;
        let now = clock::now();
        let lacks = |id: &NodeId| !keys.datagrams.has_next(*id, now);
        Some(self.others.iter().copied().filter(lacks).collect())
    }

    /// Whether the key files show that a key rotation has begun or ended since they were read. Any other change of the
    /// files takes effect only at SIGHUP.
    pub fn is_outdated(&self) -> bool {
        let known = self.in_force.lock().stamp;
        let now = KeysStamp::of(&self.state_dir);
        // A rotation begins when next keys appear beside the present ones, and ends when they become the present ones.
        let follows = now.present == known.present || now.present == known.next;
        now != known && now.present.is_some() && follows
    }

    /// Reads the keys again, for datagrams and new connections.
    ///
    /// # Errors
    /// If they cannot be used, or are of another cluster: the earlier ones stay in use.
    pub fn reload(&self, cluster: &str) -> Result<(), ErrorReport> {
        let _reading = self.reading.lock();
        let (cluster_id, in_force) = read(cluster, self.node, &self.names, &self.state_dir)?;
        if cluster_id != self.cluster_id {
            let what = "the new keys are not used";
            let why = "they belong to a new authority: the daemons of all nodes must be restarted";
            return Err(Code::KeysUnusable.error(what, why));
        }
        *self.in_force.lock() = in_force;
        Ok(())
    }
}

/// Reads the keys of a state directory. Returns the id of their cluster, too.
fn read(
    cluster: &str,
    node: NodeId,
    names: &[String; 3],
    state_dir: &Path,
) -> Result<(u128, InForce), ErrorReport> {
    // Take the stamp before reading, so that a change during the read causes another reload.
    let stamp = KeysStamp::of(state_dir);
    let keys = NodeKeys::open(state_dir).map_err(|error| refusal(cluster, &error))?;
    let next = NodeKeys::open_next(state_dir).map_err(|error| refusal(cluster, &error))?;
    if next.is_some() {
        // Once this node has used the next keys, the others delete the old ones. So the next keys must be durable now,
        // even if `join` was killed, or still waits for the disk.
        files::sync_dir(state_dir).map_err(|error| refusal(cluster, &error))?;
    }
    let own = &names[node.index()];
    let unusable = |why: String| {
        let what = format!("the keys in {} cannot be used", state_dir.display());
        Code::KeysUnusable.error(what, why)
    };
    for keys in core::iter::once(&keys).chain(&next) {
        if keys.cluster != cluster || keys.node != *own {
            let (theirs, whose) = (&keys.node, &keys.cluster);
            return Err(unusable(format!(
                "they belong to {theirs} in cluster {whose}, but this is {own} in cluster {cluster}"
            ))
            .next("name this node's own directory with --state-dir DIR"));
        }
    }
    let tls = |keys: &NodeKeys, other: Option<&NodeKeys>| {
        let nodes = names.each_ref().map(String::as_str);
        let other = other.map(|other| &other.authority);
        let made = PeerTls::trusting(keys, nodes, other);
        made.map(Arc::new)
            .map_err(|error| unusable(error.to_string()))
    };
    let seals = |keys: &NodeKeys| DatagramKeys::new(&keys.secret, keys.cluster_id, node);
    let in_force = InForce {
        datagrams: Arc::new(Seals::new(seals(&keys), next.as_ref().map(seals))),
        peers: tls(&keys, next.as_ref())?,
        next_peers: next
            .as_ref()
            .map(|next| tls(next, Some(&keys)))
            .transpose()?,
        stamp,
    };
    Ok((keys.cluster_id, in_force))
}

/// The refusal to start without usable keys.
fn refusal(cluster: &str, error: &KeysError) -> ErrorReport {
    match error {
        KeysError::Missing(_) => {
            let what = "refusing to start: this node has no keys for TLS";
            let why = format!("[net] tls is not \"off\", and {error}");
            Code::TlsKeysMissing
                .error(what, why)
                .next(format!(
                    "on the cluster's first node: twinadm init {cluster}"
                ))
                .next("on each other node, with a token that it prints: twinadm join TOKEN")
                .next("but if the cluster exists, on a remaining host: twinadm node replace NODE")
        }
        KeysError::System { error: system, .. }
            if system.kind() == std::io::ErrorKind::PermissionDenied =>
        {
            Code::Permission.error("the keys cannot be read", error.to_string())
        }
        _ => Code::KeysUnusable.error("the keys cannot be used", error.to_string()),
    }
}

/// Limits the rate of a log message that any host on the network can provoke.
#[derive(Debug, Default)]
pub struct LogRateLimiter(AtomicU64);

impl LogRateLimiter {
    /// A limiter that allows the first message at once.
    pub const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Whether something that unknown callers can cause as often as they like may be logged now.
    pub fn may_log_unknown_caller(&self) -> bool {
        self.is_due(clock::now(), UNKNOWN_CALLERS_LOGGED_EVERY)
    }

    /// Whether `every` has passed since this last returned `true`.
    pub fn is_due(&self, now: Instant, every: Duration) -> bool {
        let next = self.0.load(Ordering::Relaxed);
        let due = now.0 >= next;
        if due {
            self.0.store(now.plus(every).0, Ordering::Relaxed);
        }
        due
    }
}

/// Shortest time between two log messages of one kind about rejected connections, so that they cannot crowd out
/// important messages.
const UNKNOWN_CALLERS_LOGGED_EVERY: Duration = Duration::from_secs(10);

/// Shortest time between two messages about rejected datagrams, for each node and kind.
const MISMATCH_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Shortest time between two looks at rejected datagrams that name the same sender.
const MISMATCH_EXAMINE_INTERVAL: Duration = Duration::from_millis(200);

/// When rejected datagrams were last examined and logged.
#[derive(Debug, Default)]
pub struct Mismatches {
    /// One limit for each sender. With a shared limit, two nodes that send at the same pace could hide each other for
    /// long.
    examined: [LogRateLimiter; 3],
    /// One limit for each sender and each kind of [`Mismatch`].
    logged: [[LogRateLimiter; 4]; 3],
}

impl Mismatches {
    /// Whether a rejected datagram that names this sender may be examined now.
    pub fn may_examine_mismatch(&self, now: Instant, from: NodeId) -> bool {
        self.examined[from.index()].is_due(now, MISMATCH_EXAMINE_INTERVAL)
    }

    /// Whether this mismatch may be logged now.
    pub fn may_log_mismatch(&self, now: Instant, from: NodeId, what: Mismatch) -> bool {
        self.logged[from.index()][what.forgery_difficulty()].is_due(now, MISMATCH_LOG_INTERVAL)
    }
}

/// Why a datagram that may come from another node has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// It is sealed, but `tls = "off"` here.
    Sealed,
    /// It is not sealed, but must be.
    Bare,
    /// It is sealed with other keys.
    Foreign,
    /// It comes from this cluster, but in a version that is not understood. Its sender speaks these versions.
    Version(Versions),
}

impl Mismatch {
    /// How hard it is for a stranger to cause this mismatch, from 0 to 3. One that is easy to cause must not hide
    /// the others.
    pub fn forgery_difficulty(self) -> usize {
        match self {
            Self::Sealed => 0,
            Self::Bare => 1,
            Self::Foreign => 2,
            Self::Version(_) => 3,
        }
    }

    /// Explains a rejected datagram, and returns its header. `None` unless it looks like a datagram of this cluster,
    /// from another node to this one. Anybody can forge such a header, so the result may only cause a log message, or a
    /// reply from the arbitrator that carries no state.
    pub fn of(
        bytes: &[u8],
        keys: Option<&DatagramKeys>,
        cluster: u64,
        node: NodeId,
    ) -> Option<(Header, Self)> {
        let header_for_this_node = |bytes: &[u8]| {
            let of_cluster = |header: &Header| {
                header.cluster == cluster && header.to == node && header.from != node
            };
            Header::decode(bytes).ok().filter(of_cluster)
        };
        let opened = match keys {
            None => Some(bytes),
            Some(keys) => keys.open(bytes),
        };
        if let Some(header) = opened.and_then(header_for_this_node) {
            // A sender that gets no answer repeats each datagram in all of its versions. If one of them is common to
            // both nodes, this rejected copy shows no mismatch.
            let is_version_probe = !Versions::OURS.contains(header.version)
                && Versions::OURS.newest_common(header.speaks).is_some();
            let what = Self::Version(header.speaks);
            return (!is_version_probe).then_some((header, what));
        }
        let sealed = || split(bytes).and_then(|(inside, _)| header_for_this_node(inside));
        let (header, what) = match keys {
            None => (sealed()?, Self::Sealed),
            Some(_) => match header_for_this_node(bytes) {
                Some(header) => (header, Self::Bare),
                None => (sealed()?, Self::Foreign),
            },
        };
        Some((header, what))
    }

    /// Describes the mismatch for people; `other` is the name of the sender.
    pub fn words(self, other: &str) -> String {
        match self {
            Self::Sealed => {
                format!(
                    "{other} has [net] tls set, but it is \"off\" here: its messages are ignored"
                )
            }
            Self::Bare => {
                format!(
                    "{other} has [net] tls = \"off\", but it is set here: its messages are ignored"
                )
            }
            Self::Foreign => format!(
                "{other} has keys of another cluster, or keys that were replaced: its messages are ignored"
            ),
            Self::Version(theirs) => {
                let ours = Versions::OURS;
                let runs = if theirs.oldest > ours.newest {
                    "a newer"
                } else if theirs.newest < ours.oldest {
                    "an older"
                } else {
                    return format!(
                        "{other} sends messages that this version of twinblk does not know"
                    );
                };
                format!(
                    "{other} runs {runs} version of twinblk, so its messages are not understood here (datagrams of \
                     version {theirs} there, {ours} here)"
                )
            }
        }
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod testing {
    #![allow(clippy::unwrap_used, reason = "only tests use it")]

    use twinblk_host::identity::authority::{Authority, NodeKey};

    use super::*;

    /// The keys of a node, made for a test and in no file.
    pub fn keys_of(
        authority: &Authority,
        cluster_id: u128,
        node: NodeId,
        mode: Tls,
    ) -> Arc<Security> {
        let names = ["kvm-a", "kvm-b", "arb"];
        let key = NodeKey::new().unwrap();
        let name = names[node.index()];
        let keys = NodeKeys {
            cluster: "lab".to_owned(),
            cluster_id,
            node: name.to_owned(),
            secret: [7; 32],
            authority: authority.certificate().clone(),
            certificate: authority.issue(name, &key.public()).unwrap(),
            key: key.private().to_vec(),
        };
        Arc::new(Security {
            mode,
            node,
            names: names.map(str::to_owned),
            others: NodeId::ALL.into_iter().filter(|id| *id != node).collect(),
            state_dir: PathBuf::new(),
            cluster_id,
            reading: Guarded::new(()),
            in_force: Guarded::new(InForce {
                datagrams: Arc::new(Seals::new(
                    DatagramKeys::new(&keys.secret, cluster_id, node),
                    None,
                )),
                peers: Arc::new(PeerTls::new(&keys, names).unwrap()),
                next_peers: None,
                stamp: KeysStamp::default(),
            }),
        })
    }
}

#[cfg(test)]
mod tests {

    use replicator::types::VoterId;

    use super::*;

    use twinblk_quorum::controller::Datagram;

    /// A stranger sends what looks like datagrams of each other node in turn, as fast as possible.
    #[test]
    fn what_anybody_can_send_is_told_of_once_a_minute_for_each_node_and_kind() {
        let seen = Mismatches::default();
        let (mut looks, mut lines) = (0, 0);
        for millis in 0..120_000 {
            let now = Instant::ZERO.plus(Duration::from_millis(millis));
            for from in [NodeId::B, NodeId::ARBITRATOR] {
                looks += usize::from(seen.may_examine_mismatch(now, from));
                for what in [Mismatch::Bare, Mismatch::Foreign] {
                    lines += usize::from(seen.may_log_mismatch(now, from, what));
                }
            }
        }
        assert_eq!((looks, lines), (1_200, 8));
    }

    #[test]
    fn what_is_not_taken_is_told_apart_and_garbage_is_nothing() {
        let (a, b) = (NodeId::A, NodeId::B);
        let datagram = Datagram {
            header: Header {
                version: Versions::OURS.newest,
                speaks: Versions::OURS,
                cluster: 7,
                from: b,
                to: a,
                boot_id: 1,
                voter: VoterId(1),
                incarnation: 1,
                seq: 1,
            },
            parts: Vec::new(),
        };
        let bare = datagram.encode();
        let seal = |secret: u8| {
            let mut bytes = bare.clone();
            DatagramKeys::new(&[secret; 32], 5, b).seal(a, &mut bytes);
            bytes
        };
        let keys = DatagramKeys::new(&[1; 32], 5, a);
        assert_eq!(keys.open(&seal(1)), Some(&bare[..]));
        let of = |bytes: &[u8], keys| Mismatch::of(bytes, keys, 7, a).map(|(_, what)| what);
        assert_eq!(of(&bare, Some(&keys)), Some(Mismatch::Bare));
        assert_eq!(of(&seal(2), Some(&keys)), Some(Mismatch::Foreign));
        assert_eq!(of(&seal(1), None), Some(Mismatch::Sealed));
        let mut newer = datagram.clone();
        let theirs = Versions {
            oldest: Versions::OURS.newest + 1,
            newest: Versions::OURS.newest + 2,
        };
        (newer.header.version, newer.header.speaks) = (theirs.oldest, theirs);
        let mut sealed = newer.encode();
        DatagramKeys::new(&[1; 32], 5, b).seal(a, &mut sealed);
        assert_eq!(of(&newer.encode(), None), Some(Mismatch::Version(theirs)));
        assert_eq!(of(&sealed, Some(&keys)), Some(Mismatch::Version(theirs)));
        newer.header.speaks.oldest = Versions::OURS.newest;
        assert_eq!(of(&newer.encode(), None), None, "it will be understood");
        for garbage in [&[][..], &[0; 20], &[9; 1200], &bare[..64]] {
            assert_eq!(of(garbage, None), None);
            assert_eq!(of(garbage, Some(&keys)), None);
        }
        let another = |bytes: &[u8], cluster, node| Mismatch::of(bytes, None, cluster, node);
        assert_eq!(another(&seal(1), 8, a), None, "another cluster");
        assert_eq!(another(&seal(1), 7, b), None, "not for this node");
    }
}
