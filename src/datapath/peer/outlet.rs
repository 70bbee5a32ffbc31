//! Where the frames of a link go once they are packed: into TLS, or straight to the socket's queue.
//!
//! A *link* is the replication connection to the peer. Its packer, which may compress payloads in pieces, does no I/O
//! itself. It writes to an [`Outlet`], and this is the implementation for a real connection.

use replicator::io::{SendQueue, Socket};
use replicator::protocol::Encoded;
use replicator::protocol::packing::{Outlet, PIECE_HEADER_LEN};
use replicator::types::Payload;

use super::tls::LinkTls;

/// The parts of a link behind its packer.
pub(super) struct LinkOutlet<'a> {
    pub(super) socket: &'a Socket,
    pub(super) queue: &'a mut SendQueue,
    pub(super) tls: Option<&'a mut LinkTls>,
}

impl LinkOutlet<'_> {
    fn push(&mut self, header: &[u8], payload: Option<Payload>) {
        match &mut self.tls {
            None => {
                self.queue.push(header);
                if let Some(payload) = payload {
                    self.queue.push_shared(payload);
                }
            }
            Some(secure) => {
                secure.tls.push(header);
                if let Some(payload) = payload {
                    secure.tls.push_shared(payload);
                }
            }
        }
    }
}

impl Outlet for LinkOutlet<'_> {
    fn push_frame(&mut self, frame: Encoded) {
        self.push(&frame.header, frame.payload);
    }

    fn push_piece(&mut self, header: &[u8; PIECE_HEADER_LEN], stored: Payload) {
        self.push(header, Some(stored));
    }

    fn backlog(&mut self) -> usize {
        self.socket.backlog_len()
    }
}
