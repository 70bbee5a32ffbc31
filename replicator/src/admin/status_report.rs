//! The open successor of [`Status`], which outside programs construct. It has the same form in JSON, with more fields.

use serde::{Deserialize, Serialize};

use super::operation::Operation;
use super::status::Status;

/// The state of the cluster and its resources, as one node knows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(title = "Status")
)]
#[non_exhaustive]
pub struct StatusReport {
    /// The fields of version 0.2.0.
    #[serde(flatten)]
    pub status: Status,
    /// The running and interrupted operations of both hosts; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<Operation>,
}

impl From<Status> for StatusReport {
    fn from(status: Status) -> Self {
        Self {
            status,
            operations: Vec::new(),
        }
    }
}
