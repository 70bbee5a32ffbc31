//! Publishes for `status` what this daemon process runs without, and when its NBD certificate is valid.
//!
//! The daemon starts even if it gets no real-time priority, or cannot bind an optional address. Each such [`Lack`] is
//! shown as a problem.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use twinblk_api::Problem;

use super::board::{Publisher, subject};

/// Something that the daemon needs for one of its features, but can start without.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Need {
    /// The address of the metrics page.
    MetricsAddress(SocketAddr),
    /// The address for NBD over TCP.
    NbdAddress(SocketAddr),
    /// The certificates for NBD over TCP, in this directory.
    NbdCertificates(PathBuf),
    /// A Unix socket for NBD. The path is that of the socket, or of the directory of all sockets.
    NbdSocket(PathBuf),
    /// A watchdog device, if the configuration has `watchdog = "required"`.
    Watchdog,
    /// A working libvirt.
    Libvirt,
}

impl Need {
    /// The consequence of lacking it, worded to follow "does" or "would" in a sentence about the node.
    pub(crate) fn consequence(&self) -> &'static str {
        match self {
            Self::MetricsAddress(_) => "not serve metrics",
            Self::NbdAddress(_) | Self::NbdCertificates(_) => "not serve NBD over TCP",
            Self::NbdSocket(_) => "not serve every volume",
            Self::Watchdog | Self::Libvirt => "not run guests",
        }
    }
}

/// Something that this process runs without.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lack {
    pub(crate) need: Need,
    /// The problem that `status` shows for it. `None` if the affected resources or guests report it themselves.
    pub(crate) problem: Option<Problem>,
}

/// The only writer of these fields of the board, the daemon's shared state from which `status` is made.
pub(crate) struct ProcessStatus(Publisher<subject::Process>);

impl ProcessStatus {
    pub(crate) fn new(publisher: Publisher<subject::Process>) -> Self {
        Self(publisher)
    }

    /// Records that the kernel has denied this process real-time scheduling (`priority`) or locked memory (`memory`).
    pub(crate) fn note_refused(&self, refused: &[&'static str]) {
        self.0.publish(|step| step.refused().extend(refused));
    }

    pub(crate) fn note_lacking(&self, lacking: Vec<Lack>) {
        self.0.set(|step| step.lacking(), lacking);
    }

    /// Records when the certificate for NBD over TCP is valid, in seconds since 1970-01-01 UTC.
    pub(crate) fn note_certificate(&self, valid: Option<Range<u64>>) {
        self.0.publish(|step| *step.certificate_valid() = valid);
    }
}
