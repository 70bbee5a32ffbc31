//! Finds guests that were saved: `virsh start` restores such a guest with the disks that it had then,
//! whatever its definition says now.

use std::path::Path;

use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport};
use twinblk_host::config::Config;
use twinblk_host::libvirt::Libvirt;
use twinblk_host::libvirt::defined::uses;

use crate::client::local;

/// Refuses a disk that a saved guest of this host would be restored with.
pub(crate) fn check_not_saved(config: &Config, node: &str, disk: &Path) -> Result<(), ErrorReport> {
    let libvirt = Libvirt::of(config.node(local::data_node(config, node)?));
    // If libvirt does not answer here, it does not start guests either.
    let Ok(saved) = libvirt.ask(&["list", "--all", "--with-managed-save", "--name"], &[]) else {
        return Ok(());
    };
    let domains = saved.lines().map(str::trim).filter(|name| !name.is_empty());
    for domain in domains {
        let state = libvirt.ask(&["managedsave-dumpxml"], &[domain]);
        if state.is_ok_and(|state| uses(&libvirt, &state, disk)) {
            let what = format!("{} is in use", disk.display());
            let why = format!(
                "{domain} was saved while it used this disk, and will use it again when it is started"
            );
            let domain = quoted(domain);
            return Err(ErrorReport::new(ErrorId::DeviceInUse, what, why)
                .next(format!("virsh start {domain}, then shut it down"))
                .next(format!(
                    "or, to discard its memory: virsh managedsave-remove {domain}"
                )));
        }
    }
    Ok(())
}
