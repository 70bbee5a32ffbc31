//! The status of compression on the replication link: whether a node compresses, why not, and how much it has saved.
//!
//! This explains a resync that is slow although `[net] compression` is on.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::text::size;
use replicator::types::{CompressionState, Savings};

/// How this node sends the data of one resource to its peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CompressionStatus {
    /// The resource.
    pub resource: String,
    /// Whether it compresses, or why not.
    pub state: CompressionState,
    /// What it has saved since the daemon started.
    #[serde(flatten)]
    pub saved: Savings,
}

impl CompressionStatus {
    /// Puts the fields together.
    pub fn new(resource: String, state: CompressionState, saved: Savings) -> Self {
        Self {
            resource,
            state,
            saved,
        }
    }

    /// One line about all these resources; `None` if compression is off.
    pub fn summary(all: &[Self]) -> Option<String> {
        let has = |state| all.iter().any(|status| status.state == state);
        let is_off = |status: &Self| status.state == CompressionState::Off;
        let state = if all.iter().all(is_off) {
            return None;
        } else if has(CompressionState::OldPeer) {
            "not used, since the peer does not offer it"
        } else if has(CompressionState::FastLink) {
            "paused where the link is fast"
        } else if has(CompressionState::On) {
            "on"
        } else {
            "not used, since the peer is not connected"
        };
        let mut saved = Savings::default();
        all.iter().for_each(|status| saved += status.saved);
        let (input, output) = (size(saved.input_bytes), size(saved.output_bytes));
        Some(match saved.input_bytes {
            0 => format!("compression: {state}; this node has compressed nothing yet\n"),
            _ => format!("compression: {state}; this node has sent {input} as {output}\n"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(all: &[(CompressionState, u64)]) -> Option<String> {
        let status = |&(state, gib): &(CompressionState, u64)| {
            let saved = Savings {
                zero_bytes: 5,
                input_bytes: gib << 30,
                output_bytes: gib << 29,
            };
            CompressionStatus::new("vm".to_owned(), state, saved)
        };
        CompressionStatus::summary(&Vec::from_iter(all.iter().map(status)))
    }

    #[test]
    fn one_line_says_what_all_resources_save_or_why_they_do_not() {
        use CompressionState::{Disconnected, FastLink, Off, OldPeer, On};
        assert_eq!((summary(&[]), summary(&[(Off, 1)])), (None, None));
        assert_eq!(
            summary(&[(On, 1), (On, 3)]).unwrap(),
            "compression: on; this node has sent 4.0 GiB as 2.0 GiB\n"
        );
        assert_eq!(
            summary(&[(On, 0), (FastLink, 0)]).unwrap(),
            "compression: paused where the link is fast; this node has compressed nothing yet\n"
        );
        assert!(summary(&[(OldPeer, 0)]).unwrap().contains("not offer"));
        assert!(
            summary(&[(Disconnected, 1)])
                .unwrap()
                .contains("not connected")
        );
    }
}
