//! The TCP listeners that a daemon can start without: those of the metrics and of NBD.
//!
//! If a node exporter has taken the port of the metrics, the guests of this host must get their disks all the same. So
//! the socket is created at the start and given to its user at once, and begins to listen whenever its address is free.
//!
//! The start and its rehearsal call `open` once; a background monitor repeats it until nothing is missing. The NBD
//! socket is used by the shard, the event loop thread that serves volumes. It may be inherited from systemd or from the
//! daemon's previous process.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport};

use super::prepare::bind_refusal;
use crate::state::process_status::Need;
use twinblk_datapath::api::NbdTcp;
use twinblk_host::config::{Config, MetricsConfig};
use twinblk_net::binding;
use twinblk_net::certificates::Certificates;

/// Something that a daemon lacks, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shortfall {
    pub(crate) need: Need,
    pub(crate) cause: ErrorReport,
}

/// What a listener is for.
#[derive(Debug)]
pub(crate) enum Purpose {
    /// `is_default`: nobody has configured the address.
    Metrics { is_default: bool },
    Nbd {
        /// `None`: clear text.
        certificates: Option<Arc<Certificates>>,
        is_inherited: bool,
    },
}

/// A socket that listens, or will once [`Self::open`] succeeds.
#[derive(Debug)]
pub(crate) struct OptionalListener {
    purpose: Purpose,
    address: SocketAddr,
    socket: io::Result<TcpListener>,
    /// What the last [`Self::open`] could not get: the address, the certificates, or both.
    shortfalls: Vec<Shortfall>,
}

impl OptionalListener {
    /// The listener for metrics, unless they are switched off.
    pub(super) fn for_metrics(metrics: &MetricsConfig) -> Option<Self> {
        let is_default = !metrics.explicit;
        Some(Self::new(
            Purpose::Metrics { is_default },
            metrics.listen?,
            None,
        ))
    }

    /// The listener for NBD over TCP, if one is configured. `inherited` returns the socket that already listens at an
    /// address.
    pub(super) fn for_nbd(
        config: &Config,
        node: NodeId,
        inherited: impl FnOnce(SocketAddr) -> Option<TcpListener>,
    ) -> Option<Self> {
        let address = config.nbd.listen_of(node)?;
        let (socket, dir) = (inherited(address), config.nbd.tls_dir.as_deref());
        let purpose = Purpose::Nbd {
            certificates: dir.map(|dir| Arc::new(Certificates::unread(dir))),
            is_inherited: socket.is_some(),
        };
        Some(Self::new(purpose, address, socket))
    }

    fn new(purpose: Purpose, address: SocketAddr, inherited: Option<TcpListener>) -> Self {
        let socket = inherited.map_or_else(|| binding::unbound_tcp(address), Ok);
        Self {
            purpose,
            address,
            socket: socket.and_then(|it| it.set_nonblocking(true).map(|()| it)),
            shortfalls: Vec::new(),
        }
    }

    /// Tries to get what is still missing. `listen` is [`binding::listen_at`], or its rehearsal.
    pub(crate) fn open(&mut self, listen: impl FnOnce(&TcpListener, SocketAddr) -> io::Result<()>) {
        let lacks_address = match &self.socket {
            Ok(socket) => listen(socket, self.address)
                .err()
                .map(|error| self.lacks_address(&error)),
            Err(error) => Some(self.lacks_address(error)),
        };
        self.shortfalls = lacks_address
            .into_iter()
            .chain(self.read_certificates())
            .collect();
    }

    fn lacks_address(&self, error: &io::Error) -> Shortfall {
        let (need, protocol, key) = match self.purpose {
            Purpose::Metrics { .. } => (
                Need::MetricsAddress(self.address),
                "metrics",
                "metrics.listen",
            ),
            Purpose::Nbd { .. } => (Need::NbdAddress(self.address), "TCP, for NBD", "nbd.listen"),
        };
        let mut cause = bind_refusal(self.address, protocol, error);
        cause.next = vec![format!("give {key} another address")];
        if error.kind() == io::ErrorKind::AddrInUse {
            let port = self.address.port();
            cause.next.push(format!(
                "or stop the program that has it, which this shows: ss -ltnp sport = {port}"
            ));
        }
        Shortfall { need, cause }
    }

    /// Loads the TLS certificates if that has not succeeded yet. Returns the shortfall if it fails.
    fn read_certificates(&self) -> Option<Shortfall> {
        let certificates = self.certificates().filter(|it| it.has_no_certificates())?;
        let error = certificates.reload().err()?;
        let what = "there are no usable certificates for NBD over TCP";
        Some(Shortfall {
            need: Need::NbdCertificates(certificates.dir().to_owned()),
            cause: Code::NbdCertificates.error(what, error.to_string()),
        })
    }

    pub(crate) fn purpose(&self) -> &Purpose {
        &self.purpose
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Empty if it is open.
    pub(crate) fn shortfalls(&self) -> &[Shortfall] {
        &self.shortfalls
    }

    /// Whether this is the metrics listener on its default address. Nobody has configured it, so it is no problem if
    /// the address is taken, as by another node on this machine.
    pub(crate) fn is_default(&self) -> bool {
        matches!(self.purpose, Purpose::Metrics { is_default: true })
    }

    pub(crate) fn certificates(&self) -> Option<&Arc<Certificates>> {
        match &self.purpose {
            Purpose::Nbd { certificates, .. } => certificates.as_ref(),
            Purpose::Metrics { .. } => None,
        }
    }

    /// The socket, unless none could be created.
    pub(crate) fn into_socket(self) -> Option<TcpListener> {
        self.socket.ok()
    }

    /// A second handle of the socket, for the shard. `None` unless it is for NBD.
    pub(crate) fn nbd_tcp(&self, config: &Config) -> io::Result<Option<NbdTcp>> {
        let (Purpose::Nbd { is_inherited, .. }, Ok(socket)) = (&self.purpose, &self.socket) else {
            return Ok(None);
        };
        Ok(Some(NbdTcp {
            listener: socket.try_clone()?,
            certificates: self.certificates().cloned(),
            // With a single resource, clients may omit the export's name.
            has_default: config.resources.len() == 1,
            inherited: *is_inherited,
        }))
    }
}
