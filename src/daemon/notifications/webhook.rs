//! Posts a message with curl. URL and headers are secret, so curl gets them on standard input, where `ps` shows
//! nothing.
//!
//! A webhook is configured by a private file with the URL on its first line, and then one HTTP header on each line. The
//! pseudo-header `Twinblk-Format` selects the body's format, such as Slack's.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::format::{FORMAT_HEADER, Format, FormatAdvice, Request};
use super::message::Message;
use super::receiver::{DeliveryError, run};
use twinblk_host::input_file::read_text;

const FILE_LEN_MAX: u64 = 16 << 10;

pub(super) struct Webhook {
    file: PathBuf,
    url: String,
    headers: Vec<String>,
    /// `None`: the file says nothing about the receiver.
    format: Option<Format>,
}

impl Webhook {
    /// Reads a webhook's file. Refuses one that other users can access.
    pub(super) fn read(file: &Path) -> Result<Self, DeliveryError> {
        let text = read_text(file, FILE_LEN_MAX)?.text;
        if file.metadata()?.permissions().mode() & 0o077 != 0 {
            return Err(DeliveryError::NotPrivate(file.to_owned()));
        }
        Self::parse(file, &text)
    }

    /// `text` has the URL, and then a header on each line.
    fn parse(file: &Path, text: &str) -> Result<Self, DeliveryError> {
        let file = file.to_owned();
        let lines = text.lines().map(str::trim).zip(1..);
        let mut lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
        let Some((url, _)) = lines.next().filter(|(line, _)| is_url(line)) else {
            return Err(DeliveryError::NoUrl(file));
        };
        let (mut headers, mut format) = (Vec::new(), None);
        for (text, line) in lines {
            if !is_header(text) {
                return Err(DeliveryError::BadHeader { file, line });
            }
            match value_of(text, FORMAT_HEADER).map(Format::named) {
                None => headers.push(text.to_owned()),
                Some(None) => return Err(DeliveryError::UnknownFormat { file, line }),
                Some(named) => format = named,
            }
        }
        if format == Some(Format::Telegram) && !has_parameter(url, "chat_id") {
            return Err(DeliveryError::NoChat(file));
        }
        // This header identifies Gotify, which rejects the default format before its version 3.
        let is_gotify = (headers.iter()).any(|header| value_of(header, "Gotify-Key").is_some());
        Ok(Self {
            file,
            url: url.to_owned(),
            headers,
            format: format.or(is_gotify.then_some(Format::Gotify)),
        })
    }

    /// Sends `message`. On success, returns advice if the receiver seems to need another format.
    pub(super) fn post(&self, message: &Message) -> Result<Option<FormatAdvice>, DeliveryError> {
        let arguments = ["--disable", "--silent", "--globoff", "--config", "-"];
        let output = run("curl", &arguments, self.curl_config(message))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let (response, status) = text.rsplit_once('\n').unwrap_or_default();
        match status.parse::<u16>() {
            // A receiver that has answered has the message, even if the rest of its response is lost.
            Ok(status @ 200..) => self.interpret_response(status, response),
            _ => Err(DeliveryError::Curl {
                code: output.status.code().unwrap_or(-1),
            }),
        }
    }

    /// The request in the syntax of `curl --config`. The file's headers override those of the format, and curl prints
    /// the HTTP status on a last line.
    fn curl_config(&self, message: &Message) -> String {
        let format = self.format.unwrap_or(Format::Twinblk);
        let Request { body, headers } = format.request(message);
        let mut url = self.url.clone();
        // Otherwise Discord reports success also for a message that it does not save.
        if format == Format::Discord && !has_parameter(&url, "wait") {
            url += if url.contains('?') {
                "&wait=true"
            } else {
                "?wait=true"
            };
        }
        let is_replaced = |name: &str| {
            self.headers
                .iter()
                .any(|header| value_of(header, name).is_some())
        };
        let headers = headers.into_iter().filter(|(name, _)| !is_replaced(name));
        let headers = headers.map(|(name, value)| format!("{name}: {value}"));
        let options = [
            ("url", url),
            ("data-raw", body),
            ("header", "Expect:".to_owned()),
            ("user-agent", "twinblk".to_owned()),
            ("write-out", "\n%{http_code}".to_owned()),
        ];
        let headers = headers.chain(self.headers.iter().cloned());
        let mut config = String::new();
        for (name, value) in options
            .into_iter()
            .chain(headers.map(|header| ("header", header)))
        {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"");
            config += &format!("{name} = \"{}\"\n", value.replace('\n', "\\n"));
        }
        config
    }

    /// Turns the HTTP status into a result. If the file names no format, a rejected body comes with advice on choosing
    /// one.
    fn interpret_response(
        &self,
        status: u16,
        response: &str,
    ) -> Result<Option<FormatAdvice>, DeliveryError> {
        let advice = self.format.is_none().then(|| FormatAdvice {
            format: Format::of_receiver(&self.url, response),
            file: self.file.clone(),
        });
        match (status, advice) {
            (200..300, advice) => Ok(advice.filter(|advice| advice.format.is_some())),
            (400 | 413 | 415 | 422, Some(advice)) => {
                Err(DeliveryError::WrongFormat(status, advice))
            }
            (400 | 413 | 415 | 422, None) => Err(DeliveryError::Rejected(status)),
            _ => Err(DeliveryError::Http(status)),
        }
    }
}

/// The value of `header` if it has this name. ntfy takes each of its headers with and without `X-`.
fn value_of<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let plain = |name: &str| {
        name.to_ascii_lowercase()
            .trim_start_matches("x-")
            .to_owned()
    };
    let (found, value) = header.split_once(':')?;
    (plain(found) == plain(name)).then(|| value.trim())
}

fn has_parameter(url: &str, name: &str) -> bool {
    let mut parameters = url.split(['?', '&']).skip(1);
    parameters.any(|pair| pair.split_once('=').is_some_and(|(key, _)| key == name))
}

fn is_url(text: &str) -> bool {
    matches!(text.split_once("://"), Some(("http" | "https", _)))
        && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

fn is_header(text: &str) -> bool {
    let is_name = |name: &str| {
        !name.is_empty()
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    text.split_once(':').is_some_and(|(name, _)| is_name(name))
        && !is_url(text)
        && !text.contains(char::is_control)
}

/// Describes curl's exit code. Its own messages are not used, since they may quote the secret URL.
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

#[cfg(test)]
mod tests {
    use super::super::format::tests::message;
    use super::*;

    const DISCORD: &str = "https://discord.com/api/webhooks/1/hunter2";

    fn parse(text: &str) -> Result<Webhook, String> {
        Webhook::parse(Path::new("chat"), text).map_err(|it| it.to_string())
    }

    fn config(text: &str) -> String {
        parse(text)
            .unwrap()
            .curl_config(&message("title", "one\n\"two\"\n"))
    }

    #[test]
    fn the_file_chooses_the_format() {
        for (headers, format) in [
            ("", None),
            ("Format: slack", None),
            ("twinblk-format:Slack", Some(Format::Slack)),
            ("X-Gotify-Key: k", Some(Format::Gotify)),
            (
                "Twinblk-Format: twinblk\nX-Gotify-Key: k",
                Some(Format::Twinblk),
            ),
        ] {
            let webhook = parse(&format!("https://host/path\n{headers}")).unwrap();
            assert_eq!(webhook.format, format, "{headers}");
        }
    }

    #[test]
    fn a_wrong_format_line_is_explained_without_quoting_the_file() {
        for (name, words) in [("hunter2", "line 2 of chat"), ("telegram", "chat_id=")] {
            let text = format!("https://host/bothunter2/sendMessage\nTwinblk-Format: {name}");
            let error = parse(&text).err().unwrap();
            assert!(
                error.contains(words) && !error.contains("hunter2"),
                "{error}"
            );
        }
        assert!(parse("https://host/sendMessage?chat_id=-1\nTwinblk-Format: telegram").is_ok());
    }

    #[test]
    fn headers_of_the_file_replace_ours_and_the_format_line_is_not_sent() {
        let config = config("https://host/topic\nTwinblk-Format: ntfy\nPriority: 1");
        for line in [r#"data-raw = "one\n\"two\"""#, r#"header = "Priority: 1""#] {
            assert!(config.lines().any(|it| it == line), "{config}");
        }
        assert!(
            !config.contains("X-Priority") && !config.contains("Format"),
            "{config}"
        );
    }

    #[test]
    fn discord_is_asked_to_confirm_the_message() {
        for (query, sent) in [
            ("", "?wait=true"),
            ("?thread_id=7", "?thread_id=7&wait=true"),
            ("?wait=false", "?wait=false"),
        ] {
            let config = config(&format!("{DISCORD}{query}\nTwinblk-Format: discord"));
            assert!(
                config.starts_with(&format!("url = \"{DISCORD}{sent}\"\n")),
                "{config}"
            );
        }
    }

    #[test]
    fn a_format_is_advised_only_if_none_is_chosen_and_the_content_may_be_at_fault() {
        let teams = "https://host/workflows/hunter2/triggers/manual/paths/invoke";
        let chosen = format!("{teams}\nTwinblk-Format: twinblk");
        for (file, status, line) in [
            (DISCORD, 400, Some("Twinblk-Format: discord")),
            (DISCORD, 404, None),
            (teams, 202, Some("Twinblk-Format: teams")),
            (chosen.as_str(), 202, None),
            (chosen.as_str(), 400, None),
            ("https://host/hunter2", 200, None),
            ("https://host/hunter2", 422, Some("Twinblk-Format: NAME")),
        ] {
            let result = parse(file).unwrap().interpret_response(status, "");
            assert_eq!(result.is_ok(), status < 300);
            let text = match result {
                Ok(advice) => advice.map(|it| it.to_string()).unwrap_or_default(),
                Err(error) => error.to_string(),
            };
            assert_eq!(text.split('`').nth(1), line, "{file}: {text}");
            assert!(!text.contains("hunter2"), "{text}");
        }
    }
}
