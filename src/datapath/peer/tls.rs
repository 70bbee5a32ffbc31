//! The TLS state of a *link*, the connection that replicates one resource to the peer (`[net] tls = "required"`): the
//! TLS session, and the decrypted bytes that the frame decoder has not used yet.
//!
//! Invariant: once a link uses TLS, it never sends or accepts a byte outside of it again. Without TLS, all of this
//! costs one check of an `Option`.

use core::time::Duration;

use crate::net::UnbufferedTls;

/// Messages that anybody can cause are logged at most this often, for each cause.
pub(super) const TELL_INTERVAL: Duration = Duration::from_secs(10);

/// TLS of one link.
pub(super) struct LinkTls {
    pub(super) tls: UnbufferedTls,
    /// Decrypted bytes; those before `taken` have been used.
    pub(super) plain: Vec<u8>,
    pub(super) taken: usize,
    /// This side listens, so it has to check the certificate of the other end.
    pub(super) listens: bool,
}

impl LinkTls {
    pub(super) fn new(tls: UnbufferedTls, listens: bool) -> Self {
        Self {
            tls,
            plain: Vec::new(),
            taken: 0,
            listens,
        }
    }

    /// Called before the next record is decrypted: removes the used bytes from `plain`. What is left is shorter than a
    /// frame header.
    pub(super) fn begin_round(&mut self) {
        self.plain.drain(..self.taken);
        self.taken = 0;
    }
}

/// Result of decrypting what was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opened {
    /// There may be a complete message now.
    More,
    /// Everything received is decrypted, or the link has no TLS.
    All,
    /// Decrypting has to wait, or the link is gone.
    Wait,
}
