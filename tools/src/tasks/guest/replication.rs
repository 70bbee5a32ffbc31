//! Finds out how a guest's disks are replicated: over which link, and to disks with or without a write cache.
//!
//! [`super::fit`] chooses each disk's queue length and cache mode from this. A daemon that does not answer causes no
//! error: its facts stay unknown, and the disk then keeps its settings.

use std::time::Duration;

use replicator::types::NodeId;
use twinblk_api::{ResourceStatus, Status};
use twinblk_host::config::Config;
use twinblk_host::interfaces::{interface_with, megabits_per_second};
use twinblk_host::rpc;
use twinblk_policy::guests::definition::Link;
use twinblk_policy::guests::definition::cache::{CacheMode, suitable_cache};

use crate::client;
use crate::context::Context;

/// The facts about the replication link and the replicas of both hosts.
pub(crate) struct Replication {
    /// The network link between the hosts; `None` if its rate is unknown. An unknown round trip counts as zero, as on a
    /// direct cable.
    pub(crate) link: Option<Link>,
    /// The round trip of `link` was measured.
    pub(super) has_round_trip: bool,
    /// The status of this host, and that of its peer.
    statuses: [Option<Status>; 2],
}

impl Replication {
    /// Asks both daemons about `resource`, or about all. The link is the one to the peer's first address.
    pub(crate) fn survey(context: &Context, config: &Config, resource: Option<&str>) -> Self {
        let ask = |at: Context| client::query_if_running(&at, rpc::status(resource)).ok();
        let own = ask(context.here());
        // Only a connected peer is asked, since a request to an unreachable one would wait for its timeout.
        let mut resources = own.iter().flat_map(|status| &status.resources);
        let peer = resources.find_map(ResourceStatus::connected_peer);
        let peers_status = peer.and_then(|peer| ask(context.at(&peer.node)));
        let round_trip = own.as_ref().and_then(|own| round_trip(config, own));
        // Of the two hosts' first addresses, only this host's belongs to a local interface.
        let interface = |id| interface_with(config.node(id)?.addresses.first()?.ip());
        let interface = [NodeId::A, NodeId::B].into_iter().find_map(interface);
        let rate = interface.and_then(|name| megabits_per_second(&name));
        Self {
            link: rate.map(|megabits_per_second| Link {
                megabits_per_second,
                round_trip: round_trip.unwrap_or_default(),
            }),
            has_round_trip: round_trip.is_some(),
            statuses: [own, peers_status],
        }
    }

    /// The faster cache mode for a guest of `resource`: write-through if the protocol is C and neither replica has a
    /// write cache, and otherwise write-back. `None` if that depends on an unknown fact.
    pub(crate) fn suitable_cache(&self, resource: &str) -> Option<CacheMode> {
        let own = self.statuses[0].as_ref()?.resource(resource)?;
        suitable_cache(own.protocol, self.replicas(resource))
    }

    /// Whether both daemons are known to serve write-through disks over vhost-user, which takes a separate socket for
    /// each volume. Version 0.5.0 lacks those sockets, and also does not report its replica's cache mode. So a reported
    /// mode proves that a daemon has them.
    pub(super) fn has_all_sockets(&self, resource: &str) -> bool {
        self.replicas(resource).iter().all(Option::is_some)
    }

    /// Whether the replica of this host, and that of its peer, has a write cache; `None` if unknown.
    fn replicas(&self, resource: &str) -> [Option<CacheMode>; 2] {
        let mode = |status: &ResourceStatus| match status.write_through? {
            true => Some(CacheMode::WriteThrough),
            false => Some(CacheMode::WriteBack),
        };
        (self.statuses.each_ref()).map(|status| mode(status.as_ref()?.resource(resource)?))
    }
}

/// The least round trip on the first path to the other data host.
fn round_trip(config: &Config, own: &Status) -> Option<Duration> {
    let hosts = [NodeId::A, NodeId::B].map(|node| config.node_name(node));
    let mut paths = own.paths.iter();
    let first = paths.find(|path| hosts.contains(&path.node.as_str()))?;
    Duration::try_from_secs_f64(first.least_round_trip_seconds?).ok()
}
