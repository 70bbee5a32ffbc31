//! Cgroups of one test. Each daemon gets a mount namespace in which it sees its own cgroup, and no other one.

use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::cluster::{A, B, Cluster, NAMES, TIMEOUT};
use crate::support::programs::{am_root, have, poll, program, skip};

/// Enters the cgroup `$0`, if there is one, and leaves nothing else mounted of any hierarchy; `$1` is an empty
/// directory. systemd is hidden, too, or guests would get its scopes.
const CONFINED: &str = r#"
set -e
if [ -n "$0" ]; then echo $$ > "$0/cgroup.procs"; mount --bind "$0" "$1"; fi
if mountpoint -q /sys/fs/cgroup; then umount --lazy /sys/fs/cgroup; fi
if [ -d /run/systemd/system ]; then mount -t tmpfs none /run/systemd; fi
shift
exec "$@"
"#;

/// The kind of cgroups that a host has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hierarchy {
    Unified,
    /// The freezer of cgroup v1.
    Freezer,
    None,
}

/// The test's cgroups. They are removed with all their processes when this is dropped.
pub(crate) struct Cgroups {
    hierarchy: Hierarchy,
    /// Above those of both hosts.
    top: Option<PathBuf>,
}

impl Hierarchy {
    /// The directory of this process's cgroup.
    fn own(self) -> Option<PathBuf> {
        let (filter, marker): (&[&str], _) = match self {
            Self::Unified => (&["-t", "cgroup2"], "0::/"),
            Self::Freezer => (&["-t", "cgroup", "-O", "freezer"], ":freezer:/"),
            Self::None => return None,
        };
        let mounts = program("findmnt", &[&["-nl", "-o", "TARGET"], filter].concat());
        let cgroups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let (_, path) = cgroups.lines().find_map(|line| line.split_once(marker))?;
        Some(Path::new(mounts.stdout.lines().next()?).join(path))
    }
}

impl Cgroups {
    /// Makes a cgroup for each data node; `None` if the test cannot run here.
    pub(crate) fn make(cluster: &Cluster, hierarchy: Hierarchy) -> Option<Self> {
        if !have(&["unshare", "findmnt"]) || !am_root() {
            return None;
        }
        let name = cluster.dir.file_name()?;
        let top = hierarchy.own().map(|own| own.join(name));
        let is_made = top.as_ref().is_some_and(|top| fs::create_dir(top).is_ok());
        if hierarchy != Hierarchy::None && !is_made {
            skip(&format!("needs to make a cgroup: {hierarchy:?}"));
            return None;
        }
        let cgroups = Self { hierarchy, top };
        for own in [A, B].into_iter().filter_map(|node| cgroups.of(node)) {
            fs::create_dir(own).unwrap();
        }
        Some(cgroups)
    }

    /// Confines the data nodes of a cluster, before they are started; `None` if the test cannot run here.
    pub(crate) fn confine(cluster: &mut Cluster, hierarchy: Hierarchy) -> Option<Self> {
        let cgroups = Self::make(cluster, hierarchy)?;
        let seen = cluster.dir.join("cgroup");
        fs::create_dir(&seen).unwrap();
        for node in [A, B] {
            let own = cgroups.of(node);
            let paths = [&own.unwrap_or_default(), &seen].map(|it| it.display().to_string());
            let shell = ["unshare", "--mount", "sh", "-c", CONFINED].map(str::to_owned);
            cluster.wrappers[node].extend(shell.into_iter().chain(paths));
        }
        Some(cgroups)
    }

    /// The cgroup of the daemon of `node`.
    pub(crate) fn of(&self, node: usize) -> Option<PathBuf> {
        Some(self.top.as_ref()?.join(NAMES[node]))
    }

    /// Whether all processes stand still in the cgroup with this name, below that of the daemon of `node`.
    pub(crate) fn is_frozen(&self, node: usize, name: &str) -> bool {
        let (file, line) = match self.hierarchy {
            Hierarchy::Freezer => ("freezer.state", "FROZEN"),
            _ => ("cgroup.events", "frozen 1"),
        };
        let said = fs::read_to_string(self.of(node).unwrap().join(name).join(file));
        said.unwrap().lines().any(|it| it == line)
    }

    /// Freezes or thaws the cgroup with this name, below that of the daemon of `node`.
    pub(crate) fn set_frozen(&self, node: usize, name: &str, frozen: bool) {
        let (file, word) = self.switch(frozen);
        fs::write(self.of(node).unwrap().join(name).join(file), word).unwrap();
    }

    fn switch(&self, frozen: bool) -> (&str, &str) {
        match self.hierarchy {
            Hierarchy::Freezer => ("freezer.state", if frozen { "FROZEN" } else { "THAWED" }),
            _ => ("cgroup.freeze", if frozen { "1" } else { "0" }),
        }
    }

    /// Ends the processes in a cgroup and below it, and removes those that are empty by now.
    fn remove(&self, dir: &Path) {
        let listed = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
        for pid in listed.lines().filter_map(|it| it.parse().ok()) {
            // A process of another pid namespace is listed as 0, which would mean this one's group.
            if pid > 0 {
                kill(Pid::from_raw(pid), Signal::SIGKILL).ok();
            }
        }
        let (file, word) = self.switch(false);
        fs::write(dir.join(file), word).ok();
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        for below in entries.map(|it| it.path()).filter(|it| it.is_dir()) {
            self.remove(&below);
        }
        fs::remove_dir(dir).ok();
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        let Some(top) = &self.top else { return };
        poll(TIMEOUT, || {
            self.remove(top);
            (!top.exists()).then_some(())
        });
    }
}
