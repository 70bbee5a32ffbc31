//! Identity of a backing device or file that stays the same when it gets another name
//! (docs/dev/design.md#disk-identity).
//!
//! An identity is one readable line whose first word is the kind of device: `LV 3xgPqk-…`,
//! `file 4711 of 2026-12-20T07:11:22.159Z`, `disk naa.5000c500a1b2c3d4`. If the system offers nothing of that
//! kind, the identity is unknown, and the disk is recognised by its content alone.

use core::fmt;

use super::ids::ResourceId;

/// Identity of a backing device; unknown by default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DeviceIdentity(String);

/// The kind of a whole disk, which its hardware identifies. One disk may have several such ids.
const DISK: &str = "disk";

impl DeviceIdentity {
    /// Greatest length of an identity in bytes: the metadata have this much room for each.
    pub const LEN_MAX: usize = 160;

    /// The identity `id` of a device of this `kind` (one word); unknown if `id` is blank. If it is too long, a
    /// hash of the whole replaces its end.
    pub fn new(kind: &str, id: &str) -> Self {
        let id: Vec<_> = id
            .split(|it: char| it.is_whitespace() || it.is_control())
            .collect();
        let id = id
            .into_iter()
            .filter(|word| !word.is_empty())
            .collect::<Vec<_>>()
            .join(" ");
        if id.is_empty() {
            return Self::default();
        }
        let mut text = format!("{kind} {id}");
        if text.len() > Self::LEN_MAX {
            let hash = format!("~{:016x}", ResourceId::of_name(&text).0);
            let mut end = Self::LEN_MAX - hash.len();
            while !text.is_char_boundary(end) {
                end -= 1;
            }
            text.truncate(end);
            text += &hash;
        }
        Self(text)
    }

    /// Reads what [`Self::as_text`] returned; unknown if it is too long.
    pub fn from_text(text: &str) -> Self {
        match text.len() <= Self::LEN_MAX {
            true => Self(text.to_owned()),
            false => Self::default(),
        }
    }

    /// The identity as one line; empty if it is unknown.
    pub fn as_text(&self) -> &str {
        &self.0
    }

    /// Whether the identity is known.
    pub fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether the identity tells this device from others. That of a plain dm-crypt mapping, `mapped CRYPT-…`, does
    /// not: it has only the name under which the mapping was opened, which another device may get, too.
    pub(crate) fn is_unique(&self) -> bool {
        self.is_known() && !self.0.starts_with("mapped CRYPT-")
    }

    /// Whether this is certainly another device than `other`. After a kernel update, a disk may be identified
    /// by another one of its ids; two ids of different schemes therefore prove nothing.
    pub fn is_other_than(&self, other: &Self) -> bool {
        // The scheme of a whole disk's id is the part before the first dot, such as `naa`. Other kinds have none.
        let scheme = |it: &Self| {
            let id = it.0.strip_prefix(DISK)?.trim_start();
            Some(id.split('.').next().unwrap_or(id).to_owned())
        };
        let comparable = match (scheme(self), scheme(other)) {
            (Some(own), Some(others)) => own == others,
            _ => true,
        };
        self.is_known() && other.is_known() && self != other && comparable
    }
}

impl fmt::Display for DeviceIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.is_known() {
            true => &self.0,
            false => "not known",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_certainly_another_device_counts_as_one() {
        let unknown = DeviceIdentity::default();
        let lv = DeviceIdentity::new("LV", "3xgPqk-aaaa");
        let made_anew = DeviceIdentity::new("LV", "Zb81ss-aaaa");
        let file = DeviceIdentity::new("file", "11 of 2026-12-20T07:11:22.159Z");
        assert!(lv.is_other_than(&made_anew) && lv.is_other_than(&file));
        assert!(!lv.is_other_than(&lv.clone()));
        assert!(!lv.is_other_than(&unknown) && !unknown.is_other_than(&lv));
        let by = |id| DeviceIdentity::new("disk", id);
        assert!(by("naa.5000c500a1b2c3d4").is_other_than(&by("naa.5000c500a1b2c3d5")));
        // The same disk, before and after a kernel that prefers another of its names.
        assert!(!by("naa.5000c500a1b2c3d4").is_other_than(&by("t10.ATA Samsung SSD")));
        assert!(by("naa.5000c500a1b2c3d4").is_other_than(&lv));
    }

    #[test]
    fn a_line_has_no_gaps_and_fits_its_place() {
        let vpd = "t10.ATA     Samsung SSD 860\n   S3Z9NB0K";
        let disk = DeviceIdentity::new("disk", vpd);
        assert_eq!(disk.as_text(), "disk t10.ATA Samsung SSD 860 S3Z9NB0K");
        assert!(!DeviceIdentity::new("disk", " \n").is_known());
        let long = |end| DeviceIdentity::new("disk", &format!("t10.{}{end}", "ä".repeat(100)));
        assert!(long("1").as_text().len() <= DeviceIdentity::LEN_MAX);
        assert!(long("1").is_other_than(&long("2")));
        assert_eq!(DeviceIdentity::from_text(long("1").as_text()), long("1"));
    }
}
