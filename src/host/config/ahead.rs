//! `flush-sync` and `[resource.NAME.congestion]`: how far guests may be ahead of the peer under protocol A.

use std::time::Duration;

use replicator::admin::ErrorId;
use replicator::types::{AheadTerms, CongestionPolicy, ReplicationProtocol};

use super::canonical::{Entry, Value, optional, text};
use super::diagnostic::Findings;
use super::reader::Section;
use super::source::Span;
use super::units::{duration_text, size_text};

const POLICIES: [(&str, CongestionPolicy); 3] = [
    ("block", CongestionPolicy::Block),
    ("pull-ahead", CongestionPolicy::PullAhead),
    ("disconnect", CongestionPolicy::Disconnect),
];

/// Least `bytes`: a guest writes as much at once.
const BYTES_MIN: u64 = 64 << 10;
/// Least `age`: a busy disk takes as long for one write.
const AGE_MIN: Duration = Duration::from_millis(100);

/// The values, and where they are written, for warnings that depend on the protocol.
pub(super) struct DraftAhead {
    pub(super) terms: AheadTerms,
    flush_sync: Option<Span>,
    congestion: Option<Span>,
}

/// Reads `flush-sync` and `congestion` from a resource's table.
pub(super) fn read(section: &mut Section<'_>, found: &mut Findings) -> DraftAhead {
    let mut terms = AheadTerms::default();
    let flush_sync = section.boolean("flush-sync", found);
    terms.flush_sync = flush_sync.unwrap_or(terms.flush_sync);
    let flush_sync = section.key_span("flush-sync").filter(|_| !terms.flush_sync);
    let what = format!("congestion of {}", section.what());
    let own = section.section("congestion", what, found);
    let congestion = section.key_span("congestion").filter(|_| own.is_some());
    if let Some(mut own) = own {
        if let Some(policy) = own.word("policy", &POLICIES, found) {
            terms.beyond = policy.value;
        }
        if let Some(bytes) = own.size("bytes", found) {
            terms.bytes = bytes.value.clamp(BYTES_MIN, AheadTerms::BYTES_MAX);
            if terms.bytes != bytes.value {
                let message = "`bytes` is too small or too large";
                found.at(ErrorId::BadValue, bytes.span, message, "64KiB to 64MiB");
            }
        }
        if let Some(age) = own.duration("age", found) {
            terms.age = age.max(AGE_MIN);
            if let Some(span) = own.key_span("age").filter(|_| age < AGE_MIN) {
                let message = "`age` is too short";
                found.at(ErrorId::BadValue, span, message, "at least 100ms");
            }
        }
        own.finish(found);
    }
    DraftAhead {
        terms,
        flush_sync,
        congestion,
    }
}

/// Warns if flushed writes may be lost, and of keys that have no effect under this protocol.
pub(super) fn check(
    resource: &str,
    ahead: &DraftAhead,
    protocol: ReplicationProtocol,
    found: &mut Findings,
) {
    let under_a = protocol == ReplicationProtocol::A;
    if let Some(span) = ahead.flush_sync.filter(|_| under_a) {
        let message = format!("{resource}: a takeover may lose data that guests have flushed");
        let label = "their FLUSH waits for the local disk alone";
        found.at(ErrorId::FlushHereOnly, span, message, label);
    }
    for (key, span) in [
        ("flush-sync", ahead.flush_sync),
        ("congestion", ahead.congestion),
    ] {
        if let Some(span) = span.filter(|_| !under_a) {
            let message = format!("`{key}` of {resource} only has an effect with protocol \"A\"");
            let label = format!("the protocol is \"{}\"", protocol.word());
            found.at(ErrorId::OnlyUnderA, span, message, label);
        }
    }
}

/// The keys of the `congestion` table in canonical form.
pub(super) fn congestion_entries(terms: &AheadTerms) -> Vec<Entry> {
    let default = AheadTerms::default();
    let policy = |policy: CongestionPolicy| {
        let known = POLICIES.iter().find(|(_, value)| *value == policy);
        text(known.map_or("block", |(word, _)| word))
    };
    let bytes = |bytes: u64| text(&size_text(bytes));
    let age = |age: Duration| text(&duration_text(age));
    vec![
        optional("policy", policy(terms.beyond), &policy(default.beyond)),
        optional("bytes", bytes(terms.bytes), &bytes(default.bytes)),
        optional("age", age(terms.age), &age(default.age)),
    ]
}

/// The key `flush-sync` in canonical form.
pub(super) fn flush_entry(terms: &AheadTerms) -> Entry {
    let value = Value::Truth(terms.flush_sync);
    optional("flush-sync", value, &Value::Truth(true))
}
