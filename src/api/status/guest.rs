//! Accessors of [`GuestStatus`]. Its `state` is a string, since a node of a later version may send a word that this one
//! does not know. These methods interpret it as a [`GuestPhase`].

use super::GuestStatus;
use replicator::types::GuestPhase;

impl GuestStatus {
    /// The noun by which messages refer to this guest or service.
    pub fn noun(&self) -> &'static str {
        if self.service { "service" } else { "guest" }
    }

    /// The field [`state`](Self::state), parsed into a phase.
    pub fn phase(&self) -> GuestPhase {
        GuestPhase::of_word(&self.state)
    }

    /// Whether the reporting node itself does not know the phase. This is `false` for a word of a later version,
    /// although [`Self::phase`] cannot interpret that word either.
    pub fn is_unknown(&self) -> bool {
        self.state == GuestPhase::Unknown.word()
    }
}
