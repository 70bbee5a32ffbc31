//! Faults of a switch's ports: they go down, or other traffic fills their queues.

use std::io;
use std::net::{Ipv4Addr, UdpSocket};

use nix::sys::socket::{setsockopt, sockopt};

use super::chosen::tc;
use super::{Net, Network, ip, run};

/// The kernel doubles this, and then lets a socket queue about 28 full packets: 0.3 s at 1 Mbit/s.
const SEND_BUFFER_LEN: usize = 32 << 10;
/// More packets than that buffer takes.
const BURST_MAX: usize = 100;
const DISCARD_PORT: u16 = 9;

/// Other traffic to one host, behind which its packets wait for about 0.3 s. None is lost.
pub struct Congestion {
    socket: UdpSocket,
    net: Net,
    node: usize,
}

impl Congestion {
    /// Tops the queue up, which is due every 0.1 s. Returns whether it is full.
    pub fn fill(&self) -> bool {
        let send = |_| {
            self.socket
                .send_to(&[0; 1400], (self.net.host(self.node), DISCARD_PORT))
                .err()
        };
        let error = (0..BURST_MAX).find_map(send);
        error.is_some_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

impl Network {
    /// Takes the ports of these hosts down or up. Unlike with a loss, the hosts notice it.
    pub fn set_ports(&self, net: Net, nodes: &[usize], is_up: bool) -> io::Result<()> {
        let (name, state) = (net.name(), if is_up { "up" } else { "down" });
        let order = |node| format!("link set dev {name}{node} {state}\n");
        ip(&String::from_iter(nodes.iter().map(order)))
    }

    pub fn has_carrier(&self, net: Net, node: usize) -> io::Result<bool> {
        let shown = run(
            self.on_host(node).args(["ip", "link", "show", net.name()]),
            "",
        )?;
        Ok(shown.contains("LOWER_UP"))
    }

    /// Limits the port of a host to 1 Mbit/s with a long queue, until [`Self::relieve`] or [`Self::mend`].
    pub fn congest(&mut self, net: Net, node: usize) -> io::Result<Congestion> {
        let name = net.name();
        tc(&format!(
            "qdisc replace dev {name}{node} root tbf rate 1mbit burst 2kb limit 1mb\n"
        ))?;
        self.slow.push((net, node));
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.set_nonblocking(true)?;
        setsockopt(&socket, sockopt::SndBuf, &SEND_BUFFER_LEN)?;
        Ok(Congestion { socket, net, node })
    }

    /// Ends one congestion. Its port stays slow while another one lasts there.
    pub fn relieve(&mut self, congestion: Congestion) -> io::Result<()> {
        self.speed_up((congestion.net, congestion.node))
    }
}
