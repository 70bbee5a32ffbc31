//! Requests that cross from one segment of their volume into the next. The engine gets each part as a request of its
//! own, and the client one reply.
//!
//! The replication engine sees all volumes of a resource as one address space. A volume that has grown may occupy
//! several *segments* of it that are not adjacent, so one client request can map to several ranges.

use std::collections::BTreeMap;

use replicator::engine::{GuestError, GuestReply};
use replicator::types::Payload;
use replicator::types::slab::Key;

type Reply = Result<GuestReply, GuestError>;

/// The split requests that lack the reply to a part.
#[derive(Default)]
pub(super) struct Splits {
    /// The parts of each, in the order of its bytes.
    parts: BTreeMap<Key, Vec<(Key, Option<Reply>)>>,
    /// The request of each part.
    wholes: BTreeMap<Key, Key>,
}

impl Splits {
    pub(super) fn insert(&mut self, whole: Key, parts: &[Key]) {
        self.wholes.extend(parts.iter().map(|part| (*part, whole)));
        self.parts
            .insert(whole, parts.iter().map(|part| (*part, None)).collect());
    }

    pub(super) fn parts_of(&self, whole: Key) -> Option<Vec<Key>> {
        Some(self.parts.get(&whole)?.iter().map(|it| it.0).collect())
    }

    /// Forgets a request, and returns its parts.
    pub(super) fn remove(&mut self, whole: Key) -> impl Iterator<Item = Key> + '_ {
        let parts = self.parts.remove(&whole).into_iter().flatten();
        parts.map(|(part, _)| {
            self.wholes.remove(&part);
            part
        })
    }

    /// Takes an engine's reply, and returns the request that it completes, with the reply for its client.
    pub(super) fn gather(&mut self, request: Key, reply: Reply) -> Option<(Key, Reply)> {
        let Some(whole) = self.wholes.get(&request).copied() else {
            return Some((request, reply));
        };
        let parts = self.parts.get_mut(&whole)?;
        parts.iter_mut().find(|it| it.0 == request)?.1 = Some(reply);
        let is_complete = parts.iter().all(|it| it.1.is_some());
        is_complete.then(|| (whole, joined(parts.iter_mut().filter_map(|it| it.1.take()))))
    }
}

/// Combines the replies to all parts: the first error, or else the data of a read in order.
fn joined(replies: impl Iterator<Item = Reply>) -> Reply {
    let mut read: Option<Vec<u8>> = None;
    for reply in replies {
        if let GuestReply::Data(data) = reply? {
            read.get_or_insert_default().extend_from_slice(&data);
        }
    }
    Ok(read.map_or(GuestReply::Done, |it| GuestReply::Data(Payload::from(it))))
}
