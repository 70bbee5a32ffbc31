//! The two hosts of one resource and the state of their replicas, as the local daemon reports it at one moment.
//!
//! The snapshot commands decide by this which hosts get a copy, which host is Primary, and whether checksums have to be
//! verified.

use replicator::types::{DiskState, Role};
use twinblk_api::{ErrorReport, PeerVolumeStatus, ResourceStatus};

use crate::client::orders;
use crate::client::orders::only_resource;
use crate::context::Context;

pub(crate) struct ReplicaPair {
    /// The names of both hosts, with this one first. The peer is missing only if the resource is down and the
    /// configuration cannot be read.
    pub(super) names: Vec<String>,
    pub(super) primary: Option<String>,
    pub(super) status: ResourceStatus,
    /// The configuration turns checksums on. The status of a host without a disk does not show them.
    configures_checksums: bool,
}

impl ReplicaPair {
    pub(super) fn of(context: &Context, resource: &str) -> Result<Self, ErrorReport> {
        // `orders::snapshot` fetches the daemon's status; it has nothing to do with disk snapshots.
        let status = orders::snapshot(&context.here(), Some(resource))?;
        let known = only_resource(&status)?;
        let primary_peer = known.primary_peer();
        let primary = match known.role {
            Some(Role::Primary) => Some(status.node.clone()),
            _ => primary_peer.map(|peer| peer.node.clone()),
        };
        // A resource that is down shows no peer, so then the configuration names it.
        let usable = context.load_usable().ok();
        let config = usable.as_ref().map(|usable| &usable.checked.config);
        let configured = config.and_then(|config| {
            let own = config.node_id(&status.node).filter(|own| own.is_data())?;
            Some(config.node_name(own.peer()))
        });
        let peer = known.peers.first().map(|peer| peer.node.as_str());
        let names = [status.node.as_str()]
            .into_iter()
            .chain(peer.or(configured));
        let table = config.and_then(|config| config.resource(resource));
        let mut volumes = table.iter().flat_map(|table| &table.volumes);
        Ok(Self {
            configures_checksums: volumes.any(|volume| volume.options.integrity),
            names: names.map(str::to_owned).collect(),
            primary,
            status: known.clone(),
        })
    }

    pub(super) fn has_checksums(&self) -> bool {
        self.configures_checksums || self.status.volumes.iter().any(|own| own.integrity)
    }

    /// Grows whenever this host finds or repairs a corrupt block in its replica.
    pub(super) fn corrupt_blocks(&self) -> u64 {
        let counters = self.status.volumes.iter().filter_map(|own| own.statistics);
        counters
            .map(|counted| counted.checksum_errors + counted.mended_blocks)
            .sum()
    }

    /// Whether both replicas are up to date, and not known to differ.
    pub(super) fn is_mirrored(&self) -> bool {
        self.are_up_to_date() == [true; 2] && !self.has_differences()
    }

    /// The node whose replica is up to date, if the other one is away or behind.
    pub(super) fn sole_replica(&self) -> Option<&String> {
        match self.are_up_to_date() {
            [true, false] => self.names.first(),
            [false, true] => self.names.get(1),
            _ => None,
        }
    }

    /// Whether the first volume is up to date on this host, and on the peer.
    fn are_up_to_date(&self) -> [bool; 2] {
        let own = self.status.volumes.first().and_then(|volume| volume.disk);
        [own, self.peer().map(|volume| volume.disk)].map(|disk| disk == Some(DiskState::UpToDate))
    }

    /// Whether the last verify has found differences that are not repaired.
    pub(super) fn has_differences(&self) -> bool {
        self.peer()
            .and_then(|peer| peer.last_verify.as_ref())
            .is_some_and(|verify| verify.unrepaired_bytes() > 0)
    }

    fn peer(&self) -> Option<&PeerVolumeStatus> {
        self.status.peers.first()?.volumes.first()
    }
}
