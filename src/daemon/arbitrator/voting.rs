//! The thread of an arbitrator that answers heartbeats (*beacons*) and votes, for all clusters in which it is the third
//! voter.
//!
//! In each round it reads the shared UDP sockets, sorts the datagrams by the cluster that they name, and gives a *turn*
//! to each cluster that has datagrams, a request or an expired deadline. A turn runs the cluster's [`Beacon`] state
//! machine. Only there are the datagrams authenticated, with that cluster's keys.
//!
//! Invariant: in one round a cluster gets one turn, with a limited number of datagrams. So a flood in the name of one
//! cluster costs the others little time, and their datagrams find room.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use replicator::io::clock;
use replicator::types::Instant;

use super::cluster::Cluster;
use super::ports::{Port, ports_of};
use super::shared::Shared;
use crate::quorum::beacon::{Beacon, take_priority};
use crate::runtime::running::lock_memory;
use twinblk_host::identity::sealing::named_cluster;
use twinblk_net::udp::DATAGRAM_LEN_MAX;
use twinblk_os::polling::timeout_until;
use twinblk_os::threads::STACK_LEN;

/// Most datagrams that are taken from one socket at a time: 2 MiB at worst.
const DATAGRAMS_PER_SOCKET: usize = 1024;

/// Most datagrams for one cluster in a round; more are dropped unchecked. A socket of its own would hold about as many.
const DATAGRAMS_PER_CLUSTER: usize = 256;

/// Most epoll events of one round. The rest are reported in the next round.
const EVENTS_MAX: usize = 64;

/// Which clusters the thread serves.
pub(super) enum Change {
    Add(Arc<Cluster>, Box<Beacon>),
    /// With its [`Cluster::key`].
    Remove(u64),
}

/// Starts the thread.
pub(super) fn start(shared: &Arc<Shared>) -> io::Result<()> {
    let ready = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    ready.add(&shared.changes, readable(0))?;
    let is_locked = lock_memory();
    shared.spawn("beacon", STACK_LEN, move |shared| {
        let wanted = [("memory", is_locked), ("priority", take_priority())];
        let refused = wanted.into_iter().filter(|(_, has)| !has);
        let mut voting = Voting {
            ready,
            refused: refused.map(|(what, _)| what).collect(),
            voters: BTreeMap::new(),
            ports: BTreeMap::new(),
        };
        while !shared.is_stopping() {
            voting.round(shared);
        }
    })
}

/// This arbitrator as the voter of one cluster.
struct Voter {
    cluster: Arc<Cluster>,
    beacon: Box<Beacon>,
    /// When its next turn is due if nothing arrives.
    deadline: Option<Instant>,
}

struct Voting {
    /// Epoll events carry the key of the cluster whose request queue is readable. Sockets and the queue of changes
    /// carry 0, since they are read in every round anyway.
    ready: Epoll,
    /// What the kernel has refused to this thread: `memory` (locking) or `priority` (real-time scheduling). Each
    /// cluster's status shows it.
    refused: Vec<&'static str>,
    voters: BTreeMap<u64, Voter>,
    ports: BTreeMap<SocketAddr, Arc<Port>>,
}

/// The clusters that get a turn, by key, and their datagrams, each with the index of the address that it came to.
#[derive(Debug, Default)]
struct Turns(BTreeMap<u64, Vec<(usize, Vec<u8>)>>);

impl Turns {
    fn schedule(&mut self, key: u64) {
        self.0.entry(key).or_default();
    }

    fn add_datagram(&mut self, key: u64, path: usize, datagram: &[u8]) {
        let datagrams = self.0.entry(key).or_default();
        if datagrams.len() < DATAGRAMS_PER_CLUSTER {
            datagrams.push((path, datagram.to_vec()));
        }
    }
}

impl Voting {
    /// Waits for an event or the earliest deadline, and then runs each cluster that has work once.
    fn round(&mut self, shared: &Shared) {
        let mut events = [EpollEvent::empty(); EVENTS_MAX];
        let deadline = self.voters.values().filter_map(|it| it.deadline).min();
        // Fails if a signal interrupts it.
        let count = self
            .ready
            .wait(&mut events, timeout_until(deadline))
            .unwrap_or(0);
        for change in shared.changes.drain() {
            self.change(change);
        }
        let mut turns = Turns::default();
        for event in &events[..count] {
            turns.schedule(event.data());
        }
        let now = clock::now();
        for (key, voter) in &self.voters {
            if voter.deadline.is_some_and(|at| at <= now) {
                turns.schedule(*key);
            }
        }
        for port in self.ports.values() {
            self.receive(port, &mut turns);
        }
        for (key, datagrams) in turns.0 {
            if let Some(voter) = self.voters.get_mut(&key)
                && !voter.turn(&datagrams)
            {
                self.change(Change::Remove(key));
            }
        }
    }

    /// Reads the waiting datagrams of `port`. Drops those that name no cluster which uses this port.
    fn receive(&self, port: &Port, turns: &mut Turns) {
        let mut buffer = [0; DATAGRAM_LEN_MAX];
        for _ in 0..DATAGRAMS_PER_SOCKET {
            let datagram = match port.datagrams.recv(&mut buffer) {
                Ok(len) => &buffer[..len],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // An ICMP error of an earlier datagram, reported once and then gone.
                Err(_) => continue,
            };
            let Some(voter) = named_cluster(datagram).and_then(|key| self.voters.get(&key)) else {
                continue;
            };
            let mut own = voter.cluster.ports.iter();
            if let Some(path) = own.position(|it| it.address == port.address) {
                turns.add_datagram(voter.cluster.key, path, datagram);
            }
        }
    }

    fn change(&mut self, change: Change) {
        match change {
            Change::Add(cluster, beacon) => self.add(cluster, beacon),
            Change::Remove(key) => self.remove(key),
        }
        let ports = ports_of(self.voters.values().map(|it| &it.cluster));
        for (address, port) in &self.ports {
            if !ports.contains_key(address) {
                // Fails if it was never added.
                self.ready.delete(&*port.datagrams).ok();
            }
        }
        self.ports = ports;
    }

    /// Starts to poll the cluster's sockets and request queue. Its first turn is due at once.
    fn add(&mut self, cluster: Arc<Cluster>, beacon: Box<Beacon>) {
        let node = &cluster.node;
        node.process.note_refused(&self.refused);
        let ports = cluster.ports.iter();
        let mut new = ports.filter(|it| !self.ports.contains_key(&it.address));
        let added = new
            .try_for_each(|it| self.ready.add(&*it.datagrams, readable(0)))
            .and_then(|()| {
                self.ready
                    .add(node.quorum.requests(), readable(cluster.key))
            });
        if let Err(errno) = added {
            cluster.logged(|| {
                node.shutdown
                    .fatal(&format!("its sockets cannot be watched: {errno}"))
            });
        }
        let voter = Voter {
            cluster,
            beacon,
            deadline: Some(Instant::ZERO),
        };
        self.voters.insert(voter.cluster.key, voter);
    }

    fn remove(&mut self, key: u64) {
        if let Some(voter) = self.voters.remove(&key) {
            // Fails if it was never added.
            self.ready.delete(voter.cluster.node.quorum.requests()).ok();
        }
    }
}

impl Voter {
    /// Returns `false` if the cluster has failed. Then it must fall silent: as long as its hosts hear the arbitrator,
    /// they count on its vote.
    fn turn(&mut self, datagrams: &[(usize, Vec<u8>)]) -> bool {
        let Self {
            cluster, beacon, ..
        } = self;
        if cluster.failure().is_some() {
            return false;
        }
        let goes_on = cluster.logged(|| {
            beacon.turn(|_, hear| {
                for (path, datagram) in datagrams {
                    hear(*path, datagram);
                }
            })
        });
        // Votes that still wait for a store thread count as a write in progress. Otherwise nothing would notice that
        // all store threads hang in the files of other clusters.
        let are_queued = || !cluster.node.quorum.store().is_empty();
        if are_queued() {
            cluster.node.store_status.note_queued(are_queued);
        }
        self.deadline = beacon.next_deadline();
        goes_on
    }
}

fn readable(key: u64) -> EpollEvent {
    EpollEvent::new(EpollFlags::EPOLLIN, key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_in_the_name_of_one_cluster_leaves_room_for_the_others() {
        let mut turns = Turns::default();
        for _ in 1..DATAGRAMS_PER_SOCKET {
            turns.add_datagram(1, 0, b"flood");
        }
        turns.add_datagram(2, 1, b"vote");
        assert_eq!(turns.0[&1].len(), DATAGRAMS_PER_CLUSTER);
        assert_eq!(turns.0[&2], [(1, b"vote".to_vec())]);
    }
}
