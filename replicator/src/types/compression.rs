//! The setting `[net] compression`, and the bytes that a data link has saved.

use core::ops::AddAssign;
use schemars::JsonSchema;

use serde::{Deserialize, Serialize};

/// How a node compresses large payloads for its peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// Not at all.
    #[default]
    Off,
    /// With LZ4, while that pays.
    Lz4,
}

impl Compression {
    /// Fastest link on which compression pays, in bytes a second: a little above 2.5 Gbit/s. One core compresses no
    /// more than two or three times as much.
    pub const LINK_RATE_MAX: u64 = 320 << 20;
}

/// Whether a node compresses what it sends for a resource, or why not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CompressionState {
    /// `[net] compression` is off.
    Off,
    /// Large payloads are compressed while they wait for the link.
    #[default]
    On,
    /// The link has lately been too fast for compression to pay.
    FastLink,
    /// The peer runs a version that cannot decompress.
    OldPeer,
    /// The resource has no connection to the peer.
    Disconnected,
}

impl CompressionState {
    /// All states.
    pub const ALL: &[Self] = &[
        Self::Off,
        Self::On,
        Self::FastLink,
        Self::OldPeer,
        Self::Disconnected,
    ];

    /// Its name in metrics and JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::On => "on",
            Self::FastLink => "fast-link",
            Self::OldPeer => "old-peer",
            Self::Disconnected => "disconnected",
        }
    }
}

/// Payload that has been sent in fewer bytes than it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Savings {
    /// Zeroes of which only the length was sent.
    pub zero_bytes: u64,
    /// Bytes that were sent compressed, counted before the compression.
    pub input_bytes: u64,
    /// The same data, counted after the compression.
    pub output_bytes: u64,
}

impl AddAssign for Savings {
    fn add_assign(&mut self, more: Self) {
        self.zero_bytes = self.zero_bytes.saturating_add(more.zero_bytes);
        self.input_bytes = self.input_bytes.saturating_add(more.input_bytes);
        self.output_bytes = self.output_bytes.saturating_add(more.output_bytes);
    }
}
