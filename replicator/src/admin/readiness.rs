//! What hosts tell each other, and `guest protect`, about their readiness for a guest or service.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::problem::Problem;

/// A request about readiness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum ReadinessStep {
    /// Could this node run the guest or service of `resource` now? Answered by a [`ReadinessReport`].
    Assess { resource: String },
    /// Could this node run `domain` as the node `home` defines it? Those of the report's `remedies` that are `agreed`
    /// are carried out first. Answered by a [`ReadinessReport`].
    Prepare {
        domain: String,
        home: String,
        agreed: Vec<String>,
    },
    /// Answered by the length and a checksum of each of these files.
    Fingerprints { paths: Vec<String> },
    /// Answered by a [`GuestDescription`].
    Describe { domain: String },
    /// Send one of the description's `files`, which must still have `len` bytes. They follow one line of progress.
    SendFile {
        domain: String,
        path: String,
        len: u64,
    },
}

/// Whether a host could run a guest or service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ReadinessReport {
    /// Why a start would fail now.
    pub obstacles: Vec<Problem>,
    /// All other problems.
    pub warnings: Vec<Problem>,
    /// What the host could do about them, as the steps of a plan.
    pub remedies: Vec<String>,
    /// Whether an obstacle would remain after those.
    pub needs_operator: bool,
}

/// A guest, for the other host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GuestDescription {
    /// Its definition for the next start, without secrets.
    pub definition: String,
    /// Each local file that it only reads, by path.
    pub files: BTreeMap<String, GuestFile>,
}

/// A file that can be copied to the other host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GuestFile {
    /// Its length in bytes.
    pub len: u64,
    /// Its permissions.
    pub mode: u32,
    /// Name of its owner.
    pub user: String,
    /// Name of its group.
    pub group: String,
}
