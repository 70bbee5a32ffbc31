//! Accessors of [`GuestStatus`]. Its `state` is a string, since a node of a later version may send a word that this one
//! does not know. These methods interpret it as a [`GuestPhase`].

use super::GuestStatus;
use replicator::types::GuestPhase;

impl GuestStatus {
    /// What messages call it.
    pub fn noun(&self) -> &'static str {
        if self.service { "service" } else { "guest" }
    }

    /// Its [`state`](Self::state).
    pub fn phase(&self) -> GuestPhase {
        GuestPhase::of_word(&self.state)
    }

    /// Whether the node says that it does not know the phase. A word of a later version is not that.
    pub fn is_unknown(&self) -> bool {
        self.state == GuestPhase::Unknown.word()
    }
}
