//! One real cluster on loopback. Its files are in memory, and its disks on XFS, which has snapshots.

mod backups;
mod commands;
mod files;
mod hosts;
mod observe;
mod status;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};
use testkit::clock::{now, pause};
use testkit::cluster::{A, ARBITRATOR, B, Cluster, NAMES, Setup};

use crate::error::{Error, Result};
use crate::model::Kind;
pub(crate) use commands::Running;
pub(crate) use status::Status;

pub(crate) const HOSTS: [usize; 2] = [A, B];

/// For anything that must happen. It only ends a run that has failed, so it allows for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn peer(host: usize) -> usize {
    A + B - host
}

/// Why the test cannot run on this machine.
pub fn obstacle() -> Option<String> {
    let has = |program| Command::new(program).arg("-V").output().is_ok();
    let works = nix::unistd::geteuid().is_root() && has("mkfs.xfs") && has("qemu-img");
    (!works).then(|| "needs root, mkfs.xfs and qemu-img".to_owned())
}

/// Polls at growing intervals; returns whether the condition came to hold.
pub(crate) fn holds_within(limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let begun = now();
    while !holds() {
        if begun.elapsed() > limit {
            return false;
        }
        pause(Duration::from_millis(5) + begun.elapsed() / 8);
    }
    true
}

fn system(line: &str, paths: &[&Path]) -> Result<()> {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    let output = command.args(words).args(paths).output()?;
    let failure = || {
        io::Error::other(format!(
            "{line}: {}",
            String::from_utf8_lossy(&output.stderr)
        ))
    };
    Ok(output.status.success().then_some(()).ok_or_else(failure)?)
}

/// A tmpfs in a mount namespace of the calling thread, so that a killed run leaves no mount or loop device.
struct Scratch(PathBuf);

impl Scratch {
    fn mount(number: usize) -> Result<Self> {
        unshare(CloneFlags::CLONE_NEWNS).map_err(io::Error::from)?;
        system("mount --make-rslave /", &[])?;
        let dir =
            std::env::temp_dir().join(format!("twinblk-verbs-{}-{number}", std::process::id()));
        fs::create_dir_all(&dir)?;
        let scratch = Self(dir);
        system("mount -t tmpfs -o mode=700 tmpfs", &[&scratch.0])?;
        let image = scratch.0.join("xfs.raw");
        File::create(&image)?.set_len(512 << 20)?;
        system("mkfs.xfs -q -m reflink=1", &[&image])?;
        system("mount --mkdir -o loop", &[&image, &scratch.0.join("xfs")])?;
        Ok(scratch)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(system("umount --lazy", &[&self.0]));
        drop(fs::remove_dir(&self.0));
    }
}

pub(crate) struct Lab {
    pub(crate) cluster: Cluster,
    /// Dropped after the cluster.
    _scratch: Scratch,
    begun: Instant,
    transcript: RefCell<String>,
    /// Where the current round begins in the transcript.
    round_offset: usize,
    /// How long each verb took when it last succeeded without being stopped.
    durations: RefCell<BTreeMap<Kind, Duration>>,
}

impl Lab {
    /// `number` tells the clusters of one process apart.
    pub(crate) fn start(programs: &Path, number: usize) -> Result<Self> {
        let scratch = Scratch::mount(number)?;
        for name in NAMES {
            fs::create_dir(scratch.0.join(format!("etc-{name}")))?;
            fs::create_dir(scratch.0.join("xfs").join(name))?;
        }
        fs::create_dir(scratch.0.join("backups"))?;
        let cluster = Cluster::prepare(&Setup {
            programs: std::path::absolute(programs)?,
            dir: Some(scratch.0.clone()),
            shields_daemons: false,
            timing: "default",
            tls: "required",
            disk_len: 0,
            ..Setup::default()
        })?;
        let mut lab = Self {
            cluster,
            _scratch: scratch,
            begun: now(),
            transcript: RefCell::default(),
            round_offset: 0,
            durations: RefCell::default(),
        };
        lab.cluster.make_keys()?;
        for node in [ARBITRATOR, A, B] {
            lab.cluster.start(node)?;
        }
        holds_within(TIMEOUT, || lab.status().check_health().is_ok());
        lab.status().check_health()?;
        Ok(lab)
    }

    /// The directory of a host's disks.
    fn pool(&self, host: usize) -> PathBuf {
        self.cluster.dir.join("xfs").join(NAMES[host])
    }

    pub(crate) fn note(&self, text: impl Display) {
        let text = text
            .to_string()
            .replace(&format!("{}/", self.cluster.dir.display()), "");
        let (seconds, text) = (self.begun.elapsed().as_secs_f64(), text.trim_end());
        *self.transcript.borrow_mut() +=
            &format!("{seconds:7.2} {}\n", text.replace('\n', "\n            "));
    }

    pub(crate) fn begin_round(&mut self, title: impl Display) {
        self.round_offset = self.transcript.borrow().len();
        self.note(title);
    }

    /// The commands of the current round, and the state that they have left.
    pub(crate) fn diagnosis(&self) -> String {
        for host in HOSTS {
            drop(self.attempt(host, "status"));
        }
        self.transcript.borrow()[self.round_offset..].to_owned()
    }

    /// Copies the transcript, the logs and all other files to `dir`.
    pub(crate) fn save(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir)?;
        fs::write(dir.join("transcript"), &*self.transcript.borrow())?;
        let all = entries(&self.cluster.dir)?;
        let wanted = all
            .iter()
            .map(PathBuf::as_path)
            .filter(|it| !it.ends_with("xfs.raw"));
        system(
            "cp -a --remove-destination",
            &Vec::from_iter(wanted.chain([dir])),
        )
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        HOSTS.into_iter().for_each(|host| self.crash(host));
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
