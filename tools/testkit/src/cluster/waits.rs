//! Waits for states of a cluster. Their limit is [`super::Setup::timeout`].

use std::time::Duration;

use serde_json::Value;

use super::{A, B, Cluster, NAMES, both_up_to_date};
use crate::error::{Result, TestError};
use crate::wait::{poll, sleep, wait_for};

impl Cluster {
    /// Waits until `check` finds something. Fails if a node ends by itself meanwhile.
    pub fn wait<T>(&mut self, what: &str, mut check: impl FnMut(&Self) -> Option<T>) -> Result<T> {
        wait_for(what, self.setup.timeout, || {
            self.check()?;
            Ok(check(self))
        })
    }

    /// Waits at most `limit` until the status of the resource on `node` is `wanted`, and returns that status.
    pub fn wait_resource(
        &self,
        limit: Duration,
        node: usize,
        what: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let mut last = None;
        let found = poll(limit, || {
            last = Some(self.resource_status(node, self.resource)?);
            last.take_if(|status| wanted(status))
        });
        found.ok_or_else(|| gave_up(format!("{what} on {}: {last:#?}", NAMES[node]), limit))
    }

    /// Waits until a data node reports both replicas as UpToDate, and both nodes answer: if one has just stopped itself,
    /// the other one does not know it yet.
    pub fn wait_up_to_date(&mut self) -> Result<()> {
        self.wait("both replicas are UpToDate", |cluster| {
            let both = [cluster.query_status(A)?, cluster.query_status(B)?];
            both.iter().any(both_up_to_date).then_some(())
        })
    }

    /// Waits until `primary` serves, both replicas are equal and in the agreed view, and both data nodes see every node
    /// that runs: then either of them may die. Returns the status of `primary`.
    pub fn wait_mirrored(&self, primary: usize) -> Result<Value> {
        let running = (0..NAMES.len())
            .filter_map(|node| self.process_id(node))
            .count();
        let sees_all = |status: &Value| status["cluster"]["voters_seen"] == running;
        let mut last = None;
        let found = poll(self.setup.timeout, || {
            // Right after a node was killed, the other one still reports it as it was. So the peer is asked first: once
            // it has a connection, the Primary has forgotten the one before.
            let there = self.ask_about(1 - primary, "status", Some(self.resource))?;
            let mut here = self.ask_about(primary, "status", Some(self.resource))?;
            let (theirs, ours) = (&there["resources"][0], &here["resources"][0]);
            let is_whole = is_mirrored(theirs, "Secondary", "Primary")
                && is_mirrored(ours, "Primary", "Secondary")
                && theirs["view"] == ours["view"]
                && sees_all(&there)
                && sees_all(&here);
            // A view without the peer may have been proposed just before that came back.
            if is_whole && self.is_settled(primary, &ours["view"]) {
                return Some(here["resources"][0].take());
            }
            last = Some([there, here]);
            None
        });
        found.ok_or_else(|| gave_up(format!("both are UpToDate: {last:#?}"), self.setup.timeout))
    }

    /// Whether this is the newest view, and the controller of `node` is not having another one decided.
    fn is_settled(&self, node: usize, view: &Value) -> bool {
        let why = self
            .ask_about(node, "why", Some(self.resource))
            .unwrap_or_default();
        why["view"]["number"] == *view && why["proposal"].is_null()
    }
}

/// The error of a [`poll`] that has found nothing.
fn gave_up(what: String, limit: Duration) -> TestError {
    let interrupt = sleep(Duration::ZERO).err();
    interrupt.unwrap_or(TestError::Waited { what, limit })
}

/// The peer's replica of the first volume, in the status of a resource.
pub fn peer_replica(status: &Value) -> &Value {
    &status["peers"][0]["volumes"][0]
}

/// Whether a node has this role and its peer the other one, and both replicas are equal and in the agreed view.
fn is_mirrored(resource: &Value, role: &str, other: &str) -> bool {
    let replication = peer_replica(resource)["replication"].as_str();
    let in_sync = resource["in_sync"].as_array();
    resource["role"] == role
        && resource["peers"][0]["role"] == other
        && resource["volumes"][0]["disk"] == "UpToDate"
        && peer_replica(resource)["disk"] == "UpToDate"
        && replication.is_some_and(|it| ["Established", "VerifyS", "VerifyT"].contains(&it))
        && in_sync.is_some_and(|nodes| nodes.len() == 2)
}
