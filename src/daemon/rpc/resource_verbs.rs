//! Carries out the verbs for one resource, which only a data node accepts.

use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{Access, ErrorId, ErrorReport, Verb};
use replicator::types::ViewNumber;

use super::access::caller;
use super::dispatch::Dispatcher;
use crate::daemon::commands::Outcome;
use crate::daemon::commands::backup::backup_done;
use crate::daemon::commands::checks::{check_peer, check_volume, find_resource};
use crate::daemon::commands::disk::attach::{attach, detach};
use crate::daemon::commands::guest::migrate::migrate_or;
use crate::daemon::commands::guest::receive::release_guest;
use crate::daemon::commands::guest::state::{GuestStateSteps, Transfer};
use crate::daemon::commands::node::adjust::adjust;
use crate::daemon::commands::query::history::show_history;
use crate::daemon::commands::query::why::explain;
use crate::daemon::commands::resource::connection::set_connected;
use crate::daemon::commands::resource::suspend_io::{resume_io, suspend_io};
use crate::daemon::commands::resource::up_down::{Down, Up};
use crate::daemon::commands::resync::control::{pause_resync, resync_first, set_resync_rate};
use crate::daemon::commands::resync::invalidate::invalidate;
use crate::daemon::commands::resync::verify::{Compare, verify};
use crate::daemon::commands::role::change_role::{Demote, Promote};
use crate::daemon::commands::role::force_primary::ForcePrimary;
use crate::daemon::commands::role::pre_promote::pre_promote;
use crate::daemon::commands::snapshot::{Subject, snapshot};
use crate::daemon::commands::volume::add::AddVolume;
use crate::daemon::commands::volume::delete::DeleteVolume;
use crate::daemon::commands::volume::map::{map, unmap};
use crate::daemon::commands::volume::refresh_guest::refresh_guest;
use crate::daemon::commands::volume::resize::{Resize, ResizeOrder, report_room};
use crate::daemon::net::request::{Answers, Asker};
use crate::daemon::operations::claims::Claims;
use crate::daemon::operations::guest_pause::forwarded::ForwardedPause;
use crate::daemon::quorum::handle::QuorumHandle;
use crate::daemon::report::progress::Voice;
use crate::daemon::shard::api::Shards;
use crate::daemon::state::board::Board;
use crate::daemon::state::settings::Settings;
use twinblk_control::controller::Order;
use twinblk_control::guests::Stop;
use twinblk_host::config::ResourceConfig;

/// The type of [`carry_out`].
pub(crate) type ResourceVerbs =
    fn(&Dispatcher, Verb, Option<Duration>, Asker, &mut dyn Answers) -> Outcome;

pub(crate) fn carry_out(
    handles: &Dispatcher,
    verb: Verb,
    timeout: Option<Duration>,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Outcome {
    let Dispatcher {
        settings,
        board,
        quorum,
        shards,
        peers,
        mapper,
        mover,
        reporter,
        history,
        placement_file,
        claims,
        snapshots,
        ..
    } = handles;
    let find = |name: &str| find_resource(settings, name);
    match verb {
        Verb::Why { resource } => explain(
            settings,
            board,
            quorum,
            reporter,
            history,
            placement_file,
            &*find(&resource)?,
        ),
        Verb::History { resource, count } => {
            show_history(settings, history, &*find(&resource)?, count)
        }
        Verb::Up { resource } => {
            // To take a new resource from the files is to adjust.
            let may_adjust = Access::Configure.admits(caller(settings, asker, settings.node()));
            let resource = match may_adjust {
                true => resource_or_new(settings, board, claims, quorum, shards, &resource)?,
                false => find(&resource)?,
            };
            Up {
                settings,
                board,
                claims,
                quorum,
                shards,
            }
            .run(&resource, timeout, answers)
        }
        Verb::Down { resource, force } => Down {
            settings,
            board,
            claims,
            quorum,
            shards,
        }
        .run(&*find(&resource)?, force, timeout, answers),
        Verb::Attach { resource, volume } => {
            let resource = &*find(&resource)?;
            check_volume(resource, volume)?;
            attach(settings, board, claims, shards, resource, timeout)
        }
        Verb::Detach { resource, volume } => {
            let resource = &*find(&resource)?;
            check_volume(resource, volume)?;
            detach(settings, board, claims, quorum, shards, resource, timeout)
        }
        Verb::Connect { resource, peer } => {
            let resource = &*find(&resource)?;
            check_peer(settings, peer.as_deref())?;
            set_connected(settings, board, shards, resource, true, timeout)
        }
        Verb::Disconnect { resource, peer } => {
            let resource = &*find(&resource)?;
            check_peer(settings, peer.as_deref())?;
            let (name, voice) = (&resource.name, &mut Voice::new(answers));
            let what = format!("{name} stays connected");
            let mut forwarded = ForwardedPause::new(settings, board);
            forwarded.here(std::slice::from_ref(name), &what, voice)?;
            forwarded.on_peer(peers, Some(name), &what, voice)?;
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
            // The next command may want to grow the filesystem.
            .inspect(|_| _ = mapper.reconcile())
        }
        Verb::VolumeAdd {
            resource,
            volume,
            force,
        } => AddVolume {
            settings,
            board,
            claims,
            quorum,
            shards,
            peers,
        }
        .run(&resource, (volume, force), timeout, asker, answers),
        Verb::VolumeDel { resource, volume } => DeleteVolume {
            settings,
            board,
            claims,
            snapshots,
            quorum,
            shards,
            peers,
        }
        .run(&resource, volume, timeout, asker, answers),
        Verb::Map { resource, volume } => {
            let resource = &*find(&resource)?;
            check_volume(resource, volume)?;
            map(settings, mapper, peers, resource, volume)
        }
        Verb::Unmap {
            resource,
            volume,
            force,
        } => {
            let resource = &*find(&resource)?;
            check_volume(resource, volume)?;
            unmap(settings, mapper, resource, volume, force)
        }
        Verb::RefreshGuest { resource, volume } => {
            refresh_guest(settings, board, shards, &*find(&resource)?, volume, answers)
        }
        Verb::SuspendIo { resource } => {
            suspend_io(settings, board, claims, shards, &*find(&resource)?, timeout)
        }
        Verb::ResumeIo { resource } => resume_io(
            settings,
            board,
            claims,
            shards,
            &*find(&resource)?,
            timeout,
            asker,
        ),
        Verb::Snapshot { resource, step } => {
            let resource = &*find(&resource)?;
            let subject = Subject {
                settings,
                board,
                claims,
                snapshots,
                shards,
                peers,
                resource,
            };
            snapshot(subject, step, timeout, asker, answers)
        }
        Verb::Resync { resource, max_rate } => set_resync_rate(
            settings,
            board,
            shards,
            &*find(&resource)?,
            max_rate,
            timeout,
        ),
        Verb::ResyncFirst { resource } => resync_first(
            settings,
            board,
            &handles.resync_priorities,
            &*find(&resource)?,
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
            let demoted = Demote {
                settings,
                board,
                claims,
                quorum,
            }
            .run(resource, force, timeout, answers)?;
            if let Some(transfer) = Transfer::of(settings, board, peers, resource) {
                transfer.after_demotion();
            }
            Ok(demoted)
        }
        Verb::GuestState { resource, step } => {
            let resource = &*find(&resource)?;
            GuestStateSteps {
                settings,
                board,
                peers,
                history,
                copies: &handles.state_copies,
            }
            .run(resource, &step, asker)
        }
        Verb::BackupDone {
            resource,
            unix_seconds,
        } => backup_done(settings, &*find(&resource)?, unix_seconds),
        Verb::Move {
            resource,
            to,
            restart,
            ..
        } => {
            let resource = &*find(&resource)?;
            let voice = &mut Voice::new(answers);
            mover.notice_start(resource, voice);
            let stop = match restart {
                true => Stop::Asked,
                false => migrate_or(settings, board, Stop::Asked, resource),
            };
            mover.move_resource(stop, resource, &to, timeout, voice)
        }
        Verb::PrePromote { resource } => pre_promote(
            settings,
            board,
            &handles.pre_promote_calls,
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
        ),
        _ => Err(misrouted()),
    }
}

/// A mistake in this daemon is reported to the client, and the daemon goes on serving.
pub(super) fn misrouted() -> ErrorReport {
    let why = "the request should have been handled elsewhere: this is a bug in the daemon";
    ErrorReport::new(ErrorId::BadRequest, "this node cannot do this", why)
}

/// Like [`find_resource`], but a resource that is not known is looked for in the files, as `adjust` does: its file
/// may be new. Nothing else is taken from them.
fn resource_or_new(
    settings: &Settings,
    board: &Board,
    claims: &Claims,
    quorum: &QuorumHandle,
    shards: &Shards,
    name: &str,
) -> Result<Arc<ResourceConfig>, ErrorReport> {
    if settings.resources().named(name).is_none() {
        adjust(settings, board, claims, quorum, shards, Some(name), false)?;
    }
    find_resource(settings, name)
}
