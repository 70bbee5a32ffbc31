//! Reads and replaces the small files of the state directory, each as a whole.
//!
//! Invariant: after a crash at any moment a file has its old text or its new one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// Longest file in bytes: a few short lines for each resource that a voter can know.
const LEN_MAX: u64 = 4 << 20;

/// The text of a file.
///
/// # Errors
/// If it cannot be read, or is longer than any of ours.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let bytes = crate::host::input_file::read_bytes(path, LEN_MAX)?;
    String::from_utf8(bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8 text"))
}

/// Durably replaces the text of the file `name`.
///
/// # Errors
/// If the new text may not be durable; the old one may still be there.
pub(crate) fn replace(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    let fresh = dir.join(format!("{name}.new"));
    let mut file = File::create(&fresh)?;
    file.write_all(text.as_bytes())?;
    // Without this the new name could lead to an empty file after a power cut.
    file.sync_all()?;
    fs::rename(&fresh, dir.join(name))?;
    File::open(dir)?.sync_all()
}

/// Replaces the text of a file in the run directory, which is in memory: at any moment the file has its old text or its
/// new one, also for a reader and after SIGKILL, but not after a power cut.
///
/// # Errors
/// If the new text cannot be written; the old one is still there.
pub(crate) fn replace_volatile(path: &Path, text: &str) -> io::Result<()> {
    let mut fresh = path.as_os_str().to_owned();
    fresh.push(".new");
    fs::write(&fresh, text)?;
    fs::rename(&fresh, path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_file_is_replaced_as_a_whole_whatever_a_crash_left() {
        let dir = TestDir::new("state");
        let path = dir.join("words");
        assert_eq!(
            read(&path).unwrap_err().kind(),
            io::ErrorKind::NotFound,
            "nothing was kept yet"
        );
        replace(&dir, "words", "a long first text\n").unwrap();
        fs::write(dir.join("words.new"), "half a sec").unwrap();
        assert_eq!(read(&path).unwrap(), "a long first text\n");
        replace(&dir, "words", "short\n").unwrap();
        assert_eq!(read(&path).unwrap(), "short\n");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);

        // A text that is cut off could look complete.
        let len = usize::try_from(LEN_MAX).unwrap();
        fs::write(&path, "\n".repeat(len)).unwrap();
        assert_eq!(read(&path).unwrap().len(), len);
        fs::write(&path, "\n".repeat(len + 1)).unwrap();
        assert!(read(&path).is_err());
    }
}
