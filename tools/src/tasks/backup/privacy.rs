//! Refuses a directory whose mount shows a backup to other users.
//!
//! A backup has a guest's disks and the secrets of its TPM, which only root can read on the hosts. An SMB share that is
//! mounted with the default options ignores the mode of a new file, and gives it 0755.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use twinblk_api::Code;
use twinblk_host::mounts;

use super::error::{Result, writing};

const SMB: [&str; 2] = ["cifs", "smb3"];

/// Local filesystems whose owners and modes come from the mount options.
const WITHOUT_OWNERS: [&str; 5] = ["vfat", "exfat", "ntfs", "ntfs3", "fuseblk"];

/// Mode and group of a file or directory.
#[derive(Clone, Copy, Debug)]
struct Access {
    mode: u32,
    gid: u32,
}

impl Access {
    fn of(metadata: &fs::Metadata) -> Self {
        Self {
            mode: metadata.mode(),
            gid: metadata.gid(),
        }
    }

    /// Whether the mode gives any of `permissions` (bits of `0o7`) to all users, or to a group other than root's.
    fn grants(self, permissions: u32) -> bool {
        self.mode & permissions != 0 || self.gid != 0 && self.mode & (permissions << 3) != 0
    }
}

/// A new file in the directory of backups, and the way to it.
#[derive(Debug)]
struct Facts<'a> {
    file: Access,
    /// The directories from the mount point down to the file. A private directory above the mount point does not
    /// protect it, since the other host may mount the share elsewhere.
    directories: Vec<Access>,
    fs_type: &'a str,
    options: &'a [String],
    /// The file's owner, unless that is root or the caller.
    other_owner: Option<u32>,
}

#[derive(Debug, PartialEq, Eq)]
enum Exposure {
    /// The file has this mode.
    Mode(u32),
    /// The mount gives all files to this user.
    Owner(u32),
    /// The mount has this option, with which the kernel checks no mode.
    Unchecked(&'static str),
}

impl Facts<'_> {
    fn exposure(&self) -> Option<Exposure> {
        let has = |option: &str| self.options.iter().any(|given| given == option);
        let is_fuse = self.fs_type.starts_with("fuse");
        // Only the user of such a FUSE mount can enter it, and an SMB server checks each user's own credentials.
        if is_fuse && !has("allow_other") || has("multiuser") {
            return None;
        }
        if has("noperm") {
            return Some(Exposure::Unchecked("noperm"));
        }
        // With `allow_other` but without `default_permissions`, sshfs lets every local user act as the remote one.
        if self.fs_type == "fuse.sshfs" && !has("default_permissions") {
            return Some(Exposure::Unchecked("allow_other"));
        }
        // NFS maps root to another user on purpose, which the server decides.
        let imposes_owner = SMB.contains(&self.fs_type) || WITHOUT_OWNERS.contains(&self.fs_type);
        if let Some(uid) = self.other_owner.filter(|_| imposes_owner) {
            return Some(Exposure::Owner(uid));
        }
        // Another user needs to search (`0o1`) every directory, and to read or write (`0o6`) the file.
        let is_reachable = self
            .directories
            .iter()
            .all(|directory| directory.grants(0o1));
        (is_reachable && self.file.grants(0o6)).then_some(Exposure::Mode(self.file.mode & 0o777))
    }

    /// The mount options that keep other users out.
    fn remedy(&self) -> &'static str {
        match self.fs_type {
            smb if SMB.contains(&smb) => {
                "with the options uid=0,file_mode=0600,dir_mode=0700 and without noperm"
            }
            local if WITHOUT_OWNERS.contains(&local) => "with the options uid=0,umask=077",
            other if other.starts_with("fuse") => "without the option allow_other",
            _ => "from a share that keeps the modes of files, or that gives only root access to it",
        }
    }
}

/// Judges the directory `dir` by `file`, which was just created there for its owner alone.
pub(super) fn check(dir: &Path, file: &File) -> Result<()> {
    let mount = mounts::holding(dir);
    let top = mount.as_ref().map_or(dir, |mount| &mount.mount_point);
    let directories = dir.ancestors().take_while(|path| path.starts_with(top));
    let directories =
        directories.map(|path| Ok(Access::of(&fs::metadata(path).map_err(writing(path))?)));
    let metadata = file.metadata().map_err(writing(dir))?;
    let facts = Facts {
        file: Access::of(&metadata),
        other_owner: Some(metadata.uid())
            .filter(|uid| ![0, nix::unistd::geteuid().as_raw()].contains(uid)),
        directories: directories.collect::<Result<_>>()?,
        fs_type: mount.as_ref().map_or("", |mount| &mount.fs_type),
        options: mount.as_ref().map_or(&[], |mount| &mount.super_options),
    };
    let why = match facts.exposure() {
        None => return Ok(()),
        Some(Exposure::Mode(mode)) => format!("its mount gives new files the mode {mode:04o}"),
        Some(Exposure::Owner(uid)) => format!("its mount gives new files to the user {uid}"),
        Some(Exposure::Unchecked(option)) => format!("its mount has the option {option}"),
    };
    let what = format!("no backup is written to {}", dir.display());
    let why = format!("{why}, so other users could read the guest's disks and secrets");
    let next = format!(
        "on both hosts, unmount {}, and mount it {}; change /etc/fstab likewise",
        top.display(),
        facts.remedy()
    );
    Err(Code::BackupExposed.error(what, why).next(next))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_is_judged_by_the_mode_that_it_has_got() {
        let dir = test_common::TestDir::new("privacy");
        let (file, root) = (File::create(dir.join("file")).unwrap(), Path::new("/"));
        file.set_permissions(fs::Permissions::from_mode(0o600))
            .unwrap();
        check(root, &file).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o755))
            .unwrap();
        let refusal = check(root, &file).unwrap_err();
        assert!(refusal.id == Code::BackupExposed && refusal.why.contains("0755"));
    }

    #[test]
    fn a_mount_is_refused_exactly_if_another_user_can_reach_a_new_file() {
        let open = |mode| Some(Exposure::Mode(mode));
        for (fs_type, options, file, directory, gid, expected) in [
            ("ext4", "", 0o600, 0o755, 0, None),
            ("nfs4", "", 0o600, 0o700, 65534, None),
            ("cifs", "", 0o755, 0o755, 0, open(0o755)),
            ("cifs", "", 0o600, 0o700, 0, None),
            ("cifs", "", 0o755, 0o700, 0, None),
            ("cifs", "", 0o660, 0o770, 0, None),
            ("cifs", "", 0o660, 0o770, 100, open(0o660)),
            (
                "cifs",
                "noperm",
                0o600,
                0o700,
                0,
                Some(Exposure::Unchecked("noperm")),
            ),
            ("cifs", "multiuser,noperm", 0o755, 0o755, 0, None),
            ("fuse.rclone", "", 0o644, 0o755, 0, None),
            ("fuse.rclone", "allow_other", 0o644, 0o755, 0, open(0o644)),
            (
                "fuse.sshfs",
                "allow_other",
                0o600,
                0o700,
                0,
                Some(Exposure::Unchecked("allow_other")),
            ),
            (
                "fuse.sshfs",
                "allow_other,default_permissions",
                0o600,
                0o700,
                0,
                None,
            ),
        ] {
            let facts = Facts {
                file: Access { mode: file, gid },
                directories: vec![Access {
                    mode: directory,
                    gid,
                }],
                fs_type,
                other_owner: None,
                options: &Vec::from_iter(options.split(',').map(str::to_owned)),
            };
            assert_eq!(facts.exposure(), expected, "{facts:?}");
            if matches!((fs_type, options), ("cifs" | "nfs4", "")) {
                let facts = Facts {
                    other_owner: Some(1000),
                    ..facts
                };
                assert_eq!(
                    facts.exposure(),
                    (fs_type == "cifs").then_some(Exposure::Owner(1000))
                );
            }
        }
    }
}
