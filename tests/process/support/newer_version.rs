//! A network in which nodes appear to run a newer program. There is no such program yet, so their messages
//! are changed on the way into what a later version would send.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::{fs, thread};

use replicator::protocol::PREAMBLE_LEN;
use testkit::ports::bind_pair;
use testkit::scratch::system;
use twinblk_quorum::controller::DATAGRAM_LEN_MAX;
use twinblk_quorum::controller::wire::header::HEADER_LEN;

use crate::support::cluster::{Cluster, NAMES};

/// The program that a node appears to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Program {
    /// Speaks one version more than this program, and adds a field that this one does not know.
    Next = 1,
    /// Has no version of datagrams in common with this program.
    Foreign = 2,
}

/// The running network; its threads end with the tests.
pub(crate) struct Network {
    programs: Arc<[AtomicU8; 3]>,
}

impl Network {
    /// Puts the network between the nodes of a cluster that does not run yet: each node reaches each of the
    /// others by a separate proxy.
    pub(crate) fn between(cluster: &Cluster) -> Self {
        let programs = Arc::new([const { AtomicU8::new(0) }; 3]);
        for (node, name) in NAMES.iter().enumerate() {
            let own = cluster.dir.join(format!("etc-{name}"));
            system("cp -r", &[&cluster.dir.join("etc"), &own]).unwrap();
            let file = own.join("twinblk.toml");
            let mut text = fs::read_to_string(&file).unwrap();
            for other in (0..3).filter(|other| *other != node) {
                let to = SocketAddr::from((Ipv4Addr::LOCALHOST, cluster.ports[other]));
                let door = open_door((node, other), to, &programs);
                text = text.replace(&format!("\"{to}\""), &format!("\"{door}\""));
            }
            fs::write(&file, text).unwrap();
        }
        Self { programs }
    }

    /// Lets `node` appear to run `program` from now on.
    pub(crate) fn install(&self, node: usize, program: Program) {
        self.programs[node].store(program as u8, Ordering::SeqCst);
    }
}

/// Opens a proxy by which node `from` reaches node `other`, which listens at `to`.
fn open_door(
    (from, other): (usize, usize),
    to: SocketAddr,
    programs: &Arc<[AtomicU8; 3]>,
) -> SocketAddr {
    let (door, tcp, udp) = bind_pair(Ipv4Addr::LOCALHOST.into()).unwrap();
    let of_udp = Arc::clone(programs);
    thread::spawn(move || {
        let mut buffer = [0; 2 * DATAGRAM_LEN_MAX];
        loop {
            // A datagram that cannot be sent counts as lost, which nodes must tolerate.
            if let Ok((len, _)) = udp.recv_from(&mut buffer) {
                let [by, for_whom] = [from, other].map(|it| of_udp[it].load(Ordering::SeqCst));
                udp.send_to(&carried(by, for_whom, &buffer[..len]), to).ok();
            }
        }
    });
    let of_tcp = Arc::clone(programs);
    thread::spawn(move || {
        for near in tcp.incoming().flatten() {
            let program = of_tcp[from].load(Ordering::SeqCst);
            thread::spawn(move || carry(near, to, program));
        }
    });
    door
}

/// Changes a datagram into what program `by` would have sent, and `for_whom` would receive.
fn carried(by: u8, for_whom: u8, datagram: &[u8]) -> Vec<u8> {
    let mut bytes = datagram.to_vec();
    if by == Program::Next as u8 {
        bytes[8] += 1;
        let unknown = b"\xee\x05\0newer";
        if bytes.len() + unknown.len() <= DATAGRAM_LEN_MAX {
            bytes.splice(HEADER_LEN..HEADER_LEN, *unknown);
        }
    } else if [by, for_whom].contains(&(Program::Foreign as u8)) {
        for at in [4, 7, 8] {
            bytes[at] += 1;
        }
    }
    let crc = crc32c::crc32c_append(
        crc32c::crc32c(&bytes[..HEADER_LEN - 4]),
        &bytes[HEADER_LEN..],
    );
    bytes[HEADER_LEN - 4..HEADER_LEN].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Passes a connection on, and changes the versions in its first bytes.
fn carry(mut near: TcpStream, to: SocketAddr, program: u8) -> io::Result<()> {
    let mut far = TcpStream::connect(to)?;
    for stream in [&near, &far] {
        stream.set_nodelay(true)?;
    }
    let mut preamble = [0; PREAMBLE_LEN];
    near.read_exact(&mut preamble)?;
    if preamble.starts_with(b"twinblkL") && program != 0 {
        preamble[10] += 1;
        let crc = crc32c::crc32c(&preamble[..PREAMBLE_LEN - 4]);
        preamble[PREAMBLE_LEN - 4..].copy_from_slice(&crc.to_le_bytes());
    }
    far.write_all(&preamble)?;
    let (back_from, back_to) = (far.try_clone()?, near.try_clone()?);
    thread::spawn(move || pass(back_from, back_to));
    pass(near, far);
    Ok(())
}

fn pass(mut from: TcpStream, mut to: TcpStream) {
    io::copy(&mut from, &mut to).ok();
    // If one direction ends, both do.
    for stream in [from, to] {
        stream.shutdown(Shutdown::Both).ok();
    }
}
