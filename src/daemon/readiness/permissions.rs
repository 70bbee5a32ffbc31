//! Gives the files and directories that `guest protect` creates the owner and mode that they have on the guest's host.
//!
//! A file with mode 0644 is private while it lies in a directory with mode 0700. So the permissions of all parent
//! directories count, too. The *original* is the file on the guest's host, and the *copy* is the one created here.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::unistd::{Group, User};
use rustix::fs::XattrFlags;
use twinblk_api::GuestFile;
use twinblk_host::files::{check_not_wider, create_dirs, open_with, sync_parent};

const ACL: &str = "system.posix_acl_access";
const DEFAULT_ACL: &str = "system.posix_acl_default";

/// The mode of a directory whose original is unknown. QEMU's user can pass, and nobody else can list it.
const PASSAGE_MODE: u32 = 0o711;

/// Directories of the guest's host, by their paths.
pub(super) type Directories = BTreeMap<String, GuestFile>;

/// The ACL entry for QEMU's user on a copy whose mode is narrower than the access to its original. Without it, the
/// guest could not open the copy.
#[derive(Clone, Copy)]
pub(super) struct QemuAccess {
    pub(super) uid: u32,
    /// One octal digit of a mode.
    pub(super) rights: u32,
}

/// Length, owner and mode of a file or directory.
pub(super) fn describe(path: &Path) -> Option<GuestFile> {
    let metadata = fs::metadata(path).ok()?;
    let mut file = GuestFile::default();
    (file.len, file.mode) = (metadata.len(), metadata.mode());
    // With an ACL, these bits are its mask, and may exceed the rights of the group.
    if rustix::fs::getxattr(path, ACL, &mut [0_u8; 0][..]).is_ok() {
        (file.mode, file.has_further_users) = (file.mode & !0o070, true);
    }
    // If `path` leads through a symlink, the copy lacks the directories above the link's target. If one of those keeps
    // other users out, the copy's own mode must do that instead.
    let real = path.canonicalize().ok()?;
    let mut hidden = real
        .ancestors()
        .skip(1)
        .filter(|above| !path.starts_with(above));
    if metadata.is_file()
        && hidden.any(|above| !above.metadata().is_ok_and(|own| own.mode() & 0o001 != 0))
    {
        (file.mode, file.has_further_users) = (file.mode & !0o077, true);
    }
    let user = User::from_uid(metadata.uid().into()).ok().flatten();
    let group = Group::from_gid(metadata.gid().into()).ok().flatten();
    file.user.extend(user.map(|user| user.name));
    file.group.extend(group.map(|group| group.name));
    Some(file)
}

/// Describes `directory` and each of its ancestors.
pub(super) fn describe_ancestors(directory: &Path) -> impl Iterator<Item = (String, GuestFile)> {
    (directory.ancestors()).filter_map(|path| Some((path.to_str()?.to_owned(), describe(path)?)))
}

/// Whether some user can reach `directory` here but not on the guest's host: one of its ancestors is closed to others
/// there (`0o001`), and open to others or to a further group (`0o010`) here.
pub(super) fn is_easier_to_reach(directory: &Path, originals: &Directories) -> bool {
    describe_ancestors(directory).any(|(path, here)| {
        let Some(original) = originals.get(&path) else {
            return false;
        };
        let is_same_group = here.group == original.group;
        let admits_group = here.mode & 0o010 != 0 && !(is_same_group && original.mode & 0o010 != 0);
        original.mode & 0o001 == 0 && (here.mode & 0o001 != 0 || admits_group)
    })
}

/// Gives an open file or directory the owner and mode of `original`, but no set-user-id or set-group-id program.
///
/// `is_exposed`: the parent directories admit more users here, so the group and others get no access.
///
/// # Errors
/// If a system call fails, or if the filesystem leaves the file more accessible than requested.
pub(super) fn copy_owner_and_mode(
    file: &File,
    original: &GuestFile,
    is_exposed: bool,
    qemu: QemuAccess,
) -> io::Result<()> {
    let user = User::from_name(&original.user).ok().flatten();
    let group = Group::from_name(&original.group).ok().flatten();
    // A directory keeps its set-group-id and sticky bits.
    let mut mode = original.mode
        & if file.metadata()?.is_dir() {
            0o3777
        } else {
            0o777
        };
    if group.is_none() {
        // The original's group does not exist here, so the copy keeps another group. Limit that group's rights to those
        // of all other users.
        mode &= !0o070 | (mode << 3);
    }
    if is_exposed {
        mode &= !0o077;
    }
    for inherited in [ACL, DEFAULT_ACL] {
        // Remove ACLs inherited from the parent directory. An error usually means that there is none.
        rustix::fs::fremovexattr(file, inherited).ok();
    }
    fchown(
        file,
        user.map(|user| user.uid.as_raw()),
        group.map(|group| group.gid.as_raw()),
    )?;
    file.set_permissions(Permissions::from_mode(mode))?;
    check_not_wider(file, mode)?;
    let is_narrower = original.has_further_users || original.mode & !mode & 0o077 != 0;
    if is_narrower && qemu.uid != 0 {
        // On a filesystem without ACLs, the check of the host reports a directory that QEMU cannot enter.
        rustix::fs::fsetxattr(file, ACL, &acl_with(mode, qemu), XattrFlags::empty()).ok();
    }
    file.sync_all()
}

/// The ACL that is `mode` with an entry for QEMU's user, in the layout of linux/posix_acl_xattr.h.
fn acl_with(mode: u32, qemu: QemuAccess) -> Vec<u8> {
    const VERSION: u32 = 2;
    const NO_ID: u32 = u32::MAX;
    // The owner, a named user, the group, the mask and the others.
    let entries = [
        (0x01, mode >> 6, NO_ID),
        (0x02, qemu.rights, qemu.uid),
        (0x04, mode >> 3, NO_ID),
        (0x10, (mode >> 3) | qemu.rights, NO_ID),
        (0x20, mode, NO_ID),
    ];
    let words = entries
        .into_iter()
        .flat_map(|(tag, rights, id)| [tag | ((rights & 0o7) << 16), id]);
    Vec::from_iter(
        [VERSION]
            .into_iter()
            .chain(words)
            .flat_map(u32::to_le_bytes),
    )
}

/// Like `mkdir -p`, but durable, and each new directory is like its original. `holds_output`: the guest creates files
/// in the last one, which have no original.
pub(super) fn create_directories(
    directory: &Path,
    originals: &Directories,
    holds_output: bool,
    qemu_uid: u32,
) -> io::Result<()> {
    let missing = Vec::from_iter(directory.ancestors().take_while(|path| !path.exists()));
    for path in missing.into_iter().rev() {
        let passage = GuestFile {
            mode: PASSAGE_MODE,
            ..GuestFile::default()
        };
        let original = path.to_str().and_then(|path| originals.get(path));
        let is_output = holds_output && path == directory;
        let is_exposed = is_output && is_easier_to_reach(path, originals);
        let qemu = QemuAccess {
            uid: qemu_uid,
            rights: if is_output { 0o7 } else { 0o1 },
        };
        create_dirs(path, 0o700)?;
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        let made = open_with(path, flags)?;
        copy_owner_and_mode(&made, original.unwrap_or(&passage), is_exposed, qemu)
            // Remove it on failure, or the next attempt would accept it with the wrong permissions.
            .inspect_err(|_| drop(fs::remove_dir(path)))?;
        sync_parent(path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn mode_of(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[test]
    fn new_directories_are_like_their_originals_and_make_up_for_a_wider_way() {
        let dir = TestDir::new("permissions");
        let (top, logs) = (dir.join("customer"), dir.join("customer/logs"));
        fs::create_dir_all(&logs).unwrap();
        set_mode(&top, 0o750);
        set_mode(&logs, 0o2775);
        let originals = Directories::from_iter(describe_ancestors(&logs));
        fs::remove_dir_all(&top).unwrap();
        create_directories(&logs, &originals, true, 0).unwrap();
        assert_eq!([mode_of(&top), mode_of(&logs)], [0o750, 0o2775]);

        fs::remove_dir(&logs).unwrap();
        set_mode(&top, 0o755);
        create_directories(&logs, &originals, true, 0).unwrap();
        assert_eq!([mode_of(&top), mode_of(&logs)], [0o755, 0o2700]);
    }

    #[test]
    fn qemu_still_passes_a_directory_that_admits_it_by_an_acl() {
        const QEMU: QemuAccess = QemuAccess {
            uid: 64_055,
            rights: 0o1,
        };
        let dir = TestDir::new("permissions");
        let home = dir.join("home");
        fs::create_dir(&home).unwrap();
        let acl = acl_with(0o700, QEMU);
        let set = rustix::fs::setxattr(&home, ACL, &acl, XattrFlags::empty());
        test_common::require!(
            set != Err(rustix::io::Errno::OPNOTSUPP)
                || test_common::skip("the filesystem has no ACLs")
        );
        set.unwrap();
        let originals = Directories::from_iter(describe_ancestors(&home));
        fs::remove_dir(&home).unwrap();
        create_directories(&home, &originals, false, QEMU.uid).unwrap();
        let mut found = [0; 64];
        let len = rustix::fs::getxattr(&home, ACL, &mut found[..]).unwrap();
        assert_eq!((&found[..len], mode_of(&home)), (&acl[..], 0o710));
    }

    #[test]
    fn a_copy_keeps_its_mode_but_gives_nothing_to_another_group() {
        let dir = TestDir::new("permissions");
        let path = dir.join("seed.iso");
        let file = File::create(&path).unwrap();
        set_mode(&path, 0o4750);
        let mut original = describe(&path).unwrap();
        let mode_after = |original: &GuestFile, is_exposed| {
            copy_owner_and_mode(
                &file,
                original,
                is_exposed,
                QemuAccess {
                    uid: 0,
                    rights: 0o4,
                },
            )
            .unwrap();
            mode_of(&path)
        };
        assert_eq!(
            [mode_after(&original, false), mode_after(&original, true)],
            [0o750, 0o700]
        );
        original.group = "no-such-group".to_owned();
        assert_eq!(mode_after(&original, false), 0o700);
    }
}
