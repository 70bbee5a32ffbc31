//! The guest requests that are under way, and whom their replies go to.
//!
//! A frontend (NBD or vhost-user) registers each request here and hands its key to the resource's replication engine. A
//! request that crosses a segment boundary of its volume is *split* into parts, and gets one reply. A *peek* is a read
//! that bypasses the engine: the QEMU on the target of a live migration reads its disk while this node is still
//! Secondary.

use std::collections::BTreeMap;
use std::ops::Range;

use replicator::engine::{GuestError, GuestReply};
use replicator::io::{Completion, Op};
use replicator::types::slab::{Key, Slab};
use replicator::types::{BLOCK_LEN, ByteLen, ByteOffset, DiskError, Instant};

use super::clients::Clients;
use super::split::Splits;
use super::{Frontend, Volume};
use crate::disk::Disks;
use crate::reactor::{Owner, Reactor};

/// Who waits for the reply to a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    pub frontend: Frontend,
    pub client: Key,
    /// The frontend's own number for the request.
    pub tag: u64,
    /// When the request arrived.
    pub since: Instant,
}

/// The requests of all clients of a shard that have no reply yet. Engines know them by their keys.
#[derive(Default)]
pub(crate) struct Requests {
    open: Slab<Requester>,
    splits: Splits,
    /// Reads under way for guests that are being migrated here, by their requests: which bytes of its blocks each wants.
    peeks: BTreeMap<Key, Range<usize>>,
}

impl Requests {
    pub(crate) fn begin(&mut self, requester: Requester) -> Key {
        self.open.insert(requester)
    }

    /// Ends a request. `None`: its client is gone, or was cut off with its requests unanswered because this node
    /// stopped serving (R9).
    pub(crate) fn end(&mut self, request: Key) -> Option<Requester> {
        for part in self.splits.remove(request) {
            self.open.remove(part);
        }
        self.open.remove(request)
    }

    /// Gives a request `count` parts, and returns their keys.
    pub(super) fn split(&mut self, request: Key, count: usize) -> Vec<Key> {
        let requester = *self.open.get(request).expect("it has just begun");
        let parts: Vec<_> = (0..count).map(|_| self.open.insert(requester)).collect();
        self.splits.insert(request, &parts);
        parts
    }

    /// The keys by which the engine knows a request.
    pub(super) fn known_as(&self, request: Key) -> Vec<Key> {
        self.splits
            .parts_of(request)
            .unwrap_or_else(|| vec![request])
    }

    /// Takes an engine's reply. If that ends a client's request, returns who waits for which reply.
    pub(crate) fn answer(
        &mut self,
        request: Key,
        result: Result<GuestReply, GuestError>,
    ) -> Option<(Requester, Result<GuestReply, GuestError>)> {
        let (request, result) = self.splits.gather(request, result)?;
        Some((self.end(request)?, result))
    }

    pub(super) fn requesters(&self) -> impl Iterator<Item = &Requester> {
        self.open.iter().map(|(_, requester)| requester)
    }

    pub(crate) fn count(&self) -> usize {
        self.open.len()
    }

    /// Begins a read from the replica here, without the engine, for a guest that is being migrated here. Returns
    /// `false` if there is no disk.
    pub(super) fn peek(
        &mut self,
        io: &mut Reactor,
        disks: &Disks,
        request: Key,
        volume: Volume,
        (offset, len): (ByteOffset, ByteLen),
    ) -> bool {
        let offset = offset.0;
        let before = offset % BLOCK_LEN;
        let blocks_len = (before + len.0).next_multiple_of(BLOCK_LEN).max(BLOCK_LEN);
        let [start, end, blocks_len] = [before, before + len.0, blocks_len]
            .map(|it| usize::try_from(it).expect("frontends limit the length of a read"));
        let Some(read) =
            disks.direct_read(volume.resource, volume.place, offset - before, blocks_len)
        else {
            return false;
        };
        self.peeks.insert(request, start..end);
        io.submit(Owner::Peek(request), read);
        true
    }

    /// The reply to a read that [`Self::peek`] has begun.
    pub(crate) fn on_peeked(
        &mut self,
        request: Key,
        completion: Completion,
    ) -> Result<GuestReply, GuestError> {
        match (
            self.peeks.remove(&request),
            completion.count(),
            completion.op,
        ) {
            (Some(wanted), Ok(count), Op::Read { buf, .. }) if count >= wanted.end => Ok(
                GuestReply::Data(buf.freeze().slice(wanted.start, wanted.end)),
            ),
            _ => Err(GuestError::Io(DiskError::Io)),
        }
    }

    pub(crate) fn check_invariants(&self, clients: &Clients) {
        for (_, requester) in self.open.iter() {
            let frontend = clients.get(requester.client).map(|it| it.frontend);
            assert_eq!(
                frontend,
                Some(requester.frontend),
                "a request has outlived its client"
            );
        }
    }
}
