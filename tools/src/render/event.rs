//! Formats the daemon's state changes for `twinadm events2`, as text lines in the style of `drbdsetup events2` or as
//! JSON.
//!
//! An event names an *object*, such as a resource or a device, and has `key:value` *fields*. Some fields identify the
//! object, and the others are its states. Text lines get DRBD's extra keys and units, so that its scripts keep working.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use twinblk_api::text::printable_word;
use twinblk_api::{Event, EventKind, rfc3339_millis};

/// What is printed besides the states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventForm {
    /// Begin with the time.
    pub timestamps: bool,
    /// End with sizes and counters.
    pub statistics: bool,
    /// Print changed states as `OLD->NEW`.
    pub diff: bool,
}

type Fields = Vec<(String, String)>;

/// Formats events, and remembers states for [`EventForm::diff`].
#[derive(Debug, Default)]
pub struct EventPrinter {
    form: EventForm,
    /// The last known states of each object, by what identifies it.
    last: BTreeMap<Fields, Fields>,
    node: Option<String>,
}

/// Fields that say which object it is; the rest are its states.
const IDENTITY: [&str; 4] = ["name", "peer", "volume", "task"];

impl EventPrinter {
    /// Makes a printer for events of this form.
    pub fn new(form: EventForm) -> Self {
        Self {
            form,
            ..Self::default()
        }
    }

    /// The event as one line, with its newline.
    pub fn line(&mut self, event: &Event) -> String {
        let mut line = String::new();
        if self.form.timestamps {
            line += &rfc3339_millis(event.unix_millis);
            line.push(' ');
        }
        line += event.event.word();
        line.push(' ');
        line += &event.object;
        for (name, value) in self.fields(event) {
            line += &format!(" {name}:{}", printable_word(&value));
        }
        line.push('\n');
        line
    }

    /// The fields of a line. The keys that only DRBD has follow twinblk's own, whose order stays the same.
    fn fields(&mut self, event: &Event) -> Fields {
        let mut fields = event.fields.clone();
        for (changed, old) in self.before(event) {
            if let Some((_, value)) = fields.iter_mut().find(|(name, _)| *name == changed) {
                *value = format!("{old}->{value}");
            }
        }
        let mut add = |name: &str, value: &str| fields.push((name.to_owned(), value.to_owned()));
        if let Some(peer) = value_of(&event.fields, "peer") {
            // The node whose name sorts first has the id 0.
            if let Some(node) = &self.node {
                add("peer-node-id", if peer < node.as_str() { "0" } else { "1" });
            }
            add("conn-name", peer);
        }
        match event.object.as_str() {
            _ if event.event == EventKind::Destroy => {}
            "device" => add("client", "no"),
            "peer-device" => add("peer-client", "no"),
            _ => {}
        }
        if self.form.statistics {
            fields.extend(statistics_as_drbd(event));
        }
        fields
    }

    /// Names the node whose events these are, from which the id of its peer follows.
    pub(crate) fn set_node(&mut self, node: String) {
        self.node = Some(node);
    }

    /// The event as a JSON object. With [`EventForm::diff`], `old` has the previous values of the states that
    /// changed.
    pub fn json(&mut self, event: &Event) -> Value {
        let mut value = event_json(event, self.form.statistics);
        let old = self.before(event);
        if !old.is_empty() {
            let typed = |(name, text): (String, String)| (name.clone(), field_json(&name, &text));
            value["old"] = old.into_iter().map(typed).collect::<Map<_, _>>().into();
        }
        value
    }

    /// The previous values of the states that this event changes; empty without [`EventForm::diff`].
    fn before(&mut self, event: &Event) -> Fields {
        if !self.form.diff {
            return Fields::new();
        }
        let is_identity = |field: &&(String, String)| IDENTITY.contains(&field.0.as_str());
        let mut object: Vec<_> = event.fields.iter().filter(is_identity).cloned().collect();
        object.push(("object".to_owned(), event.object.clone()));
        if event.event == EventKind::Destroy {
            self.last.remove(&object);
            return Fields::new();
        }
        let before = self
            .last
            .insert(object, event.fields.clone())
            .unwrap_or_default();
        let has_changed = |old: &(String, String)| {
            let now = event.fields.iter().find(|(name, _)| *name == old.0);
            now.is_some_and(|now| now != old)
        };
        before.into_iter().filter(has_changed).collect()
    }
}

fn value_of<'f>(fields: &'f Fields, name: &str) -> Option<&'f str> {
    let found = fields.iter().find(|(own, _)| own == name);
    found.map(|(_, value)| value.as_str())
}

/// The statistics of an event in DRBD's units: sizes in KiB, and `done` in percent. The daemon sends bytes.
pub(super) fn statistics_as_drbd(event: &Event) -> Fields {
    let total = value_of(&event.statistics, "total").and_then(|total| total.parse::<u128>().ok());
    let converted = |(name, value): &(String, String)| {
        let value = match (name.as_str(), value.parse::<u128>()) {
            ("size" | "read" | "written" | "out-of-sync" | "total", Ok(bytes)) => {
                (bytes / 1024).to_string()
            }
            ("done", Ok(bytes)) => {
                let hundredths =
                    total.and_then(|total| bytes.saturating_mul(10_000).checked_div(total));
                let hundredths = hundredths.unwrap_or_default();
                format!("{}.{:02}", hundredths / 100, hundredths % 100)
            }
            _ => value.clone(),
        };
        (name.clone(), value)
    };
    event.statistics.iter().map(converted).collect()
}

/// Fields that are numbers.
const NUMBERS: [&str; 10] = [
    "volume",
    "promotion_score",
    "size",
    "read",
    "written",
    "al-writes",
    "bm-writes",
    "out-of-sync",
    "done",
    "total",
];

/// The event as one JSON object: `timestamp`, `event`, `object`, then its fields, with the types that they
/// have in `status --json`.
pub(crate) fn event_json(event: &Event, statistics: bool) -> Value {
    let mut object = Map::new();
    let mut put = |name: &str, value: Value| object.insert(name.to_owned(), value);
    put("timestamp", rfc3339_millis(event.unix_millis).into());
    put("event", event.event.word().into());
    put("object", event.object.as_str().into());
    let extra = event.statistics.iter().filter(|_| statistics);
    for (name, value) in event.fields.iter().chain(extra) {
        put(name, field_json(name, value));
    }
    Value::Object(object)
}

/// The JSON value of a field: a boolean, null or a number where `status --json` has one, and otherwise a string.
fn field_json(name: &str, value: &str) -> Value {
    match (name, value) {
        ("may_promote" | "open" | "quorum", _) => (value == "yes").into(),
        ("suspended", "no") | ("node", "-") => Value::Null,
        _ => match value.parse::<u64>() {
            Ok(number) if NUMBERS.contains(&name) => number.into(),
            _ => value.into(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{healthy, resyncing};
    use super::*;

    /// 2026-11-21T20:04:11.402Z
    const AT: u64 = 1_795_291_451_402;

    #[test]
    fn the_documented_lines() {
        let mut printer = EventPrinter::new(EventForm {
            timestamps: true,
            ..EventForm::default()
        });
        let events = Event::snapshot(&healthy(), AT);
        assert!(events.iter().any(|event| printer.line(event)
            == "2026-11-21T20:04:11.402Z exists resource name:vm-web role:Primary suspended:no \
                may_promote:no promotion_score:10101\n"));
        assert_eq!(
            printer.line(&Event::end_of_snapshot(AT)),
            "2026-11-21T20:04:11.402Z exists -\n"
        );
    }

    #[test]
    fn a_guest_has_one_word_as_its_name_and_the_state_that_its_host_reports() {
        let mut status = healthy();
        let resource = &mut status.resources[0];
        let guest =
            serde_json::json!({ "domain": "Windows 10\n", "node": "kvm-b", "state": "unknown" });
        resource.guest = Some(serde_json::from_value(guest).unwrap());
        let mut workload = twinblk_api::WorkloadStatus::default();
        workload.resource.clone_from(&resource.name);
        (workload.node, workload.state) = ("kvm-b".to_owned(), "running".to_owned());
        status.workloads = vec![workload];
        let events = Event::snapshot(&status, AT);
        let event = events.iter().find(|event| event.object == "guest").unwrap();
        let line = EventPrinter::default().line(event);
        assert!(
            line.ends_with(" domain:Windows\\x2010\\n node:kvm-b state:running\n"),
            "{line}"
        );
        assert_eq!(event_json(event, false)["domain"], "Windows 10\n");
    }

    #[test]
    fn a_diff_shows_old_and_new() {
        let mut old = healthy();
        old.resources.remove(0);
        let mut printer = EventPrinter::new(EventForm {
            diff: true,
            ..EventForm::default()
        });
        for event in Event::snapshot(&old, AT) {
            printer.line(&event);
        }
        let changes = Event::changes(&old, &resyncing(), AT);
        let mut for_programs = EventPrinter {
            form: printer.form,
            last: printer.last.clone(),
            node: None,
        };
        assert_eq!(
            for_programs.json(&changes[0])["old"],
            serde_json::json!({"replication": "Established", "peer-disk": "UpToDate"})
        );
        assert_eq!(
            printer.line(&changes[0]),
            "change peer-device name:vm-web peer:kvm-b volume:0 \
             replication:Established->SyncSource peer-disk:UpToDate->Inconsistent conn-name:kvm-b peer-client:no\n"
        );
    }

    #[test]
    fn json_has_the_fields_flat() {
        let events = Event::snapshot(&resyncing(), AT);
        let event = events.last().expect("it names its parts");
        let value = event_json(event, true);
        assert_eq!(value["object"], "peer-device");
        assert_eq!(value["out-of-sync"], 26_972_389_376_u64);
        assert!(event_json(event, false).get("out-of-sync").is_none());
    }

    /// Only states and names are strings: in a script, every other string would count as true.
    #[test]
    fn json_has_numbers_and_truth_values() {
        let (mut numbers, mut booleans) = (0, 0);
        for event in Event::snapshot(&resyncing(), AT) {
            let value = event_json(&event, true);
            for (name, value) in value.as_object().expect("an object") {
                let text = value.as_str().unwrap_or_default();
                let is_text = ["yes", "no", "-"].contains(&text) || text.parse::<u64>().is_ok();
                assert!(!is_text, "{name}: {value}");
                numbers += usize::from(value.is_u64());
                booleans += usize::from(value.is_boolean());
            }
        }
        assert!(numbers > 5 && booleans > 1, "{numbers} {booleans}");
    }
}
