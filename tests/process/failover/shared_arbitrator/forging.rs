//! No cluster of an arbitrator can speak for another.

use std::io::{self, Read, Write};
use std::net::{TcpStream, UdpSocket};

use replicator::protocol::{
    PREAMBLE_REPLY_LEN, PreambleReply, PreambleStatus, Purpose, RelayPreamble, SecurePreamble,
    VersionRange,
};
use replicator::types::{Ballot, NodeId, ResourceId, VoterId};
use rustls::Connection;
use twinblk_host::identity::peers::PeerTls;
use twinblk_host::identity::sealing::named_cluster;
use twinblk_host::identity::stream::SecureStream;
use twinblk_quorum::controller::wire::message::Part;
use twinblk_quorum::controller::{Datagram, Header, Versions};

use super::arbitrator::{Arbitrator, TIMEOUT, key, seals};
use crate::support::cluster::NAMES;
use crate::support::programs::occupy;

const X: usize = 0;
const Y: usize = 1;

/// A Prepare of host A in the name of the cluster `named`. It is sealed with the keys of `sealed_by`, if any.
pub(super) fn prepare(named: usize, sealed_by: Option<usize>, round: u32) -> Vec<u8> {
    let header = Header {
        version: Versions::OURS.newest,
        speaks: Versions::OURS,
        cluster: key(named),
        from: NodeId::A,
        to: NodeId::ARBITRATOR,
        boot_id: 1,
        voter: VoterId(1),
        incarnation: 1,
        seq: round.into(),
    };
    let ballot = Ballot {
        round,
        node: NodeId::A.raw(),
        incarnation: 1,
    };
    let resource = ResourceId(0x78);
    let parts = vec![Part::Prepare { resource, ballot }];
    let mut bytes = Datagram { header, parts }.encode();
    if let Some(cluster) = sealed_by {
        seals(cluster, NodeId::A).seal(NodeId::ARBITRATOR, &mut bytes);
    }
    bytes
}

/// Story: the keys of cluster X have leaked. The thief has the address of a host of Y, too, and knows its resource.
#[test]
fn the_keys_of_one_cluster_give_no_vote_and_no_call_in_another() {
    let mut arbitrator = Arbitrator::new(2);
    arbitrator.start();
    arbitrator.wait("both are served", || {
        arbitrator.serves(X) && arbitrator.serves(Y)
    });
    let socket = occupy(|| UdpSocket::bind(arbitrator.address(NodeId::A)));
    socket
        .connect(arbitrator.address(NodeId::ARBITRATOR))
        .unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let is_promised = |cluster, round| {
        socket
            .send(&prepare(cluster, Some(cluster), round))
            .unwrap();
        next_vote(&socket, cluster, round)
    };

    // If one of these counted, Y's lower ballot would be refused.
    socket.send(&prepare(Y, Some(X), 30)).unwrap();
    socket.send(&prepare(Y, None, 31)).unwrap();
    assert!(is_promised(X, 32));
    assert!(is_promised(Y, 10));
    assert!(!is_promised(X, 11), "as it is within one cluster");
    arbitrator.wait("the forgery is logged", || {
        let log = arbitrator.log();
        log.contains("cluster lab1: kvm-a has keys of another cluster")
    });

    let call = |keys, opened, asked| call(&arbitrator, keys, [opened, asked]).ok();
    assert_eq!(call(X, X, X), Some(PreambleStatus::Accepted));
    assert_eq!(call(Y, Y, Y), Some(PreambleStatus::Accepted));
    assert_eq!(call(X, Y, Y), None);
    assert_eq!(call(X, X, Y), Some(PreambleStatus::Cluster));
}

/// Whether the next vote is a promise. Panics unless it is for this cluster and round.
fn next_vote(socket: &UdpSocket, cluster: usize, round: u32) -> bool {
    let mut buffer = [0; 2048];
    loop {
        let len = socket.recv(&mut buffer).unwrap();
        let named = [X, Y]
            .into_iter()
            .find(|it| named_cluster(&buffer[..len]) == Some(key(*it)));
        let inside = seals(named.unwrap(), NodeId::A)
            .open(&buffer[..len])
            .unwrap();
        let (ballot, is_promise) = match Datagram::decode(inside).unwrap().parts[..] {
            // The answer to what it does not understand.
            [] => continue,
            [Part::Promise { ballot, .. }] => (ballot, true),
            [Part::Nack { ballot, .. }] => (ballot, false),
            ref other => panic!("{other:?}"),
        };
        assert_eq!((named, ballot.round), (Some(cluster), round));
        return is_promise;
    }
}

/// Calls as host A with the certificate of the cluster `keys`. Names one cluster before TLS, and one within it.
fn call(
    arbitrator: &Arbitrator,
    keys: usize,
    [opened, asked]: [usize; 2],
) -> io::Result<PreambleStatus> {
    let (from, to) = (NodeId::A, NodeId::ARBITRATOR);
    let mut socket = TcpStream::connect(arbitrator.address(to)).unwrap();
    let opening = SecurePreamble {
        versions: VersionRange::SECURE,
        cluster: key(opened),
        from,
        to,
        purpose: Purpose::Call,
    };
    let tls = PeerTls::new(&arbitrator.keys(keys, from), NAMES).unwrap();
    let connection = Connection::Client(tls.call(to.index()).unwrap());
    assert_eq!(
        exchange(&mut socket, &opening.encode())?,
        PreambleStatus::Accepted
    );
    let mut stream = SecureStream::new(connection, socket, || TIMEOUT)?;
    let relay = RelayPreamble {
        versions: VersionRange::RELAY,
        cluster: key(asked),
        from,
        to,
        may_change: true,
        uid: 0,
    };
    exchange(&mut stream, &relay.encode())
}

fn exchange(stream: &mut (impl Read + Write), preamble: &[u8]) -> io::Result<PreambleStatus> {
    stream.write_all(preamble)?;
    stream.flush()?;
    let mut reply = [0; PREAMBLE_REPLY_LEN];
    stream.read_exact(&mut reply)?;
    Ok(PreambleReply::parse(&reply).unwrap().status)
}
