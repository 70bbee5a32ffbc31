//! Puts refusals and failures into words: what has happened, why, and what to do next, with an id (`Code`) of the error
//! catalogue. In this order, the file covers:
//! - orders, such as a promotion, that the controller (the quorum state machine) has refused or not decided; a
//!   `Blocker` is an unmet precondition;
//! - disks that cannot be attached, or have failed;
//! - why a guest is in its state, or has not started (`Fault`);
//! - the daemon's own errors on stderr, and directories that it cannot use.

use std::io;
use std::path::Path;
use std::time::Duration;

use replicator::engine::AttachError;
use replicator::io::OpenError;
use replicator::protocol::PreambleStatus;
use replicator::types::{DiskError, NodeId, ResourceId};
use twinblk_api::text::{quoted, size};
use twinblk_api::{Code, ErrorReport, GuestObstacle};

use super::refusals::{MAY_TAKE_EFFECT, Names};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::newer_there::{NEWEST_ELSEWHERE, place_words};
use twinblk_datapath::snapshot::AttachFailure;
use twinblk_host::config::{ResourceConfig, duration_text};
use twinblk_host::disk_users;
use twinblk_host::system_error::remedy;
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::{Blocked, DataPlace, Fault, IoErrors, KillReason, State};
use twinblk_quorum::controller::{Blocker, Command, Done, OrderRefusal};

/// The last line of advice about a disk that is lost, or belongs to another replica.
const MORE_ABOUT_DISKS: &str = "more: /usr/share/doc/twinblk/recovery.md";

/// The names of the resource and the nodes for messages. The controller knows only their ids.
pub(crate) fn names_of<'a>(daemon: &'a Daemon, resource: &'a ResourceConfig) -> Names<'a> {
    Names {
        workload: resource
            .guest
            .as_ref()
            .map_or("guest", |guest| guest.noun()),
        ..names_for(daemon, &resource.name)
    }
}

/// The same for a resource that need not be configured.
pub(crate) fn names_for<'a>(daemon: &'a Daemon, resource: &'a str) -> Names<'a> {
    Names {
        workload: "guest",
        resource,
        node: daemon.name(),
        node_id: daemon.node(),
        peer: daemon.peer_name(),
        arbitrator: daemon.config().arbitrator().map(|node| node.name.as_str()),
        hook_output: None,
    }
}

/// The id of the error catalogue for the reason why a command has not succeeded.
#[deny(clippy::wildcard_enum_match_arm)]
fn id_of(refusal: &OrderRefusal) -> Code {
    let blockers = match refusal {
        OrderRefusal::UnknownResource => return Code::NoSuchResource,
        OrderRefusal::Busy | OrderRefusal::Superseded => return Code::OrderUnderWay,
        OrderRefusal::Blocked { blockers, .. } | OrderRefusal::Undecided { blockers, .. } => {
            blockers
        }
    };
    let Some(blocker) = Blocker::first_of(blockers.iter().copied()) else {
        return Code::NoQuorum;
    };
    match blocker {
        Blocker::NotUp => Code::NotUp,
        Blocker::NoReplica => Code::NotAttached,
        Blocker::OtherDevice => Code::OtherDisk,
        Blocker::WrongReplica => Code::MetadataForeign,
        Blocker::Ineligible | Blocker::NotInSync { .. } | Blocker::PeerKeptMore { .. } => {
            Code::NotUpToDate
        }
        Blocker::NotBlank
        | Blocker::PeerNotBlank
        | Blocker::LeftOver { .. }
        | Blocker::OutsideWrites => Code::Unrelated,
        Blocker::PeerActive { .. } => Code::PeerIsPrimary,
        Blocker::LeaseWait { .. } => Code::NoLease,
        Blocker::NotQuiet | Blocker::StoreSlow | Blocker::AwaitsPeer => Code::TimedOut,
        Blocker::HookAsked => Code::TimedOut,
        Blocker::HookRefused => Code::HookRefused,
        Blocker::Leaving => Code::OrderUnderWay,
        Blocker::NobodyServes => Code::NobodyServes,
        Blocker::PeerNotInSync { .. } | Blocker::PeerNotReady | Blocker::PeerNotUp => {
            Code::PeerCannotFollow
        }
        Blocker::PeerSilent | Blocker::VoterSilent => Code::NodeUnreachable,
        Blocker::NotTaken => Code::NotTaken,
        Blocker::NoVote => Code::VoterNotAdmitted,
        Blocker::MayServe { .. } => Code::StillServed,
        Blocker::NoData => Code::NoDataHere,
        Blocker::ViewMoved { .. } => Code::WouldLose,
        Blocker::PeerHeard { .. } | Blocker::VoterAlive => Code::StillAlive,
        Blocker::DecidedAlone { .. } => Code::DecidedAlone,
        Blocker::NoQuorum { .. } | Blocker::Undecided | Blocker::OthersNeeded { .. } => {
            Code::NoQuorum
        }
        // These only keep a node from becoming Primary automatically; no order is refused for them.
        Blocker::NotFounded
        | Blocker::Held { .. }
        | Blocker::ByHandOnly { .. }
        | Blocker::Standby
        | Blocker::Maintenance
        | Blocker::Frozen
        | Blocker::AfterOutage { .. }
        | Blocker::HeadStart { .. } => Code::NoQuorum,
    }
}

/// Turns a refusal of the controller into what the client sees.
pub(crate) fn refusal_report(
    refusal: &OrderRefusal,
    order: Command,
    names: Names<'_>,
) -> ErrorReport {
    let explanation = names.explain(refusal, order);
    let id = id_of(refusal);
    let code = match refusal {
        OrderRefusal::Undecided { .. } if id == Code::TimedOut => Code::Unconfirmed,
        OrderRefusal::Undecided { .. } => Code::Undecided,
        _ => id,
    };
    let mut steps = match (id, order) {
        // How the resource could be served without the other voters does not help an operator who wants to stop
        // serving it.
        (Code::NoQuorum, Command::End) => {
            vec![format!(
                "bring back {}, then run the command again",
                names.other_voters()
            )]
        }
        (Code::NoQuorum, Command::Down | Command::Secondary) => {
            let (node, peer) = (names.node, names.peer);
            vec![
                format!("bring back {peer} or another voter, then run the command again"),
                format!(
                    "if {node} is to be switched off, stop its daemon: it flushes everything, and serves again at \
                     its next start"
                ),
            ]
        }
        _ => explanation.next,
    };
    if code == Code::Undecided {
        let resource = names.resource;
        steps.push(format!(
            "to see what the voters have decided: twinadm history {resource}"
        ));
    }
    let report = code.error(explanation.what, explanation.why.join("; "));
    steps.into_iter().fold(report, ErrorReport::next)
}

/// Turns the controller's answer to an order into what the client sees. Without an answer the order is undecided,
/// since the controller goes on with it.
pub(crate) fn order_outcome(
    outcome: Option<Result<Done, OrderRefusal>>,
    order: Command,
    timeout: Duration,
    names: Names<'_>,
) -> Result<Done, ErrorReport> {
    let Some(result) = outcome else {
        let waited = duration_text(timeout);
        let why = format!("{MAY_TAKE_EFFECT}; there was no answer within {waited}");
        let report = Code::Unconfirmed.error(names.undecided(order), why);
        return Err(report.next(format!("twinadm status {}", names.resource)));
    };
    result.map_err(|refusal| refusal_report(&refusal, order, names))
}

/// A warning about the data for an operator who has made a node Primary. Empty if the data are complete.
pub(crate) fn data_loss_warning(board: &BoardState, resource: ResourceId) -> &'static str {
    match board.view(resource) {
        Some(view) if view.lossy => "; acknowledged writes may be missing: check what uses it",
        _ => "",
    }
}

/// The progress line of `twinadm primary`: the blockers that waiting may remove. Empty if there are none.
pub(crate) fn waiting_for(blockers: &[Blocker], names: Names<'_>) -> String {
    // Others, such as that the peer serves, will soon be either confirmed or outdated.
    let waits = blockers
        .iter()
        .filter(|blocker| blocker.may_clear_by_waiting());
    let words: Vec<_> = waits.map(|blocker| names.why(*blocker)).collect();
    if words.is_empty() {
        return String::new();
    }
    format!("waiting: {}", words.join("; "))
}

/// Progress line of an order that demotes the Primary, while the voters decide.
pub(crate) fn demotion_progress_line(resource: &ResourceConfig) -> String {
    format!(
        "{}: waiting until everything is on the disks and a majority of voters agrees",
        resource.name
    )
}

/// Why a disk could not be attached, in words.
pub(crate) fn attach_failure_words(failure: &AttachFailure) -> String {
    let error = match failure {
        AttachFailure::Open(error) => return error.to_string(),
        AttachFailure::Engine(error) => error,
    };
    let words: &str = match error {
        AttachError::Disk(error) => &format!("reading the metadata failed: {error}"),
        AttachError::NoMetadata => "there is no metadata of twinblk",
        AttachError::Damaged => "both copies of the metadata's superblock are damaged",
        AttachError::BeginZeroed => {
            "the beginning of the metadata was zeroed, as lvcreate does, so it may belong to other disks than these"
        }
        AttachError::TooNew => "the metadata was made by a newer version",
        AttachError::Foreign => {
            "the metadata belongs to another resource or node, or to other volumes of this resource"
        }
        AttachError::DeviceTooSmall => "the disk is smaller than the metadata says",
        AttachError::OtherReplica => {
            "this is a different replica from the one attached here before, with its own data"
        }
        AttachError::OnlyCopyMissing => {
            "this replica is new, and the previous one is the only up-to-date copy: the peer lacks the latest writes"
        }
        AttachError::OtherDevice { device, .. }
            if !device.found.is_other_than(&device.expected) =>
        {
            "the disk is not recognised by its content as the one that was last used (repair-md, if it holds the \
             same data)"
        }
        AttachError::OtherDevice { device, blank } => &format!(
            "its metadata was {} with {}, but the disk is now {} (repair-md, if that holds the same data)",
            if *blank { "made" } else { "last used" },
            device.expected,
            device.found
        ),
        AttachError::PutBack => {
            "its metadata is older than the one last used here, so its disk was restored from a backup or a \
             snapshot, and no other copy has everything that was written since (repair-md, if this is intended)"
        }
        AttachError::Serving => {
            "this node serves guests from the peer's disk, and this one may hold other data, or the old one is \
             still recorded as in sync: it can be attached once this node is Secondary"
        }
    };
    words.to_owned()
}

/// Why a disk that was in use failed.
pub(crate) fn disk_failure_words(error: DiskError) -> String {
    match error {
        DiskError::NoSpace => "no space is left below it (a thin pool, or a filesystem)".to_owned(),
        DiskError::Io => "the device reports an I/O error".to_owned(),
        DiskError::Timeout => "it did not answer within `disk-timeout`".to_owned(),
        other => other.to_string(),
    }
}

/// The commands that try a failed attach of `resource` again. `up` does not attach the disk of a Primary.
fn attach_again(resource: &str, is_primary: bool) -> String {
    match is_primary {
        true => format!("twinadm adjust {resource}, twinadm attach {resource}"),
        false => format!("twinadm up {resource}"),
    }
}

/// Turns a failed attach into what the client sees. Finds out what uses a disk that is in use.
pub(crate) fn attach_report(
    failure: &AttachFailure,
    resource: &ResourceConfig,
    node: NodeId,
    name: &str,
    is_primary: bool,
) -> ErrorReport {
    let again = attach_again(&resource.name, is_primary);
    let id = attach_failure_id(failure, resource, node);
    let what = format!("{} cannot be attached on {name}", resource.name);
    let (why, steps) = match failure {
        AttachFailure::Open(OpenError::InUse { path }) => {
            let (why, mut steps) = disk_users::explain_busy_disk(path);
            steps.push(format!("then: {again}"));
            (format!("{} is in use: {why}", path.display()), steps)
        }
        _ => (
            attach_failure_words(failure),
            steps_after_attach(id, failure, resource, name, &again),
        ),
    };
    id.error(what, why).steps(steps)
}

/// Why a connection between nodes is refused with this `status`.
pub(crate) fn preamble_refusal(status: PreambleStatus) -> &'static str {
    match status {
        PreambleStatus::Accepted => "it was accepted",
        PreambleStatus::Version => "the two daemons have no protocol version in common",
        PreambleStatus::Cluster => "the two nodes belong to different clusters",
        PreambleStatus::Resource => "the resource is not configured or not up on both nodes",
        PreambleStatus::Node => "the [node.*] tables of the two nodes differ",
        PreambleStatus::Busy => "the answering daemon is busy",
        PreambleStatus::Tls => "[net] tls differs between the two nodes",
    }
}

/// The id of the error catalogue for a failed attach.
fn attach_failure_id(failure: &AttachFailure, resource: &ResourceConfig, node: NodeId) -> Code {
    let is_meta = |path: &Path| {
        resource
            .volumes
            .iter()
            .any(|volume| volume.replica(node).meta.as_deref() == Some(path))
    };
    match failure {
        AttachFailure::Open(error) => match error {
            OpenError::InUse { .. } | OpenError::WrittenTo { .. } => Code::DeviceInUse,
            OpenError::MergePostponed { .. } => Code::VolumeManager,
            OpenError::OfOther { .. } => Code::DiskOfOthers,
            OpenError::Exchanged { .. } => Code::OtherDisk,
            OpenError::Permission { .. } => Code::Permission,
            OpenError::NotFound { path } if is_meta(path) => Code::NoMetadata,
            OpenError::NotFound { .. } => Code::DeviceUnusable,
            OpenError::TooShort { .. } => Code::DeviceTooSmall,
            OpenError::NotADisk { .. }
            | OpenError::NoDirectIo { .. }
            | OpenError::SectorTooLarge { .. } => Code::SystemRefused,
            OpenError::Os { errno, .. } if remedy(*errno).is_some() => Code::SystemRefused,
            _ => Code::DeviceFailed,
        },
        AttachFailure::Engine(error) => match error {
            AttachError::NoMetadata => Code::NoMetadata,
            AttachError::DeviceTooSmall => Code::DeviceTooSmall,
            AttachError::Foreign | AttachError::OtherReplica => Code::MetadataForeign,
            AttachError::TooNew => Code::MetadataTooNew,
            AttachError::OtherDevice { .. } | AttachError::PutBack => Code::OtherDisk,
            AttachError::BeginZeroed => Code::MetadataDamaged,
            AttachError::Serving => Code::LastGoodCopy,
            AttachError::OnlyCopyMissing => Code::OnlyCopyMissing,
            AttachError::Disk(_) | AttachError::Damaged => Code::DeviceFailed,
        },
    }
}

/// What to do after an attach failed with this `id`; `node` is the name of this node, and `again` the next attempt.
fn steps_after_attach(
    id: Code,
    failure: &AttachFailure,
    resource: &ResourceConfig,
    node: &str,
    again: &str,
) -> Vec<String> {
    let name = &resource.name;
    let is_other_replica = matches!(failure, AttachFailure::Engine(AttachError::OtherReplica));
    if let AttachFailure::Open(OpenError::WrittenTo { by, .. }) = failure {
        return vec![
            disk_users::release_advice(by),
            format!("then: {again}"),
            format!(
                "only this disk has what was written to it, so you may then have to decide which copy to keep: \
                 twinadm split-brain show {name}"
            ),
        ];
    }
    match id {
        Code::VolumeManager => vec![
            "if lvs fails, repair that, and run the command again".to_owned(),
            format!(
                "otherwise close whatever has the volumes or their snapshots open, then on {node}: twinadm undo-resync {name}"
            ),
        ],
        Code::MetadataForeign if is_other_replica => vec![
            "if the disk that was here still works: name it in `disk` and `meta` again".to_owned(),
            format!(
                "if it is lost, and this disk should replace it: twinadm create-md {name} --force"
            ),
            MORE_ABOUT_DISKS.to_owned(),
        ],
        Code::SystemRefused => {
            let remedy = match failure {
                AttachFailure::Open(OpenError::Os { errno, .. }) => remedy(*errno),
                _ => None,
            };
            let other = "name a block device or a file that allows direct I/O of 4 KiB in `disk` and `meta`";
            vec![remedy.unwrap_or(other).to_owned(), format!("then: {again}")]
        }
        Code::OtherDisk => steps_after_other_disk(failure, name, node, again),
        Code::DiskOfOthers => vec![
            format!(
                "names like /dev/sdb can change at a restart: write the right disk as `disk` of {name}, by a name that \
                 stays the same: ls -l /dev/disk/by-id"
            ),
            format!("then: {again}"),
            MORE_ABOUT_DISKS.to_owned(),
        ],
        Code::OnlyCopyMissing => vec![
            format!("bring the old disk back: name it in `disk` and `meta` again, then: {again}"),
            format!(
                "if only its metadata is lost, and the disk is the old one: twinadm repair-md {name}"
            ),
            format!(
                "if it is lost permanently, see on the other node what force would lose: twinadm primary {name} \
                 --force"
            ),
            MORE_ABOUT_DISKS.to_owned(),
        ],
        Code::LastGoodCopy => vec![format!("twinadm secondary {name}")],
        Code::NoMetadata if resource.has_internal_meta() => vec![
            "internal metadata are found by `size`: if that was changed, write it as it was"
                .to_owned(),
            format!("if this replica is new: twinadm create-md {name}"),
        ],
        Code::NoMetadata => vec![format!("twinadm create-md {name}")],
        Code::MetadataDamaged => vec![
            format!("if its volumes were created again: twinadm create-md {name} --force"),
            format!(
                "if they are unchanged, and a power cut damaged the beginning: twinadm repair-md {name} --yes"
            ),
        ],
        Code::MetadataForeign if resource.volumes.len() > 1 => vec![
            "check `meta` of this node".to_owned(),
            "the volumes of a resource, their `size` and its `layout` change only by command: \
             write them as they were, or copy the file from the other node"
                .to_owned(),
        ],
        Code::MetadataForeign => vec![
            "check `disk` and `meta` of this node: they may be swapped".to_owned(),
            format!("if a volume was deleted from the files of {name} too early: write it back"),
        ],
        _ => Vec::new(),
    }
}

/// What to do about another disk than expected. Only people know whether it is the old disk under a new name, a
/// complete copy of it, or a new one.
fn steps_after_other_disk(
    failure: &AttachFailure,
    name: &str,
    node: &str,
    again: &str,
) -> Vec<String> {
    if matches!(failure, AttachFailure::Engine(AttachError::PutBack)) {
        return vec![
            format!(
                "if the newer data still exists: put it back, disk and metadata, then: {again}"
            ),
            format!(
                "if the other node's copy may be newer than the backup, see on that node what force would lose: \
                 twinadm primary {name} --force"
            ),
            format!(
                "to continue with the older data, and lose what was written since: twinadm repair-md {name} --yes, \
                 then: {again}"
            ),
            MORE_ABOUT_DISKS.to_owned(),
        ];
    }
    let last = match failure {
        AttachFailure::Open(OpenError::Exchanged { path, .. }) => {
            let path = path.to_string_lossy();
            let path = quoted(&path);
            format!(
                "if you need nothing on it: twinadm replace-disk {name} {node}:{path} --yes-overwrite={path}"
            )
        }
        AttachFailure::Engine(AttachError::OtherDevice { blank: true, .. }) => {
            format!("otherwise create the metadata again: twinadm create-md {name} --force")
        }
        _ => format!(
            "if the old one is lost, see on the other node what force would lose: twinadm primary {name} --force"
        ),
    };
    vec![
        format!("if the old disk still exists: name it in `disk` again, then: {again}"),
        format!("if this one holds the same data: twinadm repair-md {name} --yes, then: {again}"),
        last,
        MORE_ABOUT_DISKS.to_owned(),
    ]
}

/// Why a guest is in its state. `None` if the state explains itself.
pub(crate) fn guest_why(state: &State, noun: &str) -> Option<String> {
    Some(match state {
        State::WaitingToRetry { fault, .. } => guest_fault(fault),
        State::Running { unguarded } => guest_fault(unguarded.as_ref()?),
        State::Unmirrored(fault) => guest_fault(fault),
        State::Blocked(
            blocked
            @ Blocked::StartFailed(Fault::BypassesReplication { .. } | Fault::NewerThere(_)),
        ) => {
            format!(
                "it is not started: {}; for what to do: /usr/share/doc/twinblk/troubleshooting.md",
                given_up(blocked)
            )
        }
        State::Blocked(blocked @ Blocked::StartFailed(_)) => {
            format!("it could not be started: {}", given_up(blocked))
        }
        State::Blocked(blocked @ (Blocked::Flapping | Blocked::UnderRepair)) => given_up(blocked),
        State::OffByHand => "it was switched off from within the guest or by hand".to_owned(),
        State::Ended => "it stopped on its own, and automation is frozen".to_owned(),
        State::WaitingForFence { .. } => format!("the {noun} on the other host may still run"),
        State::Unfenced(why) => format!("it may still run on the other host: {why}"),
        State::DiskFails { astray, error } => disk_fails(astray.as_ref(), error.as_ref()),
        State::Frozen => "the volume is not served here, or its lease is over".to_owned(),
        State::Killing(KillReason::Superseded) => "the other node serves the volume now".to_owned(),
        State::Killing(KillReason::LeaseOver) => "the lease is over".to_owned(),
        State::Killing(KillReason::Forced) => "ended by a command".to_owned(),
        State::Killing(KillReason::Abandoned) => "its migration was given up".to_owned(),
        State::StopFailed => "it did not stop as `on-demote` says".to_owned(),
        _ => return None,
    })
}

/// Why a guest is not started any more.
pub(crate) fn given_up(why: &Blocked) -> String {
    match why {
        Blocked::StartFailed(fault) => guest_fault(fault),
        Blocked::Flapping => "it stopped on its own too often".to_owned(),
        Blocked::UnderRepair => {
            "while it was off, another client used its volume, perhaps for a repair".to_owned()
        }
    }
}

/// Why a resource that was taken down is still there.
pub(crate) const STILL_LEAVING: &str =
    "it was taken down, but operations on its disk have not ended and could still change the disk";

/// The reason of [`guest_why`] as a value, for clients that must not parse text.
pub(crate) fn guest_obstacle(state: &State) -> Option<GuestObstacle> {
    match state {
        State::WaitingToRetry { fault, .. } | State::Blocked(Blocked::StartFailed(fault)) => {
            newer_data_obstacle(fault)
        }
        State::OffByHand => Some(GuestObstacle::SwitchedOff),
        State::Unfenced(_) => Some(GuestObstacle::NotFenced),
        State::DiskFails {
            error: Some(error), ..
        } if error.is_out_of_space => Some(GuestObstacle::NoSpace),
        _ => None,
    }
}

/// The obstacle for a guest whose newest data are outside the volume, on the other host. `None` for any other fault.
pub(crate) fn newer_data_obstacle(fault: &Fault) -> Option<GuestObstacle> {
    match fault {
        Fault::NewerThere(DataPlace::Lost) => Some(GuestObstacle::NewerDataPlaceLost),
        Fault::NewerThere(_) => Some(GuestObstacle::NewerDataElsewhere),
        _ => None,
    }
}

/// What went wrong with a guest.
pub(crate) fn guest_fault(fault: &Fault) -> String {
    match fault {
        Fault::TimedOut => "libvirt does not answer".to_owned(),
        Fault::NoDomain => "it is not defined on this node".to_owned(),
        Fault::OtherDisk => {
            "it has no disk from the NBD socket of this node (twinadm guest xml)".to_owned()
        }
        Fault::BypassesReplication { target, file } => {
            format!("{target} is {file}, not the volume, so what is written there is not mirrored")
        }
        Fault::NewerThere(place) => format!("{NEWEST_ELSEWHERE}{}", place_words(place)),
        Fault::ForeignStorage {
            resource,
            places,
            allowed,
        } => format!(
            "{}; {}",
            super::readiness::foreign_storage(places),
            super::readiness::foreign_storage_advice(resource, places, allowed).join("; ")
        ),
        Fault::OtherGuest(pid) => format!(
            "process {pid} is already its guest, under another `domain` than the files now name: end that process \
             first"
        ),
        Fault::StaleMemory { domain } => format!(
            "its saved memory may be older than its disks, and would then corrupt its filesystems; to discard that \
             memory: virsh managedsave-remove {}",
            twinblk_api::text::quoted(domain)
        ),
        Fault::NoRoom(shortage) if shortage.is_measured => format!(
            "it needs about {} of memory, and only {} are available",
            size(shortage.needed_bytes),
            size(shortage.free_bytes)
        ),
        Fault::NoRoom(shortage) => format!(
            "it needs {} of memory, and other guests leave {} of `guest-memory`",
            size(shortage.needed_bytes),
            size(shortage.free_bytes)
        ),
        Fault::NoGuardian(why) => format!("it has no guardian: {why}"),
        Fault::Said(words) => words.clone(),
    }
}

/// Explains a guest that QEMU pauses for an I/O error after each resume. `wrong_disk` is set if its disk is not the
/// replicated volume.
fn disk_fails(wrong_disk: Option<&Fault>, error: Option<&IoErrors>) -> String {
    let error = error.map_or("the same error", |error| &error.text);
    let fails =
        format!("the volume is served, but the guest stops each time it continues: {error}");
    match wrong_disk {
        Some(fault) => format!("{}; {fails}", guest_fault(fault)),
        None => fails,
    }
}

/// Why a guest that should have been running for minutes may not run.
pub(crate) fn guest_overdue(state: &State, condition: Option<Condition>) -> Option<String> {
    let why = match state {
        _ if condition == Some(Condition::Suspended) => "it has suspended itself to RAM",
        State::Paused(_) => "it was paused by hand, by a backup, or by its QEMU",
        State::Starting => "libvirt, or something that the guest needs, does not answer",
        State::WaitingForDisk => "its volume is not served",
        _ => return None,
    };
    Some(format!("for minutes: {why}"))
}

/// Like [`guest_overdue`], for a service.
pub(crate) fn service_overdue(state: &State) -> Option<String> {
    match state {
        State::Starting => {
            Some("for minutes: a filesystem is checked, or a unit starts".to_owned())
        }
        state => guest_overdue(state, None),
    }
}

/// Formats a report for stderr: what, why, and what to do next.
pub(crate) fn render(report: &ErrorReport) -> String {
    let report = twinblk_host::system_error::attribute(report.clone());
    let mut text = format!("error[{}]: {}\n", report.id, report.what);
    if !report.why.is_empty() {
        text.push_str(&format!("  why    {}\n", report.why));
    }
    for (index, step) in report.next.iter().enumerate() {
        let label = if index == 0 { "next" } else { "" };
        text.push_str(&format!("  {label:<6} {step}\n"));
    }
    text.push_str(&format!("  more   twinadm help {}\n", report.id));
    text
}

/// The refusal for a directory that cannot be used.
pub(crate) fn directory_refusal(dir: &Path, error: &io::Error) -> ErrorReport {
    let what = format!("cannot use {}", dir.display());
    let id = match error.kind() {
        io::ErrorKind::PermissionDenied => Code::Permission,
        _ => Code::DirectoryUnusable,
    };
    let report = id.error(what, error.to_string());
    match error.kind() {
        io::ErrorKind::InvalidInput => {
            report.next("use a shorter path: the path of a socket has at most 107 bytes")
        }
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => {
            report.next("name a directory, or move away the file that has its name")
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            report.next("free space on the file system of that directory")
        }
        _ => report,
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::exit;

    use super::*;

    const NAMES: Names<'_> = Names {
        workload: "guest",
        resource: "vm-web",
        node: "kvm-b",
        node_id: NodeId::B,
        peer: "kvm-a",
        arbitrator: Some("arb"),
        hook_output: None,
    };

    #[test]
    fn an_undecided_command_says_so_and_exits_like_a_refusal_for_the_same_reason() {
        let waited = Duration::from_secs(3);
        for order in [Command::Primary, Command::End, Command::Down, Command::Move] {
            let report = |outcome| order_outcome(outcome, order, waited, NAMES).unwrap_err();
            let silent = report(None);
            assert_eq!((silent.is_undecided(), silent.exit), (true, exit::TIMEOUT));
            for blocker in [Blocker::NoQuorum { seen: 1 }, Blocker::StoreSlow] {
                let blockers = vec![blocker];
                let refused = report(Some(Err(OrderRefusal::Blocked { blockers, waited })));
                let blockers = vec![blocker];
                let open = report(Some(Err(OrderRefusal::Undecided { blockers, waited })));
                assert!(open.is_undecided() && !refused.is_undecided());
                assert_eq!(open.exit, refused.exit);
                assert!(
                    open.what.ends_with("vm-web on kvm-b is undecided"),
                    "{open:?}"
                );
                assert_eq!(
                    open.why,
                    format!("it may still take effect; {}", refused.why)
                );
            }
        }
    }
}
