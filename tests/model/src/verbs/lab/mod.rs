//! Carries out the actions of the model on a real cluster, and observes their results.

mod backups;
mod commands;
mod files;
mod guest;
mod hosts;
mod observe;
mod status;
mod upsets;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use testkit::cluster::{A, B, Cluster, HOSTS};
use testkit::scratch::system;
use testkit::wait::holds_within;

use crate::verbs::error::{Error, Result};
use crate::verbs::model::Kind;
pub(crate) use commands::Running;
pub(crate) use guest::{DOMAIN, RealGuest};
pub(crate) use status::Status;
use upsets::Upsets;

/// For anything that must happen. It only ends a run that has failed, so it allows for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

const MOUNT_STATE_DIR: &str = "mount --mkdir -t tmpfs -o size=16m,mode=700 tmpfs";

pub(crate) fn peer(host: usize) -> usize {
    A + B - host
}

/// Why the test cannot run on this machine.
pub(crate) fn obstacle(has_guest: bool) -> Option<String> {
    testkit::process::obstacle(&["mkfs.xfs", "qemu-img"])
        .or_else(|| testkit::libvirt::obstacle().filter(|_| has_guest))
}

pub(crate) struct Lab {
    pub(crate) cluster: Cluster,
    /// `None` in a run without a guest.
    pub(crate) guest: Option<RealGuest>,
    pub(crate) upsets: Upsets,
    /// Where the current round begins in the transcript.
    round_offset: usize,
    /// How long each verb took when it last succeeded without being stopped.
    durations: RefCell<BTreeMap<Kind, Duration>>,
}

impl Lab {
    pub(crate) fn start(programs: &Path, has_guest: bool) -> Result<Self> {
        let mut cluster = Cluster::in_memory(programs, "default", true)?;
        fs::create_dir(cluster.dir.join("backups"))?;
        for host in HOSTS {
            // A filesystem of its own, so that it can be filled.
            system(MOUNT_STATE_DIR, &[&cluster.state_dir(host)])?;
        }
        let mut lab = Self {
            guest: has_guest
                .then(|| RealGuest::new(&mut cluster))
                .transpose()?,
            cluster,
            upsets: Upsets::default(),
            round_offset: 0,
            durations: RefCell::default(),
        };
        lab.cluster.start_nodes()?;
        holds_within(TIMEOUT, || lab.status().check_health().is_ok());
        lab.status().check_health()?;
        Ok(lab)
    }

    pub(crate) fn begin_round(&mut self, title: impl Display) {
        self.round_offset = self.cluster.transcript().len();
        self.cluster.note(title);
    }

    /// The commands of the current round, the state that they have left, and the end of each node's log.
    pub(crate) fn diagnosis(&self) -> String {
        for host in HOSTS {
            drop(self.attempt(host, "status"));
        }
        let commands = &self.cluster.transcript()[self.round_offset..];
        format!("{commands}{}\n", self.cluster.logs())
    }
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let all = fs::read_dir(dir)?.map(|it| it.map(|it| it.path()).map_err(Error::from));
    let mut all: Vec<_> = all.collect::<Result<_>>()?;
    all.sort();
    Ok(all)
}

fn file_name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

/// The elements of a JSON array; none of anything else.
fn items(value: &serde_json::Value) -> impl Iterator<Item = &serde_json::Value> {
    value.as_array().into_iter().flatten()
}
