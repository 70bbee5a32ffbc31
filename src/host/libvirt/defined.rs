//! Finds the guests of this host that are defined with a disk. One that is switched off has nothing open, but still
//! needs its disk, also while libvirt is stopped.
//!
//! If libvirt is stopped, its definition files are read instead. The file also resolves the disk sources in a
//! definition, such as volumes of storage pools, to paths and their backing chains.

use std::path::{Path, PathBuf};
use std::{fs, io};

use twinblk_policy::guests::definition::{Source, pool_path, sources};

use super::{Libvirt, LibvirtError, Listed, Result, SYSTEM_URI, Xml, if_defined, words};
use crate::config::NodeConfig;
use crate::disk_users::{is_partition_of, is_same};
use crate::overlay::{chain_beneath, data_file};
use crate::program::ProgramError;

/// Where the system instance keeps its domains, pools and managed saves, below the root directory.
const DOMAINS: &str = "etc/libvirt/qemu";
const POOLS: &str = "etc/libvirt/storage";
const SAVES: &str = "var/lib/libvirt/qemu/save";

/// One definition of one domain.
#[derive(Debug)]
pub struct Defined {
    /// The domain's name.
    pub domain: String,
    /// Which of its definitions this is.
    pub kind: Xml,
    /// The definition.
    pub xml: String,
}

/// The first domain, running or not, that uses `disk`. The domain named `own` is skipped.
pub fn defined_with(
    node: Option<&NodeConfig>,
    disk: &Path,
    own: Option<&str>,
) -> Result<Option<String>> {
    let libvirt = Libvirt::of(node);
    for Defined { domain, xml, .. } in definitions(&libvirt, &[Xml::Next, Xml::Live])? {
        if Some(domain.as_str()) != own && uses(&libvirt, &xml, disk)? {
            return Ok(Some(domain));
        }
    }
    Ok(None)
}

/// Whether a guest with this definition uses `disk` under any name.
pub fn uses(libvirt: &Libvirt, definition: &str, disk: &Path) -> Result<bool> {
    Ok(!used_among(libvirt, definition, &[disk.to_owned()])?.is_empty())
}

/// Those of `disks` that a guest with this definition uses under any name, also as backing files. A definition that
/// cannot be parsed is searched as text.
pub(crate) fn used_among<'a>(
    libvirt: &Libvirt,
    definition: &str,
    disks: &'a [PathBuf],
) -> Result<Vec<&'a Path>> {
    let disks = disks.iter().map(PathBuf::as_path);
    let Ok(sources) = sources(definition) else {
        return Ok(Vec::from_iter(
            disks.filter(|disk| definition.contains(&*disk.to_string_lossy())),
        ));
    };
    let images = libvirt.images_of(&sources)?;
    Ok(Vec::from_iter(disks.filter(|disk| {
        let overlaps = |image| {
            is_same(image, disk) || is_partition_of(image, disk) || is_partition_of(disk, image)
        };
        images.iter().map(PathBuf::as_path).any(overlaps)
    })))
}

/// Like [`reported`], but if libvirt's system instance (`qemu:///system`) is stopped, its files are read. For any other
/// URI, a host without `virsh` counts as having no domains.
pub fn definitions(libvirt: &Libvirt, kinds: &[Xml]) -> Result<Vec<Defined>> {
    match reported(libvirt, kinds) {
        // A libvirt that hangs may run guests that its files do not show.
        Err(error @ LibvirtError::TimedOut { .. }) => Err(error),
        Err(error) if libvirt.uri() == SYSTEM_URI => stored(Path::new("/"), kinds).or(Err(error)),
        Err(LibvirtError::NotRun(ProgramError::NotInstalled)) => Ok(Vec::new()),
        result => result,
    }
}

/// The definitions of these `kinds`, of all domains that have one.
pub fn reported(libvirt: &Libvirt, kinds: &[Xml]) -> Result<Vec<Defined>> {
    let mut found = Vec::new();
    for &kind in kinds {
        let which = match kind {
            Xml::Live => Listed::Active,
            Xml::Next | Xml::Editable => Listed::All,
            Xml::Saved => Listed::Saved,
        };
        for domain in libvirt.names(which)? {
            // It may have been removed meanwhile.
            let xml = if_defined(libvirt.domain(&domain).xml(kind))?;
            found.extend(xml.map(|xml| Defined { domain, kind, xml }));
        }
    }
    Ok(found)
}

/// Reads the persistent definitions from libvirt's files below `root`. Live definitions are left out: a running guest
/// has its disks open, and is found that way. Fails if a managed save is asked for and exists.
fn stored(root: &Path, kinds: &[Xml]) -> io::Result<Vec<Defined>> {
    let (mut found, kind) = (Vec::new(), Xml::Next);
    if !root.join(DOMAINS).try_exists()? {
        return Ok(found);
    }
    for entry in fs::read_dir(root.join(DOMAINS))? {
        let entry = entry?;
        let Some(domain) = entry
            .file_name()
            .to_string_lossy()
            .strip_suffix(".xml")
            .map(str::to_owned)
        else {
            continue;
        };
        let save = root.join(SAVES).join(format!("{domain}.save"));
        if kinds.contains(&Xml::Saved) && save.try_exists()? {
            return Err(io::Error::other("only libvirt can read a managed save"));
        }
        if kinds.contains(&kind) {
            let xml = fs::read_to_string(entry.path())?;
            found.push(Defined { domain, kind, xml });
        }
    }
    Ok(found)
}

impl Libvirt {
    /// The device or file that `source` names, if it names one.
    pub fn path_of(&self, source: &Source) -> Result<Option<PathBuf>> {
        let (pool, volume) = match source {
            Source::Path(path) => return Ok(Some(path.into())),
            Source::Export { .. } => return Ok(None),
            Source::Volume { pool, volume } => (pool, volume),
        };
        let pool_xml = match self.query(&["vol-path", "--pool", pool, "--", volume]) {
            Ok(path) => return Ok(Some(path.trim_end_matches('\n').into())),
            // libvirt does not know the volumes of a pool that is inactive, or was not refreshed.
            Err(LibvirtError::Failed { .. }) => self.query(&words("pool-dumpxml", &[pool])),
            Err(error) => Err(error),
        };
        // If libvirt gives no answer, the system instance's own file may still describe the pool.
        let stored = || {
            let file = (self.uri == SYSTEM_URI).then(|| format!("/{POOLS}/{pool}.xml"));
            fs::read_to_string(file?).ok()
        };
        let pool_xml = match pool_xml.or_else(|error| stored().ok_or(error)) {
            // There is no such pool.
            Err(LibvirtError::Failed { .. }) => return Ok(None),
            pool_xml => pool_xml?,
        };
        Ok(pool_path(&pool_xml).map(|directory| Path::new(&directory).join(volume)))
    }

    /// The devices and files among `sources`.
    pub fn paths_of(&self, sources: &[Source]) -> Result<Vec<PathBuf>> {
        let paths = sources.iter().map(|source| self.path_of(source));
        paths.filter_map(Result::transpose).collect()
    }

    /// Like [`Self::paths_of`], with the backing files and data files that the images themselves name.
    pub fn images_of(&self, sources: &[Source]) -> Result<Vec<PathBuf>> {
        let named = self.paths_of(sources)?;
        let beneath = Vec::from_iter(named.iter().flat_map(|path| chain_beneath(path)));
        let images = [named, beneath].concat();
        let data = Vec::from_iter(images.iter().filter_map(|image| data_file(image)));
        Ok([images, data].concat())
    }

    /// The active storage pool that lists `path` as a volume, as far as libvirt says.
    pub fn pool_with(&self, path: &Path) -> Option<String> {
        let reply = self.query(&words("vol-pool", &[path.to_str()?])).ok()?;
        Some(reply.lines().next()?.to_owned()).filter(|pool| !pool.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_stopped_libvirt_has_the_guests_in_its_files_and_an_unreadable_one_is_an_error() {
        let dir = TestDir::new("stored");
        let (qemu, saves) = (dir.join(DOMAINS), dir.join(SAVES));
        let stored = |kind| stored(&dir.join(""), &[kind]);
        assert!(stored(Xml::Next).unwrap().is_empty());
        fs::create_dir_all(qemu.join("networks")).unwrap();
        fs::write(qemu.join("mail.xml"), "<domain/>").unwrap();
        let found = stored(Xml::Next).unwrap();
        assert!(matches!(&found[..], [only] if only.domain == "mail" && only.xml == "<domain/>"));
        assert!(stored(Xml::Saved).unwrap().is_empty());
        fs::create_dir_all(&saves).unwrap();
        fs::write(saves.join("mail.save"), "").unwrap();
        stored(Xml::Saved).unwrap_err();
        fs::create_dir(qemu.join("web.xml")).unwrap();
        stored(Xml::Next).unwrap_err();
    }
}
