//! Finds out whether a network path to another node is an MTU black hole: it carries small packets, but drops large
//! ones.
//!
//! If the hosts send jumbo frames and a switch between them drops those, heartbeats and handshakes pass, and
//! replication hangs. So [`probe`] makes TCP connections to the other daemon and sends a *preamble*, the short header
//! that opens every connection, once alone and once padded to [`PROBE_LEN`]. The preamble is one that the daemon
//! refuses, and the refusal proves that the bytes have arrived. This needs no TLS, whose own handshake may be too large
//! for such a path, and every version answers it.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use replicator::io::clock;
use replicator::protocol::{
    PREAMBLE_LEN, PREAMBLE_REPLY_LEN, Preamble, PreambleReply, RelayPreamble, VersionRange,
};
use replicator::types::{NodeId, ResourceId, SessionId};
use twinblk_api::Passage;

use super::dial::{dial, words};
use super::wire::Wire;

/// The resource that a probe of a host names. No node has it, so every version answers with a refusal.
pub const PROBED_RESOURCE: ResourceId = ResourceId(0);

/// Bytes of a large probe: its first segment is as large as the path's MTU allows, jumbo frames included.
pub const PROBE_LEN: usize = 10 << 10;

/// Enough for three retransmissions. With `tcp_mtu_probing`, TCP hides a black hole after the fourth.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A path counts as open if one of this many tries succeeds, so that a lost packet or a busy daemon is not taken for a
/// black hole.
const TRIES: usize = 3;

/// An answered probe.
#[derive(Clone, Copy)]
struct AnsweredProbe {
    /// The time of the connect, which the other kernel answers.
    round_trip: Duration,
    mtu: Option<u32>,
}

/// Probes the address `to` of the node `target`, from the address `from`.
pub fn probe(cluster: u64, target: NodeId, from: Option<SocketAddr>, to: SocketAddr) -> Passage {
    let preamble = refused_preamble(cluster, target);
    passage(|len| {
        let mut bytes = preamble.to_vec();
        bytes.resize(len, 0);
        send(&bytes, from, to)
    })
}

/// A preamble that `target` answers with a refusal. A host gets that of a replication connection, since it accepts no
/// padding after the preamble of a relayed request. The arbitrator gets that of a relayed request, since it does not
/// answer replication connections.
fn refused_preamble(cluster: u64, target: NodeId) -> [u8; PREAMBLE_LEN] {
    match target.is_data() {
        true => Preamble {
            versions: VersionRange::LINK,
            cluster,
            resource: PROBED_RESOURCE,
            from: target.peer(),
            session: SessionId(0),
        }
        .encode(),
        false => RelayPreamble {
            versions: VersionRange::RELAY,
            cluster,
            from: target,
            to: target,
            may_change: false,
            uid: 0,
        }
        .encode(),
    }
}

/// Connects, sends `bytes`, and waits for the reply to the preamble.
fn send(bytes: &[u8], from: Option<SocketAddr>, to: SocketAddr) -> io::Result<AnsweredProbe> {
    let begun = clock::now();
    let deadline = begun.plus(ANSWER_TIMEOUT);
    let stream = dial(from, to, false, deadline)?;
    let answered = AnsweredProbe {
        round_trip: clock::now().since(begun),
        mtu: (getsockopt(&stream, sockopt::IpMtu).ok()).and_then(|mtu| u32::try_from(mtu).ok()),
    };
    stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
    let mut wire = Wire::Clear(stream);
    wire.write_all(bytes)?;
    let mut reply = [0; PREAMBLE_REPLY_LEN];
    wire.read_until(&mut reply, deadline)?;
    PreambleReply::parse(&reply).map_err(io::Error::other)?;
    Ok(answered)
}

/// Alternates small and large probes, and classifies the path. `send` makes one probe of the given length. `lost`
/// counts the tries in which the small probe was answered and the large one was not.
fn passage(mut send: impl FnMut(usize) -> io::Result<AnsweredProbe>) -> Passage {
    let (mut lost, mut mtu, mut why) = (0, None, String::new());
    for _ in 0..TRIES {
        match send(PREAMBLE_LEN).map(|small| (small, send(PROBE_LEN))) {
            Ok((small, Ok(large))) => {
                // The first connect may wait for ARP.
                let round_trip_seconds = small.round_trip.min(large.round_trip).as_secs_f64();
                return Passage::Open { round_trip_seconds };
            }
            Ok((small, Err(_))) => (lost, mtu) = (lost + 1, small.mtu),
            Err(error) => why = words(&error),
        }
    }
    // A single loss also happens if the other node dies between the two probes.
    match lost {
        0 | 1 => Passage::Closed { why },
        _ => Passage::LargePacketsLost { mtu },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each probe: a small or large one that is answered, or `-` for none.
    fn after(answers: &str) -> Passage {
        let mut answers = answers.chars();
        let found = passage(|len| match (answers.next().unwrap(), len) {
            ('s', PREAMBLE_LEN) | ('L', PROBE_LEN) => Ok(AnsweredProbe {
                round_trip: Duration::from_secs(1),
                mtu: Some(9000),
            }),
            ('-', _) => Err(io::ErrorKind::TimedOut.into()),
            other => panic!("{other:?}"),
        });
        assert_eq!(answers.next(), None);
        found
    }

    #[test]
    fn only_repeated_losses_between_answered_small_packets_are_a_black_hole() {
        for answers in ["sL", "s-sL", "--sL", "s-s-sL"] {
            assert!(matches!(after(answers), Passage::Open { .. }), "{answers}");
        }
        for answers in ["s-s-s-", "s--s-"] {
            let mtu = Some(9000);
            assert_eq!(after(answers), Passage::LargePacketsLost { mtu });
        }
        for answers in ["---", "s---"] {
            let why = "no answer in time".to_owned();
            assert_eq!(after(answers), Passage::Closed { why });
        }
    }
}
