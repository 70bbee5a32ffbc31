//! Where the reports of the shards and of the voter store go.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use replicator::engine::Event;
use replicator::io::clock;
use replicator::types::{QuiesceId, ResourceId};

use super::handles::Handles;
use crate::daemon::net::security::LogRateLimiter;
use crate::daemon::operations::reconcile::defer_add;
use crate::daemon::quorum::store::{Persisted, StoreRequest, StoreSink};
use crate::daemon::report::decisions::note_transition;
use crate::daemon::report::transitions::transitions;
use crate::daemon::shard::api::{ShardEvent, ShardSink};
use crate::daemon::state::board::Presence;
use crate::daemon::state::shard_snapshot::{AttachFailure, ShardSnapshot};
use crate::daemon::state::shutdown::PanicGuard;
use crate::daemon::state::snapshots;
use twinblk_control::controller::{EngineReport, Input};
use twinblk_control::engine_adapter;

/// Passes what the shard and the store report to the controller and the board.
pub(crate) struct NodeSink {
    node: Arc<Handles>,
    _essential: PanicGuard,
}

impl NodeSink {
    pub(crate) fn new(node: &Arc<Handles>) -> Self {
        Self {
            _essential: PanicGuard::new(&node.shutdown),
            node: Arc::clone(node),
        }
    }

    fn engine_event(&self, resource: ResourceId, event: &Event) {
        let node = &self.node;
        if *event != Event::Changed {
            tracing::debug!(
                resource = node.settings.resource_name(resource),
                ?event,
                "engine"
            );
        }
        if let Event::Attached(result) = event {
            let result = result.clone().map_err(AttachFailure::Engine);
            node.board
                .update(|state| state.resource(resource).attach = Some(result));
        }
        if let Event::SnapshotWanted {
            asked,
            blocks,
            view,
        } = *event
        {
            let question = snapshots::Question {
                asked,
                blocks,
                view,
            };
            node.board
                .update(|state| state.resource(resource).snapshot_wanted = Some(question));
        }
        if *event == Event::Quiesced(QuiesceId::LAST) {
            node.board
                .update(|state| state.resource(resource).quiesced = true);
        }
        if let Event::Connected { .. } = event {
            node.board.update(|state| {
                let known = state.resource(resource);
                let view = known.controller.as_ref().and_then(|it| it.view.as_ref());
                known.tally.note_connected(view);
            });
        }
        if let Some(report) = engine_adapter::report_of(event)
            && let Some(report) = defer_add(&node.settings, &node.board, resource, report)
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
            ShardEvent::Mark { resource, op, mark } => {
                if node.board.read(|board| board.stopping) {
                    // The mailbox is full only if the store hangs.
                    let last = StoreRequest::LastMark { resource, mark };
                    node.quorum.store().push(last).ok();
                }
                let report = EngineReport::Mark { op, mark };
                node.quorum.tell(Input::Engine { resource, report });
            }
            ShardEvent::OpenFailed { resource, error } => {
                tracing::warn!(resource = node.settings.resource_name(resource), %error, "attach failed");
                let result = Err(AttachFailure::Open(error));
                node.board
                    .update(|state| state.resource(resource).attach = Some(result));
            }
            ShardEvent::Listening {
                resource,
                path,
                fd,
                own,
            } => {
                let name = node.settings.resource_name(resource);
                node.kept_listeners.keep_unix(&name, &path, fd, own);
            }
            ShardEvent::Removed { resource } => {
                node.kept_listeners
                    .forget(&node.settings.resource_name(resource));
                // An engine that was removed before its disk answered has not reported that its replica is gone,
                // which would then count as failed even when the next engine has it. Report it before that one can
                // begin, and that no session is left.
                for report in [EngineReport::Disconnected, EngineReport::Detached] {
                    node.quorum.tell(Input::Engine { resource, report });
                }
                node.board.update(|state| {
                    let known = state.resource(resource);
                    known.presence = Presence::Away;
                    known.note_shard(None);
                });
            }
            ShardEvent::AddFailed { resource, error } => {
                tracing::warn!(
                    resource = node.settings.resource_name(resource),
                    error,
                    "the NBD socket cannot be created"
                );
                node.board.update(|state| {
                    let known = state.resource(resource);
                    known.presence = Presence::Away;
                    known.add_failed = Some(error);
                });
            }
            ShardEvent::Call(call) => {
                static TOLD: LogRateLimiter = LogRateLimiter::new();
                if node.incoming_calls.push(call).is_err() && TOLD.may_log_unknown_caller() {
                    tracing::warn!(
                        "too many requests are forwarded by other nodes at once: one is closed"
                    );
                }
            }
            ShardEvent::Fatal { error } => node.shutdown.fatal(&error),
        }
    }

    fn publish(&self, news: Vec<(ResourceId, Option<ShardSnapshot>)>) {
        let node = &self.node;
        let changed = node.board.update(|state| {
            let mut changed = Vec::new();
            for (resource, snapshot) in news {
                let known = state.resource(resource);
                if let (Some(old), Some(new)) = (&known.shard, &snapshot) {
                    let transitions = transitions(old, new);
                    changed.extend(transitions.into_iter().map(|it| (resource, it)));
                }
                known.note_shard(snapshot);
            }
            changed
        });
        for (resource, transition) in changed {
            note_transition(&node.settings, resource, &transition);
        }
    }
}

impl StoreSink for NodeSink {
    fn persisted(&self, answers: &[Persisted]) {
        // The arbitrator has no replicas, and no memory to spare.
        if self.node.settings.node().is_data() {
            self.node.board.update(|state| {
                for it in answers.iter().filter(|it| it.ok) {
                    state
                        .resource(it.resource)
                        .note_record(self.node.settings.node(), &it.record);
                }
            });
        }
        let answers = answers.iter().map(|it| (it.op, it.ok)).collect();
        self.node.quorum.persisted(answers);
    }

    fn failed(&self, error: &io::Error) {
        tracing::error!(
            %error,
            "the voter store cannot be written, so this node has no vote until the cause is fixed and the daemon \
             restarted"
        );
        let why = format!("writing the voter store failed: {error}");
        if !self.node.settings.node().is_data() {
            // The arbitrator does nothing but vote. While it is still heard the data nodes count on its vote: no
            // node could take over, not even by order.
            self.node.shutdown.fatal(&why);
        }
        self.node
            .board
            .update(|state| state.store_error = Some(why));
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
        self.node.board.update(|state| state.store_full = why);
    }

    fn tried(&self, took: Duration) {
        self.node.board.update(|state| state.vote_took = Some(took));
    }

    fn writes(&self, begins: bool) {
        let since = begins.then(clock::now);
        self.node.board.update(|state| state.votes_since = since);
    }
}
