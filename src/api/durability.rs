//! The status of how a node makes a write durable on each disk: by the flag FUA (force unit access), or by a write and
//! a flush of the whole cache, which is slower.
//!
//! FUA is used only if every layer below the disk is known to honour it, so this explains commits that became slower
//! after `lvconvert`, for example.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How a node makes a single write to one of its disks durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DurabilityStatus {
    /// Name of the resource.
    pub resource: String,
    /// The volume whose data the disk holds; `null` for the metadata.
    pub volume: Option<u32>,
    /// Whether a write with FUA may replace a write and a flush.
    pub fua: bool,
    /// Why, for people.
    pub reason: String,
}

impl DurabilityStatus {
    /// A disk that uses FUA, unless there is a `flush_reason`.
    pub fn new(resource: String, volume: Option<u32>, flush_reason: Option<String>) -> Self {
        Self {
            resource,
            volume,
            fua: flush_reason.is_none(),
            reason: flush_reason
                .unwrap_or_else(|| "all its layers are known to honour it".to_owned()),
        }
    }

    /// Its line in `status --verbose`.
    pub fn line(&self) -> String {
        let disk = match self.volume {
            Some(volume) => format!("{}/{volume}", self.resource),
            None => format!("the metadata of {}", self.resource),
        };
        let method = if self.fua { "FUA" } else { "flushes" };
        format!("durability: {disk} uses {method}, since {}\n", self.reason)
    }
}
