//! The reasons for which `guest protect` or `guest release` refuses a guest, each with its message and its advice. In
//! the messages, "it" is the guest.

use std::path::PathBuf;

use twinblk_api::text::{quoted, size};
use twinblk_api::{Code, ErrorReport, HostRequirement, UnmetRequirement};
use twinblk_policy::guests::definition::{LocalDevice, UnsupportedState};

/// Why a guest is refused. A lone `String` is the target of a disk in the guest, such as `vda`, unless the variant says
/// otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProtectRefusal {
    #[error("it has no persistent definition")]
    Transient,
    #[error("its memory was saved, and belongs to the disks that it had then")]
    SavedState,
    #[error("it has snapshots, which a copy of its disks would lack")]
    Snapshots,
    #[error("it has backup checkpoints, which a raw disk cannot hold")]
    Checkpoints,
    #[error("it has no disk that it writes to")]
    NoDisk,
    #[error("{}", local_device_reason(.0))]
    LocalDevice(LocalDevice),
    #[error("{0}")]
    State(UnsupportedState),
    #[error("QEMU cannot copy {0}, which uses vhost-user")]
    VhostUser(String),
    #[error("QEMU cannot copy {0} while the guest runs with vhost-user")]
    RunsWithVhostUser(String),
    #[error("{0} is a pool volume that is neither a file nor a device")]
    VolumeWithoutPath(String),
    #[error("{0} has a block job of another program")]
    BlockJob(String),
    /// The guest's definition was edited, so that this disk differs from that of the running guest.
    #[error("{0} is not the same in the running guest and in its definition")]
    Edited(String),
    #[error("{0} was detached after its copy was begun")]
    DiskGone(String),
    #[error("{other} uses its disk {target}, too")]
    Shared { target: String, other: String },
    #[error("{target} no longer has the size of {volume}")]
    Resized { target: String, volume: String },
    #[error("{0} was attached after the command had begun")]
    AddedMeanwhile(String),
    /// An external snapshot has put an overlay file on top of this disk's volume, so writes bypass replication.
    #[error("since a snapshot, {0} is a file in front of its volume")]
    Overlay(String),
    /// The name that the new resource would get is taken. Contains that name.
    #[error("there is a resource {0} already")]
    NameTaken(String),
    /// `--resource` differs from the resource that the guest has already. Contains the latter's name.
    #[error("its resource is {0}")]
    OtherResource(String),
    /// The guest was renamed in libvirt, and its new name is that of another resource.
    #[error("another resource has its new name, so commands would act on that one")]
    NameOfResource,
    #[error("{from} was renamed to {to}, and its guest table still has the old name")]
    Renamed { from: String, to: String },
    #[error("{other} uses {resource}, too")]
    OtherGuest { resource: String, other: String },
    /// The resource of this name is not the one that the interrupted command made.
    #[error("{0} is no longer the resource that was made for it")]
    Replaced(String),
    /// The resource of this name is not served here.
    #[error("{0} is not served on this host")]
    NotPrimary(String),
    #[error("it lacks {}", unmet_requirements_text(.unmet))]
    PeerLacks {
        peer: String,
        unmet: Vec<UnmetRequirement>,
    },
    #[error("its definition and TPM state contain secrets, and [net] tls is \"off\"")]
    Insecure,
    #[error("`guest release` was begun for it")]
    ReleaseUnderWay,
    /// An interrupted `release` has moved a disk to this directory, and `--to` names another one.
    #[error("one of its disks is in {0} already")]
    OtherDirectory(PathBuf),
    /// Its definition has a volume of this resource that would not be copied.
    #[error("it is defined with a volume of {0} that it does not write to now")]
    VolumeStays(String),
    #[error("twinblk does not manage it, and none of its disks is a volume")]
    NotProtected,
    #[error("{0} exists already, and is not overwritten")]
    FileExists(PathBuf),
    #[error("its disks have {}, and {directory} has {} free", size(*.needed), size(*.free))]
    NoRoom {
        directory: PathBuf,
        needed: u64,
        free: u64,
    },
}

impl ProtectRefusal {
    pub(super) fn report(&self, domain: &str) -> ErrorReport {
        let (id, what) = match self {
            Self::PeerLacks { peer, .. } => (
                Code::PeerCannotRunGuest,
                format!("{peer} could not run {domain}"),
            ),
            _ => (Code::GuestUnfit, format!("{domain} stays as it is")),
        };
        let domain = quoted(domain);
        let report = id.error(what, self.to_string()).next(self.remedy(&domain));
        match self {
            Self::RunsWithVhostUser(_) => report
                .next(format!("then shut it down and start it; if twinblk manages it: twinadm restart {domain}"))
                .next("then run the command again; it also works while the guest is off"),
            _ => report,
        }
    }

    /// The advice that follows the message. `domain` is already quoted for a shell.
    fn remedy(&self, domain: &str) -> String {
        let begin_anew = format!("to go back to plain disks: twinadm guest release {domain}");
        match self {
            Self::Transient => {
                format!("virsh dumpxml --security-info {domain} | virsh define /dev/stdin")
            }
            Self::SavedState => format!(
                "to discard its memory: virsh managedsave-remove {domain}; or to restore it: virsh start {domain}"
            ),
            Self::Snapshots => format!(
                "delete them: virsh snapshot-list {domain}, virsh snapshot-delete {domain} NAME"
            ),
            Self::Checkpoints => format!(
                "delete them: virsh checkpoint-list {domain}, virsh checkpoint-delete {domain} NAME"
            ),
            Self::NoDisk => format!("give it one: virsh edit {domain}"),
            Self::LocalDevice(_)
            | Self::State(_)
            | Self::VolumeWithoutPath(_)
            | Self::VhostUser(_) => {
                format!("change that, then shut the guest down: virsh edit {domain}")
            }
            Self::RunsWithVhostUser(_) => format!("twinadm guest transport {domain} nbd"),
            Self::BlockJob(target) => format!(
                "wait until it has ended: virsh blockjob {domain} {}",
                quoted(target)
            ),
            Self::Edited(_) => "shut the guest down and start it, or undo that change".to_owned(),
            Self::DiskGone(_) | Self::Replaced(_) => begin_anew,
            Self::Shared { other, .. } => format!(
                "take it out of that guest: virsh edit {}; or, if it is a backing file there, shut that guest down, and \
                 make its image independent: qemu-img rebase -b '' IMAGE",
                quoted(other)
            ),
            Self::OtherGuest { other, .. } => {
                format!("take it out of that guest: virsh edit {}", quoted(other))
            }
            Self::Resized { .. } => {
                format!("{begin_anew}; then remove the resource, and protect it again")
            }
            Self::AddedMeanwhile(_) => {
                format!("to take it in, too: twinadm guest protect {domain}")
            }
            Self::Overlay(target) => format!(
                "merge it while the guest runs: virsh blockcommit {domain} {} --active --pivot",
                quoted(target)
            ),
            Self::Renamed { to, .. } => format!(
                "first, on its Primary: twinadm guest protect {}",
                quoted(to)
            ),
            Self::NameOfResource => "give it another name".to_owned(),
            Self::NameTaken(_) => "name another one: --resource NAME".to_owned(),
            Self::OtherResource(_) => "run the command without --resource".to_owned(),
            Self::NotPrimary(resource) => {
                format!(
                    "run the command where it is served, or move it here: twinadm status {resource}"
                )
            }
            Self::PeerLacks { peer, .. } => {
                format!(
                    "on {peer}, rename the other domain, or undefine it if it is left from a removed guest; to see it there: virsh list --all"
                )
            }
            Self::Insecure => "turn TLS on: /usr/share/doc/twinblk/security.md".to_owned(),
            Self::OtherDirectory(_) => {
                "make room there, and run the command without --to".to_owned()
            }
            Self::VolumeStays(_) => format!(
                "detach it, or restart the guest with it as a writable disk: virsh edit {domain}"
            ),
            Self::ReleaseUnderWay => format!("finish that first: twinadm guest release {domain}"),
            Self::NotProtected => "twinadm status lists the guests that it manages".to_owned(),
            Self::FileExists(_) | Self::NoRoom { .. } => {
                "name another directory: --to DIR".to_owned()
            }
        }
    }
}

/// Why this device ties the guest to its host.
fn local_device_reason(device: &LocalDevice) -> String {
    match device {
        LocalDevice::PassedThrough(device) => {
            format!("a device of this host is passed through to it ({device})")
        }
        LocalDevice::PersistentMemory => "a part of its memory is stored on this host".to_owned(),
        LocalDevice::ShareableDisk(target) => {
            format!("{target} is <shareable/>, and other guests would not see a copy")
        }
        LocalDevice::TransientDisk(target) => {
            format!("{target} is <transient/>: its writes stay on this host")
        }
    }
}

fn unmet_requirements_text(unmet: &[UnmetRequirement]) -> String {
    let line = |unmet: &UnmetRequirement| {
        let HostRequirement::Identity { name, .. } = &unmet.requirement;
        format!("a place for the domain {name} ({})", unmet.found)
    };
    Vec::from_iter(unmet.iter().map(line)).join("; ")
}
