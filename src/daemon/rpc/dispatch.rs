//! Carries out the verbs of the control socket. Runs on the asking client's thread and may wait.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{Call, Command, ErrorReport, Reply, Request, Response, Verb};
use replicator::protocol::ForwardPreamble;
use twinblk_host::wait::{fixed, within};

use super::control_socket::ControlHandler;
use super::first_look::{await_first_look, await_guests};
use super::resource_verbs::{ResourceVerbs, misrouted};
use super::route::{check, route};
use crate::daemon::commands::Outcome;
use crate::daemon::commands::apply::receive::{check_files, fetch_files, list_files};
use crate::daemon::commands::apply::send::Apply;
use crate::daemon::commands::backup;
use crate::daemon::commands::checks::{check_known, find_resource, holds_no_data, note_command};
use crate::daemon::commands::guest::check::check_guest;
use crate::daemon::commands::guest::generations::answer_generation;
use crate::daemon::commands::guest::libvirt_hook::answer_hook;
use crate::daemon::commands::guest::readiness::answer_readiness;
use crate::daemon::commands::guest::receive::{receive_guest, set_paused};
use crate::daemon::commands::guest::state::GuestStateSteps;
use crate::daemon::commands::node::adjust::adjust;
use crate::daemon::commands::node::bench_net::{answer_net, bench_net};
use crate::daemon::commands::node::drain::{Drain, Unmigratable};
use crate::daemon::commands::node::drill::{drill_isolate, drill_scratch};
use crate::daemon::commands::node::evacuate::evacuate;
use crate::daemon::commands::node::maintenance::{
    confirm_fenced, freeze_automation, maintenance, node_resume,
};
use crate::daemon::commands::node::measure::measure;
use crate::daemon::commands::node::reexec::reexec;
use crate::daemon::commands::node::replace::answer_replace;
use crate::daemon::commands::node::voter::restore_vote;
use crate::daemon::commands::power::{self, Power};
use crate::daemon::commands::query::events::stream_events;
use crate::daemon::commands::query::host::{describe_host, encryption};
use crate::daemon::commands::query::quorum::show_quorum;
use crate::daemon::commands::query::status::Reporter;
use crate::daemon::commands::query::version::version;
use crate::daemon::commands::query::what_if::what_if;
use crate::daemon::commands::resource::provision::{make_node_part, provide_disks};
use crate::daemon::commands::resource::remove::{RemovePart, end_resource};
use crate::daemon::commands::resource::reserve::reserve;
use crate::daemon::commands::resync::control::ResyncPriorities;
use crate::daemon::commands::role::accept_loss::{AcceptedLosses, accept_loss};
use crate::daemon::commands::role::first_primary::check_first_primary;
use crate::daemon::commands::role::manual_placement::{begin_choice, end_choice, end_choice_by_up};
use crate::daemon::commands::role::move_resource::{Mover, recheck_guest};
use crate::daemon::commands::role::pre_promote::PrePromoteCalls;
use crate::daemon::commands::snapshot::{Subject, content};
use crate::daemon::commands::volume::delete::report_volume_use;
use crate::daemon::mapping::Mapper;
use crate::daemon::migration::target::TunnelTarget;
use crate::daemon::net::forward::ClientKind;
use crate::daemon::net::request::{Answers, Asker};
use crate::daemon::net::wire::Wire;
use crate::daemon::notifications::Notifier;
use crate::daemon::operations::claims::Claims;
use crate::daemon::operations::guest_pause::forwarded::{confirm_forwarded, pause_for_peer};
use crate::daemon::operations::report::send_status;
use crate::daemon::operations::{EntryPoints, Operations};
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::quorum::handle::QuorumHandle;
use crate::daemon::report::progress::Voice;
use crate::daemon::shard::api::{ShardCommand, Shards};
use crate::daemon::state::automation::AutomationFile;
use crate::daemon::state::board::Board;
use crate::daemon::state::fences::Fences;
use crate::daemon::state::guest_state::StateCopies;
use crate::daemon::state::history::History;
use crate::daemon::state::placement::PlacementFile;
use crate::daemon::state::settings::Settings;
use crate::daemon::state::shutdown::Shutdown;
use crate::daemon::state::snapshot_board::SnapshotWork;

/// Routes a request, and gives each command the handles that it needs.
pub(crate) struct Dispatcher {
    pub(crate) settings: Arc<Settings>,
    pub(crate) board: Board,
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
    pub(crate) operation_calls: Option<EntryPoints>,
}

impl Dispatcher {
    fn operations(&self) -> Operations<'_> {
        Operations {
            settings: &self.settings,
            board: &self.board,
            shards: &self.shards,
            peers: &self.peers,
        }
    }

    fn drain(&self) -> Drain<'_> {
        Drain {
            settings: &self.settings,
            board: &self.board,
            quorum: &self.quorum,
            peers: &self.peers,
            mover: &self.mover,
            automation_file: &self.automation_file,
        }
    }

    fn tunnel<'a>(&'a self, resource: &'a str) -> TunnelTarget<'a> {
        TunnelTarget {
            settings: &self.settings,
            board: &self.board,
            resource,
        }
    }

    fn carry_out_here(
        &self,
        request: Request,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> io::Result<()> {
        let Self {
            settings,
            board,
            quorum,
            shards,
            peers,
            reporter,
            history,
            placement_file,
            shutdown,
            ..
        } = self;
        if let Err(report) = await_first_look(board, &request.verb) {
            return answers.send(&Response::Error(report));
        }
        match &request.verb {
            Verb::Events2 { resource, now } => {
                return stream_events(
                    settings,
                    board,
                    reporter,
                    resource.as_deref(),
                    *now,
                    answers,
                );
            }
            Verb::Reexec => {
                return reexec(
                    settings,
                    board,
                    &self.claims,
                    quorum,
                    peers,
                    shutdown,
                    answers,
                );
            }
            Verb::BenchNet { peer, time_ms } => {
                return bench_net(settings, peers, peer, *time_ms, asker, answers);
            }
            Verb::AnswerNet {
                message_bytes,
                clear,
            } => return answer_net(settings, peers, *message_bytes, *clear, answers),
            Verb::Reserve { resource, alone } => {
                return reserve(settings, board, shards, resource, *alone, asker, answers);
            }
            Verb::AwaitGuest { resource, ticket } => {
                return receive_guest(settings, board, shards, resource, *ticket, answers);
            }
            Verb::Part { order } => {
                return make_node_part(settings, quorum, order, asker, answers);
            }
            Verb::Disks { order } => return provide_disks(settings, order, asker, answers),
            Verb::RemovePart { resource, step } => {
                return RemovePart {
                    settings,
                    board,
                    quorum,
                    placement_file,
                }
                .run(resource, *step, asker, answers);
            }
            _ => {}
        }
        let timeout = request
            .timeout_ms
            .map(|millis| Duration::from_millis(millis).min(fixed::REQUEST_MAX));
        let resource = request.verb.resource().map(str::to_owned);
        let order = request.verb.words();
        let response = self.carry_out_and_place(request.verb, timeout, asker, answers);
        if let Ok(Response::Status(status)) = response {
            return send_status(settings, board, *status, resource.as_deref(), answers);
        }
        match (order, resource) {
            (Some(order), Some(resource)) => {
                note_order(settings, history, &resource, &order, asker, &response);
            }
            (Some(order), None) => {
                for resource in settings.resources().all() {
                    note_order(settings, history, &resource.name, &order, asker, &response);
                }
            }
            (None, _) => {}
        }
        // A daemon before 0.4.0 passes the steps on as they are.
        let response = response.map_err(|report| match asker.relayed_by {
            Some(_) => report.read_elsewhere(settings.name()),
            None => report,
        });
        answers.send(&response.unwrap_or_else(Response::Error))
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
        let Self {
            settings,
            board,
            peers,
            placement_file,
            ..
        } = self;
        let ends_choice = match &verb {
            Verb::Up { resource } => Some(resource.clone()),
            _ => None,
        };
        if let Verb::Primary {
            resource, force, ..
        } = &verb
        {
            check_first_primary(
                settings,
                board,
                peers,
                &*find_resource(settings, resource)?,
                *force,
                asker,
            )?;
        }
        let choice = begin_choice(settings, placement_file, &verb, asker);
        let mut outcome = self.carry_out(verb, timeout, asker, answers);
        if let Some(choice) = choice {
            end_choice(settings, placement_file, &choice, timeout, &mut outcome);
        }
        if let Some(resource) = ends_choice {
            end_choice_by_up(settings, board, placement_file, &resource, &mut outcome);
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
        let Self {
            settings,
            board,
            quorum,
            shards,
            peers,
            reporter,
            automation_file,
            claims,
            ..
        } = self;
        match verb {
            Verb::Version => Ok(Response::Version(version(settings))),
            Verb::Status { resource } => {
                check_known(settings, resource.as_deref())?;
                if let Some(name) = resource.as_deref().filter(|_| asker.relayed_by.is_some()) {
                    recheck_guest(settings, board, name);
                }
                Ok(Response::Status(Box::new(
                    reporter.status(resource.as_deref()),
                )))
            }
            Verb::Quorum => show_quorum(settings, board, quorum),
            Verb::Host => describe_host(settings, board, reporter),
            Verb::GuestCheck { requirements } => check_guest(settings, requirements),
            Verb::WhatIf { kill } => what_if(settings, board, quorum, reporter, &kill),
            Verb::End { resource } => {
                end_resource(settings, board, claims, quorum, &resource, timeout, answers)
            }
            Verb::VolumeUse {
                resource,
                volume,
                may_leave,
            } => report_volume_use(settings, board, &resource, volume, may_leave),
            Verb::Apply {
                resource,
                dry_run,
                force,
            } => Apply {
                settings,
                board,
                claims,
                quorum,
                shards,
                peers,
            }
            .run(resource.as_deref(), dry_run, force),
            Verb::ListFiles => list_files(settings, asker),
            Verb::FetchFiles => fetch_files(settings, board, claims, quorum, shards, peers, asker),
            Verb::Adjust { resource, dry_run } => adjust(
                settings,
                board,
                claims,
                quorum,
                shards,
                resource.as_deref(),
                dry_run,
            ),
            Verb::NodeDrain => self.drain().run(Unmigratable::Stays, timeout, answers),
            Verb::NodeEvacuate => evacuate(&self.drain(), answers),
            Verb::NodeResume => node_resume(settings, quorum, automation_file),
            Verb::Maintenance { on } => maintenance(settings, quorum, automation_file, on),
            Verb::FreezeAutomation { on } => {
                freeze_automation(settings, quorum, automation_file, on)
            }
            Verb::ConfirmFenced { dead } => {
                confirm_fenced(settings, board, &self.fences, quorum, &dead)
            }
            Verb::DrillIsolate { isolated, time_ms } => drill_isolate(
                settings,
                peers,
                &isolated,
                Duration::from_millis(time_ms),
                asker,
            ),
            Verb::VoterReadmit { voter } => {
                restore_vote(settings, board, quorum, &voter, false, timeout, answers)
            }
            Verb::VoterReplace { voter } => {
                restore_vote(settings, board, quorum, &voter, true, timeout, answers)
            }
            Verb::Events2 { .. }
            | Verb::InvalidateRemote { .. }
            | Verb::BenchNet { .. }
            | Verb::AnswerNet { .. }
            | Verb::Reserve { .. }
            | Verb::AwaitGuest { .. }
            | Verb::Part { .. }
            | Verb::Disks { .. }
            | Verb::RemovePart { .. }
            | Verb::Reexec => Err(misrouted()),
            Verb::Why { .. }
            | Verb::History { .. }
            | Verb::Up { .. }
            | Verb::Down { .. }
            | Verb::Attach { .. }
            | Verb::Detach { .. }
            | Verb::Connect { .. }
            | Verb::Disconnect { .. }
            | Verb::PauseSync { .. }
            | Verb::ResumeSync { .. }
            | Verb::Room { .. }
            | Verb::Resize { .. }
            | Verb::VolumeAdd { .. }
            | Verb::VolumeDel { .. }
            | Verb::Map { .. }
            | Verb::Unmap { .. }
            | Verb::RefreshGuest { .. }
            | Verb::SuspendIo { .. }
            | Verb::ResumeIo { .. }
            | Verb::Snapshot { .. }
            | Verb::Resync { .. }
            | Verb::ResyncFirst { .. }
            | Verb::Primary { .. }
            | Verb::Verify { .. }
            | Verb::Invalidate { .. }
            | Verb::Secondary { .. }
            | Verb::GuestState { .. }
            | Verb::BackupDone { .. }
            | Verb::Move { .. }
            | Verb::PrePromote { .. }
            | Verb::ReleaseGuest { .. } => {
                let carry_out = self.resource_verbs.ok_or_else(|| holds_no_data(settings))?;
                carry_out(self, verb, timeout, asker, answers)
            }
        }
    }

    fn carry_out_call(
        &self,
        call: Call,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> Result<Reply, ErrorReport> {
        let (command, timeout) = (call.command, call.timeout_ms.map(Duration::from_millis));
        match command {
            Command::Operation { request } => {
                let calls = self
                    .operation_calls
                    .ok_or_else(|| holds_no_data(&self.settings))?;
                (calls.answer)(self.operations(), request, timeout, asker, answers)
            }
            Command::BackupEvent {
                resource,
                event,
                stamp,
            } => backup::record_event(&self.settings, &resource, event, stamp).map(Reply::Response),
            Command::CheckFiles { resource, force } => {
                let (settings, resource) = (&self.settings, resource.as_deref());
                check_files(settings, &self.board, &self.peers, resource, force, asker)
                    .map(Reply::Response)
            }
            Command::ArrivePaused {
                resource,
                ticket,
                paused,
            } => set_paused(&self.settings, &resource, ticket, paused).map(Reply::Response),
            Command::TunnelCheck { resource } => {
                self.tunnel(&resource).check().map(Reply::Response)
            }
            Command::AcceptLoss { resource } => {
                let (settings, board, peers) = (&self.settings, &self.board, &self.peers);
                accept_loss(
                    settings,
                    board,
                    &self.losses,
                    peers,
                    &self.history,
                    &resource,
                    asker,
                )
                .map(Reply::Response)
            }
            Command::Replace(step) => {
                answer_replace(&self.settings, &self.board, step, asker).map(Reply::Response)
            }
            Command::Content { resource, query } => {
                let subject = Subject {
                    settings: &self.settings,
                    board: &self.board,
                    claims: &self.claims,
                    snapshots: &self.snapshots,
                    shards: &self.shards,
                    peers: &self.peers,
                    resource: &*find_resource(&self.settings, &resource)?,
                };
                content::answer(subject, query).map(Reply::Content)
            }
            Command::Encryption => Ok(encryption::describe(&self.settings)),
            Command::Measure(subject) => {
                let (settings, quorum, peers) = (&self.settings, &self.quorum, &self.peers);
                measure(settings, quorum, peers, &subject, asker, answers)
            }
            Command::NotifySync { intent } => Ok(self.notifier.answer_sync(intent, asker)),
            Command::NotifyRelay { receiver, message } => {
                Ok(self.notifier.answer_relay(&receiver, &message))
            }
            Command::NotifyTest => self.notifier.test(),
            Command::GuestGeneration { resource, step } => {
                let handles = GuestStateSteps {
                    settings: &self.settings,
                    board: &self.board,
                    peers: &self.peers,
                    history: &self.history,
                    copies: &self.state_copies,
                };
                answer_generation(&handles, &resource, &step)
            }
            // The rest of the hook's time is for the answer.
            Command::LibvirtHook(action) => within(fixed::LIBVIRT_HOOK * 3 / 5, || {
                answer_hook(
                    &self.settings,
                    &self.board,
                    &self.peers,
                    &self.history,
                    &action,
                )
            })
            .map(Reply::Response),
            Command::Power(request) => {
                let it = Power {
                    settings: &self.settings,
                    board: &self.board,
                    peers: &self.peers,
                };
                power::answer(it, &self.history, &request, timeout, asker, answers)
            }
            Command::DrillScratch { time_ms } => {
                let time = Duration::from_millis(time_ms);
                drill_scratch(&self.settings, &self.peers, time, asker).map(Reply::Response)
            }
            Command::DrainRestarting => {
                await_guests(&self.board, None)?;
                let outcome = self.drain().run(Unmigratable::Restarts, timeout, answers);
                for resource in self.settings.resources().all() {
                    let order = "node drain --restart";
                    note_order(
                        &self.settings,
                        &self.history,
                        &resource.name,
                        order,
                        asker,
                        &outcome,
                    );
                }
                outcome.map(Reply::Response)
            }
            Command::Readiness(step) => {
                answer_readiness(&self.settings, &self.board, &self.peers, &step, answers)
            }
            _ => Err(misrouted()),
        }
    }
}

impl ControlHandler for Dispatcher {
    fn handle(&self, request: Request, asker: Asker, answers: &mut dyn Answers) -> io::Result<()> {
        match route(&self.settings, &self.board, request, asker) {
            Ok((target, request)) => {
                let serve = |request: Request, answers: &mut dyn Answers| match target {
                    None => self.carry_out_here(request, asker, answers),
                    Some(other) => self
                        .peers
                        .pass_on(other, &Call::from(request), asker, answers),
                };
                match self.operation_calls {
                    Some(calls) => {
                        (calls.guard)(self.operations(), request, asker, answers, &serve)
                    }
                    None => serve(request, answers),
                }
            }
            Err(report) => answers.send(&Response::Error(report)),
        }
    }

    fn handle_call(
        &self,
        mut call: Call,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> io::Result<()> {
        let voice = &mut Voice::new(answers);
        power::route(&self.settings, &self.board, &mut call, asker, voice);
        let reply = match check(&self.settings, &call, asker) {
            Ok(Some(other)) => return self.peers.pass_on(other, &call, asker, answers),
            Ok(None) => match &call.command {
                Command::Tunnel {
                    resource,
                    ticket,
                    stream,
                } => {
                    return self.tunnel(resource).serve(*ticket, *stream, answers);
                }
                Command::CheckForwarded { resource, count } => {
                    return answers.send(&confirm_forwarded(&self.board, resource, *count));
                }
                Command::PauseForwarded { resources } => {
                    return pause_for_peer(&self.settings, &self.board, resources, answers);
                }
                _ => self.carry_out_call(call, asker, answers),
            },
            Err(report) => Err(report),
        };
        let reply = reply.unwrap_or_else(|report| Reply::Response(Response::Error(report)));
        let mut line = serde_json::to_vec(&reply)?;
        line.push(b'\n');
        answers.send_line(&line)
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

/// Records in the history who gave an order and how it ended.
fn note_order(
    settings: &Settings,
    history: &History,
    resource: &str,
    order: &str,
    asker: Asker,
    ended: &Outcome,
) {
    let Some(resource) = settings.resources().named(resource) else {
        return;
    };
    let text = match ended {
        Ok(Response::Done { changed: false, .. }) => return,
        Ok(Response::Done { message, .. }) => format!("{order}: {message}"),
        Ok(_) => return,
        Err(report) if report.is_undecided() => {
            format!("{order} undecided, {}: {}", report.id, report.why)
        }
        Err(report) => format!("{order} refused, {}: {}", report.id, report.why),
    };
    note_command(settings, history, resource.id(), asker, text);
}
