//! TCP clients that close with more unread data than there is room for: the end of their stream is behind it and
//! cannot be seen.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use nbd_frontend::ClientCommand;
use nix::sys::socket::{setsockopt, sockopt};
use replicator::engine::{AdminRequest, HeldReason, Input};

use super::faulty::Faults;
use super::rig::{Guest, Node, Register};
use test_common::TestDir;

/// Requests that a session takes before it reads no further.
const TAKEN: usize = 128;
/// Requests that a client sends: far more than [`TAKEN`], and than the receive buffer holds.
const SENT: u64 = 400;
const LEN: usize = 512;

/// Writes every block with a request of its own, beginning at `first` and wrapping around.
fn write_all(guest: &mut Guest, byte: u8, first: usize) {
    for nr in (0..SENT).map(|nr| (nr + first as u64) % SENT) {
        guest.submit(ClientCommand::Write {
            offset: nr * LEN as u64,
            data: &[byte; LEN],
            fua: false,
        });
    }
    guest.send();
}

/// Takes the answers to [`write_all`]; returns the blocks that do not hold `byte` in the end.
fn lost_by(guest: &mut Guest, byte: u8) -> Vec<usize> {
    for _ in 0..SENT {
        assert_eq!(guest.next_reply().unwrap().result, Ok(Vec::new()));
    }
    guest.flush();
    let found = guest.read(0, u32::try_from(SENT).unwrap() * 512);
    let blocks = found.chunks(LEN).enumerate();
    let others = blocks.filter(|(_, block)| block.iter().any(|it| *it != byte));
    others.map(|(nr, _)| nr).collect()
}

fn on_a_primary(test: impl FnOnce(&mut Node, &Faults, SocketAddr)) {
    let faults = Arc::new(Faults::default());
    let dir = Arc::new(TestDir::new("shard"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    // Each connection inherits this length of its receive buffer.
    setsockopt(&listener, sockopt::RcvBuf, &4096).unwrap();
    let address = listener.local_addr().unwrap();
    let mut node = Node::reached_by_tcp(&dir, faults.surroundings(), listener);
    node.create();
    node.up();
    Register::new().activate(&mut node, |_| {});
    test(&mut node, &faults, address);
}

/// The first answers show that the first client is gone while the newcomer still waits.
#[test]
fn a_newcomer_by_tcp_is_served_behind_all_that_one_sent_who_had_left() {
    on_a_primary(|node, faults, address| {
        let mut first = Guest::connect_by_tcp(address).unwrap();
        faults.hold(true);
        write_all(&mut first, 1, 0);
        node.wait_engine(|engine| engine.inflight >= TAKEN);
        drop(first);
        let second = std::thread::spawn(move || {
            let mut second = Guest::connect_by_tcp(address).unwrap();
            // The first client's unread writes would come next, and to these blocks.
            write_all(&mut second, 2, TAKEN);
            lost_by(&mut second, 2)
        });
        node.settle();
        faults.hold(false);
        node.wake();
        assert_eq!(second.join().unwrap(), Vec::<usize>::new());
    });
}

/// The answers show that only after the newcomer has waited in vain and is served.
#[test]
fn who_may_have_left_before_a_newcomer_by_tcp_is_not_read_on_behind_it() {
    for is_suspended in [false, true] {
        on_a_primary(|node, faults, address| {
            let mut first = Guest::connect_by_tcp(address).unwrap();
            if is_suspended {
                node.input(Input::Admin(AdminRequest::SuspendIo));
                node.wait_engine(|engine| engine.held == Some(HeldReason::User));
            }
            faults.hold(!is_suspended);
            write_all(&mut first, 1, 0);
            node.wait_engine(|engine| engine.inflight >= TAKEN);
            drop(first);
            let mut second = Guest::connect_by_tcp(address).unwrap();
            // The first client's unread writes would come next, and to these blocks.
            write_all(&mut second, 2, TAKEN);
            node.wait_engine(|engine| engine.inflight >= 2 * TAKEN);
            faults.hold(false);
            node.wake();
            if is_suspended {
                node.input(Input::Admin(AdminRequest::ResumeIo));
            }
            node.wait_state(|state| state.nbd_clients.len() == 1);
            assert_eq!(lost_by(&mut second, 2), Vec::<usize>::new());
        });
    }
}

/// The first client was there all the time, and as busy: it loses nothing because of the newcomer.
#[test]
fn a_client_by_tcp_that_was_passed_and_lives_is_read_on() {
    on_a_primary(|node, faults, address| {
        let mut first = Guest::connect_by_tcp(address).unwrap();
        faults.hold(true);
        write_all(&mut first, 1, 0);
        node.wait_engine(|engine| engine.inflight >= TAKEN);
        let mut second = Guest::connect_by_tcp(address).unwrap();
        faults.hold(false);
        node.wake();
        assert_eq!(lost_by(&mut first, 1), Vec::<usize>::new());
        second.flush();
    });
}
