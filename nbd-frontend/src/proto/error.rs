//! The closed set of error values a reply may carry, and the texts that go with them.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::borrow::Cow;

/// Longest text of an error in bytes, in the handshake and in chunks (proto.md "Conventions": strings SHOULD be no
/// longer). QEMU treats texts above 1000 bytes as a broken server.
pub(crate) const ERROR_TEXT_LEN_MAX: usize = 256;

/// Makes a text fit for an error: without NUL, and with dots in place of what is beyond [`ERROR_TEXT_LEN_MAX`].
pub fn error_text(text: &str) -> Cow<'_, str> {
    const DOTS: &str = "...";
    if text.len() <= ERROR_TEXT_LEN_MAX && !text.contains('\0') {
        return Cow::Borrowed(text);
    }
    let mut text = text.replace('\0', " ");
    if text.len() > ERROR_TEXT_LEN_MAX {
        let mut end = ERROR_TEXT_LEN_MAX - DOTS.len();
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        text.truncate(end);
        text.push_str(DOTS);
    }
    Cow::Owned(text)
}

/// An error as the protocol knows it (proto.md "Error values").
///
/// Clients hand these to their guests at once and without retry, so a failover must never surface
/// as one: the caller holds the request or drops the connection instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{}", self.text())]
pub enum NbdError {
    /// EPERM: a write to a read-only export.
    NotPermitted,
    /// EIO: the disk failed.
    Io,
    /// ENOMEM. proto.md asks servers to avoid it; a session never sends it by itself.
    NoMemory,
    /// EINVAL: unknown command, flag not allowed, read out of range.
    Invalid,
    /// ENOSPC: a write out of range, or the backing store is full.
    NoSpace,
    /// EOVERFLOW: the answer would be too long.
    Overflow,
    /// ENOTSUP: WRITE_ZEROES with FAST_ZERO that would not be fast.
    NotSupported,
    /// ESHUTDOWN: the server is going down.
    Shutdown,
}

impl NbdError {
    /// The value on the wire.
    pub const fn code(self) -> u32 {
        match self {
            Self::NotPermitted => 1,
            Self::Io => 5,
            Self::NoMemory => 12,
            Self::Invalid => 22,
            Self::NoSpace => 28,
            Self::Overflow => 75,
            Self::NotSupported => 95,
            Self::Shutdown => 108,
        }
    }

    /// Words for the text of a structured error; also what `Display` writes.
    pub const fn text(self) -> &'static str {
        match self {
            Self::NotPermitted => "operation not permitted",
            Self::Io => "input/output error",
            Self::NoMemory => "out of memory",
            Self::Invalid => "invalid argument",
            Self::NoSpace => "no space left on device",
            Self::Overflow => "value too large",
            Self::NotSupported => "operation not supported",
            Self::Shutdown => "server is shutting down",
        }
    }

    /// The error for a value from the wire. Unknown values count as [`Self::Invalid`], as proto.md
    /// tells clients to treat them; zero is no error.
    pub const fn from_code(code: u32) -> Option<Self> {
        match code {
            0 => None,
            1 => Some(Self::NotPermitted),
            5 => Some(Self::Io),
            12 => Some(Self::NoMemory),
            28 => Some(Self::NoSpace),
            75 => Some(Self::Overflow),
            95 => Some(Self::NotSupported),
            108 => Some(Self::Shutdown),
            _ => Some(Self::Invalid),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_comes_back_as_the_same_error() {
        for code in [1, 5, 12, 22, 28, 75, 95, 108] {
            assert_eq!(NbdError::from_code(code).map(NbdError::code), Some(code));
        }
        assert_eq!(NbdError::from_code(0), None);
        assert_eq!(NbdError::from_code(7), Some(NbdError::Invalid));
    }

    #[test]
    fn error_texts_are_strings_of_at_most_256_bytes() {
        assert_eq!(error_text("no such export"), "no such export");
        assert_eq!(error_text("a\0b"), "a b");
        let longest = "x".repeat(256);
        assert_eq!(error_text(&longest), longest);
        assert_eq!(error_text(&"x".repeat(257)), "x".repeat(253) + "...");
        // The cut would be inside a character.
        assert_eq!(error_text(&"ä".repeat(2000)), "ä".repeat(126) + "...");
    }
}
