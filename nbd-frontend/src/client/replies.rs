//! Parses the server's replies for the NBD client, and matches them to outstanding requests by cookie.
//!
//! A structured reply arrives in chunks, which may be interleaved with those of other replies. They are collected until
//! the last one, and checked against the request: the chunks of a read must cover its range exactly once.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::collections::{BTreeMap, VecDeque};

use super::{ClientError, ClientReply, StatusReply};
use crate::proto::constants::chunk;
use crate::proto::error::NbdError;
use crate::proto::reply::{ChunkHeader, ReplyHeader, ReplyStyle, SimpleHeader, StatusExtent};
use crate::proto::wire::ByteReader;

/// Longest payload of a chunk that carries no data, in bytes: an error text.
const PLAIN_PAYLOAD_LEN_MAX: usize = 8 << 10;

/// The protocol advises at most 2^20 extents.
const STATUS_PAYLOAD_LEN_MAX: usize = 8 + (16 << 20);

/// What a request's success looks like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expected {
    Data { offset: u64, len: u32 },
    Extents { context: u32, len: u64 },
    Done,
}

/// The requests that await a reply, by cookie, and the complete replies that the caller has not fetched yet.
#[derive(Debug)]
pub(super) struct Replies {
    style: ReplyStyle,
    outstanding: BTreeMap<u64, PartialReply>,
    finished: VecDeque<ClientReply>,
    statuses: VecDeque<StatusReply>,
}

/// A reply of which some parts may still be missing.
#[derive(Debug)]
struct PartialReply {
    expected: Expected,
    /// First byte of the request.
    offset: u64,
    /// Allocated with the first chunk.
    data: Vec<u8>,
    /// Ranges of `data` that chunks have filled, from start to end.
    covered: BTreeMap<usize, usize>,
    extents: Vec<StatusExtent>,
    error: Option<NbdError>,
}

const fn protocol_error<T>(what: &'static str) -> Result<T, ClientError> {
    Err(ClientError::Protocol(what))
}

impl Replies {
    pub(super) const fn new(style: ReplyStyle) -> Self {
        Self {
            style,
            outstanding: BTreeMap::new(),
            finished: VecDeque::new(),
            statuses: VecDeque::new(),
        }
    }

    pub(super) fn expect(&mut self, cookie: u64, offset: u64, expected: Expected) {
        let partial = PartialReply {
            expected,
            offset,
            data: Vec::new(),
            covered: BTreeMap::new(),
            extents: Vec::new(),
            error: None,
        };
        self.outstanding.insert(cookie, partial);
    }

    pub(super) fn next(&mut self) -> Option<ClientReply> {
        self.finished.pop_front()
    }

    pub(super) fn next_status(&mut self) -> Option<StatusReply> {
        self.statuses.pop_front()
    }

    /// Parses one reply or chunk at the front of `bytes`; returns its length, or 0 if it is not complete yet.
    pub(super) fn step(&mut self, bytes: &[u8]) -> Result<usize, ClientError> {
        let Some(magic) = ByteReader::new(bytes).u32() else {
            return Ok(0);
        };
        let Some(head_len) = ReplyHeader::len_of(magic) else {
            return protocol_error("bad reply magic");
        };
        match ReplyHeader::parse(bytes) {
            None => Ok(0),
            Some(ReplyHeader::Simple(header)) => self.on_simple(header, head_len, bytes),
            Some(ReplyHeader::Chunk(header)) => self.on_chunk(header, head_len, bytes),
        }
    }

    fn on_simple(
        &mut self,
        header: SimpleHeader,
        head_len: usize,
        bytes: &[u8],
    ) -> Result<usize, ClientError> {
        if self.style == ReplyStyle::Extended {
            return protocol_error("simple reply with extended headers");
        }
        let Some(partial) = self.outstanding.get(&header.cookie) else {
            return protocol_error("reply to no request");
        };
        let error = NbdError::from_code(header.error);
        let data_len = match partial.expected {
            Expected::Data { .. } if self.style == ReplyStyle::Structured => {
                return protocol_error("simple reply to a read");
            }
            Expected::Data { len, .. } if error.is_none() => to_usize(len),
            Expected::Extents { .. } if error.is_none() => {
                return protocol_error("block status without extents");
            }
            _ => 0,
        };
        let Some(data) = bytes.get(head_len..head_len + data_len) else {
            return Ok(0);
        };
        self.finish(header.cookie, error.map_or_else(|| Ok(data.to_vec()), Err));
        Ok(head_len + data_len)
    }

    fn on_chunk(
        &mut self,
        header: ChunkHeader,
        head_len: usize,
        bytes: &[u8],
    ) -> Result<usize, ClientError> {
        let chunk_style = match header.offset {
            None => ReplyStyle::Structured,
            Some(_) => ReplyStyle::Extended,
        };
        if self.style != chunk_style {
            return protocol_error("chunk of a kind that was not agreed");
        }
        let Some(partial) = self.outstanding.get_mut(&header.cookie) else {
            return protocol_error("chunk for no request");
        };
        if header.offset.is_some_and(|offset| offset != partial.offset) {
            return protocol_error("reply to another offset");
        }
        let payload_len = usize::try_from(header.payload_len).unwrap_or(usize::MAX);
        if payload_len > partial.payload_len_max(header.kind) {
            return protocol_error("chunk longer than the request");
        }
        let Some(payload) = bytes.get(head_len..head_len + payload_len) else {
            return Ok(0);
        };
        let is_done = header.flags & chunk::FLAG_DONE != 0;
        if header.kind == chunk::NONE && !is_done {
            return protocol_error("chunk without content that is not the last one");
        }
        partial.take_chunk(header.kind, payload)?;
        if is_done {
            let result = partial.result()?;
            self.finish(header.cookie, result);
        }
        Ok(head_len + payload_len)
    }

    fn finish(&mut self, cookie: u64, result: Result<Vec<u8>, NbdError>) {
        match self.outstanding.remove(&cookie) {
            Some(PartialReply {
                expected: Expected::Extents { .. },
                extents,
                ..
            }) => self.statuses.push_back((cookie, result.map(|_| extents))),
            _ => self.finished.push_back(ClientReply { cookie, result }),
        }
    }
}

impl PartialReply {
    fn payload_len_max(&self, kind: u16) -> usize {
        match (kind, self.expected) {
            (chunk::OFFSET_DATA, Expected::Data { len, .. }) => to_usize(len) + 8,
            (_, Expected::Extents { .. }) => STATUS_PAYLOAD_LEN_MAX,
            _ => PLAIN_PAYLOAD_LEN_MAX,
        }
    }

    fn take_chunk(&mut self, kind: u16, payload: &[u8]) -> Result<(), ClientError> {
        let mut reader = ByteReader::new(payload);
        match kind {
            chunk::NONE if payload.is_empty() => Ok(()),
            chunk::OFFSET_DATA => {
                let Some(offset) = reader.u64() else {
                    return protocol_error("short data chunk");
                };
                let data = reader.rest();
                let start = self.cover(offset, data.len())?;
                self.data[start..start + data.len()].copy_from_slice(data);
                Ok(())
            }
            chunk::OFFSET_HOLE => match (reader.u64(), reader.u32(), reader.is_empty()) {
                (Some(offset), Some(len), true) => self.cover(offset, to_usize(len)).map(|_| ()),
                _ => protocol_error("malformed hole chunk"),
            },
            chunk::BLOCK_STATUS | chunk::BLOCK_STATUS_EXT => self.take_extents(kind, reader),
            kind if kind & chunk::ERROR_BIT != 0 => {
                let Some(error) = reader.u32().and_then(NbdError::from_code) else {
                    return protocol_error("error chunk without error");
                };
                self.error = Some(error);
                Ok(())
            }
            _ => protocol_error("unexpected chunk"),
        }
    }

    /// Parses the extents of a block status chunk. Only one such chunk is accepted, for the selected metadata context.
    fn take_extents(&mut self, kind: u16, mut reader: ByteReader<'_>) -> Result<(), ClientError> {
        let mut left = match self.expected {
            Expected::Extents { context, len }
                if reader.u32() == Some(context) && self.extents.is_empty() =>
            {
                len
            }
            _ => return protocol_error("unexpected chunk"),
        };
        let is_wide = kind == chunk::BLOCK_STATUS_EXT;
        if is_wide && reader.u32().map(to_usize) != Some(reader.rest().len() / 16) {
            return protocol_error("wrong number of extents");
        }
        while !reader.is_empty() {
            // An extended extent has a 64-bit length and a 64-bit status, whose upper half is skipped.
            let extent = match is_wide {
                true => (reader.u64(), reader.u32().and(reader.u32())),
                false => (reader.u32().map(u64::from), reader.u32()),
            };
            let ((Some(len @ 1..), Some(status)), 1..) = (extent, left) else {
                return protocol_error("extent that is short, empty or outside the request");
            };
            // The last one may reach beyond the request.
            let len = len.min(left);
            left -= len;
            self.extents.push(StatusExtent { len, status });
        }
        Ok(())
    }

    /// Notes that a chunk has `len` bytes at `offset` of the export; returns where they belong in `data`.
    fn cover(&mut self, offset: u64, len: usize) -> Result<usize, ClientError> {
        let Expected::Data {
            offset: first,
            len: wanted,
        } = self.expected
        else {
            return protocol_error("data for a request without");
        };
        let wanted = to_usize(wanted);
        let start = offset
            .checked_sub(first)
            .and_then(|start| usize::try_from(start).ok());
        let Some(start) = start.filter(|start| len > 0 && len <= wanted.saturating_sub(*start))
        else {
            return protocol_error("chunk outside the request");
        };
        let end = start + len;
        let overlaps = self
            .covered
            .range(..end)
            .next_back()
            .is_some_and(|(_, e)| *e > start);
        if overlaps {
            return protocol_error("chunks overlap");
        }
        self.covered.insert(start, end);
        self.data.resize(wanted, 0);
        Ok(start)
    }

    /// The outcome after the last chunk. The outer error is a protocol violation; the inner one is the server's answer.
    fn result(&mut self) -> Result<Result<Vec<u8>, NbdError>, ClientError> {
        if let Some(error) = self.error {
            return Ok(Err(error));
        }
        let covered: usize = self.covered.iter().map(|(start, end)| end - start).sum();
        match self.expected {
            Expected::Data { len, .. } if covered != to_usize(len) => {
                protocol_error("read answered in part")
            }
            Expected::Extents { .. } if self.extents.is_empty() => {
                protocol_error("block status without extents")
            }
            _ => Ok(Ok(std::mem::take(&mut self.data))),
        }
    }
}

fn to_usize(len: u32) -> usize {
    usize::try_from(len).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lengths in a reply with these words, to a request for 100 bytes in context 7.
    fn lengths(kind: u16, words: &[u32]) -> Option<Vec<u64>> {
        let mut replies = Replies::new(ReplyStyle::Structured);
        replies.expect(
            1,
            0,
            Expected::Extents {
                context: 7,
                len: 100,
            },
        );
        let partial = replies.outstanding.get_mut(&1)?;
        let payload: Vec<_> = words.iter().flat_map(|it| it.to_be_bytes()).collect();
        partial.take_chunk(kind, &payload).ok()?;
        partial.result().ok()?.ok()?;
        Some(partial.extents.iter().map(|it| it.len).collect())
    }

    #[test]
    fn extents_are_cut_to_the_request_and_always_advance() {
        let (narrow, wide) = (chunk::BLOCK_STATUS, chunk::BLOCK_STATUS_EXT);
        assert_eq!(lengths(narrow, &[7, 60, 3, 90, 0]), Some(vec![60, 40]));
        assert_eq!(lengths(wide, &[7, 1, !0, !0, 0, 3]), Some(vec![100]));
        assert_eq!(lengths(wide, &[7, 2, 0, 1, 0, 3]), None);
        for words in [
            &[7][..],
            &[8, 1, 0],
            &[7, 0, 0],
            &[7, 1],
            &[7, 100, 0, 1, 0],
        ] {
            assert_eq!(lengths(narrow, words), None, "{words:?}");
        }
    }
}
