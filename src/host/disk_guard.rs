//! Finds the guests, QEMU processes and loop devices that use a file or device, before it is deleted, overwritten or
//! renamed.
//!
//! Open files alone are not enough, so libvirt's definitions and their backing chains are searched, too. A guest that
//! is off has nothing open, and its definition names only its overlay. It still cannot start without the backing file
//! of that overlay, which may be the snapshot of a template.

use std::path::PathBuf;

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport};

use crate::disk_users::{guest_or_loop_reader, release_advice};
use crate::libvirt::defined::{definitions, used_among};
use crate::libvirt::{Libvirt, LibvirtError, Xml};

/// Who needs a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskUser {
    /// A domain of libvirt, running or not, that has it as a disk, as a medium or in a backing chain.
    Guest(String),
    /// A process of QEMU or a loop device that has it open.
    Opener(String),
}

/// A disk, and one of its users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskUse {
    /// The disk, as the caller has named it.
    pub disk: PathBuf,
    /// Its user.
    pub user: DiskUser,
}

/// The users of `disks` on this host. The process of a domain is not listed beside the domain.
///
/// # Errors
/// If libvirt does not say which guests it has.
pub fn users_of(libvirt: &Libvirt, disks: &[PathBuf]) -> Result<Vec<DiskUse>, LibvirtError> {
    let mut found = Vec::new();
    let mut disks = disks.to_vec();
    disks.retain(|disk| !matches!(disk.try_exists(), Ok(false)));
    if disks.is_empty() {
        return Ok(found);
    }
    // No caller can go on without the answer, and some ask while a backup or a copy still keeps the host busy.
    let libvirt = &libvirt.patient();
    for defined in definitions(libvirt, &[Xml::Next, Xml::Live])? {
        for disk in used_among(libvirt, &defined.xml, &disks)? {
            let (disk, user) = (disk.to_owned(), DiskUser::Guest(defined.domain.clone()));
            found.push(DiskUse { disk, user });
        }
    }
    disks.retain(|disk| found.iter().all(|known| known.disk != *disk));
    found.extend(opener_of(&disks));
    Ok(found)
}

/// A QEMU process or a loop device that has one of `disks` open, even if only for reading.
pub fn opener_of(disks: &[PathBuf]) -> Option<DiskUse> {
    let (disk, opener) = guest_or_loop_reader(disks)?;
    let user = DiskUser::Opener(opener);
    Some(DiskUse { disk, user })
}

/// Refuses if anybody but the domain `own` uses one of `disks`. `what` is the first line of the error, and names the
/// action that is refused.
///
/// # Errors
/// If a disk is in use, or if libvirt does not answer, so that its users are unknown.
pub fn check_unused(
    libvirt: &Libvirt,
    disks: &[PathBuf],
    own: Option<&str>,
    what: &str,
) -> Result<(), ErrorReport> {
    let uses = users_of(libvirt, disks).map_err(|error| unknown_users(what, &error))?;
    let own = own.map(|domain| DiskUser::Guest(domain.to_owned()));
    let other = uses.iter().find(|found| Some(&found.user) != own.as_ref());
    other.map_or(Ok(()), |found| Err(found.refusal(what)))
}

/// The refusal for a libvirt that has not listed its guests.
pub fn unknown_users(what: &str, error: &LibvirtError) -> ErrorReport {
    let why = format!("it is not known whether a guest needs the data: {error}");
    Code::LibvirtFailed
        .error(what, why)
        .next(retry_advice(error))
}

/// What to do before a command is repeated, if libvirt has not listed its guests.
pub fn retry_advice(error: &LibvirtError) -> &'static str {
    match error {
        LibvirtError::TimedOut { .. } => {
            "wait until `virsh list` answers, or restart libvirt; then run the command again"
        }
        _ => "start libvirt, then run the command again",
    }
}

impl DiskUse {
    /// The error for an action that is refused because of this user. `what` is its first line, and names that action.
    pub fn refusal(&self, what: &str) -> ErrorReport {
        let disk = self.disk.display();
        let report = match &self.user {
            DiskUser::Guest(guest) => {
                let why = format!("{guest} uses {disk}, as a disk or as a backing file");
                let guest = quoted(guest);
                Code::DiskOfOthers.error( what, why)
                    .next(format!("to copy a backing file into the overlay, while the guest runs: virsh blockpull {guest} DISK --wait"))
                    .next(format!("or take that disk out of the guest: virsh edit {guest}"))
            }
            DiskUser::Opener(opener) => {
                let why = format!("{opener} has {disk} open");
                Code::DeviceInUse
                    .error(what, why)
                    .next(release_advice(opener))
            }
        };
        report.next("then run the command again")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use test_common::{TestDir, require, skip};

    use super::*;
    use crate::program::is_installed;
    use crate::wait::{Timeout, simulated};

    #[test]
    fn a_guest_needs_the_backing_file_that_only_the_header_of_its_overlay_names() {
        require!(is_installed("virsh") || skip("virsh is not installed"));
        let dir = TestDir::new("guard");
        let [base, link, overlay, spare] =
            ["gold", "link", "kid.qcow2", "spare"].map(|name| dir.join(name));
        for file in [&base, &spare] {
            fs::write(file, [0; 512]).unwrap();
        }
        symlink(&base, &link).unwrap();
        let header = [
            &b"QFI\xfb\0\0\0\x03"[..],
            &20_u64.to_be_bytes(),
            &4_u32.to_be_bytes(),
            b"link",
        ];
        fs::write(&overlay, header.concat()).unwrap();
        let node = format!(
            "<node><domain type='test'><name>kid</name><memory>1024</memory><os><type>hvm</type></os><devices>\
             <disk type='file'><source file='{}'/><target dev='vda'/></disk></devices></domain></node>",
            overlay.display()
        );
        fs::write(dir.join("node.xml"), node).unwrap();
        let libvirt = Libvirt::new(&format!("test://{}", dir.join("node.xml").display()));
        let check = |disk: &PathBuf, own| {
            check_unused(&libvirt, std::slice::from_ref(disk), own, "it stays")
        };

        let refusal = check(&base, Some("web")).unwrap_err();
        assert_eq!(refusal.id, Code::DiskOfOthers);
        assert!(refusal.why.starts_with("kid uses"), "{refusal:?}");
        check(&base, Some("kid")).unwrap();
        check(&spare, None).unwrap();
    }

    #[test]
    fn a_libvirt_that_hangs_permits_no_deletion() {
        require!(is_installed("virsh") || skip("virsh is not installed"));
        let dir = TestDir::new("guard");
        let (socket, disk) = (dir.join("socket"), dir.join("disk"));
        let _never_accepts = UnixListener::bind(&socket).unwrap();
        fs::write(&disk, "data").unwrap();
        let libvirt = Libvirt::new(&format!("test+unix:///default?socket={}", socket.display()));
        let refusal = simulated(|| check_unused(&libvirt, &[disk], None, "it stays")).unwrap_err();
        assert_eq!(refusal.id, Code::LibvirtFailed);
        // A busy libvirt gets more time than for an ordinary query, and nobody is told to start one that runs.
        let patience = format!("within {} s", Timeout::Change.get().as_secs());
        assert!(refusal.why.ends_with(&patience), "{refusal:?}");
        assert!(refusal.next[0].starts_with("wait until"), "{refusal:?}");
    }
}
