//! Lists a resource's clients by how far their sessions are, at a cost that does not grow with their number.
//!
//! Invariant: the published list is exact when nobody is attached, and when the first client attaches. A long list
//! may lag behind by a fraction of its length, for at most the interval between publications.

use std::collections::BTreeSet;
use std::sync::Arc;

use replicator::types::slab::Key;

use super::api::NbdClient;

/// The published list is rebuilt when more than a sixteenth of it may have changed. So each change costs about
/// sixteen copied entries, however many clients there are.
const LAG_DIVISOR: usize = 16;

/// How far a client's session is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// In its handshake.
    Greeting,
    /// Past its handshake, and served.
    Attached,
    /// Its session is over, or only completes requests.
    Leaving,
}

/// The clients of one resource, or those by TCP that have not chosen one.
#[derive(Debug, Default)]
pub(super) struct Standings {
    /// Clients in their handshake, the oldest first.
    greeting: BTreeSet<(u64, Key)>,
    attached: BTreeSet<Key>,
    /// All attached clients that may have sent more than was received, and others until that is noticed.
    unread: BTreeSet<Key>,
    /// The attached clients, as last published.
    list: Arc<[NbdClient]>,
    /// Changes since that list was made.
    changes: usize,
    /// A client was attached at some time.
    had_any: bool,
    returns: u64,
}

impl Standings {
    /// Notes that a client's state has changed; `None`: the client is new, or has gone.
    pub(super) fn note(
        &mut self,
        client: Key,
        born: u64,
        before: Option<Standing>,
        now: Option<Standing>,
    ) {
        match before {
            Some(Standing::Greeting) => _ = self.greeting.remove(&(born, client)),
            Some(Standing::Attached) => {
                self.attached.remove(&client);
                self.unread.remove(&client);
            }
            Some(Standing::Leaving) | None => {}
        }
        match now {
            Some(Standing::Greeting) => _ = self.greeting.insert((born, client)),
            Some(Standing::Attached) => {
                let is_first = self.attached.is_empty();
                let returns = std::mem::replace(&mut self.had_any, true) && is_first;
                self.returns += u64::from(returns);
                self.attached.insert(client);
                self.unread.insert(client);
            }
            Some(Standing::Leaving) | None => {}
        }
        if before == Some(Standing::Attached) || now == Some(Standing::Attached) {
            self.note_change();
        }
    }

    /// Notes that an attached client, or one that is passed on, came or went.
    pub(super) fn note_change(&mut self) {
        self.changes += 1;
    }

    /// Clients in their handshake, the oldest first.
    pub(super) fn greeting(&self) -> impl ExactSizeIterator<Item = Key> {
        self.greeting.iter().map(|(_, key)| *key)
    }

    /// Clients that are attached.
    pub(super) fn attached(&self) -> impl ExactSizeIterator<Item = Key> {
        self.attached.iter().copied()
    }

    /// Notes that a client may have sent more than was received.
    pub(super) fn note_unread(&mut self, client: Key) {
        if self.attached.contains(&client) {
            self.unread.insert(client);
        }
    }

    /// The attached clients that may have sent more than was received. Those that are not `kept` are left out until
    /// [`Self::note_unread`], so that a newcomer does not pay for thousands of idle ones.
    pub(super) fn unread(&mut self, kept: impl Fn(Key) -> bool) -> impl Iterator<Item = Key> {
        self.unread.retain(|key| kept(*key));
        self.unread.iter().copied()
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
    pub(super) fn renew(&mut self, list: Vec<NbdClient>) {
        self.list = list.into();
        self.changes = 0;
    }

    /// The list, as last published.
    pub(super) fn list(&self) -> Arc<[NbdClient]> {
        Arc::clone(&self.list)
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
        let mut standings = Standings::default();
        let mut copied = 0;
        let mut publish = |standings: &mut Standings| {
            if standings.is_due() {
                let len = standings.attached().len();
                standings.renew(vec![NbdClient::default(); len]);
                copied += len;
            }
        };
        for nr in 0..CLIENTS {
            standings.note(key(nr), nr.into(), None, Some(Standing::Greeting));
            assert!(!standings.has_changed() || nr > 0, "nobody attached");
            let before = Some(Standing::Greeting);
            standings.note(key(nr), nr.into(), before, Some(Standing::Attached));
            publish(&mut standings);
            let lag = standings.attached().len() - standings.list().len();
            assert!(lag <= standings.list().len() / LAG_DIVISOR, "{nr}");
        }
        for nr in 0..CLIENTS {
            let before = Some(Standing::Attached);
            standings.note(key(nr), nr.into(), before, Some(Standing::Leaving));
            standings.note(key(nr), nr.into(), Some(Standing::Leaving), None);
            publish(&mut standings);
        }
        assert!(standings.list().is_empty() && standings.greeting().len() == 0);
        assert!(
            copied <= 2 * CLIENTS as usize * (LAG_DIVISOR + 2),
            "{copied}"
        );
    }
}
