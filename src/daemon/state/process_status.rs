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

/// Something that a daemon can start without.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Need {
    MetricsAddress(SocketAddr),
    NbdAddress(SocketAddr),
    /// With their directory.
    NbdCertificates(PathBuf),
    /// With the path of one socket, or the directory of all.
    NbdSocket(PathBuf),
    /// One that the configuration requires.
    Watchdog,
    Libvirt,
}

impl Need {
    /// What a node does without it, as it follows the word "does" or "would".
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
    /// `None` if the resources or guests that it concerns report it.
    pub(crate) problem: Option<Problem>,
}

/// Publishes what this process has got from its host.
pub(crate) struct ProcessStatus(Publisher<subject::Process>);

impl ProcessStatus {
    pub(crate) fn new(publisher: Publisher<subject::Process>) -> Self {
        Self(publisher)
    }

    /// The kernel has refused `priority` or `memory`.
    pub(crate) fn note_refused(&self, refused: &[&'static str]) {
        self.0.publish(|step| step.refused().extend(refused));
    }

    pub(crate) fn note_lacking(&self, lacking: Vec<Lack>) {
        self.0.set(|step| step.lacking(), lacking);
    }

    /// `valid` is in seconds since 1970-01-01 UTC.
    pub(crate) fn note_certificate(&self, valid: Option<Range<u64>>) {
        self.0.publish(|step| *step.certificate_valid() = valid);
    }
}
