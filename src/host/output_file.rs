//! Replaces text files that people edit, such as the configuration, and preserves their owner, mode, encoding and line
//! endings.
//!
//! Invariant: after a crash at any moment a file has its old text or its new one.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use crate::files::{Durability, replace_with};
use crate::input_file;

/// How much of a file is read to see how it is encoded.
const SAMPLE_LEN: u64 = 64 << 10;

/// Durably replaces the text of the file at `path`, or creates it. Its mode, owner, byte order mark, UTF-16 and CRLF
/// stay, and so does a symbolic link to it. The lines of `text` end with LF.
///
/// # Errors
/// If the new text may not be durable; the old one may still be there.
pub fn replace_text(path: &Path, text: &str) -> io::Result<()> {
    let (path, old) = match fs::canonicalize(path) {
        Ok(target) => {
            let old = input_file::open(&target)?;
            (target, Some(old))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => (path.to_owned(), None),
        Err(error) => return Err(error),
    };
    // The temporary file is hidden. If a crash leaves it behind, the configuration loader then does not report it as an
    // ignored file.
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(format!(".{}.new", std::process::id()));
    let fresh = path.with_file_name(name);
    fs::remove_file(&fresh).ok();
    replace_with(&path, &fresh, Durability::Durable, |file| {
        write_like(file, text, old)
    })
    .map(drop)
}

/// Creates `path` with `text`, and with the owner, mode and encoding of the `old` file, if there is one.
fn write_like(path: &Path, text: &str, old: Option<File>) -> io::Result<File> {
    let mode = if old.is_some() { 0o600 } else { 0o666 };
    let mut options = File::options();
    let mut file = options.write(true).create_new(true).mode(mode).open(path)?;
    let mut sample = Vec::new();
    if let Some(old) = old {
        let (was, is) = (old.metadata()?, file.metadata()?);
        if (was.uid(), was.gid()) != (is.uid(), is.gid()) {
            fchown(&file, Some(was.uid()), Some(was.gid()))?;
        }
        file.set_permissions(was.permissions())?;
        old.take(SAMPLE_LEN).read_to_end(&mut sample)?;
    }
    file.write_all(&encode_like(&sample, text))?;
    Ok(file)
}

/// `text` in the encoding of a file that begins with `sample`. A Latin-1 file is rewritten as UTF-8, since
/// configuration values must be UTF-8.
fn encode_like(sample: &[u8], text: &str) -> Vec<u8> {
    let is_crlf = sample.contains(&b'\r') && sample.contains(&b'\n');
    let text = text.replace('\n', if is_crlf { "\r\n" } else { "\n" });
    let marked = format!("\u{feff}{text}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    // UTF-16 is recognised by its byte order mark, or by the zero byte in a first character that is ASCII.
    match sample {
        [0xff, 0xfe, ..] | [1..0x80, 0, ..] => utf16(u16::to_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..0x80, ..] => utf16(u16::to_be_bytes),
        [0xef, 0xbb, 0xbf, ..] => marked.into_bytes(),
        _ => text.into_bytes(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_file_keeps_its_encoding_its_mode_and_its_link() {
        let dir = TestDir::new("output");
        let (file, link) = (dir.join("file"), dir.join("link"));
        replace_text(&file, "new\n").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"new\n");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        symlink(&file, &link).unwrap();
        let cases: [(&[u8], &[u8]); 4] = [
            (b"a\n", b"b\n"),
            (b"\xef\xbb\xbfa\r\n", b"\xef\xbb\xbfb\r\n"),
            (b"\xff\xfea\0\r\0\n\0", b"\xff\xfeb\0\r\0\n\0"),
            (b"\xfe\xff\0a\0\n", b"\xfe\xff\0b\0\n"),
        ];
        for (old, new) in cases {
            fs::write(&file, old).unwrap();
            replace_text(&link, "b\n").unwrap();
            assert_eq!(fs::read(&file).unwrap(), new);
        }
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
        assert!(link.is_symlink());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 2);
        assert!(replace_text(&dir, "b\n").is_err(), "it is a directory");
    }
}
