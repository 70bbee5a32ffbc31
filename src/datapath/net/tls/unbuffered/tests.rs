//! Tests [`UnbufferedTls`] in both roles against the buffered API of rustls, which older nodes use.

use std::io::{Read, Write};

use proptest::prelude::*;
use replicator::types::NodeId;
use rustls::{ClientConnection, ServerConnection};
use twinblk_host::config::Tls;
use twinblk_host::identity::authority::Authority;
use twinblk_host::identity::peers::{client_config, server_config};

use super::*;
use twinblk_net::security::testing::keys_of;

/// Both ends of a connection in memory.
struct Pair {
    ours: UnbufferedTls,
    theirs: rustls::Connection,
    /// Encrypted bytes on their way to our end.
    wire: Vec<u8>,
    /// Decrypted bytes that each end has received.
    at_ours: Vec<u8>,
    at_theirs: Vec<u8>,
}

impl Pair {
    /// Before the handshake. `record_len_max`: of the other end's records.
    fn new(we_listen: bool, record_len_max: Option<usize>) -> Self {
        let authority = Authority::new("lab", 5).unwrap();
        let keys = |node: NodeId| keys_of(&authority, 5, node, Tls::Required).peers(node.peer());
        let mut server = server_config(&keys(NodeId::A)).unwrap();
        let (mut client, name) = client_config(&keys(NodeId::B), NodeId::A.index()).unwrap();
        let (ours, mut theirs) = if we_listen {
            client.max_fragment_size = record_len_max;
            let theirs = ClientConnection::new(Arc::new(client), name).unwrap();
            let ours = UnbufferedTls::server(server).unwrap();
            (ours, rustls::Connection::Client(theirs))
        } else {
            server.max_fragment_size = record_len_max;
            let theirs = ServerConnection::new(Arc::new(server)).unwrap();
            let ours = UnbufferedTls::client(client, name).unwrap();
            (ours, rustls::Connection::Server(theirs))
        };
        theirs.set_buffer_limit(None);
        Self {
            ours,
            theirs,
            wire: Vec::new(),
            at_ours: Vec::new(),
            at_theirs: Vec::new(),
        }
    }

    fn connected(we_listen: bool) -> Self {
        let mut pair = Self::new(we_listen, None);
        pair.settle(usize::MAX).unwrap();
        assert!(!pair.ours.is_handshaking() && pair.ours.peer_certificate().is_some());
        pair
    }

    fn say(&mut self, bytes: &[u8]) {
        self.theirs.writer().write_all(bytes).unwrap();
        self.fetch();
    }

    fn fetch(&mut self) {
        while self.theirs.wants_write() {
            self.theirs.write_tls(&mut self.wire).unwrap();
        }
    }

    /// Moves bytes until nothing moves, `cut` at a time towards our end, which sends after each of them.
    fn settle(&mut self, cut: usize) -> Result<(), Error> {
        loop {
            self.fetch();
            let mut arrived: Vec<u8> = self.wire.drain(..cut.min(self.wire.len())).collect();
            let mut start = 0;
            while start < arrived.len() {
                let inside = |bytes: &[u8]| self.at_ours.extend_from_slice(bytes);
                let taken = self.ours.open(&mut arrived[start..], inside)?;
                assert!(taken > 0);
                start += taken;
            }
            if self.send().unwrap() == 0 && arrived.is_empty() {
                return Ok(());
            }
        }
    }

    /// Sends a round, and returns its length, or the error of the other end.
    fn send(&mut self) -> Result<usize, Error> {
        let mut queue = SendQueue::default();
        self.ours.seal(&mut queue);
        assert!(!self.ours.has_crashed());
        let batch = queue.begin_send().unwrap_or_default();
        for piece in batch.slices(0) {
            let mut rest = &piece[..];
            while !rest.is_empty() && self.theirs.read_tls(&mut rest).unwrap() > 0 {
                self.theirs.process_new_packets()?;
                // It ends with an error when nothing more has arrived.
                self.theirs.reader().read_to_end(&mut self.at_theirs).ok();
            }
        }
        Ok(batch.len())
    }
}

fn pattern(len: usize, seed: u8) -> Vec<u8> {
    (0..=250).cycle().skip(seed.into()).take(len).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Short records cut the messages of the handshake, too. Either side may change its keys at any time, and
    /// rustls does after 2^24 records.
    #[test]
    fn any_cut_of_any_conversation_says_the_same(
        we_listen in any::<bool>(),
        record_len_max in prop::option::of(32_usize..600),
        cut in prop_oneof![7_usize..40, 40_usize..40_000, Just(usize::MAX)],
        steps in prop::collection::vec((0_usize..50_000, 0_usize..50_000, 0..3_u8), 1..5),
    ) {
        let mut pair = Pair::new(we_listen, record_len_max);
        let (mut said, mut answered) = (Vec::new(), Vec::new());
        for (seed, (question, answer, then)) in (1..).zip(steps) {
            said.extend(pattern(question, seed));
            pair.say(&pattern(question, seed));
            let answer = pattern(answer, seed + 100);
            let (head, body) = answer.split_at(answer.len().min(56));
            pair.ours.push(head);
            pair.ours.push_shared(body.to_vec().into());
            answered.extend(answer);
            if then > 0 {
                pair.settle(cut).unwrap();
            }
            if then > 1 {
                pair.theirs.refresh_traffic_keys().unwrap();
            }
        }
        pair.settle(cut).unwrap();
        prop_assert!(pair.at_ours == said && pair.at_theirs == answered);
        prop_assert!(pair.ours.unfinished.is_empty());
    }

    #[test]
    fn a_changed_bit_ends_the_connection_with_an_alert(
        we_listen in any::<bool>(),
        cut in prop_oneof![100_usize..5_000, Just(usize::MAX)],
        at in 5_usize..5_000 + RECORD_OVERHEAD,
        bit in 0_u8..8,
    ) {
        let mut pair = Pair::connected(we_listen);
        pair.say(&pattern(5_000, 9));
        pair.say(b"a sound record behind it");
        let sound = pair.wire.split_off(5_000 + RECORD_OVERHEAD);
        pair.wire[at] ^= 1 << bit;
        prop_assert_eq!(pair.settle(cut), Err(Error::DecryptError));
        pair.ours.push(b"too late");
        let alert = Error::AlertReceived(rustls::AlertDescription::BadRecordMac);
        prop_assert_eq!(pair.send(), Err(alert));
        pair.wire = sound;
        pair.settle(cut).unwrap();
        prop_assert!(pair.at_ours.is_empty() && pair.at_theirs.is_empty());
    }

    #[test]
    fn garbage_never_gets_inside(body in prop::collection::vec(any::<u8>(), 0..400), kind in 20_u8..24) {
        let mut pair = Pair::new(true, None);
        let len = u16::try_from(body.len() / 2).unwrap().to_be_bytes();
        let mut wire = [&[kind, 3, 3][..], &len[..], &body[..]].concat();
        let mut start = 0;
        while start < wire.len() {
            let opened = pair.ours.open(&mut wire[start..], |_| unreachable!());
            start += opened.unwrap_or(wire.len());
        }
        pair.ours.seal(&mut SendQueue::default());
        prop_assert!(pair.ours.is_handshaking() && !pair.ours.has_crashed());
    }
}

/// Story: a broken caller announces a hello of 60 KiB, and sends one byte of it in each record.
#[test]
fn an_unfinished_handshake_takes_bounded_memory() {
    let mut tls = Pair::new(true, None).ours;
    let mut hello = [22, 3, 1, 0, 4, 1, 0, 240, 0];
    assert_eq!(tls.open(&mut hello, |_| unreachable!()), Ok(9));
    let mut results = (0..20_000).map(|_| tls.open(&mut [22, 3, 1, 0, 1, 0], |_| unreachable!()));
    assert!(results.any(|it| it.is_err()));
    assert!(tls.unfinished.capacity() <= UNFINISHED_LEN_MAX && !tls.has_crashed());
}

#[test]
fn a_round_has_full_records_and_a_bounded_length() {
    let mut pair = Pair::connected(true);
    pair.ours.push(b"header");
    pair.ours.push_shared(pattern(1 << 20, 1).into());
    let overhead = ROUND_BYTES_MAX / RECORD_BYTES_MAX * RECORD_OVERHEAD;
    assert_eq!(pair.send(), Ok(ROUND_BYTES_MAX + overhead));
    assert!(pair.ours.has_waiting());
}

#[test]
fn data_before_the_end_arrive_and_later_bytes_are_ignored() {
    for cut in [3, usize::MAX] {
        let mut pair = Pair::connected(false);
        pair.say(b"last words");
        pair.theirs.send_close_notify();
        pair.fetch();
        pair.wire.extend_from_slice(b"more");
        pair.settle(cut).unwrap();
        assert!(pair.ours.has_ended());
        assert_eq!(pair.at_ours, b"last words");
    }
}

/// The thread goes on with its other links, so it must not see the panic.
#[test]
fn a_panic_ends_one_connection() {
    let mut pair = Pair::connected(true);
    pair.say(b"frame");
    let bug = |_: &[u8]| panic!("a bug, for the test that wants one");
    assert!(pair.ours.open(&mut pair.wire, bug).is_err() && pair.ours.has_crashed());
    pair.ours.push(b"answer");
    let mut queue = SendQueue::default();
    pair.ours.seal(&mut queue);
    assert!(queue.is_empty());
}
