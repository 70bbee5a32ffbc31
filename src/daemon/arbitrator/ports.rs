//! The listening sockets of an arbitrator, the third voter, which may serve many clusters in one process.
//!
//! Clusters may name the same address. Each address is bound once, for TCP and UDP, and its [`Port`] is closed when the
//! last cluster that uses it is dropped.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::{Arc, Weak};

use nix::sys::socket::{setsockopt, sockopt};
use twinblk_api::ErrorReport;

use super::cluster::Cluster;
use crate::preflight::prepare;
use twinblk_net::binding;

/// Size of the UDP receive and send buffers, in bytes: some thousand datagrams. The usual 200 KiB would not hold a
/// burst from 200 clusters. Answers to a host that is off would fill the send buffer, too, while they wait for ARP.
const BUFFER_LEN: usize = 4 << 20;

/// The sockets of one address.
pub(super) struct Port {
    pub(super) address: SocketAddr,
    pub(super) listener: TcpListener,
    pub(super) datagrams: Arc<UdpSocket>,
}

/// The addresses that were bound.
#[derive(Default)]
pub(super) struct Ports(BTreeMap<SocketAddr, Weak<Port>>);

impl Ports {
    /// The sockets for an address that a cluster names. Binds it unless another cluster has it.
    pub(super) fn bind(
        &mut self,
        address: SocketAddr,
        how: binding::How,
    ) -> Result<Arc<Port>, ErrorReport> {
        self.0.retain(|_, port| port.strong_count() > 0);
        if let Some(port) = self.0.get(&address).and_then(Weak::upgrade) {
            return Ok(port);
        }
        let (listener, datagrams) = prepare::bind(address, how)?;
        enlarge(&datagrams);
        let port = Arc::new(Port {
            address,
            listener,
            datagrams: Arc::new(datagrams),
        });
        self.0.insert(address, Arc::downgrade(&port));
        Ok(port)
    }
}

/// The ports of these clusters, each once.
pub(super) fn ports_of<'c>(
    clusters: impl Iterator<Item = &'c Arc<Cluster>>,
) -> BTreeMap<SocketAddr, Arc<Port>> {
    let ports = clusters.flat_map(|cluster| &cluster.ports);
    ports.map(|port| (port.address, Arc::clone(port))).collect()
}

/// Sets both buffers to [`BUFFER_LEN`]. Only root may exceed the machine's limit. Smaller buffers only cause more
/// retransmissions.
fn enlarge(socket: &UdpSocket) {
    setsockopt(socket, sockopt::RcvBufForce, &BUFFER_LEN)
        .or_else(|_| setsockopt(socket, sockopt::RcvBuf, &BUFFER_LEN))
        .ok();
    setsockopt(socket, sockopt::SndBufForce, &BUFFER_LEN)
        .or_else(|_| setsockopt(socket, sockopt::SndBuf, &BUFFER_LEN))
        .ok();
}
