//! Waits for states of the resource, or for any other condition.

use std::time::Duration;

use serde_json::Value;

use crate::cluster::{A, B, Cluster};
use crate::wait::poll;

/// Calls `look` until it finds something; panics after `limit`.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, look: impl FnMut() -> Option<T>) -> T {
    let Some(found) = poll(limit, look) else {
        panic!("waited {limit:?} in vain until {what}");
    };
    found
}

/// Like [`wait_for`], for a condition.
#[track_caller]
pub fn wait_until(what: &str, limit: Duration, mut holds: impl FnMut() -> bool) {
    wait_for(what, limit, || holds().then_some(()));
}

impl Cluster {
    /// Waits until `wanted` accepts the status from `node`, and returns that status.
    #[track_caller]
    pub fn wait_status(&self, node: usize, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        self.wait_status_within(self.setup.timeout, node, what, wanted)
    }

    /// Like [`Self::wait_status`], for what the daemon delays on purpose.
    #[track_caller]
    pub fn wait_status_within(
        &self,
        limit: Duration,
        node: usize,
        what: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Value {
        self.wait_resource(limit, node, what, wanted).unwrap()
    }

    /// Waits until the status from `node` has this value at this JSON pointer, and returns that status.
    #[track_caller]
    pub fn wait_field(&self, node: usize, pointer: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        let what = format!("{pointer} is {value}");
        self.wait_status(node, &what, |it| it.pointer(pointer) == Some(&value))
    }

    /// Waits until the view of `node` has this many replicas in sync, and returns its status.
    #[track_caller]
    pub fn wait_in_sync(&self, node: usize, count: usize) -> Value {
        self.wait_status(node, &format!("{count} are in sync"), |status| {
            status["in_sync"].as_array().map(Vec::len) == Some(count)
        })
    }

    /// Waits until `node` is Primary, and returns its status.
    #[track_caller]
    pub fn wait_primary(&self, node: usize) -> Value {
        self.wait_status(node, "it serves", |status| status["role"] == "Primary")
    }

    /// Waits until either data node is Primary, and returns which.
    pub fn wait_any_primary(&self) -> usize {
        let serves = |node: &usize| {
            let status = self.query(*node);
            status.is_some_and(|status| status["role"] == "Primary")
        };
        wait_for("one of them serves", self.setup.timeout, || {
            [A, B].into_iter().find(serves)
        })
    }

    /// Waits until `primary` serves, and either data node may die. Returns the status of `primary`.
    #[track_caller]
    pub fn wait_both_up_to_date(&self, primary: usize) -> Value {
        self.wait_mirrored(primary).unwrap()
    }

    /// Waits until the data nodes are connected. `started` was started last: it is asked first, since the other one may
    /// not have noticed yet that the earlier connection ended.
    #[track_caller]
    pub fn wait_connected(&self, started: usize) {
        for node in [started, 1 - started] {
            self.wait_field(node, "/peers/0/connection", "Connected");
        }
    }
}
