//! Pauses the guests that run on the Secondary, as they do after `virsh migrate`, while the Primary restarts or moves.
//!
//! The Primary asks for the pause, and keeps the connection of that request open until the interruption has happened.
//! The Secondary holds its guests until then, so a Primary that gives up or dies has nothing to undo.
//!
//! Such a guest is *forwarded*: its NBD connection ends at the Secondary's daemon, which passes its requests on to the
//! Primary. So an interruption on the Primary could give it I/O errors.

use std::fs::File;
use std::io;

use replicator::types::{ConnectionState, ResourceId, Role};
use twinblk_api::{Code, ErrorReport, Reply, Verb};

use super::{Cause, NotPaused, Scope, VolumeUse, pause_all};
use crate::peer::relay::PeerClient;
use crate::report::outcome::{Outcome, done};
use crate::report::progress::{Progress, WORTH_TELLING};
use crate::state::board::Board;
use crate::state::daemon::Daemon;
use crate::workloads::pause_record::Pauses;
use twinblk_host::rpc::{self, RpcError};
use twinblk_host::wait::{FOREVER, Wait};
use twinblk_net::request::Answers;
use twinblk_net::wire::Wire;

/// Keeps forwarded guests paused until it is dropped, even if others could not be paused.
pub(crate) struct ForwardedPause<'a> {
    daemon: &'a Daemon,
    /// The open connection on which the peer was asked to pause. Closing it lets the peer resume its guests.
    request: Option<Wire>,
    /// One locked file for each local resource. Its guests are not resumed while the lock is held.
    holds: Vec<File>,
}

impl<'a> ForwardedPause<'a> {
    pub(crate) fn new(daemon: &'a Daemon) -> Self {
        Self {
            daemon,
            request: None,
            holds: Vec::new(),
        }
    }

    /// Has the peer pause the guests that it forwards to this node, for one resource or for all. `what` heads an error.
    pub(crate) fn on_peer(
        &mut self,
        peers: &PeerClient,
        only: Option<&str>,
        what: &str,
        progress: &mut Progress<'_>,
    ) -> Result<(), ErrorReport> {
        let resources = self.forwarding(Role::Primary, |name| only.is_none_or(|only| only == name));
        if resources.is_empty() {
            return Ok(());
        }
        let peer = self.daemon.peer_name();
        let refused = |why| Code::GuestNotPaused.error(what, why);
        let request = rpc::verb(Verb::PauseForwarded {
            resources: resources.clone(),
        });
        let why = match peers.hold(&request, &mut self.request, |line| progress.tell(line)) {
            Ok(_) => return Ok(()),
            Err(RpcError::Refused(report)) => format!("on {peer}, {}", report.why),
            Err(RpcError::Unknown(_, report)) => {
                let why = format!(
                    "{peer} may forward guests, and has not confirmed their pause: {}",
                    report.why
                );
                return Err(refused(why).next("run the command again when it answers"));
            }
        };
        Err(refused(why)
            .next("migrate that guest back with virsh; then run the command again")
            .next("or shut it down; then run the command again"))
    }

    /// Pauses the guests that this node forwards to the peer, for `resources`. `what` heads an error.
    pub(crate) fn here(
        &mut self,
        resources: &[String],
        what: &str,
        progress: &mut Progress<'_>,
    ) -> Result<(), ErrorReport> {
        let (daemon, run_dir) = (self.daemon, self.daemon.run_dir());
        let resources = self.forwarding(Role::Secondary, |name| {
            resources.iter().any(|wanted| wanted == name)
        });
        let mut uses = VolumeUse::all(daemon);
        uses.retain(|used| resources.contains(&used.resource.name));
        let refusal = |failure: NotPaused| failure.report(what.to_owned());
        for used in &uses {
            let resource = used.resource.name.clone();
            let held = Pauses::of(run_dir).hold(&resource).map_err(Cause::System);
            self.holds
                .push(held.map_err(|cause| refusal(NotPaused { resource, cause }))?);
        }
        let mut on_wait = || {
            progress.remind_after(WORTH_TELLING, || {
                format!("{} is pausing the guests that it forwards", daemon.name())
            })
        };
        let paused = pause_all(
            daemon,
            &daemon.libvirt(),
            uses,
            Scope::Forwarded,
            &mut on_wait,
        );
        paused.map(drop).map_err(refusal)
    }

    /// The wanted resources with `role` that can have forwarded clients. Without the data link, those are cut off already.
    fn forwarding(&self, role: Role, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
        let all = self.daemon.resources().all().into_iter();
        all.filter(|resource| resource.forward && is_wanted(&resource.name))
            .filter(|resource| {
                self.daemon.board.engine(resource, |engine| {
                    engine.role == role && engine.connection == ConnectionState::Connected
                })
            })
            .map(|resource| resource.name.clone())
            .collect()
    }
}

/// Answers [`Verb::CheckForwarded`], by which the Secondary asks before a resume whether all `count` connections of its
/// guest have reached this Primary again. Local clients, such as a backup, do not count.
pub(crate) fn confirm_forwarded(board: &Board, resource: &str, count: usize) -> Outcome {
    let attached = board.read(|board| {
        let shard = board.shard_state(ResourceId::of_name(resource));
        let clients = shard.iter().flat_map(|shard| shard.nbd_clients.iter());
        clients.filter(|client| client.forwarded).count()
    });
    let message = format!("{attached} of {count} forwarded clients are attached");
    let what = "a guest stays paused";
    match attached >= count {
        true => done(false, message),
        false => Err(Code::GuestAwaitsDisks.error(what, message)),
    }
}

/// Answers [`Verb::PauseForwarded`], and keeps the guests paused until the Primary closes the connection. If that host
/// dies, TCP keepalive closes it.
pub(crate) fn pause_for_peer(
    daemon: &Daemon,
    resources: &[String],
    answers: &mut dyn Answers,
) -> io::Result<()> {
    let mut pause = ForwardedPause::new(daemon);
    let paused = pause.here(
        resources,
        "a guest is not paused",
        &mut Progress::new(answers),
    );
    answers.send(&paused.map_or_else(Reply::Error, |()| Reply::Done {
        changed: !pause.holds.is_empty(),
        message: "the guests that need it are paused".to_owned(),
    }))?;
    Wait::new(FOREVER).until(|| {
        pause.holds.is_empty() || answers.is_gone() || daemon.read(|board| board.stopping)
    });
    Ok(())
}
