//! The space of a *pool*: a volume group, a thin pool or a filesystem in which a host keeps replicas.
//!
//! Sparse files and thin volumes take their space only when it is written to. What they may still take is *promised*.
//! A pool is *overcommitted* if it has promised more than it can give. This file has the figures that `status` shows,
//! and their words.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::text::{duration, size, size_word};
use crate::{Code, Problem};

/// What a pool is made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PoolKind {
    /// An LVM volume group with thick volumes.
    VolumeGroup,
    /// An LVM thin pool.
    ThinPool,
    /// A filesystem with image files.
    Filesystem,
}

/// One pool of one host.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PoolStatus {
    /// Its host.
    pub node: String,
    /// `VG`, `VG/POOL` or a mount point.
    pub name: String,
    /// What it is made of.
    pub kind: PoolKind,
    /// Its size, without blocks that are reserved for root. `None`: it cannot be read.
    pub size_bytes: Option<u64>,
    /// How much of that is free.
    pub free_bytes: Option<u64>,
    /// How much its volumes may still take.
    pub promised_bytes: Option<u64>,
    /// How much LVM can still add to it automatically.
    pub growth_bytes: u64,
    /// How full the metadata of a thin pool are, from 0 to 1.
    pub metadata_used_ratio: Option<f64>,
    /// When it will be full at the present rate. `None`: it is not filling.
    pub full_in_seconds: Option<u64>,
    /// The id of its problem, if it has one.
    #[schemars(with = "Option<String>")]
    pub problem: Option<Code>,
    /// Why it cannot be read.
    pub why_unknown: Option<String>,
}

impl PoolStatus {
    /// A pool without a host or any figures yet.
    pub fn new(name: impl Into<String>, kind: PoolKind) -> Self {
        Self {
            node: String::new(),
            name: name.into(),
            kind,
            size_bytes: None,
            free_bytes: None,
            promised_bytes: None,
            growth_bytes: 0,
            metadata_used_ratio: None,
            full_in_seconds: None,
            problem: None,
            why_unknown: None,
        }
    }

    /// A pool that cannot be read.
    pub fn unknown(name: impl Into<String>, kind: PoolKind, why: impl ToString) -> Self {
        Self {
            why_unknown: Some(why.to_string()),
            ..Self::new(name, kind)
        }
    }

    /// The bytes that it can still give, with automatic growth.
    pub fn room_bytes(&self) -> Option<u64> {
        Some(self.free_bytes?.saturating_add(self.growth_bytes))
    }

    /// Whether it is known to have promised more than it can give.
    pub fn is_overcommitted(&self) -> bool {
        self.promised_bytes > self.room_bytes()
    }

    /// Its line in `status`.
    pub(crate) fn line(&self) -> String {
        let mut line = format!("pool {}:{}", self.node, self.name);
        let Some((free, all)) = self.free_bytes.zip(self.size_bytes) else {
            return line + "  free:unknown";
        };
        let [free, all, promised] = [free, all, self.promised_bytes.unwrap_or(0)].map(size_word);
        line += &format!("  free:{free}/{all}  promised:{promised}");
        line.extend(
            (self.metadata_used_ratio).map(|used| format!("  metadata:{:.0}%", used * 100.0)),
        );
        line.extend((self.full_in_seconds).map(|time| format!("  full-in:{}", duration(time))));
        line
    }

    /// Its problem in words.
    pub fn warning(&self) -> Option<Problem> {
        let (id, node, name) = (self.problem?, &self.node, &self.name);
        let subject = match self.kind {
            PoolKind::VolumeGroup => format!("the volume group {name} on {node}"),
            PoolKind::ThinPool => format!("the thin pool {name} on {node}"),
            PoolKind::Filesystem => format!("the filesystem {name} on {node}"),
        };
        let Some((free, all)) = self.free_bytes.zip(self.size_bytes) else {
            let what = match id {
                Code::PoolFilling => format!("{subject} was filling up, and cannot be read now"),
                _ => format!("the free space of {subject} is unknown"),
            };
            let problem = Problem::new(id, what).why(self.why_unknown.clone().unwrap_or_default());
            return Some(problem.steps([format!("on {node}: repair the storage of {name}")]));
        };
        let used = 1.0 - free as f64 / all.max(1) as f64;
        // Of a thin pool's data and metadata, the fuller one is reported.
        let metadata = self.metadata_used_ratio.filter(|metadata| *metadata > used);
        let (level, remedy) = match (metadata, self.kind) {
            (Some(metadata), _) => (
                format!("has used {:.0} % of its metadata", metadata * 100.0),
                format!("lvextend --poolmetadatasize +512m {name}"),
            ),
            (None, PoolKind::ThinPool) => (
                format!("is {:.0} % full", used * 100.0),
                // Half of the pool's size, in MiB.
                format!("lvextend -L +{}m {name}", all.div_ceil(2 << 20)),
            ),
            (None, _) => (
                format!("is {:.0} % full", used * 100.0),
                format!("free some space in {name}, or enlarge it"),
            ),
        };
        let forecast = match self.full_in_seconds {
            _ if free == 0 => String::new(),
            Some(time) => format!(
                ", and will be full in {} at the present rate",
                duration(time)
            ),
            None => ", and is not filling at present".to_owned(),
        };
        let [free, promised] = [free, self.promised_bytes.unwrap_or(0)].map(size);
        let why = format!(
            "{free} are free, and its volumes may take {promised} more; in a full pool, writes wait or fail"
        );
        let steps = [
            format!("on {node}: {remedy}"),
            "or remove snapshots, or trim the guests' disks".to_owned(),
        ];
        Some(
            Problem::new(id, format!("{subject} {level}{forecast}"))
                .why(why)
                .steps(steps),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn thin(metadata: f64) -> PoolStatus {
        PoolStatus {
            node: "kvm-b".to_owned(),
            size_bytes: Some(100 << 30),
            free_bytes: Some(15 << 30),
            promised_bytes: Some(40 << 30),
            metadata_used_ratio: Some(metadata),
            full_in_seconds: Some(5400),
            problem: Some(Code::PoolFilling),
            ..PoolStatus::new("vg0/thin", PoolKind::ThinPool)
        }
    }

    #[test]
    fn a_pool_is_one_line() {
        assert_eq!(
            thin(0.12).line(),
            "pool kvm-b:vg0/thin  free:15.0GiB/100GiB  promised:40.0GiB  metadata:12%  full-in:1h30m"
        );
        let unknown = PoolStatus::unknown("/srv", PoolKind::Filesystem, "it hangs");
        assert!(unknown.line().ends_with("/srv  free:unknown"));
    }

    #[test]
    fn the_warning_says_when_and_extends_the_fuller_part() {
        let data = thin(0.12).warning().unwrap();
        assert_eq!(
            data.what,
            "the thin pool vg0/thin on kvm-b is 85 % full, and will be full in 1h30m at the present rate"
        );
        assert_eq!(&*data.next[0], "on kvm-b: lvextend -L +51200m vg0/thin");
        let metadata = thin(0.9).warning().unwrap();
        assert!(metadata.what.contains("90 % of its metadata"));
        assert!(metadata.next[0].contains("--poolmetadatasize"));
    }
}
