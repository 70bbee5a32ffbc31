//! The part of `twinadm qualify --power-cut` that runs on the host whose plug is pulled, before the cut and after the
//! boot.
//!
//! It reports what is on that host's disks: which test records the replica lacks, whether the replica's metadata show a
//! clean shutdown, and the newest consensus vote in the voter store (the file in which a node keeps its Paxos promises
//! and acceptances). It reads the disks directly, since the daemon's status does not show what is durable.

use std::fs::File;
use std::io;
use std::path::Path;

use replicator::types::{NodeId, ResourceId};
use serde::{Deserialize, Serialize};
use twinblk_api::Code;
use twinblk_host::bad_sectors;
use twinblk_host::config::{Config, ResourceConfig};
use twinblk_host::files::open_direct;
use twinblk_host::voter_store::VoterStore;

use super::super::probe::to_value;
use super::super::scratch::{self, NAME};
use super::records::Records;
use crate::client::local::data_node;
use crate::context::{Context, Failure};
use crate::tasks::provision::answering;
use crate::tasks::replica::metadata::area::{Area, boot_id};

/// A request from the host that runs the test to the host whose plug is pulled. It concerns the scratch resource, the
/// temporary resource that holds the test records.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in super::super) enum Probe {
    /// Asks for the id of the current boot and the newest durable vote. The reply is a [`Store`].
    Store,
    /// Asks how many of these records the disk lacks, and how the replica was closed. The reply is a [`Replica`].
    Replica(Records),
}

/// What a host's voter store holds of the scratch resource. Here and below, an error is a text for people.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Store {
    /// Half of the random id of the host's boot.
    pub(super) boot: u64,
    /// The newest vote, read and then synced to disk. `Ok(None)` if the host has accepted no view of the resource.
    pub(super) vote: Result<Option<Vote>, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Vote {
    /// The round of the newest promise.
    pub(super) round: u32,
    /// The number of the view that was accepted last. A view is the value that is voted on: the resource's Primary and
    /// its in-sync replicas.
    pub(super) view: u64,
    /// Whether that view lists the voter's own replica.
    pub(super) is_in_sync: bool,
}

/// What a host's disks hold of the scratch resource.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Replica {
    pub(super) missing_records: Result<u64, String>,
    /// Whether the replica was closed cleanly. An error names the metadata's disk, which may not be the data disk.
    pub(super) closing: Result<Closing, String>,
}

/// Whether the previous boot left the replica open, as a power cut does, or closed it. The superblock keeps this
/// evidence until the replica has been resynced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Closing {
    LeftOpen,
    Closed,
}

pub(in super::super) fn answer(
    context: &Context,
    probe: Probe,
) -> Result<serde_json::Value, Failure> {
    let config = context.load_config()?.config;
    let node = data_node(&config, &answering(context)?)?;
    let boot = boot_id().ok_or_else(|| {
        let why = "/proc/sys/kernel/random/boot_id cannot be read";
        Code::SystemRefused.error("a boot cannot be recognised", why)
    })?;
    match probe {
        Probe::Store => to_value(&Store {
            boot: u64::try_from(boot >> 64).unwrap_or_default(),
            vote: durable_vote(scratch::state_directory(context)?, &config, node),
        }),
        Probe::Replica(records) => {
            let resource = config
                .resource(NAME)
                .ok_or_else(|| format!("its file in {} is gone", context.config_dir.display()));
            to_value(&Replica {
                missing_records: resource.clone().and_then(|resource| {
                    missing_records(resource, node, &records).map_err(|error| error.to_string())
                }),
                closing: resource.and_then(|resource| closing(resource, node, boot)),
            })
        }
    }
}

fn durable_vote(state_dir: &Path, config: &Config, node: NodeId) -> Result<Option<Vote>, String> {
    let owner = (config.cluster.as_str(), config.node_name(node));
    let record = VoterStore::look(state_dir, owner, ResourceId::of_name(NAME));
    let Some(record) = record.map_err(|error| error.to_string())? else {
        return Ok(None);
    };
    // The daemon may not have synced this record yet, and then has not acknowledged it either.
    File::open(state_dir.join("voter-store"))
        .and_then(|file| file.sync_data())
        .map_err(|error| error.to_string())?;
    Ok(record.acceptor.accepted.map(|(_, view)| Vote {
        round: record.acceptor.promised.round,
        view: view.number.0,
        is_in_sync: view.in_sync.contains(node),
    }))
}

fn missing_records(resource: &ResourceConfig, node: NodeId, records: &Records) -> io::Result<u64> {
    let volume = resource.volumes.first().ok_or(io::ErrorKind::NotFound)?;
    // After a boot even the page cache has nothing but what it has read from the disk.
    let disk = open_direct(&volume.replica(node).disk)?;
    // An unreadable sector costs only its own record.
    records.count_missing(|buffer, offset| bad_sectors::read(&disk, buffer, offset))
}

fn closing(resource: &ResourceConfig, node: NodeId, boot: u128) -> Result<Closing, String> {
    let place = resource.meta(node);
    let seen = Area::open(&place).and_then(|area| area.look());
    let contents = seen.map_err(|report| report.what)?.inspection.contents;
    let superblock = contents
        .ok_or_else(|| format!("{place} has no intact superblock"))?
        .superblock;
    // The daemon sets `put_back` if the metadata are older than its own record of them. Here that means lost writes.
    if superblock.put_back {
        return Err(format!("{place} has gone back to an earlier state"));
    }
    // An `open` flag from the current boot only means that the daemon has the replica attached now.
    Ok(match superblock.open && superblock.boot_id != boot {
        true => Closing::LeftOpen,
        false => Closing::Closed,
    })
}
