//! The failover protocol's safety rules as switches, for mutation testing. The model checker (`crate::explorer`) turns
//! one rule off and must then find a violation, which shows that the rule is needed and that the checker can see its
//! absence. Without `boot_wait`, for example, a restarted node takes over while the Primary still holds a lease from
//! it. The numbers cite docs/dev/rules.md.
//!
//! A *view* is the voters' numbered record of the Primary and of the replicas that are in sync; it is *lossy* if
//! acknowledged writes may be missing. An Add puts a replica back into `in_sync`. A *seal* is a node's permanent
//! refusal to grant leases for an old view. A node is *activated* when it gains the right to serve. To *drain* is to
//! write to disk everything acknowledged to the old Primary. Under protocol A, writes are acknowledged before the peer
//! has them.
//!
//! The *voters* are the two hosts and the arbitrator. Each keeps its votes and its seal in a *voter store* on its root
//! disk, and a view names the voters by the random ids of their stores. A node that has lost its store gets a new one
//! with another id, and has no vote until one view has *dismissed* the old id and the next has added the new one. A
//! *beacon* is the Primary's periodic message; the peer grants a lease by acknowledging it.

/// Which safety rules are in force. Production uses [`Rules::ALL`], a constant; nothing reads it from outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rules {
    /// R6: the seal is part of the durable record.
    pub durable_seal: bool,
    /// R6: a takeover seals the old view.
    pub seal: bool,
    /// R5: no takeover before the peer's lease is certainly over.
    pub grant_outlives_lease: bool,
    /// R7: a restarted node assumes that it granted a lease just before.
    pub boot_wait: bool,
    /// R4: while an Add is undecided, the peer is treated as in sync.
    pub strict_add: bool,
    /// R4: if the outcome of an Add is unknown, the Primary goes on waiting for the peer's acknowledgements until it
    /// has committed a view without the peer. Until then, the voters may have recorded the peer as in sync.
    pub end_undecided_add: bool,
    /// R8: only a view that the node committed itself activates it; after a restart it is inactive.
    pub own_commit: bool,
    /// Only a replica in `in_sync` is promoted. This is promise 3 in rules.md: a stale replica never serves.
    pub in_sync: bool,
    /// R1: a voter refuses ballots below the one it promised.
    pub ballots: bool,
    /// R1: promises and acceptances are durable before the voter answers.
    pub durable_votes: bool,
    /// R9: a Primary that steps down never answers what is in flight.
    pub drop_inflight: bool,
    /// R13: a takeover drains before its Accept is sent.
    pub drain: bool,
    /// R11: only voters that the view records have a vote.
    pub known_voters: bool,
    /// R11: only a peer with a vote can grant a lease: a peer that lost its voter store, and with it its seal, must not
    /// keep an old Primary alive.
    pub known_granters: bool,
    /// R11: a node without a vote takes nothing over. It would write its seal to a replacement voter store. If the
    /// original store, which the view still names, came back, the node would have its vote again but not the seal.
    pub voting_successor: bool,
    /// R11: both other voters must dismiss a lost voter before a new one gets its vote.
    pub dismissed_first: bool,
    /// A forced view begins a new data generation.
    pub new_lineage: bool,
    /// R5: even a forced promotion waits until the peer's lease is certainly over.
    pub force_waits: bool,
    /// R17: a takeover under protocol A is lossy, unless the Primary handed over.
    pub lossy_takeover: bool,
    /// R17: under protocol A, the promotion of the peer after an operator stopped the resource is lossy, unless the old
    /// Primary stopped cleanly.
    pub lossy_claim: bool,
    /// R17: a replica that lost acknowledged writes in a restart serves only in a lossy view.
    pub lossy_after_loss: bool,
    /// R17: if nobody served in a lossy view, the next one is lossy, too.
    pub lossy_until_served: bool,
    /// R16: a replica that lost acknowledged writes is not promoted while its peer, which kept them, is heard.
    pub wait_for_kept: bool,
    /// R18: a Primary whose disk failed answers nothing until its replica has left the view.
    pub leave_first: bool,
    /// R18: a Primary whose disk failed never removes its peer.
    pub keep_peer: bool,
    /// R10: a replica that is recorded as failed is not promoted, whatever the view says.
    pub own_record: bool,
    /// R23: the failure of a replica is recorded in two places: in its metadata, and in the voter store, since the
    /// failed disk may be unable to store the metadata.
    pub mark_twice: bool,
    /// R20: a Primary hands over only when everything is on both disks.
    pub quiesce: bool,
    /// R12: a Primary says that it has left a view only after it has stepped down.
    pub stop_first: bool,
    /// R12: a Primary's report that it has left a view counts only for that view, not for a later one.
    pub evidence_of_view: bool,
    /// R2: a Primary whose peer may be in sync serves only while its lease runs.
    pub lease_gate: bool,
    /// R3: a write is answered only after a peer that may be in sync has acknowledged it.
    pub peer_answers: bool,
    /// R3: under protocol C the peer acknowledges a write only when it is on its disk.
    pub peer_has_written: bool,
    /// R14: no session begins while a disk write of an earlier process may still land.
    pub session_waits: bool,
    /// R14: no node is activated while a disk write of an earlier process may still land.
    pub activation_waits: bool,
    /// R15: a guest reads only what a peer that may be in sync has, too.
    pub read_waits: bool,
    /// R19: a peer is added only when everything earlier is on both disks.
    pub add_when_equal: bool,
    /// R21: a write that arrives after the end of its session is ignored.
    pub session_ends: bool,
    /// R22: a seal refuses beacons even before it is on the disk.
    pub seal_at_once: bool,
}

impl Rules {
    /// Number of rules.
    pub const COUNT: usize = size_of::<Self>();

    /// All rules are in force: the only value outside of the explorer and tests.
    pub const ALL: Self = Self {
        durable_seal: true,
        seal: true,
        grant_outlives_lease: true,
        boot_wait: true,
        strict_add: true,
        end_undecided_add: true,
        own_commit: true,
        in_sync: true,
        ballots: true,
        durable_votes: true,
        drop_inflight: true,
        drain: true,
        known_voters: true,
        known_granters: true,
        voting_successor: true,
        dismissed_first: true,
        new_lineage: true,
        force_waits: true,
        lossy_takeover: true,
        lossy_claim: true,
        lossy_after_loss: true,
        lossy_until_served: true,
        wait_for_kept: true,
        leave_first: true,
        keep_peer: true,
        own_record: true,
        mark_twice: true,
        quiesce: true,
        stop_first: true,
        evidence_of_view: true,
        lease_gate: true,
        peer_answers: true,
        peer_has_written: true,
        session_waits: true,
        activation_waits: true,
        read_waits: true,
        add_when_equal: true,
        session_ends: true,
        seal_at_once: true,
    };

    /// The rules for a forced promotion, in which `force_waits` also decides whether the peer's lease is waited for.
    #[must_use]
    pub const fn of_force(self) -> Self {
        Self {
            grant_outlives_lease: self.grant_outlives_lease && self.force_waits,
            ..self
        }
    }
}
