//! The prerequisites of the kit's fault disks, and a volume as a file.

use std::path::PathBuf;

use testkit::fault_disk;

use crate::support::cluster::TIMEOUT;
use crate::support::programs::{skip, wait_for};

pub(crate) use testkit::fault_disk::{Fault, FaultDisk, NbdFile, SECTOR_LEN};

/// Whether these disks work here. If not, the calling test must return; see [`skip`].
pub(crate) fn can_run() -> bool {
    fault_disk::obstacle().is_none_or(|reason| skip(&reason))
}

/// Mounts an NBD export over `path`, where a file is created.
pub(crate) fn mount(path: PathBuf, uri: &str) -> NbdFile {
    let file = NbdFile::start(path, uri).unwrap();
    wait_for("nbdfuse has mounted the export", TIMEOUT, || {
        file.is_mounted().then_some(())
    });
    file
}
