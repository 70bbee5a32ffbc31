//! Encodes and decodes one *piece*. On a replication link, a large payload is cut into pieces of up to 64 KiB, each of
//! which travels raw, as an LZ4 block, or as a mere length of zeroes. A piece's header has its *plain* length, before
//! compression, and its *stored* length, on the wire. This is the only file that uses `lz4_flex`.

use zerocopy::little_endian::U32;

use crate::types::fixed::{FieldLayout, fixed_layout};
use crate::types::{BLOCK_LEN, Payload};

/// Most plain bytes in a piece. LZ4 looks no further back, and needs about 0.2 ms for them.
pub const PIECE_LEN_MAX: usize = 64 << 10;
/// Bytes in the header of a piece.
pub const PIECE_HEADER_LEN: usize = size_of::<RawPiece>();
/// Fields of that header, for the format document.
pub const PIECE_LAYOUT: (&str, &[FieldLayout]) = ("piece header", RawPiece::FIELDS);

/// A piece is sent compressed only if that saves more than 1/16 of its length, since the peer has to decompress it.
const SAVED_PARTS: usize = 16;

fixed_layout! {
    /// Bytes of a piece's header.
    struct RawPiece {
        plain_len: U32,
        stored_len: U32,
        stored_crc: U32,
        header_crc: U32,
    }
}

const CRC_AT: usize = core::mem::offset_of!(RawPiece, header_crc);

/// The form in which a piece travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// Nothing follows the header.
    Zeroes,
    /// The plain bytes follow.
    Raw,
    /// An LZ4 block of `len` bytes follows. With its own checksum, damage never reaches the decompressor.
    Lz4 { len: usize, crc: u32 },
}

impl Form {
    /// The form of a piece that is sent as this LZ4 block.
    pub(super) fn of_block(block: &[u8]) -> Self {
        Self::Lz4 {
            len: block.len(),
            crc: crc32c::crc32c(block),
        }
    }
}

/// The header of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) plain_len: usize,
    pub(super) form: Form,
}

impl Piece {
    pub(super) fn encode(self) -> [u8; PIECE_HEADER_LEN] {
        let field = |len: usize| U32::new(u32::try_from(len).expect("a piece is short"));
        let (stored_len, stored_crc) = match self.form {
            Form::Zeroes => (0, 0),
            Form::Raw => (self.plain_len, 0),
            Form::Lz4 { len, crc } => (len, crc),
        };
        let mut bytes: [u8; PIECE_HEADER_LEN] = zerocopy::transmute!(RawPiece {
            plain_len: field(self.plain_len),
            stored_len: field(stored_len),
            stored_crc: stored_crc.into(),
            header_crc: 0.into(),
        });
        let crc = crc32c::crc32c(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// `None` if the header is damaged or invalid, or if the piece is longer than the `missing` part of its payload.
    pub(super) fn parse(bytes: &[u8; PIECE_HEADER_LEN], missing: usize) -> Option<Self> {
        let raw: RawPiece = zerocopy::transmute!(*bytes);
        let plain_len = usize::try_from(raw.plain_len.get()).ok()?;
        let is_valid = crc32c::crc32c(&bytes[..CRC_AT]) == raw.header_crc.get()
            && (1..=missing.min(PIECE_LEN_MAX)).contains(&plain_len)
            && (plain_len as u64).is_multiple_of(BLOCK_LEN);
        let stored_len = usize::try_from(raw.stored_len.get()).ok()?;
        // The header has no field for the form, which follows from the stored length. A raw piece needs no checksum of
        // its own, since the frame has one for the whole payload.
        let form = match (stored_len, raw.stored_crc.get()) {
            (0, 0) => Form::Zeroes,
            (len, 0) if len == plain_len => Form::Raw,
            (len, crc) if (1..plain_len).contains(&len) => Form::Lz4 { len, crc },
            _ => return None,
        };
        is_valid.then_some(Self { plain_len, form })
    }
}

/// Whether all bytes are zero. The comparison stops at the first that is not, so other data cost next to nothing.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROES: [u8; 4096] = [0; 4096];
    let is_zero_block = |block: &[u8]| block == &ZEROES[..block.len()];
    bytes.chunks(ZEROES.len()).all(is_zero_block)
}

/// The LZ4 block for `plain`; `None` if it saves too little.
pub(super) fn compress(plain: &[u8]) -> Option<Payload> {
    let block = lz4_flex::block::compress(plain);
    (block.len() < plain.len() - plain.len() / SAVED_PARTS).then(|| block.into())
}

/// Returns whether `block` has the checksum `crc`, and decompresses to exactly the length of `plain`.
pub(super) fn decompress(block: &[u8], crc: u32, plain: &mut [u8]) -> bool {
    let wanted = plain.len();
    crc32c::crc32c(block) == crc
        && lz4_flex::block::decompress_into(block, plain).is_ok_and(|len| len == wanted)
}
