//! Validates an NBD metadata-context option that is too long to be buffered, while the handshake skips over its bytes.
//!
//! Such an option is always refused, but the error depends on its content: ERR_TOO_BIG if it is well-formed,
//! ERR_INVALID otherwise. Its data are a length-prefixed export name, a count of queries, and that many length-prefixed
//! queries. All numbers have 32 bits and are big-endian.

// SPDX-License-Identifier: MIT OR Apache-2.0

use crate::proto::constants::STRING_LEN_MAX;

/// Follows the lengths in the data of LIST_META_CONTEXT or SET_META_CONTEXT, without keeping the data.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lengths {
    next: Next,
    /// The current number, as far as its bytes have arrived.
    number: u32,
    number_byte_count: u8,
    /// Bytes left of the current string.
    string_len: usize,
}

/// What follows the current string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    NameLen,
    QueryCount,
    /// The length of a query; this many queries are left.
    QueryLen(u32),
    End,
    /// The lengths are wrong, and nothing that follows can change that.
    Broken,
}

impl Lengths {
    pub(super) const fn new() -> Self {
        Self {
            next: Next::NameLen,
            number: 0,
            number_byte_count: 0,
            string_len: 0,
        }
    }

    /// Takes the next bytes of the data.
    pub(super) fn follow(&mut self, bytes: &[u8]) {
        let mut rest = bytes;
        while self.next != Next::Broken {
            let passed = self.string_len.min(rest.len());
            self.string_len -= passed;
            let Some((digit, behind)) = rest[passed..].split_first() else {
                return;
            };
            rest = behind;
            self.number = self.number << 8 | u32::from(*digit);
            self.number_byte_count += 1;
            if self.next == Next::End {
                self.next = Next::Broken;
            } else if self.number_byte_count == 4 {
                self.number_byte_count = 0;
                self.end_number();
            }
        }
    }

    fn end_number(&mut self) {
        let queries = |count| match count {
            0 => Next::End,
            _ => Next::QueryLen(count),
        };
        let (next, has_string) = match self.next {
            Next::NameLen => (Next::QueryCount, true),
            Next::QueryCount => (queries(self.number), false),
            Next::QueryLen(count) => (queries(count - 1), true),
            Next::End | Next::Broken => return,
        };
        self.next = next;
        if has_string {
            self.string_len = usize::try_from(self.number).unwrap_or(usize::MAX);
            if self.string_len > STRING_LEN_MAX {
                self.next = Next::Broken;
            }
        }
    }

    /// Whether the lengths add up, once all the data has passed.
    pub(super) fn add_up(&self) -> bool {
        self.next == Next::End && self.string_len == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adds_up(data: &[u8], cut: usize) -> bool {
        let mut lengths = Lengths::new();
        data.chunks(cut).for_each(|piece| lengths.follow(piece));
        lengths.add_up()
    }

    #[test]
    fn lengths_add_up_or_not_however_the_data_is_cut() {
        let good = b"\0\0\0\x02r0\0\0\0\x02\0\0\0\x05base:\0\0\0\0";
        let bad: [&[u8]; 6] = [
            b"",
            &good[..good.len() - 1],
            b"\0\0\0\x02r0\0\0\0\0x",
            b"\xff\xff\xff\xffr0",
            b"\0\0\0\0\xff\xff\xff\xff",
            b"\0\0\0\0\0\0\0\x01\0\0\x10\x01",
        ];
        for cut in 1..30 {
            assert!(adds_up(good, cut), "cut into {cut}");
            assert!(adds_up(b"\0\0\0\0\0\0\0\0", cut));
            for data in bad {
                assert!(!adds_up(data, cut), "{data:?} cut into {cut}");
            }
        }
    }
}
