//! The replies of NBD's transmission phase: encodes them for the server, and parses their headers for the client.
//!
//! With structured replies or extended headers, a reply is one chunk with DONE set. Exceptions are
//! BLOCK_STATUS, with one chunk for each context, and reads, with one for each run of data or zeroes. A read is
//! answered only when all its data is there, so that its last chunk can carry DONE.

// SPDX-License-Identifier: MIT OR Apache-2.0

use super::constants::{
    EXTENDED_REPLY_HEADER_LEN, EXTENDED_REPLY_MAGIC, SIMPLE_REPLY_HEADER_LEN, SIMPLE_REPLY_MAGIC,
    STRUCTURED_REPLY_HEADER_LEN, STRUCTURED_REPLY_MAGIC, chunk,
};
use super::error::{NbdError, error_text};
use super::request::HeaderFormat;
use super::wire::{ByteReader, WireBytes};

/// How replies look on a connection; in order of what they can express.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ReplyStyle {
    /// 16 bytes and, for a read that succeeded, its data.
    #[default]
    Simple,
    /// Chunks, each with its type.
    Structured,
    /// Chunks with headers of 32 bytes, and requests with 64-bit lengths.
    Extended,
}

/// What a reply repeats of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyTo {
    /// The client's id for the request.
    pub cookie: u64,
    /// First byte of the request; extended replies repeat it.
    pub offset: u64,
}

/// What one chunk of the reply to a read contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Content {
    /// First byte, as an offset in the export.
    pub offset: u64,
    /// Length in bytes; not 0.
    pub len: u32,
    /// Whether the bytes are zeroes, which are not sent.
    pub is_hole: bool,
    /// Whether this is the last chunk of the reply.
    pub is_last: bool,
}

/// A run of bytes with one status in a metadata context.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatusExtent {
    /// Length in bytes; not 0 on the wire.
    pub len: u64,
    /// Flags of the context, see [`super::constants::status`].
    pub status: u32,
}

impl ReplyStyle {
    /// Format of the requests on a connection with this style of replies.
    pub const fn request_format(self) -> HeaderFormat {
        match self {
            Self::Simple | Self::Structured => HeaderFormat::Compact,
            Self::Extended => HeaderFormat::Extended,
        }
    }

    /// Reply to a request that succeeded and returns no data.
    pub fn done(self, to: ReplyTo) -> WireBytes {
        match self {
            Self::Simple => WireBytes::from_parts(&[&simple_head(to, 0)]),
            Self::Structured | Self::Extended => {
                self.chunk(to, chunk::FLAG_DONE, chunk::NONE, [&[], &[], &[]], 0)
            }
        }
    }

    /// Header of one chunk in the reply to a read; its data follows, unless it is a hole. In a simple reply,
    /// one header stands before all the data.
    pub fn content(self, to: ReplyTo, content: Content) -> WireBytes {
        let Content {
            offset,
            len,
            is_hole,
            is_last,
        } = content;
        if self == Self::Simple {
            return WireBytes::from_parts(&[&simple_head(to, 0)]);
        }
        let flags = u16::from(is_last) * chunk::FLAG_DONE;
        let (offset, hole_len) = (offset.to_be_bytes(), len.to_be_bytes());
        if is_hole {
            self.chunk(to, flags, chunk::OFFSET_HOLE, [&offset, &hole_len, &[]], 0)
        } else {
            self.chunk(to, flags, chunk::OFFSET_DATA, [&offset, &[], &[]], len)
        }
    }

    /// Reply to a request that failed. `text` is for people and only chunks carry it; at most 40
    /// bytes of it cost no allocation.
    pub fn error(self, to: ReplyTo, error: NbdError, text: &'static str) -> WireBytes {
        match self {
            Self::Simple => WireBytes::from_parts(&[&simple_head(to, error.code())]),
            Self::Structured | Self::Extended => {
                let text = error_text(text);
                let text_len = u16::try_from(text.len()).expect("error texts are bounded");
                let (code, text_len) = (error.code().to_be_bytes(), text_len.to_be_bytes());
                let parts = [code.as_slice(), &text_len, text.as_bytes()];
                self.chunk(to, chunk::FLAG_DONE, chunk::ERROR, parts, 0)
            }
        }
    }

    /// The chunk of one metadata context in the reply to BLOCK_STATUS; `last`: no other chunk follows. Without
    /// extended headers, extents longer than 32 bits allow are cut.
    ///
    /// # Panics
    /// If the extents need 4 GiB or more. Callers give at most [`crate::session::limits::STATUS_EXTENT_COUNT_MAX`].
    pub fn block_status(
        self,
        to: ReplyTo,
        context_id: u32,
        extents: &[StatusExtent],
        last: bool,
    ) -> WireBytes {
        let (id, flags) = (context_id.to_be_bytes(), u16::from(last) * chunk::FLAG_DONE);
        let count = u32::try_from(extents.len())
            .expect("extents are bounded")
            .to_be_bytes();
        if self == Self::Extended {
            let list: Vec<u8> = extents.iter().flat_map(extended_extent).collect();
            self.chunk(to, flags, chunk::BLOCK_STATUS_EXT, [&id, &count, &list], 0)
        } else {
            let list: Vec<u8> = extents.iter().flat_map(compact_extent).collect();
            self.chunk(to, flags, chunk::BLOCK_STATUS, [&id, &list, &[]], 0)
        }
    }

    /// A chunk of `parts`, after which `trailing_len` bytes of payload follow.
    fn chunk(
        self,
        to: ReplyTo,
        flags: u16,
        kind: u16,
        parts: [&[u8]; 3],
        trailing_len: u32,
    ) -> WireBytes {
        let [a, b, c] = parts;
        let parts_len = u32::try_from(a.len() + b.len() + c.len()).expect("payloads are bounded");
        let payload_len = parts_len.saturating_add(trailing_len);
        if self == Self::Extended {
            WireBytes::from_parts(&[&extended_head(to, flags, kind, payload_len), a, b, c])
        } else {
            WireBytes::from_parts(&[&structured_head(to, flags, kind, payload_len), a, b, c])
        }
    }
}

fn compact_extent(extent: &StatusExtent) -> [u8; 8] {
    let mut bytes = [0; 8];
    let len = u32::try_from(extent.len).unwrap_or(u32::MAX);
    bytes[..4].copy_from_slice(&len.to_be_bytes());
    bytes[4..].copy_from_slice(&extent.status.to_be_bytes());
    bytes
}

fn extended_extent(extent: &StatusExtent) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&extent.len.to_be_bytes());
    bytes[8..].copy_from_slice(&u64::from(extent.status).to_be_bytes());
    bytes
}

fn simple_head(to: ReplyTo, error: u32) -> [u8; SIMPLE_REPLY_HEADER_LEN] {
    let mut bytes = [0; SIMPLE_REPLY_HEADER_LEN];
    bytes[0..4].copy_from_slice(&SIMPLE_REPLY_MAGIC.to_be_bytes());
    bytes[4..8].copy_from_slice(&error.to_be_bytes());
    bytes[8..16].copy_from_slice(&to.cookie.to_be_bytes());
    bytes
}

fn structured_head(
    to: ReplyTo,
    flags: u16,
    kind: u16,
    payload_len: u32,
) -> [u8; STRUCTURED_REPLY_HEADER_LEN] {
    let mut bytes = [0; STRUCTURED_REPLY_HEADER_LEN];
    bytes[0..4].copy_from_slice(&STRUCTURED_REPLY_MAGIC.to_be_bytes());
    bytes[4..6].copy_from_slice(&flags.to_be_bytes());
    bytes[6..8].copy_from_slice(&kind.to_be_bytes());
    bytes[8..16].copy_from_slice(&to.cookie.to_be_bytes());
    bytes[16..20].copy_from_slice(&payload_len.to_be_bytes());
    bytes
}

fn extended_head(
    to: ReplyTo,
    flags: u16,
    kind: u16,
    payload_len: u32,
) -> [u8; EXTENDED_REPLY_HEADER_LEN] {
    let mut bytes = [0; EXTENDED_REPLY_HEADER_LEN];
    bytes[0..4].copy_from_slice(&EXTENDED_REPLY_MAGIC.to_be_bytes());
    bytes[4..6].copy_from_slice(&flags.to_be_bytes());
    bytes[6..8].copy_from_slice(&kind.to_be_bytes());
    bytes[8..16].copy_from_slice(&to.cookie.to_be_bytes());
    bytes[16..24].copy_from_slice(&to.offset.to_be_bytes());
    bytes[24..32].copy_from_slice(&u64::from(payload_len).to_be_bytes());
    bytes
}

/// Header of a simple reply, as a client reads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimpleHeader {
    /// Error value, 0 for success.
    pub error: u32,
    /// The request's cookie.
    pub cookie: u64,
}

/// Header of a chunk, as a client reads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkHeader {
    /// Chunk flags, see [`chunk::FLAG_DONE`].
    pub flags: u16,
    /// Chunk type, see [`chunk`].
    pub kind: u16,
    /// The request's cookie.
    pub cookie: u64,
    /// The request's offset, in extended headers.
    pub offset: Option<u64>,
    /// Bytes of payload that follow.
    pub payload_len: u64,
}

/// Header of any reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyHeader {
    /// 16 bytes.
    Simple(SimpleHeader),
    /// 20 bytes, or 32 if extended.
    Chunk(ChunkHeader),
}

impl ReplyHeader {
    /// Length of the header that begins with `magic`, in bytes; `None` if no reply begins so.
    pub const fn len_of(magic: u32) -> Option<usize> {
        match magic {
            SIMPLE_REPLY_MAGIC => Some(SIMPLE_REPLY_HEADER_LEN),
            STRUCTURED_REPLY_MAGIC => Some(STRUCTURED_REPLY_HEADER_LEN),
            EXTENDED_REPLY_MAGIC => Some(EXTENDED_REPLY_HEADER_LEN),
            _ => None,
        }
    }

    /// Parses a header; `None` if bytes are missing, or no reply begins with this magic.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes);
        match reader.u32()? {
            SIMPLE_REPLY_MAGIC => Some(Self::Simple(SimpleHeader {
                error: reader.u32()?,
                cookie: reader.u64()?,
            })),
            STRUCTURED_REPLY_MAGIC => Some(Self::Chunk(ChunkHeader {
                flags: reader.u16()?,
                kind: reader.u16()?,
                cookie: reader.u64()?,
                offset: None,
                payload_len: reader.u32()?.into(),
            })),
            EXTENDED_REPLY_MAGIC => Some(Self::Chunk(ChunkHeader {
                flags: reader.u16()?,
                kind: reader.u16()?,
                cookie: reader.u64()?,
                offset: Some(reader.u64()?),
                payload_len: reader.u64()?,
            })),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COOKIE: u64 = 0x1122_3344_5566_7788;
    const TO: ReplyTo = ReplyTo {
        cookie: COOKIE,
        offset: 4096,
    };
    const EXTENTS: [StatusExtent; 2] = [
        StatusExtent {
            len: 4096,
            status: 3,
        },
        StatusExtent {
            len: 512,
            status: 0,
        },
    ];

    fn data_of(len: u32) -> Content {
        Content {
            offset: TO.offset,
            len,
            is_hole: false,
            is_last: true,
        }
    }

    #[test]
    fn simple_replies_are_sixteen_bytes() {
        let done = ReplyStyle::Simple.done(TO);
        assert_eq!(
            done.as_ref(),
            [
                0x67, 0x44, 0x66, 0x98, 0, 0, 0, 0, 0x11, 0x22, 0x33, 0x44, 0x55, 0x66, 0x77, 0x88
            ]
        );
        assert_eq!(ReplyStyle::Simple.content(TO, data_of(9)), done);
        let error = ReplyStyle::Simple.error(TO, NbdError::NoSpace, "text is not carried");
        assert_eq!(error.as_ref()[4..8], [0, 0, 0, 28]);
        assert_eq!(error.len(), 16);
    }

    #[test]
    fn structured_replies_are_one_chunk_with_done() {
        let done = ReplyStyle::Structured.done(TO);
        assert_eq!(
            done.as_ref(),
            [
                0x66, 0x8e, 0x33, 0xef, 0, 1, 0, 0, 0x11, 0x22, 0x33, 0x44, 0x55, 0x66, 0x77, 0x88,
                0, 0, 0, 0
            ]
        );
        let data = ReplyStyle::Structured.content(TO, data_of(512));
        assert_eq!(data.as_ref()[4..8], [0, 1, 0, 1]);
        assert_eq!(
            data.as_ref()[16..28],
            [0, 0, 2, 8, 0, 0, 0, 0, 0, 0, 0x10, 0]
        );
        let error = ReplyStyle::Structured.error(TO, NbdError::Invalid, "no");
        assert_eq!(error.as_ref()[4..8], [0, 1, 0x80, 1]);
        assert_eq!(
            error.as_ref()[16..],
            [0, 0, 0, 8, 0, 0, 0, 22, 0, 2, b'n', b'o']
        );
    }

    #[test]
    fn extended_replies_have_long_heads_that_repeat_the_offset() {
        let head = |kind: [u8; 2], payload_len: u8| {
            let mut bytes = vec![0x6e, 0x8a, 0x27, 0x8c, 0, 1];
            bytes.extend(kind);
            bytes.extend(COOKIE.to_be_bytes());
            bytes.extend([0, 0, 0, 0, 0, 0, 0x10, 0]);
            bytes.extend([0, 0, 0, 0, 0, 0, 0, payload_len]);
            bytes
        };
        assert_eq!(ReplyStyle::Extended.done(TO).as_ref(), head([0, 0], 0));
        let data = [head([0, 1], 9).as_slice(), &4096u64.to_be_bytes()].concat();
        assert_eq!(ReplyStyle::Extended.content(TO, data_of(1)).as_ref(), data);
        let error = [head([0x80, 1], 8).as_slice(), &[0, 0, 0, 22, 0, 2], b"no"].concat();
        let sent = ReplyStyle::Extended.error(TO, NbdError::Invalid, "no");
        assert_eq!(sent.as_ref(), error);
    }

    #[test]
    fn a_hole_is_told_by_its_place_and_length() {
        let hole = Content {
            offset: 8192,
            is_hole: true,
            is_last: false,
            ..data_of(512)
        };
        let sent = ReplyStyle::Structured.content(TO, hole);
        assert_eq!(sent.as_ref()[4..8], [0, 0, 0, 2]);
        assert_eq!(
            sent.as_ref()[16..],
            [0, 0, 0, 12, 0, 0, 0, 0, 0, 0, 32, 0, 0, 0, 2, 0]
        );
    }

    #[test]
    fn block_status_has_one_chunk_for_each_context() {
        let status = ReplyStyle::Structured.block_status(TO, 1, &EXTENTS, true);
        assert_eq!(status.as_ref()[4..8], [0, 1, 0, 5]);
        let payload = [0, 0, 0, 1, 0, 0, 16, 0, 0, 0, 0, 3, 0, 0, 2, 0, 0, 0, 0, 0];
        assert_eq!(
            status.as_ref()[16..],
            [&[0, 0, 0, 20], payload.as_slice()].concat()
        );

        let status = ReplyStyle::Extended.block_status(TO, 2, &EXTENTS[..1], false);
        assert_eq!(status.as_ref()[4..8], [0, 0, 0, 6]);
        let payload = [
            0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 16, 0, 0, 0, 0, 0, 0, 0, 0, 3,
        ];
        assert_eq!(status.as_ref()[31..], [&[24], payload.as_slice()].concat());
    }

    #[test]
    fn heads_parse_back() {
        for style in [ReplyStyle::Structured, ReplyStyle::Extended] {
            let sent = style.content(TO, data_of(1));
            let header = ChunkHeader {
                flags: 1,
                kind: 1,
                cookie: COOKIE,
                offset: (style == ReplyStyle::Extended).then_some(4096),
                payload_len: 9,
            };
            assert_eq!(
                ReplyHeader::parse(sent.as_ref()),
                Some(ReplyHeader::Chunk(header))
            );
        }
        assert_eq!(ReplyHeader::parse(&[0; 20]), None);
    }
}
