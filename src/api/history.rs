//! The answer to `twinadm history`, in the schema `twinblk.history/1`: a node's log of the decisions about a resource,
//! such as takeovers, refusals and operators' commands.
//!
//! A *view* is the numbered record of which node is Primary and which replicas are in sync.

use serde::{Deserialize, Serialize};

use crate::Verb;

/// Value of [`HistoryReport::schema`].
pub const HISTORY_SCHEMA: &str = "twinblk.history/1";

/// What was decided about a resource, as one node noted it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryReport {
    /// [`HISTORY_SCHEMA`].
    pub schema: String,
    /// The node that noted it.
    pub node: String,
    /// The resource.
    pub resource: String,
    /// The decisions, oldest first.
    pub entries: Vec<HistoryEntry>,
    /// Whether older decisions were left out, or are no longer kept.
    pub more: bool,
}

/// One decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// Milliseconds since 1970-01-01 UTC, on the clock of the node that noted it.
    pub unix_millis: u64,
    /// `view`, `primary`, `secondary`, `takeover`, `refused`, `lease`, `order`, `failback`, `hook`, `store`, `alarm`,
    /// `disk`, `exit` (a guest or service has ended) or `kill` (twinblk has ended it by force).
    pub kind: String,
    /// The view that it is about, if any.
    pub view: Option<u64>,
    /// Who decided: a node, or the user who gave the order.
    pub by: Option<String>,
    /// What was decided and why: a sentence without a full stop.
    pub text: String,
}

// The history files and nodes of 0.5.0 have these facts only in `text`, which begins with a heading and ": ".
impl HistoryEntry {
    /// Whether it records that an operator's `command` was carried out.
    pub fn records(&self, command: &Verb) -> bool {
        let heading = self.text.split_once(": ").map(|(heading, _)| heading);
        self.kind == "order"
            && command
                .words()
                .is_some_and(|words| heading == Some(&*words))
    }

    /// What a new view has changed, and its number. The text is like `view 7 (TookOver), Primary kvm-b: kvm-b serves
    /// instead of kvm-a`.
    pub fn view_change(&self) -> Option<(&str, u64)> {
        let number = self.view.filter(|_| self.kind == "view")?;
        Some((self.text.split_once(": ")?.1, number))
    }
}
