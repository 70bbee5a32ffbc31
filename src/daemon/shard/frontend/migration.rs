//! Who may attach while a resource's guest is migrated live (docs/design.md#live-migration).
//!
//! The QEMU on the target opens its disk long before the volume moves, and looks at its beginning: for the partition
//! table, or the header of an image. Its guest is paused then, and QEMU trusts nothing of this once the guest runs. So
//! the Secondary lets it in, and answers its reads from the replica here. The session is the one that serves it
//! afterwards: with libvirt 9.0, QEMU stops a guest whose connection was lost.
//!
//! Invariant: nothing but these reads is carried out on a Secondary. Any other request reaches the engine, which
//! cuts the client off.

use nbd_frontend::{NbdError, RequestKind};
use replicator::io::{AlignedBuf, Completion, Op};
use replicator::types::slab::Key;
use replicator::types::{BLOCK_LEN, DiskState, ResourceId, Role};

use super::Shard;
use super::api::{MigrationSide, NbdClient};
use super::machine::Machine;
use super::resource::Resource;
use super::token::Owner;

impl Resource {
    /// Whether a guest is being migrated here, and its volume has not followed yet.
    fn is_target(&self) -> bool {
        self.migration == Some(MigrationSide::Target) && self.role() != Role::Primary
    }

    /// Whether this client may attach although this node is not Primary.
    pub(super) fn awaits(&self, client: &NbdClient) -> bool {
        self.is_target()
            && self.snapshot().disk == DiskState::UpToDate
            && client.pid.is_some_and(Machine::is_guest)
    }

    /// Why a guest may not attach beside one that is migrated away, or after it: the target holds that one's memory,
    /// which fits the volume only as long as no other guest writes. `None` for any other client.
    pub(super) fn migrates_without(&self, client: &NbdClient) -> Option<String> {
        let Some(MigrationSide::Source { pid }) = self.migration else {
            return None;
        };
        let other = client.pid.filter(|it| *it != pid && Machine::is_guest(*it));
        let name = &self.setup.name;
        other.map(|_| format!("the guest of {name} is being migrated to the other node"))
    }
}

impl Shard {
    pub(super) fn set_migration(&mut self, id: ResourceId, side: Option<MigrationSide>) {
        let Some(&key) = self.by_id.get(&id) else {
            return;
        };
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        let was_target = resource.is_target();
        resource.migration = side;
        if was_target {
            self.drop_clients(key);
        }
    }

    /// Begins a request without the engine, if it is a read of a guest that is being migrated here. Returns whether it
    /// is.
    pub(super) fn peek(
        &mut self,
        request: Key,
        resource: Key,
        place: usize,
        kind: &RequestKind<AlignedBuf>,
    ) -> bool {
        let &RequestKind::Read { offset, len } = kind else {
            return false;
        };
        let resource = self.resources.get(resource).filter(|it| it.is_target());
        let disks = resource.and_then(|it| it.disk.as_ref().filter(|_| !it.is_letting_go()));
        let Some(disk) = disks.and_then(|it| it.disk(place)) else {
            return false;
        };
        let before = offset % BLOCK_LEN;
        let [start, end, blocks_len] = [
            before,
            before + u64::from(len),
            (before + u64::from(len))
                .next_multiple_of(BLOCK_LEN)
                .max(BLOCK_LEN),
        ]
        .map(|it| usize::try_from(it).expect("the session limits the length of a read"));
        let read = Op::Read {
            file: disk.file().clone(),
            offset: offset - before,
            buf: self.pool.take(blocks_len),
        };
        self.peeks.insert(request, start..end);
        self.backend.submit(Owner::Peek(request).token(), read);
        true
    }

    pub(super) fn on_peeked(&mut self, request: Key, completion: Completion) {
        let count = completion.count();
        let (Some(wanted), Op::Read { buf, .. }) = (self.peeks.remove(&request), completion.op)
        else {
            return;
        };
        let answer = match count {
            Ok(count) if count >= wanted.end => {
                nbd_frontend::Completion::Data(buf.freeze().slice(wanted.start, wanted.end))
            }
            Ok(_) | Err(_) => nbd_frontend::Completion::Failed(NbdError::Io),
        };
        self.answer_request(request, |_, _| answer);
    }
}
