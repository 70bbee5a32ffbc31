//! Names, creates and changes one logical volume.
//!
//! Creation has two steps, so that an interrupted command can be repeated safely. A new volume carries an LVM tag until
//! the caller *commits* it, and only a volume with that tag may be reused.

use std::fmt;
use std::path::Path;

use super::report::{Row, query};
use super::{LvmError, PoolDefect, change};
use crate::sysfs::{attribute, block_device};

/// Tag of volumes that were created here and do not serve yet. Only these are reused after an interrupted command.
const NEW_TAG: &str = "twinblk.new";

/// A logical volume by its name. It is displayed as `VG/LV`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Volume {
    /// Its volume group.
    pub group: String,
    /// Its name in the group.
    pub name: String,
}

/// What exists under the name of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// The name is free.
    Nothing,
    /// A volume that an earlier command created here, but did not commit.
    New,
    /// Like [`Self::New`], but with another size.
    NewOfOtherSize,
    /// Another volume, which belongs to somebody.
    Other,
}

/// Where a snapshot keeps the data that are overwritten in its origin.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SnapshotSpace {
    ThinPool,
    /// Extents of its own, in chunks of LVM's default size unless one is given.
    Thick {
        bytes: u64,
        chunk_kib: Option<u32>,
    },
}

impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.group, self.name)
    }
}

impl Volume {
    /// The volume `name` in `group`.
    pub fn new(group: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            name: name.into(),
        }
    }

    /// The volume at `path`; `None` if that names none. A name that begins like an option is refused, since root runs
    /// LVM with it.
    pub fn of(path: &Path) -> Option<Self> {
        let (group, name) = split_path(path.to_str()?)?;
        (is_name(&group) && is_name(&name)).then_some(Self { group, name })
    }

    /// The active volume to which `path` leads under any name, such as one in /dev/disk/by-id.
    pub fn behind(path: &Path) -> Option<Self> {
        let device = block_device(path)?;
        attribute(&device, "dm/uuid").filter(|uuid| uuid.starts_with("LVM-"))?;
        Self::of(&Path::new("/dev/mapper").join(attribute(&device, "dm/name")?))
    }

    /// The volume in the same group whose name has this suffix.
    pub(crate) fn with_suffix(&self, suffix: &str) -> Self {
        Self::new(&self.group, format!("{}{suffix}", self.name))
    }

    /// The thin pool that the volume is in; `None` if it is thick.
    pub fn thin_pool(&self) -> Result<Option<String>, LvmError> {
        Ok(self.row("pool_lv,lv_attr")?.thin_pool().map(str::to_owned))
    }

    /// Free bytes of this volume as a thin pool. Refuses anything else, and a pool that is unfit for replicas.
    pub fn free_in_thin_pool(&self) -> Result<u64, LvmError> {
        let row = self.row("lv_attr,lv_size,data_percent")?;
        free_in_pool(&row).map_err(|defect| LvmError::UnfitPool(self.clone(), defect))
    }

    /// Whether the volume exists, and is left from an interrupted creation with `size` bytes.
    pub fn lookup(&self, size: u64) -> Result<Found, LvmError> {
        let rows = query(
            "lvs",
            "lv_name,lv_tags,lv_size,vg_extent_size",
            &["--", &self.group],
        )?;
        let row = rows.iter().find(|row| row.lv_name == self.name);
        Ok(row.map_or(Found::Nothing, |row| classify(row, size)))
    }

    /// Creates the volume. It counts as [`Found::New`] until [`Self::commit`].
    pub fn create(&self, size: u64, thin_pool: Option<&str>) -> Result<(), LvmError> {
        change(
            "lvcreate",
            &self.create_arguments(&format!("{size}b"), thin_pool),
        )
    }

    /// The command of [`Self::create`] as an administrator would type it.
    pub fn create_command(&self, size: u64, thin_pool: Option<&str>) -> String {
        let size = format!("{size}b");
        format!(
            "lvcreate {}",
            self.create_arguments(&size, thin_pool).join(" ")
        )
    }

    /// The arguments of `lvcreate`. Signatures that an earlier volume left are wiped, so that they do not look like
    /// data.
    fn create_arguments<'a>(&'a self, size: &'a str, thin_pool: Option<&'a str>) -> Vec<&'a str> {
        let mut words = vec!["--yes", "--wipesignatures", "y", "--addtag", NEW_TAG];
        words.extend(["-n", &self.name]);
        match thin_pool {
            Some(pool) => words.extend(["-V", size, "--thinpool", pool]),
            None => words.extend(["-L", size]),
        }
        words.extend(["--", &self.group]);
        words
    }

    /// Ends its creation: from now on the volume is like any other.
    pub fn commit(&self) -> Result<(), LvmError> {
        self.remove_tag(NEW_TAG)
    }

    /// Extends the volume to `size` bytes. LVM refuses a smaller size.
    pub fn extend(&self, size: u64) -> Result<(), LvmError> {
        self.change("lvextend", &["-L", &format!("{size}b")])
    }

    /// The command of [`Self::extend`] as an administrator would type it.
    pub fn extend_command(&self, size: u64) -> String {
        format!("lvextend -L {size}b {self}")
    }

    /// Gives the volume another name in its group. LVM refuses one that is taken.
    pub fn rename(&self, name: &str) -> Result<(), LvmError> {
        change("lvrename", &["--", &self.group, &self.name, name])
    }

    /// Removes the volume with its data.
    pub fn remove(&self) -> Result<(), LvmError> {
        self.change("lvremove", &["--yes"])
    }

    /// Activates the volume. A pending merge begins with that.
    pub fn activate(&self) -> Result<(), LvmError> {
        self.change("lvchange", &["-ay"])
    }

    /// Fails while the volume is open.
    pub(crate) fn deactivate(&self) -> Result<(), LvmError> {
        self.change("lvchange", &["--yes", "-an"])
    }

    pub(crate) fn add_tag(&self, tag: &str) -> Result<(), LvmError> {
        self.change("lvchange", &["--addtag", tag])
    }

    pub(crate) fn remove_tag(&self, tag: &str) -> Result<(), LvmError> {
        self.change("lvchange", &["--deltag", tag])
    }

    /// Creates the snapshot `name` of this volume. It has its `tag` from the start.
    pub(crate) fn snapshot(
        &self,
        name: &str,
        tag: &str,
        space: SnapshotSpace,
        is_read_only: bool,
    ) -> Result<(), LvmError> {
        let mut words = vec!["--yes", "--snapshot", "--addtag", tag, "-n", name];
        if is_read_only {
            words.extend(["--permission", "r"]);
        }
        let (size, chunk);
        match space {
            // LVM skips the activation of thin snapshots by default, so this one could not be read.
            SnapshotSpace::ThinPool => words.extend(["--setactivationskip", "n"]),
            SnapshotSpace::Thick { bytes, chunk_kib } => {
                (size, chunk) = (format!("{bytes}b"), chunk_kib.map(|kib| format!("{kib}k")));
                words.extend(["-L", &size]);
                words.extend(chunk.iter().flat_map(|chunk| ["--chunksize", chunk]));
            }
        }
        self.change("lvcreate", &words)
    }

    /// Requests the merge of this snapshot into its origin. If the origin is inactive or open, the merge begins at its
    /// next activation.
    pub(crate) fn merge(&self) -> Result<(), LvmError> {
        self.change("lvconvert", &["--yes", "--merge"])
    }

    /// Queries these `lvs` columns for the volume.
    pub(super) fn row(&self, columns: &str) -> Result<Row, LvmError> {
        let row = query("lvs", columns, &["--", &self.to_string()])?.pop();
        row.ok_or_else(|| LvmError::NoVolume(self.clone()))
    }

    fn change(&self, program: &'static str, options: &[&str]) -> Result<(), LvmError> {
        change(program, &[options, &["--", &self.to_string()]].concat())
    }
}

fn classify(row: &Row, size: u64) -> Found {
    match (row.has_tag(NEW_TAG), row.lv_size == row.whole_extents(size)) {
        (false, _) => Found::Other,
        (true, true) => Found::New,
        (true, false) => Found::NewOfOtherSize,
    }
}

/// Free bytes of a thin pool. A pool that does not zero new chunks is refused, since unwritten blocks must read as
/// zeroes on both replicas.
fn free_in_pool(row: &Row) -> Result<u64, PoolDefect> {
    if !row.is_thin_pool() {
        Err(PoolDefect::NotThin)
    } else if !row.zeroes_new_chunks() {
        Err(PoolDefect::NotZeroing)
    } else {
        row.free_bytes().ok_or(PoolDefect::Inactive)
    }
}

/// Whether it is a valid name by lvm(8).
pub fn is_name(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+_.-".contains(&byte);
    !text.is_empty()
        && !text.starts_with('-')
        && text != "."
        && text != ".."
        && text.bytes().all(allowed)
}

/// Volume group and name of the logical volume at `path`, which is `/dev/VG/LV` or `/dev/mapper/VG-LV`.
pub fn split_path(path: &str) -> Option<(String, String)> {
    const NON_LVM_DIRECTORIES: [&str; 8] = [
        "disk", "md", "zvol", "block", "loop", "mapper", "drbd", "shm",
    ];
    let below = path.strip_prefix("/dev/")?;
    let (group, volume) = below.split_once('/')?;
    if group == "mapper" {
        // A single dash separates group and name; dashes within them are doubled.
        let halves = volume.replace("--", "\0");
        let (group, volume) = halves.split_once('-')?;
        let own = |text: &str| text.replace('\0', "-");
        return Some((own(group), own(volume)));
    }
    let is_volume = !NON_LVM_DIRECTORIES.contains(&group) && !volume.contains('/');
    is_volume.then(|| (group.to_owned(), volume.to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn what_begins_like_an_option_is_no_volume() {
        let name = |path: &str| Volume::of(Path::new(path)).map(|it| (it.group, it.name));
        let named = |group: &str, name: &str| Some((group.to_owned(), name.to_owned()));
        assert_eq!(name("/dev/vg0/vm-web.md"), named("vg0", "vm-web.md"));
        assert_eq!(name("/dev/mapper/vg0-vm--web"), named("vg0", "vm-web"));
        for path in [
            "/dev/mapper/----config=log{file=x}-y",
            "/dev/--config=x/y",
            "/dev/vg0/--help",
            "/dev/vg0/a b",
            "/dev/vg0/..",
            "/dev/sda3",
        ] {
            assert_eq!(name(path), None, "{path}");
        }
    }

    #[test]
    fn only_an_uncommitted_volume_of_the_same_size_is_reused() {
        for (tags, size, expected) in [
            ("x,twinblk.new", "8192", Found::New),
            ("twinblk.new", "12288", Found::NewOfOtherSize),
            ("twinblk.newer", "8192", Found::Other),
            ("", "8192", Found::Other),
        ] {
            let row = json!({"lv_tags": tags, "lv_size": size, "vg_extent_size": "4096"});
            assert_eq!(
                classify(&from_value(row).unwrap(), 5000),
                expected,
                "{tags}"
            );
        }
    }

    #[test]
    fn only_an_active_thin_pool_that_zeroes_has_room() {
        let free = |attributes: &str, used: &str| {
            let row = json!({"lv_attr": attributes, "lv_size": "40000", "data_percent": used});
            free_in_pool(&from_value(row).unwrap())
        };
        assert_eq!(free("twi-aotz--", "25.50"), Ok(29_800));
        assert_eq!(free("twi-aot---", "25.50"), Err(PoolDefect::NotZeroing));
        assert_eq!(free("twi---tz--", ""), Err(PoolDefect::Inactive));
        assert_eq!(free("Vwi-aotz--", "25.50"), Err(PoolDefect::NotThin));
    }
}
