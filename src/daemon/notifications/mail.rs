//! Formats a message as mail, and hands it to sendmail.
//!
//! Exim and Postfix need their setuid or setgid programs and a writable spool, which the arbitrator's sandbox denies.
//! Its unit therefore names a socket behind which systemd runs sendmail (`twinblk-sendmail@.service`).

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;

use twinblk_host::wait::fixed;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::message::{Message, one_line};
use super::receiver::{DeliveryError, OUTPUT_LEN_MAX, run};

const SOCKET_VARIABLE: &str = "TWINBLK_SENDMAIL_SOCKET";

/// Characters in one encoded word of a header, which may have 75 bytes (RFC 2047). A character takes up to four bytes
/// before base64.
const WORD_CHARS_MAX: usize = 9;

/// Bytes that fill a line of base64 (RFC 2045).
const BASE64_LINE_BYTES: usize = 57;

/// The sender and the recipients. The configuration parser has validated these addresses.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) from: Option<String>,
    pub(super) to: Vec<String>,
}

pub(super) fn send(envelope: &Envelope, message: &Message) -> Result<(), DeliveryError> {
    let (text, from) = (format(envelope, message), envelope.from.as_deref());
    if let Some(socket) = std::env::var_os(SOCKET_VARIABLE) {
        return submit(Path::new(&socket), from.unwrap_or_default(), &text);
    }
    let mut arguments = vec!["-i", "-t"];
    arguments.extend(from.into_iter().flat_map(|from| ["-f", from]));
    let output = run("sendmail", &arguments, text)?;
    match output.status.success() {
        true => Ok(()),
        false => Err(DeliveryError::Sendmail(one_line(&output.message()))),
    }
}

/// Submits the mail through the socket: first a line with the sender, then the text. The service answers with the
/// output of sendmail, and then the line `exit code N`.
fn submit(socket: &Path, from: &str, text: &str) -> Result<(), DeliveryError> {
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::WouldBlock => DeliveryError::TimedOut,
        _ => DeliveryError::MailSocket(error),
    };
    let mut stream = UnixStream::connect(socket).map_err(failed)?;
    stream.set_read_timeout(Some(fixed::HOOK))?;
    stream.set_write_timeout(Some(fixed::HOOK))?;
    stream
        .write_all(format!("{from}\n{text}").as_bytes())
        .map_err(failed)?;
    stream.shutdown(Shutdown::Write)?;
    let mut output = String::new();
    // Stop at the exit code, and not at the end of the stream: a background delivery may keep the socket open.
    for line in BufReader::new(stream.take(OUTPUT_LEN_MAX as u64)).split(b'\n') {
        let line = line.map_err(failed)?;
        output += &format!("{} ", String::from_utf8_lossy(&line));
        match line.strip_prefix(b"exit code ") {
            Some(b"0") => return Ok(()),
            Some(_) => break,
            None => {}
        }
    }
    Err(DeliveryError::Sendmail(one_line(output.trim())))
}

/// The text of the mail, with its headers. sendmail adds `Date`, and `From` if that is missing.
fn format(envelope: &Envelope, message: &Message) -> String {
    // The message may have been relayed from another node, so remove line breaks that would inject headers.
    let [id, node, event] = [&message.id, &message.node, &message.event].map(|text| one_line(text));
    let from = (envelope.from.as_ref()).map_or_else(String::new, |from| format!("From: {from}\n"));
    let (to, subject) = (envelope.to.join(",\n "), header_text(&message.title));
    let (encoding, body) = match message.message.is_ascii() {
        true => ("7bit", message.message.clone()),
        false => {
            let lines = message.message.replace('\n', "\r\n");
            let lines = lines.as_bytes().chunks(BASE64_LINE_BYTES);
            (
                "base64",
                lines.map(|line| STANDARD.encode(line) + "\n").collect(),
            )
        }
    };
    format!(
        "{from}To: {to}\nSubject: {subject}\nMessage-ID: <{id}@{node}>\nAuto-Submitted: auto-generated\n\
         X-Twinblk-Event: {event}\nMIME-Version: 1.0\nContent-Type: text/plain; charset=utf-8\n\
         Content-Transfer-Encoding: {encoding}\n\n{body}"
    )
}

/// `text` as the value of a header, in lines that are folded by `\n` and a space.
pub(super) fn header_text(text: &str) -> String {
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) && !text.contains("=?") {
        return text.to_owned();
    }
    let word =
        |chars: &[char]| format!("=?utf-8?B?{}?=", STANDARD.encode(String::from_iter(chars)));
    let chars = Vec::from_iter(text.chars());
    Vec::from_iter(chars.chunks(WORD_CHARS_MAX).map(word)).join("\n ")
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn any_text_stays_within_its_header(text in "(\\PC|\r|\n|=\\?|Bcc: ){1,40}") {
            let header = header_text(&text);
            let mut decoded = String::new();
            for word in header.split("\n ") {
                assert!(word.is_ascii() && !word.contains(['\r', '\n']));
                match word.strip_prefix("=?utf-8?B?").and_then(|it| it.strip_suffix("?=")) {
                    Some(it) => decoded += &String::from_utf8(STANDARD.decode(it).unwrap()).unwrap(),
                    None => decoded += word,
                }
            }
            assert_eq!(decoded, text);
        }
    }
}
