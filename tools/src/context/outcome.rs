//! The one JSON object that a `twinadm` command (*verb*) which changes something prints at its end, with `-o json`.
//!
//! Such a verb may work on several resources, or run other verbs as its steps. Each of those reports a *record*, a JSON
//! object. The [`Outcome`] keeps them until the verb ends, so that a script always reads exactly one document, which
//! says whether anything has `changed`.

use std::sync::MutexGuard;

use serde_json::{Map, Value, json};
use twinblk_api::exit;
use twinblk_host::guarded::Guarded;

/// The outcome of this process; `None` unless it runs such a verb with `-o json`.
static OUTCOME: Guarded<Option<Outcome>> = Guarded::new(None);

pub(crate) fn current() -> MutexGuard<'static, Option<Outcome>> {
    OUTCOME.lock()
}

/// What a verb has reported so far.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(super) records: Vec<Value>,
    /// Fields that the verb has set itself, which override those of the records.
    pub(super) facts: Map<String, Value>,
    /// Its results in words.
    pub(super) messages: Vec<String>,
}

impl Outcome {
    /// The object for a verb that has ended with the exit `code`. `None` if it has failed without any result.
    pub(crate) fn document(self, code: u8, dry_run: bool) -> Option<Value> {
        // `PENDING` is no failure: it is the exit code of a dry run that has found something to change.
        if self.records.is_empty() && ![exit::OK, exit::PENDING].contains(&code) {
            return None;
        }
        let mut object = merged(&self.records);
        let told = self
            .records
            .iter()
            .filter_map(|record| record["message"].as_str());
        let messages = Vec::from_iter(told.chain(self.messages.iter().map(String::as_str)));
        object.insert("message".to_owned(), messages.join("\n").into());
        // `changed` is false only if every record says so. A verb without records counts as a change, since a script
        // must not skip the steps that follow a real one.
        let is_unchanged = !self.records.is_empty()
            && self.records.iter().all(|record| record["changed"] == false);
        object.insert("changed".to_owned(), (!is_unchanged).into());
        if self.records.len() > 1 {
            object.insert("results".to_owned(), self.records.into());
        }
        object.extend(self.facts);
        if dry_run {
            object.insert("changed".to_owned(), (code == exit::PENDING).into());
            object.entry("would").or_insert(json!([]));
        }
        Some(object.into())
    }
}

/// The fields of all records. Lists are joined, and a field on which two records differ is left out.
fn merged(records: &[Value]) -> Map<String, Value> {
    let (mut all, mut disputed) = (Map::new(), Vec::new());
    for (key, value) in records.iter().filter_map(Value::as_object).flatten() {
        match (all.get_mut(key), value) {
            (None, _) => _ = all.insert(key.clone(), value.clone()),
            (Some(Value::Array(list)), Value::Array(more)) => list.extend_from_slice(more),
            (Some(earlier), _) => disputed.extend((earlier != value).then_some(key)),
        }
    }
    all.retain(|key, _| !disputed.contains(&key));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(records: &[Value], code: u8, dry_run: bool) -> Option<Value> {
        let records = records.to_vec();
        Outcome {
            records,
            ..Outcome::default()
        }
        .document(code, dry_run)
    }

    #[test]
    fn one_record_keeps_its_fields_and_several_are_listed() {
        let record =
            |name, changed| json!({ "resource": name, "changed": changed, "message": name });
        let both = [record("a", false), record("b", true)];
        assert_eq!(document(&both[..1], 0, false).unwrap(), both[0]);
        assert_eq!(
            document(&both, 0, false).unwrap(),
            json!({ "changed": true, "message": "a\nb", "results": both })
        );
    }

    #[test]
    fn a_silent_verb_has_changed_something_unless_it_failed_or_says_otherwise() {
        assert_eq!(document(&[], 0, false).unwrap()["changed"], true);
        assert_eq!(document(&[], exit::REFUSED, false), None);
        let mut outcome = Outcome::default();
        outcome.facts.insert("changed".to_owned(), false.into());
        assert_eq!(outcome.document(0, false).unwrap()["changed"], false);
    }

    #[test]
    fn a_dry_run_has_one_plan_and_agrees_with_its_exit_code() {
        let plans = [json!({ "would": ["a"] }), json!({ "would": ["b"] })];
        let pending = document(&plans, exit::PENDING, true).unwrap();
        assert_eq!(
            (&pending["changed"], &pending["would"]),
            (&json!(true), &json!(["a", "b"]))
        );
        let idle = document(&[], 0, true).unwrap();
        assert_eq!(
            (&idle["changed"], &idle["would"]),
            (&json!(false), &json!([]))
        );
    }
}
