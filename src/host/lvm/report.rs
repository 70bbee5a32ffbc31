//! Runs and parses the JSON reports of `lvs`, `vgs` and `pvs`.

use std::path::PathBuf;

use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::{LvmError, run};
use crate::wait::Timeout;

/// The columns of a [`Listing`].
const LISTING_COLUMNS: &str = "lv_name,lv_attr,lv_tags,lv_size,lv_merging,lv_merge_failed,lv_snapshot_invalid,\
    origin,pool_lv,data_percent,metadata_percent,vg_free,vg_extent_size";

/// A row of a report, with LVM's names for the columns. Those that were not requested have their default.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Row {
    #[serde(deserialize_with = "name")]
    pub(crate) lv_name: String,
    /// lvs(8) explains the letters.
    lv_attr: String,
    lv_tags: String,
    #[serde(deserialize_with = "bytes")]
    pub(crate) lv_size: u64,
    pub(crate) lv_dm_path: String,
    #[serde(deserialize_with = "flag")]
    pub(crate) lv_merging: bool,
    #[serde(deserialize_with = "flag")]
    pub(crate) lv_merge_failed: bool,
    #[serde(deserialize_with = "flag")]
    pub(crate) lv_snapshot_invalid: bool,
    #[serde(deserialize_with = "name")]
    pub(crate) origin: String,
    #[serde(deserialize_with = "name")]
    pool_lv: String,
    #[serde(deserialize_with = "usage")]
    data_percent: Option<Usage>,
    #[serde(deserialize_with = "usage")]
    pub(super) metadata_percent: Option<Usage>,
    pub(super) seg_monitor: String,
    pub(crate) vg_name: String,
    #[serde(deserialize_with = "bytes")]
    pub(super) vg_size: u64,
    #[serde(deserialize_with = "bytes")]
    pub(crate) vg_free: u64,
    #[serde(deserialize_with = "bytes")]
    pub(crate) vg_extent_size: u64,
    pub(crate) pv_name: PathBuf,
}

/// How full a pool or snapshot is, in hundredths of a percent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Usage(u16);

impl Usage {
    pub(crate) fn from_percent(percent: u8) -> Self {
        Self(u16::from(percent) * 100)
    }

    pub(super) fn ratio(self) -> f64 {
        f64::from(self.0) / 10_000.0
    }

    pub(crate) fn percent(self) -> u8 {
        u8::try_from(self.0 / 100).unwrap_or(u8::MAX)
    }
}

impl Row {
    /// The letter at `index` of `lv_attr`: 0 is the type, 1 the permissions, 4 the state, 6 the target, 7 zeroing.
    fn attribute(&self, index: usize) -> Option<char> {
        self.lv_attr.chars().nth(index)
    }

    pub(crate) fn has_tag(&self, tag: &str) -> bool {
        self.lv_tags.split(',').any(|known| known == tag)
    }

    pub(crate) fn is_thin_pool(&self) -> bool {
        self.attribute(0) == Some('t')
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.attribute(1) == Some('r')
    }

    /// Whether the volume is active. Suspended counts as active, since LVM suspends a volume briefly to take a
    /// snapshot.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self.attribute(4), Some('a' | 's'))
    }

    pub(crate) fn zeroes_new_chunks(&self) -> bool {
        self.attribute(7) == Some('z')
    }

    /// The pool of a thin volume. The target type is checked, since a cached volume has a `pool_lv`, too.
    pub(crate) fn thin_pool(&self) -> Option<&str> {
        (self.attribute(6) == Some('t')).then_some(&self.pool_lv)
    }

    /// The fuller of data and metadata; `None` if the volume is inactive.
    pub(crate) fn usage(&self) -> Option<Usage> {
        self.data_percent.max(self.metadata_percent)
    }

    /// Unused data space of a pool or a thin volume; `None` if it is inactive.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let unused = Usage::from_percent(100)
            .0
            .saturating_sub(self.data_percent?.0);
        u64::try_from(u128::from(self.lv_size) * u128::from(unused) / 10_000).ok()
    }

    /// The size that a volume of `size` bytes gets in this group.
    pub(crate) fn whole_extents(&self, size: u64) -> u64 {
        let extent = self.vg_extent_size.max(1);
        size.div_ceil(extent).saturating_mul(extent)
    }
}

/// All logical volumes of a group, with the hidden ones.
#[derive(Debug, Default)]
pub(crate) struct Listing(pub(crate) Vec<Row>);

impl Listing {
    pub(crate) fn of(group: &str) -> Result<Self, LvmError> {
        query("lvs", LISTING_COLUMNS, &["-a", "--", group]).map(Self)
    }

    pub(crate) fn find(&self, name: &str) -> Option<&Row> {
        self.0.iter().find(|row| row.lv_name == name)
    }
}

/// Runs `lvs`, `vgs` or `pvs` for these `columns`, with sizes in bytes, and returns its rows.
pub(super) fn query(
    program: &'static str,
    columns: &str,
    selection: &[&str],
) -> Result<Vec<Row>, LvmError> {
    let format = [
        "--reportformat",
        "json",
        "--units",
        "b",
        "--nosuffix",
        "-o",
        columns,
    ];
    let report = run(
        program,
        &[&format, selection].concat(),
        Timeout::Storage.get(),
    )?;
    parse(&report, program.trim_end_matches('s'), columns).ok_or(LvmError::BadReport { program })
}

/// The rows of `section` (`lv`, `vg` or `pv`). `None` if the report is malformed or a row lacks a requested column.
fn parse(report: &str, section: &str, columns: &str) -> Option<Vec<Row>> {
    let report: Value = serde_json::from_str(report).ok()?;
    let row = |row: &Value| {
        let is_complete = columns.split(',').all(|column| row.get(column).is_some());
        Row::deserialize(row).ok().filter(|_| is_complete)
    };
    report["report"][0][section]
        .as_array()?
        .iter()
        .map(row)
        .collect()
}

/// LVM puts the names of hidden volumes in brackets.
fn name<'de, D: Deserializer<'de>>(value: D) -> Result<String, D::Error> {
    Ok(String::deserialize(value)?
        .trim_matches(['[', ']'])
        .to_owned())
}

fn bytes<'de, D: Deserializer<'de>>(value: D) -> Result<u64, D::Error> {
    String::deserialize(value)?
        .parse()
        .map_err(D::Error::custom)
}

/// Parses a flag column. A value that LVM reports as unknown, as for an inactive or thin volume, counts as `false`.
fn flag<'de, D: Deserializer<'de>>(value: D) -> Result<bool, D::Error> {
    Ok(!["", "0", "-1", "unknown"].contains(&String::deserialize(value)?.as_str()))
}

/// Parses a percentage such as `12.34` into hundredths. An empty field, as of an inactive volume, gives `None`.
fn usage<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Usage>, D::Error> {
    let text = String::deserialize(value)?;
    let digits = text
        .split_once('.')
        .map(|(whole, rest)| format!("{whole}{rest:0<2.2}"));
    Ok(digits.and_then(|digits| digits.parse().ok()).map(Usage))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(rows: &str, columns: &str) -> Option<Vec<Row>> {
        parse(
            &format!(r#"{{"report": [{{"lv": [{rows}]}}]}}"#),
            "lv",
            columns,
        )
    }

    #[test]
    fn a_report_needs_every_requested_column() {
        let columns = "lv_name,lv_size";
        let good = rows(r#"{"lv_name":"[a]", "lv_size":"8192"}"#, columns).unwrap();
        assert_eq!((good[0].lv_name.as_str(), good[0].lv_size), ("a", 8192));
        assert!(rows("", columns).unwrap().is_empty());
        for bad in [
            r#"{"lv_name":"a"}"#,
            r#"{"lv_name":"a", "lv_size":"8k"}"#,
            "{",
        ] {
            assert!(rows(bad, columns).is_none(), "{bad}");
        }
        assert!(parse(r#"{"report":[]}"#, "lv", columns).is_none());
    }

    #[test]
    fn a_cached_volume_is_not_thin() {
        let both = r#"{"lv_attr":"Cwi-aoC---", "pool_lv":"[fast]"}, {"lv_attr":"Vwi-aotz--", "pool_lv":"pool"}"#;
        let both = rows(both, "lv_attr,pool_lv").unwrap();
        assert_eq!(
            [both[0].thin_pool(), both[1].thin_pool()],
            [None, Some("pool")]
        );
    }
}
