//! The cgroups of guests. A QEMU in a frozen cgroup looks asleep in `/proc`, and under cgroup v1 it survives SIGKILL, so
//! checks and clean-up have to know about them.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, io};

use nix::sys::signal::Signal;

use crate::clock::{now, pause};
use crate::process::signal;

const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVAL_INTERVAL: Duration = Duration::from_millis(20);

/// The cgroups of a process that could freeze it: in the unified hierarchy, then in the freezer of cgroup v1.
fn cgroups_of(process: u32) -> Vec<PathBuf> {
    let cgroups = fs::read_to_string(format!("/proc/{process}/cgroup")).unwrap_or_default();
    let mounts = fs::read_to_string("/proc/thread-self/mounts").unwrap_or_default();
    let find = |(kind, option, marker): (&str, &str, &str)| {
        let (_, path) = cgroups.lines().find_map(|line| line.split_once(marker))?;
        let mut mounts = mounts.lines().map(|line| Vec::from_iter(line.split(' ')));
        let mount = mounts.find(|fields| fields[2] == kind && fields[3].contains(option))?;
        Some(Path::new(mount[1]).join(path))
    };
    let hierarchies = [("cgroup2", "", "0::/"), ("cgroup", "freezer", ":freezer:/")];
    hierarchies.into_iter().filter_map(find).collect()
}

fn has_line(dir: &Path, file: &str, wanted: &str) -> bool {
    fs::read_to_string(dir.join(file)).is_ok_and(|text| text.lines().any(|line| line == wanted))
}

/// Whether the kernel confirms that the process is frozen. A freeze that is only requested does not count.
pub fn is_frozen(process: i32) -> bool {
    let cgroups = cgroups_of(process.cast_unsigned());
    // Other threads may be in sibling cgroups, so the cgroup that got the request has to confirm it.
    cgroups.iter().flat_map(|own| own.ancestors()).any(|dir| {
        has_line(dir, "cgroup.freeze", "1") && has_line(dir, "cgroup.events", "frozen 1")
            || has_line(dir, "freezer.self_freezing", "1")
                && has_line(dir, "freezer.state", "FROZEN")
    })
}

/// Kills a guest of the caller's cluster, also if it is frozen.
pub fn kill(process: u32) {
    let cgroups = cgroups_of(process);
    signal(process, Signal::SIGKILL);
    for dir in cgroups.iter().flat_map(|own| own.ancestors()) {
        if has_line(dir, "freezer.self_freezing", "1") {
            fs::write(dir.join("freezer.state"), "THAWED").ok();
        }
    }
}

/// The parent of the cgroups of one cluster's guests. Dropping it kills these guests.
pub struct GuestCgroups(PathBuf);

impl GuestCgroups {
    /// Makes it below the cgroup of this process.
    pub fn make() -> io::Result<Self> {
        static MADE: AtomicUsize = AtomicUsize::new(0);
        let (id, number) = (std::process::id(), MADE.fetch_add(1, Ordering::Relaxed));
        let name = format!("twinblk-test-{id}-{number}");
        let mut dirs = cgroups_of(id).into_iter().map(|own| own.join(&name));
        let made = dirs.find(|dir| fs::create_dir_all(dir).is_ok()).map(Self);
        made.ok_or_else(|| io::Error::other("needs to make a cgroup"))
    }

    /// A hook of libvirt that moves each new QEMU into a cgroup of its own, named as libvirt names it without systemd.
    pub(crate) fn hook(&self) -> String {
        format!(
            "#!/bin/sh\ncat > /dev/null\n[ \"$2\" = started ] || exit 0\n\
             read -r pid < \"/run/libvirt/qemu/$1.pid\"\nown='{}'/qemu-$pid-$1.libvirt-qemu\n\
             mkdir -p \"$own\" && echo \"$pid\" > \"$own/cgroup.procs\"\n",
            self.0.display()
        )
    }
}

impl Drop for GuestCgroups {
    fn drop(&mut self) {
        // Unlike `wait::poll`, this continues after Ctrl-C.
        let begun = now();
        while fs::remove_dir(&self.0).is_err() && begun.elapsed() < REMOVAL_TIMEOUT {
            for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
                let listed =
                    fs::read_to_string(entry.path().join("cgroup.procs")).unwrap_or_default();
                // A process of another pid namespace is listed as 0.
                listed
                    .lines()
                    .flat_map(str::parse)
                    .filter(|id| *id > 0)
                    .for_each(kill);
                fs::remove_dir(entry.path()).ok();
            }
            pause(REMOVAL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::libvirt::runs_twice;
    use crate::process::KillOnDrop;
    use crate::wait::holds_within;

    #[test]
    fn a_frozen_guest_does_not_run_and_ends_with_its_cluster() {
        let Ok(cgroups) = GuestCgroups::make() else {
            test_common::skip("needs to make a cgroup");
            return;
        };
        let guests =
            [(); 2].map(|()| KillOnDrop(Command::new("sleep").arg("600").spawn().unwrap()));
        let ids = guests
            .each_ref()
            .map(|guest| Some(guest.0.id().cast_signed()));
        let run_both = || runs_twice(&Default::default(), "web", ids, |_| false);
        let own = cgroups.0.join("guest");
        fs::create_dir(&own).unwrap();
        fs::write(own.join("cgroup.procs"), guests[0].0.id().to_string()).unwrap();
        assert!(run_both());
        let frozen = fs::write(own.join("cgroup.freeze"), "1");
        frozen
            .or_else(|_| fs::write(own.join("freezer.state"), "FROZEN"))
            .unwrap();
        assert!(holds_within(Duration::from_secs(60), || !run_both()));
        drop(cgroups);
        assert!(!own.exists() && !run_both());
    }
}
