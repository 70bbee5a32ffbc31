//! Checks each format against the rules of its service: field types, length limits, markup and mentions.

use proptest::prelude::*;

use super::super::message::CUT_NOTE;
use super::*;

const TITLE: &str = "[twinblk lab] PROBLEM: _db_ is not served";
const DETAILS: &str = "critical [E0504]: _db_ is not served\n  next   twinadm a && twinadm b\n";

/// A message about a critical problem.
pub(in crate::notifications) fn message(title: &str, details: &str) -> Message {
    let fields = json!({
        "schema": "twinblk.notification/1", "id": "1.2", "event": "problem", "severity": "critical",
        "time": "2025-01-01T00:00:00Z", "cluster": "lab", "node": "kvm-a", "title": title, "message": details,
        "text": title, "problems": [], "failovers": [], "exits": [],
    });
    serde_json::from_value(fields).unwrap()
}

fn body(format: Format, message: &Message) -> Value {
    serde_json::from_str(&format.request(message).body).unwrap()
}

/// The content of a code block, which must be the only one.
#[track_caller]
fn code_in(text: &Value, len_max: usize) -> &str {
    let text = text.as_str().unwrap();
    assert!(text.len() <= len_max, "{}", text.len());
    let code = text.strip_prefix("```\n").unwrap();
    let code = code.strip_suffix("\n```").unwrap();
    assert!(!code.contains("``"), "{code}");
    code
}

/// Checks that a reader sees `text`, or its beginning with a note.
#[track_caller]
fn assert_shows(shown: &str, text: &str) {
    let shown = shown.replace(ZERO_WIDTH_SPACE, "");
    match shown.strip_suffix(CUT_NOTE) {
        Some(start) => assert!(text.starts_with(start) && !start.is_empty(), "{start}"),
        None => assert_eq!(shown, text),
    }
}

#[test]
fn each_service_gets_the_fields_that_it_documents() {
    let (message, details) = (message(TITLE, DETAILS), DETAILS.trim_end());
    let text = format!("{TITLE}\n\n{details}");
    let block = format!("```\n{text}\n```");
    let line = |text: &str| json!({ "type": "RichTextBlock", "inlines": [{ "type": "TextRun", "text": text }] });
    let mut lines = Vec::from_iter([TITLE].into_iter().chain(details.lines()).map(line));
    lines[0]["inlines"][0]["weight"] = json!("Bolder");
    let card = json!({ "type": "AdaptiveCard", "version": "1.2", "msteams": { "width": "Full" }, "body": lines });
    let attachment =
        json!({ "contentType": "application/vnd.microsoft.card.adaptive", "content": card });
    let extras = json!({ "client::display": { "contentType": "text/plain" } });
    let entity = json!({ "type": "pre", "offset": 0, "length": text.len() });
    let escaped = block.replace('&', "&amp;");
    for (name, expected) in [
        ("twinblk", serde_json::to_value(&message).unwrap()),
        (
            "gotify",
            json!({ "title": TITLE, "message": details, "priority": 8, "extras": extras }),
        ),
        (
            "slack",
            json!({ "text": escaped, "unfurl_links": false, "unfurl_media": false }),
        ),
        ("mattermost", json!({ "text": block })),
        (
            "discord",
            json!({ "content": block, "allowed_mentions": { "parse": [] } }),
        ),
        (
            "teams",
            json!({ "type": "message", "attachments": [attachment] }),
        ),
        ("telegram", json!({ "text": text, "entities": [entity] })),
    ] {
        assert_eq!(body(Format::named(name).unwrap(), &message), expected);
    }
    let request = Format::Ntfy.request(&message);
    let values = Vec::from_iter(request.headers.iter().map(|(_, value)| value.as_str()));
    assert_eq!(values, ["text/plain; charset=utf-8", TITLE, "5"]);
    assert_eq!(request.body, details);
}

#[test]
fn the_end_of_a_critical_problem_has_the_lowest_priority() {
    let mut message = message(TITLE, DETAILS);
    message.event = "resolved".to_owned();
    assert_eq!(body(Format::Gotify, &message)["priority"], 4);
}

#[test]
fn services_that_cannot_show_the_default_format_are_recognised() {
    let published = r#"{"id":"a","event":"message","topic":"ops","message":"{}"}"#;
    let gotify_error = r#"{"error":"Bad Request","errorCode":400,"errorDescription":"json: ..."}"#;
    for (url, response, format) in [
        (
            "https://discord.com/api/v10/webhooks/1/k",
            "",
            Some(Format::Discord),
        ),
        (
            "https://discordapp.com/api/webhooks/1/k?wait=true",
            "",
            Some(Format::Discord),
        ),
        ("https://discord.com/api/webhooks/1/k/slack", "", None),
        (
            "https://h:443/workflows/1/triggers/manual/paths/invoke?sig=k",
            "",
            Some(Format::Teams),
        ),
        (
            "https://api.telegram.org/bot1:k/sendMessage?chat_id=1",
            "",
            Some(Format::Telegram),
        ),
        (
            "https://h/message?token=k",
            gotify_error,
            Some(Format::Gotify),
        ),
        ("https://h/message?token=k", r#"{"id":7}"#, None),
        ("https://ntfy.sh/ops", "", Some(Format::Ntfy)),
        ("http://10.0.0.1/ops", published, Some(Format::Ntfy)),
        ("https://hooks.slack.com/services/T/B/k", "ok", None),
        ("https://h/?next=/api/webhooks/", "[]", None),
    ] {
        assert_eq!(Format::of_receiver(url, response), format, "{url}");
    }
}

const MARKUP: &str = r#"([a-z ]|ä|😀|`|```|<!here>|<a\|b>|@channel|&lt;|\{\{|\*|_|"|\\)"#;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_text_stays_text_and_fits(
        name in prop::collection::vec(MARKUP, 1..60),
        line in prop::collection::vec(MARKUP, 3..60),
        lines in 1..200_usize,
    ) {
        let title = format!("[twinblk lab] PROBLEM: {}.", name.concat());
        let details = format!("  why    {}.\n", line.concat()).repeat(lines);
        let (message, details) = (message(&title, &details), details.trim_end());
        let text = format!("{title}\n\n{details}");

        let slack = body(Format::Slack, &message);
        let code = code_in(&slack["text"], 4000);
        assert!(!code.contains(['<', '>']));
        assert_shows(&code.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&"), &text);

        let mattermost = body(Format::Mattermost, &message);
        let code = code_in(&mattermost["text"], 4000);
        assert!(!code.contains("<!") && !code.contains("<a"));
        assert_shows(code, &text);

        assert_shows(code_in(&body(Format::Discord, &message)["content"], 2000), &text);

        let telegram = body(Format::Telegram, &message);
        let shown = telegram["text"].as_str().unwrap();
        assert!(shown.len() <= 4096);
        assert_eq!(telegram["entities"][0]["length"], shown.encode_utf16().count());
        assert_shows(shown, &text);

        let teams = body(Format::Teams, &message);
        assert!(teams.to_string().len() < 28_000);
        let blocks = teams["attachments"][0]["content"]["body"].as_array().unwrap();
        let runs = blocks.iter().map(|block| block["inlines"][0]["text"].as_str().unwrap());
        let shown = Vec::from_iter(runs).join("\n");
        assert!(!shown.contains("{{"));
        assert_shows(&shown, &format!("{title}\n{details}"));

        let ntfy = Format::Ntfy.request(&message);
        assert!(ntfy.body.len() < 4096);
        assert!(ntfy.headers.iter().all(|(_, value)| value.bytes().all(|it| matches!(it, b' '..=b'~'))));
        assert_shows(&ntfy.body, details);
    }
}
