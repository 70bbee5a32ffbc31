//! A counter for limits of the whole daemon, such as that of forwarded clients, which all data path threads (shards)
//! share.
//!
//! Each counted object holds a [`Counted`] guard, so the count falls by itself when the object is dropped.

use std::sync::Arc;

/// The number of things of one kind.
#[derive(Default)]
pub(crate) struct Count(Arc<()>);

/// Held by each of the things that are counted, on whichever shard it is.
pub(crate) struct Counted {
    _one: Arc<()>,
}

impl Count {
    pub(crate) fn one_more(&self) -> Counted {
        Counted {
            _one: Arc::clone(&self.0),
        }
    }

    pub(crate) fn get(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}
