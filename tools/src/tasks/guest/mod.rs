//! Helpers that twinadm's commands share for libvirt guests: they find a volume's socket, name disks, and write the
//! disk elements of a domain's XML.

pub(crate) mod block_jobs;
pub(crate) mod defined;
pub(crate) mod disk;
mod endpoint;
pub(crate) mod fit;
pub(crate) mod format;
mod qemu_versions;
pub(crate) mod replication;
mod settle;
pub(crate) mod vhost_user;

use std::io;
use std::path::{Path, PathBuf};

use replicator::types::NodeId;
use twinblk_api::ErrorReport;
use twinblk_host::config::{Config, GuestConfig, ResourceConfig};
use twinblk_host::disk_users::is_device;
use twinblk_host::libvirt::Libvirt;
use twinblk_host::wait::Timeout;
use twinblk_policy::guests::definition::queue::{Queue, queue_of, with_queue};
use twinblk_policy::guests::definition::{
    Backing, VHOST_USER, disk_of, escaped, with_backing, with_snapshots,
};

pub(crate) use self::defined::{check_no_snapshot, check_not_saved};
pub(crate) use self::endpoint::Endpoint;
pub(crate) use self::format::image_format;
pub(crate) use self::qemu_versions::QemuVersions;
pub(crate) use self::settle::{halted_domains, settle};
use crate::cli::selector::VolumeName;
use crate::client::local;
use crate::client::nbd::Nbd;
use crate::context::Context;

/// The attributes of the `<driver>` element for a disk that twinblk points to a file or device.
pub(crate) const TUNING: &str = " cache='none' discard='unmap'";

/// Like [`TUNING`], for an NBD export. An I/O error pauses the guest instead of reaching it, and the guest resumes once
/// the volume is served again.
pub(crate) const EXPORT_TUNING: &str =
    " cache='none' discard='unmap' detect_zeroes='unmap' error_policy='stop' rerror_policy='stop'";

/// Whether NBD disks get a `<reconnect>` element, which older versions of libvirt do not support. Without it a guest
/// pauses while the daemon restarts, and the daemon resumes it.
pub(crate) fn reconnects() -> bool {
    Libvirt::of(None).supports_reconnect().unwrap_or(true)
}

/// The absolute path of a resource's NBD socket on the node that `--node` names, or else on this host.
///
/// # Errors
/// If this host's node name cannot be determined. Also if `[nbd] socket-dir` is set, so that the path may differ
/// between nodes, and the node is unknown or is the arbitrator, which only votes and serves no volumes.
pub(crate) fn socket_of(
    context: &Context,
    config: &Config,
    resource: &str,
) -> Result<PathBuf, ErrorReport> {
    let name = match &context.node {
        Some(node) => node.clone(),
        None => local::node_name(context, "guest")?,
    };
    let node = match local::data_node(config, &name) {
        Ok(node) => node,
        Err(report) if config.nbd.socket_dir.is_some() => return Err(report),
        // Below the run directory the path is the same on both nodes.
        Err(_) => NodeId::A,
    };
    let socket = config.nbd_socket(node, &context.run_dir, resource);
    Ok(absolute(&socket))
}

/// libvirt and QEMU have other working directories, so every path in a definition is absolute.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// The resource's `[guest]` configuration table, if the guest is a libvirt domain. `None` if the resource has no guest,
/// or has a plain QEMU process or a service, which use the same type.
pub(crate) fn libvirt_table(resource: &ResourceConfig) -> Option<&GuestConfig> {
    let table = resource.guest.as_ref();
    table.filter(|table| table.qemu.is_none() && table.service.is_none())
}

/// The name of a volume's NBD export. Volume 0 has the bare name of its resource.
pub(crate) fn export_name(resource: &str, volume: u16) -> String {
    let number = Some(volume);
    VolumeName { resource, number }.export()
}

/// Whether an export reads as zeroes.
pub(crate) fn is_blank(socket: &Path, export: &str) -> io::Result<bool> {
    Nbd::connect(socket, export, Timeout::Storage.get())?.is_blank()
}

/// The disk name that comes `places` after `first`: `vdb` after `vda`, and `vdaa` after `vdz`.
pub(crate) fn target_after(first: &str, places: usize) -> String {
    const LETTERS: &[u8; 26] = b"abcdefghijklmnopqrstuvwxyz";
    let last = first.char_indices().next_back();
    let (at, letter) = last.unwrap_or((0, ' '));
    let known = LETTERS.iter().position(|byte| char::from(*byte) == letter);
    let letter = |nr: usize| char::from(LETTERS[nr % LETTERS.len()]);
    match (known, places) {
        (_, 0) => first.to_owned(),
        (Some(nr), _) if nr + places < LETTERS.len() => {
            format!("{}{}", &first[..at], letter(nr + places))
        }
        (Some(nr), _) => format!("{}a{}", &first[..at], letter(nr + places)),
        (None, _) => format!("{first}{}", letter(places)),
    }
}

/// The XML `domain` with `backing` as the storage of the disk `target`, such as `vda`. `None` if the disk is missing or
/// cannot be edited.
pub(crate) fn with_storage(domain: &str, target: &str, backing: &Backing) -> Option<String> {
    let is_volume = matches!(backing.kind, "network" | VHOST_USER);
    // twinblk shortens a disk's virtio queue to cut flush latency on a slow replication link. That setting is kept only
    // if the new storage is an NBD export and the disk did not use vhost-user. Otherwise QEMU's default applies again.
    let suits = backing.kind == "network" && !disk_of(domain, target)?.is_vhost_user;
    let domain = match queue_of(domain, target) {
        Some(Queue::Short(_)) if !suits => &with_queue(domain, target, Queue::Unset)?,
        _ => domain,
    };
    // The last argument says whether libvirt may snapshot the disk. A replicated volume gets `snapshot='no'`, since
    // after an external snapshot the guest would write to a local overlay file, which is not replicated.
    with_snapshots(&with_backing(domain, target, backing)?, target, !is_volume)
}

/// A `driver` element with further `attributes`.
pub(crate) fn driver(format: &str, attributes: &str) -> String {
    format!(
        "<driver name='qemu' type='{}'{attributes}/>",
        escaped(format)
    )
}

/// The part of a disk element that names a device or a file.
pub(crate) fn backing_of_path(path: &Path, driver: String) -> Backing {
    let (kind, attribute) = match is_device(path) {
        true => ("block", "dev"),
        false => ("file", "file"),
    };
    let path = escaped(&absolute(path).display().to_string());
    Backing {
        kind,
        driver,
        source: format!("<source {attribute}='{path}'/>"),
    }
}

#[cfg(test)]
mod tests {
    use twinblk_policy::guests::definition::cache::CacheMode;

    use super::*;

    #[test]
    fn further_volumes_have_the_next_names() {
        let names = |first, places| target_after(first, places);
        assert_eq!([0, 1, 15].map(|nr| names("vda", nr)), ["vda", "vdb", "vdp"]);
        assert_eq!([1, 2].map(|nr| names("sdy", nr)), ["sdz", "sdaa"]);
        assert_eq!(names("hd1", 1), "hd1b");
    }

    pub(super) fn nbd(socket: &str) -> Endpoint {
        Endpoint::Nbd {
            socket: socket.into(),
            export: "vm-web".to_owned(),
            delay_secs: Some(30),
        }
    }

    #[test]
    fn a_new_guest_gets_no_snapshots_of_its_volume() {
        let options = nbd("/a,b").virt_install(CacheMode::WriteBack);
        assert!(options.contains(",xpath1.set=./source/reconnect/@delay=30"));
        assert!(options.contains(",snapshot=no,"), "{options}");
    }

    #[test]
    fn virt_install_makes_a_write_through_disk_on_either_transport() {
        let options = |endpoint: Endpoint| endpoint.virt_install(CacheMode::WriteThrough);
        assert!(options(nbd("/a")).contains(",cache=directsync,"));
        let vhost = options(Endpoint::VhostUser("/vhost/a.sock".into()));
        assert!(vhost.contains("=/vhost/a.sock+sync.sock,"), "{vhost}");
    }

    #[test]
    fn the_element_names_socket_export_and_what_an_error_does() {
        let xml = nbd("/run/it's/nbd/vm-web.sock").disk("vda");
        for part in [
            "<source protocol='nbd' name='vm-web'>",
            "<host transport='unix' socket='/run/it&apos;s/nbd/vm-web.sock'/>",
            "cache='none'",
            "error_policy='stop' rerror_policy='stop'/>",
            "<reconnect delay='30'/>",
            "<target dev='vda' bus='virtio'/>",
        ] {
            assert!(xml.contains(part), "{part} in {xml}");
        }
    }
}
