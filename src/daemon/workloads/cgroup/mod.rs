//! Finds the cgroup that a guest has for itself, or makes one (docs/dev/design.md#guests).
//!
//! Invariant: only a cgroup that was made for one guest is ever written to. Its name shows that; what it holds at one
//! moment does not, since a login session or a service may get new processes at any time.
//!
//! Everything here may wait for a lock of the kernel that all cgroups share.
//!
//! A guest is frozen when its host loses the lease. The cgroup freezer complements SIGSTOP there: it also stops helpers
//! such as swtpm, and a stray SIGCONT does not undo it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use thiserror::Error;
use twinblk_host::mounts::{self, MountEntry};

use twinblk_os::process_stat::ProcessStat;

/// Begins the names of the cgroups and scopes that twinblk makes for guests.
const PREFIX: &str = "twinblk-guest-";

/// Lists the processes of a cgroup; a process that writes `0` to it enters the cgroup.
const PROCESSES: &str = "cgroup.procs";

/// The controller that freezes a cgroup of [`Version::One`].
const FREEZER: &str = "freezer";

/// The kernel's two kinds of cgroups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    /// The unified hierarchy.
    Two,
    /// The hierarchy of the `freezer` controller. A process that it has frozen ends at SIGKILL only once it is thawed.
    One,
}

/// Why a guest cannot be frozen by its cgroup.
#[derive(Debug, Error)]
pub(super) enum CgroupError {
    /// No cgroup of the process was made for a guest, or none of those is mounted.
    #[error("it has no cgroup of its own")]
    NoOwnCgroup,
    /// A process that must not be frozen with the guest is in its cgroup.
    #[error("process {pid} is in its cgroup, too")]
    Shared { pid: i32 },
    /// For example, the hierarchy is mounted read-only, or belongs to another user.
    #[error("{}: {error}", path.display())]
    Inaccessible { path: PathBuf, error: io::Error },
}

/// The cgroup of one guest, with everything below it.
#[derive(Debug)]
pub(super) struct Cgroup {
    pub(super) version: Version,
    pub(super) dir: PathBuf,
    /// The id of the guest's process.
    guest: i32,
    /// The file that freezes and thaws it.
    switch: File,
}

impl Version {
    /// In the order in which they are tried.
    const ALL: [Self; 2] = [Self::Two, Self::One];

    /// The name of the control file that freezes and thaws a cgroup.
    fn switch(self) -> &'static str {
        match self {
            Self::Two => "cgroup.freeze",
            Self::One => "freezer.state",
        }
    }

    /// The value to write to that file.
    fn word(self, frozen: bool) -> &'static str {
        match (self, frozen) {
            (Self::Two, true) => "1",
            (Self::Two, false) => "0",
            (Self::One, true) => "FROZEN",
            (Self::One, false) => "THAWED",
        }
    }

    /// A process's cgroup by the text of `/proc/PID/cgroup`, as a path from the root of the hierarchy.
    fn path_in(self, cgroups: &str) -> Option<&Path> {
        cgroups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_hierarchy = match self {
                Self::Two => controllers.is_empty(),
                Self::One => controllers.split(',').any(|name| name == FREEZER),
            };
            // With `..` it is outside of this process's cgroup namespace.
            (is_hierarchy && !path.starts_with("/..")).then_some(Path::new(path))
        })
    }

    /// The directory of the cgroup at `path`. Later mounts may hide earlier ones.
    fn dir_in(self, mounts: &[MountEntry], path: &Path) -> Option<PathBuf> {
        mounts.iter().rev().find_map(|mount| {
            let is_hierarchy = match (self, mount.fs_type.as_str()) {
                (Self::Two, "cgroup2") => true,
                (Self::One, "cgroup") => mount.super_options.iter().any(|option| option == FREEZER),
                _ => false,
            };
            let below = path.strip_prefix(mount.root.as_ref()?).ok()?;
            is_hierarchy.then(|| mount.mount_point.join(below))
        })
    }
}

/// The directory of the cgroup at `path` in the unified hierarchy; `None` if that is not mounted.
pub(super) fn unified_dir(path: &Path) -> Option<PathBuf> {
    Version::Two.dir_in(&mounts::read().ok()?, path)
}

impl Cgroup {
    /// Opens the cgroup that was made for the guest with this process.
    pub(super) fn of(guest: i32) -> Result<Self, CgroupError> {
        let (cgroups, mounts) = tables_of(&guest.to_string());
        let mut unfit = CgroupError::NoOwnCgroup;
        for version in Version::ALL {
            let own = version.path_in(&cgroups).and_then(nearest_guest_cgroup);
            let Some(dir) = own.and_then(|own| version.dir_in(&mounts, own)) else {
                continue;
            };
            let path = dir.join(version.switch());
            match File::options().write(true).open(&path) {
                Ok(switch) => {
                    return Ok(Self {
                        version,
                        dir,
                        guest,
                        switch,
                    });
                }
                Err(error) => unfit = CgroupError::Inaccessible { path, error },
            }
        }
        Err(unfit)
    }

    /// Checks that it holds only the guest and its helpers, such as a TPM or virtiofsd.
    pub(super) fn check(&self) -> Result<(), CgroupError> {
        let mut members = Vec::new();
        list(&self.dir, &mut members).map_err(|error| self.inaccessible(error))?;
        if !members.contains(&self.guest) {
            return Err(CgroupError::NoOwnCgroup);
        }
        let name_of = |pid| ProcessStat::of(pid).ok().map(|stat| stat.name);
        let guest = name_of(self.guest);
        let is_guest = |name: String| name.starts_with("qemu-system") || Some(name) == guest;
        // A `systemd-run` scope may be that of the shell that started the guest, so no other process in it counts as a
        // helper.
        let has_no_helpers = self.dir.file_name().is_some_and(|name| {
            let name = name.to_string_lossy();
            is_scope_of_command(&name)
        });
        // Elsewhere, only this process and other guests must not be frozen with the guest.
        let is_foreign = |pid: &i32| {
            let is_own = *pid == std::process::id().cast_signed();
            *pid != self.guest && (has_no_helpers || is_own || name_of(*pid).is_some_and(is_guest))
        };
        let foreign = members.into_iter().find(is_foreign);
        foreign.map_or(Ok(()), |pid| Err(CgroupError::Shared { pid }))
    }

    /// Freezes it, if it passes [`Self::check`] now. Does not wait until all processes stand still.
    pub(super) fn freeze(&self) -> Result<(), CgroupError> {
        self.check()?;
        self.set(true)
    }

    /// Thaws it, whatever it holds by now.
    pub(super) fn thaw(&self) -> Result<(), CgroupError> {
        self.set(false)
    }

    fn set(&self, frozen: bool) -> Result<(), CgroupError> {
        let word = self.version.word(frozen).as_bytes();
        match self.switch.write_all_at(word, 0) {
            // The cgroup was removed when its last process ended.
            Err(error) if error.raw_os_error() == Some(Errno::ENODEV as i32) => Ok(()),
            written => written.map_err(|error| self.inaccessible(error)),
        }
    }

    fn inaccessible(&self, error: io::Error) -> CgroupError {
        let path = self.dir.clone();
        CgroupError::Inaccessible { path, error }
    }
}

/// The name of the cgroup or scope for a guest without libvirt.
pub(super) fn name_for(domain: &str) -> String {
    let plain = |letter: char| match letter.is_ascii_alphanumeric() || letter == '-' {
        true => letter,
        false => '_',
    };
    let letters = domain.chars().map(plain).take(128);
    PREFIX.chars().chain(letters).collect()
}

/// Creates a cgroup below that of this process, and returns its `cgroup.procs`; `None` if that is not permitted or not
/// needed. The cgroup stays for the guest's next start. `gets_scope`: systemd will give the guest a scope, so only a
/// host without the unified hierarchy needs this cgroup.
pub(super) fn make(name: &str, gets_scope: bool) -> Option<PathBuf> {
    let (cgroups, mounts) = tables_of("self");
    for version in Version::ALL {
        let own = version.path_in(&cgroups);
        let Some(own) = own.and_then(|own| version.dir_in(&mounts, own)) else {
            continue;
        };
        if gets_scope && version == Version::Two {
            return None;
        }
        let dir = own.join(name);
        // It may exist, and may even have been left frozen.
        fs::create_dir(&dir).ok();
        let switch = File::options().write(true).open(dir.join(version.switch()));
        let thaws = |file: File| file.write_all_at(version.word(false).as_bytes(), 0);
        if switch.and_then(thaws).is_ok() {
            return Some(dir.join(PROCESSES));
        }
    }
    None
}

/// The cgroups of a process, and the mounts that this process sees. A kernel without cgroups has no such table.
fn tables_of(process: &str) -> (String, Vec<MountEntry>) {
    let cgroups = fs::read(format!("/proc/{process}/cgroup")).unwrap_or_default();
    let cgroups = String::from_utf8_lossy(&cgroups).into_owned();
    (cgroups, mounts::read().unwrap_or_default())
}

/// The nearest cgroup at or above `path` that was made for a guest. libvirt keeps QEMU's threads in several below it.
fn nearest_guest_cgroup(path: &Path) -> Option<&Path> {
    path.ancestors().find(|dir| {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        // libvirt's names, with systemd and without.
        let of_libvirt = name.starts_with("machine-qemu\\x2d") || name.ends_with(".libvirt-qemu");
        of_libvirt || name.starts_with(PREFIX) || is_scope_of_command(&name)
    })
}

/// Whether `systemd-run --scope` has chosen this name, as when somebody starts a guest by hand.
fn is_scope_of_command(name: &str) -> bool {
    name.starts_with("run-") && name.ends_with(".scope")
}

/// Adds the processes of a cgroup and of all below it to `members`.
fn list(dir: &Path, members: &mut Vec<i32>) -> io::Result<()> {
    match fs::read_to_string(dir.join(PROCESSES)) {
        Ok(text) => members.extend(text.lines().filter_map(|pid| pid.parse::<i32>().ok())),
        // A cgroup of threads: their processes are listed above it.
        Err(error) if error.raw_os_error() == Some(Errno::EOPNOTSUPP as i32) => return Ok(()),
        Err(error) => return Err(error),
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            list(&entry.path(), members)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
