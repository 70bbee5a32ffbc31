//! The interface through which a driver starts, inspects and stops its workload: libvirt, plain QEMU or a service.
//!
//! A workload is a guest or a service. Its driver is the thread that makes these blocking calls on behalf of the
//! workload's state machine.

use std::sync::Arc;

use replicator::types::Instant;

use super::service::Failure;
use twinblk_host::libvirt::Xml;
use twinblk_policy::guests::condition::DomainStatus;
use twinblk_policy::guests::{DomainState, Ended, Fault, IoErrors};

/// The operations that a driver needs on its workload. Each call may block for long, but ends with a [`Fault`] at its
/// timeout. "Guest" below also stands for a service.
pub(super) trait Backend: Send {
    fn status(&self) -> Result<DomainStatus, Fault>;
    /// The coarse part of [`Self::status`].
    fn state(&self) -> Result<DomainState, Fault> {
        self.status().map(|status| status.state)
    }
    /// The guest's state and definition, if they can be had without starting a program. For libvirt, that is the result
    /// of the last query about all guests, unless a guest has changed since.
    fn cached(&self) -> Option<Answer>;
    /// How the guest's last process has ended according to libvirt's log, which still has that after libvirt has
    /// forgotten it.
    fn logged_end(&self) -> Option<Ended> {
        None
    }
    /// Which disk of a paused guest has which error.
    fn disk_error(&self) -> Result<Option<IoErrors>, Fault>;
    /// The guest's definition: as it runs, or as it is started next.
    fn definition(&self, which: Xml) -> Result<String, Fault>;
    /// What would keep it from starting on this host, apart from its definition.
    fn obstacle(&self) -> Option<Fault> {
        None
    }
    /// Why a service's last process has failed, if it has recorded a reason. Always `None` for a guest.
    fn failure(&self) -> Option<Failure> {
        None
    }
    /// Creates the guest, paused, with its saved memory if it has any.
    fn create(&self) -> Result<(), Fault>;
    fn resume(&self) -> Result<(), Fault>;
    /// Whether a guest that [`Self::status`] has called paused has in fact panicked.
    fn has_panicked(&self) -> Result<bool, Fault> {
        Ok(false)
    }
    /// Wakes a guest that has suspended itself to RAM.
    fn wake(&self) -> Result<(), Fault> {
        self.resume()
    }
    fn shutdown(&self) -> Result<(), Fault>;
    fn destroy(&self) -> Result<(), Fault>;
}

/// The hypervisor's cached answer about one guest.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    /// When it was asked.
    pub(crate) at: Instant,
    pub(crate) status: DomainStatus,
    /// The guest's definition: as it runs, or as it is started next.
    pub(crate) definition: Arc<str>,
}
