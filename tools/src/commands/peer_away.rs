//! Explains the failure of a verb that needs both hosts while one is away. For example, `volume add` itself reports
//! only that it cannot reach kvm-b, which does not help an operator whose kvm-b waits for a new mainboard.

use replicator::types::DiskState;
use twinblk_api::{Code, ErrorReport, Status};

use crate::cli::{self, Command, GuestSubcommand, NodeSubcommand, SnapshotVerb, VolumeSubcommand};
use crate::client;
use crate::context::{Context, ERROR_EXPLAINER};

/// The errors with which the commands in [`meanwhile`] fail when a host is away.
const SYMPTOMS: [Code; 7] = [
    Code::NodeUnreachable,
    Code::NotUpToDate,
    Code::PeerCannotFollow,
    Code::NotDrained,
    Code::LastGoodCopy,
    Code::OnlyCopyMissing,
    Code::NotQualified,
];

/// What can be done in place of `command` until the other host is back; `None` if the command needs only one host.
fn meanwhile(command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::Create(_) => {
            "install a guest on a plain disk and protect it later, or run a backup: twinadm backup boot DIR"
        }
        Command::Adopt(_)
        | Command::Guest(GuestSubcommand::Protect(_) | GuestSubcommand::MigrateIn(_)) => {
            "the guest can run on its present disks; one that was renamed needs its old name for that"
        }
        Command::Resize(_) | Command::Volume(VolumeSubcommand::Add(_)) => {
            "give the guest a plain disk in libvirt; it then cannot fail over until you protect it again"
        }
        Command::Volume(VolumeSubcommand::Del(_)) => {
            "take the disk from the guest: virsh detach-disk GUEST TARGET --persistent"
        }
        Command::Guest(GuestSubcommand::Transport(_) | GuestSubcommand::Release(_)) => {
            "the guest can run as it is"
        }
        Command::Guest(GuestSubcommand::Delete(_)) => "keep the guest off: twinadm stop GUEST",
        Command::Snapshot(SnapshotVerb::Clone(_)) => {
            "roll back to the snapshot, or copy its raw images from the paths in: twinadm snapshot list RES -o json"
        }
        Command::Snapshot(SnapshotVerb::Remove(_)) => "give new snapshots other names",
        Command::Move(_) | Command::Node(NodeSubcommand::Drain(_) | NodeSubcommand::Evacuate) => {
            "the guests stay here; before you switch this host off, too: twinadm cluster stop --within 5m"
        }
        Command::Verify(_)
        | Command::Invalidate(_)
        | Command::InvalidateRemote(_)
        | Command::ReplaceDisk(_)
        | Command::SplitBrain(cli::SplitBrain::Resolve(_))
        | Command::Detach(_) => {
            "keep this host's replica in use, and back it up: twinadm backup RES --to DIR"
        }
        Command::Reexec(arguments) if arguments.all => "restart only this daemon: twinadm reexec",
        Command::Set(_) | Command::Apply(_) => {
            "make the changes that need no restart; the other host gets them later"
        }
        Command::Maintenance(_) | Command::FreezeAutomation(_) | Command::Voter(_) => {
            "it can take effect on this host only"
        }
        Command::Qualify(_) | Command::Drill(_) | Command::Bench(cli::Bench::Net(_)) => {
            "check this host: twinadm doctor"
        }
        _ => return None,
    })
}

/// Adds the explanation to the errors that this process prints for `command`. Their ids and exit codes stay.
pub(crate) fn explain_errors_of(command: &Command) {
    let Some(advice) = meanwhile(command) else {
        return;
    };
    let explainer = move |context: &Context, report: &mut ErrorReport| {
        if SYMPTOMS.contains(&report.id)
            && let Ok(status) = client::status_if_running(&context.here())
        {
            explain(report, &status, advice);
        }
    };
    ERROR_EXPLAINER.get_or_init(|| Box::new(explainer));
}

/// If the other host is away, says so in `report`, and adds what to do until it returns. The command's own next steps
/// stay, since the host may have failed halfway through it.
fn explain(report: &mut ErrorReport, status: &Status, advice: &str) {
    let cluster = &status.cluster;
    let hosts = (cluster.other_nodes.iter()).filter(|other| !cluster.is_arbitrator(&other.node));
    // A peer that sends no heartbeats, but answers by TCP (`udp_blocked`), is up and has a firewall problem instead.
    let peer = match Vec::from_iter(hosts)[..] {
        [peer] if !peer.seen && !peer.udp_blocked => &peer.node,
        _ => return,
    };
    let separator = if report.why.is_empty() { "" } else { "; " };
    report.why += &format!("{separator}this command needs both hosts, and {peer} is away");
    report.next.insert(0, format!("first bring {peer} back"));
    let mut disks = status
        .resources
        .iter()
        .filter_map(|resource| resource.volumes.first()?.disk);
    // The advice assumes that this host can serve every resource, which takes quorum and up-to-date replicas.
    if cluster.quorum && disks.all(|disk| disk == DiskState::UpToDate) {
        report.next.push(format!("meanwhile, {advice}"));
        report.next.push(format!(
            "if {peer} is lost for good: twinadm node replace {peer}"
        ));
    } else {
        report.next.push(
            "this host cannot serve everything alone; for what to do meanwhile: twinadm status"
                .to_owned(),
        );
    }
}
