//! Describes the state changes of a resource, in one sentence each. Pure.
//!
//! The daemon calls [`transitions`] whenever the data path publishes a new copy of a resource's state (a
//! [`ShardSnapshot`]), and logs the result. The states are DRBD's. A *rule* is the reason by which the handshake of a
//! new connection has chosen a resync, or refused the connection.

use replicator::engine::Snapshot;
use replicator::types::{BLOCK_LEN, ConnectionState, DiskError, DiskState};
use twinblk_api::text::{duration, size};

use super::handshake;
use super::status::{disk_words, replication, resync_reason_words};
use crate::state::replicas::is_resyncing;
use twinblk_datapath::snapshot::ShardSnapshot;
use twinblk_os::log::message_ids;

/// A state that changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transition {
    pub(crate) message_id: &'static str,
    /// Whether it is worth a warning.
    pub(crate) is_worse: bool,
    /// Whether it concerns the peer or the connection, and not the disk here.
    pub(crate) of_peer: bool,
    pub(crate) old: String,
    pub(crate) new: String,
    /// Details, which follow in brackets.
    more: Option<String>,
}

impl Transition {
    /// The sentence, such as `kvm-b SyncTarget → Established (…)` or `disk UpToDate → Failed`.
    pub(crate) fn sentence(&self, peer: &str) -> String {
        let (old, new) = (&self.old, &self.new);
        let what = match self.message_id {
            message_ids::DISK => "disk ".to_owned(),
            message_ids::PEER_DISK => format!("disk of {peer} "),
            _ => format!("{peer} "),
        };
        let more = self.more.as_ref().map(|more| format!(" ({more})"));
        let more = more.unwrap_or_default();
        match old == new {
            true => format!("{what}{new}{more}"),
            false => format!("{what}{old} → {new}{more}"),
        }
    }
}

/// The states that differ between the two snapshots.
pub(crate) fn transitions(old: &ShardSnapshot, shard: &ShardSnapshot) -> Vec<Transition> {
    let disks = disks(old, shard);
    let (old, new) = (&old.engine, &shard.engine);
    let pairs = [old, new].map(replication);
    let connected = new.connection == ConnectionState::Connected;
    let changes = [
        change(message_ids::CONNECTION, old.connection, new.connection)
            .or_else(|| changed_verdict(old, new)),
        change(message_ids::DISK, disks[0], disks[1]),
        change(message_ids::PEER_DISK, old.peer_disk, new.peer_disk),
        change(message_ids::REPLICATION, pairs[0], pairs[1]),
    ];
    // Without a connection nothing is known of the peer, which is no news beside the lost connection.
    let is_reported = |change: &Transition| {
        connected
            || matches!(
                change.message_id,
                message_ids::CONNECTION | message_ids::DISK
            )
    };
    let mut changes: Vec<_> = changes.into_iter().flatten().filter(is_reported).collect();
    for change in &mut changes {
        change.is_worse = match change.message_id {
            // Each change of roles makes a new connection, so only a new refusal is a warning here. A lasting loss of
            // the connection is logged separately, as a problem.
            message_ids::CONNECTION => {
                !connected && new.refused.is_some() && new.refused != old.refused
            }
            message_ids::DISK => disks[1] == DiskState::Failed,
            message_ids::PEER_DISK => new.peer_disk == DiskState::Failed,
            _ => false,
        };
        change.more = match change.message_id {
            message_ids::REPLICATION if is_resyncing(old) && !is_resyncing(new) => {
                resync_words(new)
            }
            message_ids::REPLICATION if is_resyncing(new) && !is_resyncing(old) => rule_words(new),
            message_ids::CONNECTION if change.is_worse => refused_words(new),
            message_ids::CONNECTION if connected => handshake::sentence(new),
            message_ids::DISK if change.is_worse => disk_words(shard),
            _ => None,
        };
    }
    changes
}

/// The states of the disk here. If an operator takes a working disk from a Primary, the engine calls it failed until it
/// is released, but no operation on it has failed.
fn disks(old: &ShardSnapshot, new: &ShardSnapshot) -> [DiskState; 2] {
    let is_gone = |shard: &ShardSnapshot| shard.disk_failure == Some(DiskError::Gone);
    let errors = [old, new].map(|shard| shard.engine.counters.io_errors);
    match [old, new].map(|shard| shard.engine.disk) {
        [DiskState::Failed, DiskState::Failed] => [DiskState::Failed; 2],
        [before, DiskState::Failed] if is_gone(new) && errors[0] == errors[1] => {
            [before, DiskState::Detaching]
        }
        [DiskState::Failed, now] if is_gone(old) => [DiskState::Detaching, now],
        states => states,
    }
}

fn change<T: PartialEq + ToString>(message_id: &'static str, old: T, new: T) -> Option<Transition> {
    (old != new).then(|| transition(message_id, old, new))
}

fn transition<T: ToString>(message_id: &'static str, old: T, new: T) -> Transition {
    Transition {
        message_id,
        is_worse: false,
        of_peer: message_id != message_ids::DISK,
        old: old.to_string(),
        new: new.to_string(),
        more: None,
    }
}

/// Reports that the handshake's result has changed although both snapshots are connected: a queued resync has begun, or
/// the nodes have reconnected in between.
fn changed_verdict(old: &Snapshot, new: &Snapshot) -> Option<Transition> {
    let [before, now] = [old, new].map(|engine| (engine.rule, handshake::word(engine)));
    let is_news = new.connection == ConnectionState::Connected && before != now;
    is_news.then(|| transition(message_ids::CONNECTION, old.connection, new.connection))
}

/// Says why a resync was needed: `the peer lacks writes: bitmap-base-matches`.
fn rule_words(snapshot: &Snapshot) -> Option<String> {
    let rule = snapshot.rule?;
    let name = rule.name();
    Some(resync_reason_words(rule).map_or_else(|| name.to_owned(), |why| format!("{why}: {name}")))
}

/// Names the rule by which the nodes refused each other: `refused: diverged`. `status` explains it.
fn refused_words(snapshot: &Snapshot) -> Option<String> {
    Some(format!("refused: {}", snapshot.rule?.name()))
}

/// Says what a resync did: `40.0 GiB checked, 18.2 MiB copied, 1m12s`.
fn resync_words(snapshot: &Snapshot) -> Option<String> {
    let progress = snapshot.resync?;
    let bytes = |blocks: u64| size(blocks.saturating_mul(BLOCK_LEN));
    let checked = progress.copied_blocks.saturating_add(progress.same_blocks);
    let took = progress.ended?.since(progress.began);
    Some(format!(
        "{} checked, {} copied, {}",
        bytes(checked),
        bytes(progress.copied_blocks),
        duration(took.as_secs())
    ))
}

#[cfg(test)]
mod tests {
    use replicator::engine::handshake::Rule;
    use replicator::protocol::SessionRefusal;
    use replicator::types::ReplicationState;

    use super::*;
    use crate::report::status::tests::serving;

    fn sentences(old: &ShardSnapshot, new: &ShardSnapshot) -> Vec<(String, bool)> {
        let changes = transitions(old, new);
        let said = |it: &Transition| (it.sentence("kvm-b"), it.is_worse);
        changes.iter().map(said).collect()
    }

    #[test]
    fn a_resync_that_ends_says_what_it_did() {
        let (old, mut new) = (serving(), serving());
        let began = old.engine.resync.unwrap().began;
        new.engine.replication = ReplicationState::Established;
        let progress = new.engine.resync.as_mut().unwrap();
        progress.ended = Some(began.plus(core::time::Duration::from_secs(72)));
        let expected = "kvm-b SyncSource → Established (16.0 KiB checked, 12.0 KiB copied, 1m12s)";
        assert_eq!(sentences(&old, &new), [(expected.to_owned(), false)]);
    }

    #[test]
    fn a_resync_that_begins_says_by_which_rule() {
        let (mut old, mut new) = (serving(), serving());
        old.engine.replication = ReplicationState::Established;
        old.engine.rule = Some(Rule::BitmapBaseMatches);
        new.engine.rule = old.engine.rule;
        let expected =
            "kvm-b Established → SyncSource (the peer lacks writes: bitmap-base-matches)";
        assert_eq!(sentences(&old, &new), [(expected.to_owned(), false)]);
    }

    #[test]
    fn a_session_that_replicates_nothing_says_why_once() {
        let (mut before, mut idle) = (serving(), serving());
        idle.engine.replication = ReplicationState::Off;
        before.engine = idle.engine.clone();
        before.engine.connection = ConnectionState::Connecting;
        for rule in [
            Rule::NoPrimary,
            Rule::PrimaryDiskless,
            Rule::SecondaryDiskless,
            Rule::PeerBehind,
            Rule::LeavesFirst,
            Rule::LeftBehind,
            Rule::AwaitsTurn,
        ] {
            let previous = idle.clone();
            idle.engine.rule = Some(rule);
            for (old, begin) in [
                (&before, "kvm-b Connecting → Connected (idle, "),
                (&previous, "kvm-b Connected (idle, "),
            ] {
                let said = sentences(old, &idle);
                let [(text, false)] = &said[..] else {
                    panic!("{said:?}");
                };
                let end = format!(": {})", rule.name());
                assert!(text.starts_with(begin) && text.ends_with(&end), "{text}");
            }
            assert_eq!(sentences(&idle, &idle), []);
        }
        idle.engine.rule = Some(Rule::PrimaryDiskless);
        idle.engine.replication = ReplicationState::Established;
        assert_eq!(handshake::word(&idle.engine), Some("forward"));
    }

    #[test]
    fn a_refused_connection_says_by_which_rule() {
        let (mut old, mut new) = (serving(), serving());
        old.engine.connection = ConnectionState::Connecting;
        new.engine.connection = ConnectionState::StandAlone;
        new.engine.refused = Some(SessionRefusal::Diverged);
        new.engine.rule = Some(Rule::Diverged);
        let expected = "kvm-b Connecting → StandAlone (refused: diverged)";
        assert_eq!(sentences(&old, &new), [(expected.to_owned(), true)]);
    }

    #[test]
    fn what_goes_on_is_no_news_and_a_lost_disk_is_a_warning() {
        let (old, mut new) = (serving(), serving());
        new.engine.resync.as_mut().unwrap().done_blocks += 1;
        new.engine.counters.superblock_writes += 1;
        assert_eq!(sentences(&old, &new), []);
        new.engine.connection = ConnectionState::Connecting;
        new.engine.peer_disk = DiskState::DUnknown;
        new.engine.disk = DiskState::Failed;
        let warnings = [
            ("kvm-b Connected → Connecting".to_owned(), false),
            ("disk UpToDate → Failed".to_owned(), true),
        ];
        assert_eq!(sentences(&old, &new), warnings);
    }

    /// Story: the disk reports bad sectors, and is detached while its guests run. Nobody should be woken up for that.
    #[test]
    fn a_disk_that_is_taken_from_a_primary_has_not_failed() {
        let (mut old, mut taken) = (serving(), serving());
        old.engine.counters.io_errors = 3;
        taken.engine.counters.io_errors = 3;
        taken.engine.disk = DiskState::Failed;
        taken.disk_failure = Some(DiskError::Gone);
        let expected = "disk UpToDate → Detaching".to_owned();
        assert_eq!(sentences(&old, &taken), [(expected, false)]);
        let mut released = taken.clone();
        released.engine.disk = DiskState::Detaching;
        assert_eq!(sentences(&taken, &released), []);
        released.engine.disk = DiskState::Diskless;
        let expected = "disk Detaching → Diskless".to_owned();
        assert_eq!(sentences(&taken, &released), [(expected, false)]);
        // It was pulled out.
        taken.engine.counters.io_errors = 4;
        let expected = "disk UpToDate → Failed".to_owned();
        assert_eq!(sentences(&old, &taken), [(expected, true)]);
    }
}
