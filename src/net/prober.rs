//! Measures the quality of each network path to the other nodes with UDP *probes*, which the receiver echoes.
//!
//! A *path* leads to one of another node's configured addresses. A [`Meter`] turns the echoes into a [`Grade`] for each
//! path, which `status` shows and by which the replication threads (*shards*) choose their path. This file does the
//! sending and receiving, over the node's UDP sockets ([`Carrier`]). The two hosts probe; the arbitrator, the third
//! voter, only echoes.
//!
//! The prober also keeps the paths usable. It looks up their routes again every second, and it opens *spare ports* for
//! a node that does not answer: sockets with a new source port, which get past a stale NAT entry.
//!
//! It has no timer of its own, and is polled by the thread that sends *beacons*, the nodes' heartbeats. With TLS
//! configured, each datagram is *sealed*, that is, it carries an HMAC.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use replicator::types::{Instant, NodeId};
use twinblk_host::identity::sealing::{Seals, TAG_LEN};
use twinblk_quorum::paths::{Grade, Meter, Probe, Quality};

use super::traffic::Traffic;
use super::udp::{Carrier, DATAGRAM_LEN_MAX, Port};

const _: () = assert!(Probe::ENCODED_LEN + TAG_LEN == Probe::SMALL_LEN as usize);

/// How often routes are looked up, and the budget for echoes is renewed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Most echoes in that time, so that replayed probes cannot crowd out votes.
const ECHOES_MAX: u8 = 200;
/// A node that is not reached gets new spare ports this often.
const SPARE_INTERVAL: Duration = Duration::from_secs(5);
/// For this long after spare ports were opened, probes to a node that answers again leave only from the configured
/// port. If they get no echo, later probes use the spare port, too.
const SPARE_PROBED_AFTER: Duration = Duration::from_secs(15);
/// The longest sealed vote. Larger packets need not reach the arbitrator.
const VOTE_LEN_MAX: u16 = 1232;

/// The grade of each of the peer's first eight addresses, from the beacon thread for the shards.
#[derive(Debug, Default)]
pub struct PathGrades(AtomicU64);

impl PathGrades {
    /// Publishes the grades of `paths`. Returns whether any grade has changed.
    pub fn store(&self, paths: &[Quality]) -> bool {
        let raw = u64::from_le_bytes(std::array::from_fn(|index| {
            paths.get(index).map_or(0, |path| path.grade as u8)
        }));
        self.0.swap(raw, Ordering::AcqRel) != raw
    }

    /// One byte for each address of the peer, to be decoded with [`Grade::from_raw`].
    pub fn load(&self) -> [u8; 8] {
        self.0.load(Ordering::Acquire).to_le_bytes()
    }
}

/// The probes of one node in one cluster.
pub struct Prober {
    node: NodeId,
    cluster: u64,
    /// Sent in each probe and echo. It changes with a restart or a failover drill, so that the other node does not
    /// blame the path for the silence.
    epoch: u64,
    /// The measurements for each other node. Empty on the arbitrator, which does not probe.
    meters: Vec<(NodeId, Meter)>,
    spares: [SpareTimer; 3],
    /// Whether this host's own traffic can explain a late echo.
    traffic: Traffic,
    refresh_at: Instant,
    /// How many more probes are echoed until `refresh_at`.
    echoes_left: u8,
}

/// Schedules spare ports for one node: `due` is the next opening while it does not answer, and `opened` the last.
#[derive(Clone, Copy, Default)]
struct SpareTimer {
    due: Option<Instant>,
    opened: Instant,
}

impl SpareTimer {
    /// Returns whether to open new spare ports now, which is due after each [`SPARE_INTERVAL`] without an answer.
    fn poll(&mut self, now: Instant, is_unreached: bool) -> bool {
        self.due = is_unreached.then(|| self.due.unwrap_or(now.plus(SPARE_INTERVAL)));
        let is_due = self.due.take_if(|due| *due <= now).is_some();
        if is_due {
            self.opened = now;
        }
        is_due
    }

    /// Once the node answers again, probes test for a while whether the configured port is enough.
    fn probed_port(self, probe: &Probe) -> Port {
        match !probe.is_unanswered && probe.sent.since(self.opened) < SPARE_PROBED_AFTER {
            true => Port::Configured,
            false => Port::Both,
        }
    }
}

impl Prober {
    pub fn new(node: NodeId, cluster: u64, carrier: &Carrier, now: Instant) -> Self {
        let others = NodeId::ALL
            .into_iter()
            .filter(|other| node.is_data() && *other != node);
        Self {
            node,
            cluster,
            epoch: now.0,
            meters: others
                .map(|other| (other, Meter::new(other, carrier.paths(other).len())))
                .collect(),
            spares: Default::default(),
            traffic: Traffic::default(),
            refresh_at: now,
            echoes_left: ECHOES_MAX,
        }
    }

    /// The probe in a datagram, if another node of this cluster has sent it. The seal leaves out the padding.
    pub fn open(&self, datagram: &[u8], keys: Option<&Seals>, now: Instant) -> Option<Probe> {
        let sealed = datagram.get(..usize::from(Probe::SMALL_LEN))?;
        let probe =
            Probe::decode(keys.map_or(Some(sealed), |keys| keys.open(sealed, now).1)?).ok()?;
        // Probes are padded to test the path's MTU, so a truncated one must not count.
        let is_whole = datagram.len() == usize::from(probe.len).min(DATAGRAM_LEN_MAX);
        (is_whole
            && (probe.cluster, probe.to) == (self.cluster, self.node)
            && probe.from != self.node)
            .then_some(probe)
    }

    /// Records a received echo, or answers a received probe with an echo. The echo goes only to the sender's configured
    /// addresses, never to the datagram's source address.
    pub fn handle(
        &mut self,
        carrier: &mut Carrier,
        keys: Option<&Seals>,
        probe: &Probe,
        now: Instant,
    ) {
        let (other, spare) = (probe.from, &mut self.spares[probe.from.index()]);
        let meter = self
            .meters
            .iter_mut()
            .find(|(node, _)| *node == other)
            .map(|(_, meter)| meter);
        if probe.is_echo {
            // An echo to a probe that left only from the configured port shows that the spare port is no longer needed.
            if meter.is_some_and(|meter| meter.note_echo(now, probe))
                && spare.probed_port(probe) == Port::Configured
            {
                carrier.close_spare(other, probe.path.into());
            }
            return;
        }
        // Only the arbitrator has no meter. It sends no beacons, so it learns that its answers are lost only from the
        // flag `is_unanswered` in the hosts' probes.
        if meter.is_none() && spare.poll(now, probe.is_unanswered) {
            carrier.open_spares(other);
        }
        let Some(left) = self.echoes_left.checked_sub(1) else {
            return;
        };
        self.echoes_left = left;
        // Echo on the path that the sender names, or on all paths if it names no valid one.
        let only = probe
            .return_path
            .map(usize::from)
            .filter(|index| *index < carrier.paths(other).len());
        let grade = meter
            .zip(only)
            .map_or(Grade::Good, |(meter, index)| meter.own_grade(index, now));
        // Tells the sender that this host's own traffic may have delayed the echo.
        let is_busy = self.node.is_data() && !self.traffic.is_quiet(now);
        for (index, path) in carrier.paths(other).iter().enumerate() {
            if only.is_none_or(|only| only == index) {
                let echo = Probe {
                    is_echo: true,
                    is_busy,
                    from: self.node,
                    to: other,
                    epoch: self.epoch,
                    len_max: if self.node.is_data() {
                        path.len_max
                    } else {
                        VOTE_LEN_MAX
                    },
                    grade,
                    ..*probe
                };
                send(carrier, keys, &echo, index, Port::Both, now);
            }
        }
    }

    /// Sends the probes that are due. `sees` tells whether a node answers beacons.
    pub fn poll(
        &mut self,
        carrier: &mut Carrier,
        keys: Option<&Seals>,
        now: Instant,
        sees: impl Fn(NodeId) -> bool,
    ) {
        if now >= self.refresh_at {
            (self.refresh_at, self.echoes_left) = (now.plus(REFRESH_INTERVAL), ECHOES_MAX);
            // An arbitrator with one address has nothing to choose, and may have hundreds of clusters.
            if self.node.is_data() || carrier.fds().count() > 1 {
                carrier.refresh_routes();
            }
        }
        for (other, meter) in self
            .meters
            .iter_mut()
            .filter(|(_, meter)| meter.is_due(now))
        {
            let (is_unanswered, spare) = (!sees(*other), &mut self.spares[other.index()]);
            if spare.poll(now, is_unanswered) {
                carrier.open_spares(*other);
            }
            let paths = carrier.paths(*other);
            // The path to the arbitrator never counts as idle: it may cross a site's uplink, whose queue others fill.
            let is_quiet = || other.is_data() && self.traffic.is_quiet(now);
            for (index, len) in meter.begin_round(now, |index| paths[index].len_max, is_quiet) {
                let probe = Probe {
                    is_echo: false,
                    is_busy: false,
                    is_unanswered,
                    from: self.node,
                    to: *other,
                    path: u8::try_from(index).unwrap_or(u8::MAX),
                    return_path: paths[index].routed,
                    cluster: self.cluster,
                    sent: now,
                    epoch: self.epoch,
                    len,
                    len_max: paths[index].len_max,
                    grade: meter.own_grade(index, now),
                };
                send(carrier, keys, &probe, index, spare.probed_port(&probe), now);
            }
        }
    }

    /// Keeps all nodes from blaming a path for a drill that cuts this node off.
    pub fn note_drill(&mut self, now: Instant) {
        self.epoch = now.0;
        self.meters
            .iter_mut()
            .for_each(|(_, meter)| meter.forget_pending_probes());
    }

    /// The results for each probed node, in the order of its addresses.
    pub fn qualities(&self, now: Instant) -> Vec<(NodeId, Vec<Quality>)> {
        self.meters
            .iter()
            .map(|(node, meter)| (*node, meter.qualities(now)))
            .collect()
    }
}

/// Seals `probe`, pads it to its stated length, and sends it on the path with this index.
fn send(
    carrier: &Carrier,
    keys: Option<&Seals>,
    probe: &Probe,
    path: usize,
    port: Port,
    now: Instant,
) {
    let sealed = match keys {
        None => [Some(probe.encode()), None],
        Some(keys) => keys.seal(probe.to, probe.encode(), now),
    };
    for bytes in sealed.into_iter().flatten() {
        let mut padded = vec![0; usize::from(probe.len).max(bytes.len())];
        padded[..bytes.len()].copy_from_slice(&bytes);
        carrier.send_on(&carrier.paths(probe.to)[path], port, &padded);
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use twinblk_host::identity::sealing::DatagramKeys;

    use super::*;

    #[test]
    fn only_a_whole_probe_with_the_right_seal_is_opened() {
        let [here, there] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let others = [vec![], vec![there.local_addr().unwrap()], vec![]];
        let (mut carrier, now) = (Carrier::new(vec![here], &others).unwrap(), Instant(1));
        let keys = |secret, node| Seals::new(DatagramKeys::new(&[secret; 32], 1, node), None);
        Prober::new(NodeId::A, 1, &carrier, now).poll(
            &mut carrier,
            Some(&keys(1, NodeId::A)),
            now,
            |_| true,
        );
        let mut buffer = [0; DATAGRAM_LEN_MAX];
        there
            .set_read_timeout(Some(Duration::from_secs(30)))
            .unwrap();
        let len = there.recv(&mut buffer).unwrap();
        let opens = |cluster, secret, len: usize| {
            let prober = Prober::new(NodeId::B, cluster, &carrier, now);
            prober
                .open(&buffer[..len], Some(&keys(secret, NodeId::B)), now)
                .is_some()
        };
        assert!(opens(1, 1, len));
        assert!(
            !opens(2, 1, len)
                && !opens(1, 2, len)
                && !opens(1, 1, len - 1)
                && !opens(1, 1, len + 1)
        );
    }

    #[test]
    fn spare_ports_are_renewed_only_while_a_node_stays_unreached() {
        let mut timer = SpareTimer::default();
        let opened = (0..60).filter(|second| {
            let is_unreached = (2..5).contains(second) || (10..25).contains(second);
            timer.poll(
                Instant::ZERO.plus(Duration::from_secs(*second)),
                is_unreached,
            )
        });
        assert_eq!(Vec::from_iter(opened), [15, 21]);
    }
}
