//! `flush-sync` and `[resource.NAME.congestion]`: how far guests may be ahead of the peer under protocol A.
//!
//! Protocol A acknowledges a write before the peer has it. `bytes` and `age` limit that lag, `policy` says what happens
//! beyond the limit, and `flush-sync` whether a guest's flush still waits for the peer. This file parses and checks
//! them.

use std::time::Duration;

use replicator::types::{AheadTerms, ReplicationProtocol};
use twinblk_api::Code;

use super::diagnostic::Findings;
use super::keys::{self, congestion};
use super::reader::Section;
use super::source::Span;

/// Smallest allowed `bytes`: a single guest write can be this large.
const BYTES_MIN: u64 = 64 << 10;
/// Smallest allowed `age`: a single write can take this long on a busy disk.
const AGE_MIN: Duration = Duration::from_millis(100);

/// The values, and where they are written, for warnings that depend on the protocol.
pub(super) struct DraftAhead {
    pub(super) terms: AheadTerms,
    /// The position of `flush-sync` in the file, if it is set to `false`.
    flush_sync: Option<Span>,
    /// The position of the `congestion` table in the file, if there is one.
    congestion: Option<Span>,
}

/// Reads `flush-sync` and `congestion` from a resource's table.
pub(super) fn read(section: &mut Section<'_>, found: &mut Findings) -> DraftAhead {
    let flush_sync = keys::resource::FLUSH_SYNC.read(section, found);
    let mut terms = AheadTerms {
        flush_sync,
        ..AheadTerms::default()
    };
    let own = section.section("congestion", found);
    let congestion = section.key_span("congestion").filter(|_| own.is_some());
    if let Some(mut own) = own {
        terms.beyond = congestion::POLICY.read(&mut own, found);
        terms.bytes = congestion::BYTES.read(&mut own, found);
        terms.age = congestion::AGE.read(&mut own, found);
        let fits = (BYTES_MIN..=AheadTerms::BYTES_MAX).contains(&terms.bytes);
        if let Some(span) = own.value_span("bytes").filter(|_| !fits) {
            let message = "`bytes` is too small or too large";
            found.at(Code::BadValue, span, message, "64KiB to 64MiB");
        }
        if let Some(span) = own.key_span("age").filter(|_| terms.age < AGE_MIN) {
            let message = "`age` is too short";
            found.at(Code::BadValue, span, message, "at least 100ms");
        }
        own.finish(found);
    }
    DraftAhead {
        terms,
        flush_sync: section.key_span("flush-sync").filter(|_| !flush_sync),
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
        found.at(Code::FlushHereOnly, span, message, label);
    }
    for (key, span) in [
        ("flush-sync", ahead.flush_sync),
        ("congestion", ahead.congestion),
    ] {
        if let Some(span) = span.filter(|_| !under_a) {
            let message = format!("`{key}` of {resource} only has an effect with protocol \"A\"");
            let label = format!("the protocol is \"{}\"", protocol.word());
            found.at(Code::OnlyUnderA, span, message, label);
        }
    }
}
