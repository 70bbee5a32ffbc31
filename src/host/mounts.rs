//! Reads the kernel's mount table (`proc_pid_mountinfo(5)`) and the filesystems to mount at boot (`fstab(5)`).
//!
//! Both are tables of bytes, not text: a USB stick that is mounted under a Latin-1 name must not hide the other mounts.
//! Both write a space in a path as `\040`. Reading them touches no mounted filesystem, so a dead file server or a
//! suspended volume cannot block it.

use std::ffi::OsString;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::sys::stat::makedev;

use crate::procfs;

/// The mounts that this process sees.
pub const MOUNT_TABLE: &str = "/proc/self/mountinfo";

const FSTAB: &str = "/etc/fstab";

/// The kernel appends this to the root of a bind mount whose file or directory has been removed.
const DELETED_SUFFIX: &[u8] = b"//deleted";

/// A line of the mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountEntry {
    /// The number that `/proc/PID/fdinfo` shows as `mnt_id`.
    pub id: u64,
    /// The device number of the filesystem, encoded like `st_dev`.
    pub device: u64,
    /// The path within the filesystem that appears at the mount point. `None` if it has been deleted.
    pub root: Option<PathBuf>,
    /// The mount point, relative to the root directory of this process.
    pub mount_point: PathBuf,
    /// The type with its subtype, such as `ext4` or `fuse.sshfs`.
    pub fs_type: String,
    /// The source as it was given to `mount(2)`: a device, any other word, or nothing.
    pub source: PathBuf,
    /// The options of the filesystem, as opposed to those of this one mount.
    pub super_options: Vec<String>,
}

/// A line of `/etc/fstab`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FstabEntry {
    /// The mount point, or a word such as `none` for swap.
    pub mount_point: PathBuf,
    /// The mount options. Empty if the line omits them.
    pub options: Vec<String>,
}

/// Reads the mount table. A mount that covers another follows it.
///
/// The kernel may skip a line if the table changes during the read.
///
/// # Errors
/// [`MOUNT_TABLE`] cannot be read.
pub fn read() -> io::Result<Vec<MountEntry>> {
    Ok(parse(&fs::read(MOUNT_TABLE)?))
}

/// Like [`read`], for the mount namespace of another process.
///
/// # Errors
/// The process is gone.
pub fn read_of(pid: i32) -> io::Result<Vec<MountEntry>> {
    Ok(parse(&fs::read(format!("/proc/{pid}/mountinfo"))?))
}

/// Parses a mount table, and skips malformed lines.
pub fn parse(table: &[u8]) -> Vec<MountEntry> {
    lines(table).filter_map(parse_mount).collect()
}

/// The last of the mounts that are stacked on `mount_point`, which hides the others.
pub fn topmost_at<'a>(table: &'a [MountEntry], mount_point: &Path) -> Option<&'a MountEntry> {
    table.iter().rfind(|mount| mount.mount_point == mount_point)
}

/// The mount that contains `path`. Unlike the rest of this module it opens the path, so it can block.
pub fn holding(path: &Path) -> Option<MountEntry> {
    let opened = fs::File::open(path).ok()?;
    let fdinfo = fs::read_to_string(format!("/proc/self/fdinfo/{}", opened.as_raw_fd())).ok()?;
    let id: u64 = procfs::field(&fdinfo, "mnt_id")?.parse().ok()?;
    read().ok()?.into_iter().find(|mount| mount.id == id)
}

/// Reads `/etc/fstab`.
///
/// # Errors
/// The file is missing or cannot be read.
pub fn read_fstab() -> io::Result<Vec<FstabEntry>> {
    Ok(parse_fstab(&fs::read(FSTAB)?))
}

/// Parses the format of `/etc/fstab`, and skips comments and lines without a mount point.
pub fn parse_fstab(table: &[u8]) -> Vec<FstabEntry> {
    lines(table).filter_map(parse_fstab_entry).collect()
}

fn lines(table: &[u8]) -> impl Iterator<Item = &[u8]> {
    table.split(|byte| *byte == b'\n')
}

/// Parses `ID PARENT MAJOR:MINOR ROOT MOUNT_POINT OPTIONS [TAG...] - TYPE SOURCE SUPER_OPTIONS`.
fn parse_mount(line: &[u8]) -> Option<MountEntry> {
    // Each single space is a separator, since the source may be empty.
    let mut fields = line.split(|byte| *byte == b' ');
    let id = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let _parent = fields.next()?;
    let (major, minor) = str::from_utf8(fields.next()?).ok()?.split_once(':')?;
    let (root, mount_point) = (fields.next()?, fields.next()?);
    fields.find(|field| *field == b"-")?;
    let (fs_type, source) = (fields.next()?, fields.next()?);
    Some(MountEntry {
        id,
        device: makedev(major.parse().ok()?, minor.parse().ok()?),
        root: (!root.ends_with(DELETED_SUFFIX)).then(|| path(root)),
        mount_point: path(mount_point),
        fs_type: text(fs_type),
        source: path(source),
        super_options: fields.next().map(options).unwrap_or_default(),
    })
}

/// Parses `SOURCE MOUNT_POINT [TYPE [OPTIONS ...]]`.
fn parse_fstab_entry(line: &[u8]) -> Option<FstabEntry> {
    let fields = line.split(u8::is_ascii_whitespace);
    let mut fields = fields.filter(|field| !field.is_empty());
    let _source = fields.next().filter(|first| !first.starts_with(b"#"))?;
    let mount_point = path(fields.next()?);
    let _fs_type = fields.next();
    Some(FstabEntry {
        mount_point,
        options: fields.next().map(options).unwrap_or_default(),
    })
}

fn path(field: &[u8]) -> PathBuf {
    OsString::from_vec(unescape(field)).into()
}

fn text(field: &[u8]) -> String {
    String::from_utf8_lossy(&unescape(field)).into_owned()
}

/// Splits before it unescapes, since a comma within a value is written as `\054`.
fn options(field: &[u8]) -> Vec<String> {
    field.split(|byte| *byte == b',').map(text).collect()
}

/// Replaces each backslash that three octal digits follow by the byte with that value. Other backslashes stay.
fn unescape(mut field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());
    loop {
        let (byte, len) = match *field {
            [] => return bytes,
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', ..] => {
                ((a - b'0') * 64 + (b - b'0') * 8 + (c - b'0'), 4)
            }
            [byte, ..] => (byte, 1),
        };
        bytes.push(byte);
        field = &field[len..];
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::MetadataExt;

    use proptest::prelude::*;

    use super::*;

    fn only_mount(line: &[u8]) -> MountEntry {
        let [mount] = parse(line).try_into().unwrap();
        mount
    }

    #[test]
    fn a_line_yields_the_same_fields_with_any_number_of_optional_ones() {
        let expected = MountEntry {
            id: 91,
            device: makedev(259, 300),
            root: Some("/@data".into()),
            mount_point: "/srv".into(),
            fs_type: "btrfs".to_owned(),
            source: "/dev/nvme0n1p2".into(),
            super_options: vec!["rw".to_owned(), "subvolid=5".to_owned()],
        };
        for tags in ["", " shared:7", " shared:7 master:1 unbindable future:x"] {
            let line = format!(
                "91 29 259:300 /@data /srv ro,noatime{tags} - btrfs /dev/nvme0n1p2 rw,subvolid=5\n"
            );
            assert_eq!(only_mount(line.as_bytes()), expected, "{tags}");
        }
    }

    #[test]
    fn escapes_are_decoded_once_in_every_field() {
        let mount =
            only_mount(br"1 1 0:9 /a\134040 /b\040-\040\011\012 rw - fuse.c\040d e\043 f=g\054h,i");
        assert_eq!(mount.root.unwrap(), Path::new(r"/a\040"));
        assert_eq!(mount.mount_point, Path::new("/b - \t\n"));
        assert_eq!(mount.fs_type, "fuse.c d");
        assert_eq!(mount.source, Path::new("e#"));
        assert_eq!(mount.super_options, ["f=g,h", "i"]);
    }

    #[test]
    fn a_backslash_that_begins_no_escape_stays() {
        for field in [r"\", r"a\04", r"\048", r"\400", r"\x2d", r"\\"] {
            assert_eq!(text(field.as_bytes()), field);
        }
    }

    #[test]
    fn a_source_may_be_empty_or_look_like_the_separator() {
        for source in ["", "-"] {
            let mount = only_mount(format!("1 1 0:9 / /a rw - tmpfs {source} rw").as_bytes());
            assert_eq!(mount.source, Path::new(source));
            assert_eq!(mount.super_options, ["rw"]);
        }
    }

    #[test]
    fn a_deleted_root_is_not_taken_for_a_directory_of_that_name() {
        let root = |root| only_mount(format!("1 1 8:1 {root} /a rw - xfs b rw").as_bytes()).root;
        assert_eq!(root("/old//deleted"), None);
        assert_eq!(root("/old/deleted"), Some("/old/deleted".into()));
    }

    #[test]
    fn neither_a_malformed_line_nor_a_latin_1_path_hides_other_mounts() {
        let table = parse(
            b"1 1 8:1 / /caf\xe9 rw - vfat /dev/sda1 rw\n\
              \n\
              2 1 8:2 / /no-separator rw xfs /dev/sda2 rw\n\
              3 1 8 / /no-minor rw - xfs /dev/sda3 rw\n\
              x 1 8:4 / /no-id rw - xfs /dev/sda4 rw\n\
              5 1 8:5 / /no-source rw - xfs\n\
              6 1 8:6 / /last rw - xfs /dev/sda6 rw",
        );
        let points = table.iter().map(|it| it.mount_point.as_os_str().as_bytes());
        assert_eq!(Vec::from_iter(points), [&b"/caf\xe9"[..], b"/last"]);
    }

    #[test]
    fn the_last_mount_on_a_path_hides_the_earlier_ones() {
        let table = parse(
            b"7 1 8:1 / /srv rw - xfs /dev/sda1 rw\n\
              3 7 0:9 / /srv rw - tmpfs none rw\n\
              9 3 8:2 / /srv/below rw - xfs /dev/sda2 rw\n",
        );
        let topmost = |path: &str| topmost_at(&table, path.as_ref()).map(|mount| mount.id);
        assert_eq!(topmost("/srv"), Some(3));
        assert_eq!(topmost("/srv/"), Some(3));
        assert_eq!(topmost("/srv/other"), None);
    }

    #[test]
    fn the_table_of_this_process_agrees_with_stat() {
        let table = read().unwrap();
        let proc = topmost_at(&table, "/proc".as_ref()).unwrap();
        assert_eq!(proc.fs_type, "proc");
        assert_eq!(proc.device, fs::metadata("/proc").unwrap().dev());
    }

    #[test]
    fn fstab_has_comments_any_blanks_and_optional_columns() {
        let entries = parse_fstab(
            b"# caf\xe9\n\
              \t #/dev/a /a ext4\n\
              \n\
              /dev/lonely\n\
              LABEL=b#1 \t /my\\040b  xfs\tro,noauto 0 2\n\
              /dev/c /c\r\n",
        );
        let entry = |mount_point: &str, options: &[&str]| FstabEntry {
            mount_point: mount_point.into(),
            options: options.iter().map(ToString::to_string).collect(),
        };
        let expected = [entry("/my b", &["ro", "noauto"]), entry("/c", &[])];
        assert_eq!(entries, expected);
    }

    proptest! {
        #[test]
        fn any_path_survives_the_escaping_of_the_kernel(name in any::<Vec<u8>>()) {
            let mut line = b"1 1 8:1 / /".to_vec();
            for byte in &name {
                match b" \t\n\\".contains(byte) {
                    true => line.extend(format!("\\{byte:03o}").bytes()),
                    false => line.push(*byte),
                }
            }
            line.extend(b" rw - xfs /dev/sda1 rw\n");
            let mount_point = only_mount(&line).mount_point;
            prop_assert_eq!(&mount_point.as_os_str().as_bytes()[1..], name);
        }
    }
}
