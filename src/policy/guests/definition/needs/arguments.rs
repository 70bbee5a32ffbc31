//! Finds the host paths in the raw QEMU arguments (`<qemu:commandline>`) of a guest's libvirt XML, so that twinblk can
//! check whether the guest could fail over to the other host.
//!
//! Each path is added to the guest's [`Footprint`], either as a *need*, which every host must provide, or as a *store*,
//! which the guest writes to and which is lost in a failover unless it is replicated. For example, `-drive
//! file=/srv/data.img` is a store, `-bios /srv/bios.bin` needs that file, and `-chardev file,path=/var/log/vm/out`
//! needs the directory `/var/log/vm`.

use roxmltree::Node;

use super::{Footprint, Need, StoreKind};

/// Options of QEMU that only read their files.
const INPUTS: [&str; 11] = [
    "acpitable",
    "bios",
    "cdrom",
    "device",
    "dtb",
    "fw_cfg",
    "initrd",
    "kernel",
    "option-rom",
    "readconfig",
    "smbios",
];

/// Options of QEMU that attach storage.
const DRIVES: [&str; 9] = [
    "blockdev", "drive", "fda", "fdb", "hda", "hdb", "hdc", "hdd", "pflash",
];

/// Settings with which the guest leaves a drive's file unchanged.
const UNCHANGED: [&str; 5] = [
    "readonly=on",
    "read-only=on",
    "\"read-only\":true",
    "media=cdrom",
    "snapshot=on",
];

/// Adds the paths in each `-option value` pair of `commandline` to `footprint`. The kernel command line (`-append`) is
/// ignored, since its paths are inside the guest.
pub(super) fn add(footprint: &mut Footprint, commandline: Node<'_, '_>) {
    let arguments = commandline
        .children()
        .filter(|child| child.tag_name().name() == "arg");
    let words: Vec<_> = arguments
        .filter_map(|argument| argument.attribute("value"))
        .collect();
    for pair in words.windows(2).filter(|pair| pair[0].starts_with('-')) {
        let (option, value) = (pair[0].trim_start_matches('-'), pair[1]);
        let is_drive = DRIVES.contains(&option);
        for (key, path) in paths(value) {
            // A path is a file that QEMU opens if it has no key, or one such as `file` or `filename`. A writable drive
            // is a store, and any other drive or input is a need. All other paths are taken for outputs, such as logs
            // and sockets.
            let is_file = key.is_empty() || key.ends_with("file") || key.ends_with("filename");
            if is_drive
                && is_file
                && !UNCHANGED
                    .iter()
                    .any(|setting| value.replace(' ', "").contains(setting))
            {
                footprint.store(StoreKind::Device, pair[0], &path);
            } else if is_drive || INPUTS.contains(&option) {
                footprint.need(is_file.then(|| Need::input(&path, /* is_qcow2 */ false)));
            } else if option != "append" {
                footprint.need(Need::output(&path));
            }
        }
    }
}

/// The absolute paths in the value of an option, each with its key. The value is `KEY=VALUE,…` or JSON.
fn paths(value: &str) -> Vec<(String, String)> {
    let pairs: Vec<(String, String)> = if value.starts_with('{') {
        // In JSON, each quoted string is paired with the one before it, which is its key if it is a value.
        let strings: Vec<_> = value.split('"').skip(1).step_by(2).collect();
        strings
            .windows(2)
            .map(|pair| (pair[0].to_owned(), pair[1].to_owned()))
            .collect()
    } else {
        // QEMU doubles a comma within a value, and XML cannot contain NUL.
        let escaped = value.replace(",,", "\0");
        let parts = escaped
            .split(',')
            .map(|part| part.split_once('=').unwrap_or(("", part)));
        let plain = |path: &str| {
            path.trim_start_matches("file:")
                .trim_start_matches("unix:")
                .replace('\0', ",")
        };
        parts
            .map(|(key, path)| (key.to_owned(), plain(path)))
            .collect()
    };
    pairs
        .into_iter()
        .filter(|(_, path)| path.starts_with('/'))
        .collect()
}
