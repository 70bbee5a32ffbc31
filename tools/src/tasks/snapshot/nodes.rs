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
    /// The one whose daemon answers here comes first.
    pub(super) names: Vec<String>,
    pub(super) primary: Option<String>,
    pub(super) status: ResourceStatus,
    /// The status of a host without a disk shows no checksums, although the other replica has them.
    configures_checksums: bool,
}

impl ReplicaPair {
    pub(super) fn of(context: &Context, resource: &str) -> Result<Self, ErrorReport> {
        let here = context.here();
        let status = orders::snapshot(&here, Some(resource))?;
        let known = only_resource(&status)?;
        let peers = known.peers.iter();
        let mut roles = vec![(&status.node, known.role == Some(Role::Primary))];
        roles.extend(peers.map(|it| (&it.node, it.role == Role::Primary)));
        let primary = roles.iter().find(|(_, is_primary)| *is_primary);
        let primary = primary.map(|(node, _)| (*node).clone());
        // A resource that is down shows no peer.
        let usable = context.load_usable().ok();
        let config = usable.as_ref().map(|it| &it.checked.config);
        let own = config
            .and_then(|it| it.node_id(&status.node))
            .filter(|it| it.is_data());
        let configured = config.zip(own).map(|(it, own)| it.node_name(own.peer()));
        let peer = known
            .peers
            .first()
            .map(|it| it.node.as_str())
            .or(configured);
        let names = [status.node.as_str()].into_iter().chain(peer);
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
        self.configures_checksums || self.status.volumes.iter().any(|it| it.integrity)
    }

    /// Grows whenever this host finds or repairs a corrupt block in its replica.
    pub(super) fn corrupt_blocks(&self) -> u64 {
        self.status
            .volumes
            .iter()
            .filter_map(|it| it.statistics)
            .map(|counters| counters.checksum_errors + counters.mended_blocks)
            .sum()
    }

    /// Whether both replicas are up to date, and not known to differ.
    pub(super) fn is_mirrored(&self) -> bool {
        let own = self.status.volumes.first().and_then(|it| it.disk);
        [own, self.peer().map(|it| it.disk)] == [Some(DiskState::UpToDate); 2]
            && !self.has_differences()
    }

    /// The node whose replica is up to date, if the other one is away or behind.
    pub(super) fn sole_replica(&self) -> Option<&String> {
        let own = self.status.volumes.first().and_then(|volume| volume.disk);
        let disks = [own, self.peer().map(|volume| volume.disk)];
        match disks.map(|disk| disk == Some(DiskState::UpToDate)) {
            [true, false] => self.names.first(),
            [false, true] => self.names.get(1),
            _ => None,
        }
    }

    pub(super) fn has_differences(&self) -> bool {
        self.peer()
            .and_then(|it| it.last_verify.as_ref())
            .is_some_and(|it| it.unrepaired_bytes() > 0)
    }

    fn peer(&self) -> Option<&PeerVolumeStatus> {
        self.status.peers.first()?.volumes.first()
    }
}
