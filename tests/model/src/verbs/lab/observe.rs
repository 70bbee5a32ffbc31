//! Reads what a cluster holds: as a client, and from its disks.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use nix::fcntl::OFlag;
use serde_json::Value;
use testkit::cluster::{A, B, HOSTS, NAMES};
use testkit::nbd::Nbd;

use super::{Lab, Status, entries, file_name, items};
use crate::verbs::error::{Error, Result};
use crate::verbs::model::{BLOCK_LEN, Image, Images, Observation, SeenResource};

/// A volume that takes longer counts as not served for now.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads past the page cache, as the daemon writes.
fn read_disk(path: &str, len: usize) -> Result<Image> {
    let mut file = File::options()
        .read(true)
        .custom_flags(OFlag::O_DIRECT.bits())
        .open(path)?;
    let mut buffer = vec![0; len + BLOCK_LEN];
    let start = buffer.as_ptr().align_offset(BLOCK_LEN);
    let aligned = &mut buffer[start..start + len];
    file.read_exact(aligned)?;
    Ok(Image::decode(aligned))
}

/// Reads the volumes of a report, whose files are named by `key`.
fn read_disks<'a>(volumes: impl Iterator<Item = &'a Value>, key: &str) -> Result<Images> {
    let read = |it: &Value| {
        let len = it["size_bytes"]
            .as_u64()
            .and_then(|it| usize::try_from(it).ok());
        match (it["volume"].as_u64(), it[key].as_str(), len) {
            (Some(number), Some(path), Some(len)) => Ok((number, read_disk(path, len)?)),
            _ => Err(Error::Unhealthy(format!("{} is {}", it[key], it["disk"]))),
        }
    };
    volumes.map(read).collect()
}

impl Lab {
    /// The volumes that a client can read now.
    pub(crate) fn served(&self, status: &Status, name: &str) -> Images {
        let Some(host) = status.primary(name) else {
            return Images::new();
        };
        let socket = self.cluster.export_socket(host, name);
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
        &self,
        status: &Status,
        served: BTreeMap<String, Images>,
    ) -> Result<Observation> {
        let mut seen = Observation::default();
        for (name, served) in served {
            let replica = |host| read_disks(status.volumes(host, &name), "disk_path");
            let resource = SeenResource {
                served,
                replicas: [replica(A)?, replica(B)?],
                files: [self.read_file(A, &name)?, self.read_file(B, &name)?],
                snapshots: self.snapshots(&name)?,
            };
            seen.resources.insert(name, resource);
        }
        for host in HOSTS {
            for name in self.configured(host)? {
                seen.resources.entry(name).or_default();
            }
        }
        for dir in entries(&self.backup_dir(""))? {
            seen.directories
                .insert(file_name(&dir), self.read_backups(&dir)?);
        }
        Ok(seen)
    }

    pub(crate) fn snapshots(&self, name: &str) -> Result<BTreeMap<String, [Option<Images>; 2]>> {
        let list = self.query(A, &format!("snapshot list {name}"))?;
        if !list["away"].as_array().is_some_and(Vec::is_empty) {
            return Err(Error::Unhealthy(format!(
                "the snapshots of {name} are {list}"
            )));
        }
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
}
