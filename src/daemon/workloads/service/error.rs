//! Why a service does not start, or does not go on.
//!
//! A service is a set of mounts, IP addresses and systemd units that fails over with its resource. Its *keeper* is the
//! process that starts, watches and stops it, and its *record* is the file that lists what the keeper has set up.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use thiserror::Error;

use super::readiness::text::refusal;
use crate::mapping::MapError;
use twinblk_host::config::Mac;
use twinblk_os::greeting::NotReady;
use twinblk_policy::guests::Fault;
use twinblk_policy::readiness::service::ServiceFinding;

/// Each message is the reason that `status` shows.
#[derive(Debug, Error)]
pub(in crate::workloads) enum ServiceError {
    #[error("{what}: {error}")]
    Io { what: String, error: io::Error },
    #[error("{program} does not answer")]
    TimedOut { program: String },
    #[error("{program} has failed: {said}")]
    Program { program: String, said: String },
    #[error("{}", refusal(.0))]
    NotReady(ServiceFinding),
    #[error("it runs already")]
    Runs,
    #[error("its keeper {0}")]
    KeeperNotReady(NotReady),
    #[error("its record names another keeper")]
    NoKeeper,
    #[error("its record in the run directory was deleted")]
    RecordDeleted,
    #[error("its keeper does not end")]
    KeeperStays,

    #[error("{0}")]
    Map(MapError),
    #[error("volume {volume} is mapped by hand (twinadm unmap {resource}/{volume})")]
    MappedByHand { resource: String, volume: u16 },
    #[error("the block device of volume {volume} has failed")]
    DeviceLost { volume: u16 },
    #[error("no filesystem is recognised on volume {volume}")]
    NoFilesystem { volume: u16 },
    #[error("volume {volume} has {found}, not {wanted}")]
    OtherFilesystem {
        volume: u16,
        found: String,
        wanted: String,
    },
    #[error("the check of the filesystem on volume {volume} has failed: {said}")]
    CheckFailed { volume: u16, said: String },
    #[error("{} was unmounted", .0.display())]
    Unmounted(PathBuf),

    #[error("{ip} is in use on the network, by {mac}")]
    AddressInUse { ip: IpAddr, mac: Mac },

    #[error("{0} has failed (journalctl -u {0})")]
    UnitFailed(String),
    #[error("{0} has ended (journalctl -u {0})")]
    UnitEnded(String),
    #[error("{0} was killed, and does not end")]
    UnitStays(String),
}

impl ServiceError {
    /// For `map_err`; `what` says what could not be done.
    pub(super) fn io<E: Into<io::Error>>(what: impl Into<String>) -> impl FnOnce(E) -> Self {
        move |error| Self::Io {
            what: what.into(),
            error: error.into(),
        }
    }
}

impl From<ServiceError> for Fault {
    fn from(error: ServiceError) -> Self {
        Self::Said(error.to_string())
    }
}
