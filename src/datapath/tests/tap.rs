//! An attacker between the hosts, who passes all connections on, records them, and can send recordings again.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread;

use super::rig::TIMEOUT;

/// Listens in the place of a node.
pub(super) struct Tap {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
    played: Receiver<()>,
}

#[derive(Default)]
struct State {
    calls: Vec<Call>,
    /// What callers get instead of the node.
    recording: Option<Vec<u8>>,
    is_over: bool,
}

/// A connection that was passed on.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) to_listener: Way,
    pub(super) to_caller: Way,
}

/// One direction of a connection: where it leads, and what went there.
#[derive(Clone)]
pub(super) struct Way(Arc<Mutex<(TcpStream, Vec<u8>)>>);

impl Tap {
    pub(super) fn before(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (sender, played) = channel();
        let tap = Self {
            address: listener.local_addr().unwrap(),
            state: Arc::default(),
            played,
        };
        let state = Arc::clone(&tap.state);
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                let mut state = state.lock().unwrap();
                if state.is_over {
                    return;
                }
                if let Some(recording) = &state.recording {
                    play(caller, recording);
                    sender.send(()).ok();
                } else if let Ok(node) = TcpStream::connect(node) {
                    state.calls.push(Call {
                        to_listener: Way::between(&caller, &node),
                        to_caller: Way::between(&node, &caller),
                    });
                }
            }
        });
        tap
    }

    /// The connections that were passed on, oldest first.
    pub(super) fn calls(&self) -> Vec<Call> {
        self.state.lock().unwrap().calls.clone()
    }

    /// From now on callers get this recording; with `None` they get the node again.
    pub(super) fn answer_with(&self, recording: Option<Vec<u8>>) {
        self.state.lock().unwrap().recording = recording;
    }

    /// Waits until a caller has got the recording, and has closed.
    pub(super) fn wait_played(&self) {
        self.played.recv_timeout(TIMEOUT).expect("no caller came");
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        if let Ok(mut state) = self.state.lock() {
            state.is_over = true;
        }
        // Wakes the thread that accepts.
        TcpStream::connect(self.address).ok();
    }
}

impl Way {
    fn between(from: &TcpStream, to: &TcpStream) -> Self {
        to.set_nodelay(true).ok();
        let way = Self(Arc::new(Mutex::new((to.try_clone().unwrap(), Vec::new()))));
        let (mut from, passing) = (from.try_clone().unwrap(), way.clone());
        thread::spawn(move || {
            let mut bytes = vec![0; 64 << 10];
            while let Ok(len @ 1..) = from.read(&mut bytes) {
                passing.send(&bytes[..len]);
            }
            passing.0.lock().unwrap().0.shutdown(Shutdown::Both).ok();
        });
        way
    }

    /// Puts bytes into the connection, which may have ended.
    pub(super) fn send(&self, bytes: &[u8]) {
        let (to, recorded) = &mut *self.0.lock().unwrap();
        recorded.extend_from_slice(bytes);
        to.write_all(bytes).ok();
    }

    pub(super) fn recorded(&self) -> Vec<u8> {
        self.0.lock().unwrap().1.clone()
    }
}

/// Sends a recording, and returns what the other end sent until it closed.
pub(super) fn play(mut stream: TcpStream, recording: &[u8]) -> Vec<u8> {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(recording).ok();
    let mut answer = Vec::new();
    if let Err(error) = stream.read_to_end(&mut answer) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    answer
}
