//! A cluster without resources whose files are in memory, with a pool for each host's disks on XFS (root only).

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{Cluster, HOSTS, NAMES, Setup};
use crate::error::Result;
use crate::scratch::Scratch;

impl Cluster {
    /// Like [`Self::prepare`], with TLS and a configuration directory for each node.
    pub fn in_memory(programs: &Path, timing: &'static str, has_snapshots: bool) -> Result<Self> {
        // Removing a directory would unmount another cluster that has the same one.
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let name = format!("twinblk-model-{}-{number}", std::process::id());
        let scratch = Scratch::mount(&name, has_snapshots)?;
        for name in NAMES {
            for dir in [format!("etc-{name}"), format!("xfs/{name}")] {
                fs::create_dir(scratch.dir().join(dir))?;
            }
        }
        let mut cluster = Self::prepare(&Setup {
            programs: std::path::absolute(programs)?,
            dir: Some(scratch.dir().to_owned()),
            shields_daemons: false,
            timing,
            tls: "required",
            disk_len: 0,
            ..Setup::default()
        })?;
        cluster.scratch = Some(scratch);
        Ok(cluster)
    }

    /// The directory of a host's disks.
    pub fn pool(&self, host: usize) -> PathBuf {
        self.dir.join("xfs").join(NAMES[host])
    }

    /// The flags of `twinadm` that name both pools.
    pub fn pool_flags(&self) -> String {
        let flag = |host: usize| format!("--pool {}:{}", NAMES[host], self.pool(host).display());
        HOSTS.map(flag).join(" ")
    }

    /// Where `create` puts the first disk of a resource.
    pub fn replica(&self, host: usize, resource: &str) -> PathBuf {
        self.pool(host).join(format!("{resource}.img"))
    }

    /// The file that defines a resource on this host.
    pub fn definition(&self, host: usize, resource: &str) -> PathBuf {
        self.config_dir(host)
            .join(format!("resources.d/{resource}.toml"))
    }
}
