//! Carries out the verbs of the control socket. Runs on the asking client's thread and may wait.
//!
//! A [`Verb`] is one kind of request from `twinadm` or from another node. Each request is first routed, which checks
//! its permission and may forward it to another node. On a data node it then waits for conflicting long commands
//! (*operations*). Finally the matching function in `commands` is called. A request that changes something is an
//! *order*, and is recorded in the resource's history.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use replicator::protocol::ForwardPreamble;
use twinblk_api::{Reply, Request, Verb};
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::{fixed, within};

use super::control_socket::ControlHandler;
use super::dry_run;
use super::first_probe::await_first_probe;
use super::resource_verbs::ResourceVerbs;
use super::route::route;
use crate::commands::apply::receive::{check_files, fetch_files, list_files};
use crate::commands::apply::send::Apply;
use crate::commands::checks::{arbitrator_refusal, check_known, find_resource, note_command};
use crate::commands::guest::check::check_guest;
use crate::commands::guest::generations::answer_generation;
use crate::commands::guest::libvirt_hook::answer_hook;
use crate::commands::guest::readiness::answer_readiness;
use crate::commands::guest::receive::{receive_guest, set_paused};
use crate::commands::guest::state::GuestStateSteps;
use crate::commands::node::adjust::{Adjuster, adjust};
use crate::commands::node::bench_net::{answer_net, bench_net};
use crate::commands::node::drain::Drain;
use crate::commands::node::drill::{drill_isolate, drill_scratch};
use crate::commands::node::evacuate::evacuate;
use crate::commands::node::maintenance::{Switches, confirm_fenced};
use crate::commands::node::measure::measure;
use crate::commands::node::reexec::{plan_reexec, reexec};
use crate::commands::node::replace::answer_replace;
use crate::commands::node::voter::restore_vote;
use crate::commands::query::events::stream_events;
use crate::commands::query::host::{describe_host, encryption};
use crate::commands::query::quorum::show_quorum;
use crate::commands::query::status::Reporter;
use crate::commands::query::version::version;
use crate::commands::query::what_if::what_if;
use crate::commands::resource::provision::{make_node_part, provide_disks};
use crate::commands::resource::remove::{end_resource, guest_part, remove_part};
use crate::commands::resource::reserve::reserve;
use crate::commands::resync::control::ResyncPriorities;
use crate::commands::role::accept_loss::{AcceptedLosses, accept_loss};
use crate::commands::role::move_plan::Restart;
use crate::commands::role::move_resource::{Mover, recheck_guest};
use crate::commands::role::pre_promote::PrePromoteCalls;
use crate::commands::snapshot::{Subject, content};
use crate::commands::volume::delete::volume_use;
use crate::commands::{Outcome, backup, power};
use crate::mapping::Mapper;
use crate::migration::target::TunnelTarget;
use crate::notifications::Notifier;
use crate::peer::relay::PeerClient;
use crate::quorum::handle::QuorumHandle;
use crate::report::progress::Progress;
use crate::state::automation::AutomationFile;
use crate::state::daemon::Daemon;
use crate::state::fences::Fences;
use crate::state::guest_state::StateCopies;
use crate::state::history::History;
use crate::state::placement::PlacementFile;
use crate::state::shards::Shards;
use crate::state::shutdown::Shutdown;
use crate::state::snapshot_board::SnapshotWork;
use crate::tasks::claims::Claims;
use crate::tasks::guest_pause::forwarded::{confirm_forwarded, pause_for_peer};
use crate::tasks::report::with_operations;
use crate::tasks::{EntryPoints, TaskContext};
use twinblk_datapath::api::ShardCommand;
use twinblk_net::forward::ClientKind;
use twinblk_net::request::{Answers, Asker};
use twinblk_net::wire::Wire;

/// Routes a request, and gives each command the handles that it needs.
pub(crate) struct Dispatcher {
    pub(crate) daemon: Arc<Daemon>,
    pub(crate) quorum: Arc<QuorumHandle>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) peers: Arc<PeerClient>,
    pub(crate) mapper: Arc<Mapper>,
    pub(crate) mover: Arc<Mover>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) history: Arc<History>,
    pub(crate) placement_file: Arc<PlacementFile>,
    pub(crate) automation_file: Arc<AutomationFile>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) claims: Arc<Claims>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) state_copies: Arc<StateCopies>,
    pub(crate) pre_promote_calls: Arc<PrePromoteCalls>,
    pub(crate) snapshots: Arc<SnapshotWork>,
    pub(crate) losses: Arc<AcceptedLosses>,
    pub(crate) resync_priorities: Arc<ResyncPriorities>,
    /// `None` on an arbitrator, whose program then lacks the code of those commands.
    pub(crate) resource_verbs: Option<ResourceVerbs>,
    /// The code that records long commands and keeps them from conflicting; also `None` on an arbitrator.
    pub(crate) operation_calls: Option<EntryPoints>,
}

impl Dispatcher {
    pub(super) fn adjuster(&self) -> Adjuster<'_> {
        Adjuster {
            daemon: &self.daemon,
            claims: &self.claims,
            quorum: &self.quorum,
            shards: &self.shards,
        }
    }

    pub(super) fn snapshots_of<'a>(&'a self, resource: &'a ResourceConfig) -> Subject<'a> {
        Subject {
            daemon: &self.daemon,
            claims: &self.claims,
            snapshots: &self.snapshots,
            shards: &self.shards,
            peers: &self.peers,
            resource,
        }
    }

    pub(super) fn guest_states(&self) -> GuestStateSteps<'_> {
        GuestStateSteps {
            daemon: &self.daemon,
            peers: &self.peers,
            history: &self.history,
            copies: &self.state_copies,
            newer_there: self.placement_file.newer_there(),
        }
    }

    fn operations(&self) -> TaskContext<'_> {
        TaskContext {
            daemon: &self.daemon,
            shards: &self.shards,
            peers: &self.peers,
        }
    }

    fn drain(&self, asker: Asker) -> Drain<'_> {
        Drain {
            daemon: &self.daemon,
            mover: &self.mover,
            switches: Switches {
                is_dry_run: asker.is_dry_run,
                daemon: &self.daemon,
                quorum: &self.quorum,
                file: &self.automation_file,
            },
        }
    }

    fn tunnel<'a>(&'a self, resource: &'a str) -> TunnelTarget<'a> {
        TunnelTarget {
            daemon: &self.daemon,
            resource,
        }
    }

    /// Serves a request on this node. The verbs listed here stream their answers and send their own final line. All
    /// others go to [`Self::carry_out`], whose reply is sent here.
    fn carry_out_here(
        &self,
        request: Request,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> io::Result<()> {
        let (daemon, board, peers) = (&*self.daemon, &self.daemon.board, &*self.peers);
        let (claims, quorum, shards) = (&*self.claims, &*self.quorum, &*self.shards);
        // Just after the daemon's start, a verb that depends on the state of guests waits for their first probe.
        if let Err(report) = await_first_probe(board, &request.verb) {
            return answers.send(&Reply::Error(report));
        }
        let resource = request.verb.resource().map(str::to_owned);
        let resource = resource.as_deref();
        match request.verb {
            Verb::Events2 { now, .. } => {
                stream_events(daemon, &self.reporter, resource, now, answers)
            }
            Verb::Reexec if !asker.is_dry_run => {
                let shutdown = &self.shutdown;
                reexec(daemon, claims, quorum, peers, shutdown, answers)
            }
            Verb::AnswerNet {
                message_bytes,
                clear,
            } => answer_net(daemon, peers, message_bytes, clear, answers),
            Verb::Reserve { resource, alone } => {
                reserve(daemon, shards, &resource, alone, asker, answers)
            }
            Verb::AwaitGuest { resource, ticket } => {
                receive_guest(daemon, shards, &resource, ticket, answers)
            }
            Verb::Tunnel {
                resource,
                ticket,
                stream,
            } => self.tunnel(&resource).serve(ticket, stream, answers),
            Verb::PauseForwarded { resources } => pause_for_peer(daemon, &resources, answers),
            Verb::Part { order } => make_node_part(daemon, quorum, &order, asker, answers),
            Verb::Disks { order } => provide_disks(daemon, &order, asker, answers),
            Verb::RemovePart { resource, step } => {
                let file = &self.placement_file;
                remove_part(daemon, quorum, file, &resource, step, asker, answers)
            }
            verb => {
                let timeout = request.timeout_ms.map(Duration::from_millis);
                let timeout = timeout.map(|time| time.min(fixed::REQUEST_MAX));
                // The command line of a verb that belongs in the history; `None` for any other.
                let order = verb.words().filter(|_| !asker.is_dry_run);
                let outcome = self.carry_out(verb, timeout, asker, answers);
                if let Some(order) = order {
                    self.note_order(resource, &order, asker, &outcome);
                }
                answers.send(&dry_run::reply(daemon, asker, outcome))
            }
        }
    }

    /// Records who gave an order and how it ended, in the history of `only` one resource or of all.
    fn note_order(&self, only: Option<&str>, order: &str, asker: Asker, ended: &Outcome) {
        let text = match ended {
            Ok(Reply::Done { changed: false, .. }) => return,
            Ok(Reply::Done { message, .. }) => format!("{order}: {message}"),
            Ok(_) => return,
            Err(report) if report.is_undecided() => {
                format!("{order} undecided, {}: {}", report.id, report.why)
            }
            Err(report) => format!("{order} refused, {}: {}", report.id, report.why),
        };
        let (daemon, history) = (&self.daemon, &self.history);
        for resource in daemon.resources().all() {
            if only.is_none_or(|name| name == resource.name) {
                note_command(daemon, history, resource.id(), asker, text.clone());
            }
        }
    }

    /// Carries out a verb that ends with one reply, and returns that reply.
    fn carry_out(
        &self,
        verb: Verb,
        timeout: Option<Duration>,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> Outcome {
        let (daemon, board, peers) = (&*self.daemon, &self.daemon.board, &*self.peers);
        let (claims, quorum, reporter) = (&*self.claims, &*self.quorum, &*self.reporter);
        let (adjuster, drain) = (self.adjuster(), self.drain(asker));
        let switches = &drain.switches;
        let (history, losses) = (&*self.history, &*self.losses);
        let adjusted = |dry_run| move |changes| Reply::Adjusted { changes, dry_run };
        match verb {
            Verb::Version => Ok(Reply::Version(version(daemon))),
            Verb::Status { resource, brief } => {
                check_known(daemon, resource.as_deref())?;
                if let Some(name) = resource.as_deref().filter(|_| asker.relayed_by.is_some()) {
                    recheck_guest(daemon, name);
                }
                let status = match resource.as_deref() {
                    Some(name) if brief => reporter.brief(name),
                    only => with_operations(daemon, reporter.status(only), only),
                };
                Ok(Reply::Status(Box::new(status)))
            }
            Verb::Quorum => show_quorum(daemon, quorum),
            Verb::Host => describe_host(daemon, reporter),
            Verb::GuestCheck { requirements } => check_guest(daemon, requirements),
            Verb::WhatIf { kill } => what_if(daemon, quorum, &kill),
            Verb::End { resource } => {
                end_resource(daemon, claims, quorum, &resource, timeout, asker, answers)
            }
            Verb::VolumeUse {
                resource,
                volume,
                may_leave,
            } => volume_use(daemon, &resource, volume, may_leave).map(Reply::VolumeUse),
            Verb::Apply {
                resource,
                dry_run,
                force,
            } => Apply { adjuster, peers }.run(resource.as_deref(), dry_run, force),
            Verb::CheckEdits { edits } => Apply { adjuster, peers }.check_edits(&edits, asker),
            Verb::Reexec => plan_reexec(daemon, claims, quorum),
            Verb::ListFiles => list_files(daemon, asker),
            Verb::FetchFiles => fetch_files(adjuster, peers, asker).map(adjusted(false)),
            Verb::Adjust { resource, dry_run } => {
                adjust(adjuster, resource.as_deref(), dry_run).map(adjusted(dry_run))
            }
            Verb::NodeDrain => drain.run(Restart::AsConfigured, timeout, answers),
            Verb::DrainLive => drain.run(Restart::Never, timeout, answers),
            Verb::DrainRestarting => drain.run(Restart::IfNeeded, timeout, answers),
            Verb::NodeEvacuate => evacuate(&drain, answers),
            Verb::NodeResume => switches.node_resume(),
            Verb::Maintenance { on } => switches.maintenance(on),
            Verb::FreezeAutomation { on } => switches.freeze_automation(on),
            Verb::ConfirmFenced { dead } => {
                confirm_fenced(daemon, &self.fences, quorum, &dead, asker)
            }
            Verb::DrillIsolate { isolated, time_ms } => {
                let time = Duration::from_millis(time_ms);
                drill_isolate(daemon, peers, &isolated, time, asker)
            }
            Verb::VoterReadmit { voter } => {
                restore_vote(daemon, quorum, &voter, false, timeout, asker, answers)
            }
            Verb::VoterReplace { voter } => {
                // `true`: unlike readmit, replace also ends the vote of a node that has no voter store now.
                restore_vote(daemon, quorum, &voter, true, timeout, asker, answers)
            }
            Verb::BenchNet { peer, time_ms } => {
                bench_net(daemon, peers, &peer, time_ms, asker, answers)
            }
            Verb::Operation { request } => {
                let calls = self
                    .operation_calls
                    .ok_or_else(|| arbitrator_refusal(daemon))?;
                (calls.answer)(self.operations(), request, timeout, asker, answers)
            }
            Verb::Content { resource, query } => {
                let resource = find_resource(daemon, &resource)?;
                content::answer(self.snapshots_of(&resource), query).map(Reply::Content)
            }
            Verb::Encryption => Ok(encryption::describe(daemon)),
            Verb::Measure(subject) => measure(daemon, quorum, peers, &subject, asker, answers),
            Verb::NotifySync { intent } => Ok(self.notifier.answer_sync(intent, asker)),
            Verb::NotifyRelay { receiver, message } => {
                Ok(self.notifier.answer_relay(&receiver, &message))
            }
            Verb::NotifyTest => self.notifier.test(),
            Verb::GuestGeneration { resource, step } => {
                answer_generation(&self.guest_states(), &resource, &step)
            }
            Verb::Power(request) => {
                let handles = self.mover.power();
                power::answer(handles, history, &request, timeout, asker, answers)
            }
            Verb::Readiness(step) => answer_readiness(daemon, peers, &step, answers),

            Verb::BackupEvent {
                resource,
                event,
                stamp,
            } => backup::record_event(daemon, &resource, event, stamp, asker.is_dry_run),
            Verb::CheckFiles { resource, force } => {
                check_files(daemon, peers, resource.as_deref(), force, asker)
            }
            Verb::CheckForwarded { resource, count } => confirm_forwarded(board, &resource, count),
            Verb::ArrivePaused {
                resource,
                ticket,
                paused,
            } => set_paused(daemon, &resource, ticket, paused),
            Verb::TunnelCheck { resource } => self.tunnel(&resource).check(),
            Verb::AcceptLoss { resource } => {
                accept_loss(daemon, losses, peers, history, &resource, asker)
            }
            Verb::GuestPart { resource, part } => guest_part(daemon, quorum, resource, part, asker),
            Verb::Replace(step) => answer_replace(daemon, step, asker),
            // libvirt's hook script waits only for `LIBVIRT_HOOK`. Leave two fifths of that for sending the answer.
            Verb::LibvirtHook(action) => within(fixed::LIBVIRT_HOOK * 3 / 5, || {
                answer_hook(daemon, peers, history, &action)
            }),
            Verb::DrillScratch { time_ms } => {
                drill_scratch(daemon, peers, Duration::from_millis(time_ms), asker)
            }
            verb => {
                let carry_out = self
                    .resource_verbs
                    .ok_or_else(|| arbitrator_refusal(daemon))?;
                carry_out(self, verb, timeout, asker, answers)
            }
        }
    }
}

impl ControlHandler for Dispatcher {
    fn handle(
        &self,
        mut request: Request,
        mut asker: Asker,
        answers: &mut dyn Answers,
    ) -> io::Result<()> {
        if let Err(report) = dry_run::unpack(&mut request, &mut asker) {
            return answers.send(&Reply::Error(report));
        }
        let progress = &mut Progress::new(answers);
        // A power command, such as `start` or `stop`, may first be redirected to another node.
        power::route(&self.daemon, &mut request, asker, progress);
        match route(&self.daemon, request, asker) {
            Ok((target, request)) => {
                let serve = |request: Request, answers: &mut dyn Answers| match target {
                    None => self.carry_out_here(request, asker, answers),
                    Some(other) => {
                        self.peers
                            .pass_on(other, &dry_run::pack(request, asker), asker, answers)
                    }
                };
                // On a data node, wait for conflicting operations before serving.
                match self.operation_calls {
                    Some(calls) => {
                        (calls.guard)(self.operations(), request, asker, answers, &serve)
                    }
                    None => serve(request, answers),
                }
            }
            Err(report) => answers.send(&dry_run::reply(&self.daemon, asker, Err(report))),
        }
    }

    fn take_client(&self, mut stream: Wire, preamble: ForwardPreamble) {
        match ClientKind::ask(&mut stream, &preamble) {
            Ok(kind) => self
                .shards
                .send(ShardCommand::forwarded(preamble.resource, stream, kind)),
            Err(error) => tracing::warn!(%error, "a forwarded client is disconnected"),
        }
    }
}
