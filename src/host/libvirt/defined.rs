//! Finds the guests of this host that are defined with a disk. One that is switched off has nothing open, but still
//! needs its disk, also while libvirt is stopped.

use std::path::Path;
use std::{fs, io};

use twinblk_control::guests::definition::sources;

use super::{Libvirt, LibvirtError, SYSTEM_URI};
use crate::config::NodeConfig;
use crate::disk_users::{is_partition_of, is_same};
use crate::overlay::lies_on;
use crate::program::ProgramError;

/// Where the system instance keeps the definitions.
const STORED: &str = "/etc/libvirt/qemu";

/// The first domain, running or not, that has `disk`; `own` is ignored.
pub fn defined_with(
    node: Option<&NodeConfig>,
    disk: &Path,
    own: Option<&str>,
) -> Result<Option<String>, LibvirtError> {
    let libvirt = Libvirt::of(node);
    let mut all = definitions(&libvirt)?.into_iter();
    let found =
        all.find(|(domain, text)| Some(domain.as_str()) != own && uses(&libvirt, text, disk));
    Ok(found.map(|(domain, _)| domain))
}

/// Whether a guest with this definition uses `disk` under any name. A definition that cannot be parsed is searched as
/// text.
#[must_use]
pub fn uses(libvirt: &Libvirt, definition: &str, disk: &Path) -> bool {
    let Ok(sources) = sources(definition) else {
        return definition.contains(&*disk.to_string_lossy());
    };
    let mut paths = sources.iter().filter_map(|it| libvirt.path_of(it));
    paths.any(|path| {
        let overlaps = is_partition_of(&path, disk) || is_partition_of(disk, &path);
        overlaps || is_same(&path, disk) || lies_on(&path, disk)
    })
}

/// Each domain with its definition for the next start, and each running one also with the definition that it runs with.
/// If the system instance does not answer, its files are read. A host without `virsh` has no other instance.
pub fn definitions(libvirt: &Libvirt) -> Result<Vec<(String, String)>, LibvirtError> {
    match reported(libvirt) {
        Err(error) if libvirt.uri() == SYSTEM_URI => stored(Path::new(STORED)).or(Err(error)),
        Err(LibvirtError::NotRun(ProgramError::NotInstalled)) => Ok(Vec::new()),
        result => result,
    }
}

fn reported(libvirt: &Libvirt) -> Result<Vec<(String, String)>, LibvirtError> {
    let ways: [(&[&str], &[&str]); 2] = [
        (&["list", "--all", "--name"], &["dumpxml", "--inactive"]),
        (&["list", "--name"], &["dumpxml"]),
    ];
    let mut found = Vec::new();
    for (list, print) in ways {
        let names = libvirt.ask(list, &[])?;
        for domain in names.lines().map(str::trim).filter(|name| !name.is_empty()) {
            match libvirt.ask(print, &[domain]) {
                // It was removed meanwhile.
                Err(LibvirtError::NoDomain { .. }) => {}
                definition => found.push((domain.to_owned(), definition?)),
            }
        }
    }
    Ok(found)
}

fn stored(directory: &Path) -> io::Result<Vec<(String, String)>> {
    let mut found = Vec::new();
    if directory.try_exists()? {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if let Some(domain) = entry.file_name().to_string_lossy().strip_suffix(".xml") {
                found.push((domain.to_owned(), fs::read_to_string(entry.path())?));
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_stopped_libvirt_has_the_guests_in_its_files_and_an_unreadable_one_is_an_error() {
        let dir = TestDir::new("stored");
        let qemu = dir.join("qemu");
        assert_eq!(stored(&qemu).unwrap(), []);
        fs::create_dir_all(qemu.join("networks")).unwrap();
        fs::write(qemu.join("mail.xml"), "<domain/>").unwrap();
        assert_eq!(
            stored(&qemu).unwrap(),
            [("mail".to_owned(), "<domain/>".to_owned())]
        );
        fs::create_dir(qemu.join("web.xml")).unwrap();
        stored(&qemu).unwrap_err();
    }
}
