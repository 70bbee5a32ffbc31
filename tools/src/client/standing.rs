//! Finds out whether this node's replica is the last one with the latest writes, before a command wipes or replaces its
//! metadata. Works with or without a daemon.
//!
//! The replica's own metadata only show its state when it was last used. The authority is the *view*: the numbered
//! record, agreed by the two hosts and the arbitrator (the *voters*), of which replicas are in sync. A replica's
//! *standing* is what the newest view known here says about it. The view comes from the daemon's status, or else from
//! the *voter store*, this node's on-disk record of its votes.
//!
//! The same sources also tell whether the resource is *founded* (has ever had a view), and its agreed size.

use std::path::Path;

use replicator::meta::ReplicaState;
use replicator::types::{
    BLOCK_LEN, BlockCount, BlockIndex, BlockRange, ByteLen, DataGeneration, InSync, NodeId,
    ReplicaId, View, ViewNumber, VolumeRow,
};
use twinblk_api::{Code, ErrorReport, ResourceStatus};
use twinblk_host::config::{Config, ResourceConfig};
use twinblk_host::disk_owner::superblock_in;
use twinblk_host::rpc;
use twinblk_host::voter_store::VoterStore;

use crate::client;
use crate::context::Context;

/// A replica according to the newest known view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) view: ViewNumber,
    /// The id of the replica that the view means.
    pub(crate) replica: ReplicaId,
    pub(crate) data_generation: DataGeneration,
    /// Length of all volumes together in blocks, if that is known.
    pub(crate) size_blocks: Option<u64>,
    /// The view lists the replica as in sync: it has every acknowledged write.
    pub(crate) counts: bool,
    /// No other replica is in sync.
    pub(crate) alone: bool,
}

impl Standing {
    /// The standing of this node's replica, from its daemon or else from its voter store. `None`: nothing is known.
    pub(crate) fn of(
        context: &Context,
        state_dir: &Path,
        config: &Config,
        (resource, node): (&ResourceConfig, NodeId),
    ) -> Option<Self> {
        let name = config.node_name(node);
        // A daemon that has just started knows no view yet, but its store does.
        let status = status_of(context, &resource.name);
        let from_daemon = status.and_then(|status| Self::of_status(&status, &resource.row(), name));
        if from_daemon.is_some() {
            return from_daemon;
        }
        let store = VoterStore::look(state_dir, (&config.cluster, name), resource.id());
        // If the store cannot be read, the daemon does not start, and reports more about it.
        Self::of_view(store.ok()??.newest()?, node)
    }

    /// The standing of `node`'s replica in `view`. `None` if the resource was removed, or the view names no replica
    /// there.
    fn of_view(view: &View, node: NodeId) -> Option<Self> {
        if view.is_end() {
            return None;
        }
        Some(Self {
            view: view.number,
            replica: (*view.replicas.get(node.index())?)?,
            data_generation: view.data_generation,
            size_blocks: Some(view.size_blocks),
            counts: view.in_sync.contains(node),
            alone: view.in_sync == InSync::only(node),
        })
    }

    /// The standing according to the daemon's status. `row` lays out all volumes of the resource in one address space,
    /// whose length the view records.
    fn of_status(status: &ResourceStatus, row: &VolumeRow, node: &str) -> Option<Self> {
        let id = |text: &Option<String>| u128::from_str_radix(text.as_ref()?, 16).ok();
        // Only the last segment of the row has no fixed length, so the total follows from the size of its volume.
        let size_blocks = match row.growing() {
            Some(place) => {
                let size = status.volumes.get(row.disk_index(place)?)?.size_bytes;
                size.map(|size| row.end_with_growing_size(BlockCount(size / BLOCK_LEN)).0)
            }
            // The row ends with a tombstone, the mark of a removed volume. The status does not tell whether the view's
            // size includes it.
            None => Some(row.last_start().0),
        };
        let counts = status.in_sync.iter().any(|name| name == node);
        Some(Self {
            view: ViewNumber(status.view?),
            replica: ReplicaId(id(&status.replica)?),
            data_generation: DataGeneration(id(&status.data_generation)?),
            size_blocks,
            counts,
            alone: counts && status.in_sync.len() == 1,
        })
    }

    /// What a person types to confirm a loss: `RES@VIEW`.
    pub(crate) fn word(&self, resource: &str) -> String {
        format!("{resource}@{}", self.view)
    }
}

/// What this node knows of the voters' decisions about its replica.
pub(crate) enum KnownStanding {
    Known(Standing),
    /// No view depends on the replica: it never held data, its resource was removed, or the view names no replica on
    /// this node.
    Unneeded,
    /// Neither the daemon nor the voter store has a view, as after the loss of the root disk.
    Unknown,
}

impl KnownStanding {
    /// Looks up the replica's standing. Without one, tells a replica that nothing depends on from one that may be
    /// needed.
    pub(crate) fn of(
        context: &Context,
        state_dir: &Path,
        config: &Config,
        (resource, node): (&ResourceConfig, NodeId),
    ) -> Self {
        if let Some(standing) = Standing::of(context, state_dir, config, (resource, node)) {
            return Self::Known(standing);
        }
        let store = VoterStore::look(
            state_dir,
            (&config.cluster, config.node_name(node)),
            resource.id(),
        );
        let has_view = matches!(&store, Ok(Some(record)) if record.newest().is_some())
            || status_of(context, &resource.name)
                .is_some_and(|status| status.view.is_some() || status.removed);
        // Without a superblock, only a voter store could show that there is a replica to lose.
        let has_no_data = superblock_in(&resource.meta(node))
            .map_or(store.is_ok(), |own| own.state == ReplicaState::Blank);
        // `Standing::of` has found nothing, so a view that exists does not name a replica on this node.
        match has_view || has_no_data {
            true => Self::Unneeded,
            false => Self::Unknown,
        }
    }

    /// Checks whether the metadata of `replica` may be erased or replaced. `replica` is `None` if its id cannot be
    /// read. `again` is the command line that the error suggests to repeat with `--yes-lose`.
    ///
    /// # Errors
    /// Unless another node is known to have its data, or `yes_lose` confirms the loss.
    pub(crate) fn check_may_discard(
        &self,
        (resource, node): (&str, &str),
        replica: Option<ReplicaId>,
        yes_lose: Option<&str>,
        again: &str,
    ) -> Result<(), ErrorReport> {
        let (word, why, remedy) = match self {
            Self::Known(standing)
                if standing.alone && replica.is_none_or(|id| id == standing.replica) =>
            {
                let view = standing.view;
                (
                    standing.word(resource),
                    format!("in view {view} only this replica is in sync: no other node has the latest writes"),
                    format!(
                        "to copy it to the other node first: twinadm primary {resource} here, then: twinadm wait-sync \
                         {resource}"
                    ),
                )
            }
            Self::Known(_) | Self::Unneeded => return Ok(()),
            // Without a known view, the confirmation names view 0.
            Self::Unknown => (
                format!("{resource}@0"),
                "neither the daemon nor the voter store says whether another node has the latest writes".to_owned(),
                "start the daemon, or name its directory with --state-dir; then run the command again".to_owned(),
            ),
        };
        if yes_lose == Some(&word) {
            return Ok(());
        }
        let what = format!("the metadata of {resource} on {node} is not given up");
        Err(Code::LastGoodCopy
            .error(what, why)
            .next(remedy)
            .next(format!("to give it up anyway: {again} --yes-lose={word}")))
    }
}

/// Whether the resource was served before, as far as this node knows: then a new replica gets the other node's data.
pub(crate) fn was_ever_served(
    context: &Context,
    state_dir: &Path,
    config: &Config,
    (resource, node): (&ResourceConfig, NodeId),
) -> bool {
    // A daemon that has just started knows no view yet, but its store does.
    status_of(context, &resource.name).is_some_and(|status| status.view.is_some())
        || stored_size(state_dir, config, (resource, node)).is_some()
}

/// Size of all volumes together in the newest view that this node's voter has stored.
pub(crate) fn stored_size(
    state_dir: &Path,
    config: &Config,
    (resource, node): (&ResourceConfig, NodeId),
) -> Option<ByteLen> {
    let name = config.node_name(node);
    let store = VoterStore::look(state_dir, (&config.cluster, name), resource.id());
    let record = store.ok().flatten()?;
    let view = record.newest().filter(|view| !view.is_end())?;
    let row = resource.row();
    // The view's size also covers the placeholders of removed volumes, which are on no disk and do not count.
    let pieces = row.locate(BlockRange::new(BlockIndex(0), BlockCount(view.size_blocks)));
    Some(BlockCount(pieces.filter_map(|it| Some(it.on_disk?.count().0)).sum()).bytes())
}

/// Size of all volumes together, if the resource was served before and this node's daemon knows it.
pub(crate) fn agreed_size(context: &Context, resource: &str) -> Option<ByteLen> {
    let status = status_of(context, resource)?;
    status.view?;
    let sizes = status.volumes.iter().map(|volume| volume.size_bytes);
    sizes.sum::<Option<u64>>().map(ByteLen)
}

/// Status of the resource from this node's daemon; `None` if no daemon answers or it does not know the resource.
pub(crate) fn status_of(context: &Context, resource: &str) -> Option<ResourceStatus> {
    let status = client::query_if_running(context, rpc::brief_status(resource)).ok()?;
    status
        .resources
        .into_iter()
        .find(|own| own.name == resource)
}

#[cfg(test)]
mod tests {
    use super::*;
    use replicator::types::VolumeId;

    use crate::render::samples;

    fn standing(in_sync: &[&str]) -> Standing {
        let mut status = samples::healthy().resources.remove(1);
        status.view = Some(7);
        status.replica = Some(format!("{:032x}", 0xa));
        status.data_generation = Some(format!("{:032x}", 3));
        status.in_sync = in_sync.iter().map(ToString::to_string).collect();
        Standing::of_status(&status, &VolumeRow::only(VolumeId(0)), "kvm-a").unwrap()
    }

    fn may_go(in_sync: &[&str], replica: Option<u128>, yes: Option<&str>) -> bool {
        let replica = replica.map(ReplicaId);
        KnownStanding::Known(standing(in_sync))
            .check_may_discard(("vm-web", "kvm-a"), replica, yes, "twinadm x")
            .is_ok()
    }

    #[test]
    fn only_the_replica_that_alone_has_everything_stays_until_its_view_is_typed() {
        assert!(may_go(&["kvm-a", "kvm-b"], Some(0xa), None));
        assert!(may_go(&["kvm-b"], Some(0xa), None));
        assert!(may_go(&["kvm-a"], Some(0xb), None), "made in its place");
        for replica in [Some(0xa), None] {
            assert!(!may_go(&["kvm-a"], replica, None));
            assert!(!may_go(&["kvm-a"], replica, Some("vm-web@6")));
            assert!(!may_go(&["kvm-a"], replica, Some("vm-db@7")));
            assert!(may_go(&["kvm-a"], replica, Some("vm-web@7")));
        }
    }

    #[test]
    fn unknown_never_permits_erasing_metadata() {
        test_common::assert_unknown_never_permits(
            |[is_peer_in_sync, is_other_replica, is_typed]| {
                let (verdict, word) = match is_peer_in_sync {
                    Some(true) => (
                        KnownStanding::Known(standing(&["kvm-a", "kvm-b"])),
                        "vm-web@7",
                    ),
                    Some(false) => (KnownStanding::Known(standing(&["kvm-a"])), "vm-web@7"),
                    None => (KnownStanding::Unknown, "vm-web@0"),
                };
                let replica =
                    is_other_replica.map(|is_other| ReplicaId(0xa + u128::from(is_other)));
                let typed = is_typed.map(|is_right| if is_right { word } else { "vm-web@6" });
                verdict
                    .check_may_discard(("vm-web", "kvm-a"), replica, typed, "")
                    .is_ok()
            },
        );
    }
}
