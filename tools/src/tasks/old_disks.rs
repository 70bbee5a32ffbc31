//! Renames a guest's old disk after `guest protect` or `migrate-in` has switched the guest to a replicated volume.
//!
//! Suppose that a nightly job copies `web.qcow2`. After the switch that file no longer changes, and the job would go on
//! succeeding with stale data. Under another name the job fails, and the data are still there.
//!
//! Invariant: the path is in the task's record (the durable state from which an interrupted command resumes) before the
//! switch, since afterwards the guest's definition no longer names it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use twinblk_api::{Code, ErrorReport, TaskRecord};
use twinblk_host::disk_guard::{DiskUser, unknown_users, users_of};
use twinblk_host::disk_users::is_device;
use twinblk_host::rpc;
use twinblk_host::{files, lvm, mounts};
use twinblk_policy::readiness::guest::Remedy;

use super::advice::shell_path;
use super::hosts::Hosts;
use super::replica::create_md::failed;
use super::resource::uses_path;
use super::task::{self, Task};
use crate::client;

/// The key of [`OldDisks`] in the record.
const KEY: &str = "old-disks";

/// Appended after the extension, so that a pattern such as `*.qcow2` no longer matches either.
const SUFFIX: &str = ".before-twinblk";

/// The types of filesystems on which the peer may see the same file.
const SHARED_FILESYSTEMS: [&str; 11] = [
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "gfs2",
    "ocfs2",
    "virtiofs",
    "fuse.glusterfs",
    "fuse.ceph-fuse",
    "fuse.sshfs",
];

/// The path of each disk that is still to be renamed, by its target in the guest, such as `vda`. `None` for a network
/// disk.
type OldDisks = BTreeMap<String, Option<PathBuf>>;

/// Why an old disk keeps its name.
#[derive(Debug, thiserror::Error)]
enum Unrenamable {
    #[error("it is neither a file nor a logical volume")]
    Device,
    #[error("its filesystem does not let root rename it")]
    Denied,
    #[error("{0} uses it, too")]
    Needed(String),
}

/// Adds the disks that the guest is about to leave to the task's record, each as its target and its path.
pub(super) fn note(
    task: &Task,
    disks: impl IntoIterator<Item = (String, Option<PathBuf>)>,
) -> Result<(), ErrorReport> {
    let before = recorded(task)?;
    let all = OldDisks::from_iter(before.clone().into_iter().chain(disks));
    if all == before {
        Ok(())
    } else {
        store(task, &all)
    }
}

/// Drops the recorded disks, after a copy has failed with the guest still on its old disk.
pub(super) fn forget(task: &Task) -> Result<(), ErrorReport> {
    task.clear_data(KEY)
}

/// Whether an interrupted command may have left a disk under its old name. `is_own` means that it ran on this host;
/// another host cannot see the disks, and assumes that they are pending.
pub(super) fn are_pending(record: &TaskRecord, is_own: bool) -> Result<bool, ErrorReport> {
    let disks: OldDisks = task::data_of(record, KEY)?.unwrap_or_default();
    let mut paths = disks.values().flatten();
    Ok(paths.any(|path| !is_own || path.exists()))
}

/// The line for the rename in a dry run; `None` for a device that cannot be renamed.
pub(super) fn describe(path: &Path) -> Option<String> {
    let can_rename = !is_device(path) || lvm::Volume::behind(path).is_some();
    can_rename.then(|| format!("append {SUFFIX} to the name of {}", path.display()))
}

/// Renames the recorded disks of `domain` for whose targets `is_switched` holds.
///
/// # Errors
/// If a rename has failed that may work the next time.
pub(super) fn retire(
    hosts: &Hosts<'_>,
    task: &Task,
    domain: &str,
    is_switched: impl Fn(&str) -> bool,
) -> Result<(), ErrorReport> {
    let mut pending = recorded(task)?;
    for (target, path) in pending.clone() {
        if !is_switched(&target) {
            continue;
        }
        // `None`: nothing is left to rename. `Some(Err(_))`: the disk keeps its name for good.
        let renamed = match &path {
            // An interrupted command, or the administrator, has renamed it.
            Some(path) if !path.try_exists().map_err(|error| failed(path, &error))? => None,
            Some(path) => Some(rename(hosts, domain, path)?),
            None => Some(Err(Unrenamable::Device)),
        };
        match renamed {
            Some(Ok(new)) => hosts.context.tell_result(&format!(
                "{domain}: the old disk of {target} is no longer used, and is kept as {}",
                new.display()
            )),
            Some(Err(cause)) => {
                let place = path.map_or("on a server".into(), |path| path.display().to_string());
                let what = format!("the old disk of {target} of {domain} keeps its name ({place})");
                let report = Code::OldDiskKeepsName.error(what, cause.to_string());
                let step = "its data are stale from now on: stop every job that copies it, and use twinadm backup";
                hosts.context.tell_warning(&report.next(step));
            }
            None => {}
        }
        pending.remove(&target);
        store(task, &pending)?;
    }
    Ok(())
}

pub(super) fn are_recorded(task: &Task) -> Result<bool, ErrorReport> {
    Ok(!recorded(task)?.is_empty())
}

fn recorded(task: &Task) -> Result<OldDisks, ErrorReport> {
    Ok(task.data(KEY)?.unwrap_or_default())
}

fn store(task: &Task, disks: &OldDisks) -> Result<(), ErrorReport> {
    match disks.is_empty() {
        true => task.clear_data(KEY),
        false => task.set_data(KEY, disks),
    }
}

/// Renames a file or logical volume, and returns its new path. The inner error is permanent, and gives only a warning;
/// the outer one is worth a retry.
fn rename(
    hosts: &Hosts<'_>,
    domain: &str,
    path: &Path,
) -> Result<Result<PathBuf, Unrenamable>, ErrorReport> {
    if let Some(user) = other_user(hosts, domain, path)? {
        return Ok(Err(Unrenamable::Needed(user)));
    }
    let pool = hosts.libvirt.pool_with(path);
    let renamed = match lvm::Volume::behind(path) {
        Some(volume) => rename_volume(&volume).map(Ok),
        None => rename_file(path),
    };
    if let Some(pool) = pool {
        // A stale list of volumes does no harm: a copy of the old name fails either way.
        hosts.libvirt.apply(&Remedy::RefreshPool(pool)).ok();
    }
    renamed.map_err(|report| {
        let path = shell_path(path);
        report.next(format!("or give {path} another name yourself"))
    })
}

/// A guest or resource that is configured with the disk, and would not find it under another name. A process that
/// merely has it open does not count.
fn other_user(hosts: &Hosts<'_>, domain: &str, path: &Path) -> Result<Option<String>, ErrorReport> {
    let mut resources = hosts.config.resources.iter();
    let resource = resources.find(|resource| uses_path(resource, hosts.node, path));
    let what = format!("{} is not renamed", path.display());
    let uses = users_of(&hosts.libvirt, &[path.to_owned()])
        .map_err(|error| unknown_users(&what, &error))?;
    let guest = uses.into_iter().find_map(|found| match found.user {
        DiskUser::Guest(guest) => Some(guest),
        DiskUser::Opener(_) => None,
    });
    match guest.or(resource.map(|resource| resource.name.clone())) {
        None if is_on_file_server(path) => user_on_peer(hosts, domain, path),
        user => Ok(user),
    }
}

fn is_on_file_server(path: &Path) -> bool {
    mounts::holding(path).is_some_and(|mount| SHARED_FILESYSTEMS.contains(&mount.fs_type.as_str()))
}

/// Asks the peer whether one of its guests uses the file. `domain` is exempt, since the peer's copy of its definition
/// may still name the old disk.
fn user_on_peer(
    hosts: &Hosts<'_>,
    domain: &str,
    path: &Path,
) -> Result<Option<String>, ErrorReport> {
    let (peer, paths) = (&hosts.peer, vec![path.display().to_string()]);
    let request = rpc::check_unused(paths, Some(domain));
    match client::send(hosts.context, Some(peer), request) {
        Ok(()) => Ok(None),
        Err(error) if error.is(Code::DiskOfOthers) || error.is(Code::DeviceInUse) => {
            Ok(Some(format!("a guest of {peer}")))
        }
        Err(error) if error.is_unsupported() => {
            Ok(Some(format!("{peer} is too old to say whether a guest")))
        }
        Err(error) => Err(error.into()),
    }
}

fn rename_volume(volume: &lvm::Volume) -> Result<PathBuf, ErrorReport> {
    let with = |suffix: &str| lvm::Volume::new(&volume.group, format!("{}{suffix}", volume.name));
    let new = with(&free_suffix(|suffix| {
        Ok(with(suffix).lookup(0)? == lvm::Found::Nothing)
    })?);
    volume.rename(&new.name)?;
    Ok(format!("/dev/{new}").into())
}

/// Renames the file that `path` resolves to, so that symbolic links to it stop working too. The file stays in its
/// directory, since it may name its backing file by a relative path.
fn rename_file(path: &Path) -> Result<Result<PathBuf, Unrenamable>, ErrorReport> {
    let file = path.canonicalize().map_err(|error| failed(path, &error))?;
    if !file.is_file() {
        return Ok(Err(Unrenamable::Device));
    }
    let with = |suffix: &str| files::with_suffix(&file, suffix);
    let new = with(&free_suffix(|suffix| {
        match with(suffix).symlink_metadata() {
            Ok(_) => Ok(false),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            Err(error) => Err(failed(&with(suffix), &error)),
        }
    })?);
    match files::rename(&file, &new) {
        Ok(()) => Ok(Ok(new)),
        // A file server may treat root as nobody.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(Err(Unrenamable::Denied)),
        Err(error) => Err(failed(&file, &error)),
    }
}

/// The first unused one of `SUFFIX`, `SUFFIX.2` and so on. The plain suffix is taken if the guest was protected and
/// released before.
fn free_suffix(is_free: impl Fn(&str) -> Result<bool, ErrorReport>) -> Result<String, ErrorReport> {
    let (mut suffix, mut number) = (SUFFIX.to_owned(), 1_u64);
    while !is_free(&suffix)? {
        number += 1;
        suffix = format!("{SUFFIX}.{number}");
    }
    Ok(suffix)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use test_common::TestDir;

    use super::*;

    #[test]
    fn no_name_of_the_old_disk_still_works_and_no_earlier_one_is_overwritten() {
        let dir = TestDir::new("old-disk");
        let (image, link) = (dir.join("web.qcow2"), dir.join("current"));
        symlink(&image, &link).unwrap();
        let new = ["first", "second"].map(|content| {
            fs::write(&image, content).unwrap();
            rename_file(&link).unwrap().unwrap()
        });
        assert!(!image.exists() && !link.exists());
        assert!(new[1].ends_with("web.qcow2.before-twinblk.2"), "{new:?}");
        assert_eq!(
            new.map(|path| fs::read_to_string(path).unwrap()),
            ["first", "second"]
        );
    }
}
