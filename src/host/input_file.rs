//! Reads files that people name or edit, in bounded time and memory, and decodes their text.
//!
//! Anything may be at such a path: a disk image, a directory, a FIFO, `/dev/zero`. Each caller gives the most bytes
//! that a valid file can have, and nothing is parsed before that is checked. Text is accepted as editors save it: with
//! a byte order mark, as UTF-16, or with Latin-1 characters.

use std::fs::{self, File, FileType};
use std::io::{self, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use crate::config::size_text;

/// A file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {cause}", path.display())]
pub struct ReadError {
    /// The file, as it was named.
    pub path: PathBuf,
    /// Why not.
    pub cause: Cause,
}

impl ReadError {
    /// The advice for the user if the cause is a system limit, such as too many open files, and not the file itself.
    pub(crate) fn limit_remedy(&self) -> Option<&'static str> {
        match &self.cause {
            Cause::Io(error) => crate::system_error::limit_remedy(error),
            _ => None,
        }
    }
}

/// Why a file cannot be used. It displays as a clause about the file: "it is a directory".
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// The system refused.
    #[error("{}", system_text(.0))]
    Io(#[from] io::Error),
    #[error("it is {}, not a file", kind_text(*.0))]
    NotAFile(FileType),
    #[error("it is a FIFO that no process writes to")]
    NoWriter,
    /// It is longer than the caller's `limit`, in bytes.
    #[error("it is too large: such a file has at most {}", size_text(*limit))]
    TooLarge { limit: u64 },
    /// It contains NUL, or broken UTF-16.
    #[error("it contains binary data, not text")]
    NotText,
}

fn system_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "it does not exist".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ => error.to_string(),
    }
}

fn kind_text(kind: FileType) -> &'static str {
    if kind.is_dir() {
        "a directory"
    } else if kind.is_fifo() {
        "a FIFO"
    } else if kind.is_socket() {
        "a socket"
    } else {
        "a device"
    }
}

/// For callers that name the file themselves. An error of the system keeps its kind.
impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> Self {
        match error.cause {
            Cause::Io(error) => error,
            other => Self::new(io::ErrorKind::InvalidData, other.to_string()),
        }
    }
}

impl Cause {
    /// The error of the file at `path`.
    pub fn at(self, path: &Path) -> ReadError {
        ReadError {
            path: path.to_owned(),
            cause: self,
        }
    }
}

/// The content of a regular file of at most `limit` bytes.
///
/// # Errors
/// If it is anything else, or cannot be read.
pub fn read_bytes(path: &Path, limit: u64) -> Result<Vec<u8>, ReadError> {
    let file = open(path)?;
    let read = || match file.metadata()?.len() > limit {
        true => Err(Cause::TooLarge { limit }),
        false => read_stream(&file, limit),
    };
    read().map_err(|cause| cause.at(path))
}

/// Opens a regular file for reading. Nothing else is opened, since opening a FIFO blocks and opening a device may have
/// effects.
///
/// # Errors
/// If it is anything else, or cannot be opened.
pub fn open(path: &Path) -> Result<File, ReadError> {
    let open = || match fs::metadata(path)?.file_type() {
        kind if kind.is_file() => Ok(File::open(path)?),
        kind => Err(Cause::NotAFile(kind)),
    };
    open().map_err(|cause| cause.at(path))
}

/// [`read_bytes`], then [`decode`].
///
/// # Errors
/// Those of both.
pub fn read_text(path: &Path, limit: u64) -> Result<Text, ReadError> {
    decode(read_bytes(path, limit)?).map_err(|cause| cause.at(path))
}

/// Like [`read_text`], for a path on the command line. That may also be a pipe, as `<(command)` gives one, or standard
/// input: `-` or `/dev/stdin`.
///
/// # Errors
/// Those of [`read_text`], and a FIFO without a writer.
pub fn read_argument(path: &Path, limit: u64) -> Result<Text, ReadError> {
    let bytes = if path == Path::new("-") || path == Path::new("/dev/stdin") {
        read_stream(io::stdin().lock(), limit)
    } else if fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo()) {
        read_fifo(path, limit)
    } else {
        return read_text(path, limit);
    };
    bytes.and_then(decode).map_err(|cause| cause.at(path))
}

/// Reads a FIFO to its end. It is opened without blocking, so that a missing writer is an error instead of a hang.
fn read_fifo(path: &Path, limit: u64) -> Result<Vec<u8>, Cause> {
    use std::os::fd::AsFd;

    use nix::fcntl::{FcntlArg, OFlag, fcntl};
    use nix::poll::{PollFd, PollFlags, poll};

    /// A writer that a shell starts at the same time has opened the FIFO by then.
    const WRITER_TIMEOUT_MS: u16 = 400;

    let fifo = crate::files::open_with(path, OFlag::O_NONBLOCK)?;
    let mut readable = [PollFd::new(fifo.as_fd(), PollFlags::POLLIN)];
    let events = poll(&mut readable, WRITER_TIMEOUT_MS).map_err(io::Error::from)?;
    // From here on a read waits for a slow writer, and ends at once if there is none.
    fcntl(&fifo, FcntlArg::F_SETFL(OFlag::empty())).map_err(io::Error::from)?;
    match read_stream(fifo, limit)? {
        bytes if bytes.is_empty() && events == 0 => Err(Cause::NoWriter),
        bytes => Ok(bytes),
    }
}

/// Everything that `from` gives, such as standard input or a program's output.
///
/// # Errors
/// If that is more than `limit` bytes, or reading fails.
pub(crate) fn read_stream(from: impl Read, limit: u64) -> Result<Vec<u8>, Cause> {
    let mut bytes = Vec::new();
    let mut limited = from.take(limit.saturating_add(1));
    limited.read_to_end(&mut bytes)?;
    // One byte more than `limit` was allowed, so an exhausted allowance means that the input is too long.
    match limited.limit() {
        0 => Err(Cause::TooLarge { limit }),
        _ => Ok(bytes),
    }
}

/// The text of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text {
    /// Without a byte order mark. Lines end with LF or CRLF, as in the file.
    pub text: String,
    /// Offsets in `text` of the characters that were not UTF-8 in the file, and are read as Latin-1. That is harmless
    /// in a comment, but a path with such a character names another file.
    pub latin1: Vec<usize>,
}

/// Decodes UTF-8, UTF-16 of either byte order, and Latin-1. If all lines end with a bare CR, that becomes LF.
///
/// # Errors
/// [`Cause::NotText`].
pub fn decode(bytes: Vec<u8>) -> Result<Text, Cause> {
    let mut decoded = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => from_utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => from_utf16(rest, u16::from_be_bytes)?,
        // Without a mark, UTF-16 shows in the zero halves of its first two characters.
        [1..0x80, 0, 1..0x80, 0, ..] => from_utf16(&bytes, u16::from_le_bytes)?,
        [0, 1..0x80, 0, 1..0x80, ..] => from_utf16(&bytes, u16::from_be_bytes)?,
        all if all.contains(&0) => return Err(Cause::NotText),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => from_utf8_or_latin1(rest),
    };
    if !decoded.text.contains('\n') {
        decoded.text = decoded.text.replace('\r', "\n");
    }
    Ok(decoded)
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Text, Cause> {
    let (pairs, odd) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    match text {
        Ok(text) if odd.is_empty() && !text.contains('\0') => Ok(Text {
            text,
            latin1: Vec::new(),
        }),
        _ => Err(Cause::NotText),
    }
}

fn from_utf8_or_latin1(bytes: &[u8]) -> Text {
    let mut text = String::with_capacity(bytes.len());
    let mut latin1 = Vec::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            latin1.push(text.len());
            text.push(char::from(*byte));
        }
    }
    Text { text, latin1 }
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::Mode;

    use super::*;
    use test_common::TestDir;

    #[test]
    fn text_is_the_same_however_an_editor_saved_it() {
        let text = "# Grüße\nname = 1\n";
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(bytes).collect()
        };
        let marked = format!("\u{feff}{text}");
        for saved in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            text.replace('\n', "\r").into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
        ] {
            let decoded = decode(saved).unwrap();
            assert_eq!((decoded.text.as_str(), decoded.latin1.len()), (text, 0));
        }
        let decoded = decode(b"# Gr\xfc\xdfe\nname = 1\n".to_vec()).unwrap();
        assert_eq!((decoded.text.as_str(), decoded.latin1), (text, vec![4, 6]));
        for binary in [&b"\x7fELF\x02\0\0"[..], b"\xff\xfea", b"a\0b\0\0\0"] {
            assert!(matches!(decode(binary.to_vec()), Err(Cause::NotText)));
        }
    }

    #[test]
    fn what_is_no_small_file_is_refused_with_its_cause() {
        let dir = TestDir::new("input");
        let (fifo, image) = (dir.join("fifo"), dir.join("image"));
        nix::unistd::mkfifo(&fifo, Mode::S_IRWXU).unwrap();
        File::create(&image).unwrap().set_len(1 << 36).unwrap();
        let cause = |path: &Path| read_text(path, 1024).unwrap_err().cause.to_string();
        assert_eq!(cause(&dir), "it is a directory, not a file");
        assert_eq!(cause(&fifo), "it is a FIFO, not a file");
        assert_eq!(cause("/dev/zero".as_ref()), "it is a device, not a file");
        assert_eq!(cause(&dir.join("none")), "it does not exist");
        let too_large = "it is too large: such a file has at most 1KiB";
        assert_eq!(cause(&image), too_large);
        let endless = read_stream(io::repeat(b'x'), 1024).unwrap_err();
        assert_eq!(endless.to_string(), too_large);
        assert_eq!(read_stream(&[7; 1024][..], 1024).unwrap().len(), 1024);
        let unwritten = read_argument(&fifo, 1024).unwrap_err();
        assert!(matches!(unwritten.cause, Cause::NoWriter));
    }

    #[test]
    fn an_argument_may_be_a_pipe() {
        use std::io::Write;
        use std::os::fd::AsRawFd;

        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(b"token\n").unwrap();
        drop(writer);
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        assert_eq!(read_argument(path.as_ref(), 64).unwrap().text, "token\n");
    }
}
