//! A server of nothing but the pure session and some memory: no engine, no event loop, no disk.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, JoinHandle};

use nbd_frontend::{
    BlockStatus, BufferPool, Completion, Export, ExportList, Outbox, Output, RequestKind, Session,
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

const LEN: usize = 80 << 20;

struct Heap;

impl BufferPool for Heap {
    type Buffer = Vec<u8>;

    fn take(&mut self, len: usize) -> Option<Vec<u8>> {
        Some(vec![0; len])
    }
}

/// Serves the export `bare` at `socket` until this process ends.
pub(super) fn serve(socket: &Path) {
    let listener = UnixListener::bind(socket).unwrap();
    let volume = Arc::new(Mutex::new(vec![0; LEN]));
    thread::spawn(move || {
        let mut earlier = Vec::<Conversation>::new();
        for client in listener.incoming().flatten() {
            // A session knows one connection. That nobody overtakes what a closed one left behind is the task of the
            // server around it.
            for over in earlier.extract_if(.., |it| it.has_client_left()) {
                over.thread.join().unwrap().ok();
            }
            let (client, volume) = (Arc::new(client), Arc::clone(&volume));
            earlier.push(Conversation {
                client: Arc::downgrade(&client),
                thread: thread::spawn(move || converse(&client, &volume)),
            });
        }
    });
}

struct Conversation {
    /// Weak, so that the socket is closed when the thread ends.
    client: Weak<UnixStream>,
    thread: JoinHandle<io::Result<()>>,
}

impl Conversation {
    fn has_client_left(&self) -> bool {
        self.client.upgrade().is_none_or(|client| {
            let mut hang_up = [PollFd::new(client.as_fd(), PollFlags::POLLHUP)];
            poll(&mut hang_up, PollTimeout::ZERO) == Ok(1)
        })
    }
}

fn converse(mut client: &UnixStream, volume: &Mutex<Vec<u8>>) -> io::Result<()> {
    let exports = ExportList::new(vec![Export::new("bare", LEN as u64)]).unwrap();
    let mut out = Outbox::<Vec<u8>, Arc<[u8]>>::new();
    let mut session = Session::new(exports, &mut out);
    let (mut buffer, mut left) = (vec![0; 1 << 20], 0..0);
    loop {
        while !out.is_empty() {
            for output in out.drain().collect::<Vec<_>>() {
                // A client that has gone takes no answers, but its requests are carried out.
                let mut send = |bytes: &[u8]| {
                    client.write_all(bytes).ok();
                    session.note_sent(bytes.len());
                };
                match output {
                    Output::Send(bytes) => send(bytes.as_ref()),
                    Output::SendPayload(data, range) => send(&data[range]),
                    Output::Submit(request) => {
                        let done = carry_out(request.kind, &mut volume.lock().unwrap());
                        session.complete(request.handle, done, &mut out);
                    }
                    Output::StartTls | Output::Close(_) => return Ok(()),
                }
            }
        }
        if left.is_empty() && session.pause().is_none() {
            left = 0..client.read(&mut buffer)?;
            if left.is_empty() {
                session.handle_eof(&mut out);
            }
        }
        left.start += session.handle_bytes(&buffer[left.clone()], &mut Heap, &mut out);
    }
}

fn carry_out(request: RequestKind<Vec<u8>>, volume: &mut [u8]) -> Completion<Arc<[u8]>> {
    let range = |offset: u64, len: u64| {
        let [start, end] = [offset, offset + len].map(|it| usize::try_from(it).unwrap());
        start..end
    };
    match request {
        RequestKind::Read { offset, len } => {
            return Completion::Data(volume[range(offset, len.into())].into());
        }
        RequestKind::BlockStatus { .. } => return Completion::Status(BlockStatus::default()),
        RequestKind::Write { offset, data, .. } => {
            volume[range(offset, data.len() as u64)].copy_from_slice(&data);
        }
        RequestKind::WriteZeroes { offset, len, .. } => volume[range(offset, len)].fill(0),
        RequestKind::Flush | RequestKind::Trim { .. } => {}
    }
    Completion::Done
}
