//! Carries out the verbs of the control socket. Runs on the asking client's thread and may wait.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport, Request, Response, Status, Verb, VersionInfo};
use replicator::engine::{AdminRequest, Input};
use replicator::protocol::ForwardPreamble;
use replicator::types::{ConnectionState, NodeId, ViewNumber};

use super::control_socket::ControlHandler;
use crate::config::ResourceConfig;
use crate::controller::{Done, Order, OrderRefusal};
use crate::daemon::commands::checks::no_such_resource;
use crate::daemon::commands::progress::Voice;
use crate::daemon::commands::query::what_if::as_asked_of;
use crate::daemon::commands::resync::verify::Compare;
use crate::daemon::commands::role::move_resource::as_passed_on;
use crate::daemon::commands::volume::resize::ResizeOrder;
use crate::daemon::commands::{ORDER_TIMEOUT, Outcome, done};
use crate::daemon::net::request::{Answers, Asker};
use crate::daemon::net::wire::Wire;
use crate::daemon::report::metrics::{About, Source};
use crate::daemon::report::{errors, status};
use crate::daemon::runtime::sinks::Node;
use crate::daemon::shard::api::ShardCommand;
use crate::daemon::state::board::Presence;
use crate::guests::Stop;

/// Longest timeout that a client may ask for, so that its connection slot becomes free some day.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

impl ControlHandler for Node {
    fn handle(&self, request: Request, asker: Asker, answers: &mut dyn Answers) -> io::Result<()> {
        match self.route(request, asker) {
            Ok((None, request)) => self.carry_out_here(request, asker, answers),
            Ok((Some(other), request)) => self.pass_on(other, &request, asker, answers),
            Err(report) => answers.send(&Response::Error(report)),
        }
    }

    fn take_client(&self, stream: Wire, preamble: ForwardPreamble) {
        self.command(ShardCommand::Forwarded {
            resource: preamble.resource,
            stream,
        });
    }
}

impl Source for Node {
    fn status(&self) -> Status {
        self.status(None)
    }

    fn about(&self) -> About {
        About {
            program: self.program,
            started: self.started,
        }
    }
}

impl Node {
    /// The other node that must carry out the request, or `None` for this one, and the request as it must be
    /// carried out.
    fn route(
        &self,
        request: Request,
        asker: Asker,
    ) -> Result<(Option<NodeId>, Request), ErrorReport> {
        let request = self.as_promotion(request, asker);
        if let Some(wanted) = self.check(&request, asker)? {
            return Ok((Some(wanted), request));
        }
        let elsewhere = match &request.verb {
            Verb::Verify { .. }
            | Verb::Resize { .. }
            | Verb::VolumeAdd { .. }
            | Verb::VolumeDel { .. } => self.primary_elsewhere(&request, asker),
            Verb::ResyncFirst { .. } => self.target_elsewhere(&request, asker),
            _ => self.invalidate_remote(&request, asker),
        };
        if let Some(order) = elsewhere? {
            return Ok((Some(self.node.peer()), order));
        }
        if let Some(mover) = self.mover(&request.verb)? {
            let request = as_passed_on(request, self.config.node_name(mover));
            return Ok((Some(mover), request));
        }
        if let Some(left) = self.left_by(&request.verb)? {
            let request = as_asked_of(request, self.config.node_name(left));
            return Ok((Some(left), request));
        }
        Ok((None, request))
    }

    fn carry_out_here(
        &self,
        request: Request,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> io::Result<()> {
        match &request.verb {
            Verb::Events2 { resource, now } => {
                return self.stream_events(resource.as_deref(), *now, answers);
            }
            Verb::Reexec => return self.reexec(answers),
            Verb::BenchNet { peer, time_ms } => {
                return self.bench_net(peer, *time_ms, asker, answers);
            }
            Verb::AnswerNet {
                message_bytes,
                clear,
            } => return self.answer_net(*message_bytes, *clear, answers),
            Verb::Reserve { resource, alone } => {
                return self.reserve(resource, *alone, asker, answers);
            }
            Verb::AwaitGuest { resource, ticket } => {
                return self.receive_guest(resource, *ticket, asker, answers);
            }
            Verb::Part { order } => return self.make_node_part(order, asker, answers),
            Verb::RemovePart { resource, step } => {
                return self.remove_node_part(resource, *step, asker, answers);
            }
            _ => {}
        }
        let timeout = request
            .timeout_ms
            .map(|millis| Duration::from_millis(millis).min(TIMEOUT_MAX));
        let resource = request.verb.resource().map(str::to_owned);
        let order = request.verb.words();
        let response = self.carry_out_and_place(request.verb, timeout, asker, answers);
        match (order, resource) {
            (Some(order), Some(resource)) => {
                self.note_order(&resource, &order, asker, &response);
            }
            (Some(order), None) => {
                for resource in self.resources.all() {
                    self.note_order(&resource.name, &order, asker, &response);
                }
            }
            (None, _) => {}
        }
        let response = response.map_err(|report| match asker.relayed_by {
            Some(_) => report.read_elsewhere(self.name()),
            None => report,
        });
        answers.send(&response.unwrap_or_else(Response::Error))
    }

    /// Names the user who asks, for people.
    pub(crate) fn asker_words(&self, asker: Asker) -> String {
        match asker.relayed_by {
            Some(node) => format!("user {} on {}", asker.uid, self.config.node_name(node)),
            None => format!("user {}", asker.uid),
        }
    }

    /// Records in the history who gave an order and how it ended.
    fn note_order(&self, resource: &str, order: &str, asker: Asker, ended: &Outcome) {
        let Some(resource) = self.resources.named(resource) else {
            return;
        };
        let by = self.asker_words(asker);
        let text = match ended {
            Ok(Response::Done { changed: false, .. }) => return,
            Ok(Response::Done { message, .. }) => format!("{order}: {message}"),
            Ok(_) => return,
            Err(report) => format!("{order} refused, {}: {}", report.id, report.why),
        };
        self.note_history(resource.id(), "order", None, Some(by), text);
    }

    /// Checks that the asker may make the request. Returns the other node that the request is for, if any.
    fn check(&self, request: &Request, asker: Asker) -> Result<Option<NodeId>, ErrorReport> {
        let reads = matches!(
            request.verb,
            Verb::Status { .. }
                | Verb::Events2 { .. }
                | Verb::Version
                | Verb::Why { .. }
                | Verb::Quorum
                | Verb::Host
                | Verb::WhatIf { .. }
                | Verb::History { .. }
        );
        if !reads && !asker.may_change {
            return Err(self.not_permitted(asker));
        }
        let Some(wanted) = request
            .node
            .as_deref()
            .filter(|wanted| *wanted != self.name())
        else {
            return Ok(None);
        };
        // Two nodes that disagree about names would pass a request to each other for ever.
        if let Some(by) = asker.relayed_by {
            let what = format!("{} does not forward a request twice", self.name());
            let why = format!("{} asked it for {wanted}", self.config.node_name(by));
            let next = "compare the configurations of the nodes: they must be the same";
            return Err(ErrorReport::new(ErrorId::BadRequest, what, why).next(next));
        }
        self.config.node_id(wanted).map(Some).ok_or_else(|| {
            let what = format!("there is no node {wanted}");
            ErrorReport::new(ErrorId::NoSuchNode, what, "it is not configured")
        })
    }

    fn not_permitted(&self, asker: Asker) -> ErrorReport {
        let by = asker.relayed_by.filter(|_| asker.doubted);
        let Some(by) = by.map(|by| self.config.node_name(by)) else {
            let why = format!("user {} may only read the status", asker.uid);
            return ErrorReport::new(ErrorId::Permission, "not permitted", why);
        };
        let why = format!(
            "the forwarding program cannot prove that it is the daemon of {by}: it has neither a port below 1024 \
             nor, on this machine, this daemon's user"
        );
        let next = format!(
            "run the daemon of {by} with CAP_NET_BIND_SERVICE, or run the command on {}",
            self.name()
        );
        ErrorReport::new(ErrorId::Permission, "not permitted", why).next(next)
    }

    /// Which program answers, and what it runs with.
    pub(crate) fn version(&self) -> VersionInfo {
        VersionInfo {
            program: self.program.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.name().to_owned(),
            started: self.started,
            config: Some(self.config_digest()),
        }
    }

    /// Carries out a verb. An order that goes against the resource's preferred node is recorded as a choice before
    /// it takes effect, so that no failback undoes it.
    fn carry_out_and_place(
        &self,
        verb: Verb,
        timeout: Option<Duration>,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> Outcome {
        let ends_choice = match &verb {
            Verb::Up { resource } => Some(resource.clone()),
            _ => None,
        };
        if let Verb::Primary {
            resource, force, ..
        } = &verb
        {
            self.check_first_primary(&*self.resource(resource)?, *force, asker)?;
        }
        let choice = self.begin_choice(&verb, asker);
        let mut outcome = self.carry_out(verb, timeout, asker, answers);
        if let Some(choice) = choice {
            self.end_choice(&choice, timeout, &mut outcome);
        }
        if let Some(resource) = ends_choice {
            self.end_choice_by_up(&resource, &mut outcome);
        }
        outcome
    }

    fn carry_out(
        &self,
        verb: Verb,
        timeout: Option<Duration>,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> Outcome {
        match verb {
            Verb::Version => Ok(Response::Version(self.version())),
            Verb::Status { resource } => {
                self.check_known(resource.as_deref())?;
                if let Some(name) = resource.as_deref().filter(|_| asker.relayed_by.is_some()) {
                    self.recheck_guest(name);
                }
                Ok(Response::Status(Box::new(self.status(resource.as_deref()))))
            }
            Verb::Events2 { .. }
            | Verb::InvalidateRemote { .. }
            | Verb::BenchNet { .. }
            | Verb::AnswerNet { .. }
            | Verb::Reserve { .. }
            | Verb::AwaitGuest { .. }
            | Verb::Part { .. }
            | Verb::RemovePart { .. }
            | Verb::Reexec => {
                // A mistake in this daemon is reported to the client, and the daemon goes on serving.
                let what = "this node cannot do this";
                let why =
                    "the request should have been handled elsewhere: this is a bug in the daemon";
                Err(ErrorReport::new(ErrorId::BadRequest, what, why))
            }
            Verb::Why { resource } => self.why(&*self.resource(&resource)?),
            Verb::Quorum => self.quorum(),
            Verb::Host => self.host(),
            Verb::WhatIf { kill } => self.what_if(&kill),
            Verb::History { resource, count } => self.history(&*self.resource(&resource)?, count),
            Verb::End { resource } => self.end_order_of(&resource, timeout, answers),
            Verb::Up { resource } => self.up(&*self.resource_or_new(&resource)?, timeout, answers),
            Verb::Down { resource, force } => {
                self.down(&*self.resource(&resource)?, force, timeout, answers)
            }
            Verb::Attach { resource, volume } => {
                let resource = &*self.resource(&resource)?;
                check_volume(resource, volume)?;
                self.attach_order(resource, timeout)
            }
            Verb::Detach { resource, volume } => {
                let resource = &*self.resource(&resource)?;
                check_volume(resource, volume)?;
                self.detach_order(resource, timeout)
            }
            Verb::Connect { resource, peer } => {
                let resource = &*self.resource(&resource)?;
                self.check_peer(peer.as_deref())?;
                self.connection_order(resource, true, timeout)
            }
            Verb::Disconnect { resource, peer } => {
                let resource = &*self.resource(&resource)?;
                self.check_peer(peer.as_deref())?;
                self.connection_order(resource, false, timeout)
            }
            Verb::PauseSync { resource } => {
                self.hold_resync_order(&*self.resource(&resource)?, true, timeout)
            }
            Verb::ResumeSync { resource } => {
                self.hold_resync_order(&*self.resource(&resource)?, false, timeout)
            }
            Verb::Room {
                resource,
                size,
                gives_way,
            } => self.room_order(&*self.resource(&resource)?, size, gives_way),
            Verb::VolumeUse {
                resource,
                volume,
                may_leave,
            } => self.volume_use_order(&resource, volume, may_leave),
            Verb::Resize {
                resource,
                volume,
                size,
            } => {
                let order = ResizeOrder { volume, size };
                self.resize_order(&resource, &order, timeout, asker, answers)
            }
            Verb::VolumeAdd {
                resource,
                volume,
                force,
            } => self.volume_add_order(&resource, (volume, force), timeout, asker, answers),
            Verb::VolumeDel { resource, volume } => {
                self.volume_del_order(&resource, volume, timeout, asker, answers)
            }
            Verb::SuspendIo { resource } => {
                self.suspend_order(&*self.resource(&resource)?, timeout)
            }
            Verb::ResumeIo { resource } => {
                self.resume_order(&*self.resource(&resource)?, timeout, asker)
            }
            Verb::Resync { resource, max_rate } => {
                self.resync_rate_order(&*self.resource(&resource)?, max_rate, timeout)
            }
            Verb::ResyncFirst { resource } => self.resync_first_order(&*self.resource(&resource)?),
            Verb::Adjust { resource, dry_run } => self.adjust(resource.as_deref(), dry_run),
            Verb::Primary {
                resource,
                force,
                yes_lose,
            } => {
                let resource = &*self.resource(&resource)?;
                if force {
                    return self.forced_primary(resource, yes_lose.as_deref(), timeout, answers);
                }
                self.primary(resource, Order::Primary, false, timeout, answers)
            }
            Verb::Verify {
                resource,
                repair,
                stop,
                keep,
            } => {
                let work = match (stop, repair) {
                    (true, _) => Compare::Stop,
                    (false, true) => Compare::Repair(keep),
                    (false, false) => Compare::Only,
                };
                self.verify_order(&*self.resource(&resource)?, work, timeout)
            }
            Verb::Invalidate {
                resource,
                from,
                yes_discard,
            } => self.invalidate_order(&*self.resource(&resource)?, &from, yes_discard, timeout),
            Verb::Secondary { resource, force } => {
                self.secondary(&*self.resource(&resource)?, force, timeout, answers)
            }
            Verb::NodeDrain => self.node_drain(timeout, answers),
            Verb::NodeResume => self.node_resume(),
            Verb::Maintenance { on } => self.maintenance(on),
            Verb::FreezeAutomation { on } => self.freeze_automation(on),
            Verb::ConfirmFenced { dead } => self.confirm_fenced(&dead),
            Verb::DrillIsolate { isolated, time_ms } => {
                self.drill_isolate(&isolated, Duration::from_millis(time_ms), asker)
            }
            Verb::VoterReadmit { voter } => self.voter_order(&voter, false, timeout, answers),
            Verb::VoterReplace { voter } => self.voter_order(&voter, true, timeout, answers),
            Verb::Move {
                resource,
                to,
                restart,
                ..
            } => {
                let resource = &*self.resource(&resource)?;
                let stop = match restart {
                    true => Stop::Asked,
                    false => self.migrate_or(Stop::Asked, resource),
                };
                self.move_order(stop, resource, &to, timeout, &mut Voice::new(answers))
            }
            Verb::PrePromote { resource } => self.pre_promote_order(&*self.resource(&resource)?),
            Verb::ReleaseGuest {
                resource,
                ticket,
                view,
            } => self.release_guest(&*self.resource(&resource)?, ticket, ViewNumber(view), asker),
        }
    }

    pub(crate) fn check_known(&self, resource: Option<&str>) -> Result<(), ErrorReport> {
        match resource {
            Some(name) if !self.node.is_data() => {
                let what = format!("{} does not know the state of {name}", self.name());
                let why = "it is the arbitrator: it votes and holds no data";
                let node = self.config.node_name(NodeId::A);
                Err(ErrorReport::new(ErrorId::NoSuchResource, what, why)
                    .next(format!("ask a data node: --node {node}")))
            }
            Some(name) if self.resources.named(name).is_none() => Err(no_such_resource(name)),
            _ => Ok(()),
        }
    }

    /// Finds a configured resource. Refuses on the arbitrator, which holds no data.
    pub(crate) fn resource(&self, name: &str) -> Result<Arc<ResourceConfig>, ErrorReport> {
        if !self.node.is_data() {
            let what = format!("{} accepts no commands for resources", self.name());
            let why = "it is the arbitrator: it votes and holds no data";
            return Err(ErrorReport::new(ErrorId::ArbitratorHoldsNoData, what, why));
        }
        self.resources
            .named(name)
            .ok_or_else(|| no_such_resource(name))
    }

    /// Like [`Self::resource`], but a resource that is not known is looked for in the files, as `adjust` does: its file
    /// may be new. Nothing else is taken from them.
    fn resource_or_new(&self, name: &str) -> Result<Arc<ResourceConfig>, ErrorReport> {
        if self.node.is_data() && self.resources.named(name).is_none() {
            self.adjust(Some(name), false)?;
        }
        self.resource(name)
    }

    pub(crate) fn check_peer(&self, peer: Option<&str>) -> Result<(), ErrorReport> {
        let known = self.config.node_name(self.node.peer());
        match peer {
            Some(name) if name != known => {
                let what = format!("{name} is not the peer of {}", self.name());
                Err(ErrorReport::new(
                    ErrorId::NoSuchPart,
                    what,
                    format!("its peer is {known}"),
                ))
            }
            _ => Ok(()),
        }
    }

    /// Refuses unless the resource runs here.
    pub(crate) fn check_running(&self, resource: &ResourceConfig) -> Result<(), ErrorReport> {
        let what = format!("{} is not up on {}", resource.name, self.name());
        let (why, next) = match self.presence(resource) {
            Presence::Running => return Ok(()),
            Presence::Away => ("it has no disk and no connection here", ""),
            Presence::Leaving => (errors::STILL_LEAVING, "fix the disk, then: "),
        };
        let next = format!("{next}twinadm up {}", resource.name);
        Err(ErrorReport::new(ErrorId::NotUp, what, why).next(next))
    }

    /// Whether the shard has the resource.
    pub(crate) fn presence(&self, resource: &ResourceConfig) -> Presence {
        let id = resource.id();
        self.board.read(|board| {
            let known = board.resources.get(&id);
            known.map_or(Presence::Away, |it| it.presence)
        })
    }

    /// Turns the controller's answer to an order into what the client sees.
    pub(crate) fn order_result(
        &self,
        resource: &ResourceConfig,
        order: Order,
        timeout: Duration,
        outcome: Option<Result<Done, OrderRefusal>>,
    ) -> Result<Done, ErrorReport> {
        match outcome {
            Some(Ok(done)) => Ok(done),
            Some(Err(refusal)) => {
                let mut report = errors::refusal_report(&refusal, order, self.names(resource));
                report.why = self.quote_hook(resource, &report.why);
                if let (Order::Primary, OrderRefusal::Blocked { blockers, .. }) = (order, &refusal)
                    && let Some(steps) = self.steps_without_copy(resource, blockers)
                {
                    report.next = steps;
                }
                let serves = matches!(order, Order::Primary | Order::ReadmitVoter(_));
                if serves && let Some(steps) = self.steps_without_vote(resource) {
                    report.next = steps.to_vec();
                }
                Err(report)
            }
            None => {
                let what = format!("no answer about {} within {timeout:?}", resource.name);
                let why = "the command may still be carried out";
                Err(ErrorReport::new(ErrorId::TimedOut, what, why))
            }
        }
    }

    /// What helps if the node that has all data has no vote. The controller of each node only knows why that node does
    /// not serve, and the explanation would refer to the other one.
    pub(crate) fn steps_without_vote(&self, resource: &ResourceConfig) -> Option<[String; 2]> {
        let shown = self.status(Some(&resource.name)).resources;
        shown.first()?.steps_without_vote()
    }

    pub(crate) fn connection_order(
        &self,
        resource: &ResourceConfig,
        connect: bool,
        timeout: Option<Duration>,
    ) -> Outcome {
        self.check_running(resource)?;
        let is_so = |state: ConnectionState| (state != ConnectionState::StandAlone) == connect;
        let (name, peer) = (&resource.name, self.config.node_name(self.node.peer()));
        let word = if connect {
            "connecting to"
        } else {
            "disconnected from"
        };
        if self.engine(resource, |it| is_so(it.connection) && it.refused.is_none()) {
            return done(false, format!("{name} is {word} {peer} already"));
        }
        if !connect {
            self.check_disk_is_here(resource)?;
            self.check_no_guests_live_here(resource, "connected", "disconnect")?;
        }
        self.admin(
            resource,
            if connect {
                AdminRequest::Connect
            } else {
                AdminRequest::Disconnect
            },
        );
        let timeout = timeout.unwrap_or(ORDER_TIMEOUT);
        if self.wait_engine(resource, timeout, |it| is_so(it.connection)) {
            return done(true, format!("{name} is {word} {peer}"));
        }
        let refused = self.board.read(|board| {
            let shard = board.shard_state(resource.id());
            shard.and_then(|it| it.engine.refused)
        });
        let what = format!("{name} is not {word} {peer}");
        let why = refused.map_or_else(
            || "the engine did not answer".to_owned(),
            status::refusal_words,
        );
        Err(ErrorReport::new(ErrorId::Unrelated, what, why))
    }

    /// Hands an operator's request to the resource's engine.
    pub(crate) fn admin(&self, resource: &ResourceConfig, request: AdminRequest) {
        self.command(ShardCommand::Engine {
            resource: resource.id(),
            input: Box::new(Input::Admin(request)),
        });
    }

    /// Whether the newest snapshot of the engine satisfies `is_so`.
    pub(crate) fn engine(
        &self,
        resource: &ResourceConfig,
        is_so: impl Fn(&replicator::engine::Snapshot) -> bool,
    ) -> bool {
        self.wait_engine(resource, Duration::ZERO, is_so)
    }

    /// Waits until the engine's snapshot satisfies `is_so`; `false` if it does not within `timeout`.
    pub(crate) fn wait_engine(
        &self,
        resource: &ResourceConfig,
        timeout: Duration,
        is_so: impl Fn(&replicator::engine::Snapshot) -> bool,
    ) -> bool {
        let found = self.board.wait(timeout, |board| {
            let shard = board.shard_state(resource.id());
            shard.filter(|it| is_so(&it.engine)).map(|_| ())
        });
        found.is_some()
    }
}

fn check_volume(resource: &ResourceConfig, volume: Option<u16>) -> Result<(), ErrorReport> {
    match volume {
        Some(wanted) if resource.volumes.iter().all(|known| known.id.0 != wanted) => {
            let what = format!("{} has no volume {wanted}", resource.name);
            Err(ErrorReport::new(
                ErrorId::NoSuchPart,
                what,
                "it is not configured",
            ))
        }
        _ => Ok(()),
    }
}
