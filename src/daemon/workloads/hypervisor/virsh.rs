//! Drives a guest of libvirt: implements [`Backend`], the interface of a guest's driver thread, by running `virsh`.
//!
//! Each call may block until its timeout. Routine probes of an idle guest are answered from the [`Overview`], a cache
//! of libvirt's answers about all guests.

use std::path::PathBuf;
use std::sync::Arc;

use super::overview::Overview;
use crate::workloads::backend::{Answer, Backend};
use twinblk_host::libvirt::{Domain, Start, Xml};
use twinblk_host::qemu_disks::QemuMonitor;
use twinblk_host::wait::{Timeout, within};
use twinblk_policy::guests::condition::{Condition, DomainStatus};
use twinblk_policy::guests::{Ended, Fault, IoErrors};

pub(crate) struct Virsh {
    pub(crate) domain: Domain,
    /// What its libvirt has said about all guests.
    pub(crate) overview: Arc<Overview>,
    /// The root directory, as its libvirt sees it.
    pub(crate) root: PathBuf,
}

impl Backend for Virsh {
    fn status(&self) -> Result<DomainStatus, Fault> {
        Ok(self.domain.status()?)
    }

    fn cached(&self) -> Option<Answer> {
        self.overview.answer(self.domain.name())
    }

    fn logged_end(&self) -> Option<Ended> {
        self.domain.logged_end(&self.root)
    }

    fn disk_error(&self) -> Result<Option<IoErrors>, Fault> {
        Ok(self.domain.disk_error()?)
    }

    fn definition(&self, which: Xml) -> Result<String, Fault> {
        Ok(self.domain.xml(which)?)
    }

    fn create(&self) -> Result<(), Fault> {
        let start = || self.domain.start(Start::Paused);
        // The guest's state machine watches a longer start itself.
        Ok(within(Timeout::Change, start)?)
    }

    fn resume(&self) -> Result<(), Fault> {
        self.domain.resume()?;
        // Some versions of QEMU report an I/O error up to a second late, when the guest may run again. libvirt then
        // takes it for paused, and refuses to shut it down, until QEMU reports a resume. That needs a real pause.
        let is_stopped = matches!(self.domain.condition(), Ok(Condition::IoError));
        // The disks' errors do not tell, since they can outlast a resume.
        if is_stopped && self.domain.is_executing()? {
            self.domain.command("stop")?;
            self.domain.resume()?;
        }
        Ok(())
    }

    fn has_panicked(&self) -> Result<bool, Fault> {
        Ok(match self.domain.recorded_status()?.condition {
            Condition::Crashed => true,
            // libvirt shows a panic as a pause without a reason at first.
            Condition::IoError => {
                self.domain.command("query-status")?["status"] == "guest-panicked"
            }
            _ => false,
        })
    }

    fn wake(&self) -> Result<(), Fault> {
        Ok(self.domain.wake()?)
    }

    fn shutdown(&self) -> Result<(), Fault> {
        Ok(self.domain.shutdown()?)
    }

    fn destroy(&self) -> Result<(), Fault> {
        // libvirt has sent SIGKILL by then, and the guest's state machine watches the process.
        let timeout = Timeout::Query + Timeout::Disk;
        Ok(within(timeout, || self.domain.destroy())?)
    }
}
