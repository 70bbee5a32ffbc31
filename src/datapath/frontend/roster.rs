//! Lists a resource's clients by how far their sessions are, at a cost that does not grow with their number.
//!
//! Invariant: the published list is exact when nobody is attached, and when the first client attaches. A long list
//! may lag behind by a fraction of its length, for at most the interval between publications.
//!
//! The *published* list is the copy that status shows. Rebuilding it at each change would take quadratic time when
//! thousands of clients reconnect, so changes are counted and applied in batches.

use std::collections::BTreeSet;
use std::sync::Arc;

use replicator::types::slab::Key;

use super::Identity;

/// The published list is rebuilt when more than a sixteenth of it may have changed. So each change costs about
/// sixteen copied entries, however many clients there are.
const LAG_DIVISOR: usize = 16;

/// How far a client's session is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// In its handshake, or it waits to be attached.
    Handshake,
    /// Past its handshake, and served.
    Attached,
    /// Its session is over, or only completes requests.
    Leaving,
    /// It has all its answers; only its connection is still open.
    Closed,
    /// It waits to be forwarded to the Primary.
    ForwardPending,
    /// This node passes its bytes on to the Primary.
    Forwarded,
}

/// The clients of one resource, or those that have not chosen one.
#[derive(Debug, Default)]
pub(super) struct Roster {
    /// The oldest first.
    handshakes: BTreeSet<(u64, Key)>,
    attached: BTreeSet<Key>,
    /// Those that are forwarded, or wait for that.
    forwarded: BTreeSet<Key>,
    /// The attached and forwarded clients, as last published.
    list: Arc<[Identity]>,
    /// Changes since that list was made.
    changes: usize,
    /// A client was attached at some time.
    had_any: bool,
    /// How often a client attached after the last one had gone.
    returns: u64,
}

impl Roster {
    /// Notes that a client's stage has changed; `None`: the client is new, or has gone.
    pub(super) fn note(
        &mut self,
        client: Key,
        connection_seq: u64,
        before: Option<Stage>,
        now: Option<Stage>,
    ) {
        match before {
            Some(Stage::Handshake) => _ = self.handshakes.remove(&(connection_seq, client)),
            Some(Stage::Attached) => _ = self.attached.remove(&client),
            Some(Stage::ForwardPending | Stage::Forwarded) => _ = self.forwarded.remove(&client),
            Some(Stage::Leaving | Stage::Closed) | None => {}
        }
        match now {
            Some(Stage::Handshake) => _ = self.handshakes.insert((connection_seq, client)),
            Some(Stage::Attached) => {
                let is_first = self.attached.is_empty();
                let returns = std::mem::replace(&mut self.had_any, true) && is_first;
                self.returns += u64::from(returns);
                self.attached.insert(client);
            }
            Some(Stage::ForwardPending | Stage::Forwarded) => _ = self.forwarded.insert(client),
            Some(Stage::Leaving | Stage::Closed) | None => {}
        }
        let is_shown = |stage| matches!(stage, Some(Stage::Attached | Stage::Forwarded));
        self.changes += usize::from(is_shown(before) || is_shown(now));
    }

    /// Clients in their handshake, the oldest first.
    pub(super) fn in_handshake(&self) -> impl ExactSizeIterator<Item = Key> {
        self.handshakes.iter().map(|(_, key)| *key)
    }

    /// Clients that are attached.
    pub(super) fn attached(&self) -> impl ExactSizeIterator<Item = Key> {
        self.attached.iter().copied()
    }

    pub(super) fn forwarded(&self) -> impl Iterator<Item = Key> {
        self.forwarded.iter().copied()
    }

    /// How often a client attached after the last one had gone.
    pub(super) fn returns(&self) -> u64 {
        self.returns
    }

    /// Whether the list differs from what was published.
    pub(super) fn has_changed(&self) -> bool {
        self.changes > 0
    }

    /// Whether the list differs so much that it must be published at once.
    pub(super) fn is_due(&self) -> bool {
        self.changes > self.list.len() / LAG_DIVISOR
    }

    /// Replaces the list.
    pub(super) fn renew(&mut self, list: Vec<Identity>) {
        self.list = list.into();
        self.changes = 0;
    }

    /// The list, as last published.
    pub(super) fn list(&self) -> Arc<[Identity]> {
        Arc::clone(&self.list)
    }

    /// Checks that each client is listed under its stage, and returns their number.
    pub(super) fn check_invariants(&self, stage_of: impl Fn(Key) -> Option<Stage>) -> usize {
        assert!(
            self.in_handshake()
                .all(|key| stage_of(key) == Some(Stage::Handshake))
        );
        assert!(
            self.attached()
                .all(|key| stage_of(key) == Some(Stage::Attached))
        );
        let is_forwarded = |key| {
            matches!(
                stage_of(key),
                Some(Stage::ForwardPending | Stage::Forwarded)
            )
        };
        assert!(self.forwarded().all(is_forwarded));
        self.handshakes.len() + self.attached.len() + self.forwarded.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(index: u32) -> Key {
        Key {
            index,
            generation: 1,
        }
    }

    /// Ten thousand clients come and go: the entries copied for published lists grow with their number, not with
    /// its square. The first and the last one are published at once.
    #[test]
    fn a_list_of_many_is_copied_in_proportion_to_its_changes() {
        const CLIENTS: u32 = 10_000;
        let mut roster = Roster::default();
        let mut copied = 0;
        let mut publish = |roster: &mut Roster| {
            if roster.is_due() {
                let len = roster.attached().len();
                roster.renew(vec![Identity::default(); len]);
                copied += len;
            }
        };
        for nr in 0..CLIENTS {
            roster.note(key(nr), nr.into(), None, Some(Stage::Handshake));
            assert!(!roster.has_changed() || nr > 0, "nobody attached");
            let before = Some(Stage::Handshake);
            roster.note(key(nr), nr.into(), before, Some(Stage::Attached));
            publish(&mut roster);
            let lag = roster.attached().len() - roster.list().len();
            assert!(lag <= roster.list().len() / LAG_DIVISOR, "{nr}");
        }
        for nr in 0..CLIENTS {
            let before = Some(Stage::Attached);
            roster.note(key(nr), nr.into(), before, Some(Stage::Leaving));
            roster.note(key(nr), nr.into(), Some(Stage::Leaving), None);
            publish(&mut roster);
        }
        assert!(roster.list().is_empty() && roster.in_handshake().len() == 0);
        assert!(
            copied <= 2 * CLIENTS as usize * (LAG_DIVISOR + 2),
            "{copied}"
        );
    }
}
