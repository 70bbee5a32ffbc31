//! Posts a message with curl. URL and headers are secret, so curl gets them on standard input, where `ps` shows nothing.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::message::Message;
use super::receiver::{DeliveryError, run};
use twinblk_host::input_file::read_text;

const FILE_LEN_MAX: u64 = 16 << 10;

pub(super) struct Webhook {
    url: String,
    headers: Vec<String>,
}

impl Webhook {
    /// Reads a file with the URL, and then a header on each line.
    pub(super) fn read(file: &Path) -> Result<Self, DeliveryError> {
        let text = read_text(file, FILE_LEN_MAX)?.text;
        if file.metadata()?.permissions().mode() & 0o077 != 0 {
            return Err(DeliveryError::NotPrivate(file.to_owned()));
        }
        let lines = text.lines().map(str::trim).zip(1..);
        let mut lines = lines.filter(|(it, _)| !it.is_empty() && !it.starts_with('#'));
        let url = lines.next().filter(|(it, _)| is_url(it));
        let (url, _) = url.ok_or_else(|| DeliveryError::NoUrl(file.to_owned()))?;
        let headers = lines.map(|(text, line)| match is_header(text) {
            true => Ok(text.to_owned()),
            false => Err(DeliveryError::BadHeader {
                file: file.to_owned(),
                line,
            }),
        });
        Ok(Self {
            url: url.to_owned(),
            headers: headers.collect::<Result<_, _>>()?,
        })
    }

    pub(super) fn post(&self, message: &Message) -> Result<(), DeliveryError> {
        let body = serde_json::to_string(message).map_err(io::Error::from)?;
        let mut options = vec![
            ("url", self.url.as_str()),
            ("data-raw", body.as_str()),
            ("header", "Expect:"),
            ("user-agent", "twinblk"),
            ("output", "/dev/null"),
            ("write-out", "%{http_code}"),
        ];
        if !self
            .headers
            .iter()
            .any(|it| it.to_ascii_lowercase().starts_with("content-type:"))
        {
            options.push(("header", "Content-Type: application/json"));
        }
        options.extend(self.headers.iter().map(|it| ("header", it.as_str())));
        let mut input = String::new();
        for (name, value) in options {
            input += &format!(
                "{name} = \"{}\"\n",
                value.replace('\\', "\\\\").replace('"', "\\\"")
            );
        }
        let output = run(
            "curl",
            &["--disable", "--silent", "--globoff", "--config", "-"],
            input,
        )?;
        // A receiver that has answered has the message, even if the rest of its response is lost.
        match String::from_utf8_lossy(&output.stdout).parse::<u16>() {
            Ok(200..300) => Ok(()),
            Ok(status @ 300..) => Err(DeliveryError::Http(status)),
            _ => Err(DeliveryError::Curl {
                code: output.status.code().unwrap_or(-1),
            }),
        }
    }
}

fn is_url(text: &str) -> bool {
    matches!(text.split_once("://"), Some(("http" | "https", _)))
        && !text.contains(|it: char| it.is_whitespace() || it.is_control())
}

fn is_header(text: &str) -> bool {
    let is_name = |it: &str| {
        !it.is_empty()
            && it
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    text.split_once(':').is_some_and(|(name, _)| is_name(name))
        && !is_url(text)
        && !text.contains(char::is_control)
}

/// curl's own messages may quote the URL.
pub(super) fn curl_failure(code: i32) -> &'static str {
    match code {
        3 => "its URL is malformed",
        5 | 6 => "its host name, or that of the proxy, cannot be resolved",
        7 | 28 => "no connection can be made",
        35 => "the TLS handshake failed",
        52 | 55 | 56 => "it closed the connection without an answer",
        60 | 77 => "its certificate is not trusted",
        _ => "the request failed",
    }
}
