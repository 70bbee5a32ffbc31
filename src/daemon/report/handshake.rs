//! Describes the result of the replicas' handshake, for `status`, `events2` and the log.
//!
//! When two replicas connect, the replication engine compares their states, and the first `Rule` that applies gives a
//! verdict: mirror, resync, forward the Primary's I/O to the peer's disk, stay idle, or refuse. `Snapshot` is a copy of
//! the engine's status.

use replicator::engine::Snapshot;
use replicator::engine::handshake::Rule;
use replicator::types::ReplicationState;

use super::status::resync_reason_words;

/// The verdict of the newest handshake in one word; `None` if there is none.
pub(crate) fn word(engine: &Snapshot) -> Option<&'static str> {
    Some(match engine.rule? {
        Rule::Foreign
        | Rule::SizeMismatch
        | Rule::BothActive
        | Rule::Sealed
        | Rule::Diverged
        | Rule::NotAsSaid => "refuse",
        // The Primary has no usable disk. This is the only rule with two verdicts: replication is active only if the
        // peer's disk can serve the Primary's I/O.
        Rule::PrimaryDiskless if engine.replication != ReplicationState::Off => "forward",
        Rule::PrimaryDiskless
        | Rule::NoPrimary
        | Rule::SecondaryDiskless
        | Rule::PeerBehind
        | Rule::LeavesFirst
        | Rule::LeftBehind
        | Rule::AwaitsTurn => "idle",
        Rule::BothInSync => "mirror",
        Rule::BothInSyncMarked
        | Rule::BitmapBaseMatches
        | Rule::BlankZeroes
        | Rule::AssumedEqual
        | Rule::BitmapBaseUnknown
        | Rule::NoLineage => "resync",
    })
}

/// The verdict with its reason and its rule: `idle, no node is Primary: no-primary`.
pub(crate) fn sentence(engine: &Snapshot) -> Option<String> {
    let (verdict, rule) = (word(engine)?, engine.rule?);
    let why = match rule {
        Rule::NoPrimary => Some("no node is Primary"),
        Rule::PrimaryDiskless => Some("the Primary has no up-to-date disk"),
        Rule::SecondaryDiskless => Some("the Secondary has no disk"),
        Rule::LeavesFirst => Some("the Secondary must be marked outdated before it is compared"),
        Rule::LeftBehind => Some("the Secondary could not keep up, and catches up later"),
        Rule::AwaitsTurn => Some("other resyncs go first"),
        _ => resync_reason_words(rule),
    };
    let why = why.map(|why| format!(", {why}")).unwrap_or_default();
    Some(format!("{verdict}{why}: {}", rule.name()))
}
