//! Refuses vhost-user disks unless the QEMU of both hosts is new enough.
//!
//! A guest's QEMU must reconnect to the vhost-user socket when the daemon restarts. An older one fails to do so while
//! the guest is paused, asleep or booting, and the guest loses its disk.

use replicator::types::NodeId;
use twinblk_api::ErrorReport;
use twinblk_host::config::Config;
use twinblk_host::libvirt::{Libvirt, release};
use twinblk_host::rpc;
use twinblk_host::wait::Timeout;
use twinblk_policy::readiness::transport::QEMU_RECONNECTS_SINCE;

use super::disk::unfit;
use crate::client::{self, local};
use crate::context::Context;

/// The major and minor version of each host's QEMU, by the host's name; `None` if it is unknown.
pub(crate) struct QemuVersions(Vec<(String, Option<(u32, u32)>)>);

impl QemuVersions {
    /// Asks the libvirt of this host directly, and that of the other host through its daemon.
    pub(crate) fn ask(context: &Context, config: &Config) -> Self {
        let here = local::node_name(&context.here(), "guest").ok();
        let of_host = |name: &str| {
            if here.as_deref() == Some(name) {
                let libvirt = Libvirt::of(config.node_named(name));
                return release(&libvirt.patient().versions().ok()?.qemu?);
            }
            // A libvirt that has just started first examines its QEMU.
            let request = rpc::migration_source(Vec::new()).with_time(Some(Timeout::Change.get()));
            let source = client::query_if_running(&context.at(name), request);
            source.ok()?.host.qemu_version
        };
        let hosts = [NodeId::A, NodeId::B].map(|id| config.node_name(id));
        Self(hosts.map(|name| (name.to_owned(), of_host(name))).into())
    }

    pub(crate) fn refuse_old(&self) -> Result<(), ErrorReport> {
        let hosts = self.0.iter();
        let mut known = hosts.filter_map(|(host, version)| Some((host, (*version)?)));
        let Some((host, (major, minor))) = known.find(|(_, found)| *found < QEMU_RECONNECTS_SINCE)
        else {
            return Ok(());
        };
        let why = format!(
            "{host} has QEMU {major}.{minor}, which loses such a disk if the daemon restarts while the guest is \
             paused, asleep or booting"
        );
        let (major, minor) = QEMU_RECONNECTS_SINCE;
        Err(unfit("vhost-user is refused", &why).next(format!(
            "keep NBD, or install QEMU {major}.{minor} or newer on both hosts; Debian 12 has it in bookworm-backports"
        )))
    }

    /// Refuses if a host's version is unknown. This is for commands after which the guest may run on either host.
    pub(crate) fn refuse_unknown(&self) -> Result<(), ErrorReport> {
        let Some((host, _)) = self.0.iter().find(|(_, version)| version.is_none()) else {
            return Ok(());
        };
        let why = format!(
            "{host} has not told the version of its QEMU, and an old one can lose such disks"
        );
        Err(unfit("vhost-user is refused", &why).next(format!(
            "on {host}, check that `virsh version` answers and that twinblk is upgraded; then run the command again"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_qemu_on_either_host_is_refused_and_silence_proves_no_new_one() {
        let (old, new) = (Some((9, 0)), Some((9, 1)));
        for (a, b, is_old, is_unknown) in [
            (new, Some((10, 0)), false, false),
            (old, new, true, false),
            (new, old, true, false),
            (None, old, true, true),
            (new, None, false, true),
        ] {
            let versions = QemuVersions(vec![("a".to_owned(), a), ("b".to_owned(), b)]);
            assert_eq!(versions.refuse_old().is_err(), is_old, "{a:?} {b:?}");
            assert_eq!(
                versions.refuse_unknown().is_err(),
                is_unknown,
                "{a:?} {b:?}"
            );
        }
    }
}
