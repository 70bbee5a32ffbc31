//! The status of a *mapped* volume: one that its host uses itself, as a block device `/dev/nbdN` (`twinadm map`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The block device of a mapped volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MappedDevice {
    /// Its stable path, `/dev/twinblk/RES/VOL`. A device that has failed no longer has it.
    pub path: String,
    /// The kernel's name for it, `/dev/nbdN`.
    pub device: String,
    /// What happens to its requests.
    pub state: MappingState,
}

/// What happens to the requests of a mapped device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MappingState {
    /// They reach the volume.
    Connected,
    /// They wait until this node serves the volume again.
    Waiting,
    /// They fail, for good. The device disappears when it is unmounted and closed.
    Failed,
}
