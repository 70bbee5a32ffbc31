//! What a handshake may answer, judged from the bytes of both directions alone.

// SPDX-License-Identifier: MIT OR Apache-2.0

use nbd_frontend::proto::constants::{
    CLIENT_FLAGS_LEN, GREETING_LEN, OPTION_HEADER_LEN, OPTION_MAGIC, OPTION_REPLY_HEADER_LEN,
    OPTION_REPLY_MAGIC, option, option_reply,
};
use nbd_frontend::session::limits::{OPTION_COUNT_MAX, OPTION_COUNT_PER_EXPORT, OPTION_SKIP_MAX};

use super::{Mode, Seen};

/// The bit of a reply's type that makes it an error.
const ERROR: u32 = 1 << 31;

/// Checks what was `seen` of a session whose client sent `stream`.
pub(super) fn check(mode: Mode, stream: &[u8], seen: &Seen) {
    let (stream, sent) = match mode {
        // The client's flags and STARTTLS came before the stream.
        Mode::Secured => (stream, &seen.sent[GREETING_LEN + OPTION_REPLY_HEADER_LEN..]),
        _ => (
            stream.get(CLIENT_FLAGS_LEN..).unwrap_or_default(),
            &seen.sent[GREETING_LEN..],
        ),
    };
    let (replies, behind) = replies(sent);
    let mut exports = 2;
    if mode == Mode::AwaitingTls {
        exports = 0;
        let is_attached = !behind.is_empty() || !seen.submitted.is_empty();
        assert!(!is_attached, "an export is opened before TLS");
        check_before_tls(&replies, seen.tls_starts);
    } else {
        let starts = usize::from(mode == Mode::Secured);
        assert_eq!(seen.tls_starts, starts, "TLS begins where it is not wanted");
    }
    let last = replies.iter().filter(|it| it.is_last());
    let answered: Vec<u32> = last.map(|it| it.option).collect();
    let most = OPTION_COUNT_MAX + exports * OPTION_COUNT_PER_EXPORT;
    assert!(answered.len() <= len(most), "too many options are answered");
    let (asked, awaited) = options(stream);
    assert!(asked.starts_with(&answered), "an answer to no such option");
    if seen.haggles_at_end {
        assert_eq!(answered, asked, "an option has no answer");
        assert!(awaited <= OPTION_SKIP_MAX, "it waits for {awaited} bytes");
    }
}

/// In clear text there are only refusals, which do not depend on any export, and a last acknowledgement.
fn check_before_tls(replies: &[Reply], tls_starts: usize) {
    for (nr, reply) in replies.iter().enumerate() {
        let allowed = match (reply.option, reply.kind) {
            (option::STARTTLS | option::ABORT, option_reply::ACK) => {
                reply.len == 0 && nr + 1 == replies.len()
            }
            (option::STARTTLS, kind) => kind == option_reply::ERR_INVALID,
            (_, kind) => kind == option_reply::ERR_TLS_REQD,
        };
        assert!(allowed, "{reply:?} is said before TLS");
    }
    let agrees = |it: &&Reply| (it.option, it.kind) == (option::STARTTLS, option_reply::ACK);
    assert_eq!(replies.iter().filter(agrees).count(), tls_starts);
}

#[derive(Debug)]
struct Reply {
    option: u32,
    kind: u32,
    len: usize,
}

impl Reply {
    /// Whether it ends the answer to its option.
    fn is_last(&self) -> bool {
        self.kind == option_reply::ACK || self.kind & ERROR != 0
    }
}

/// The replies to options at the front of `sent`, and what follows them.
fn replies(mut sent: &[u8]) -> (Vec<Reply>, &[u8]) {
    let mut replies = Vec::new();
    while sent.starts_with(&OPTION_REPLY_MAGIC.to_be_bytes()) {
        let reply = Reply {
            option: number(sent, 8),
            kind: number(sent, 12),
            len: len(number(sent, 16)),
        };
        sent = &sent[OPTION_REPLY_HEADER_LEN + reply.len..];
        replies.push(reply);
    }
    (replies, sent)
}

/// The numbers of the whole options at the front of `stream`, and the length of one that was only begun, or 0.
fn options(mut stream: &[u8]) -> (Vec<u32>, u32) {
    let mut options = Vec::new();
    while stream.len() >= OPTION_HEADER_LEN && stream.starts_with(&OPTION_MAGIC.to_be_bytes()) {
        let announced = number(stream, 12);
        let Some(rest) = stream[OPTION_HEADER_LEN..].get(len(announced)..) else {
            return (options, announced);
        };
        options.push(number(stream, 8));
        stream = rest;
    }
    (options, 0)
}

fn number(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(*bytes[at..].first_chunk().expect("a whole header"))
}

fn len(number: u32) -> usize {
    usize::try_from(number).expect("32 bits fit")
}

#[cfg(test)]
mod tests {
    use nbd_frontend::CloseReason;

    use super::super::{option as ask, option_reply as answer, run};
    use super::*;

    fn stream(options: &[u8]) -> Vec<u8> {
        [&3u32.to_be_bytes(), options].concat()
    }

    /// Judges a server that does not want TLS as one that does.
    fn without_tls(options: &[u8]) {
        let stream = stream(options);
        let seen = run(Mode::Open, &stream, usize::MAX, false);
        check(Mode::AwaitingTls, &stream, &seen);
    }

    #[test]
    #[should_panic(expected = "is said before TLS")]
    fn names_in_clear_text_would_be_noticed() {
        without_tls(&ask(option::LIST, &[]));
    }

    #[test]
    #[should_panic(expected = "opened before TLS")]
    fn a_size_in_clear_text_would_be_noticed() {
        without_tls(&ask(option::EXPORT_NAME, b"rw"));
    }

    #[test]
    #[should_panic(expected = "too many options are answered")]
    fn one_answer_too_many_would_be_noticed() {
        let stream = stream(&ask(77, &[]).repeat(1100));
        let mut seen = run(Mode::Open, &stream, usize::MAX, false);
        assert_eq!(seen.closed, Some(CloseReason::TooManyOptions));
        seen.sent.extend(answer(77, option_reply::ERR_UNSUP, &[]));
        check(Mode::Open, &stream, &seen);
    }

    #[test]
    #[should_panic(expected = "it waits for 4294967295 bytes")]
    fn waiting_for_an_endless_option_would_be_noticed() {
        let mut stream = stream(&ask(77, &[]));
        stream[16..].fill(0xff);
        let mut seen = run(Mode::Open, &stream, usize::MAX, false);
        seen.haggles_at_end = true;
        check(Mode::Open, &stream, &seen);
    }
}
