//! Names the vhost-user sockets of a resource, through which QEMU can use a volume without NBD.
//!
//! Each volume has its own: `vhost/RESOURCE.sock` in the run directory for the first one, and `vhost/RESOURCE.N.sock`
//! for a further volume N.

use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use replicator::types::{VolumeId, VolumeRow};

use super::ResourceConfig;

impl ResourceConfig {
    /// The path of the vhost-user socket of the resource's first volume. `None` unless the resource has
    /// `vhost-user = true`.
    pub fn vhost_socket(&self, run_dir: &Path) -> Option<PathBuf> {
        self.vhost_user.then(|| vhost_path(self, run_dir))
    }
}

/// The path of the vhost-user socket that the daemon opens for a volume, whether or not the resource has
/// `vhost-user = true`. `None` if the path is too long for a Unix socket, or if the resource's name ends in `.N`: the
/// socket of a resource `web.1` would collide with that of volume 1 of `web`.
pub fn served_vhost_socket(
    resource: &ResourceConfig,
    run_dir: &Path,
    volume: VolumeId,
) -> Option<PathBuf> {
    let path = vhost_socket_of(&vhost_path(resource, run_dir), &resource.row(), volume);
    (split_number(&resource.name).is_none() && SocketAddr::from_pathname(&path).is_ok())
        .then_some(path)
}

/// Where the vhost-user socket of the first volume is.
pub fn vhost_path(resource: &ResourceConfig, run_dir: &Path) -> PathBuf {
    run_dir
        .join("vhost")
        .join(format!("{}.sock", resource.name))
}

/// The path of the socket of `volume`, given the path for the `first` volume. `row` is the list of the resource's
/// volumes.
pub fn vhost_socket_of(first: &Path, row: &VolumeRow, volume: VolumeId) -> PathBuf {
    match volume == row.first() {
        true => first.to_owned(),
        false => first.with_extension(format!("{}.sock", volume.0)),
    }
}

/// Splits a name of the form `NAME.N`, where `N` is a number; `None` for any other name. The configuration check
/// refuses `vhost-user = true` for a resource with such a name.
pub(super) fn split_number(name: &str) -> Option<(&str, &str)> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    name.rsplit_once('.').filter(|(_, end)| is_number(end))
}

#[cfg(test)]
mod tests {
    use replicator::types::BlockCount;

    use super::*;
    use twinblk_policy::guests::definition::export_at;

    #[test]
    fn a_socket_names_its_volume() {
        let row = VolumeRow::new(&[
            (VolumeId(2), BlockCount(1024)),
            (VolumeId(5), BlockCount(1024)),
        ])
        .unwrap();
        let first = Path::new("/run/twinblk/vhost/vm.web.sock");
        let export = |id| export_at(vhost_socket_of(first, &row, VolumeId(id)).to_str().unwrap());
        assert_eq!([2, 5].map(|id| export(id).unwrap()), ["vm.web", "vm.web/5"]);
        assert_eq!(export_at("/var/tmp/spdk/vm.web.sock"), None);
    }
}
