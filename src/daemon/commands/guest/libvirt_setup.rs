//! Checks this host's libvirt for `twinadm doctor`. It finds two gaps through which `virsh` could damage a managed
//! guest:
//!
//! - twinblk's qemu hook is not installed, so nothing refuses the restore of outdated saved memory.
//! - A replicated disk lacks `snapshot='no'`, so libvirt could redirect its writes into a local overlay file.

use std::collections::BTreeMap;
use std::path::Path;

use nix::unistd::{AccessFlags, access};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, exit};

use super::libvirt_hook::{libvirt_domain, served};
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::guest_state::root_of_test;
use twinblk_policy::guests::definition::{Inventory, Source, allows_snapshots};
use twinblk_policy::libvirt_hook::Served;

/// First argument of a `twinblkd` that prints the hook's script.
pub(crate) const PRINT_HOOK: &str = "--print-libvirt-hook";

/// Where the package has the daemon.
const PACKAGED_PROGRAM: &str = "/usr/sbin/twinblkd";

const HOOK_FILE: &str = "etc/libvirt/hooks/qemu.d/twinblk";

/// Reports a missing hook on a host that has managed libvirt guests.
pub(crate) fn libvirt_findings(daemon: &Daemon) -> Vec<ErrorReport> {
    let resources = daemon.resources().all();
    let has_guests = resources.iter().any(|it| libvirt_domain(it).is_some());
    let is_system = ["qemu:///system", "qemu+unix:///system"].contains(&daemon.libvirt().uri());
    // Only the system instance of libvirt is checked, whose hooks are below `/etc`. Tests set another root directory.
    let root = root_of_test(daemon).or_else(|| is_system.then(|| "/".into()));
    let Some(root) = root.filter(|_| has_guests) else {
        return Vec::new();
    };
    Vec::from_iter(missing_hook(daemon, &root.join(HOOK_FILE)))
}

/// Returns a note for each guest that this node serves and that has a replicated disk without `snapshot='no'`.
/// `definitions` has the libvirt XML by domain name. Only guests with `replicate-state` are checked, for which `twinadm
/// guest protect` is the remedy.
pub(crate) fn unmarked_disks(
    daemon: &Daemon,
    definitions: &BTreeMap<String, String>,
) -> Vec<ErrorReport> {
    let mut resources = daemon.resources().all();
    resources
        .retain(|it| daemon.read(|board| served(board, it.id(), daemon.node())) == Served::Here);
    let guests = resources.iter().filter_map(|it| it.guest.as_ref());
    let notes = guests.filter(|it| it.replicate_state).filter_map(|guest| {
        let (domain, definition) = definitions.get_key_value(&guest.domain)?;
        let disks = Inventory::of(definition).ok()?.disks.into_iter();
        let mut volumes = disks.filter(|it| matches!(it.source, Some(Source::Export { .. })));
        let disk = volumes.find(|volume| allows_snapshots(definition, &volume.target))?;
        let what = format!("{} of {domain} lacks snapshot='no'", disk.target);
        let why =
            "after a disk-only snapshot by libvirt, the guest's writes would not be replicated";
        let next = format!(
            "on {}: twinadm guest protect {}",
            daemon.name(),
            quoted(domain)
        );
        Some(ErrorReport {
            exit: exit::OK,
            ..Code::LibvirtUnguarded.error(what, why).next(next)
        })
    });
    notes.collect()
}

fn missing_hook(daemon: &Daemon, file: &Path) -> Option<ErrorReport> {
    access(file, AccessFlags::X_OK).err()?;
    let node = daemon.name();
    let what = format!("libvirt on {node} lacks twinblk's hook");
    let why = "nothing keeps `virsh restore` from loading old memory over a newer disk, which corrupts its filesystems";
    let next = format!(
        "on {node}: {} {PRINT_HOOK} {} {} | install -D /dev/stdin {}",
        shell_word(daemon.program_path()),
        shell_word(daemon.config_dir()),
        shell_word(daemon.run_dir()),
        shell_word(file)
    );
    let reload =
        format!("then, on {node}: systemctl reload 'libvirtd*.service' 'virtqemud*.service'");
    let mut report = Code::LibvirtUnguarded.error(what, why);
    // Only the package installs the hook. For a daemon from elsewhere, its absence is a note and not a fault.
    if daemon.program_path() != Path::new(PACKAGED_PROGRAM) {
        report.exit = exit::OK;
    }
    Some(report.next(next).next(reload))
}

fn shell_word(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    quoted(&path.to_string_lossy()).into_owned()
}
