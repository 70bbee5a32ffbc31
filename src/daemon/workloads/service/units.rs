//! A service's systemd units: started, watched and stopped by `systemctl`, frozen and killed by their cgroups.
//!
//! An orderly stop goes through systemd. Fencing the service after a lost lease has a deadline, so it writes to the
//! units' cgroups directly and does not wait for systemd.
//!
//! A unit that has *exited* is active without a process, as the kernel's NFS server is. Only its stop commands can end
//! it, so its cgroup is neither frozen nor killed at first.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use nix::unistd::User;
use replicator::io::clock;

use super::error::ServiceError;
use super::program;
use super::record::StartedUnit;
use crate::workloads::cgroup;
use crate::workloads::hypervisor::qemu::SYSTEMD;
use twinblk_host::program::NO_TIMEOUT;
use twinblk_host::wait::{Timeout, Wait, fixed};
use twinblk_policy::readiness::service::{UnitFacts, UnitFault};

const PROPERTIES: &str = "--property=LoadState,UnitFileState,ActiveState,SubState,Job,NRestarts,ControlGroup,\
    Id,FragmentPath,User,DynamicUser,RootDirectory,RootImage,BindsTo,PartOf,StopWhenUnneeded";

/// The NFS server starts its client tracker, but does not stop it. The tracker then spins on its closed pipe, and keeps
/// its database open.
const NFS_SERVER: &str = "nfs-server.service";
const NFS_TRACKER: &str = "nfsdcld.service";

/// What `systemctl show` says about a unit.
pub(super) struct UnitState {
    name: String,
    properties: BTreeMap<String, String>,
}

impl UnitState {
    fn get(&self, property: &str) -> &str {
        self.properties.get(property).map_or("", String::as_str)
    }

    pub(super) fn has_job(&self) -> bool {
        !matches!(self.get("Job"), "" | "0")
    }

    fn is_dead(&self) -> bool {
        matches!(self.get("ActiveState"), "inactive" | "failed") && !self.has_job()
    }

    /// Updates the recorded facts, `known`, that fencing needs without asking systemd: the unit's cgroup, and whether
    /// it has exited.
    pub(super) fn update(&self, known: &StartedUnit) -> StartedUnit {
        let is_empty = |dir: PathBuf| match fs::read_to_string(dir.join("cgroup.events")) {
            Ok(events) => events.contains("populated 0"),
            Err(_) => !dir.exists(),
        };
        StartedUnit {
            name: known.name.clone(),
            cgroup: self.cgroup().or_else(|| known.cgroup.clone()),
            has_exited: match self.get("ActiveState") {
                "active" | "activating" => {
                    self.get("SubState") == "exited" && self.cgroup().is_none_or(is_empty)
                }
                _ => known.has_exited,
            },
        }
    }

    /// Directory of its cgroup.
    fn cgroup(&self) -> Option<PathBuf> {
        let path = Path::new(self.get("ControlGroup"));
        // Never return the root cgroup: freezing it would stop the whole host.
        cgroup::unified_dir(path.parent().and(Some(path))?)
    }

    /// Fails unless the unit runs, or somebody restarts it. A restart by `Restart=` counts as a failure: systemd might
    /// go on with that for ever, on a host where the unit cannot work.
    pub(super) fn check_alive(&self) -> Result<(), ServiceError> {
        let was_restarted = self.get("SubState").starts_with("auto-restart")
            || !self.has_job() && !matches!(self.get("NRestarts"), "" | "0");
        match self.get("ActiveState") {
            _ if was_restarted => Err(ServiceError::UnitFailed(self.name.clone())),
            _ if !self.is_dead() => Ok(()),
            "failed" => Err(ServiceError::UnitFailed(self.name.clone())),
            _ => Err(ServiceError::UnitEnded(self.name.clone())),
        }
    }

    fn facts(&self) -> UnitFacts {
        let (file, file_state) = (self.get("FragmentPath"), self.get("UnitFileState"));
        UnitFacts {
            name: self.name.clone(),
            load_fault: match self.get("LoadState") {
                "loaded" => None,
                "masked" => Some(UnitFault::Masked {
                    is_runtime: file_state == "masked-runtime",
                }),
                state => Some(UnitFault::NotLoaded(state.to_owned())),
            },
            is_enabled: file_state.starts_with("enabled"),
            is_active: !self.is_dead(),
            volatile_file: file
                .starts_with("/run/systemd/system/")
                .then(|| file.to_owned()),
            unknown_user: self.unknown_user().map(str::to_owned),
            unbound_helper: None,
        }
    }

    /// The unit's `User=`, if it names a user that should exist on this host, but does not.
    fn unknown_user(&self) -> Option<&str> {
        let user = self.get("User");
        let is_of_host = ["DynamicUser", "RootDirectory", "RootImage"]
            .iter()
            .all(|key| matches!(self.get(key), "" | "no"));
        let is_name = user.bytes().any(|byte| !byte.is_ascii_digit());
        (is_of_host && is_name && matches!(User::from_name(user), Ok(None))).then_some(user)
    }

    /// Whether this unit keeps running when `unit` stops.
    fn outlives(&self, unit: &str) -> bool {
        let mut bound = ["BindsTo", "PartOf"]
            .into_iter()
            .flat_map(|key| self.get(key).split(' '));
        self.get("LoadState") == "loaded"
            && self.get("StopWhenUnneeded") != "yes"
            && !bound.any(|other| other == unit)
    }
}

fn systemctl(
    words: &[&str],
    units: &[impl AsRef<std::ffi::OsStr>],
    timeout: Duration,
) -> Result<String, ServiceError> {
    let options = [&["--no-ask-password"], words, &["--"]].concat();
    program::check("systemctl", &options, units, timeout)
}

/// The states of `units`, in their order.
pub(super) fn show(units: &[String]) -> Result<Vec<UnitState>, ServiceError> {
    if units.is_empty() {
        return Ok(Vec::new());
    }
    let said = systemctl(&["show", PROPERTIES], units, Timeout::Change.get())?;
    Ok(states_in(&said, units))
}

/// Like [`show`], for the units of a service's record.
pub(super) fn show_started(units: &[StartedUnit]) -> Result<Vec<UnitState>, ServiceError> {
    show(&Vec::from_iter(units.iter().map(|unit| unit.name.clone())))
}

fn states_in(said: &str, units: &[String]) -> Vec<UnitState> {
    let each = said.split("\n\n").zip(units).map(|(lines, name)| {
        let pairs = lines.lines().filter_map(|line| line.split_once('='));
        UnitState {
            name: name.clone(),
            properties: pairs.map(|(key, pair)| (key.into(), pair.into())).collect(),
        }
    });
    each.collect()
}

pub(super) fn has_systemd() -> bool {
    Path::new(SYSTEMD).exists() && cgroup::unified_dir("/".as_ref()).is_some()
}

/// The readiness facts of `units`, including an NFS client tracker that would outlive the NFS server.
pub(super) fn facts(units: &[String]) -> Result<Vec<UnitFacts>, ServiceError> {
    let each = show(units)?.into_iter().map(|state| {
        let mut facts = state.facts();
        if state.get("Id") == NFS_SERVER && !units.iter().any(|unit| unit == NFS_TRACKER) {
            let tracker = show(&[NFS_TRACKER.to_owned()])?.pop();
            facts.unbound_helper = tracker
                .filter(|state| state.outlives(NFS_SERVER))
                .map(|state| state.name);
        }
        Ok(facts)
    });
    each.collect()
}

/// A command that runs `program` in a scope, which systemd stops before the daemon when the host shuts down. `None`
/// without systemd.
pub(super) fn in_scope(resource: &str, program: &str) -> Option<Command> {
    Path::new(SYSTEMD).exists().then(|| {
        let mut command = Command::new("systemd-run");
        // The name is unique, since a program that hangs on a filesystem may keep the previous scope alive.
        let unit = format!("--unit=twinblk-service-{resource}-{}.scope", clock::now().0);
        command.args(["--scope", "--quiet", "--collect", &unit]);
        command.arg(format!("--description=twinblk: service {resource}"));
        command.args(["--property=After=twinblkd.service", "--", program]);
        command
    })
}

/// Queues the start of a unit.
pub(super) fn start(unit: &str) -> Result<(), ServiceError> {
    // Resets its start limit and its count of restarts. It fails for a unit that systemd has not loaded.
    systemctl(&["reset-failed"], &[unit], Timeout::Change.get()).ok();
    systemctl(&["start", "--no-block"], &[unit], Timeout::Change.get()).map(drop)
}

/// Stops a unit, and waits for as long as its own timeout allows.
pub(super) fn stop(unit: &str) -> Result<(), ServiceError> {
    systemctl(&["stop"], &[unit], NO_TIMEOUT).map(drop)
}

/// Freezes the units without systemd, which notices nothing.
pub(super) fn freeze(units: &[StartedUnit]) -> Result<(), ServiceError> {
    write_all(units, "cgroup.freeze", "1").map_err(ServiceError::io("a unit cannot be frozen"))
}

/// Kills the units. Their stop is queued first, so that systemd does not restart them. A unit that has exited is only
/// stopped.
pub(super) fn kill(units: &[StartedUnit]) {
    if units.is_empty() {
        return;
    }
    let names: Vec<_> = units.iter().map(|unit| &unit.name).collect();
    let stop = |timeout| systemctl(&["stop", "--no-block"], &names, timeout);
    let queued = stop(fixed::UNITS_FROZEN);
    // Linux before 5.14 lacks this file, and a unit that was only starting has no known cgroup.
    let kill_cgroup = |unit: &&StartedUnit| {
        let file = unit.cgroup.as_ref().map(|dir| dir.join("cgroup.kill"));
        file.is_some_and(|file| fs::write(file, "1").is_ok())
    };
    // All cgroups are killed before the first `systemctl`, which may be slow.
    let mut others = Vec::from_iter(units);
    others.retain(|unit| !unit.has_exited && !kill_cgroup(unit));
    for unit in others {
        // It fails for a unit without processes; `wait_until_dead` has the last word.
        let words = ["kill", "--signal=KILL"];
        systemctl(&words, &[&unit.name], fixed::UNITS_FROZEN).ok();
    }
    // Thaw the cgroups, so that stop commands and the next start can run in them.
    write_all(units, "cgroup.freeze", "0").ok();
    if queued.is_err() {
        stop(Timeout::Change.get()).ok();
    }
}

/// Waits until systemd has stopped units that were killed. What it starts for that, such as `ExecStop=`, is killed,
/// too; for a unit that has exited, only after [`Timeout::Cluster`].
pub(super) fn wait_until_dead(units: &[StartedUnit]) -> Result<(), ServiceError> {
    if units.iter().any(|unit| unit.has_exited)
        && kill_until_dead(units, Timeout::Cluster.get()).is_ok()
    {
        return Ok(());
    }
    let all = units.iter().map(|unit| StartedUnit {
        has_exited: false,
        ..unit.clone()
    });
    kill_until_dead(&Vec::from_iter(all), Timeout::Query.get())
}

fn kill_until_dead(units: &[StartedUnit], timeout: Duration) -> Result<(), ServiceError> {
    let mut wait = Wait::new(timeout);
    while let Some(alive) = show_started(units)?
        .into_iter()
        .find(|unit| !unit.is_dead())
    {
        kill(units);
        wait.pause()
            .map_err(|_| ServiceError::UnitStays(alive.name))?;
    }
    Ok(())
}

/// Writes `text` to the control file `file` of each unit's cgroup that still exists, except for units that have exited.
fn write_all(units: &[StartedUnit], file: &str, text: &str) -> io::Result<()> {
    let dirs = units
        .iter()
        .filter(|unit| !unit.has_exited)
        .filter_map(|unit| unit.cgroup.as_ref());
    let written = dirs.map(|dir| match fs::write(dir.join(file), text) {
        Err(_) if !dir.exists() => Ok(()),
        written => written,
    });
    written.fold(Ok(()), io::Result::and)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_by_hand_is_no_failure_and_one_by_systemd_is() {
        let verdict = |said: &str| {
            let states = states_in(&said.replace(' ', "\n"), &["db.service".to_owned()]);
            match states[0].check_alive() {
                Ok(()) => "runs",
                Err(ServiceError::UnitEnded(_)) => "ended",
                Err(_) => "failed",
            }
        };
        for (said, wanted) in [
            ("ActiveState=active Job= NRestarts=0", "runs"),
            ("ActiveState=inactive Job=71 NRestarts=0", "runs"),
            ("ActiveState=failed Job=71 NRestarts=2", "runs"),
            ("ActiveState=inactive Job= NRestarts=0", "ended"),
            ("ActiveState=failed Job= NRestarts=0", "failed"),
            ("ActiveState=active Job= NRestarts=1", "failed"),
            (
                "ActiveState=activating SubState=auto-restart Job=",
                "failed",
            ),
        ] {
            assert_eq!(verdict(said), wanted, "{said}");
        }
    }
}
