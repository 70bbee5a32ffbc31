//! The JSON of requests, replies and jobs, which nodes of two versions exchange during an upgrade.
//!
//! Each released message must be understood, and be written again with all that it said. Further fields are allowed,
//! since the released programs ignore them.

use std::fs;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use twinblk_api::{Job, Reply, Request};

use super::kept;

/// Whether `written` has all of `released`.
fn includes(written: &Value, released: &Value) -> bool {
    match (written, released) {
        (Value::Object(written), Value::Object(released)) => released
            .iter()
            .all(|(key, old)| written.get(key).is_some_and(|new| includes(new, old))),
        (Value::Array(written), Value::Array(released)) => {
            let mut pairs = written.iter().zip(released);
            written.len() == released.len() && pairs.all(|(new, old)| includes(new, old))
        }
        _ => written == released,
    }
}

fn assert_preserved<Message: Serialize + DeserializeOwned>(file: &str) {
    let text = fs::read_to_string(kept(file)).unwrap();
    let change = |line: &str| {
        let written = match serde_json::from_str::<Message>(line) {
            Ok(message) => serde_json::to_value(message).unwrap(),
            Err(error) => return Some(format!("{line}\n  is refused: {error}")),
        };
        let is_preserved = includes(&written, &serde_json::from_str(line).unwrap());
        (!is_preserved).then(|| format!("{line}\n  becomes {written}"))
    };
    let changes = Vec::from_iter(text.lines().filter_map(change));
    assert!(!text.is_empty(), "{file} is empty");
    assert!(changes.is_empty(), "{}", changes.join("\n"));
}

#[test]
fn released_requests_keep_their_form() {
    assert_preserved::<Request>("0.5.0/requests.jsonl");
}

#[test]
fn released_replies_keep_their_form() {
    assert_preserved::<Reply>("0.5.0/replies.jsonl");
}

#[test]
fn released_jobs_keep_their_form() {
    assert_preserved::<Job>("0.5.0/jobs.jsonl");
}
