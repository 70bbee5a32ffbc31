//! What the board knows about the privileges and the certificate of this process.

use std::ops::Range;

use super::board::{Publisher, subject};

/// Publishes what this process has got from its host.
pub(crate) struct ProcessStatus(Publisher<subject::Process>);

impl ProcessStatus {
    pub(crate) fn new(publisher: Publisher<subject::Process>) -> Self {
        Self(publisher)
    }

    /// The kernel has refused `priority` or `memory`.
    pub(crate) fn note_refused(&self, refused: &[&'static str]) {
        self.0.publish(|step| step.refused().extend(refused));
    }

    /// `valid` is in seconds since 1970-01-01 UTC.
    pub(crate) fn note_certificate(&self, valid: Option<Range<u64>>) {
        self.0.publish(|step| *step.certificate_valid() = valid);
    }
}
