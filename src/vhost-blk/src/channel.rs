//! Sends and receives vhost-user messages on the Unix socket to a *client*, the vhost-user front end (QEMU). A message
//! is a header, a payload, and file descriptors passed with `SCM_RIGHTS`.
//!
//! The `vhost` crate can do that too, but blocks until the rest of a message arrives. Here a partial message is
//! buffered, so a stalled client cannot block the event loop.

use std::io::{IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use vhost::vhost_user::message::{
    FrontendReq, MAX_ATTACHED_FD_ENTRIES, MAX_MSG_SIZE, VhostUserHeaderFlag,
};

use crate::error::Error;

/// Request, flags and length of the payload.
pub(crate) const HEADER_LEN: usize = 12;
/// The version of the protocol, in the lowest bits of the flags.
const VERSION: u32 = 1;
const CONTROL_LEN: usize = rustix::cmsg_space!(ScmRights(MAX_ATTACHED_FD_ENTRIES));

/// A whole message.
pub(crate) struct Frame {
    pub(crate) request: FrontendReq,
    pub(crate) needs_reply: bool,
    pub(crate) payload: Vec<u8>,
    pub(crate) fds: Vec<OwnedFd>,
}

/// A client's socket, with the part of its next message that has arrived.
pub(crate) struct Channel {
    socket: OwnedFd,
    bytes: Vec<u8>,
    fds: Vec<OwnedFd>,
}

impl Channel {
    pub(crate) fn new(socket: OwnedFd) -> Self {
        Self {
            socket,
            bytes: Vec::new(),
            fds: Vec::new(),
        }
    }

    pub(crate) fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// The next message, if all of it has arrived. Never reads beyond it, since descriptors belong to the bytes that
    /// they come with.
    pub(crate) fn receive(&mut self) -> Result<Option<Frame>, Error> {
        if !self.fill(HEADER_LEN)? {
            return Ok(None);
        }
        let word =
            |nr: usize| u32::from_le_bytes(core::array::from_fn(|at| self.bytes[4 * nr + at]));
        let request = FrontendReq::try_from(word(0)).map_err(|_| Error::Header)?;
        let (flags, len) = (word(1), word(2) as usize);
        let need_reply = VhostUserHeaderFlag::NEED_REPLY.bits();
        if flags & !need_reply != VERSION || len > MAX_MSG_SIZE {
            return Err(Error::Header);
        }
        if !self.fill(HEADER_LEN + len)? {
            return Ok(None);
        }
        let payload = self.bytes.split_off(HEADER_LEN);
        self.bytes.clear();
        Ok(Some(Frame {
            request,
            needs_reply: flags & need_reply != 0,
            payload,
            fds: std::mem::take(&mut self.fds),
        }))
    }

    /// Receives until there are `len` bytes. Returns `false` if they have not all arrived.
    fn fill(&mut self, len: usize) -> Result<bool, Error> {
        while self.bytes.len() < len {
            let mut bytes = [0; MAX_MSG_SIZE];
            let mut space = [MaybeUninit::uninit(); CONTROL_LEN];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let mut pieces = [IoSliceMut::new(&mut bytes[..len - self.bytes.len()])];
            let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
            let received = match recvmsg(&self.socket, &mut pieces, &mut control, flags) {
                Err(Errno::AGAIN | Errno::INTR) => return Ok(false),
                received => received?,
            };
            for message in control.drain() {
                if let RecvAncillaryMessage::ScmRights(fds) = message {
                    self.fds.extend(fds);
                }
            }
            if received.flags.contains(ReturnFlags::CTRUNC)
                || self.fds.len() > MAX_ATTACHED_FD_ENTRIES
            {
                return Err(Error::Header);
            }
            if received.bytes == 0 {
                return Err(Error::Closed);
            }
            self.bytes.extend_from_slice(&bytes[..received.bytes]);
        }
        Ok(true)
    }

    pub(crate) fn reply(
        &self,
        request: FrontendReq,
        payload: &[u8],
        fds: &[BorrowedFd<'_>],
    ) -> Result<(), Error> {
        let flags = VhostUserHeaderFlag::REPLY;
        send(self.socket(), request.into(), flags, payload, fds)
    }
}

/// Sends one message. A client has one request under way at a time, so its socket has room.
pub(crate) fn send(
    socket: BorrowedFd<'_>,
    request: u32,
    flags: VhostUserHeaderFlag,
    payload: &[u8],
    fds: &[BorrowedFd<'_>],
) -> Result<(), Error> {
    let len = u32::try_from(payload.len()).map_err(|_| Error::Header)?;
    let header = [request, VERSION | flags.bits(), len].map(u32::to_le_bytes);
    let mut space = [MaybeUninit::uninit(); CONTROL_LEN];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !fds.is_empty() && !control.push(SendAncillaryMessage::ScmRights(fds)) {
        return Err(Error::Header);
    }
    let pieces = [IoSlice::new(header.as_flattened()), IoSlice::new(payload)];
    match sendmsg(
        socket,
        &pieces,
        &mut control,
        SendFlags::DONTWAIT | SendFlags::NOSIGNAL,
    ) {
        Ok(sent) if sent == HEADER_LEN + payload.len() => Ok(()),
        Ok(_) | Err(Errno::AGAIN) => Err(Error::Deaf),
        Err(errno) => Err(errno.into()),
    }
}
