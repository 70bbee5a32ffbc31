//! Freezes and thaws the filesystems of a libvirt guest through its QEMU guest agent.

use std::time::Duration;

use super::virsh::Virsh;
use crate::daemon::workloads::backend::Backend;
use twinblk_control::guests::{DomainState, Fault};
use twinblk_host::libvirt::Libvirt;

/// Why a freeze did not succeed.
pub(crate) enum FreezeError {
    /// The agent has done nothing: somebody else has frozen the filesystems, or the command is switched off.
    Refused(Fault),
    /// Filesystems may be frozen, or become so later.
    Failed(Fault),
}

pub(crate) struct GuestAgent(Virsh);

impl GuestAgent {
    pub(crate) fn new(libvirt: &str, domain: &str) -> Self {
        Self(Virsh {
            domain: domain.to_owned(),
            ..Virsh::of_host(libvirt)
        })
    }

    /// Whether the guest runs, and an agent in it has opened its channel.
    pub(crate) fn is_connected(&self) -> Result<bool, Fault> {
        Ok(self.0.state()? == DomainState::Running && self.libvirt().has_agent(&self.0.domain)?)
    }

    pub(crate) fn freeze(&self, timeout: Duration) -> Result<(), FreezeError> {
        let frozen = self.libvirt().freeze(&self.0.domain, timeout);
        frozen.map_err(|error| match error.is_refused_by_agent() {
            true => FreezeError::Refused(error.into()),
            false => FreezeError::Failed(error.into()),
        })
    }

    pub(crate) fn thaw(&self) -> Result<(), Fault> {
        Ok(self.libvirt().thaw(&self.0.domain)?)
    }

    fn libvirt(&self) -> Libvirt {
        Libvirt::new(&self.0.uri)
    }

    pub(crate) fn is_guest_off(&self) -> bool {
        matches!(
            self.0.state(),
            Ok(DomainState::Off(_)) | Err(Fault::NoDomain)
        )
    }
}
