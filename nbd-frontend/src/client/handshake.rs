//! The client's side of the fixed newstyle NBD handshake, without I/O. `Client` feeds it the server's bytes.
//!
//! After the greeting it asks for the wanted reply style (EXTENDED_HEADERS or STRUCTURED_REPLY), selects
//! `base:allocation` with SET_META_CONTEXT if wanted, and attaches with GO. If the server refuses one of the optional
//! features, the client continues without it; only a refused GO is an error.

// SPDX-License-Identifier: MIT OR Apache-2.0

use super::{ClientError, ExportInfo};
use crate::proto::constants::{
    BASE_ALLOCATION, FLAG_FIXED_NEWSTYLE, FLAG_NO_ZEROES, GREETING_LEN, INIT_MAGIC, OPTION_MAGIC,
    OPTION_REPLY_HEADER_LEN, OPTION_REPLY_MAGIC, info, option, option_reply,
};
use crate::proto::handshake::{InfoRequest, MetaContextRequest, encode_option};
use crate::proto::reply::ReplyStyle;
use crate::proto::wire::ByteReader;

/// Longest option reply that is taken, in bytes: two strings of the protocol and some words.
const REPLY_LEN_MAX: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct Handshake {
    stage: Stage,
    name: String,
    /// The reply style that the caller has asked for.
    wanted: ReplyStyle,
    /// The reply style that the server has acknowledged so far.
    agreed: ReplyStyle,
    /// Size in bytes and transmission flags, once the server has sent them.
    export: Option<(u64, u16)>,
    pub(super) wants_allocation: bool,
    /// The server's id of `base:allocation`, if it has selected that.
    pub(super) allocation: Option<u32>,
}

/// The message that the client waits for: the greeting, or the reply to the named option.
#[derive(Debug, Clone, Copy)]
enum Stage {
    Greeting,
    ExtendedHeaders,
    StructuredReply,
    MetaContext,
    Go,
}

impl Handshake {
    pub(super) fn new(name: &str, wanted: ReplyStyle) -> Self {
        Self {
            stage: Stage::Greeting,
            name: name.to_owned(),
            wanted,
            agreed: ReplyStyle::Simple,
            export: None,
            wants_allocation: false,
            allocation: None,
        }
    }

    /// Parses one message at the front of `bytes`. Returns its length (0: not complete yet), and the export
    /// once the server has agreed.
    pub(super) fn step(
        &mut self,
        bytes: &[u8],
        output: &mut Vec<u8>,
    ) -> Result<(usize, Option<ExportInfo>), ClientError> {
        match self.stage {
            Stage::Greeting => {
                let Some(greeting) = bytes.get(..GREETING_LEN) else {
                    return Ok((0, None));
                };
                self.on_greeting(greeting, output)?;
                Ok((GREETING_LEN, None))
            }
            Stage::ExtendedHeaders | Stage::StructuredReply | Stage::MetaContext | Stage::Go => {
                let Some((reply, len)) = parse_reply(bytes)? else {
                    return Ok((0, None));
                };
                Ok((len, self.on_reply(&reply, output)?))
            }
        }
    }

    fn on_greeting(&mut self, greeting: &[u8], output: &mut Vec<u8>) -> Result<(), ClientError> {
        let mut reader = ByteReader::new(greeting);
        let magics = (reader.u64(), reader.u64());
        let flags = reader.u16().unwrap_or(0);
        if magics != (Some(INIT_MAGIC), Some(OPTION_MAGIC)) || flags & FLAG_FIXED_NEWSTYLE == 0 {
            return Err(ClientError::NotNewstyle);
        }
        let ours = flags & (FLAG_FIXED_NEWSTYLE | FLAG_NO_ZEROES);
        output.extend(u32::from(ours).to_be_bytes());
        match self.wanted {
            ReplyStyle::Simple => self.go(output),
            ReplyStyle::Structured => self.ask_for_structured_replies(output),
            ReplyStyle::Extended => {
                output.extend(encode_option(option::EXTENDED_HEADERS, &[]));
                self.stage = Stage::ExtendedHeaders;
            }
        }
        Ok(())
    }

    fn ask_for_structured_replies(&mut self, output: &mut Vec<u8>) {
        output.extend(encode_option(option::STRUCTURED_REPLY, &[]));
        self.stage = Stage::StructuredReply;
    }

    fn select_context(&mut self, output: &mut Vec<u8>) {
        if !self.wants_allocation {
            return self.go(output);
        }
        let request = MetaContextRequest::encode_one(&self.name, BASE_ALLOCATION);
        output.extend(encode_option(option::SET_META_CONTEXT, &request));
        self.stage = Stage::MetaContext;
    }

    fn go(&mut self, output: &mut Vec<u8>) {
        let request = InfoRequest {
            name: &self.name,
            wants_name: false,
            wants_description: false,
            wants_block_size: true,
        };
        output.extend(encode_option(option::GO, &request.encode()));
        self.stage = Stage::Go;
    }

    /// Handles one option reply, and sends the next option if the current one is finished. Returns the export once GO
    /// is acknowledged.
    fn on_reply(
        &mut self,
        reply: &Reply<'_>,
        output: &mut Vec<u8>,
    ) -> Result<Option<ExportInfo>, ClientError> {
        match (self.stage, reply.reply_type) {
            (Stage::ExtendedHeaders, option_reply::ACK) => {
                self.agreed = ReplyStyle::Extended;
                self.select_context(output);
                Ok(None)
            }
            // The reason does not matter: the client goes on without extended headers.
            (Stage::ExtendedHeaders, error) if error & option_reply::ERROR_BIT != 0 => {
                self.ask_for_structured_replies(output);
                Ok(None)
            }
            (Stage::StructuredReply, option_reply::ACK) => {
                self.agreed = ReplyStyle::Structured;
                self.select_context(output);
                Ok(None)
            }
            (Stage::MetaContext, option_reply::META_CONTEXT) => {
                let mut reader = ByteReader::new(reply.payload);
                self.allocation = reader.u32();
                match reader.rest() == BASE_ALLOCATION.as_bytes() {
                    true => Ok(None),
                    false => Err(ClientError::Protocol("context that was not requested")),
                }
            }
            (Stage::MetaContext, option_reply::ACK) => {
                self.go(output);
                Ok(None)
            }
            (Stage::StructuredReply | Stage::MetaContext, error)
                if error & option_reply::ERROR_BIT != 0 =>
            {
                self.allocation = None;
                self.go(output);
                Ok(None)
            }
            (Stage::Go, option_reply::INFO) => {
                self.on_info(reply.payload)?;
                Ok(None)
            }
            (Stage::Go, option_reply::ACK) => {
                let (size, transmission_flags) = self
                    .export
                    .ok_or(ClientError::Protocol("GO without INFO_EXPORT"))?;
                Ok(Some(ExportInfo {
                    size,
                    transmission_flags,
                    style: self.agreed,
                }))
            }
            (_, error) if error & option_reply::ERROR_BIT != 0 => {
                output.extend(encode_option(option::ABORT, &[]));
                let text = String::from_utf8_lossy(reply.payload);
                Err(ClientError::Refused {
                    reply_type: error,
                    text: text.escape_debug().to_string(),
                })
            }
            _ => Err(ClientError::Protocol("unexpected option reply")),
        }
    }

    fn on_info(&mut self, payload: &[u8]) -> Result<(), ClientError> {
        let mut reader = ByteReader::new(payload);
        if reader.u16() != Some(info::EXPORT) {
            return Ok(());
        }
        match (reader.u64(), reader.u16(), reader.is_empty()) {
            (Some(size), Some(flags), true) if size <= i64::MAX.unsigned_abs() => {
                self.export = Some((size, flags));
                Ok(())
            }
            _ => Err(ClientError::Protocol("malformed INFO_EXPORT")),
        }
    }
}

struct Reply<'a> {
    reply_type: u32,
    payload: &'a [u8],
}

/// Parses one option reply; returns it with its length, or `None` if it is not complete yet.
fn parse_reply(bytes: &[u8]) -> Result<Option<(Reply<'_>, usize)>, ClientError> {
    let mut reader = ByteReader::new(bytes);
    let head = (reader.u64(), reader.u32(), reader.u32(), reader.u32());
    let (Some(magic), Some(_option), Some(reply_type), Some(payload_len)) = head else {
        return Ok(None);
    };
    if magic != OPTION_REPLY_MAGIC {
        return Err(ClientError::Protocol("option reply without magic"));
    }
    match usize::try_from(payload_len) {
        Ok(len) if len <= REPLY_LEN_MAX => Ok(reader.bytes(len).map(|payload| {
            (
                Reply {
                    reply_type,
                    payload,
                },
                OPTION_REPLY_HEADER_LEN + len,
            )
        })),
        _ => Err(ClientError::Protocol("option reply too long")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::handshake::{self, greeting, info_export, option_error};

    /// The server refuses extended headers and structured replies, each for another reason, and then the export.
    #[test]
    fn it_does_without_what_it_is_refused_and_says_goodbye_when_nothing_is_left() {
        let mut handshake = Handshake::new("r0", ReplyStyle::Extended);
        let mut output = Vec::new();
        let mut asked = |bytes: &[u8]| {
            output.clear();
            let result = handshake.step(bytes, &mut output);
            let at = output
                .windows(8)
                .position(|it| *it == OPTION_MAGIC.to_be_bytes());
            let number = at
                .and_then(|at| output.get(at + 8..at + 12))
                .map(<[u8]>::to_vec);
            (number, result.is_err())
        };
        let number = |option: u32| Some(option.to_be_bytes().to_vec());
        assert_eq!(
            asked(greeting().as_ref()),
            (number(option::EXTENDED_HEADERS), false)
        );
        for (refused, error, next) in [
            (
                option::EXTENDED_HEADERS,
                option_reply::ERR_POLICY,
                option::STRUCTURED_REPLY,
            ),
            (
                option::STRUCTURED_REPLY,
                option_reply::ERR_INVALID,
                option::GO,
            ),
        ] {
            let reply = option_error(refused, error, "no");
            assert_eq!(asked(reply.as_ref()), (number(next), false));
        }
        let reply = option_error(option::GO, option_reply::ERR_POLICY, "not now");
        assert_eq!(asked(reply.as_ref()), (number(option::ABORT), true));
    }

    /// Callers of libnbd took a size of 2^63 or more for a negative one (CVE-2023-5215).
    #[test]
    fn a_size_that_would_be_negative_is_refused() {
        let attach = |size: u64| {
            let mut client = Handshake::new("r0", ReplyStyle::Simple);
            let mut step = |bytes: &[u8]| client.step(bytes, &mut Vec::new());
            let reply = |kind, payload: &[u8]| handshake::option_reply(option::GO, kind, payload);
            step(greeting().as_ref())?;
            step(reply(option_reply::INFO, &info_export(size, 1)).as_ref())?;
            let (_, export) = step(reply(option_reply::ACK, &[]).as_ref())?;
            Ok(export.map(|it| it.size))
        };
        for size in [0, 1 << 32, (1 << 63) - 1] {
            assert_eq!(attach(size), Ok(Some(size)));
        }
        for size in [1 << 63, u64::MAX] {
            let refusal = ClientError::Protocol("malformed INFO_EXPORT");
            assert_eq!(attach(size), Err(refusal), "{size}");
        }
    }
}
