//! Counts things on all shards together, for limits of the whole daemon.

use std::sync::Arc;

/// The counts, shared by all shards.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) clients: Count,
    /// Clients that are passed on to the Primary.
    pub(super) forwards: Count,
    /// Clients that have all their answers and have not closed their connection yet.
    pub(super) lingering: Count,
    /// Searches for holes under way, including those whose client no longer waits.
    pub(super) looks: Count,
}

/// The number of things of one kind.
#[derive(Default)]
pub(super) struct Count(Arc<()>);

/// Held by each of the things that are counted, on whichever shard it is.
pub(super) struct Counted {
    _one: Arc<()>,
}

impl Count {
    pub(super) fn one_more(&self) -> Counted {
        Counted {
            _one: Arc::clone(&self.0),
        }
    }

    pub(super) fn get(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}
