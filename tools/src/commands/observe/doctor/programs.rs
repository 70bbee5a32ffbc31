//! Checks the programs that twinblk works with: hooks, LVM, libvirt, and the security module that confines QEMU.
//!
//! These are checks of `twinadm doctor`. Each has *findings* (error reports with advice), or a summary if there are
//! none. Unusable hooks and libvirt problems come from the daemons' reports in [`Facts`]. Two things are examined on
//! this host directly: whether its LVM scans a replica's disk, where it could activate a guest's volume group, and
//! whether SELinux or AppArmor lets QEMU connect to the daemon's sockets.

mod apparmor;
mod selinux;

use std::path::Path;

use replicator::types::NodeId;
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::{Config, vhost_path};
use twinblk_host::disk_users::{
    Holders, is_partition_of, is_same, lvm_filter_step, may_be_scanned_by_lvm,
};
use twinblk_host::libvirt::Libvirt;
use twinblk_host::lvm;
use twinblk_policy::guests::definition::security_label;

use super::judge::{Check, Facts, note};
use super::local::this_host;
use crate::context::Context;
use crate::tasks::guest::vhost_user;

/// The checks of hooks, LVM and libvirt on all nodes, and of the security module on this host.
pub(super) fn checks(context: &Context, facts: &Facts) -> Vec<Check> {
    let reported = |id: Code| -> Vec<_> {
        let hosts = facts.reports().into_iter();
        let findings = hosts.flat_map(|host| &host.findings);
        findings.filter(|it| it.id == id).cloned().collect()
    };
    let hooks = reported(Code::HookUnusable);
    let mut lvm = reported(Code::DiskVisibleToLvm);
    let mut confinement = None;
    if let Some((config, node)) = this_host(context) {
        lvm.extend(scanned_disks(&config, node));
        confinement = confined_sockets(context, &config, node);
    }
    let checks = [
        Check::new("hooks", "none is unusable", hooks),
        Check::new("LVM", "holds no replica's disk", lvm),
    ];
    // The daemons report a libvirt problem only if they have found one, and silence does not show that they have
    // looked. So this check is never listed as passed.
    let libvirt = Some(reported(Code::LibvirtUnguarded)).filter(|findings| !findings.is_empty());
    let libvirt = libvirt.map(|findings| Check::new("libvirt", "", findings));
    checks
        .into_iter()
        .chain(libvirt)
        .chain(confinement)
        .collect()
}

/// Finds this host's backing disks that its LVM scans. If the guest has a volume group on such a disk, the host would
/// activate it at the next boot, and the daemon could then not open the disk.
fn scanned_disks(config: &Config, node: NodeId) -> Vec<ErrorReport> {
    let volumes = config.resources.iter().flat_map(|it| &it.volumes);
    let disks = volumes.map(|volume| volume.replica(node).disk.as_path());
    // A disk on which a volume group is already active is left to the daemon's report.
    let disks =
        disks.filter(|disk| may_be_scanned_by_lvm(disk) && !Holders::of(disk).has_volume_group());
    let disks: Vec<_> = disks.collect();
    // Without LVM, or without the right to ask it, nothing is known.
    let Some(Ok(physical)) = (!disks.is_empty()).then(lvm::physical_volumes) else {
        return Vec::new();
    };
    let finding = |disk: &Path| {
        let mut all = physical.iter();
        let found = all.find(|(path, _)| is_same(path, disk) || is_partition_of(path, disk));
        let what = format!("LVM on {} scans {}", config.node_name(node), disk.display());
        let report = |why| {
            Code::DiskVisibleToLvm
                .error(what, why)
                .next(lvm_filter_step(disk))
        };
        match found {
            Some((_, group)) => Some(report(format!(
                "it activates the guest's volume group {group} at the next boot, and then the replica cannot be attached"
            ))),
            // LVM's device filter excludes the disk, and also applies at boot.
            None if lvm::is_filtered(disk) && !lvm::ignores_filter_at_boot() => None,
            // Only a note: the guest may never use LVM.
            None => Some(note(report(
                "if the guest has a volume group, the host activates it at boot, and the replica cannot be attached".to_owned(),
            ))),
        }
    };
    disks.into_iter().filter_map(finding).collect()
}

/// Whether the security module with which libvirt confines QEMU lets it connect to the sockets; `None` if there is no
/// such module.
fn confined_sockets(context: &Context, config: &Config, node: NodeId) -> Option<Check> {
    let root = Path::new("/");
    if !apparmor::mediates_sockets(root) && !selinux::is_enforcing() {
        return None;
    }
    let libvirt = Libvirt::for_checks(config.node(node)?);
    let capabilities = libvirt.capabilities().ok()?;
    let sockets = config
        .resources
        .iter()
        .map(|resource| config.nbd_socket(node, &context.run_dir, &resource.name));
    let of_vhost = config.resources.iter().filter(|resource| {
        resource.vhost_user || vhost_user::is_defined(&libvirt, resource).unwrap_or(false)
    });
    let sockets = sockets.chain(of_vhost.map(|resource| vhost_path(resource, &context.run_dir)));
    // Policies see the path with its links resolved.
    let mut sockets = sockets.filter_map(|socket| socket.canonicalize().ok());
    let (module, denial) = match security_label(&capabilities, "selinux") {
        Some(qemu) => {
            let denied = |socket: std::path::PathBuf| {
                Some((selinux::denial(&qemu, &socket, &context.run_dir)?, socket))
            };
            ("SELinux", sockets.find_map(denied))
        }
        None => {
            security_label(&capabilities, "apparmor")?;
            let profile = apparmor::Profile::of_guests(root);
            let denied = sockets.find(|socket| !profile.allows(socket));
            (
                "AppArmor",
                denied.map(|socket| (profile.denial(&socket), socket)),
            )
        }
    };
    // All sockets are in one directory, and one rule covers them.
    let finding = denial.map(|(Denial { why, steps }, socket)| {
        let what = format!(
            "{module} does not let QEMU connect to {}",
            quoted(&socket.to_string_lossy())
        );
        let report = Code::SocketConfined.error(what, why);
        report.steps(steps)
    });
    Some(Check::new(module, "lets QEMU connect", finding))
}

/// Why a policy keeps QEMU from a socket, and what helps.
#[derive(Debug)]
struct Denial {
    why: String,
    steps: Vec<String>,
}
