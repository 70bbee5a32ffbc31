//! The frames that one link sends. Compressing 32 MiB of a guest's writes at once would stop the event loop for a
//! tenth of a second, so such frames wait here, and leave in short rounds.
//!
//! Invariant: frames leave in the order in which they came. A barrier must not pass the writes that it covers.
//!
//! A large payload is sent in *pieces* of up to 64 KiB, each raw, LZ4-compressed, or as a length of zeroes. A *round*
//! sends the next few pieces. [`Backoff`] decides whether compressing them pays.

use std::collections::VecDeque;

use super::backoff::Backoff;
use super::piece::{self, Form, PIECE_HEADER_LEN, PIECE_LEN_MAX, Piece};
use super::{PIECES_VERSION, carries_blocks};
use crate::protocol::frame::{self, flag};
use crate::protocol::{Encoded, HEADER_LEN, MessageKind};
use crate::types::{BLOCK_LEN, Compression, CompressionState, Instant, Payload, Savings};

/// Pieces with data in one round.
const ROUND_PIECES: usize = 2;

/// Takes the bytes that leave a [`Packer`], in order.
pub trait Outlet {
    /// Takes a whole frame, or the header of a frame in pieces.
    fn push_frame(&mut self, frame: Encoded);
    /// Takes the next piece of that frame.
    fn push_piece(&mut self, header: &[u8; PIECE_HEADER_LEN], stored: Payload);
    /// Bytes that wait for the link on this host, without those of the present round.
    fn backlog(&mut self) -> usize;
}

/// What a round has cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Round {
    /// Next to nothing.
    Raw,
    /// It has run the compressor.
    Compressed,
}

/// The sending side of one link. Its queue is bounded by the engine's windows, like the send queue behind it.
#[derive(Debug)]
pub struct Packer {
    /// Whether the peer understands frames in pieces.
    has_pieces: bool,
    piece_len: usize,
    waiting: VecDeque<Waiting>,
    backoff: Backoff,
    savings: Savings,
}

#[derive(Debug)]
enum Waiting {
    /// A frame that is sent as it is, or the header of one in pieces.
    Frame(Encoded),
    /// A payload of so many zeroes.
    Zeroes(usize),
    /// The rest of a payload that may be compressed.
    Pieces(Payload),
}

impl Packer {
    /// For a connection of this version.
    pub fn new(version: u16) -> Self {
        Self::with_piece_len(version, PIECE_LEN_MAX)
    }

    /// Like [`Self::new`], with shorter pieces, so that the short payloads of a simulation have several.
    ///
    /// # Panics
    /// Unless `piece_len` is a multiple of the block size, and at most the longest piece.
    pub fn with_piece_len(version: u16, piece_len: usize) -> Self {
        assert!((1..=PIECE_LEN_MAX).contains(&piece_len));
        assert!((piece_len as u64).is_multiple_of(BLOCK_LEN));
        Self {
            has_pieces: version >= PIECES_VERSION,
            piece_len,
            waiting: VecDeque::new(),
            backoff: Backoff::default(),
            savings: Savings::default(),
        }
    }

    /// Whether frames wait for a round.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether this link compresses if it is configured to.
    pub fn state(&self, now: Instant) -> CompressionState {
        match (self.has_pieces, self.backoff.is_link_fast(now)) {
            (false, _) => CompressionState::OldPeer,
            (true, true) => CompressionState::FastLink,
            (true, false) => CompressionState::On,
        }
    }

    /// What has been saved since the last call.
    pub fn take_savings(&mut self) -> Savings {
        core::mem::take(&mut self.savings)
    }

    /// The socket has taken `len` more bytes.
    pub fn note_sent(&mut self, now: Instant, len: usize) {
        self.backoff.note_sent(now, len);
    }

    /// Sends a frame of this kind, at once unless it or an earlier one is to be compressed. `compression` is asked only
    /// for a payload of half a piece or more.
    pub fn push(
        &mut self,
        now: Instant,
        kind: MessageKind,
        frame: Encoded,
        compression: impl FnOnce() -> Compression,
        outlet: &mut impl Outlet,
    ) {
        let may_split = self.has_pieces && carries_blocks(kind);
        let pieces = match frame.payload.as_ref().filter(|_| may_split) {
            Some(payload) if piece::is_zero(payload) => Some(Waiting::Zeroes(payload.len())),
            Some(payload)
                if payload.len() >= self.piece_len / 2
                    && !self.backoff.is_link_fast(now)
                    && compression() == Compression::Lz4 =>
            {
                Some(Waiting::Pieces(payload.clone()))
            }
            _ => None,
        };
        match pieces {
            None if self.waiting.is_empty() => return outlet.push_frame(frame),
            None => self.waiting.push_back(Waiting::Frame(frame)),
            Some(pieces) => self.waiting.extend([in_pieces(frame.header), pieces]),
        }
        self.pass_ready(outlet);
    }

    /// Sends the next pieces, and the frames that have waited for them. Called when the socket has taken everything
    /// earlier, so that compression goes at the pace of the link.
    pub fn send_round(&mut self, outlet: &mut impl Outlet) -> Round {
        let is_link_busy = self.backoff.begin_round(outlet.backlog());
        let mut round = Round::Raw;
        for _ in 0..ROUND_PIECES {
            let Some(plain) = self.next_piece() else {
                break;
            };
            if piece::is_zero(&plain) {
                self.send_zeroes(plain.len(), outlet);
            } else if is_link_busy && self.backoff.begin_piece() {
                // Compress only while the link is the bottleneck, and recent pieces have been worth compressing.
                self.send_compressed(plain, outlet);
                round = Round::Compressed;
            } else {
                send_piece(plain.len(), Form::Raw, plain, outlet);
            }
            self.pass_ready(outlet);
        }
        if round == Round::Compressed {
            self.backoff.end_round(outlet.backlog());
        }
        round
    }

    /// Sends everything before the first payload that needs a round.
    fn pass_ready(&mut self, outlet: &mut impl Outlet) {
        while let Some(next) = self.waiting.pop_front() {
            match next {
                Waiting::Frame(frame) => outlet.push_frame(frame),
                Waiting::Zeroes(len) => self.send_zeroes(len, outlet),
                Waiting::Pieces(_) => return self.waiting.push_front(next),
            }
        }
    }

    fn next_piece(&mut self) -> Option<Payload> {
        let Some(Waiting::Pieces(rest)) = self.waiting.front_mut() else {
            return None;
        };
        let len = rest.len().min(self.piece_len);
        let plain = rest.slice(0, len);
        *rest = rest.slice(len, rest.len());
        if rest.is_empty() {
            self.waiting.pop_front();
        }
        Some(plain)
    }

    fn send_zeroes(&mut self, len: usize, outlet: &mut impl Outlet) {
        self.savings.zero_bytes += len as u64;
        for start in (0..len).step_by(self.piece_len) {
            let plain_len = self.piece_len.min(len - start);
            send_piece(plain_len, Form::Zeroes, Payload::default(), outlet);
        }
    }

    /// Sends a piece compressed, or raw if compression does not shorten it enough.
    fn send_compressed(&mut self, plain: Payload, outlet: &mut impl Outlet) {
        let block = piece::compress(&plain);
        self.backoff.end_piece(block.is_some());
        let Some(block) = block else {
            return send_piece(plain.len(), Form::Raw, plain, outlet);
        };
        self.savings.input_bytes += plain.len() as u64;
        self.savings.output_bytes += block.len() as u64;
        send_piece(plain.len(), Form::of_block(&block), block, outlet);
    }
}

/// The header of a frame whose payload follows in pieces.
fn in_pieces(header: [u8; HEADER_LEN]) -> Waiting {
    Waiting::Frame(Encoded {
        header: frame::with_flag(header, flag::IN_PIECES),
        payload: None,
    })
}

fn send_piece(plain_len: usize, form: Form, stored: Payload, outlet: &mut impl Outlet) {
    outlet.push_piece(&Piece { plain_len, form }.encode(), stored);
}
