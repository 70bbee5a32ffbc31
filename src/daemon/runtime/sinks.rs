//! Receives the callbacks of the data path and of the voter store, and passes them on to the rest of the daemon.
//!
//! A *shard* is an event loop of the data path, and an *engine* is the replication state machine of one resource in it.
//! The *voter store* is the file with this node's votes, written by its own thread. Their reports go to the
//! *controller*, which decides who is Primary, and to the *board*, the shared state that commands and `status` read.
//!
//! The shards call this on their event loops, so those methods must not block.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use replicator::engine::{Event, GuestError};
use replicator::types::{
    Compression, CompressionState, Instant, QuiesceId, ResourceId, Savings, VolumeId,
};

use super::handles::Handles;
use crate::quorum::store::{Persisted, StoreRequest, StoreSink};
use crate::report::decisions::note_transition;
use crate::report::transitions::transitions;
use crate::state::counters::Tally;
use crate::state::shutdown::PanicGuard;
use crate::state::snapshots;
use crate::tasks::reconcile::defer_peer_rejoin;
use crate::workloads::volume_access;
use twinblk_datapath::api::{ShardEvent, ShardSink};
use twinblk_datapath::snapshot::{AttachFailure, DiskProbes, FlushReasons, ShardSnapshot};
use twinblk_net::security::LogRateLimiter;
use twinblk_policy::volume_access::AccessRefusal;
use twinblk_quorum::controller::{EngineReport, Input};
use twinblk_quorum::engine_adapter;

/// Passes what the shard and the store report to the controller and the board.
pub(crate) struct NodeSink {
    node: Arc<Handles>,
    /// Ends the daemon if the thread that owns this sink panics.
    _essential: PanicGuard,
}

impl NodeSink {
    pub(crate) fn new(node: &Arc<Handles>) -> Self {
        Self {
            _essential: PanicGuard::new(&node.shutdown),
            node: Arc::clone(node),
        }
    }

    fn update_tally(&self, resource: ResourceId, change: impl FnOnce(&mut Tally)) {
        self.node.shards.engines.update_tally(resource, change);
    }

    /// Publishes an engine's event on the board, and forwards it to the controller if that needs it.
    fn engine_event(&self, resource: ResourceId, event: &Event) {
        let node = &self.node;
        if *event != Event::Changed {
            tracing::debug!(
                resource = node.daemon.resource_name(resource),
                ?event,
                "engine"
            );
        }
        let engines = &node.shards.engines;
        match *event {
            Event::Attached(ref result) => {
                let result = result.clone().map_err(AttachFailure::Engine);
                node.shards.attachments.end_attach(resource, result);
            }
            Event::SnapshotWanted {
                asked,
                blocks,
                view,
            } => {
                let question = snapshots::Question {
                    asked,
                    blocks,
                    view,
                };
                engines.ask_for_snapshot(resource, question);
            }
            Event::Quiesced(id) if id == QuiesceId::LAST => engines.note_quiesced(resource),
            Event::Connected { .. } => engines.count_connection(resource),
            _ => {}
        }
        // `defer_peer_rejoin` holds back the report that the peer is in sync until the peer knows of half-written
        // volumes and started workloads.
        if let Some(report) = engine_adapter::report_of(event)
            && let Some(report) = defer_peer_rejoin(&node.daemon, resource, report)
        {
            node.quorum.tell(Input::Engine { resource, report });
        }
    }
}

impl ShardSink for NodeSink {
    fn tell(&self, event: ShardEvent) {
        let node = &self.node;
        match event {
            ShardEvent::Engine { resource, event } => self.engine_event(resource, &event),
            // The engine needs a fact about its replica, such as a disk failure, made durable in the voter store.
            ShardEvent::Mark { resource, op, mark } => {
                if node.daemon.read(|board| board.stopping) {
                    // The controller may have stopped already, so also write the mark directly. The mailbox is full
                    // only if the store hangs.
                    let last = StoreRequest::LastMark { resource, mark };
                    node.quorum.store().push(last).ok();
                }
                let report = EngineReport::Mark { op, mark };
                node.quorum.tell(Input::Engine { resource, report });
            }
            ShardEvent::OpenFailed { resource, error } => {
                tracing::warn!(resource = node.daemon.resource_name(resource), %error, "attach failed");
                let result = Err(AttachFailure::Open(error));
                node.shards.attachments.end_attach(resource, result);
            }
            ShardEvent::Listening {
                resource,
                path,
                fd,
                own,
            } => {
                let name = node.daemon.resource_name(resource);
                node.kept_listeners.keep_unix(&name, &path, fd, own);
            }
            ShardEvent::Removed { resource } => {
                node.kept_listeners
                    .forget(&node.daemon.resource_name(resource));
                // An engine that was removed while its disk hung has not reported its detach, so the controller would
                // count the replica as failed even under the next engine. Report the disconnect and the detach before
                // that engine can start.
                for report in [EngineReport::Disconnected, EngineReport::Detached] {
                    node.quorum.tell(Input::Engine { resource, report });
                }
                node.shards
                    .attachments
                    .end_removal(resource, &node.shards.engines);
            }
            ShardEvent::AddFailed { resource, error } => {
                tracing::warn!(
                    resource = node.daemon.resource_name(resource),
                    error,
                    "the NBD socket cannot be created"
                );
                node.shards.attachments.fail_add(resource, error);
            }
            ShardEvent::Call(call) => {
                static LOG_LIMIT: LogRateLimiter = LogRateLimiter::new();
                if node.incoming_calls.push(call).is_err() && LOG_LIMIT.may_log_unknown_caller() {
                    tracing::warn!(
                        "too many requests are forwarded by other nodes at once: one is closed"
                    );
                }
            }
            ShardEvent::Fatal { error } => node.shutdown.fatal(&error),
        }
    }

    fn tell_half_written(&self, resource: ResourceId, volume: VolumeId) {
        let operations = self.node.daemon.operations();
        // The volume has the marker of an unfinished restore. Queue it, and wake the monitor that gives it a task
        // record.
        operations.half_written.lock().insert(resource, volume);
        operations.add_news();
    }

    fn tell_long_wait(&self, pid: i32, resource: ResourceId, since: Option<Instant>) {
        self.node
            .shards
            .engines
            .note_long_wait(pid, resource, since);
    }

    fn tell_disk_failed(&self, resource: ResourceId, is_intact: bool) {
        self.node
            .shards
            .attachments
            .note_failure(resource, is_intact);
    }

    fn allows_fua(&self) -> bool {
        self.node.daemon.live().disk.fua
    }

    fn is_vhost_user_configured(&self, resource: ResourceId) -> bool {
        let config = self.node.daemon.resources().with_id(resource);
        config.is_some_and(|config| config.vhost_user)
    }

    fn check_access(
        &self,
        resource: ResourceId,
        pid: Option<i32>,
        uid: Option<u32>,
    ) -> Result<(), AccessRefusal> {
        let daemon = &self.node.daemon;
        match daemon.resources().with_id(resource) {
            Some(config) => volume_access::check_access(daemon, &config, pid, uid),
            // The resource is no longer configured and is being removed, so only privileged users may connect.
            None if volume_access::is_privileged(uid) => Ok(()),
            None => Err(AccessRefusal::NotTheGuest),
        }
    }

    fn report_disks(&self, resource: ResourceId, probes: DiskProbes) {
        self.update_tally(resource, |tally| tally.disk_probes = probes);
    }

    fn tell_flush_reasons(&self, resource: ResourceId, reasons: FlushReasons) {
        self.update_tally(resource, |tally| tally.flush_reasons = reasons);
    }

    fn compression(&self) -> Compression {
        self.node.daemon.live().net.compression
    }

    fn tell_client_error(&self, resource: ResourceId, at: Instant, error: GuestError) {
        self.update_tally(resource, |tally| tally.client_error = Some((at, error)));
    }

    fn tell_compression(&self, resource: ResourceId, state: CompressionState, saved: Savings) {
        self.update_tally(resource, |tally| {
            tally.compression = state;
            tally.saved += saved;
        });
    }

    fn publish(&self, news: Vec<(ResourceId, Option<ShardSnapshot>)>) {
        let node = &self.node;
        let mut changed = Vec::new();
        node.shards
            .engines
            .note_snapshots(news, |resource, old, new| {
                let transitions = transitions(old, new).into_iter();
                changed.extend(transitions.map(|transition| (resource, transition)));
            });
        for (resource, transition) in changed {
            note_transition(&node.daemon, resource, &transition);
        }
    }
}

impl StoreSink for NodeSink {
    fn persisted(&self, answers: &[Persisted]) {
        // The arbitrator has no replicas, and no memory to spare.
        if self.node.daemon.node().is_data() {
            let durable = answers.iter().filter(|answer| answer.ok);
            let records = durable.map(|answer| (answer.resource, &*answer.record));
            self.node
                .store_status
                .note_persisted(self.node.daemon.node(), records);
        }
        let answers = answers
            .iter()
            .map(|answer| (answer.op, answer.ok))
            .collect();
        self.node.quorum.persisted(answers);
    }

    fn failed(&self, error: &io::Error) {
        tracing::error!(
            %error,
            "the voter store cannot be written, so this node has no vote until its disk works again"
        );
        let why = format!("writing the voter store failed: {error}");
        if !self.node.daemon.node().is_data() {
            // The arbitrator does nothing but vote. While it is still heard the data nodes count on its vote: no
            // node could take over, not even by order.
            self.node.shutdown.fatal(&why);
        }
        self.node.store_status.note_error(Some(why));
    }

    fn recovered(&self) {
        tracing::info!("the voter store can be written again");
        self.node.store_status.note_error(None);
    }

    fn full(&self, why: Option<&io::Error>) {
        match why {
            Some(error) => tracing::error!(
                %error,
                "the voter store has no room for another resource, so this node has no vote on new resources until \
                 there is room"
            ),
            None => tracing::info!("the voter store has room for new resources again"),
        }
        let why = why.map(io::Error::to_string);
        self.node.store_status.note_full(why);
    }

    /// Records how long a test write of the store took.
    fn tried(&self, took: Duration) {
        self.node.store_status.note_test(took);
    }

    /// Records that a write to the store begins or ends, so that a hang can be detected.
    fn writes(&self, begins: bool) {
        self.node.store_status.note_writing(begins);
    }
}
