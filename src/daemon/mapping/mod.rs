//! Volumes as block devices of this host, through the kernel's NBD driver.
//!
//! `twinadm map` and managed services use such devices. The shard is the event loop thread that serves the volume; it
//! publishes its state on the board, which all threads of the daemon share.
//!
//! A device is an NBD client of the shard, on a socket pair. It has a *claim* on its volume, which keeps other writers
//! out, and which the shard drops as soon as anybody else may have written. The kernel holds the device's requests
//! while it has no connection. [`Mapper::reconcile`] gives it a new one if it still has its claim, and otherwise makes
//! it fail for good, since the page cache above it may be stale. A device is *live* until then.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

mod connection;
pub(crate) mod probe;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use replicator::types::{ResourceId, Role, VolumeId};
use twinblk_api::{MappedDevice, MappingState};

use crate::state::board::{BoardState, Presence, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::shards::Shards;
use twinblk_datapath::api::{DeviceAction, DeviceRefusal};
use twinblk_host::config::OnNoQuorum;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_os::guarded::Guarded;
use twinblk_os::nbd_device::{self, Device, stable_path};
use twinblk_os::nbd_driver::Driver;
use twinblk_policy::mapping::{Service, Step, Volume, next_step};

/// How long requests wait for a new connection: almost as long as a 32-bit kernel can count.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(20 * 24 * 3600);
/// The same with `on-no-quorum = "io-error"`: long enough for a restart.
const RECONNECT_TIMEOUT_IO_ERROR: Duration = Duration::from_secs(30);

/// Why a volume was not mapped or unmapped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MapError {
    #[error("the kernel has no NBD driver, or it cannot be loaded")]
    NoDriver,
    #[error("the kernel's NBD driver is older than Linux 5.14")]
    OldDriver,
    #[error("only a daemon that runs as root may use the kernel's NBD driver")]
    NotPermitted,
    #[error(transparent)]
    Refused(#[from] DeviceRefusal),
    #[error("its service has it")]
    Service,
    #[error("{0}")]
    InUse(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Creates, removes and maintains the devices of this node.
pub(crate) struct Mapper {
    daemon: Arc<Daemon>,
    publisher: Publisher<subject::Mappings>,
    shards: Arc<Shards>,
    /// Held while devices or claims change, and never while waiting for I/O on a device. The list holds the failed
    /// devices that this process has already disconnected.
    changing: Guarded<Vec<Device>>,
}

impl Mapper {
    pub(crate) fn new(
        daemon: &Arc<Daemon>,
        publisher: Publisher<subject::Mappings>,
        shards: &Arc<Shards>,
    ) -> Self {
        Self {
            daemon: Arc::clone(daemon),
            publisher,
            shards: Arc::clone(shards),
            changing: Guarded::default(),
        }
    }

    /// Returns the volume's device, and whether it is new.
    pub(crate) fn map(&self, resource: &str, volume: VolumeId) -> Result<(Device, bool), MapError> {
        let driver = open_driver()?;
        let is_claimed_by_other =
            |error: &MapError| matches!(error, MapError::Refused(DeviceRefusal::Taken(_)));
        let (device, is_new) = self.retry(is_claimed_by_other, || {
            self.reconcile();
            let _changing = self.changing.lock();
            match nbd_device::find(self.run_dir(), resource, volume) {
                Some(device) => Ok((device, false)),
                None => Ok((self.create(&driver, (resource, volume))?, true)),
            }
        })?;
        if is_new {
            probe::settle(&device);
            self.reconcile();
        }
        Ok((device, is_new))
    }

    /// Removes the volume's device, with `force` even if it is in use. Returns whether it had a live one.
    pub(crate) fn unmap(
        &self,
        resource: &str,
        volume: VolumeId,
        force: bool,
    ) -> Result<bool, MapError> {
        let is_mapped = self.check_unmap(resource, volume, force)?;
        let changing = self.changing.lock();
        self.revoke((resource, volume))?;
        drop(changing);
        self.reconcile();
        Ok(is_mapped)
    }

    /// Whether the volume has a live device. Without `force`, refuses one that stays in use.
    pub(crate) fn check_unmap(
        &self,
        resource: &str,
        volume: VolumeId,
        force: bool,
    ) -> Result<bool, MapError> {
        let device = nbd_device::find(self.run_dir(), resource, volume);
        if let Some(device) = device.as_ref().filter(|_| !force) {
            let is_in_use = |error: &MapError| matches!(error, MapError::InUse(_));
            self.retry(is_in_use, || {
                probe::user(device)?.map_or(Ok(()), |user| Err(MapError::InUse(user)))
            })?;
        }
        Ok(device.is_some())
    }

    /// Brings each device in line with its volume: reconnects it, enlarges it, or revokes it if it has lost its claim.
    /// A claim without a device is released. Then publishes the devices, and returns whether there are any devices or
    /// claims.
    pub(crate) fn reconcile(&self) -> bool {
        let mut disconnected = self.changing.lock();
        let devices = nbd_device::all(self.run_dir());
        let (live, failed): (Vec<_>, Vec<_>) = devices.iter().partition(|it| it.is_live());
        let mut names: BTreeSet<_> = devices
            .iter()
            .map(|device| (device.resource.clone(), device.volume))
            .collect();
        let claims = self.daemon.read(claims).into_iter();
        names.extend(claims.filter_map(|(id, volume, _)| {
            Some((self.daemon.resources().with_id(id)?.name.clone(), volume))
        }));
        let steps = names.iter().filter_map(|(resource, volume)| {
            let device = live.iter().copied().find(|it| it.is_of(resource, *volume));
            let step = next_step(device.map(Device::size), self.state((resource, *volume)))?;
            Some((step, (resource.as_str(), *volume), device))
        });
        let mut steps: Vec<_> = steps.collect();
        // Revocations come first, since each closes a socket. Another process may be blocked on that socket in a
        // disconnect, while it holds the kernel lock that all requests to the driver need.
        steps.sort_by_key(|(step, ..)| *step);
        for (step, name @ (resource, volume), device) in steps {
            match self.take(step, name, device) {
                Ok(()) if step == Step::Revoke && device.is_some() => tracing::warn!(
                    resource,
                    "{} fails from now on, since others may have written to the volume: unmount it",
                    stable_path(resource, volume).display()
                ),
                Ok(()) => tracing::info!(resource, volume = volume.0, ?step, "mapped device"),
                Err(error) => {
                    tracing::warn!(resource, volume = volume.0, ?step, %error, "mapped device");
                }
            }
        }
        // A device counts as failed once its marker file is removed. The process that removed it may have been killed
        // before disconnecting the device, so do that once.
        disconnected.retain(|it| devices.contains(it));
        for device in failed {
            if !disconnected.contains(device) && device.abort().is_ok() {
                disconnected.push(device.clone());
            }
        }
        self.publish();
        !names.is_empty()
    }

    /// Carries out one step of [`Self::reconcile`].
    fn take(
        &self,
        step: Step,
        name: (&str, VolumeId),
        device: Option<&Device>,
    ) -> Result<(), MapError> {
        match (step, device) {
            (Step::Revoke, _) | (_, None) => self.revoke(name),
            (Step::Reconnect, Some(device)) => {
                let (socket, _) = connection::open(&self.shards, name, DeviceAction::Reconnect)?;
                match device.reconnect(socket.as_fd()) {
                    // Another program has disconnected it, which newer kernels do not undo.
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => self.revoke(name),
                    done => Ok(done?),
                }
            }
            (Step::Grow, Some(device)) => {
                let size = connection::ask(&self.shards, name, DeviceAction::Grow)?;
                Ok(device.resize(size)?)
            }
        }
    }

    /// Claims the volume, and creates its device. On an error neither a claim nor a device is left.
    fn create(&self, driver: &Driver, name: (&str, VolumeId)) -> Result<Device, MapError> {
        let timeout = match self.daemon.config().quorum.on_no_quorum {
            OnNoQuorum::SuspendIo => RECONNECT_TIMEOUT,
            OnNoQuorum::IoError => RECONNECT_TIMEOUT_IO_ERROR,
        };
        let attempt = || {
            let (socket, export) = connection::open(&self.shards, name, DeviceAction::Claim)?;
            // Wait until the claim is on the board. Otherwise the next `reconcile` would revoke the new device for lack
            // of one.
            self.await_claim(name, true)?;
            let socket = (socket.as_fd(), export.transmission_flags);
            let created = Device::create(driver, self.run_dir(), name, socket, timeout);
            let device = created.map_err(|error| match error.kind() {
                io::ErrorKind::PermissionDenied => MapError::NotPermitted,
                io::ErrorKind::Unsupported => MapError::OldDriver,
                _ => MapError::Io(error),
            })?;
            device.resize(export.size)?;
            device.link()?;
            Ok(device)
        };
        attempt().inspect_err(|_| drop(self.revoke(name)))
    }

    /// Releases the volume's claim, and makes its device fail all requests from now on.
    fn revoke(&self, name @ (resource, volume): (&str, VolumeId)) -> Result<(), MapError> {
        // Release the claim first: that closes the socket, on which the driver may be blocked because it is full.
        match connection::ask(&self.shards, name, DeviceAction::Release) {
            Ok(_) => self.await_claim(name, false)?,
            // The claim of a resource that is down ends when that comes up without a live device.
            Err(MapError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
        nbd_device::abort(self.run_dir(), resource, volume)?;
        nbd_device::remove_dangling_link(resource, volume);
        Ok(())
    }

    /// Waits until the board shows the volume as claimed, or with `wanted == false` as not claimed.
    fn await_claim(&self, (resource, volume): (&str, VolumeId), wanted: bool) -> io::Result<()> {
        let id = ResourceId::of_name(resource);
        let shown = self.daemon.wait(Timeout::Thread, |board| {
            let is_claimed = matches!(state_of(board, id, volume), Volume::Claimed { .. });
            (is_claimed == wanted).then_some(())
        });
        shown.ok_or_else(|| io::ErrorKind::TimedOut.into())
    }

    /// Puts the state of all devices on the board, for `status`.
    fn publish(&self) {
        let mut devices = nbd_device::all(self.run_dir());
        // A live device hides one of the same volume that has failed.
        devices.sort_by_cached_key(Device::is_live);
        let mut by_resource: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for device in &devices {
            let (resource, volume) = (device.resource.as_str(), device.volume);
            let state = match self.state((resource, volume)) {
                _ if !device.is_live() => MappingState::Failed,
                Volume::Claimed {
                    is_connected: true, ..
                } => MappingState::Connected,
                _ => MappingState::Waiting,
            };
            let shown = MappedDevice {
                path: stable_path(resource, volume).display().to_string(),
                device: device.node().display().to_string(),
                state,
            };
            let id = ResourceId::of_name(resource);
            by_resource.entry(id).or_default().insert(volume, shown);
        }
        let is_same = self.daemon.read(|board| {
            let mut known = board.resources.iter();
            known.all(|(id, it)| by_resource.get(id).unwrap_or(&BTreeMap::new()) == &it.mapped)
        });
        if !is_same {
            self.publisher.publish(|step| {
                let all: Vec<_> = step.resources.keys().copied().collect();
                for id in all {
                    *step.mapped(id) = by_resource.remove(&id).unwrap_or_default();
                }
            });
        }
    }

    fn state(&self, (resource, volume): (&str, VolumeId)) -> Volume {
        let id = ResourceId::of_name(resource);
        self.daemon.read(|board| state_of(board, id, volume))
    }

    fn retry<T>(
        &self,
        is_transient: impl Fn(&MapError) -> bool,
        attempt: impl Fn() -> Result<T, MapError>,
    ) -> Result<T, MapError> {
        // udev briefly opens a device after each write to it, so "in use" may be over in a moment.
        Wait::new(Timeout::Brief).retry(is_transient, attempt)
    }

    fn run_dir(&self) -> &Path {
        self.daemon.run_dir()
    }
}

/// Refuses if this daemon could not use the kernel's NBD driver. The check does not load the driver.
pub(crate) fn check_driver() -> Result<(), MapError> {
    match probe::has_driver() {
        true if nix::unistd::geteuid().is_root() => Ok(()),
        true => Err(MapError::NotPermitted),
        false => Err(MapError::NoDriver),
    }
}

fn open_driver() -> Result<Driver, MapError> {
    let driver = Driver::open().or_else(|_| {
        probe::load_driver();
        Driver::open()
    });
    driver.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => MapError::NoDriver,
        _ => MapError::Io(error),
    })
}

/// The volumes on which devices have claims. [`Mapper::reconcile`] is due when this changes.
pub(crate) fn claims(board: &BoardState) -> Vec<(ResourceId, VolumeId, Volume)> {
    let claims = board.resources.iter().flat_map(|(id, known)| {
        let own = known.shard.iter().flat_map(|shard| &shard.device_claims);
        own.map(|it| (*id, it.volume, state_of(board, *id, it.volume)))
    });
    claims.collect()
}

/// The volume's state as its device sees it. It is `Unknown` while the resource is absent but may return, so that the
/// device is kept.
fn state_of(board: &BoardState, id: ResourceId, volume: VolumeId) -> Volume {
    let known = board.resources.get(&id);
    let Some(shard) = known.and_then(|it| it.shard.as_ref()) else {
        // The shard does not run the resource. It may soon do so if the resource is being brought up, a command is
        // working on it, or its start is being retried. It may also return if only its configuration file is missing.
        let is_coming =
            known.is_some_and(|it| it.presence != Presence::Away || it.claimed || it.retried);
        let lacks_file = board.without_file.iter().any(|(it, _)| *it == id);
        return match board.stopping || is_coming || lacks_file {
            true => Volume::Unknown,
            false => Volume::Unclaimed,
        };
    };
    let claim = shard.device_claims.iter().find(|it| it.volume == volume);
    claim.map_or(Volume::Unclaimed, |claim| Volume::Claimed {
        is_connected: claim.is_connected,
        service: match shard.engine.held {
            _ if shard.engine.role != Role::Primary || board.stopping => Service::NotPrimary,
            Some(_) => Service::Suspended,
            None => Service::Serving,
        },
        size: claim.size,
    })
}
