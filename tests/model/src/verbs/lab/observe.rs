//! Reads what a cluster holds: as a client, and from its disks.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use testkit::cluster::{A, B, Cluster, HOSTS, NAMES};
use testkit::error::{Result, ensure, unexpected};
use testkit::nbd::Nbd;
use testkit::scratch::entries;

use super::{Status, backups, commands, files, items};
use crate::verbs::model::{Image, Images, Observation, SeenResource};

/// A volume that takes longer counts as not served for now.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads the volumes of a report, whose files are named by `key`.
fn read_disks<'a>(volumes: impl Iterator<Item = &'a Value>, key: &str) -> Result<Images> {
    let read = |volume: &Value| {
        let [number, len] = ["volume", "size_bytes"].map(|key| volume[key].as_u64());
        let found = number.zip(len).zip(volume[key].as_str());
        let ((number, len), path) = found.ok_or(unexpected(format!("no {key} in {volume}")))?;
        let bytes = testkit::cluster::Image::open(path.as_ref())?.read(0, len)?;
        Ok((number, Image::decode(&bytes)))
    };
    volumes.map(read).collect()
}

/// The volumes that a client can read now.
pub(crate) fn served(cluster: &Cluster, status: &Status, name: &str) -> Images {
    let Some(host) = status.primary(name) else {
        return Images::new();
    };
    let socket = cluster.export_socket(host, name);
    let read = |volume: &Value| {
        let number = volume["volume"].as_u64()?;
        let mut nbd = Nbd::attach(&socket, &format!("{name}/{number}"), READ_TIMEOUT).ok()?;
        let bytes = nbd.read(0, u32::try_from(nbd.size()).ok()?).ok()?;
        drop(nbd.leave());
        Some((number, Image::decode(&bytes)))
    };
    status.volumes(host, name).filter_map(read).collect()
}

/// Adds everything else to what is `served` of each resource.
pub(crate) fn observe(
    cluster: &Cluster,
    status: &Status,
    served: BTreeMap<String, Images>,
) -> Result<Observation> {
    let mut seen = Observation::default();
    for (name, served) in served {
        let replica = |host| read_disks(status.volumes(host, &name), "disk_path");
        let resource = SeenResource {
            served,
            replicas: [replica(A)?, replica(B)?],
            files: [
                files::read_file(cluster, A, &name)?,
                files::read_file(cluster, B, &name)?,
            ],
            snapshots: snapshots(cluster, &name)?,
        };
        seen.resources.insert(name, resource);
    }
    for host in HOSTS {
        for name in files::configured(cluster, host)? {
            seen.resources.entry(name).or_default();
        }
    }
    for (name, dir) in entries(&backups::backup_dir(cluster, ""))? {
        seen.directories
            .insert(name, backups::read_backups(cluster, &dir)?);
    }
    Ok(seen)
}

pub(crate) fn snapshots(
    cluster: &Cluster,
    name: &str,
) -> Result<BTreeMap<String, [Option<Images>; 2]>> {
    let list = commands::query(cluster, A, &format!("snapshot list {name}"))?;
    let is_complete = list["away"].as_array().is_some_and(Vec::is_empty);
    ensure(is_complete, format!("the snapshots of {name} are {list}"))?;
    let mut all = BTreeMap::<_, [_; 2]>::new();
    for copy in items(&list["snapshots"]) {
        let copies = all
            .entry(copy["name"].as_str().unwrap_or_default().to_owned())
            .or_default();
        if copy["state"] == "ready" {
            let host = if copy["node"] == NAMES[A] { A } else { B };
            copies[host] = Some(read_disks(items(&copy["volumes"]), "path")?);
        }
    }
    Ok(all)
}
