//! Data links within TLS.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use replicator::io::clock;
use replicator::protocol::{
    PREAMBLE_REPLY_LEN, Preamble, PreambleReply, PreambleStatus, Purpose, SecurePreamble,
    VersionRange,
};
use replicator::types::{NodeId, ResourceId, SessionId};
use rustls::Connection;

use super::clients::pattern;
use super::pair::Pair;
use super::rig::{TIMEOUT, backends};
use super::tap::{Tap, play};
use twinblk_host::config::Tls;
use twinblk_host::identity::authority::Authority;
use twinblk_net::security::Security;
use twinblk_net::security::testing::keys_of;
use twinblk_net::wire::Wire;

const CLUSTER: u64 = 0xc1;

fn preamble(resource: ResourceId) -> Preamble {
    Preamble {
        versions: VersionRange::OURS,
        cluster: CLUSTER,
        resource,
        from: NodeId::B,
        session: SessionId(5),
    }
}

fn opening() -> SecurePreamble {
    SecurePreamble {
        versions: VersionRange::SECURE,
        cluster: CLUSTER,
        from: NodeId::B,
        to: NodeId::A,
        purpose: Purpose::Link,
    }
}

fn reply(stream: &mut impl Read) -> std::io::Result<PreambleStatus> {
    let mut reply = [0; PREAMBLE_REPLY_LEN];
    stream.read_exact(&mut reply)?;
    Ok(PreambleReply::parse(&reply).unwrap().status)
}

/// What is mirrored, resynchronised and read within TLS is what was written, however large.
#[test]
fn a_pair_mirrors_within_tls() {
    for backend in backends() {
        let authority = Authority::new("lab", 5).unwrap();
        let security = |node| Some(keys_of(&authority, 5, node, Tls::Required));
        let mut pair = Pair::start_with(backend, [security(NodeId::A), security(NodeId::B)]);
        let mut guest = pair.a.client();
        guest.write(1 << 20, &pattern(3 << 20, 1));
        pair.add_b();
        for (nr, len) in (0_u8..).zip([512, 4096, 12_288, 1 << 20]) {
            guest.write(u64::from(nr) * (2 << 20), &pattern(len, nr));
        }
        guest.flush();
        assert!(pair.a.image() == pair.b.image(), "both hold the same");
    }
}

/// Only the peer can reach an engine; nobody else can, with or without a certificate of the cluster.
#[test]
fn a_link_within_tls_is_the_peers_and_nobody_elses() {
    let backend = backends()[0];
    let authority = Authority::new("lab", 5).unwrap();
    let security = |node| keys_of(&authority, 5, node, Tls::Required);
    let (a, b) = (security(NodeId::A), security(NodeId::B));
    let mut pair = Pair::start_with(backend, [Some(a), Some(Arc::clone(&b))]);
    let address = pair.address;
    let dial = || {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    };
    let mut clear = dial();
    clear.write_all(&preamble(ResourceId(1)).encode()).unwrap();
    assert_eq!(reply(&mut clear).unwrap(), PreambleStatus::Tls);
    assert_eq!(clear.read(&mut [0; 8]).unwrap_or(0), 0, "and it ends");

    let within = |security: &Security| {
        let mut stream = dial();
        stream.write_all(&opening().encode()).unwrap();
        assert_eq!(reply(&mut stream).unwrap(), PreambleStatus::Accepted);
        let client = security.peers(NodeId::A).call(NodeId::A.index()).unwrap();
        let deadline = clock::now().plus(TIMEOUT);
        let mut wire = Wire::Clear(stream).secure(Connection::Client(client), deadline)?;
        wire.write_all(&preamble(ResourceId(77)).encode())?;
        reply(&mut wire)
    };
    assert_eq!(within(&b).unwrap(), PreambleStatus::Resource, "the peer");
    let arbitrator = security(NodeId::ARBITRATOR);
    assert!(within(&arbitrator).is_err(), "another node of the cluster");
    let foreign = Authority::new("lab", 5).unwrap();
    let foreign = keys_of(&foreign, 5, NodeId::B, Tls::Required);
    assert!(within(&foreign).is_err(), "another authority");

    let mut garbage = dial();
    garbage.write_all(&opening().encode()).unwrap();
    assert_eq!(reply(&mut garbage).unwrap(), PreambleStatus::Accepted);
    garbage.write_all(&pattern(300 << 10, 3)).ok();
    // An alert at most, then the end.
    let mut rest = Vec::new();
    garbage.read_to_end(&mut rest).ok();
    assert!(rest.len() < 64, "{rest:?}");
    // None of these connections keeps the peer out.
    pair.add_b();
}

/// Story: an attacker between the hosts records a session in which a block is written. After the guest has written the
/// block again, he sends the recording: to the node that listens, into the running session, and to the node that dials.
#[test]
fn a_recorded_session_that_is_sent_again_changes_nothing() {
    const LEN: usize = 8192;
    let authority = Authority::new("lab", 5).unwrap();
    let keys = [NodeId::A, NodeId::B].map(|node| Some(keys_of(&authority, 5, node, Tls::Required)));
    let mut tap = None;
    let route = |[a, _]: [_; 2]| [tap.insert(Tap::before(a)).address; 2];
    let mut pair = Pair::routed(backends()[0], keys, |_| {}, route);
    let tap = tap.unwrap();
    pair.add_b();
    let mut guest = pair.a.client();
    let (old, new) = (pattern(LEN, 1), pattern(LEN, 2));
    let calls = tap.calls();
    let call = calls.last().unwrap();
    let before_the_write = call.to_caller.recorded().len();
    guest.write(0, &old);
    guest.flush();
    let (of_a, of_b) = (call.to_caller.recorded(), call.to_listener.recorded());
    let the_write = &of_a[before_the_write..];
    assert!(the_write.len() > LEN, "the write was recorded");
    guest.write(0, &new);
    guest.flush();
    let image = pair.a.image();
    let is_unchanged = |pair: &Pair| pair.a.image() == image && pair.b.image() == image;
    assert!(image[..LEN] == new && is_unchanged(&pair));

    // On a connection of his own. The real one would be replaced if A took him for B.
    play(TcpStream::connect(pair.address).unwrap(), &of_b);
    guest.flush();
    assert!(is_unchanged(&pair), "after a replay to A");
    assert_eq!(tap.calls().len(), calls.len(), "the session went on");
    assert!(
        !of_a.windows(64).any(|bytes| *bytes == old[..64]),
        "the data can be read"
    );

    // Within the session, which ends as it would if he cut it. B dials again, and gets all that A once sent.
    tap.answer_with(Some(of_a.clone()));
    call.to_caller.send(the_write);
    tap.wait_played();
    pair.b.settle();
    assert!(is_unchanged(&pair), "after a replay to B");

    tap.answer_with(None);
    guest.write(0, &pattern(LEN, 3));
    guest.flush();
    assert!(pair.b.image()[..LEN] == pattern(LEN, 3), "both go on");
}
