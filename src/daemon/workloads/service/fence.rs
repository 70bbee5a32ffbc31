//! Ends a service by force when this host has lost its lease, before the peer starts the same service.
//!
//! A service consists of mounts, IP addresses and systemd units. Its *keeper* process sets them up, and lists them in a
//! [`Record`] file. Killing the keeper would leave all of them in place, so this module removes them by the record. It
//! runs in the daemon ([`ServiceHalter`]) and in the *guardian* ([`ServiceFence`]), the process that enforces the lease
//! if the daemon hangs. It never touches the service's filesystems, and the part with a deadline ([`halt`]) starts no
//! program.
//!
//! Invariant: twinblk kills a keeper only after the addresses are gone and the units are frozen. So the keeper's end
//! proves that the service is fenced, as the end of QEMU does for a guest. The supervisor and the watchdog rely on
//! that.
//!
//! The mounts come last, and have no deadline: no write reaches a volume without a lease, and the daemon never serves a
//! block device again once the other node has had its volume.

use std::thread::JoinHandle;

use nix::errno::Errno;
use nix::sys::signal::Signal;
use replicator::io::pidfd::PidFd;

use super::error::ServiceError;
use super::record::{Phase, Record, RecordFile};
use super::{addresses, mounts, units};
use crate::workloads::process::hold;
use twinblk_os::nbd_device;
use twinblk_os::process_stat::ProcessStat;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::guests::ProcessId;

/// Takes the service off the network, freezes its units and kills its keeper. After an error the keeper lives.
pub(super) fn halt(file: &RecordFile, keeper: &PidFd) -> Result<(), ServiceError> {
    let signal = |signal| match keeper.signal(signal) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(errno) => Err(ServiceError::io("its keeper takes no signal")(errno)),
    };
    // Stop the keeper first, so that it sets up nothing more after the record is read.
    signal(Signal::SIGSTOP)?;
    match file.read()? {
        // The record may be that of its successor.
        _ if keeper.has_ended() => {}
        Some(record) => isolate(&record)?,
        // Only the keeper still knows what it has set up.
        None => {
            signal(super::keeper::STOP).and(signal(Signal::SIGCONT))?;
            return Err(ServiceError::RecordDeleted);
        }
    }
    signal(Signal::SIGKILL)
}

/// Removes the addresses and kills the units of a keeper that has ended, for whatever reason. It does not wait for the
/// processes, which may hang on their filesystem.
pub(super) fn finish(record: &Record) -> Result<(), ServiceError> {
    let isolated = isolate(record);
    units::kill(&record.units);
    isolated
}

/// Removes the addresses and freezes the units. They are not killed yet, since systemd would restart them.
fn isolate(record: &Record) -> Result<(), ServiceError> {
    let addresses = match record.has_addresses {
        true => &record.config.addresses[..],
        false => &[],
    };
    let removed = addresses::remove(addresses);
    let frozen = units::freeze(&record.units);
    // Delete the macvlan devices last, since that is slow.
    removed
        .and(frozen)
        .and(addresses::remove_devices(addresses))
}

/// Whether the process is the keeper of a service, which a signal alone does not fence.
pub(in crate::workloads) fn is_keeper(process: ProcessId) -> bool {
    let name = super::keeper::NAME.to_bytes();
    ProcessStat::of(process.pid).is_ok_and(|stat| stat.name.as_bytes() == name)
}

/// The fence of one run of a service, as its guardian has it.
pub(in crate::workloads) struct ServiceFence {
    file: RecordFile,
    keeper: ProcessId,
}

impl ServiceFence {
    /// `None` if `process` is a guest.
    pub(in crate::workloads) fn of(file: RecordFile, process: ProcessId) -> Option<Self> {
        is_keeper(process).then_some(Self {
            file,
            keeper: process,
        })
    }

    /// See [`halt`].
    pub(in crate::workloads) fn halt(&self, keeper: &PidFd) -> Result<(), ServiceError> {
        halt(&self.file, keeper)
    }

    /// Whether the keeper may have set up anything, which a SIGSTOP to it would leave running. An unreadable record
    /// counts as yes.
    pub(in crate::workloads) fn has_begun(&self) -> bool {
        !matches!(self.file.read(), Ok(Some(record)) if record.phase == Phase::Waiting)
    }

    /// Does [`finish`], and then makes the block devices fail and detaches their mounts. The kernel may hold that up
    /// for as long as the daemon is stopped.
    pub(in crate::workloads) fn finish(&self) -> Result<(), ServiceError> {
        // A working daemon cleans up concurrently, and may start the service again. So before each step, check that the
        // record is still this keeper's, and not yet undone.
        let own = || -> Result<_, ServiceError> {
            let record = self.file.read()?;
            Ok(record.filter(|record| record.keeper() == Some(self.keeper) && !record.is_undone))
        };
        own()?.map_or(Ok(()), |record| finish(&record))?;
        let Some(record) = own()? else { return Ok(()) };
        for volume in record.volumes() {
            let aborted = nbd_device::abort(self.file.run_dir(), &record.resource, volume);
            aborted.map_err(ServiceError::io("its block device stays connected"))?;
        }
        own()?.map_or(Ok(()), |record| {
            mounts::detach(self.file.run_dir(), &record)
        })
    }
}

/// Halts a service on a separate thread, since the supervisor of all guests must not wait for a kernel lock.
pub(in crate::workloads) struct ServiceHalter {
    pub(in crate::workloads) file: RecordFile,
    thread: Option<JoinHandle<()>>,
}

impl ServiceHalter {
    pub(in crate::workloads) fn new(file: RecordFile) -> Self {
        Self { file, thread: None }
    }

    /// Begins to [`halt`] the service, unless that is under way. The order to kill is repeated until the keeper ends.
    pub(in crate::workloads) fn begin(&mut self, resource: &str, keeper: ProcessId) {
        if self
            .thread
            .as_ref()
            .is_some_and(|thread| !thread.is_finished())
        {
            return;
        }
        let (file, name) = (self.file.clone(), resource.to_owned());
        let run = move || {
            let held = hold(keeper);
            match held.map(|held| halt(&file, &held)) {
                Some(Err(error)) => tracing::error!(resource = name, "not fenced: {error}"),
                _ => tracing::warn!(resource = name, "its service is fenced"),
            }
        };
        let thread = spawn_named("fence", STACK_LEN, run);
        let failed = |error: &std::io::Error| tracing::error!(%error, resource, "no thread to fence its service");
        self.thread = thread.inspect_err(failed).ok();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::path::Path;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_keeper_without_a_record_is_asked_to_stop_and_is_not_killed() {
        let mut keeper = Command::new("sleep").arg("60").spawn().unwrap();
        let held = PidFd::open(keeper.id().cast_signed()).unwrap();
        let file = RecordFile::new(Path::new("/nonexistent"), "files");
        let halted = halt(&file, &held);
        let signal = keeper.wait().unwrap().signal();
        assert_eq!(signal, Some(super::super::keeper::STOP as i32));
        assert!(matches!(halted, Err(ServiceError::RecordDeleted)));
    }
}
