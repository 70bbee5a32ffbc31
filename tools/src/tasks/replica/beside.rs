//! Chooses the default place for a replica's metadata: `DISK.md` beside its first disk. That is a logical volume beside
//! a logical volume, and a file beside a file. For any other device, such as a partition, it is a file in
//! `/var/lib/twinblk`.
//!
//! The metadata are never put on the disk itself, where they could overwrite data, or the metadata of DRBD.

use std::path::Path;

use replicator::meta::{Layout, MetaOptions};
use replicator::types::{BlockCount, ByteLen};
use twinblk_host::lvm;

use crate::tasks::replica::create_md::is_device;

/// Bytes reserved while the size of the volumes is unknown: enough for 2 TiB.
const LEN_UNKNOWN: u64 = 64 << 20;

/// A place for metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MetadataPlace {
    pub(crate) path: String,
    /// The command that creates the place, if it needs one: `create-md` creates files itself.
    pub(crate) command: Option<String>,
}

/// The place for the metadata of `resource`. `disk` is the disk of its first volume, `size` the bytes of all
/// its volumes.
pub(crate) fn place(
    resource: &str,
    disk: &str,
    size: Option<u64>,
    options: MetaOptions,
) -> MetadataPlace {
    let path = format!("{disk}.md");
    let command = lvcreate(&path, Some(metadata_len(size, options)));
    let path = match command {
        None if is_device(Path::new(disk)) => format!("/var/lib/twinblk/{resource}.md"),
        _ => path,
    };
    MetadataPlace { path, command }
}

/// Bytes that the metadata take; `size` is that of all volumes together.
pub(crate) fn metadata_len(size: Option<u64>, options: MetaOptions) -> u64 {
    let blocks = size.map(|size| BlockCount::whole_blocks_in(ByteLen(size)));
    let layout = blocks.and_then(|blocks| {
        Layout::for_volume(blocks, options.for_new_area(blocks, ByteLen(u64::MAX)))
    });
    layout.map_or(LEN_UNKNOWN, |layout| layout.total().0)
}

/// The command that creates the logical volume at `path`, if the path names one.
pub(crate) fn lvcreate(path: &str, len: Option<u64>) -> Option<String> {
    let (group, volume) = lvm::split_path(path)?;
    // LVM rounds up to its extents.
    let len = len.map_or("SIZE".to_owned(), |len| format!("{}k", len.div_ceil(1024)));
    Some(format!("lvcreate -n {volume} -L {len} {group}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_lv_gets_an_lv_a_file_a_file_and_a_partition_one_of_the_daemons() {
        let of = |disk| {
            let place = place("vm-web", disk, Some(40 << 30), MetaOptions::default());
            (place.path, place.command)
        };
        let command = |name: &str| Some(format!("lvcreate -n {name} -L 1816k vg0"));
        assert_eq!(
            of("/dev/vg0/web"),
            ("/dev/vg0/web.md".to_owned(), command("web.md"))
        );
        assert_eq!(
            of("/dev/mapper/vg0-vm--web"),
            (
                "/dev/mapper/vg0-vm--web.md".to_owned(),
                command("vm-web.md")
            )
        );
        for device in ["/dev/sda7", "/dev/disk/by-id/x", "/dev/md/0"] {
            assert_eq!(
                of(device),
                ("/var/lib/twinblk/vm-web.md".to_owned(), None),
                "{device}"
            );
        }
        assert_eq!(of("/srv/a.img"), ("/srv/a.img.md".to_owned(), None));
    }
}
