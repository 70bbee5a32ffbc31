//! Remembers the differences between a resource's two replicas that verifies have found, and nobody has repaired. The
//! record is stored, so it outlives the process and the role in which they were found: the replicas still differ, and
//! after a change of roles a repair would keep the other replica's data.
//!
//! Only the Primary verifies, so the resync monitor also asks the other node at two occasions. A Secondary asks whether
//! known differences are repaired by now (settled). A new Primary asks what the other node found while that was
//! Primary. This file says when each question is due, and reads the answers from the other node's status.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::engine::Snapshot;
use replicator::io::clock;
use replicator::types::{ConnectionState, Instant, ReplicationState, ResourceId, Role};
use twinblk_api::{LastVerify, Status, VERIFY_DONE, rfc3339_seconds};

use crate::state::daemon::Daemon;
use crate::state::replicas::{VERIFY_LOST, is_lost, learnt_at};
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;

/// Name of the file in the state directory: JSON, by the name of the resource.
const NAME: &str = "differences";

/// How often the other node is asked whether it has repaired known differences.
const REPAIR_QUERY_INTERVAL: Duration = Duration::from_secs(10);

/// How often the other node is asked what it found while it was Primary, until it answers.
const FINDINGS_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The known differences, and when to ask the other node about them.
#[derive(Debug)]
pub(super) struct KnownDifferences {
    /// The result of the verify that has found them, by the name of the resource.
    known: Stored<BTreeMap<String, LastVerify>>,
    /// When the other node was last asked whether the known differences of a resource are repaired.
    asked: BTreeMap<ResourceId, Asked>,
    /// This node's newest period as Primary, by resource.
    served: BTreeMap<ResourceId, PrimaryPeriod>,
}

/// The moment of a question to the other node.
#[derive(Clone, Copy, Debug)]
struct Asked {
    at: Instant,
    /// [`Snapshot::verifies_begun`] at that time.
    verifies: u64,
}

/// A period in which this node is Primary.
#[derive(Clone, Copy, Debug)]
struct PrimaryPeriod {
    /// The last check before it, at which this node was not Primary.
    since: Instant,
    /// When to ask the other node what it found before; `None`: it has answered.
    ask_at: Option<Instant>,
}

impl KnownDifferences {
    /// Reads the differences that were found in earlier runs. If the file is damaged, any resource may have some, so
    /// each gets a *lost* result.
    pub(super) fn open(daemon: &Daemon) -> Self {
        let lost = LastVerify {
            ended: Some(rfc3339_seconds(clock::unix_millis())),
            why: Some(VERIFY_LOST.to_owned()),
            ..LastVerify::default()
        };
        let all = daemon.resources().all().into_iter();
        let assume = || {
            all.map(|resource| (resource.name.clone(), lost.clone()))
                .collect()
        };
        let kind = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Retry);
        Self {
            known: Stored::open(kind.at(daemon.state_dir(), NAME), assume),
            asked: BTreeMap::new(),
            served: BTreeMap::new(),
        }
    }

    pub(super) fn of(&self, name: &str) -> Option<LastVerify> {
        self.known.get().get(name).cloned()
    }

    /// Names of the resources with known differences.
    pub(super) fn names(&self) -> Vec<String> {
        self.known.get().keys().cloned().collect()
    }

    /// Whether to ask the other node, which is Primary now, if the replicas have become equal. That is due after
    /// each of its verifies, also one that began and ended between two checks. It is repeated periodically, since an
    /// answer may be lost.
    pub(super) fn should_ask_if_settled(
        &mut self,
        name: &str,
        engine: &Snapshot,
        now: Instant,
    ) -> bool {
        let id = ResourceId::of_name(name);
        let other_serves = engine.peer_role == Role::Primary;
        if !(self.known.get().contains_key(name) && other_serves) {
            self.asked.remove(&id);
            return false;
        }
        if engine.replication == ReplicationState::VerifyT {
            return false;
        }
        let asked = |verifies| Asked { at: now, verifies };
        let last = self.asked.entry(id).or_insert(asked(0));
        let is_due =
            engine.verifies_begun != last.verifies || now.since(last.at) >= REPAIR_QUERY_INTERVAL;
        if is_due {
            *last = asked(engine.verifies_begun);
        }
        is_due
    }

    /// Whether to ask the other node what it found while it was Primary. That is due once in each period in which this
    /// node is Primary, unless this node has a newer result.
    pub(super) fn should_ask_for_findings(
        &mut self,
        name: &str,
        engine: &Snapshot,
        now: Instant,
    ) -> bool {
        let id = ResourceId::of_name(name);
        let begins = |since| PrimaryPeriod {
            since,
            ask_at: Some(now),
        };
        if engine.role != Role::Primary {
            // Keep moving the start of the next period forward. Any local verify after this moment is newer than what
            // the peer knows.
            self.served.insert(id, begins(now));
            return false;
        }
        let has_result = self.of(name).is_some_and(|found| !is_lost(&found));
        let served = self.served.entry(id).or_insert(begins(Instant::ZERO));
        // No need to ask if a real result is stored, or this node has compared or copied the data since it became
        // Primary.
        let knows = has_result || learnt_at(engine) > Some(served.since);
        let is_due = served.ask_at.is_some_and(|at| now >= at);
        let asks = is_due && !knows && engine.connection == ConnectionState::Connected;
        if asks {
            served.ask_at = Some(now.plus(FINDINGS_RETRY_INTERVAL));
        }
        asks
    }

    /// Records that the other node has answered.
    pub(super) fn note_peer_answered(&mut self, id: ResourceId) {
        if let Some(served) = self.served.get_mut(&id) {
            served.ask_at = None;
        }
    }

    /// Records the differences known now; `None`: the copies are equal.
    pub(super) fn note(&mut self, name: &str, found: Option<LastVerify>) {
        if self.of(name) != found {
            // `save` reports a failure.
            self.known.set(name, found).ok();
        }
    }

    /// Repeats a failed write of the file. `status` shows a problem until that succeeds.
    pub(super) fn save(&self, daemon: &Daemon) {
        daemon.power().note_saved(NAME, &self.known.save());
    }
}

/// The newest verify of a resource that a node's `status` shows, possibly from before a restart of that node.
pub(crate) fn last_verify_in<'s>(status: &'s Status, name: &str) -> Option<&'s LastVerify> {
    let resource = status.resource(name)?;
    let volume = resource.peers.first()?.volumes.first()?;
    volume.last_verify.as_ref()
}

/// Differences that the other node found and nobody has repaired.
pub(super) fn found_there(status: &Status, name: &str) -> Option<LastVerify> {
    last_verify_in(status, name)
        .filter(|verify| verify.unrepaired_bytes() > 0)
        .cloned()
}

/// Whether the other node's newest verify found both copies equal, or made them so, not before `found`.
pub(super) fn is_settled(status: &Status, name: &str, found: Option<&LastVerify>) -> bool {
    last_verify_in(status, name).is_some_and(|verify| {
        // Both dates have the same form, so their order is that of the text. They are whole seconds, and the repair of
        // a small volume may end within the second of the finding.
        let is_later = found.is_none_or(|found| verify.ended >= found.ended);
        is_later && verify.why.as_deref() == Some(VERIFY_DONE) && verify.unrepaired_bytes() == 0
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use twinblk_api::Code;

    use super::*;
    use crate::report::status::tests::serving;
    use crate::tests::pair;

    #[test]
    fn a_repair_within_the_second_of_the_finding_settles_it_and_an_earlier_one_does_not() {
        let ending = |second: u64| LastVerify {
            ended: Some(rfc3339_seconds(second * 1000)),
            why: Some(VERIFY_DONE.to_owned()),
            ..LastVerify::default()
        };
        let settled = [9, 10, 11].map(|second| {
            let mut status = twinblk_api::samples::healthy();
            status.resources[0].peers[0].volumes[0].last_verify = Some(ending(second));
            is_settled(&status, &status.resources[0].name, Some(&ending(10)))
        });
        assert_eq!(settled, [false, true, true]);
    }

    #[test]
    fn the_other_node_is_asked_once_after_each_verify_however_short_and_then_periodically() {
        let (_a, b) = pair();
        let mut found = KnownDifferences::open(&b.daemon());
        found.note("web", Some(LastVerify::default()));
        let mut engine = serving().engine;
        (engine.role, engine.peer_role) = (Role::Secondary, Role::Primary);
        let (idle, verifying) = (ReplicationState::Established, ReplicationState::VerifyT);
        for (second, replication, begun, asks) in [
            (0, idle, 0, false),
            (1, idle, 1, true),
            (2, idle, 1, false),
            (3, verifying, 2, false),
            (4, idle, 2, true),
            (13, idle, 2, false),
            (14, idle, 2, true),
        ] {
            (engine.replication, engine.verifies_begun) = (replication, begun);
            let now = Instant::ZERO.plus(Duration::from_secs(second));
            let is_due = found.should_ask_if_settled("web", &engine, now);
            assert_eq!(is_due, asks, "at {second} s");
        }
    }

    #[test]
    fn an_unreadable_record_leaves_each_resource_in_doubt_until_it_is_compared() {
        let (a, _b) = pair();
        fs::write(a.state_file(NAME), "").unwrap();
        KnownDifferences::open(&a.daemon()).note("web", None);

        let restarted = KnownDifferences::open(&a.daemon());
        assert_eq!(restarted.of("web"), None);
        assert!(is_lost(&restarted.of("data").unwrap()));
        assert!(a.state_file("unreadable.differences").exists());
    }

    #[test]
    fn differences_that_a_full_disk_did_not_take_are_a_problem_until_they_are_written() {
        let (a, _b) = pair();
        let mut found = KnownDifferences::open(&a.daemon());
        a.set_writable(NAME, false);
        found.note("web", Some(LastVerify::default()));
        found.save(&a.daemon());
        assert!(a.warns_of(Code::StateUnsaved));

        a.set_writable(NAME, true);
        found.save(&a.daemon());
        assert!(!a.warns_of(Code::StateUnsaved));
        assert!(KnownDifferences::open(&a.daemon()).of("web").is_some());
    }
}
