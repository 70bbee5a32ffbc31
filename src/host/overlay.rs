//! Reads the headers of qcow2 images, to find their backing files and external data files.
//!
//! An external snapshot is a qcow2 *overlay*, which holds only what was written since the snapshot, and has the
//! original disk as its backing file. Using that disk directly again goes back to the time of the snapshot, and the
//! first write to it corrupts the overlay.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};

use crate::disk_users::is_same;

/// How many snapshots of snapshots are followed.
const DEPTH_MAX: usize = 64;
/// Longest name of a backing file in bytes (QEMU's docs/interop/qcow2.txt).
const NAME_LEN_MAX: u32 = 1023;
/// Bytes that hold the header and its extensions.
const HEAD_LEN: u64 = 4096;
/// The type of the header extension that names an external data file: "DATA" in ASCII.
const DATA_FILE_EXTENSION: usize = 0x4441_5441;

/// Whether `file` is a snapshot on top of `disk`, or of a snapshot of it.
pub fn lies_on(file: &Path, disk: &Path) -> bool {
    chain_beneath(file).any(|image| is_same(&image, disk))
}

/// The backing file of `file`, that of the backing file, and so on.
pub(crate) fn chain_beneath(file: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::iter::successors(beneath(file), |image| beneath(image)).take(DEPTH_MAX)
}

/// The external file that holds the data of a qcow2 image. A relative name is taken to lie beside the image.
pub(crate) fn data_file(file: &Path) -> Option<PathBuf> {
    let mut head = Vec::new();
    (open_image(file)?.take(HEAD_LEN).read_to_end(&mut head)).ok()?;
    let number = |at: usize| {
        let bytes = head.get(at..)?.first_chunk()?;
        usize::try_from(u32::from_be_bytes(*bytes)).ok()
    };
    // Only version 3 has such files. The header's length is at offset 100, and the extensions follow the header, each
    // with its type and length. Type 0 ends the list.
    let mut at = number(100).filter(|_| head.starts_with(b"QFI\xfb\0\0\0\x03"))?;
    while number(at).filter(|kind| *kind != 0)? != DATA_FILE_EXTENSION {
        at += 8 + number(at + 4)?.next_multiple_of(8);
    }
    let name = head.get(at + 8..)?.get(..number(at + 4)?)?;
    Some(file.parent()?.join(str::from_utf8(name).ok()?))
}

/// Opens a disk for reading. A definition may also name a FIFO or a serial port, which would block.
pub fn open_image(path: &Path) -> Option<File> {
    let kind = path.metadata().ok()?.file_type();
    (kind.is_file() || kind.is_block_device()).then(|| File::open(path).ok())?
}

/// The local backing file of a qcow2 image; `None` for any other file.
pub fn beneath(file: &Path) -> Option<PathBuf> {
    let name = backing_name(file)?;
    // QEMU takes what precedes a colon for a protocol, unless it has a slash.
    let name = match name.split_once(':') {
        Some(("file", path)) => path,
        Some(("json", options)) => return file_in(&serde_json::from_str(options).ok()?),
        Some((protocol, _)) if !protocol.contains('/') => return None,
        _ => &name,
    };
    Some(file.parent()?.join(name))
}

/// The file at the bottom of QEMU's options for an image, which may be nested or have dotted keys.
fn file_in(options: &serde_json::Value) -> Option<PathBuf> {
    let name = options["filename"]
        .as_str()
        .or(options["file.filename"].as_str());
    name.map(PathBuf::from)
        .or_else(|| file_in(options.get("file")?))
}

/// What a qcow2 image names as its backing file, which may also be the address of a server.
pub fn backing_name(file: &Path) -> Option<String> {
    let image = open_image(file)?;
    let mut header = [0; 20];
    image.read_exact_at(&mut header, 0).ok()?;
    // The header has the offset of the backing file's name at byte 8, and its length at byte 16.
    let offset = u64::from_be_bytes(header[8..16].try_into().ok()?);
    let len = u32::from_be_bytes(header[16..].try_into().ok()?);
    if !header.starts_with(b"QFI\xfb") || offset == 0 || !(1..=NAME_LEN_MAX).contains(&len) {
        return None;
    }
    let mut name = vec![0; usize::try_from(len).ok()?];
    image.read_exact_at(&mut name, offset).ok()?;
    String::from_utf8(name).ok()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use test_common::TestDir;

    #[test]
    fn the_data_file_is_found_among_the_extensions() {
        let dir = TestDir::new("overlay");
        let mut image = b"QFI\xfb\0\0\0\x03".to_vec();
        image.resize(100, 0);
        image.extend(b"\0\0\0\x68\xe2\x79\x2a\xca\0\0\0\x03raw\0\0\0\0\0");
        for (rest, expected) in [
            (&b"DATA\0\0\0\x07web.raw\0"[..], Some(dir.join("web.raw"))),
            (b"DATA\xff\xff\xff\xffweb.raw\0", None),
            (&[0; 16], None),
        ] {
            fs::write(dir.join("web.qcow2"), [&image, rest].concat()).unwrap();
            assert_eq!(data_file(&dir.join("web.qcow2")), expected);
        }
    }

    #[test]
    fn a_snapshot_is_known_by_the_disk_beneath_it_through_others() {
        let dir = TestDir::new("overlay");
        let snapshot = |name: &str, of: &str| {
            let mut image = b"QFI\xfb\0\0\0\x03".to_vec();
            image.extend(64_u64.to_be_bytes());
            image.extend(u32::try_from(of.len()).unwrap().to_be_bytes());
            image.resize(64, 0);
            image.extend(of.as_bytes());
            fs::write(dir.join(name), image).unwrap();
        };
        let disk = dir.join("web.img");
        fs::write(&disk, [0; 512]).unwrap();
        snapshot("web.snap1", disk.to_str().unwrap());
        snapshot("web.snap2", "web.snap1");
        snapshot("loop", "loop");
        let options = serde_json::json!({ "driver": "raw", "file": { "filename": disk } });
        snapshot("web.snap3", &format!("json:{options}"));
        assert!(lies_on(&dir.join("web.snap3"), &disk));
        let found = ["web.snap1", "web.snap2", "loop", "web.img", "none"];
        let found = found.map(|name| lies_on(&dir.join(name), &disk));
        assert_eq!(found, [true, true, false, false, false]);
    }
}
