//! The event loop of a relay. It knows WRITE and FLUSH, and trusts its clients. The Secondary is the same loop: the
//! Primary is its only client, and sends it NBD's requests without a handshake.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use nbd_frontend::proto::constants::command;
use nbd_frontend::{Export, ExportList, Outbox, Output, Phase, Session};
use replicator::io::{
    AlignedBuf, Backend, BufferPool, Completion, Disk, Done, Op, SendQueue, Socket, Token, Wait,
    open_backend,
};
use replicator::types::Payload;
use replicator::types::slab::{Key, Slab};

use crate::load::{REPLY_LEN, REPLY_MAGIC, REQUEST_LEN};

pub(super) const EXPORT: &str = "relay";
/// As in the daemon.
const RECEIVE_LEN: usize = 256 << 10;
const DIRECT_LEN_MIN: usize = 64 << 10;

type Head = [u8; REQUEST_LEN];

pub(super) fn primary(disk: &Path, peer_port: Option<u16>) -> Result<()> {
    let mut relay = Relay::new(disk)?;
    if let Some(port) = peer_port {
        relay.peer = Some(relay.add_tcp(TcpStream::connect(("127.0.0.1", port))?)?);
    }
    let listener = relay.backend.adopt(listener()?)?;
    relay.submit(Key::default(), Op::Accept { listener });
    relay.run()
}

pub(super) fn secondary(disk: &Path) -> Result<()> {
    let mut relay = Relay::new(disk)?;
    relay.add_tcp(TcpListener::from(listener()?).accept()?.0)?;
    relay.run()
}

fn listener() -> Result<OwnedFd> {
    Ok(std::io::stdin().as_fd().try_clone_to_owned()?)
}

struct Relay {
    backend: Box<dyn Backend>,
    disk: Disk,
    pool: BufferPool,
    streams: Slab<Stream>,
    peer: Option<Key>,
    requests: Slab<Request>,
    /// Streams with something to send.
    dirty: Vec<Key>,
}

struct Stream {
    socket: Socket,
    queue: SendQueue,
    /// While the rest of a long payload is received: its request, and the stream's own buffer.
    waiting: Option<(Head, AlignedBuf)>,
}

struct Request {
    stream: Key,
    cookie: u64,
    /// Disks that have yet to answer.
    legs: usize,
}

impl Relay {
    fn new(disk: &Path) -> Result<Self> {
        Ok(Self {
            backend: open_backend()?,
            disk: Disk::open(disk)?,
            pool: BufferPool::new(),
            streams: Slab::default(),
            peer: None,
            requests: Slab::default(),
            dirty: Vec::new(),
        })
    }

    fn run(&mut self) -> Result<()> {
        let mut done = Vec::new();
        loop {
            self.backend.turn(Wait::default(), &mut done)?;
            done.drain(..).try_for_each(|it| self.on_completion(it))?;
            while let Some(key) = self.dirty.pop() {
                if let Some(stream) = self.streams.get_mut(key)
                    && let Some(batch) = stream.queue.begin_send()
                {
                    let socket = stream.socket.clone();
                    self.submit(key, Op::Send { socket, batch });
                }
            }
        }
    }

    fn on_completion(&mut self, completion: Completion) -> Result<()> {
        let key = Key::from_u64(completion.token.0);
        match (completion.op, completion.result?) {
            (Op::Accept { listener }, Done::Accepted(socket)) => {
                shake_hands(socket.try_clone()?.into(), self.disk.len().0)?;
                self.add(socket);
                self.submit(key, Op::Accept { listener });
            }
            (Op::Recv { .. }, Done::Count(0)) => drop(self.streams.remove(key)),
            (Op::Recv { buf, start, .. }, Done::Count(count)) => {
                self.on_received(key, buf, start + count)?;
            }
            (Op::Send { batch, .. }, _) => {
                if let Some(queue) = self.queue(key) {
                    queue.end_send(batch);
                }
            }
            (Op::Write { .. } | Op::Sync { .. }, _) => self.end_leg(key),
            (op, _) => bail!("nobody asked for {op:?}"),
        }
        Ok(())
    }

    fn add_tcp(&mut self, stream: TcpStream) -> Result<Key> {
        stream.set_nodelay(true)?;
        let socket = self.backend.adopt(stream.into())?;
        Ok(self.add(socket))
    }

    fn add(&mut self, socket: Socket) -> Key {
        let key = self.streams.insert(Stream {
            socket,
            queue: SendQueue::default(),
            waiting: None,
        });
        self.receive(key, self.pool.take(RECEIVE_LEN), 0, None);
        key
    }

    /// Receives into `buf` from `start` on. With `waiting` that is a payload, and is filled.
    fn receive(
        &mut self,
        key: Key,
        buf: AlignedBuf,
        start: usize,
        waiting: Option<(Head, AlignedBuf)>,
    ) {
        if let Some(stream) = self.streams.get_mut(key) {
            let receive = Op::Recv {
                socket: stream.socket.clone(),
                start,
                end: buf.len(),
                buf,
                fill: waiting.is_some(),
            };
            stream.waiting = waiting;
            self.submit(key, receive);
        }
    }

    fn on_received(&mut self, key: Key, mut buf: AlignedBuf, end: usize) -> Result<()> {
        let stream = self.streams.get_mut(key).context("a stream that is gone")?;
        if let Some((head, own)) = stream.waiting.take() {
            ensure!(end == buf.len(), "a stream ends within a payload");
            self.begin(key, head, buf.freeze());
            self.receive(key, own, 0, None);
            return Ok(());
        }
        let mut rest = &buf.as_ref()[..end];
        if self.peer == Some(key) {
            while let Some((reply, behind)) = rest.split_first_chunk::<REPLY_LEN>() {
                self.end_leg(Key::from_u64(number(&reply[8..])));
                rest = behind;
            }
        }
        while let Some((&head, behind)) = rest.split_first_chunk::<REQUEST_LEN>() {
            let len = usize::try_from(number(&head[24..]))?;
            if let Some((payload, behind)) = behind.split_at_checked(len) {
                self.begin(key, head, self.pool.copy_of(payload));
                rest = behind;
            } else if len >= DIRECT_LEN_MIN {
                let (mut payload, filled) = (self.pool.take(len), behind.len());
                payload.as_mut()[..filled].copy_from_slice(behind);
                self.receive(key, payload, filled, Some((head, buf)));
                return Ok(());
            } else {
                break;
            }
        }
        let left = rest.len();
        buf.as_mut().copy_within(end - left..end, 0);
        self.receive(key, buf, left, None);
        Ok(())
    }

    /// Hands a request to the disk and to the peer.
    fn begin(&mut self, stream: Key, mut head: Head, payload: Payload) {
        let key = self.requests.insert(Request {
            stream,
            cookie: number(&head[8..16]),
            legs: 1 + usize::from(self.peer.is_some()),
        });
        if let Some(queue) = self.peer.and_then(|peer| self.queue(peer)) {
            head[8..16].copy_from_slice(&key.to_u64().to_be_bytes());
            queue.push(&head);
            queue.push_shared(payload.clone());
        }
        let file = self.disk.file().clone();
        let op = match head[6..8] == command::FLUSH.to_be_bytes() {
            true => Op::Sync { file },
            false => Op::Write {
                file,
                offset: number(&head[16..24]),
                payload,
                durable: false,
            },
        };
        self.submit(key, op);
    }

    fn end_leg(&mut self, key: Key) {
        let Some(request) = self.requests.get_mut(key) else {
            return;
        };
        request.legs -= 1;
        if request.legs == 0
            && let Some(Request { stream, cookie, .. }) = self.requests.remove(key)
            && let Some(queue) = self.queue(stream)
        {
            let mut reply = [0; REPLY_LEN];
            reply[..4].copy_from_slice(&REPLY_MAGIC.to_be_bytes());
            reply[8..].copy_from_slice(&cookie.to_be_bytes());
            queue.push(&reply);
        }
    }

    /// The queue of a stream; what it holds at the end of the turn is sent.
    fn queue(&mut self, key: Key) -> Option<&mut SendQueue> {
        if !self.dirty.contains(&key) {
            self.dirty.push(key);
        }
        Some(&mut self.streams.get_mut(key)?.queue)
    }

    fn submit(&mut self, key: Key, op: Op) {
        self.backend.submit(Token(key.to_u64()), op);
    }
}

/// A big-endian field of up to 8 bytes.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |all, it| all << 8 | u64::from(*it))
}

/// A handshake takes no payloads.
struct NoBuffers;

impl nbd_frontend::BufferPool for NoBuffers {
    type Buffer = Vec<u8>;

    fn take(&mut self, _: usize) -> Option<Vec<u8>> {
        None
    }
}

/// Holds up the event loop, but nothing is measured meanwhile.
fn shake_hands(mut client: UnixStream, size: u64) -> Result<()> {
    let mut out = Outbox::<Vec<u8>, Payload>::new();
    let mut session = Session::new(ExportList::new(vec![Export::new(EXPORT, size)])?, &mut out);
    let mut buffer = [0; 4096];
    loop {
        for output in out.drain() {
            if let Output::Send(bytes) = output {
                client.write_all(bytes.as_ref())?;
            }
        }
        if session.phase() != Phase::Handshake {
            return Ok(());
        }
        let count = client.read(&mut buffer)?;
        ensure!(count > 0, "a client left in its handshake");
        session.handle_bytes(&buffer[..count], &mut NoBuffers, &mut out);
    }
}
