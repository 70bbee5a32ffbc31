//! Sends and answers the heartbeats (*beacons*) of the data nodes. They detect failures, and renew the Primary's lease
//! (`lease.rs`).
//!
//! For example, Primary A's beacon says that it serves a resource in view 7, a *view* being the voters' numbered record
//! of the Primary and the in-sync replicas. Its peer B answers with a *grant*, a promise not to take over for a while,
//! and A extends its lease from the beacon's send time. If B has begun a takeover, it answers with its *seal*, the
//! highest view that it refuses, and A steps down. A node that knows a newer committed view sends that, too. The
//! arbitrator answers beacons but grants nothing, since it cannot take over.
//!
//! A Primary that is about to restart its daemon *announces* that with beacons that ask for a long grant. The peer adds
//! a *receipt* to its answer once it has recorded that grant durably.

use core::time::Duration;

use replicator::types::{Instant, ResourceId, ViewNumber};

use crate::controller::Controller;
use crate::controller::context::Outbox;
use crate::controller::lease::{GrantAnswer, Timing};
use crate::controller::restart::{ANNOUNCEMENT_INTERVAL, RECEIPT, RESTART_GRANT};
use crate::controller::wire::header::Header;
use crate::controller::wire::message::{BEACON_ENTRIES_MAX, BeaconEntry, Part};

impl Controller {
    /// Adds the beacons that are due, and those that a resource has asked for.
    pub(crate) fn send_beacons(&mut self, outbox: &mut Outbox) {
        if !self.me.node.is_data() {
            return;
        }
        // `urgent` lists the resources whose state has just changed. The peer gets their entries at once, while the
        // arbitrator waits for its next regular beacon.
        let urgent = core::mem::take(&mut outbox.urgent);
        let others: Vec<_> = self.others().collect();
        let peer = &self.peers[self.me.node.peer().index()];
        let peer_is_silent = peer.is_silent(self.now, self.me.timing.grant);
        for node in others {
            let due = self.now >= self.peers[node.index()].beacon_at;
            if due {
                self.peers[node.index()].beacon_at = self.now.plus(self.beacon_interval(node));
            } else if urgent.is_empty() || !node.is_data() {
                continue;
            }
            let (mut announced, mut entries) = (Vec::new(), Vec::new());
            for (id, resource) in &self.resources {
                if !resource.configured() || !(due || urgent.contains(id)) {
                    continue;
                }
                let mut entry = resource.beacon_entry(&self.me, peer_is_silent);
                // A restarted Primary asks for leases for its guests before it serves again.
                entry.active |= resource.resumes_after_restart() && !peer_is_silent;
                match node.is_data() && resource.announces_restart() {
                    true => announced.push(entry),
                    false => entries.push(entry),
                }
            }
            let parts = &mut outbox.parts[node.index()];
            if !announced.is_empty() {
                parts.extend(beacons(self.now, RESTART_GRANT, &announced));
                let next = &mut self.peers[node.index()].beacon_at;
                *next = (*next).min(self.now.plus(ANNOUNCEMENT_INTERVAL));
            }
            // The ordinary beacon comes last, since a peer of an older version takes this node's timing from the last
            // beacon part, and must not take it from an announcement.
            push_beacons(parts, self.now, &self.me.timing, &entries);
            if !node.is_data() {
                // Committed views are resent to the arbitrator, in case it was restored from a backup.
                let again = self.replay_parts();
                outbox.parts[node.index()].extend(again);
            }
        }
    }

    /// Answers a beacon. To the peer the answer is a grant for each resource that it may serve, and a long one if
    /// the beacon `announces` a restart.
    pub(crate) fn on_beacon(
        &mut self,
        header: &Header,
        sent: Instant,
        announces: bool,
        entries: Vec<BeaconEntry>,
        outbox: &mut Outbox,
    ) {
        let from = header.from;
        let could_take_over = from.is_data() && self.me.node.is_data();
        // A recent beacon was certainly sent after this process started, so it is no replay.
        let is_recent = self.peers[from.index()].is_recent(header);
        let (mut granted, mut refused) = (Vec::new(), Vec::new());
        for entry in entries {
            let (id, view) = (entry.resource, entry.view);
            let mut newer_view = None;
            let known = self.update(id, outbox, |resource, cx| {
                newer_view = resource.newer_view_than(cx.me, view);
                if !could_take_over {
                    return;
                }
                match resource.on_beacon(cx, from, entry, is_recent) {
                    Some(GrantAnswer::Granted) => {
                        match announces {
                            true => resource.await_peer_restart(cx, header),
                            false => resource.end_peer_restart(cx, header, is_recent),
                        }
                        granted.push((id, view));
                    }
                    Some(GrantAnswer::Refused { seal }) => refused.push((id, seal)),
                    None => {}
                }
            });
            if !known && could_take_over && entry.active {
                // Not configured here: this node cannot take it over.
                granted.push((id, view));
            }
            if let Some(view) = newer_view {
                let part = Part::Learned { resource: id, view };
                outbox.parts[from.index()].push(part);
            }
        }
        if announces && !granted.is_empty() && self.restart_record.confirm(outbox) {
            granted.push(RECEIPT);
        }
        outbox.parts[from.index()].push(Part::BeaconAck {
            sent,
            incarnation: header.incarnation,
            granted,
            refused,
        });
    }

    /// Handles the answer to this node's beacon with the send time `sent`.
    pub(crate) fn on_beacon_ack(
        &mut self,
        header: &Header,
        sent: Instant,
        granted: &[(ResourceId, ViewNumber)],
        refused: &[(ResourceId, ViewNumber)],
        outbox: &mut Outbox,
    ) {
        let (from, voter) = (header.from, header.voter);
        self.peers[from.index()].note_answer(self.now, sent);
        // An answer of the arbitrator postpones the next beacon to it.
        self.slow_down(from, sent);
        if !from.is_data() || !self.me.node.is_data() {
            return; // Only the possible successor can grant a lease.
        }
        let with_receipt = granted.contains(&RECEIPT);
        for (resource, view) in granted.iter().filter(|grant| **grant != RECEIPT) {
            self.update(*resource, outbox, |resource, cx| {
                resource.on_granted_in_restart(cx, voter, sent, with_receipt);
                resource.on_granted(cx, voter, *view, sent);
            });
        }
        for (resource, seal) in refused {
            self.update(*resource, outbox, |resource, cx| {
                resource.on_refused(cx, *seal)
            });
        }
    }
}

/// Appends a beacon in as many parts as the entries need. Without entries there is still one, to show that this node
/// is alive.
pub(crate) fn push_beacons(
    parts: &mut Vec<Part>,
    sent: Instant,
    timing: &Timing,
    entries: &[BeaconEntry],
) {
    parts.extend(beacons(sent, timing.relied_on(), entries));
}

/// Splits `entries` into beacon parts. `relied_on` is how long the sender or its guests may act on a grant of this
/// beacon.
fn beacons(
    sent: Instant,
    relied_on: Duration,
    entries: &[BeaconEntry],
) -> impl Iterator<Item = Part> {
    let chunks = entries.chunks(BEACON_ENTRIES_MAX);
    let chunks = chunks.chain(entries.is_empty().then_some(entries));
    chunks.map(move |entries| Part::Beacon {
        sent,
        relied_on_ms: u32::try_from(relied_on.as_millis()).unwrap_or(u32::MAX),
        entries: entries.to_vec(),
    })
}
