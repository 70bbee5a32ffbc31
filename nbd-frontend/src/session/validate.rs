//! Validates the header of an NBD request against what the handshake negotiated (the `Attachment`): flags, write
//! access, range and length.
//!
//! The transmission phase calls [`plan`] once for each request, and gets either a [`Plan`] that needs no further
//! checks, or the error to reply with. proto.md is the NBD specification.

// SPDX-License-Identifier: MIT OR Apache-2.0

use super::Attachment;
use super::in_flight::Answer;
use super::output::RequestKind;
use crate::export::Access;
use crate::proto::constants::{CHUNK_LEN_MAX, PAYLOAD_LEN_MAX, command, command_flag as flag};
use crate::proto::error::NbdError;
use crate::proto::reply::ReplyStyle;
use crate::proto::request::{HeaderFormat, RequestHeader};

/// What a valid request needs. Ranges are inside the export and not empty.
#[derive(Debug)]
pub(super) enum Plan<B> {
    /// Receive its payload, then execute it.
    Write(WriteRange),
    /// Execute `kind` at once; `answer` is the shape of the reply.
    Submit {
        kind: RequestKind<B>,
        answer: Answer,
    },
}

/// Range and durability of a write.
#[derive(Debug, Clone, Copy)]
pub(super) struct WriteRange {
    pub(super) offset: u64,
    pub(super) len: u32,
    pub(super) fua: bool,
}

impl<B> Plan<B> {
    /// Bytes of data that the client sends or gets.
    pub(super) const fn data_len(&self) -> u32 {
        match self {
            Self::Write(WriteRange { len, .. })
            | Self::Submit {
                answer: Answer::Data { len, .. },
                ..
            } => *len,
            Self::Submit { .. } => 0,
        }
    }
}

/// Why a request is answered with an error; the connection goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) error: NbdError,
    pub(super) text: &'static str,
}

const fn fault(error: NbdError, text: &'static str) -> Fault {
    Fault { error, text }
}

/// Checks `header` against what was negotiated. `None`: there is nothing to do, so the answer is success. DISC has no
/// reply, and is handled before this.
pub(super) fn plan<B>(
    header: &RequestHeader,
    attachment: &Attachment,
) -> Result<Option<Plan<B>>, Fault> {
    check_flags(header, attachment)?;
    check_access(header.command, attachment)?;
    if header.command == command::FLUSH {
        check_flush(header)?;
        return Ok(Some(Plan::Submit {
            kind: RequestKind::Flush,
            answer: Answer::Done,
        }));
    }
    check_range(header, attachment)?;
    let RequestHeader {
        offset,
        length: len,
        ..
    } = *header;
    let fua = header.flags & flag::FUA != 0;
    let (kind, answer) = match header.command {
        command::BLOCK_STATUS => {
            check_block_status(header, attachment)?;
            let contexts = attachment.contexts;
            let one = header.flags & flag::REQ_ONE != 0;
            let kind = RequestKind::BlockStatus {
                offset,
                len,
                contexts,
                one,
            };
            (kind, Answer::Status { contexts, len, one })
        }
        _ if len == 0 => return Ok(None),
        // There is no cache to prefetch into: every read goes to the disk or the peer.
        command::CACHE => return Ok(None),
        command::READ => {
            let whole = header.flags & flag::DF != 0;
            let len_max = match whole {
                // The whole reply must fit into one chunk.
                true => CHUNK_LEN_MAX,
                false => PAYLOAD_LEN_MAX,
            };
            let len = payload_len(len, len_max, attachment)?;
            let kind = RequestKind::Read { offset, len };
            (kind, Answer::Data { len, whole })
        }
        command::WRITE => {
            let len = payload_len(len, PAYLOAD_LEN_MAX, attachment)?;
            return Ok(Some(Plan::Write(WriteRange { offset, len, fua })));
        }
        command::TRIM => (RequestKind::Trim { offset, len, fua }, Answer::Done),
        command::WRITE_ZEROES => {
            let kind = RequestKind::WriteZeroes {
                offset,
                len,
                no_hole: header.flags & flag::NO_HOLE != 0,
                fast: header.flags & flag::FAST_ZERO != 0,
                fua,
            };
            (kind, Answer::Done)
        }
        _ => return Err(UNKNOWN_COMMAND),
    };
    Ok(Some(Plan::Submit { kind, answer }))
}

const UNKNOWN_COMMAND: Fault = fault(NbdError::Invalid, "unknown command");

/// Checks the flags. FUA is allowed with every command; any other flag only where it was negotiated.
fn check_flags(header: &RequestHeader, attachment: &Attachment) -> Result<(), Fault> {
    let extended = attachment.style.request_format() == HeaderFormat::Extended;
    let allowed_flags = match header.command {
        command::READ if attachment.style >= ReplyStyle::Structured => flag::DF,
        command::WRITE if extended => flag::PAYLOAD_LEN,
        command::READ | command::WRITE | command::FLUSH | command::TRIM | command::CACHE => 0,
        // Read-only exports do not offer FAST_ZERO.
        command::WRITE_ZEROES if attachment.access == Access::ReadOnly => flag::NO_HOLE,
        command::WRITE_ZEROES => flag::NO_HOLE | flag::FAST_ZERO,
        command::BLOCK_STATUS => flag::REQ_ONE,
        _ => return Err(UNKNOWN_COMMAND),
    };
    if header.flags & !(flag::FUA | allowed_flags) != 0 {
        return Err(fault(
            NbdError::Invalid,
            "flag not allowed for this command",
        ));
    }
    Ok(())
}

fn check_access(command: u16, attachment: &Attachment) -> Result<(), Fault> {
    let writes = matches!(
        command,
        command::WRITE | command::TRIM | command::WRITE_ZEROES
    );
    match attachment.access {
        Access::ReadOnly if writes => Err(fault(NbdError::NotPermitted, "export is read-only")),
        _ => Ok(()),
    }
}

/// proto.md: ENOSPC for WRITE and WRITE_ZEROES beyond the end, EINVAL for the rest.
fn check_range(header: &RequestHeader, attachment: &Attachment) -> Result<(), Fault> {
    let inside = header
        .offset
        .checked_add(header.length)
        .is_some_and(|end| end <= attachment.size);
    let error = match header.command {
        _ if inside => return Ok(()),
        command::WRITE | command::WRITE_ZEROES => NbdError::NoSpace,
        _ => NbdError::Invalid,
    };
    Err(fault(error, "range beyond the end of the export"))
}

fn check_flush(header: &RequestHeader) -> Result<(), Fault> {
    if header.offset != 0 || header.length != 0 {
        return Err(fault(NbdError::Invalid, "flush takes no offset or length"));
    }
    Ok(())
}

fn check_block_status(header: &RequestHeader, attachment: &Attachment) -> Result<(), Fault> {
    if attachment.contexts.is_empty() {
        return Err(fault(NbdError::Invalid, "no metadata context was selected"));
    }
    if header.length == 0 {
        // An extent must not be empty.
        return Err(fault(NbdError::Invalid, "block status of an empty range"));
    }
    Ok(())
}

/// Checks the length of a payload. EOVERFLOW is only for connections whose reads are answered in chunks; EINVAL
/// is always allowed.
fn payload_len(len: u64, len_max: u32, attachment: &Attachment) -> Result<u32, Fault> {
    match u32::try_from(len) {
        Ok(len) if len <= len_max => Ok(len),
        _ => Err(fault(
            match attachment.style {
                ReplyStyle::Simple => NbdError::Invalid,
                ReplyStyle::Structured | ReplyStyle::Extended => NbdError::Overflow,
            },
            "too long for one reply",
        )),
    }
}
