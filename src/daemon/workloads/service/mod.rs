//! Drives a service (`[resource.NAME.service]`) by the life cycle of a guest.
//!
//! A process, the *keeper*, stands where a guest has its QEMU: it is created waiting, gets its guardian, and is then
//! told to mount, add the addresses and start the units. It outlives the daemon, so a restart of the daemon changes
//! nothing.
//!
//! | who | does |
//! |---|---|
//! | the driver, here | maps the volumes and starts the keeper; after its end, removes whatever is left |
//! | `keeper` | starts, watches and stops the service, and notes each step in its `record` first |
//! | `fence` | ends it by force, for guardian and daemon, from the record alone |
//!
//! Invariant: a service has a record for as long as anything of it may be on this host. Until that is gone, the service
//! neither counts as stopped nor starts again.
//!
//! A service is a set of mounts, IP addresses and systemd units that fails over with its resource. The *driver* is the
//! daemon's thread for one guest or service. The *guardian* is a process that ends the service when the host's lease
//! expires, even if the daemon hangs. To *map* a volume is to give it a kernel NBD device.

mod addresses;
mod error;
pub(super) mod fence;
pub(crate) mod keeper;
mod mounts;
pub(crate) mod neighbors;
mod netlink;
mod program;
pub(crate) mod readiness;
mod record;
mod units;

use std::cell::RefCell;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use nix::poll::PollTimeout;
use nix::sys::signal::Signal;
use replicator::io::pidfd::PidFd;
use replicator::types::VolumeId;

use self::error::ServiceError;
pub(super) use self::record::{Failure, RecordFile};
use self::record::{Phase, Record};
use super::backend::{Answer, Backend};
use super::process::start_of;
use crate::mapping::Mapper;
use twinblk_host::config::ServiceDefinition;
use twinblk_host::libvirt::Xml;
use twinblk_host::wait::{Deadline, Timeout};
use twinblk_os::greeting::await_greeting;
use twinblk_os::nbd_device;
use twinblk_os::threads::{STACK_LEN, WAITER_STACK_LEN, spawn_named};
use twinblk_policy::guests::condition::DomainStatus;
use twinblk_policy::guests::{DomainState, Ended, Fault, IoErrors, PauseReason, ProcessId};

/// How often [`Backend::resume`] checks whether the service runs.
const START_POLL_MILLIS: u8 = 50;

/// How long a keeper may take to end after SIGKILL.
const KILL_WAIT_MILLIS: u16 = 5_000;

/// The driver of one service.
pub(super) struct Service {
    pub(super) resource: String,
    pub(super) config: ServiceDefinition,
    pub(super) file: RecordFile,
    /// The NBD socket of the resource.
    pub(super) socket: PathBuf,
    pub(super) mapper: Arc<Mapper>,
    /// Why its last keeper has given up.
    pub(super) failure: RefCell<Option<Failure>>,
}

impl Backend for Service {
    /// Reports the service as a domain. It also kills a keeper that has lost a device or is stuck after a failure, and
    /// cleans up after one that has ended. Every end counts as a crash, so that the service is always started again.
    fn status(&self) -> Result<DomainStatus, Fault> {
        let Some(record) = self.file.read()? else {
            return Ok(DomainState::Off(Ended::Crashed).into());
        };
        if record.hold_keeper().is_some() {
            let mut volumes = record.config.mounts.iter().map(|mount| mount.volume);
            let lost = volumes.find(|volume| !self.is_mapped(*volume));
            match (lost, &record.failure) {
                (Some(volume), _) => {
                    let failure = record.failure_by(&ServiceError::DeviceLost { volume });
                    self.failure.replace(Some(failure));
                }
                // The keeper has failed and has not managed to stop in time, so it is killed below.
                (None, Some(failure)) if failure.age() >= Timeout::Change.get() => {}
                (None, None) if record.phase == Phase::Running => {
                    return Ok(DomainState::Running.into());
                }
                // The keeper is starting, or is stopping after a failure in order to be started again.
                (None, _) => return Ok(DomainState::Paused(PauseReason::Starting).into()),
            }
            self.destroy()?;
        }
        // The keeper may have written it again before it ended.
        let record = self.file.read()?.unwrap_or(record);
        if record.failure.is_some() {
            self.failure.replace(record.failure.clone());
        }
        clear(&self.file, &record, &self.mapper)?;
        Ok(DomainState::Off(Ended::Crashed).into())
    }

    fn cached(&self) -> Option<Answer> {
        None
    }

    fn disk_error(&self) -> Result<Option<IoErrors>, Fault> {
        Ok(None)
    }

    /// A service has no definition. The path of the NBD socket stands in for one, so that the driver's check of the
    /// disk passes.
    fn definition(&self, _: Xml) -> Result<String, Fault> {
        Ok(self.socket.display().to_string())
    }

    fn obstacle(&self) -> Option<Fault> {
        self.check_host().err().map(Fault::from)
    }

    fn failure(&self) -> Option<Failure> {
        self.failure.borrow().clone()
    }

    /// Maps the volumes and starts a keeper, which then waits, like a guest that is created paused.
    fn create(&self) -> Result<(), Fault> {
        if !matches!(self.state()?, DomainState::Off(_)) {
            return Err(ServiceError::Runs.into());
        }
        self.failure.replace(None);
        let mut volumes = self.config.mounts.iter().map(|mount| mount.volume);
        // Refuse a volume that an operator has mapped by hand, perhaps to format or repair it.
        if let Some(volume) = volumes.find(|volume| self.is_mapped(*volume)) {
            let resource = self.resource.clone();
            return Err(ServiceError::MappedByHand { resource, volume }.into());
        }
        // If this fails halfway, the driver's next call of `status`, which follows each job, removes what was set up.
        let mut record = Record::new(&self.resource, &self.config);
        self.file.write(&record)?;
        for mount in &self.config.mounts {
            let mapped = self.mapper.map(&self.resource, VolumeId(mount.volume));
            let (device, _) = mapped.map_err(ServiceError::Map)?;
            record.devices.push(device.node());
        }
        Ok(self.start_keeper(record)?)
    }

    /// Tells the keeper to start the service, and waits briefly until it runs.
    fn resume(&self) -> Result<(), Fault> {
        // The status check kills a keeper that has lost a device while it waited: that `/dev/nbdN` may be another
        // volume's by now.
        self.state()?;
        let Some(keeper) = self.signal(keeper::START)? else {
            return Ok(());
        };
        let runs = |record: Record| record.phase == Phase::Running && record.failure.is_none();
        let deadline = Deadline::after(Timeout::Brief);
        while !keeper.wait(START_POLL_MILLIS.into()) && !deadline.is_over() {
            if self.file.read()?.is_none_or(runs) {
                break;
            }
        }
        Ok(())
    }

    fn shutdown(&self) -> Result<(), Fault> {
        Ok(self.signal(keeper::STOP).map(drop)?)
    }

    fn destroy(&self) -> Result<(), Fault> {
        let Some((_, keeper)) = self.file.keeper() else {
            return Ok(());
        };
        fence::halt(&self.file, &keeper)?;
        match keeper.wait(KILL_WAIT_MILLIS.into()) {
            true => Ok(()),
            false => Err(ServiceError::KeeperStays.into()),
        }
    }
}

impl Service {
    /// Checks what can be known before a start, on either host.
    fn check_host(&self) -> Result<(), ServiceError> {
        // With a record, the mounts, addresses and units on this host may be the service's own, and are no conflict.
        if self.file.exists() {
            return Ok(());
        }
        readiness::check_startable(&readiness::facts(&self.file, &self.config)?)
    }

    /// Whether the volume has a block device that has not failed.
    fn is_mapped(&self, volume: u16) -> bool {
        nbd_device::find(self.file.run_dir(), &self.resource, VolumeId(volume)).is_some()
    }

    fn signal(&self, signal: Signal) -> Result<Option<PidFd>, ServiceError> {
        let keeper = self.file.read()?.and_then(|record| record.hold_keeper());
        // One that has just ended needs no signal.
        Ok(keeper.filter(|keeper| keeper.signal(signal).is_ok()))
    }

    /// Starts the keeper, which waits for [`keeper::START`].
    fn start_keeper(&self, mut record: Record) -> Result<(), ServiceError> {
        // Name this process by its id, since in the child `/proc/self/exe` would be systemd-run.
        let program = format!("/proc/{}/exe", std::process::id());
        let mut command = units::in_scope(&self.resource, &program).unwrap_or_else(|| {
            let mut command = Command::new(&program);
            command.arg0("twinblk-service");
            command
        });
        command
            .arg(keeper::KEEPER)
            .arg(self.file.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // In its own process group, signals to the daemon's group do not reach it.
            .process_group(0);
        let mut child = command
            .spawn()
            .map_err(ServiceError::io("its keeper cannot be started"))?;
        let pid = child.id().cast_signed();
        record.set_keeper(start_of(pid).ok().map(|start| ProcessId { pid, start }));
        let noted = self.file.write(&record);
        // It reads the record when its input ends, and stays only if that names it.
        drop(child.stdin.take());
        if let Err(error) = await_greeting(&mut child, keeper::READY, Timeout::Change.get()) {
            child.kill().ok();
            child.wait().ok();
            return noted.and(Err(ServiceError::KeeperNotReady(error)));
        }
        // A thread waits for it, so that it does not stay a zombie.
        spawn_named("service", WAITER_STACK_LEN, move || child.wait().ok()).ok();
        Ok(())
    }
}

/// Removes what is left of a service whose keeper has ended, and then its record. After an orderly stop that is only
/// the block devices.
fn clear(file: &RecordFile, record: &Record, mapper: &Mapper) -> Result<(), ServiceError> {
    fence::finish(record)?;
    // Disconnect the devices before waiting for the units: a process that is blocked on its filesystem ends only when
    // the device fails. From then on, nothing in the page cache can reach the volume.
    let resource = &record.resource;
    for volume in record.volumes() {
        // Try a plain unmap after an orderly stop. Otherwise force it (`true`).
        if !record.is_undone || mapper.unmap(resource, volume, false).is_err() {
            let revoked = mapper.unmap(resource, volume, true);
            revoked.map_err(ServiceError::Map)?;
        }
    }
    if !record.is_undone {
        mounts::detach(file.run_dir(), record)?;
    }
    // A unit may take long to die. Meanwhile the volumes are free, and may be mapped by hand.
    let mut rest = record.clone();
    rest.config.mounts.clear();
    rest.devices.clear();
    file.write(&rest)?;
    units::wait_until_dead(&record.units)?;
    file.remove()
}

/// Whether the service of `resource` has `volume` in its record, and so may be using it, even if its start has not
/// succeeded.
pub(crate) fn has_volume(run_dir: &Path, resource: &str, volume: VolumeId) -> bool {
    let record = RecordFile::new(&run_dir.join(super::GUARDIANS), resource).read();
    matches!(record, Ok(Some(record)) if record.volumes().any(|own| own == volume))
}

/// Stops a service that was removed from the configuration while no daemon ran. Unlike a guest it must not run on: its
/// addresses would stay on this host wherever the resource goes.
pub(super) fn retire(file: RecordFile, mapper: Arc<Mapper>) {
    let stop = move || {
        if let Some((_, keeper)) = file.keeper() {
            keeper.signal(keeper::STOP).ok();
            keeper.signal(Signal::SIGCONT).ok();
            let timeout = PollTimeout::try_from(Timeout::Change.get()).unwrap_or(PollTimeout::MAX);
            while !keeper.wait(timeout) {
                fence::halt(&file, &keeper).ok();
            }
        }
        let record = file.read();
        let cleared =
            record.and_then(|found| found.map_or(Ok(()), |record| clear(&file, &record, &mapper)));
        if let Err(error) = cleared {
            tracing::error!(%error, "a service that is no longer configured was not stopped");
        }
    };
    if let Err(error) = spawn_named("service", STACK_LEN, stop) {
        tracing::error!(%error, "no thread to stop a service that is no longer configured");
    }
}
