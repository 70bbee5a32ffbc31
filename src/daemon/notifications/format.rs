//! Turns a message into the request that a chat or push service expects.
//!
//! A message quotes names, paths and the output of programs. A service would read `_db_` as italics and `@channel` as a
//! mention, and may reject markup that is cut off. So each format uses what its service has for literal text, and stays
//! within its length limit. Lengths are counted in bytes, which are never fewer than characters or UTF-16 units.

use std::fmt;
use std::path::PathBuf;

use serde_json::{Value, json};
use twinblk_api::Severity;

use super::mail::header_text;
use super::message::{Message, cut, escape_slack_markup};

/// The header-like line in a webhook's file that selects the format. An older version sends it as an HTTP header, which
/// does no harm.
pub(super) const FORMAT_HEADER: &str = "Twinblk-Format";

/// Slack splits longer texts, ntfy makes an attachment of 4096 bytes, and Telegram rejects more than 4096 characters. A
/// card for Teams with this much text is well below its 28 KB.
const TEXT_LEN_MAX: usize = 4000;
const DISCORD_LEN_MAX: usize = 2000;

/// Gotify keeps a message in a `text` column, which has 64 KiB in MySQL.
const GOTIFY_LEN_MAX: usize = 60_000;

/// Invisible. It separates characters that are markup only together.
const ZERO_WIDTH_SPACE: char = '\u{200b}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// The message itself, as JSON.
    Twinblk,
    Gotify,
    Ntfy,
    Slack,
    Mattermost,
    Discord,
    Teams,
    Telegram,
}

pub(super) struct Request {
    pub(super) body: String,
    pub(super) headers: Vec<(&'static str, String)>,
}

/// Says how to choose a format, for a webhook that has none.
#[derive(Debug)]
pub(super) struct FormatAdvice {
    /// `None` if the receiver is not recognised.
    pub(super) format: Option<Format>,
    pub(super) file: PathBuf,
}

impl Format {
    const NAMES: [(Self, &str); 8] = [
        (Self::Twinblk, "twinblk"),
        (Self::Gotify, "gotify"),
        (Self::Ntfy, "ntfy"),
        (Self::Slack, "slack"),
        (Self::Mattermost, "mattermost"),
        (Self::Discord, "discord"),
        (Self::Teams, "teams"),
        (Self::Telegram, "telegram"),
    ];

    pub(super) fn named(name: &str) -> Option<Self> {
        let mut all = Self::NAMES.into_iter();
        all.find_map(|(format, own)| own.eq_ignore_ascii_case(name).then_some(format))
    }

    /// Recognises the services that reject, drop or garble the default format, by their URL or their response.
    pub(super) fn of_receiver(url: &str, response: &str) -> Option<Self> {
        let path = url.split('?').next()?.trim_end_matches('/');
        let host = path.split('/').nth(2)?;
        let response: Value = serde_json::from_str(response).unwrap_or_default();
        if path.contains("/workflows/") && path.contains("/triggers/") {
            Some(Self::Teams)
        } else if path.contains("/api/webhooks/") || host.ends_with("discord.com") {
            // Discord has an endpoint for Slack's format, which shows the title.
            (!path.ends_with("/slack")).then_some(Self::Discord)
        } else if path.contains("/bot") && path.ends_with("/sendMessage") {
            Some(Self::Telegram)
        } else if path.ends_with("/message") && response["errorDescription"].is_string() {
            Some(Self::Gotify)
        } else {
            let is_published = response["event"] == "message" && response["topic"].is_string();
            (is_published || host.starts_with("ntfy.")).then_some(Self::Ntfy)
        }
    }

    /// The body and headers with which this service shows `message` as literal text.
    pub(super) fn request(self, message: &Message) -> Request {
        let (title, details) = (&message.title, message.message.trim_end());
        let text = format!("{title}\n\n{details}");
        let body = match self {
            Self::Twinblk => return json_request(message),
            Self::Ntfy => return ntfy(message),
            Self::Gotify => json!({
                "title": title,
                "message": cut(details, GOTIFY_LEN_MAX),
                "priority": by_urgency(message, [4, 6, 8]),
                "extras": { "client::display": { "contentType": "text/plain" } },
            }),
            Self::Slack => json!({
                "text": code_block(&escape_slack_markup(&text), TEXT_LEN_MAX),
                "unfurl_links": false,
                "unfurl_media": false,
            }),
            // Mattermost would show Slack's escapes such as `&lt;` literally, and rewrites `<!here>` and `<a|b>` even
            // in a code block.
            Self::Mattermost => json!({
                "text": code_block(&break_up_markup(&text, |left, _| left == '<'), TEXT_LEN_MAX),
            }),
            Self::Discord => json!({
                "content": code_block(&text, DISCORD_LEN_MAX),
                "allowed_mentions": { "parse": [] },
            }),
            Self::Teams => teams(&text),
            // Mark the whole text as preformatted. Otherwise Telegram makes a command of `/dev`, and a mention of
            // `@name`.
            Self::Telegram => {
                let text = cut(&text, TEXT_LEN_MAX);
                let length = text.encode_utf16().count();
                json!({ "text": text, "entities": [{ "type": "pre", "offset": 0, "length": length }] })
            }
        };
        json_request(&body)
    }
}

/// The names of all formats, for a message.
pub(super) fn names() -> String {
    Format::NAMES.map(|(_, name)| name).join(", ")
}

impl fmt::Display for FormatAdvice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.file.display();
        let mut all = Format::NAMES.into_iter();
        match all.find(|(format, _)| Some(*format) == self.format) {
            Some((_, name)) => write!(
                f,
                "this receiver seems to need the format {name}: add the line `{FORMAT_HEADER}: {name}` to {file}"
            ),
            None => write!(
                f,
                "if it needs one of the formats {}, add the line `{FORMAT_HEADER}: NAME` to {file}",
                names()
            ),
        }
    }
}

fn json_request(body: &impl serde::Serialize) -> Request {
    Request {
        body: serde_json::to_string(body).unwrap_or_default(),
        headers: vec![("Content-Type", "application/json".to_owned())],
    }
}

/// ntfy takes JSON only at its root URL, and text at the URL of a topic.
fn ntfy(message: &Message) -> Request {
    Request {
        body: cut(message.message.trim_end(), TEXT_LEN_MAX),
        headers: vec![
            ("Content-Type", "text/plain; charset=utf-8".to_owned()),
            ("X-Title", header_text(&message.title).replace('\n', "")),
            ("X-Priority", by_urgency(message, [3, 4, 5]).to_string()),
        ],
    }
}

/// An adaptive card. Unlike a `TextBlock`, a `TextRun` has no Markdown, but it may still expand `{{DATE(..)}}`.
fn teams(text: &str) -> Value {
    let text = break_up_markup(text, |left, right| (left, right) == ('{', '{'));
    let text = cut(&text, TEXT_LEN_MAX);
    let lines = text.lines().filter(|line| !line.is_empty()).enumerate();
    let blocks = lines.map(|(index, line)| {
        let mut run = json!({ "type": "TextRun", "text": line });
        if index == 0 {
            run["weight"] = json!("Bolder");
        }
        json!({ "type": "RichTextBlock", "inlines": [run] })
    });
    let card = json!({
        "type": "AdaptiveCard",
        "version": "1.2",
        "msteams": { "width": "Full" },
        "body": Vec::from_iter(blocks),
    });
    json!({
        "type": "message",
        "attachments": [{ "contentType": "application/vnd.microsoft.card.adaptive", "content": card }],
    })
}

/// A service's priority, given those for good news, a warning and a critical problem.
fn by_urgency(message: &Message, [good, warning, critical]: [u8; 3]) -> u8 {
    match message.severity {
        _ if message.event == "resolved" => good,
        Severity::Note => good,
        Severity::Warning => warning,
        Severity::Critical => critical,
    }
}

/// A Markdown code block of at most `len_max` bytes, which nothing in `text` can end.
fn code_block(text: &str, len_max: usize) -> String {
    let text = break_up_markup(text, |left, right| (left, right) == ('`', '`'));
    format!("```\n{}\n```", cut(&text, len_max - "```\n\n```".len()))
}

/// Puts an invisible character between all neighbours that are markup.
fn break_up_markup(text: &str, is_markup: fn(char, char) -> bool) -> String {
    let mut result = String::new();
    for right in text.chars() {
        if (result.chars().next_back()).is_some_and(|left| is_markup(left, right)) {
            result.push(ZERO_WIDTH_SPACE);
        }
        result.push(right);
    }
    result
}

#[cfg(test)]
pub(super) mod tests;
