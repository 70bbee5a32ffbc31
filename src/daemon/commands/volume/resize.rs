//! `twinadm resize`: makes a volume larger, on the Primary. `volume add` and `volume del` share its helpers.
//!
//! All volumes of a resource lie one after another in one address space, the row, and only the row's last segment can
//! grow. This file measures both nodes' data and metadata devices (their room), refuses a size that does not fit, sends
//! `Grow` to the replication engine on its event loop thread (shard), and reports progress. The engines zero the new
//! space, and the voters then commit the new size; they alone keep the replicas consistent. `Snapshot` is a copy of the
//! engine's status.
//!
//! A *segment* is a contiguous part of the row that belongs to one volume. It is *waiting* while it is configured, but
//! lies beyond the committed size. "The files" are a node's configuration files.

use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use replicator::engine::{AdminRequest, GrowEnd, GrowReport, Room, Snapshot};
use replicator::io::clock;
use replicator::meta::Layout;
use replicator::types::{BLOCK_LEN, BlockCount, ByteLen, DiskState};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, Reply, RoomReport, text};

use super::add;
use crate::commands::checks::{check_mirrored, check_running, find_volume};
use crate::commands::local::Local;
use crate::commands::role::first_primary::{self, allow_overwrite_by_peer};
use crate::commands::{Outcome, done};
use crate::peer::relay::PeerClient;
use crate::state::board::{Board, Presence};
use crate::state::daemon::Daemon;
use crate::state::shards::Shards;
use twinblk_datapath::api::ShardCommand;
use twinblk_host::config::{ResourceConfig, VolumeConfig, size_text};
use twinblk_host::disk_users::is_device;
use twinblk_host::rpc::{self, Rpc, RpcError};
use twinblk_host::wait::{Deadline, Timeout, Wait};
use twinblk_net::request::{Answers, Asker};

/// How often the client gets a progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The volume that owns the last segment of the row, and so can grow.
pub(crate) struct GrowingVolume<'a> {
    pub(crate) resource: &'a ResourceConfig,
    pub(crate) volume: &'a VolumeConfig,
    /// Name for people: `RESOURCE/VOLUME`, or only the resource if it has one volume.
    pub(crate) name: String,
    /// The bytes of the row that belong to other volumes.
    other_bytes: u64,
}

impl GrowingVolume<'_> {
    /// Size of this volume in bytes, if all volumes together have `blocks` blocks.
    fn own_bytes(&self, blocks: u64) -> u64 {
        let total = blocks.saturating_mul(BLOCK_LEN);
        total.saturating_sub(self.other_bytes)
    }

    /// Blocks of all volumes together, if this one has `own` bytes.
    pub(crate) fn total(&self, own: u64) -> BlockCount {
        BlockCount::whole_blocks_in(ByteLen(self.other_bytes.saturating_add(own)))
    }
}

/// The volume that `volume` names, if it can grow.
pub(crate) fn growing(
    resource: &ResourceConfig,
    volume: Option<u16>,
) -> Result<GrowingVolume<'_>, ErrorReport> {
    let name = &resource.name;
    let row = resource.row();
    let not_last_error = |what: String, volume: &str| {
        let why =
            "any but the volume that lies last needs a change of the files, which --extend makes";
        let next = format!("twinadm resize {name}/{volume} --size SIZE --extend");
        Code::NotTheLast.error(what, why).next(next)
    };
    let wanted = match volume {
        None if resource.volumes.len() > 1 => {
            let what = format!("the command does not say which volume of {name} to enlarge");
            return Err(not_last_error(what, "VOL"));
        }
        wanted => wanted.unwrap_or(0),
    };
    let last = find_volume(resource, wanted)?;
    // Only the volume that owns the row's last segment can grow in place.
    if row.growing() != row.place(last.id) {
        let what = format!("{name}/{wanted} stays as large as it is");
        return Err(not_last_error(what, &wanted.to_string()));
    }
    // Internal metadata lie directly behind volume 0 on its disk, so that volume has no room to grow.
    if resource.has_internal_meta() && wanted == 0 {
        let what = format!("{name} stays as large as it is");
        let why = "its metadata is internal, and lies behind it";
        let next = "make it external first, one node after the other: /usr/share/doc/twinblk/metadata.md, \"Internal \
         metadata\"";
        return Err(Code::NotTheLast.error(what, why).next(next));
    }
    Ok(GrowingVolume {
        resource,
        volume: last,
        name: match row.is_several() {
            true => format!("{name}/{}", last.id.0),
            false => name.clone(),
        },
        other_bytes: row.blocks_beside_growing_volume().bytes().0,
    })
}

/// The size that a volume is to get.
pub(super) enum TargetSize {
    /// In bytes.
    Larger(u64),
    /// It has that size already. The text is the answer for the client.
    Unchanged(String),
}

/// Both replicas of a resource, for a command that changes its volumes.
#[derive(Clone, Copy)]
pub(crate) struct Replicas<'a> {
    pub(crate) local: Local<'a>,
    pub(crate) shards: &'a Shards,
    pub(crate) peers: &'a PeerClient,
    pub(crate) asker: Asker,
}

impl Replicas<'_> {
    /// `volume` may be left out if the resource has only one. Without a `size` it grows as far as both disks allow.
    pub(crate) fn resize(
        &self,
        volume: Option<u16>,
        size: Option<u64>,
        timeout: Option<Duration>,
        answers: &mut dyn Answers,
    ) -> Outcome {
        let resource = self.local.resource;
        let growing = growing(resource, volume)?;
        let name = growing.name.as_str();
        check_running(self.local)?;
        let engine = snapshot_of(self.local)?;
        let what = format!("{} is not resized", resource.name);
        check_mirrored(self.local, &engine, &what)?;
        let (row, total) = (resource.row(), BlockCount(engine.size_blocks.unwrap_or(0)));
        let current_bytes = row
            .growing()
            .map_or(0, |place| row.size_of(place, total).bytes().0);
        if current_bytes == 0 {
            let what = format!("{name} cannot be resized yet");
            let why = format!("it does not belong to {} yet", resource.name);
            let report = Code::VolumeWaits.error(what, why);
            return Err(report.next(format!("twinadm volume add {name}")));
        }
        let joins = self.joining(&growing, total)?;
        // The engine numbers its growths. If one is running, this command waits for it instead of starting another.
        let running = engine.grow.filter(|report| report.end.is_none());
        let before = engine.grow.map_or(0, |report| report.number);
        let wanted = match running {
            Some(report) => growing.own_bytes(report.to_blocks),
            None => match self.checked_target_size(&growing, size, current_bytes)? {
                TargetSize::Larger(wanted) => wanted,
                TargetSize::Unchanged(message) => return done(false, message),
            },
        };
        if running.is_some() && size.is_some_and(|size| size != wanted) {
            let why = format!("it is being enlarged to {}", size_text(wanted));
            let report = Code::OrderUnderWay.error(unchanged_text(name, current_bytes), why);
            return Err(report.next("wait until that has ended, then run the command again"));
        }
        if self.local.is_dry_run {
            let size = size_text(wanted);
            return self.local.would(&format!(
                "enlarge the volume to {size}, and zero the new part on both nodes"
            ));
        }
        // `await_growth` waits for a number above `since`, so one less than the running growth's selects that growth.
        let since = if running.is_some() {
            before - 1
        } else {
            let to = growing.total(wanted);
            self.shards
                .admin(resource, AdminRequest::Grow { to, joins });
            before
        };
        let report = await_growth(&self.local.daemon.board, &growing, since, timeout, answers)?;
        let to = growing.own_bytes(report.to_blocks);
        if to != wanted {
            // If two commands arrive at the same time, the engine carries out only one.
            let why = format!("another command enlarged it to {}", size_text(to));
            let what = format!(
                "the command to enlarge it to {} was not carried out",
                size_text(wanted)
            );
            let report = Code::OrderUnderWay.error(what, why);
            return Err(report.next("run the command again if it should be larger still"));
        }
        growth_outcome(self.local.daemon, &growing, &report, current_bytes)
    }

    /// Measures the devices of this node, then those of its peer. See [`room_here`] for `size`.
    pub(super) fn measure_both_nodes(
        &self,
        size: Option<u64>,
    ) -> Result<[RoomReport; 2], ErrorReport> {
        let here = room_here(self.local, self.shards, size)?;
        Ok([
            here,
            self.ask_peer(rpc::room(self.local.name(), size, false))?,
        ])
    }

    pub(super) fn ask_peer<R>(&self, request: Rpc<R>) -> Result<R, RpcError> {
        let peer = self.local.daemon.peer();
        self.peers.ask_as(self.asker, peer, request)
    }

    /// The field `joins` of the `Grow` request: a checksum of the row if the growth takes in a new segment, and 0
    /// otherwise. A volume that is not the last one continues in such a segment, which both nodes must have configured
    /// alike.
    fn joining(&self, growing: &GrowingVolume<'_>, total: BlockCount) -> Result<u32, ErrorReport> {
        let (resource, row) = (growing.resource, growing.resource.row());
        match row.waiting(total).count() {
            0 => return Ok(0),
            1 => add::check_volume_boundaries(&self.local.daemon.board, resource, resource)?,
            _ => {
                let what = format!("{} stays as large as it is", growing.name);
                let why = "its files have other changes of its volumes that are not finished";
                return Err(Code::VolumesDiffer.error(what, why));
            }
        }
        let [here, there] = self.measure_both_nodes(None)?;
        add::check_same_volumes(self.local.daemon, growing, &here, &there)?;
        Ok(here.volumes)
    }

    /// The size that the volume will get, after a check that both nodes have room for it. `size` is the requested one.
    pub(super) fn checked_target_size(
        &self,
        growing: &GrowingVolume<'_>,
        size: Option<u64>,
        current_bytes: u64,
    ) -> Result<TargetSize, ErrorReport> {
        let name = &growing.name;
        let what = &unchanged_text(name, current_bytes);
        let peer = self.local.peer_name();
        let [here, there] = self.measure_both_nodes(None)?;
        let both = here.disk_bytes.min(there.disk_bytes);
        let listed = growing.volume.size;
        if let Some(listed) = listed.filter(|listed| size.is_none() && both > listed.0) {
            // What lies behind the configured size may belong to something else, such as DRBD's metadata.
            let (listed, both) = (size_text(listed.0), size_text(both - both % BLOCK_LEN));
            let why =
                format!("size = \"{listed}\" in its file is less than the space on both disks");
            let report = Code::BadRequest.error(what, why);
            let next =
                format!("to use all space on both disks: twinadm resize {name} --size {both}");
            return Err(report.next(next));
        }
        let wanted = size.unwrap_or(both - both % BLOCK_LEN);
        if !wanted.is_multiple_of(BLOCK_LEN) {
            let why = format!("a size must be a multiple of {BLOCK_LEN} bytes");
            return Err(Code::BadRequest.error(what, why).next("round it up"));
        }
        if wanted == current_bytes {
            let disks = [(self.local.node_name(), &here), (peer, &there)];
            let disks = disks.map(|(node, room)| (node, room.disk.as_str(), room.disk_bytes));
            let hint = smaller_disk(disks, current_bytes).filter(|_| size.is_none());
            let hint = hint.unwrap_or_default();
            let message = format!("{name} is {} already{hint}", size_text(current_bytes));
            return Ok(TargetSize::Unchanged(message));
        }
        if wanted < current_bytes {
            let why = match size {
                Some(_) => format!(
                    "{} is smaller: guests may have data beyond that",
                    size_text(wanted)
                ),
                None => "a disk is shorter than the volume".to_owned(),
            };
            return Err(Code::WouldShrink.error(what, why));
        }
        for (node, room) in [(self.local.node_name(), &here), (peer, &there)] {
            if room.disk_bytes < wanted {
                let mut report = too_short(what, node, &room.disk, room.disk_bytes, wanted);
                if can_extend(&here.disk) && can_extend(&there.disk) {
                    let size = size_text(wanted);
                    let extend = format!(
                        "to extend both disks, too: twinadm resize {name} --size {size} --extend"
                    );
                    report.next = vec![extend, format!("or by hand, {}", report.next.join("; "))];
                }
                return Err(report);
            }
        }
        let [here, there] = match self.local.is_dry_run {
            true => [here, there]
                .map(|room| with_foreseen_meta(self.local, room, growing.total(wanted))),
            false => self.measure_both_nodes(Some(wanted))?,
        };
        for (node, room) in [(self.local.node_name(), &here), (peer, &there)] {
            let needed = room.meta_needed_bytes.unwrap_or(u64::MAX);
            if room.meta_bytes < needed {
                return Err(match is_device(Path::new(&room.meta)) {
                    true => too_short(what, node, &room.meta, room.meta_bytes, needed),
                    false => filesystem_full(what, node, &room.meta, needed),
                });
            }
        }
        Ok(TargetSize::Larger(wanted))
    }
}

pub(crate) fn snapshot_of(local: Local<'_>) -> Result<Snapshot, ErrorReport> {
    local
        .snapshot()
        .ok_or_else(|| engine_silent(local.resource))
}

pub(crate) fn engine_silent(resource: &ResourceConfig) -> ErrorReport {
    let what = format!("no answer about {}", resource.name);
    let why = "its engine has not reported anything yet";
    Code::TimedOut.error(what, why)
}

// --- Room --------------------------------------------------------------------------------

/// Answers the peer's request for the room on this node's disks. With `allows_overwrite` the request has another
/// purpose: the peer is becoming the first Primary, and an operator has agreed that it overwrites these disks.
pub(crate) fn report_room(
    local: Local<'_>,
    shards: &Shards,
    size: Option<u64>,
    allows_overwrite: bool,
) -> Outcome {
    if allows_overwrite {
        return allow_overwrite_by_peer(local, shards);
    }
    // `Away`: the resource is down on this node.
    if size.is_none() && local.presence() == Presence::Away {
        return report_without_room(local).map(Reply::Room);
    }
    room_here(local, shards, size).map(Reply::Room)
}

/// The part of the report that needs no attached replica: what is on the disks. The peer asks for that before it
/// becomes the first Primary, even if the resource is down here.
fn report_without_room(local: Local<'_>) -> Result<RoomReport, ErrorReport> {
    let new_disks = first_primary::new_disks(local.daemon, local.resource);
    Ok(RoomReport {
        disk: String::new(),
        disk_bytes: 0,
        meta: String::new(),
        meta_bytes: 0,
        meta_needed_bytes: None,
        volumes: local.resource.row().check(local.id()),
        occupied: add::occupied(local)?,
        disks_silent: new_disks.is_none(),
        new_disks: new_disks.unwrap_or_default(),
    })
}

/// Measures the devices here. With a `size`, a metadata file is first made long enough for it.
pub(crate) fn room_here(
    local: Local<'_>,
    shards: &Shards,
    size: Option<u64>,
) -> Result<RoomReport, ErrorReport> {
    check_running(local)?;
    let mut room = measure(local, shards)?;
    let row = local.resource.row();
    let before = row.blocks_beside_growing_volume().bytes().0;
    // The metadata size for the enlarged resource. `u64::MAX` means that no metadata layout can describe it.
    let needed = size.map(|size| {
        let blocks = BlockCount::whole_blocks_in(ByteLen(before.saturating_add(size)));
        Layout::for_volume(blocks, room.options).map_or(u64::MAX, |it| it.total().0)
    });
    // A sparse file may be long enough and still have no space allocated.
    if let Some(needed) = needed.filter(|needed| *needed < u64::MAX) {
        let is_reserved = lengthen_meta(shards, local.resource, ByteLen(needed));
        room = measure(local, shards)?;
        if !is_reserved {
            // Reported as too short, whatever its length, so that nothing begins that would make this replica fail.
            room.meta = room.meta.min(ByteLen(needed.saturating_sub(BLOCK_LEN)));
        }
    }
    let paths = (row
        .growing()
        .and_then(|place| local.resource.volumes.get(row.disk_index(place)?)))
    .map(|it| it.replica(local.daemon.node()));
    Ok(RoomReport {
        disk: paths.map_or_else(String::new, |paths| paths.disk.display().to_string()),
        disk_bytes: room.device.0.saturating_sub(before),
        meta: local.resource.meta(local.daemon.node()).to_string(),
        meta_bytes: room.meta.0,
        meta_needed_bytes: needed,
        ..report_without_room(local)?
    })
}

/// For a dry run: fills in how much metadata a resource of `blocks` would need. Nothing is lengthened, and a metadata
/// file is assumed to be able to grow.
fn with_foreseen_meta(local: Local<'_>, mut room: RoomReport, blocks: BlockCount) -> RoomReport {
    let measured = local.snapshot().and_then(|engine| engine.room);
    let needed = measured.map_or(0, |own| {
        Layout::for_volume(blocks, own.options).map_or(u64::MAX, |layout| layout.total().0)
    });
    room.meta_needed_bytes = Some(needed);
    if !is_device(Path::new(&room.meta)) && needed < u64::MAX {
        room.meta_bytes = needed;
    }
    room
}

/// Borrows the metadata file from the shard, and lengthens it on this thread, since guests would wait if the shard did.
/// Returns whether that succeeded.
fn lengthen_meta(shards: &Shards, resource: &ResourceConfig, len: ByteLen) -> bool {
    let (answer, lent) = sync_channel(1);
    shards.send(ShardCommand::LendMeta {
        resource: resource.id(),
        answer,
    });
    let Ok(Some(disk)) = Wait::new(Timeout::Commit).recv(&lent).result() else {
        return false;
    };
    disk.lengthen(len)
        .inspect_err(|error| tracing::warn!(%error, "a metadata file cannot be extended"))
        .is_ok()
}

/// Has the shard measure the data and metadata devices, and waits for the new result.
fn measure(local: Local<'_>, shards: &Shards) -> Result<Room, ErrorReport> {
    let id = local.id();
    let before = snapshot_of(local)?.room.map_or(0, |it| it.number);
    shards.send(ShardCommand::Measure {
        resource: id,
        meta: None,
    });
    let measured = local.daemon.wait(Timeout::Commit, |board| {
        let engine = board.shard_state(id).map(|shard| &shard.engine);
        let room = engine.and_then(|it| it.room.filter(|it| it.number > before));
        let is_attached = engine.is_some_and(|engine| engine.disk != DiskState::Diskless);
        (room.is_some() || !is_attached).then_some(room)
    });
    let is_timeout = measured.is_none();
    (measured.flatten()).ok_or_else(|| not_measured(local.name(), local.node_name(), is_timeout))
}

fn not_measured(name: &str, node: &str, is_timeout: bool) -> ErrorReport {
    let what = format!("the devices of {name} could not be measured");
    match is_timeout {
        true => Code::TimedOut.error(what, format!("they did not answer in time on {node}")),
        false => Code::NotAttached.error(what, format!("no backing device is attached on {node}")),
    }
}

// --- The end -----------------------------------------------------------------------------

/// Waits for the end of the first growth whose number is above `since`.
pub(crate) fn await_growth(
    board: &Board,
    growing: &GrowingVolume<'_>,
    since: u64,
    timeout: Option<Duration>,
    answers: &mut dyn Answers,
) -> Result<GrowReport, ErrorReport> {
    let (id, name) = (growing.resource.id(), &growing.name);
    let deadline = Deadline::after(timeout.unwrap_or(Timeout::Cluster.get()));
    let mut reported_percent = None;
    let mut first = None;
    loop {
        let left = deadline.left();
        let mut newest = None;
        let ended = board.wait(left.min(PROGRESS_INTERVAL), |board| {
            let shard = board.shard_state(id)?;
            newest = shard.engine.grow.filter(|growth| growth.number > since);
            newest.filter(|it| it.end.is_some())
        });
        if let Some(report) = ended {
            return Ok(report);
        }
        if let Some(report) = newest
            && let (zeroed, all) = (report.zeroed_blocks, report.new_blocks)
            && let percent = zeroed * 100 / all.max(1)
            && reported_percent.replace(percent) != Some(percent)
        {
            let (since, before) = *first.get_or_insert((clock::now(), zeroed));
            let pace = pace(
                zeroed.saturating_sub(before),
                clock::now().since(since),
                all - zeroed,
            );
            let message =
                format!("{name}: {percent} % of the new space is zeroed on the Primary{pace}");
            answers.send(&Reply::Progress { message }).ok();
        }
        // If the client has left, only its connection slot is freed: the engines go on.
        if left.is_zero() || answers.is_gone() {
            let what = format!("{name} is still being enlarged");
            let why =
                "this continues automatically; NBD clients see the new size when it has finished";
            let report = Code::TimedOut.error(what, why);
            return Err(report.next("to wait for it, run the command again with --timeout"));
        }
    }
}

/// Rate and remaining time, if `done` blocks have taken `time`; empty while they are not known.
fn pace(done: u64, time: Duration, left: u64) -> String {
    match done.checked_div(time.as_secs()).filter(|rate| *rate > 0) {
        Some(rate) => format!(
            ", {}/s, ETA {}",
            text::size(rate * BLOCK_LEN),
            text::duration(left / rate)
        ),
        None => String::new(),
    }
}

/// Words how a growth has ended. `current_bytes` is the volume's size before it, and 0 for a volume that was being
/// added.
pub(crate) fn growth_outcome(
    daemon: &Daemon,
    growing: &GrowingVolume<'_>,
    report: &GrowReport,
    current_bytes: u64,
) -> Outcome {
    let name = &growing.name;
    let peer = daemon.peer_name();
    let size = size_text(growing.own_bytes(report.to_blocks));
    let why = match report.end {
        Some(GrowEnd::Undecided) => {
            let what = format!("it is not known yet whether {name} is {size}");
            let why = "its new size was being decided when this node lost its role or its disk";
            let report = Code::NotResized.error(what, why);
            return Err(report.next(format!("twinadm status {}", growing.resource.name)));
        }
        Some(GrowEnd::Done) | None => {
            let message = format!(
                "{name} is {size} now; NBD clients see this when they connect again; write size = \"{size}\" \
                 into the files of both nodes"
            );
            return done(true, message);
        }
        Some(GrowEnd::NotMirrored) => "both replicas must be in sync and connected".to_owned(),
        Some(GrowEnd::NoRoom) => {
            format!("a device of {} no longer has enough space", daemon.name())
        }
        Some(GrowEnd::OtherVolumes) => {
            "the volumes that wait to join have changed since this command began".to_owned()
        }
        Some(GrowEnd::PeerFailed(error)) => format!("{peer} could not do its part: {error}"),
        Some(GrowEnd::DiskFailed(error)) => {
            format!("the disk of {} failed: {error}", daemon.name())
        }
        Some(GrowEnd::SessionLost) => format!("the connection to {peer} was lost"),
        Some(GrowEnd::ViewChanged) => "something else was decided in the meantime".to_owned(),
        Some(GrowEnd::RoleChanged) => format!("{} is no longer Primary", daemon.name()),
    };
    Err(Code::NotResized.error(unchanged_text(name, current_bytes), why))
}

/// The headline of a refusal. `now` is the volume's size in bytes, and 0 for a volume that was being added.
fn unchanged_text(name: &str, now: u64) -> String {
    match now {
        0 => format!("{name} was not added"),
        now => format!("{name} stays {}", size_text(now)),
    }
}

/// Says which disk keeps a volume of `now` bytes from growing, if only the other node's was enlarged. `disks`: node,
/// path and length of both.
fn smaller_disk(disks: [(&str, &str, u64); 2], now: u64) -> Option<String> {
    let [one, other] = disks;
    let ((node, path, _), (.., larger)) = match one.2 < other.2 {
        true => (one, other),
        false => (other, one),
    };
    let is_enlarged = larger >= now + BLOCK_LEN;
    is_enlarged.then(|| format!("; to enlarge it, first enlarge {path} on {node}, too"))
}

/// Whether `--extend` can enlarge the disk at `path`: a file, or a logical volume.
fn can_extend(path: &str) -> bool {
    !is_device(Path::new(path)) || twinblk_host::lvm::Volume::of(Path::new(path)).is_some()
}

/// The refusal if a metadata file of `node` could not be lengthened to `needed` bytes.
fn filesystem_full(what: &str, node: &str, path: &str, needed: u64) -> ErrorReport {
    let needed = size_text(needed);
    let why = format!("{path} on {node} cannot grow to {needed}: its filesystem is too full");
    Code::NoRoom
        .error(what, why)
        .next(format!("free space on the filesystem of {path} on {node}"))
        .next("then run the command again")
}

/// The refusal if a device of `node` has `len` bytes instead of `needed`.
fn too_short(what: &str, node: &str, path: &str, len: u64, needed: u64) -> ErrorReport {
    let why = format!(
        "{path} is {} on {node}, but {} are needed",
        size_text(len),
        size_text(needed)
    );
    let word = quoted(path);
    let extend = match (is_device(Path::new(path)), can_extend(path)) {
        (true, true) => format!("on {node}: lvextend -L {needed}b {word}"),
        (true, false) => format!("extend {path} on {node} to {needed} bytes"),
        (false, _) => format!("on {node}: truncate -s {needed} {word}"),
    };
    Code::NoRoom
        .error(what, why)
        .next(extend)
        .next("then run the command again")
}

/// A phrase for messages, which says that all volumes of the resource are affected: they are attached and detached
/// together, whichever one was named. Empty if there is only one.
pub(crate) fn all_volumes(resource: &ResourceConfig) -> String {
    match resource.volumes.len() {
        1 => String::new(),
        count => format!(", with its {count} volumes,"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: only one logical volume was extended before `resize`.
    #[test]
    fn the_disk_that_was_not_enlarged_is_named() {
        const NOW: u64 = 64 << 20;
        let told = |a, b| smaller_disk([("kvm-a", "/d/a", a), ("kvm-b", "/d/b", b)], NOW);
        assert!(told(NOW * 2, NOW).unwrap().contains("/d/b on kvm-b"));
        assert!(told(NOW, NOW * 2).unwrap().contains("/d/a on kvm-a"));
        assert_eq!(told(NOW, NOW), None);
        assert_eq!(told(NOW + BLOCK_LEN - 1, NOW), None, "no whole block");
    }

    #[test]
    fn a_slow_device_is_not_reported_as_detached() {
        let ids = [true, false].map(|is_timeout| not_measured("web", "kvm-a", is_timeout).id);
        assert_eq!(ids, [Code::TimedOut, Code::NotAttached]);
    }
}
