//! Files that tests make and change.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Makes a file of `len` zeroes that takes no space, in place of any other.
#[track_caller]
pub fn sparse_file(path: impl AsRef<Path>, len: u64) {
    File::create(path).unwrap().set_len(len).unwrap();
}

/// Opens an existing file, and keeps its content.
#[track_caller]
pub fn open_for_writing(path: impl AsRef<Path>) -> File {
    File::options().write(true).open(path).unwrap()
}

#[track_caller]
pub fn write_with_mode(path: &Path, content: impl AsRef<[u8]>, mode: u32) {
    fs::write(path, content).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// Rewrites a text file.
#[track_caller]
pub fn edit(path: &Path, change: impl FnOnce(String) -> String) {
    fs::write(path, change(fs::read_to_string(path).unwrap())).unwrap();
}
