//! The LVM client. It runs the programs that an administrator uses, as found on PATH.
//!
//! Invariant: only a query is killed at a timeout. A change that is killed can leave a device suspended, so the daemon
//! makes changes in a separate process, and merely stops waiting for that.

mod error;
pub(crate) mod report;
pub mod space;
pub mod thin;
mod thin_dump;
mod volume;

use std::path::{Path, PathBuf};
use std::time::Duration;

pub use self::error::{LvmError, PoolDefect};
use self::report::query;
pub(crate) use self::volume::SnapshotSpace;
pub use self::volume::{Found, Volume, is_name, split_path};
use crate::program::{NO_TIMEOUT, Output, Program};

/// The volume groups of this machine.
pub fn groups() -> Result<Vec<String>, LvmError> {
    let rows = query("vgs", "vg_name", &[])?;
    Ok(rows.into_iter().map(|row| row.vg_name).collect())
}

/// The thin pools of this machine; none if LVM does not answer.
pub fn thin_pools() -> Vec<Volume> {
    let rows = query("lvs", "vg_name,lv_name", &["-S", "segtype=thin-pool"]);
    let rows = rows.into_iter().flatten();
    rows.map(|row| Volume::new(row.vg_name, row.lv_name))
        .collect()
}

/// The physical volumes that belong to a group, each with the name of that.
pub fn physical_volumes() -> Result<Vec<(PathBuf, String)>, LvmError> {
    let rows = query("pvs", "pv_name,vg_name", &[])?.into_iter();
    let used = rows.filter(|row| !row.vg_name.is_empty());
    Ok(used.map(|row| (row.pv_name, row.vg_name)).collect())
}

/// Whether LVM's configuration hides the device. LVM has no report for that, only these messages.
pub fn is_filtered(device: &Path) -> bool {
    const HIDDEN: [&str; 2] = ["rejected by filter config", "not in devices file"];
    // Without a column of the group, pvs does not say why it skips a device.
    let rows = query("pvs", "pv_name,vg_name", &["--", &device.to_string_lossy()]);
    rows.is_err_and(|error| HIDDEN.iter().any(|words| error.mentions(words)))
}

/// Whether LVM may activate a volume group at boot although its filter rejects the disk by a name in `/dev/disk`.
pub fn ignores_filter_at_boot() -> bool {
    // An `auto_activation_volume_list` limits what is activated, whatever the filter does. `lvm config` fails if that
    // key is not set.
    let ask = |words: &[&str]| run("lvm", words, Duration::from_secs(10));
    ask(&["version"]).is_ok_and(|version| filters_by_kernel_name(&version))
        && ask(&["config", "activation/auto_activation_volume_list"]).is_err()
}

/// Whether this output of `lvm version` is of 2.03.14 to 2.03.18. In those versions, the scan that udev starts matches
/// filters only against the kernel's name of a device, and not against its links in `/dev/disk`.
fn filters_by_kernel_name(version: &str) -> bool {
    let first = version.lines().next().unwrap_or_default();
    (14..=18).any(|patch| first.contains(&format!(" 2.03.{patch}(")))
}

/// Refuses if the group has no room for new volumes of these sizes.
pub fn check_room(group: &str, sizes: &[u64]) -> Result<(), LvmError> {
    let row = query("vgs", "vg_free,vg_extent_size", &["--", group])?.pop();
    let row = row.ok_or(LvmError::BadReport { program: "vgs" })?;
    let needed = sizes.iter().map(|size| row.whole_extents(*size));
    let (needed, free) = (needed.fold(0, u64::saturating_add), row.vg_free);
    if needed <= free {
        return Ok(());
    }
    let group = group.to_owned();
    Err(LvmError::NoRoom {
        group,
        free,
        needed,
    })
}

/// Runs a command that changes something. It has no timeout, since it must not be killed.
fn change(program: &'static str, arguments: &[&str]) -> Result<(), LvmError> {
    run(program, arguments, NO_TIMEOUT).map(drop)
}

fn run(program: &'static str, arguments: &[&str], timeout: Duration) -> Result<String, LvmError> {
    let output = with_environment(Program::new(program))
        .args(arguments)
        .run(timeout);
    output
        .and_then(Output::success)
        .map_err(|error| LvmError::of(program, error))
}

/// Sets the C locale, and suppresses LVM's warnings about inherited file descriptors, which would precede its real
/// error.
fn with_environment(program: Program) -> Program {
    program.c_locale().env("LVM_SUPPRESS_FD_WARNINGS", "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_debian_12s_lvm_ignores_lasting_names_at_boot() {
        let of = |it| filters_by_kernel_name(&format!("  LVM version:     {it}(2) (2022-05-18)\n"));
        assert_eq!(
            ["2.03.11", "2.03.16", "2.03.31"].map(of),
            [false, true, false]
        );
    }
}
