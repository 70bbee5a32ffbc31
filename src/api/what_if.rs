//! The answer to `twinadm what-if`, in the schema `twinblk.what-if/1`: for each resource, whether it would still be
//! served if a given node died now, and by which node.

use serde::{Deserialize, Serialize};

/// Value of [`WhatIfReport::schema`].
pub const WHAT_IF_SCHEMA: &str = "twinblk.what-if/1";

/// What would become of the resources if a node died now.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WhatIfReport {
    /// [`WHAT_IF_SCHEMA`].
    pub schema: String,
    /// When the report was made, as [`super::rfc3339_seconds`].
    pub generated: String,
    /// The node that answers: a data node that would survive.
    pub node: String,
    /// The node that is assumed to be dead.
    pub dead: String,
    /// All resources, ordered by name.
    pub resources: Vec<FateReport>,
    /// What the loss of a further node would mean then: a sentence without a full stop.
    pub outlook: String,
}

/// What would become of one resource.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FateReport {
    /// Name of the resource.
    pub resource: String,
    /// The short answer.
    pub fate: FateKind,
    /// The answer in one sentence, without a full stop.
    pub text: String,
    /// The node that serves it now, as far as it is known.
    pub primary_now: Option<String>,
    /// The node that would serve it then.
    pub primary_then: Option<String>,
    /// Approximately how long the guests' I/O would wait. `None` if it would not wait at all, or would wait
    /// indefinitely; `fate` tells which.
    pub after_seconds: Option<f64>,
    /// Why no node would serve it, or why its guests would wait; empty if neither.
    pub why: Vec<String>,
    /// Why its guest would not be started where the resource moves to; `None` if it would, or if there is none.
    pub guest_stays_off: Option<String>,
    /// What to do first; empty if nothing.
    pub help: Vec<String>,
}

/// The short answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FateKind {
    /// The resource is served without interruption.
    Unaffected,
    /// The Primary survives, and continues to serve after a short pause.
    GoesOn,
    /// The Primary dies, and the surviving node takes over.
    Moves,
    /// The Primary survives, but has to suspend its guests' I/O.
    Held,
    /// Nobody would serve it.
    NobodyServes,
}
