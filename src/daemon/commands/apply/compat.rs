//! Reads the refusals of older nodes, which name a key only in a sentence.

use replicator::admin::{ErrorId, ErrorReport};

pub(super) fn is_unknown_table(refusal: &ErrorReport, table: &str) -> bool {
    refusal.id == ErrorId::UnknownKey.code() && refusal.why.contains(table)
}
