//! No write of an old Primary reaches a disk whose node knows a newer view.
//!
//! A session is of the view in which the Primary's hello says that it is active. That view is over for a replica
//! - if its durable metadata, and its own hello in that session, name a newer one,
//! - if the voter store had sealed it when the process began,
//! - or once the engine has reported that it is drained for a seal. Until then it may write what it has received,
//!   even if the seal is durable already: under protocols A and B guests rely on that (R13).

use replicator::protocol::Message;
use replicator::types::{SessionId, ViewNumber};

use super::{Checked, Violation};

/// What one process knows, and whose writes it carries out.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fence {
    /// The voter store's seal when the process began.
    sealed: ViewNumber,
    /// The highest seal that the engine has drained for.
    drained: ViewNumber,
    /// The view in the metadata at the last own hello.
    recorded: ViewNumber,
    /// Session and view of the peer's last hello, if it is Primary.
    greeted: Option<(SessionId, ViewNumber)>,
    /// `greeted` and `recorded` when the last data came; `None` once the node is to write for guests of its own.
    source: Option<(ViewNumber, ViewNumber)>,
}

impl Fence {
    /// For a process that begins with this seal in its voter store.
    #[must_use]
    pub fn new(sealed: ViewNumber) -> Self {
        Self {
            sealed,
            ..Self::default()
        }
    }

    /// The node is to write for guests of its own.
    pub fn note_activation(&mut self) {
        self.source = None;
    }

    /// A message arrives as the peer has sent it. That made-up ones have no effect is checked where they are made.
    pub fn note_message(&mut self, session: SessionId, message: &Message) {
        match message {
            Message::Hello(hello) => self.greeted = hello.active.map(|view| (session, view)),
            Message::Data { .. } | Message::ResyncData { .. } => {
                if let Some((_, view)) = self.greeted.filter(|(of, _)| *of == session) {
                    self.source = Some((view, self.recorded));
                }
            }
            _ => {}
        }
    }

    /// The engine greets its peer, and its durable metadata name this view.
    pub fn note_hello(&mut self, recorded: ViewNumber) {
        self.recorded = recorded;
    }

    /// The engine says that nothing of this view is left to write.
    pub fn note_drained(&mut self, seal: ViewNumber) {
        self.drained = self.drained.max(seal);
    }

    /// The engine submits a write.
    ///
    /// # Errors
    /// If the view of its session is over.
    pub fn check_write(&self) -> Checked {
        let Some((view, recorded)) = self.source else {
            return Ok(());
        };
        let seal = self.sealed.max(self.drained);
        if view > seal && view >= recorded {
            return Ok(());
        }
        let detail = format!("a write of view {view}, after seal {seal} and view {recorded}");
        Err(Violation::new("an old Primary writes nothing", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As after data of a Primary that is active in view 5.
    fn with_data(mut fence: Fence) -> Fence {
        fence.source = Some((ViewNumber(5), fence.recorded));
        fence
    }

    #[test]
    fn a_write_of_a_view_that_was_sealed_before_the_start_is_caught() {
        assert!(with_data(Fence::new(ViewNumber(4))).check_write().is_ok());
        assert!(with_data(Fence::new(ViewNumber(5))).check_write().is_err());
    }

    #[test]
    fn a_write_after_the_drain_is_caught_unless_it_is_for_own_guests() {
        let mut fence = with_data(Fence::default());
        fence.note_drained(ViewNumber(4));
        assert!(fence.check_write().is_ok());
        fence.note_drained(ViewNumber(5));
        assert!(fence.check_write().is_err());
        fence.note_activation();
        assert!(fence.check_write().is_ok());
    }

    #[test]
    fn a_write_of_an_older_view_than_the_own_hello_names_is_caught() {
        let mut fence = Fence::default();
        fence.note_hello(ViewNumber(5));
        assert!(with_data(fence).check_write().is_ok());
        fence.note_hello(ViewNumber(6));
        assert!(with_data(fence).check_write().is_err());
    }
}
