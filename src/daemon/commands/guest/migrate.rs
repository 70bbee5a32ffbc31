//! Moves a resource with its guest running: the source's side of a live migration (docs/design.md#live-migration). The
//! target's side is [`super::receive`].
//!
//! ```text
//! "await the guest" ──▶ virsh migrate ──▶ the guest has ended here ──▶ hand over ──▶ "release the guest"
//!                            └── fails: the guest goes on here, and the target kills what it has of it
//! ```
//!
//! Invariant: the guest is released only if libvirt has reported that all of it has arrived, and no guest has had the
//! volume here since.

use std::net::IpAddr;
use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport, Request, Response, Verb};
use replicator::io::clock;
use replicator::types::{Role, ViewNumber};

use super::receive::RELEASE_PATIENCE;
use super::stop::{GuestStopped, ask_guest, has_guest};
use super::vhost_disks::VhostDisks;
use crate::daemon::commands::role::catch_up::{Hurried, hurry_if_behind};
use crate::daemon::commands::role::manual_placement::lost_addresses;
use crate::daemon::commands::role::move_resource::{
    self, HandedOver, peer_claim, see_successor_serve,
};
use crate::daemon::commands::{Outcome, done};
use crate::daemon::migration::source::{Tunnel, TunnelError};
use crate::daemon::net::dial;
use crate::daemon::net::request::{Asker, ClientStream};
use crate::daemon::net::wire::Wire;
use crate::daemon::os::process_stat::ProcessStat;
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::quorum::handle::QuorumHandle;
use crate::daemon::report::errors;
use crate::daemon::report::progress::Voice;
use crate::daemon::shard::api::{MigrationSide, ShardCommand, Shards};
use crate::daemon::state::board::{Board, BoardState};
use crate::daemon::state::guest_moves::GuestMoves;
use crate::daemon::state::placement::{Chosen, PlacementFile};
use crate::daemon::state::readiness::FailedMigration;
use crate::daemon::state::settings::Settings;
use crate::daemon::workloads::hypervisor::LiveMigration;
use twinblk_control::controller::{Automation, Blocker};
use twinblk_control::guests::{Fault, Stop};
use twinblk_host::config::migration_address;
use twinblk_host::config::{GuestConfig, MigrationConfig, ResourceConfig};
use twinblk_host::libvirt::Libvirt;

/// How often a migration is checked, and a step after it that has failed is repeated.
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// How often the client hears how far it is.
const SPEAKS_AFTER: Duration = Duration::from_secs(2);

/// How long the other node may take to say that it awaits the guest.
const ANSWER_PATIENCE: Duration = Duration::from_secs(8);

/// Time for each step while the guest is paused: for its process and virsh to end, for the volume to move, and for the
/// release. If one takes longer, the guest boots. That takes about as long, and costs its memory.
const STEP_PATIENCE: Duration = Duration::from_secs(20);

/// How libvirt's error begins if a migration was cancelled.
const ABORTED: &str = "operation aborted";

/// A guest on its way to the other node. While this value lives, no other guest gets the volume on either node.
struct Departure<'a> {
    settings: &'a Settings,
    board: &'a Board,
    moves: &'a GuestMoves,
    quorum: &'a QuorumHandle,
    shards: &'a Shards,
    peers: &'a PeerClient,
    placement_file: &'a PlacementFile,
    resource: &'a ResourceConfig,
    guest: &'a GuestConfig,
    /// The guest's process.
    pid: i32,
    ticket: u64,
    /// [`ActivationBoard::taken`](crate::daemon::state::board::ActivationBoard::taken) when it began.
    taken: Option<u64>,
    vhost_disks: VhostDisks,
    before: Circumstances,
    /// Under protocols A and B the memory competes with the writes for the link. What the peer lacks in the end is
    /// sent while the guest is paused.
    hurried: Option<Hurried<'a>>,
    /// The other node awaits the guest for as long as this is open.
    awaited: Wire,
    stopped: GuestStopped,
}

/// What a migration was decided on. It is given up when that changes for the worse.
struct Circumstances {
    /// What operators had switched off here.
    automation: Automation,
    /// Only for a failback: the pinged addresses that this host had lost.
    failback: Option<Vec<IpAddr>>,
}

/// Why the other host does not have the guest.
enum Unsent {
    /// This node has cancelled the migration.
    GivenUp(String),
    Failed(String),
}

impl From<Fault> for Unsent {
    fn from(fault: Fault) -> Self {
        Self::Failed(errors::guest_fault(&fault))
    }
}

impl Drop for Departure<'_> {
    fn drop(&mut self) {
        tell_of_migration(self.shards, self.resource, None);
    }
}

/// A move with a live migration.
pub(crate) struct Migrate<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) board: &'a Board,
    pub(crate) moves: &'a GuestMoves,
    pub(crate) quorum: &'a QuorumHandle,
    pub(crate) shards: &'a Shards,
    pub(crate) peers: &'a PeerClient,
    pub(crate) placement_file: &'a PlacementFile,
}

impl Migrate<'_> {
    /// Migrates the guest, and moves its volume in the moment in which it is paused. `still` may refuse before that.
    pub(crate) fn run(
        &self,
        resource: &ResourceConfig,
        timeout: Duration,
        voice: &mut Voice<'_>,
        still: impl FnOnce() -> Result<(), ErrorReport>,
    ) -> Outcome {
        let guest = resource.guest.as_ref();
        let (guest, how) = guest
            .and_then(|it| Some((it, it.migration.as_ref()?)))
            .expect("only a guest with `migrate-to` migrates");
        let stays = |why: String| not_migrated(self.settings, resource, guest, why);
        let pid = match wait_until_ready(self.settings, self.board, resource, timeout) {
            Ok(pid) => pid,
            // Another order has moved it meanwhile.
            Err(_) if peer_claim(self.board, resource).is_some_and(|it| it.active) => {
                let (name, peer) = (&resource.name, self.settings.peer_name());
                return done(false, format!("{name} is Primary on {peer} already"));
            }
            Err(why) => return Err(stays(why)),
        };
        // Read first, so that whatever `still` misses counts as a change.
        let before = circumstances(self.board, resource);
        still()?;
        let departure = self.begin_departure(resource, guest, pid, before);
        let mut departure = departure.map_err(stays)?;
        let sent = departure.send(how, voice);
        sent.map_err(|why| match departure.is_here() {
            true => stays(why),
            false => departure.lost(why),
        })?;
        let handed = departure.hand_over(timeout, voice);
        let handed = handed.map_err(|why| departure.lost(why))?;
        let released = departure.release(handed.ended.view, voice);
        released.map_err(|why| departure.lost(why))?;
        let mut outcome = see_successor_serve(self.settings, self.board, resource, &handed);
        if let Ok(Response::Done { message, .. }) = &mut outcome {
            *message += &format!("; {} was migrated live, and runs there", guest.domain);
        }
        outcome
    }

    fn begin_departure<'a>(
        &'a self,
        resource: &'a ResourceConfig,
        guest: &'a GuestConfig,
        pid: i32,
        before: Circumstances,
    ) -> Result<Departure<'a>, String> {
        let vhost_disks = VhostDisks::of(self.settings, self.board, resource, pid)?;
        let ticket = clock::now().0;
        let awaited = have_peer_await(self.settings, self.peers, resource, ticket)?;
        tell_of_migration(self.shards, resource, Some(MigrationSide::Source { pid }));
        Ok(Departure {
            settings: self.settings,
            board: self.board,
            moves: self.moves,
            quorum: self.quorum,
            shards: self.shards,
            peers: self.peers,
            placement_file: self.placement_file,
            resource,
            guest,
            pid,
            ticket,
            taken: self.board.read(|board| taken(board, resource)),
            vhost_disks,
            before,
            hurried: None,
            awaited,
            stopped: ask_guest(self.settings, self.board, resource, Stop::Migrates),
        })
    }
}

/// What a move does to the guest here: it is migrated if it may be, and otherwise stopped as `stop` says.
pub(crate) fn migrate_or(board: &Board, stop: Stop, resource: &ResourceConfig) -> Stop {
    let may = resource.guest.iter().any(|it| it.migration.is_some());
    let is_here = |board: &BoardState| has_guest(board, resource.id());
    match may && board.read(is_here) {
        true => Stop::Migrates,
        false => stop,
    }
}

pub(crate) fn tell_of_migration(
    shards: &Shards,
    resource: &ResourceConfig,
    side: Option<MigrationSide>,
) {
    let resource = resource.id();
    shards.send(ShardCommand::Migration { resource, side });
}

/// Waits until the guest runs, and the other node could take its volume at once. Returns the guest's process id.
fn wait_until_ready(
    settings: &Settings,
    board: &Board,
    resource: &ResourceConfig,
    timeout: Duration,
) -> Result<i32, String> {
    let ready = |board: &BoardState| {
        check_peer_could_serve(settings, board, resource)?;
        let known = board.resources.get(&resource.id()).map(|it| &it.guest);
        if known.is_some_and(|it| it.incoming.is_some() || it.stop != Stop::No) {
            return Err("another command for it is under way".to_owned());
        }
        let shown = known.and_then(|it| it.shown.as_ref());
        let shown = shown.ok_or("it is not known whether it runs")?;
        let pid = shown.pid.filter(|_| shown.runs);
        pid.ok_or_else(|| format!("it is {}", shown.word))
    };
    let pid = board.wait(timeout / 2, |board| ready(board).ok());
    pid.map_or_else(|| board.read(ready), Ok)
}

fn check_peer_could_serve(
    settings: &Settings,
    board: &BoardState,
    resource: &ResourceConfig,
) -> Result<(), String> {
    let (name, peer) = (&resource.name, settings.peer_name());
    let controller = board.controller_state(resource.id());
    match controller.and_then(|it| it.move_blocker) {
        None => Ok(()),
        Some(Blocker::PeerSilent) => Err(format!("{peer} does not answer")),
        Some(_) => Err(format!(
            "{peer} could not serve {name} now; see: twinadm why {name} {peer}"
        )),
    }
}

fn circumstances(board: &Board, resource: &ResourceConfig) -> Circumstances {
    let (automation, moves) = board.read(|board| (board.automation, board.moves));
    Circumstances {
        automation,
        failback: (moves == Some(resource.id())).then(|| lost_addresses(board)),
    }
}

/// Asks the other node to await the guest, which it does until the connection is closed.
fn have_peer_await(
    settings: &Settings,
    peers: &PeerClient,
    resource: &ResourceConfig,
    ticket: u64,
) -> Result<Wire, String> {
    let peer = settings.peer_name();
    let resource = resource.name.clone();
    let request = Request::from(Verb::AwaitGuest { resource, ticket });
    let called = peers.call(settings.peer(), &request, Asker::DAEMON);
    let mut wire = called.map_err(|it| format!("{}: {}", it.what, it.why))?;
    match wire.first_answer(ANSWER_PATIENCE) {
        Ok(Response::Progress { .. }) => Ok(wire),
        Ok(Response::Error(it)) if it.id != ErrorId::BadRequest.code() => {
            Err(format!("{}: {}", it.what, it.why))
        }
        Ok(_) => Err(format!(
            "the daemon of {peer} is older, and cannot receive it"
        )),
        Err(error) => Err(format!("{peer}: {}", dial::words(&error))),
    }
}

fn not_migrated(
    settings: &Settings,
    resource: &ResourceConfig,
    guest: &GuestConfig,
    why: String,
) -> ErrorReport {
    let (name, domain) = (&resource.name, &guest.domain);
    let (here, there) = (settings.name(), settings.peer_name());
    let what =
        format!("{name} stays on {here}: its guest {domain} could not be migrated to {there}");
    ErrorReport::new(ErrorId::GuestNotMigrated, what, why)
        .next(format!("fix that, then: twinadm move {name} {there}"))
        .next(format!(
            "or shut {domain} down, and start it there: twinadm move {name} {there} --restart"
        ))
}

impl Departure<'_> {
    /// Migrates the guest. Success means that the other host has all of it, and that it has ended here.
    fn send(&mut self, how: &MigrationConfig, voice: &mut Voice<'_>) -> Result<(), String> {
        let peer = self.settings.config().node(self.settings.peer());
        let peer = peer.expect("both data nodes are configured");
        let target = how.arguments(&peer.name, migration_address(&peer.addresses));
        let ended = match how.is_tunnelled() {
            true => self.send_through_tunnel(&target[1..], voice),
            false => self.send_to(&target, voice),
        };
        let record = FailedMigration::of(self.settings, &self.resource.name);
        match ended {
            Ok(()) => {
                record.forget();
                Ok(())
            }
            Err(Unsent::GivenUp(why)) => Err(why),
            Err(Unsent::Failed(why)) => {
                // Neither `virsh domjobabort` nor the loss of the peer says anything about the next attempt.
                if !why.starts_with(ABORTED) && self.is_here() {
                    self.check()?;
                    record.record(&why);
                }
                Err(why)
            }
        }
    }

    fn send_through_tunnel(
        &mut self,
        options: &[String],
        voice: &mut Voice<'_>,
    ) -> Result<(), Unsent> {
        let tunnel = Tunnel {
            settings: self.settings,
            peers: self.peers,
            resource: &self.resource.name,
            domain: &self.guest.domain,
            ticket: self.ticket,
        };
        match tunnel.carry(options, |target| self.send_to(target, voice)) {
            // Either may have caused the other.
            Ok((Err(Unsent::Failed(why)), Some(error @ TunnelError::Broken(_)))) => {
                Err(Unsent::Failed(format!("{why}; {error}")))
            }
            Ok((Err(Unsent::Failed(_)), Some(error))) | Err(error) => {
                Err(Unsent::Failed(error.to_string()))
            }
            Ok((ended, _)) => ended,
        }
    }

    /// `target`: the URI of the other libvirt, and the options of `virsh migrate`.
    fn send_to(&mut self, target: &[String], voice: &mut Voice<'_>) -> Result<(), Unsent> {
        let (domain, peer) = (&self.guest.domain, self.settings.peer_name());
        let own = Libvirt::of(self.settings.config().node(self.settings.node()));
        let mut migration = LiveMigration::begin(own.uri(), domain, target)?;
        voice.tell(format!("migrating {domain} to {peer}"));
        let mut here_at = clock::now();
        while !migration.ends_within(CHECK_EVERY) {
            // Once libvirt ends the guest's process, giving up could only cost the guest its memory.
            if self.is_here() {
                here_at = clock::now();
                let progress = migration.check().map_err(|stuck| stuck.to_string());
                if let Err(why) = progress.and_then(|()| self.check()) {
                    return migration.abort().map_err(|_| Unsent::GivenUp(why));
                }
                if self.hurried.is_none() {
                    self.hurried = hurry_if_behind(self.board, self.shards, self.resource);
                }
            } else if clock::now().since(here_at) >= STEP_PATIENCE {
                break;
            }
            voice.remind_after(SPEAKS_AFTER, || match migration.line() {
                Some(line) => format!("{domain} {line}"),
                None => format!("waiting until {peer} takes {domain}"),
            });
        }
        Ok(migration.end()?)
    }

    /// Whether the guest's process is here, and not about to end.
    fn is_here(&self) -> bool {
        ProcessStat::of(self.pid).is_ok_and(|it| !it.is_ending)
    }

    /// Why the migration must be given up, while the guest can still go on here.
    fn check(&self) -> Result<(), String> {
        self.check_failback()?;
        self.board.read(|board| {
            self.check_still_wanted(board)?;
            self.vhost_disks.check(board, self.resource)?;
            let (before, now) = (self.before.automation, board.automation);
            if before.standby && !now.standby || now.keeps_places() && !before.keeps_places() {
                return Err(
                    "an operator has ended the drain, or stopped automatic moves".to_owned(),
                );
            }
            check_peer_could_serve(self.settings, board, self.resource)
        })?;
        self.check_awaited()
    }

    fn check_failback(&self) -> Result<(), String> {
        let Some(lost) = &self.before.failback else {
            return Ok(());
        };
        // Automatic moves take turns, and this one must not keep the other guests from leaving.
        if lost_addresses(self.board)
            .iter()
            .any(|it| !lost.contains(it))
        {
            return Err("this host has lost its network".to_owned());
        }
        match self.placement_file.mark(&self.resource.name) {
            Some(mark) if mark.chosen == Chosen::Here => {
                Err("an operator has chosen this host".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn check_awaited(&self) -> Result<(), String> {
        let peer = self.settings.peer_name();
        match self.awaited.is_gone() {
            true => Err(format!(
                "{peer} awaits it no longer: it was drained or stopped, or a link has failed"
            )),
            false => Ok(()),
        }
    }

    fn check_still_wanted(&self, board: &BoardState) -> Result<(), String> {
        let known = board.resources.get(&self.resource.id());
        match known.map(|it| it.guest.stop) {
            _ if board.stopping => Err("the daemon is stopping".to_owned()),
            Some(Stop::Migrates) => Ok(()),
            _ => Err("another command stops it".to_owned()),
        }
    }

    /// Moves the volume of the guest, which has left. What is in the way may pass, so this is repeated.
    fn hand_over(&self, timeout: Duration, voice: &mut Voice<'_>) -> Result<HandedOver, String> {
        let resource = self.resource;
        let deadline = clock::now().plus(STEP_PATIENCE);
        if !self.stopped.is_off_within(STEP_PATIENCE) {
            return Err("its process does not end".to_owned());
        }
        loop {
            self.board.read(|board| self.check_still_wanted(board))?;
            // Otherwise the other node has killed the guest, and may be about to be switched off.
            self.check_awaited()?;
            let report = match move_resource::hand_over(
                self.settings,
                self.board,
                self.quorum,
                self.moves,
                resource,
                timeout,
                voice,
            ) {
                Ok(handed) => return Ok(handed),
                Err(report) => report,
            };
            let may_pass = self.board.read(|board| {
                let blocker = board
                    .controller_state(resource.id())
                    .and_then(|it| it.move_blocker);
                blocker.is_none_or(|it| it.may_pass())
            });
            let serves = self.board.engine(resource, |it| it.role == Role::Primary);
            if !(serves && may_pass) || clock::now() >= deadline {
                return Err(format!("{}: {}", report.what, report.why));
            }
            self.pause(voice);
        }
    }

    /// Has the other node, which `view` names, let the guest run. That is repeated until that node answers.
    fn release(&self, view: ViewNumber, voice: &mut Voice<'_>) -> Result<(), String> {
        if self.board.read(|board| taken(board, self.resource)) != self.taken {
            // The guest would take them for durable (R17).
            return Err("acknowledged writes may have been lost meanwhile".to_owned());
        }
        self.board
            .read(|board| self.vhost_disks.check(board, self.resource))?;
        let verb = Verb::ReleaseGuest {
            resource: self.resource.name.clone(),
            ticket: self.ticket,
            view: view.0,
        };
        let (peer, deadline) = (self.settings.peer(), clock::now().plus(STEP_PATIENCE));
        while clock::now() < deadline && !self.board.read(|board| board.stopping) {
            let patience = RELEASE_PATIENCE + SPEAKS_AFTER;
            match self
                .peers
                .ask_for(Asker::DAEMON, peer, verb.clone(), patience)
            {
                Some(Response::Done { .. }) => return Ok(()),
                Some(Response::Error(it)) if it.id == ErrorId::GuestNotMigrated.code() => {
                    return Err(format!("{}: {}", it.what, it.why));
                }
                _ => self.pause(voice),
            }
        }
        Err(format!("{} does not answer", self.settings.node_name(peer)))
    }

    /// Waits before a step is repeated.
    fn pause(&self, voice: &mut Voice<'_>) {
        voice.remind_after(SPEAKS_AFTER, || {
            format!("{} is paused until its volume has moved", self.guest.domain)
        });
        self.board
            .wait(CHECK_EVERY, |board| board.stopping.then_some(()));
    }

    /// The error for a guest that has ended on this host, and was not seen to continue on the other one.
    fn lost(&self, why: String) -> ErrorReport {
        let (name, domain) = (&self.resource.name, &self.guest.domain);
        let here = self.settings.name();
        let what =
            format!("{domain} has ended on {here}, and was not seen to continue on the other host");
        let next = match self.guest.start_on_failover {
            true => format!("unless somebody switched it off, it boots again where {name} is"),
            false => format!(
                "if it is off, start it where {name} is: {}",
                self.guest.start_command()
            ),
        };
        ErrorReport::new(ErrorId::GuestRestarted, what, why)
            .next(next)
            .next(format!("twinadm status {name}"))
    }
}

/// Number of the newest activation before which guests must have ended.
fn taken(board: &BoardState, resource: &ResourceConfig) -> Option<u64> {
    Some(board.resources.get(&resource.id())?.guest.activation?.taken)
}
