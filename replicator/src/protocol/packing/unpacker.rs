//! Restores the payload of a frame of the replication protocol that was sent *in pieces*, as its bytes arrive. Each
//! piece has its own header, and stands for up to 64 KiB of the payload: as raw bytes, as an LZ4 block, or as a length
//! of zeroes.
//!
//! A few bytes of LZ4 can claim to hold gigabytes. So the payload's length comes from the frame's header, which is
//! bounded like any other, and each piece must expand to exactly the length that its header announces.

use super::piece::{self, Form, Piece};
use super::{PIECES_VERSION, carries_blocks};
use crate::protocol::frame::flag;
use crate::protocol::{FrameError, HEADER_LEN, Header, MessageKind};

/// Parses the header of a frame on a connection of this version. If the frame is in pieces, the bytes behind the header
/// go to the unpacker. The payload's checksum is checked afterwards, by [`Message::from_parts`](crate::protocol::Message::from_parts).
///
/// # Errors
/// If the header is damaged or invalid.
pub fn parse_header(
    bytes: &[u8; HEADER_LEN],
    version: u16,
) -> Result<(Header, Option<Unpacker>), FrameError> {
    let allowed = match version >= PIECES_VERSION {
        true => flag::IN_PIECES,
        false => 0,
    };
    let (header, is_in_pieces) = Header::parse_with_flag(bytes, allowed)?;
    let (kind, missing) = (header.kind(), header.payload_len());
    if !is_in_pieces {
        return Ok((header, None));
    }
    if !carries_blocks(kind) || missing == 0 {
        let field = "flag";
        return Err(FrameError::Value { kind, field });
    }
    let unpacker = Unpacker {
        kind,
        missing,
        piece: None,
        block: Vec::new(),
    };
    Ok((header, Some(unpacker)))
}

/// The receiving side of one frame in pieces.
#[derive(Debug)]
pub struct Unpacker {
    kind: MessageKind,
    /// Bytes at the end of the payload that have not been restored.
    missing: usize,
    /// The piece whose header has been read. The length of a raw one counts down as it arrives.
    piece: Option<Piece>,
    /// The start of an LZ4 block that has arrived only in part; shorter than a piece.
    block: Vec<u8>,
}

impl Unpacker {
    /// Bytes of the payload that have not been restored; the frame ends when there are none.
    pub fn missing(&self) -> usize {
        self.missing
    }

    /// Takes bytes of this frame from the front of `stream`, and restores their part of `payload`. Of an incomplete
    /// frame, less than the header of a piece is left in `stream`.
    ///
    /// # Errors
    /// If a piece is damaged or invalid. Then the rest of the stream cannot be decoded either.
    ///
    /// # Panics
    /// If `payload` is shorter than the frame's header says.
    pub fn unpack(&mut self, stream: &mut &[u8], payload: &mut [u8]) -> Result<(), FrameError> {
        while self.missing > 0 {
            let Some(piece) = self.next_piece(stream)? else {
                break;
            };
            let start = payload.len() - self.missing;
            let plain = &mut payload[start..][..piece.plain_len];
            let restored = self.restore(piece.form, stream, plain)?;
            self.missing -= restored;
            if restored < piece.plain_len {
                let plain_len = piece.plain_len - restored;
                self.piece = Some(Piece { plain_len, ..piece });
                break;
            }
        }
        Ok(())
    }

    /// The piece that was interrupted, or else the next one in `stream`. `None` if its header has not fully arrived.
    fn next_piece(&mut self, stream: &mut &[u8]) -> Result<Option<Piece>, FrameError> {
        if let Some(piece) = self.piece.take() {
            return Ok(Some(piece));
        }
        let Some((header, rest)) = stream.split_first_chunk() else {
            return Ok(None);
        };
        let piece = Piece::parse(header, self.missing).ok_or(self.invalid("piece"))?;
        *stream = rest;
        Ok(Some(piece))
    }

    /// Returns how many bytes at the front of `plain` it has restored.
    fn restore(
        &mut self,
        form: Form,
        stream: &mut &[u8],
        plain: &mut [u8],
    ) -> Result<usize, FrameError> {
        match form {
            Form::Zeroes => plain.fill(0),
            Form::Raw => {
                let bytes = take(stream, plain.len());
                plain[..bytes.len()].copy_from_slice(bytes);
                return Ok(bytes.len());
            }
            Form::Lz4 { len, crc } => {
                // A block that is in `stream` as a whole is decompressed from there. Otherwise its parts are collected
                // in `self.block`, and nothing is restored until the last one has arrived.
                let mut block = take(stream, len - self.block.len());
                if block.len() < len {
                    self.block.reserve_exact(len - self.block.len());
                    self.block.extend_from_slice(block);
                    block = &self.block;
                }
                if block.len() < len {
                    return Ok(0);
                }
                if !piece::decompress(block, crc, plain) {
                    return Err(self.invalid("LZ4 block"));
                }
                self.block.clear();
            }
        }
        Ok(plain.len())
    }

    fn invalid(&self, field: &'static str) -> FrameError {
        let kind = self.kind;
        FrameError::Value { kind, field }
    }
}

/// Takes at most `len` bytes from the front of `stream`.
fn take<'a>(stream: &mut &'a [u8], len: usize) -> &'a [u8] {
    let (front, rest) = stream.split_at(len.min(stream.len()));
    *stream = rest;
    front
}
