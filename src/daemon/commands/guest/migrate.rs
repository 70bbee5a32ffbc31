//! Moves a resource with its guest running: the source's side of a live migration (docs/dev/design.md#live-migration).
//! The target's side is [`super::receive`].
//!
//! ```text
//! "await the guest" ──▶ virsh migrate ──▶ confirmed, and exiting here ──▶ hand over ──▶ "release the guest"
//!                            └── fails: the guest goes on here, and the target kills what it has of it
//! ```
//!
//! The target first *awaits* the guest: it lets the incoming QEMU open the volume, and keeps it paused. When libvirt
//! has moved the memory, this node *hands over* the Primary role, and then *releases* the guest, so that the target
//! resumes it. State is read from the *board*, the daemon's shared status. An *activation* is one period in which a
//! node serves the resource.
//!
//! Nothing waits until the kernel has freed the guest's memory here, which takes minutes for a large guest.
//!
//! Invariant: the guest is released only if libvirt has confirmed that all of it has arrived, its process here can run
//! no more, and no guest has had the volume here since.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::ViewNumber;
use twinblk_api::{Code, ErrorReport, Reply};

use super::check::libvirt_of_peer;
use super::release::{Target, Unreleased};
use super::stop::{GuestStopped, has_guest, request_guest_stop};
use super::vhost_disks::VhostDisks;
use super::write_through;
use crate::commands::guest::migration_error::MigrationError;
use crate::commands::local::Local;
use crate::commands::role::catch_up::{Throttle, throttle_if_peer_lags};
use crate::commands::role::manual_placement::lost_addresses;
use crate::commands::role::move_resource::{
    self, HandedOver, Mover, await_successor_serving, peer_claim,
};
use crate::commands::{Outcome, done};
use crate::migration::source::{Tunnel, TunnelError};
use crate::peer::relay::PeerClient;
use crate::report::progress::Progress;
use crate::state::board::{Board, BoardState};
use crate::state::daemon::Daemon;
use crate::state::guest_disks::{await_connections, is_resuming};
use crate::state::placement::Chosen;
use crate::state::readiness::FailedMigration;
use crate::state::shards::Shards;
use crate::state::workload_handle::WorkloadRequest;
use crate::workloads::hypervisor::{
    Confirmed, JobRecord, LiveMigration, SourceGuest, memory_timeout,
};
use twinblk_datapath::api::{MigrationSide, ShardCommand};
use twinblk_host::config::{GuestConfig, MigrationConfig, ResourceConfig, migration_address};
use twinblk_host::libvirt::Xml;
use twinblk_host::wait::{FOREVER, Timeout, Wait};
use twinblk_os::process_stat::ProcessStat;
use twinblk_policy::guests::condition::{Action, Condition, Transfer, Treatment, treatment};
use twinblk_policy::guests::{Fault, Stop};
use twinblk_quorum::controller::{Automation, Blocker};

/// How often a migration is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How often the client hears how far it is.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Time for each step while the guest is paused: for its process to begin to exit, and for the volume to move. If one
/// takes longer, the guest boots. That takes about as long, and costs its memory.
fn paused_step_timeout() -> Duration {
    Timeout::Query + Timeout::Disk
}

/// A wait that ends early when the daemon stops.
fn while_running(board: &Board, limit: Duration) -> Wait<'_> {
    Wait::new(limit).unless(move || board.read(|board| board.stopping))
}

/// A guest on its way to the other node. While this value lives, no other guest gets the volume on either node.
struct Departure<'a> {
    mover: &'a Mover,
    local: Local<'a>,
    guest: &'a GuestConfig,
    /// The guest's process.
    pid: i32,
    /// The result of [`last_takeover`] when the migration began. If it changes, the volume is no longer as the guest
    /// left it.
    last_takeover: Option<u64>,
    vhost_disks: VhostDisks,
    /// What the migration was decided on.
    before: Circumstances,
    /// Throttles the guest's writes while the peer lags. Under protocols A and B the memory competes with the writes
    /// for the link, and whatever the peer still lacks at the end must be sent while the guest is paused.
    throttle: Option<Throttle<'a>>,
    /// The open request by which the other node awaits the guest.
    target: Target<'a>,
    /// Keeps the stop request `Stop::Migrates` in force, so that this node does not restart the departed guest.
    _stopped: GuestStopped,
}

/// What a migration was decided on. It is given up when that changes for the worse.
struct Circumstances {
    /// The standby, maintenance and freeze settings of this node.
    automation: Automation,
    /// Only for a failback: the pinged addresses that this host had lost.
    failback: Option<Vec<IpAddr>>,
}

/// Why the other host does not have the guest.
enum SendFailure {
    /// The migration was cancelled, which says nothing about the next attempt.
    GivenUp(MigrationError),
    Failed(MigrationError),
}

impl From<Fault> for SendFailure {
    fn from(fault: Fault) -> Self {
        Self::Failed(MigrationError::Libvirt(fault))
    }
}

impl Drop for Departure<'_> {
    fn drop(&mut self) {
        set_migration_side(&self.mover.shards, self.local.resource, None);
    }
}

/// Migrates the guest, and moves its volume in the moment in which it is paused. `final_check` is the caller's last
/// check, after the wait for readiness and before the migration begins.
pub(crate) fn migrate(
    mover: &Mover,
    resource: &ResourceConfig,
    timeout: Duration,
    progress: &mut Progress<'_>,
    final_check: impl FnOnce() -> Result<(), ErrorReport>,
) -> Outcome {
    let local = mover.local(resource);
    let guest = resource.guest.as_ref();
    let (guest, how) = guest
        .and_then(|guest| Some((guest, guest.migration.as_ref()?)))
        .expect("only a guest with `migrate-to` migrates");
    let stays = |why: MigrationError| not_migrated(local, guest, &why);
    let (pid, condition) = match wait_until_ready(local, guest, timeout) {
        Ok(ready) => ready,
        // The peer reports that it serves: another command has moved the resource meanwhile.
        Err(_) if peer_claim(&local.daemon.board, resource).is_some_and(|it| it.active) => {
            let (name, peer) = (&resource.name, local.peer_name());
            return done(false, format!("{name} is Primary on {peer} already"));
        }
        Err(why) => return Err(stays(why)),
    };
    // Read first, so that whatever `final_check` misses counts as a change.
    let before = circumstances(local);
    final_check()?;
    let is_paused = condition == Condition::Paused;
    let mut departure =
        begin_departure(mover, resource, guest, pid, is_paused, before).map_err(stays)?;
    let sent = departure.send(how, progress);
    let confirmed = sent.map_err(|why| match departure.is_here() {
        true => stays(why),
        false => departure.lost(&why),
    })?;
    departure.await_exit().map_err(stays)?;
    let handed = departure.hand_over(timeout, progress);
    let handed = handed.map_err(|why| departure.lost(&why))?;
    let released = departure.release(handed.ended.view, confirmed.is_paused, progress);
    released.map_err(|failure| match failure {
        Unreleased::Lost(why) => departure.lost(&why),
        Unreleased::Unknown(why) => departure.unknown(&why),
    })?;
    let there = match confirmed.is_paused {
        true => "stays paused there",
        false => "runs there",
    };
    confirmed.finish(Timeout::Brief.get());
    let mut outcome = await_successor_serving(local, &handed);
    if let Ok(Reply::Done { message, .. }) = &mut outcome {
        *message += &format!("; {} was migrated live, and {there}", guest.domain);
    }
    outcome
}

fn begin_departure<'a>(
    mover: &'a Mover,
    resource: &'a ResourceConfig,
    guest: &'a GuestConfig,
    pid: i32,
    is_paused: bool,
    before: Circumstances,
) -> Result<Departure<'a>, MigrationError> {
    let local = mover.local(resource);
    // QEMU flushes the disks before it sends the last pages, so they must be connected.
    if !await_connections(&local.daemon.board, resource.id()) {
        return Err(MigrationError::DiskDisconnected);
    }
    let live = local.daemon.libvirt().domain(&guest.domain).xml(Xml::Live);
    let live = live.map_err(|error| MigrationError::Libvirt(error.into()))?;
    let vhost_disks = VhostDisks::of(local, &live, pid)?;
    write_through::check_target(local, &mover.peers, guest, &live)?;
    let target = Target::have_await(local.daemon, &mover.peers, &resource.name, is_paused)?;
    set_migration_side(&mover.shards, resource, Some(MigrationSide::Source { pid }));
    Ok(Departure {
        mover,
        local,
        guest,
        pid,
        last_takeover: last_takeover(local),
        vhost_disks,
        before,
        throttle: None,
        target,
        _stopped: request_guest_stop(local, Stop::Migrates),
    })
}

/// What a move does to the guest here: it is migrated if it may be and its condition allows that, and otherwise stopped
/// as `stop` says.
pub(crate) fn migrate_or_stop(local: Local<'_>, stop: Stop) -> Stop {
    let guest = local.guest().filter(|guest| guest.migration.is_some());
    let (is_here, current_stop) = local.daemon.read(|board| {
        let id = local.id();
        (has_guest(board, id), board.known(id).guest.stop)
    });
    // Another command is migrating the guest. A stop request now would make that command abandon the migrated copy.
    if guest.is_some() && current_stop == Stop::Migrates {
        return Stop::Migrates;
    }
    let Some(guest) = guest.filter(|_| is_here) else {
        return stop;
    };
    // `Graceful`, a stop that never kills, is what automatic moves ask for, so it follows the rules of a failback.
    let action = match stop {
        Stop::Graceful => Action::Failback(Transfer::Live),
        _ => Action::Move(Transfer::Live),
    };
    // These treatments are for a guest that cannot be migrated: it is to be killed, is ending or off, or the move is
    // not allowed in its condition.
    match condition_now(local, guest).map(|it| treatment(it, action)) {
        Some(Treatment::Kill | Treatment::AwaitOff | Treatment::Offline | Treatment::Refuse) => {
            stop
        }
        _ => Stop::Migrates,
    }
}

/// The guest's condition. The board's may be some seconds old, but knows of stops and kills, which libvirt does not.
fn condition_now(local: Local<'_>, guest: &GuestConfig) -> Option<Condition> {
    let daemon = local.daemon;
    let (known, pid) = local.read(|known| {
        let guest = &known.guest;
        guest.condition.zip(guest.shown.as_ref().map(|it| it.pid))
    })?;
    // libvirt answers nothing while it waits for a process to exit.
    if pid.is_some_and(|pid| !is_alive(pid)) {
        return Some(Condition::Exiting);
    }
    // A guest is *halted* if twinblk has frozen it or holds its I/O. Its QEMU may not answer then.
    if local.is_guest_halted() || matches!(known, Condition::ShuttingDown | Condition::Exiting) {
        return Some(known);
    }
    let fresh = daemon.libvirt().domain(&guest.domain).condition().ok();
    // Somebody may have reset a crashed guest since, and it would be stopped instead of migrated.
    fresh.or((known != Condition::Crashed).then_some(known))
}

/// Whether the process exists, and is not exiting.
pub(super) fn is_alive(pid: i32) -> bool {
    ProcessStat::of(pid).is_ok_and(|it| !it.is_ending)
}

/// Waits while the process of a guest that was migrated here is still exiting on the other node. Until then that node
/// lacks the memory, and its libvirt may not answer. What is in the way after that is refused by the checks of a move.
pub(crate) fn await_old_process(local: Local<'_>, peers: &PeerClient, progress: &mut Progress<'_>) {
    let Some(guest) = local.guest().filter(|guest| guest.migration.is_some()) else {
        return;
    };
    let lingering_pid = || {
        let view = peers.view(Some(local.name()));
        let there = view.guest(local.name())?;
        // A process on the peer is such a leftover only if the peer names this node as the guest's host.
        there
            .pid
            .filter(|_| there.node.as_deref() == Some(local.node_name()))
    };
    let mut wait = while_running(&local.daemon.board, memory_timeout(memory_of(local))).slow();
    while lingering_pid().is_some() && wait.pause().is_ok() {
        progress.remind_after(PROGRESS_INTERVAL, || {
            let (domain, peer) = (&guest.domain, local.peer_name());
            format!("waiting until {peer} has freed the memory that {domain} had there")
        });
    }
}

/// What a plan has found out about each URI in a `migrate-to`: why it does not reach the peer's libvirt, if so.
///
/// The peer's checks cannot see such a fault, a changed SSH key for example, because the connection starts here. Each
/// URI is tried once, since one that hangs would otherwise cost a timeout for every guest.
#[derive(Default)]
pub(crate) struct UriChecks(BTreeMap<String, Option<String>>);

impl UriChecks {
    /// Refuses a migration whose URI does not work. The tunnel uses the same connection as the peer's checks, so
    /// they cover it.
    pub(crate) fn check(&mut self, local: Local<'_>) -> Result<(), ErrorReport> {
        let Some(guest) = local.guest() else {
            return Ok(());
        };
        let by_uri = guest.migration.as_ref().filter(|how| !how.is_tunnelled());
        let Some(libvirt) = by_uri.and_then(|how| libvirt_of_peer(local.daemon, how)) else {
            return Ok(());
        };
        let ping = || libvirt.patient().ping().err().map(|it| it.to_string());
        let fault = self.0.entry(libvirt.uri().to_owned()).or_insert_with(ping);
        fault.clone().map_or(Ok(()), |fault| {
            let why = MigrationError::Unreached(local.peer_name().to_owned(), fault);
            Err(not_migrated(local, guest, &why))
        })
    }
}

/// The URI of the peer's libvirt, followed by the options of `virsh migrate`. `None` if there is no peer.
pub(super) fn migrate_arguments(daemon: &Daemon, how: &MigrationConfig) -> Option<Vec<String>> {
    let peer = daemon.config().node(daemon.peer())?;
    Some(how.arguments(&peer.name, migration_address(&peer.addresses)))
}

fn memory_of(local: Local<'_>) -> Option<u64> {
    local.guest_shown()?.build.memory_bytes
}

/// Tells the data path which side of a migration this node is, so that it admits only the right QEMU process. `None`
/// ends that.
pub(crate) fn set_migration_side(
    shards: &Shards,
    resource: &ResourceConfig,
    side: Option<MigrationSide>,
) {
    let resource = resource.id();
    shards.send(ShardCommand::Migration { resource, side });
}

/// Waits until the guest can be migrated, for which it may have to be resumed or woken, and the other node could take
/// its volume at once. Returns the guest's process id and condition.
fn wait_until_ready(
    local: Local<'_>,
    guest: &GuestConfig,
    timeout: Duration,
) -> Result<(i32, Condition), MigrationError> {
    let process = |board: &BoardState| {
        check_peer_could_serve(local, board)?;
        let known = &board.known(local.id()).guest;
        if known.incoming.is_some() || known.stop != Stop::No {
            return Err(MigrationError::OtherCommand);
        }
        let shown = known.shown.as_ref().ok_or(MigrationError::NotProbed)?;
        shown.pid.ok_or(MigrationError::NoProcess(shown.word))
    };
    // Extends `timeout` if the guest must first be resumed or woken.
    let ready = |timeout: &mut Duration| -> Result<_, MigrationError> {
        let pid = local.daemon.read(process)?;
        let condition = condition_now(local, guest);
        let condition = condition.ok_or(MigrationError::InTransition)?;
        match treatment(condition, Action::Move(Transfer::Live)) {
            Treatment::Proceed | Treatment::Reconnect | Treatment::AsIs => {
                return Ok((pid, condition));
            }
            Treatment::Resume | Treatment::Wake => {
                local.workloads().send(local.id(), WorkloadRequest::Resume);
                *timeout = (Timeout::Query + Timeout::Query).max(*timeout);
            }
            _ => {}
        }
        Err(MigrationError::Condition(condition))
    };
    // A guest that was paused for a restart of the daemon must resume first, or it would stay paused on the target.
    if local.daemon.read(|board| is_resuming(board, local.id())) {
        await_connections(&local.daemon.board, local.id());
    }
    let (began, mut timeout) = (clock::now(), timeout / 2);
    let mut wait = while_running(&local.daemon.board, FOREVER).slow();
    loop {
        let result = ready(&mut timeout);
        if result.is_ok() || clock::now().since(began) >= timeout || wait.pause().is_err() {
            return result;
        }
    }
}

fn check_peer_could_serve(local: Local<'_>, board: &BoardState) -> Result<(), MigrationError> {
    let (name, peer) = (local.name(), local.peer_name());
    let controller = board.controller_state(local.id());
    match controller.and_then(|controller| controller.move_blocker) {
        None => Ok(()),
        Some(Blocker::PeerSilent) => Err(MigrationError::PeerSilent(peer.to_owned())),
        Some(_) => Err(MigrationError::PeerCannotServe(peer.into(), name.into())),
    }
}

fn circumstances(local: Local<'_>) -> Circumstances {
    let (automation, moves) = local.daemon.read(|board| (board.automation, board.moves));
    Circumstances {
        automation,
        // `moves` is the resource that this node is moving automatically, and not on an operator's command.
        failback: (moves == Some(local.id())).then(|| lost_addresses(&local.daemon.board)),
    }
}

fn not_migrated(local: Local<'_>, guest: &GuestConfig, why: &MigrationError) -> ErrorReport {
    let (name, domain) = (local.name(), &guest.domain);
    let (here, there) = (local.node_name(), local.peer_name());
    let what =
        format!("{name} stays on {here}: its guest {domain} could not be migrated to {there}");
    Code::GuestNotMigrated
        .error(what, why.to_string())
        .next(format!("fix that, then: twinadm move {name} {there}"))
        .next(format!(
            "or shut {domain} down, and start it there: twinadm move {name} {there} --restart"
        ))
}

impl Departure<'_> {
    /// Migrates the guest. Success means that the other host has all of it, and that libvirt ends it here.
    fn send(
        &mut self,
        how: &MigrationConfig,
        progress: &mut Progress<'_>,
    ) -> Result<Confirmed, MigrationError> {
        let daemon = self.local.daemon;
        let target = migrate_arguments(daemon, how).expect("both data nodes are configured");
        let ended = match how.is_tunnelled() {
            true => self.send_through_tunnel(&target[1..], progress),
            false => self.send_to(&target, progress),
        };
        let record = FailedMigration::of(daemon, self.local.name());
        match ended {
            Ok(confirmed) => {
                record.forget();
                Ok(confirmed)
            }
            Err(SendFailure::GivenUp(why)) => Err(why),
            Err(SendFailure::Failed(why)) => {
                // Record the failure only if the migration itself was at fault. If `check` finds an outside cause, such
                // as the loss of the peer, the next attempt may well succeed.
                if self.is_here() {
                    self.check()?;
                    record.record(&why.to_string());
                }
                Err(why)
            }
        }
    }

    fn send_through_tunnel(
        &mut self,
        options: &[String],
        progress: &mut Progress<'_>,
    ) -> Result<Confirmed, SendFailure> {
        let tunnel = Tunnel {
            daemon: self.local.daemon,
            peers: &self.mover.peers,
            resource: self.local.name(),
            domain: &self.guest.domain,
            ticket: self.target.ticket(),
        };
        match tunnel.carry(options, |target| self.send_to(target, progress)) {
            // Report both errors: the failed migration may have broken the tunnel, or the other way round.
            Ok((Err(SendFailure::Failed(why)), Some(error @ TunnelError::Broken(_)))) => Err(
                SendFailure::Failed(MigrationError::WithTunnel(why.into(), error)),
            ),
            Ok((Err(SendFailure::Failed(_)), Some(error))) | Err(error) => {
                Err(SendFailure::Failed(MigrationError::Tunnel(error)))
            }
            Ok((ended, _)) => ended,
        }
    }

    /// `target`: the URI of the other libvirt, and the options of `virsh migrate`.
    fn send_to(
        &mut self,
        target: &[String],
        progress: &mut Progress<'_>,
    ) -> Result<Confirmed, SendFailure> {
        let (domain, peer) = (&self.guest.domain, self.local.peer_name());
        let memory_bytes = memory_of(self.local);
        let guest = SourceGuest {
            domain: self.local.daemon.libvirt().domain(domain),
            pid: self.pid,
            record: JobRecord::of(self.local.daemon, domain, self.pid),
            memory_bytes,
        };
        let mut migration = LiveMigration::begin(guest, target)?;
        progress.tell(format!("migrating {domain} to {peer}"));
        let mut last_seen_here = clock::now();
        while !migration.ends_within(CHECK_INTERVAL) {
            // Once libvirt ends the guest's process, giving up could only cost the guest its memory.
            if self.is_here() {
                last_seen_here = clock::now();
                let advancing = migration.check().map_err(MigrationError::Stuck);
                if let Err(why) = advancing.and_then(|()| self.check()) {
                    return migration.abort().ok_or(SendFailure::GivenUp(why));
                }
                if self.throttle.is_none() {
                    self.throttle = throttle_if_peer_lags(self.local, &self.mover.shards);
                }
            } else if clock::now().since(last_seen_here) >= memory_timeout(memory_bytes) {
                break;
            }
            progress.remind_after(PROGRESS_INTERVAL, || match migration.line() {
                Some(line) => format!("{domain} {line}"),
                None => format!("waiting until {peer} takes {domain}"),
            });
        }
        migration
            .end()
            .map_err(|failure| match failure.was_cancelled {
                true => SendFailure::GivenUp(MigrationError::Libvirt(failure.fault)),
                false => failure.fault.into(),
            })
    }

    /// Waits until the process of the guest, which the other host has, can neither run nor write any more. libvirt
    /// kills one that ignores SIGTERM for 10 s.
    fn await_exit(&self) -> Result<(), MigrationError> {
        let mut wait = Wait::new(paused_step_timeout()).fast();
        while self.is_here() {
            wait.pause().map_err(|_| MigrationError::ProcessStays)?;
        }
        let workloads = self.local.workloads();
        workloads.send(self.local.id(), WorkloadRequest::Departed);
        Ok(())
    }

    /// Whether the guest's process is here, and not about to end.
    fn is_here(&self) -> bool {
        is_alive(self.pid)
    }

    /// Why the migration must be given up, while the guest can still go on here.
    fn check(&self) -> Result<(), MigrationError> {
        self.check_failback()?;
        self.local.daemon.read(|board| {
            self.check_still_wanted(board)?;
            self.vhost_disks.check(board, self.local.resource)?;
            // Cancel if an operator has since ended the standby that drained this node, or switched automatic moves
            // off.
            let (before, now) = (self.before.automation, board.automation);
            if before.standby && !now.standby
                || now.forbids_automatic_moves() && !before.forbids_automatic_moves()
            {
                return Err(MigrationError::AutomationChanged);
            }
            check_peer_could_serve(self.local, board)
        })?;
        self.target.check_awaits()
    }

    /// Cancels an automatic failback if this host loses more of its guest network, or an operator chooses to keep the
    /// resource here.
    fn check_failback(&self) -> Result<(), MigrationError> {
        let Some(lost) = &self.before.failback else {
            return Ok(());
        };
        // Automatic moves run one at a time, and this one must not delay the evacuation of the other guests.
        if lost_addresses(&self.local.daemon.board)
            .iter()
            .any(|it| !lost.contains(it))
        {
            return Err(MigrationError::NetworkLost);
        }
        match self.mover.placement_file.mark(self.local.name()) {
            Some(mark) if mark.chosen == Chosen::Here => Err(MigrationError::HostChosen),
            _ => Ok(()),
        }
    }

    fn check_still_wanted(&self, board: &BoardState) -> Result<(), MigrationError> {
        match board.known(self.local.id()).guest.stop {
            _ if board.stopping => Err(MigrationError::Stopping),
            Stop::Migrates => Ok(()),
            _ => Err(MigrationError::GuestStopped),
        }
    }

    /// Hands the Primary role to the peer, now that the guest has left. Retries while the obstacle may clear by itself.
    fn hand_over(
        &self,
        timeout: Duration,
        progress: &mut Progress<'_>,
    ) -> Result<HandedOver, MigrationError> {
        let board = &self.local.daemon.board;
        let mut wait = Wait::new(paused_step_timeout());
        loop {
            board.read(|board| self.check_still_wanted(board))?;
            self.target.check_awaits()?;
            let report = match move_resource::hand_over(self.mover, self.local, timeout, progress) {
                Ok(handed) => return Ok(handed),
                Err(report) => report,
            };
            let id = self.local.id();
            let blocker = board.read(|board| board.controller_state(id)?.move_blocker);
            let may_clear_by_waiting = blocker.is_none_or(|blocker| blocker.may_clear_by_waiting());
            if !(self.local.is_primary() && may_clear_by_waiting) || wait.pause().is_err() {
                return Err(MigrationError::Refused(report.into()));
            }
            progress.remind_after(PROGRESS_INTERVAL, || {
                format!("{} is paused until its volume has moved", self.guest.domain)
            });
        }
    }

    /// Asks the other node to resume the guest. `view` is the number of the agreed record that has made that node
    /// Primary.
    fn release(
        &mut self,
        view: ViewNumber,
        is_paused: bool,
        progress: &mut Progress<'_>,
    ) -> Result<(), Unreleased> {
        let (local, before) = (self.local, self.last_takeover);
        let (board, resource) = (&local.daemon.board, local.resource);
        let has_volume_changed = || last_takeover(local) != before;
        if has_volume_changed() {
            // Acknowledged writes may be missing from the volume, and the guest would take them for durable (R17).
            return Err(Unreleased::Lost(MigrationError::WritesLost));
        }
        // An operator has stopped the guest by force during the migration.
        if self.local.read(|known| known.guest.stop == Stop::Forced) && self.local.stays_off() {
            return Err(Unreleased::Lost(MigrationError::GuestStopped));
        }
        let disks = board.read(|board| self.vhost_disks.check(board, resource));
        disks.map_err(Unreleased::Lost)?;
        let (domain, peer) = (&self.guest.domain, self.local.peer_name());
        let mut wait = while_running(board, FOREVER);
        self.target.release(view, is_paused, || {
            progress.remind_after(PROGRESS_INTERVAL, || {
                format!("waiting until {domain} continues on {peer}")
            });
            if wait.pause().is_err() {
                return Err(Unreleased::Unknown(MigrationError::Stopping));
            }
            match has_volume_changed() {
                true => Err(Unreleased::Lost(MigrationError::VolumeLost(peer.into()))),
                false => Ok(()),
            }
        })
    }

    /// The error for a guest whose volume has moved, and which may still continue with its memory.
    fn unknown(&self, why: &MigrationError) -> ErrorReport {
        let (name, domain) = (self.local.name(), &self.guest.domain);
        let there = self.local.peer_name();
        let what = format!(
            "{name} has moved to {there}, but it is not known yet whether {domain} continues there"
        );
        Code::TimedOut
            .error(what, why.to_string())
            .next(format!("twinadm status {name} --node {there}"))
    }

    /// The error for a guest that has ended on this host, and was not seen to continue on the other one.
    fn lost(&self, why: &MigrationError) -> ErrorReport {
        let (name, domain) = (self.local.name(), &self.guest.domain);
        let here = self.local.node_name();
        let what =
            format!("{domain} has ended on {here}, and was not seen to continue on the other host");
        let next = match self.guest.start_on_failover {
            true => format!("unless somebody switched it off, it boots again where {name} is"),
            false => format!(
                "if it is off, start it where {name} is: {}",
                self.guest.start_command()
            ),
        };
        Code::GuestRestarted
            .error(what, why.to_string())
            .next(next)
            .next(format!("twinadm status {name}"))
    }
}

/// Number of this node's newest activation that followed the peer's, or may have lost writes. No guest from before it
/// may continue.
fn last_takeover(local: Local<'_>) -> Option<u64> {
    local.read(|known| Some(known.guest.activation?.taken))
}
