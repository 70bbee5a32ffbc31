//! Carries out the verbs of the control socket. Runs on the asking client's thread and may wait.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport, Request, Response, Verb};
use replicator::protocol::ForwardPreamble;
use replicator::types::{NodeId, ViewNumber};

use super::control_socket::ControlHandler;
use crate::config::ResourceConfig;
use crate::controller::Order;
use crate::daemon::commands::Outcome;
use crate::daemon::commands::apply::receive::{fetch_files, list_files};
use crate::daemon::commands::apply::send::Apply;
use crate::daemon::commands::checks::{asker_words, check_known, check_peer, find_resource};
use crate::daemon::commands::disk::attach::{attach, detach};
use crate::daemon::commands::guest::check::check_guest;
use crate::daemon::commands::guest::migrate::migrate_or;
use crate::daemon::commands::guest::receive::{receive_guest, release_guest};
use crate::daemon::commands::guest::state::{Transfer, guest_state};
use crate::daemon::commands::node::adjust::adjust;
use crate::daemon::commands::node::bench_net::{answer_net, bench_net};
use crate::daemon::commands::node::drain::Drain;
use crate::daemon::commands::node::drill::drill_isolate;
use crate::daemon::commands::node::evacuate::evacuate;
use crate::daemon::commands::node::maintenance::{
    confirm_fenced, freeze_automation, maintenance, node_resume,
};
use crate::daemon::commands::node::reexec::reexec;
use crate::daemon::commands::node::voter::restore_vote;
use crate::daemon::commands::progress::Voice;
use crate::daemon::commands::query::events::stream_events;
use crate::daemon::commands::query::history::show_history;
use crate::daemon::commands::query::host::describe_host;
use crate::daemon::commands::query::quorum::show_quorum;
use crate::daemon::commands::query::status::Reporter;
use crate::daemon::commands::query::version::version;
use crate::daemon::commands::query::what_if::{as_asked_of, left_by, what_if};
use crate::daemon::commands::query::why::explain;
use crate::daemon::commands::resource::connection::set_connected;
use crate::daemon::commands::resource::provision::{make_node_part, provide_disks};
use crate::daemon::commands::resource::remove::{RemovePart, end_resource};
use crate::daemon::commands::resource::reserve::reserve;
use crate::daemon::commands::resource::suspend_io::{resume_io, suspend_io};
use crate::daemon::commands::resource::up_down::{Down, up};
use crate::daemon::commands::resync::control::{
    pause_resync, resync_first, set_resync_rate, target_elsewhere,
};
use crate::daemon::commands::resync::invalidate::{invalidate, invalidate_remote};
use crate::daemon::commands::resync::verify::{Compare, primary_elsewhere, verify};
use crate::daemon::commands::role::change_role::{Promote, secondary};
use crate::daemon::commands::role::first_primary::check_first_primary;
use crate::daemon::commands::role::force_primary::ForcePrimary;
use crate::daemon::commands::role::manual_placement::{begin_choice, end_choice, end_choice_by_up};
use crate::daemon::commands::role::move_resource::{
    Mover, as_passed_on, as_promotion, node_that_moves, recheck_guest,
};
use crate::daemon::commands::role::pre_promote::pre_promote;
use crate::daemon::commands::volume::add::AddVolume;
use crate::daemon::commands::volume::delete::{DeleteVolume, report_volume_use};
use crate::daemon::commands::volume::resize::{Resize, ResizeOrder, report_room};
use crate::daemon::net::request::{Answers, Asker};
use crate::daemon::net::wire::Wire;
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::quorum::handle::QuorumHandle;
use crate::daemon::report::decisions::note_history;
use crate::daemon::shard::api::{ShardCommand, Shards};
use crate::daemon::state::automation::AutomationFile;
use crate::daemon::state::board::Board;
use crate::daemon::state::history::History;
use crate::daemon::state::placement::PlacementFile;
use crate::daemon::state::settings::Settings;
use crate::daemon::state::shutdown::Shutdown;
use crate::guests::Stop;

/// Longest timeout that a client may ask for, so that its connection slot becomes free some day.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// Routes a request, and gives each command the handles that it needs.
pub(crate) struct Dispatcher {
    pub(crate) settings: Arc<Settings>,
    pub(crate) board: Board,
    pub(crate) quorum: Arc<QuorumHandle>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) peers: Arc<PeerClient>,
    pub(crate) mover: Arc<Mover>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) history: Arc<History>,
    pub(crate) placement_file: Arc<PlacementFile>,
    pub(crate) automation_file: Arc<AutomationFile>,
    pub(crate) shutdown: Arc<Shutdown>,
}

impl Dispatcher {
    /// The other node that must carry out the request, or `None` for this one, and the request as it must be
    /// carried out.
    fn route(
        &self,
        request: Request,
        asker: Asker,
    ) -> Result<(Option<NodeId>, Request), ErrorReport> {
        let Self {
            settings, board, ..
        } = self;
        let request = as_promotion(settings, board, request, asker);
        if let Some(wanted) = check(settings, &request, asker)? {
            return Ok((Some(wanted), request));
        }
        let elsewhere = match &request.verb {
            Verb::Verify { .. }
            | Verb::Resize { .. }
            | Verb::VolumeAdd { .. }
            | Verb::VolumeDel { .. } => primary_elsewhere(settings, board, &request, asker),
            Verb::ResyncFirst { .. } => target_elsewhere(settings, board, &request, asker),
            _ => invalidate_remote(settings, &request, asker),
        };
        if let Some(order) = elsewhere? {
            return Ok((Some(settings.peer()), order));
        }
        if let Some(mover) = node_that_moves(settings, board, &request.verb)? {
            let request = as_passed_on(request, settings.node_name(mover));
            return Ok((Some(mover), request));
        }
        if let Some(left) = left_by(settings, &request.verb)? {
            let request = as_asked_of(request, settings.node_name(left));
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
                return reexec(settings, board, quorum, shutdown, answers);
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
                return receive_guest(settings, board, shards, resource, *ticket, asker, answers);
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
            .map(|millis| Duration::from_millis(millis).min(TIMEOUT_MAX));
        let resource = request.verb.resource().map(str::to_owned);
        let order = request.verb.words();
        let response = self.carry_out_and_place(request.verb, timeout, asker, answers);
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
            mover,
            reporter,
            history,
            placement_file,
            automation_file,
            ..
        } = self;
        let find = |name: &str| find_resource(settings, name);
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
            Verb::Events2 { .. }
            | Verb::InvalidateRemote { .. }
            | Verb::BenchNet { .. }
            | Verb::AnswerNet { .. }
            | Verb::Reserve { .. }
            | Verb::AwaitGuest { .. }
            | Verb::Part { .. }
            | Verb::Disks { .. }
            | Verb::RemovePart { .. }
            | Verb::Reexec => {
                // A mistake in this daemon is reported to the client, and the daemon goes on serving.
                let what = "this node cannot do this";
                let why =
                    "the request should have been handled elsewhere: this is a bug in the daemon";
                Err(ErrorReport::new(ErrorId::BadRequest, what, why))
            }
            Verb::Why { resource } => explain(
                settings,
                board,
                quorum,
                reporter,
                history,
                placement_file,
                &*find(&resource)?,
            ),
            Verb::Quorum => show_quorum(settings, board, quorum),
            Verb::Host => describe_host(settings, board, reporter),
            Verb::GuestCheck { requirements } => check_guest(settings, requirements, asker),
            Verb::WhatIf { kill } => what_if(settings, board, quorum, reporter, &kill),
            Verb::History { resource, count } => {
                show_history(settings, history, &*find(&resource)?, count)
            }
            Verb::End { resource } => {
                end_resource(settings, board, quorum, &resource, timeout, answers)
            }
            Verb::Up { resource } => {
                let resource = resource_or_new(settings, board, quorum, shards, &resource)?;
                up(settings, board, quorum, shards, &resource, timeout, answers)
            }
            Verb::Down { resource, force } => Down {
                settings,
                board,
                quorum,
                shards,
            }
            .run(&*find(&resource)?, force, timeout, answers),
            Verb::Attach { resource, volume } => {
                let resource = &*find(&resource)?;
                check_volume(resource, volume)?;
                attach(settings, board, shards, resource, timeout)
            }
            Verb::Detach { resource, volume } => {
                let resource = &*find(&resource)?;
                check_volume(resource, volume)?;
                detach(settings, board, quorum, shards, resource, timeout)
            }
            Verb::Connect { resource, peer } => {
                let resource = &*find(&resource)?;
                check_peer(settings, peer.as_deref())?;
                set_connected(settings, board, shards, resource, true, timeout)
            }
            Verb::Disconnect { resource, peer } => {
                let resource = &*find(&resource)?;
                check_peer(settings, peer.as_deref())?;
                set_connected(settings, board, shards, resource, false, timeout)
            }
            Verb::PauseSync { resource } => {
                pause_resync(settings, board, shards, &*find(&resource)?, true, timeout)
            }
            Verb::ResumeSync { resource } => {
                pause_resync(settings, board, shards, &*find(&resource)?, false, timeout)
            }
            Verb::Room {
                resource,
                size,
                gives_way,
            } => report_room(settings, board, shards, &*find(&resource)?, size, gives_way),
            Verb::VolumeUse {
                resource,
                volume,
                may_leave,
            } => report_volume_use(settings, board, &resource, volume, may_leave),
            Verb::Resize {
                resource,
                volume,
                size,
            } => {
                let order = ResizeOrder { volume, size };
                Resize {
                    settings,
                    board,
                    shards,
                    peers,
                }
                .run(&resource, &order, timeout, asker, answers)
            }
            Verb::VolumeAdd {
                resource,
                volume,
                force,
            } => AddVolume {
                settings,
                board,
                quorum,
                shards,
                peers,
            }
            .run(&resource, (volume, force), timeout, asker, answers),
            Verb::VolumeDel { resource, volume } => DeleteVolume {
                settings,
                board,
                quorum,
                shards,
                peers,
            }
            .run(&resource, volume, timeout, asker, answers),
            Verb::SuspendIo { resource } => {
                suspend_io(settings, board, shards, &*find(&resource)?, timeout)
            }
            Verb::ResumeIo { resource } => {
                resume_io(settings, board, shards, &*find(&resource)?, timeout, asker)
            }
            Verb::Resync { resource, max_rate } => set_resync_rate(
                settings,
                board,
                shards,
                &*find(&resource)?,
                max_rate,
                timeout,
            ),
            Verb::ResyncFirst { resource } => resync_first(settings, board, &*find(&resource)?),
            Verb::Apply {
                resource,
                dry_run,
                force,
            } => Apply {
                settings,
                board,
                quorum,
                shards,
                peers,
            }
            .run(resource.as_deref(), dry_run, force),
            Verb::ListFiles => list_files(settings, asker),
            Verb::FetchFiles => fetch_files(settings, board, quorum, shards, peers, asker),
            Verb::Adjust { resource, dry_run } => adjust(
                settings,
                board,
                quorum,
                shards,
                resource.as_deref(),
                dry_run,
            ),
            Verb::Primary {
                resource,
                force,
                yes_lose,
            } => {
                let resource = &*find(&resource)?;
                if force {
                    return ForcePrimary {
                        settings,
                        board,
                        quorum,
                        history,
                    }
                    .run(resource, yes_lose.as_deref(), timeout, answers);
                }
                Promote {
                    settings,
                    board,
                    quorum,
                }
                .run(resource, Order::Primary, false, timeout, answers)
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
                verify(
                    settings,
                    board,
                    shards,
                    peers,
                    &*find(&resource)?,
                    work,
                    timeout,
                )
            }
            Verb::Invalidate {
                resource,
                from,
                yes_discard,
            } => invalidate(
                settings,
                board,
                shards,
                &*find(&resource)?,
                &from,
                yes_discard,
                timeout,
            ),
            Verb::Secondary { resource, force } => {
                let resource = &*find(&resource)?;
                let demoted =
                    secondary(settings, board, quorum, resource, force, timeout, answers)?;
                if let Some(transfer) = Transfer::of(settings, board, peers, resource) {
                    transfer.after_demotion();
                }
                Ok(demoted)
            }
            Verb::GuestState { resource, step } => {
                let resource = &*find(&resource)?;
                guest_state(settings, board, peers, history, resource, &step, asker)
            }
            Verb::NodeDrain => Drain {
                settings,
                board,
                quorum,
                peers,
                mover,
                automation_file,
            }
            .run(timeout, answers),
            Verb::NodeEvacuate => evacuate(
                &Drain {
                    settings,
                    board,
                    quorum,
                    peers,
                    mover,
                    automation_file,
                },
                answers,
            ),
            Verb::NodeResume => node_resume(settings, board, quorum, automation_file),
            Verb::Maintenance { on } => maintenance(settings, board, quorum, automation_file, on),
            Verb::FreezeAutomation { on } => {
                freeze_automation(settings, board, quorum, automation_file, on)
            }
            Verb::ConfirmFenced { dead } => confirm_fenced(settings, board, quorum, &dead),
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
            Verb::Move {
                resource,
                to,
                restart,
                ..
            } => {
                let resource = &*find(&resource)?;
                let stop = match restart {
                    true => Stop::Asked,
                    false => migrate_or(board, Stop::Asked, resource),
                };
                mover.move_resource(stop, resource, &to, timeout, &mut Voice::new(answers))
            }
            Verb::PrePromote { resource } => pre_promote(
                settings,
                board,
                quorum,
                reporter,
                history,
                &*find(&resource)?,
            ),
            Verb::ReleaseGuest {
                resource,
                ticket,
                view,
            } => release_guest(
                settings,
                board,
                &*find(&resource)?,
                ticket,
                ViewNumber(view),
                asker,
            ),
        }
    }
}

impl ControlHandler for Dispatcher {
    fn handle(&self, request: Request, asker: Asker, answers: &mut dyn Answers) -> io::Result<()> {
        match self.route(request, asker) {
            Ok((None, request)) => self.carry_out_here(request, asker, answers),
            Ok((Some(other), request)) => self.peers.pass_on(other, &request, asker, answers),
            Err(report) => answers.send(&Response::Error(report)),
        }
    }

    fn take_client(&self, stream: Wire, preamble: ForwardPreamble) {
        self.shards.send(ShardCommand::Forwarded {
            resource: preamble.resource,
            stream,
        });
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
    let by = asker_words(settings, asker);
    let text = match ended {
        Ok(Response::Done { changed: false, .. }) => return,
        Ok(Response::Done { message, .. }) => format!("{order}: {message}"),
        Ok(_) => return,
        Err(report) => format!("{order} refused, {}: {}", report.id, report.why),
    };
    note_history(
        settings,
        history,
        resource.id(),
        "order",
        None,
        Some(by),
        text,
    );
}

/// Checks that the asker may make the request. Returns the other node that the request is for, if any.
fn check(
    settings: &Settings,
    request: &Request,
    asker: Asker,
) -> Result<Option<NodeId>, ErrorReport> {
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
        return Err(not_permitted(settings, asker));
    }
    let Some(wanted) = request
        .node
        .as_deref()
        .filter(|wanted| *wanted != settings.name())
    else {
        return Ok(None);
    };
    // Two nodes that disagree about names would pass a request to each other for ever.
    if let Some(by) = asker.relayed_by {
        let what = format!("{} does not forward a request twice", settings.name());
        let why = format!("{} asked it for {wanted}", settings.node_name(by));
        let next = "compare the configurations of the nodes: they must be the same";
        return Err(ErrorReport::new(ErrorId::BadRequest, what, why).next(next));
    }
    settings.config().node_id(wanted).map(Some).ok_or_else(|| {
        let what = format!("there is no node {wanted}");
        ErrorReport::new(ErrorId::NoSuchNode, what, "it is not configured")
    })
}

fn not_permitted(settings: &Settings, asker: Asker) -> ErrorReport {
    let by = asker.relayed_by.filter(|_| asker.doubted);
    let Some(by) = by.map(|by| settings.node_name(by)) else {
        let why = format!("user {} may only read the status", asker.uid);
        return ErrorReport::new(ErrorId::Permission, "not permitted", why);
    };
    let why = format!(
        "the forwarding program cannot prove that it is the daemon of {by}: it has neither a port below 1024 \
         nor, on this machine, this daemon's user"
    );
    let next = format!(
        "run the daemon of {by} with CAP_NET_BIND_SERVICE, or run the command on {}",
        settings.name()
    );
    ErrorReport::new(ErrorId::Permission, "not permitted", why).next(next)
}

/// Like [`find_resource`], but a resource that is not known is looked for in the files, as `adjust` does: its file
/// may be new. Nothing else is taken from them.
fn resource_or_new(
    settings: &Settings,
    board: &Board,
    quorum: &QuorumHandle,
    shards: &Shards,
    name: &str,
) -> Result<Arc<ResourceConfig>, ErrorReport> {
    if settings.node().is_data() && settings.resources().named(name).is_none() {
        adjust(settings, board, quorum, shards, Some(name), false)?;
    }
    find_resource(settings, name)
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
