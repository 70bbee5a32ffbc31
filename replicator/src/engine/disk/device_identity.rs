//! Detects at an attach that a data disk was replaced, or restored to older content, since the metadata were last used
//! (docs/dev/design.md#disk-identity).
//!
//! The metadata record an identity for each disk, and make claims about these disks: that they hold every acknowledged
//! write, and which of their blocks may differ from the peer's. If a disk was recreated or swapped, these claims are
//! false.
//!
//! ```text
//!   the same disks, by identity or by content (`meta/evidence.rs`) ── attached as usual
//!   another disk ┬─ nothing was copied to it yet, or nobody else has the data of the old one: refused,
//!                │  because an administrator must decide
//!                └─ otherwise attached, but doubted: not in sync, and no base for a resync. Every block is
//!                   resynced, compared first; the record that begins this makes the metadata the new disk's
//! ```
//! Until that superblock write the metadata still name the old disk. It may come back, or an administrator may declare
//! that the new disk holds the same data (`repair-md --yes`). Invariant: a doubted replica serves nobody, and none of
//! its marks is believed.
//!
//! A disk that is being put back to a snapshot is the same disk with older data, and no mark says so: the replica fails
//! at once, and needs a full resync. During the restore the metadata name no disk, so that a later attach does not fail
//! the replica a second time. The replica does not fail after `undo-resync`, which puts the disk back on purpose and
//! clears the recorded disks.
//!
//! If the metadata were put back together with the disks, the superblock's sequence number shows it. The voter store
//! remembers how often the superblock was written, as of each attach, the first activation, each resync and each
//! orderly end. The voter store is updated after the superblock, so a crash can leave the metadata newer than
//! remembered, never older. Such a replica is doubted like one with another disk. If the root disk is new or was put
//! back, too, nothing is remembered: then the replica may serve if the view counts on it, but all its blocks are
//! compared when it meets its peer.
//!
//! A replica is *doubted* while its disks may hold other data than its metadata say. Disks or metadata are *put back*
//! when they are restored from a snapshot or backup. The *only copy* is the one replica that the view lists as in sync.
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The *voter
//! store* is this node's quorum state, a file on the host's root disk. A *mark* is a dirty bit in the bitmap. A
//! bitmap's *base* is what its marks are relative to: zeroes, or a certain replica. The *row* is all volumes of the
//! resource as one address space, and a *place* is a volume's position in it.

use super::LocalDisk;
use super::ops::MetaThen;
use crate::engine::resize::volumes::{has_all, row_of_replica};
use crate::engine::{AttachError, AttachRequest, EngineConfig, Outbox, ReplicaMark};
use crate::meta::superblock::{Sampling, trim_devices};
use crate::meta::{Recovered, ReplicaState, Superblock};
use crate::types::{BlockCount, DeviceIdentity, Instant, Places, View, ViewNumber};

/// A disk that is not the one recorded in the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherDevice {
    /// Which volume's disk it is: place among the volumes of the resource, from 0.
    pub place: usize,
    /// The disk that the metadata were last used with.
    pub expected: DeviceIdentity,
    /// The disk that is there now.
    pub found: DeviceIdentity,
}

/// The first of `count` volumes whose disk certainly has another identity than before. In this file, `known` are the
/// identities recorded in the metadata, and `found` those of the disks that are present, both indexed by place.
pub(super) fn exchanged(
    known: &[DeviceIdentity],
    found: &[DeviceIdentity],
    count: usize,
) -> Option<OtherDevice> {
    let pairs = known.iter().zip(found).take(count).enumerate();
    let mut others = pairs.filter(|(_, (known, found))| found.is_other_than(known));
    others.next().map(|(place, (known, found))| OtherDevice {
        place,
        expected: known.clone(),
        found: found.clone(),
    })
}

/// The first of `count` volumes whose disk is among the `rejected` ones, whose content does not match the sample
/// sectors in the metadata.
pub(super) fn unproven(
    known: &[DeviceIdentity],
    found: &[DeviceIdentity],
    rejected: Places,
    count: usize,
) -> Option<OtherDevice> {
    let place = (0..count).find(|place| rejected.has(*place))?;
    let [expected, found] = [known, found].map(|all| all.get(place).cloned().unwrap_or_default());
    Some(OtherDevice {
        place,
        expected,
        found,
    })
}

/// Whether each volume at one of `places` certainly has the disk that it had.
pub(super) fn are_same_devices(
    known: &[DeviceIdentity],
    found: &[DeviceIdentity],
    mut places: impl Iterator<Item = usize>,
) -> bool {
    let is_same = |place: usize| {
        let found = found.get(place).filter(|it| it.is_known());
        found.is_some() && found == known.get(place)
    };
    places.all(is_same)
}

/// Whether a disk is being reverted, as by the merge of an LVM snapshot, and so loses data that the metadata describe.
/// A blank replica has no data to lose. If the metadata name no disk, the revert was handled already, or is intended.
pub(super) fn is_reverted(
    request: &AttachRequest,
    known: &[DeviceIdentity],
    state: ReplicaState,
) -> bool {
    let knows_disks = known.iter().any(DeviceIdentity::is_known);
    request.reverting && knows_disks && state != ReplicaState::Blank
}

/// Whether the metadata are older than this node remembers or than the newest view, or were found to be so at an
/// earlier attach.
pub(super) fn is_put_back(request: &AttachRequest, found: &Recovered) -> bool {
    let superblock = found.superblock.current();
    // `request.known` is what the voter store remembers: the replica attached `last`, how often its superblock was
    // `written`, and the replica `named` in the newest view.
    let is_known = request.known.last == Some(superblock.replica);
    // If only one of the two superblock copies is valid, the lost one may have had one more write, so one is added. (An
    // attach that finds this writes both copies, so a backup from before it is still too old.)
    let written = superblock.sequence + u64::from(found.one_copy);
    // Metadata that look new, although the view names their replica, were restored: a view names a resynced replica
    // only after its metadata have recorded the resync. The exception is the resource's first Primary, which a view
    // names at once, and which may have died before its first superblock write. A forced view may still name it, so
    // there only the number of writes decides.
    let may_be_unused = is_known && request.known.forced;
    let is_named = request.known.named == Some(superblock.replica) && !request.known.only_copy;
    let was_used = is_named && !may_be_unused && superblock.is_new();
    superblock.put_back || was_used || (is_known && written < request.known.written)
}

/// Prepares metadata that were put back for the first record on them, so that a power cut during that write cannot hide
/// their age.
///
/// A record usually replaces the older superblock copy, and if it tears, the newer one is left. If that is only one
/// write older than remembered, it looks like what is left after a disk has lost its newest copy, and is believed. So
/// this record replaces the newer copy: the older one is too old to be believed.
pub(super) fn keep_restore_detectable(request: &AttachRequest, found: &mut Recovered) {
    let is_one_older = found.superblock.written() + 1 == request.known.written;
    if is_one_older && !found.one_copy && is_put_back(request, found) {
        found.superblock.replace_newest();
    }
}

/// Whether this node's voter store is new and knows of no replica, although this one was in use. A restore of disk and
/// metadata together cannot be detected then, so the replica's bitmap is not trusted.
pub(super) fn is_unvouched(request: &AttachRequest, superblock: &Superblock) -> bool {
    request.known.last.is_none() && !superblock.is_new()
}

/// The disk identities that an attached replica keeps for `count` volumes. The list is empty while a disk is being
/// reverted, so that the next attach does not detect the same revert again.
pub(super) fn devices_of(
    request: &AttachRequest,
    known: &[DeviceIdentity],
    count: usize,
) -> Vec<DeviceIdentity> {
    match request.reverting {
        true => Vec::new(),
        false => remembered(known, &request.devices, count),
    }
}

/// The disks to remember for `count` volumes. A disk that has no identity today, as early in a boot, keeps its recorded
/// identity.
pub(super) fn remembered(
    known: &[DeviceIdentity],
    found: &[DeviceIdentity],
    count: usize,
) -> Vec<DeviceIdentity> {
    let of = |place: usize| {
        let found = found.get(place).filter(|it| it.is_known());
        found.or(known.get(place)).cloned().unwrap_or_default()
    };
    let mut devices: Vec<_> = (0..count).map(of).collect();
    trim_devices(&mut devices);
    devices
}

/// The disks that an attach records after it has checked the first `count` volumes, those of the view that it knows.
///
/// For further volumes the recorded disks stay. Mostly such a volume waits to join and holds nothing; but a newer
/// view may include it, with data on its disk: `recheck_devices_for_view` checks that once this node hears of the view.
pub(super) fn recorded(
    known: &[DeviceIdentity],
    devices: &[DeviceIdentity],
    count: usize,
) -> Vec<DeviceIdentity> {
    let of = |place: usize| {
        let from = if place < count { devices } else { known };
        from.get(place).cloned().unwrap_or_default()
    };
    let mut recorded: Vec<_> = (0..count.max(known.len())).map(of).collect();
    trim_devices(&mut recorded);
    recorded
}

impl LocalDisk {
    /// Whether the attached replica is doubted: a disk is not the one recorded in its metadata, or was restored
    /// together with them.
    pub(crate) fn is_doubted(&self) -> bool {
        self.replica.as_ref().is_some_and(|it| it.doubted)
    }

    /// Finds a replaced disk among the volumes that begin before block `view_size`.
    pub(super) fn device_unknown_up_to(
        &self,
        config: &EngineConfig,
        view_size: BlockCount,
    ) -> Option<OtherDevice> {
        let replica = self.replica.as_ref()?;
        let volumes = config.row.up_to(view_size).count();
        let superblock = replica.superblock.current();
        self.other_device(
            &superblock.devices,
            &replica.devices,
            volumes,
            superblock.put_back,
        )
    }

    /// The first of `count` volumes whose disk was replaced, judged by its identity, and then by the sample sectors in
    /// the metadata. If the metadata were `put_back`, their samples are stale and are ignored; such a replica is
    /// doubted anyway.
    pub(super) fn other_device(
        &self,
        known: &[DeviceIdentity],
        found: &[DeviceIdentity],
        count: usize,
        put_back: bool,
    ) -> Option<OtherDevice> {
        let by_content =
            || unproven(known, found, self.rejected_places(), count).filter(|_| !put_back);
        exchanged(known, found, count).or_else(by_content)
    }

    /// Finds a replaced disk among the volumes of `view`, unless the replica is doubted already.
    pub(crate) fn replaced_device_in(
        &self,
        config: &EngineConfig,
        view: &View,
    ) -> Option<OtherDevice> {
        match self.is_doubted() {
            true => None,
            false => self.device_unknown_up_to(config, BlockCount(view.size_blocks)),
        }
    }

    fn record_superblock_sequence(
        &mut self,
        mark: impl FnOnce(u64) -> ReplicaMark,
        out: &mut Outbox,
    ) {
        let replica = self.replica.as_ref().filter(|it| !it.doubted);
        if let Some(written) = replica.map(|it| it.superblock.written()) {
            self.record_in_store(mark(written), out);
        }
    }

    /// Has the voter store remember how often the superblock was written, unless the replica is doubted.
    pub(crate) fn note_written(&mut self, out: &mut Outbox) {
        self.record_superblock_sequence(ReplicaMark::Written, out);
    }

    /// Like [`Self::note_written`], after an attach or when everything is about to be copied to the disk: the voter
    /// store also remembers that the disk is in use.
    pub(crate) fn note_opened(&mut self, out: &mut Outbox) {
        self.record_superblock_sequence(ReplicaMark::Opened, out);
    }

    /// Updates the disk identities in memory, after disks were opened for volumes that are configured but not yet part
    /// of a view.
    pub(crate) fn note_devices(&mut self, config: &EngineConfig, devices: &[DeviceIdentity]) {
        if let Some(sampler) = &mut self.sampler {
            sampler.note_devices(&config.row, devices);
        }
        if let Some(replica) = &mut self.replica {
            replica.devices = remembered(&replica.devices, devices, devices.len());
        }
    }

    /// Records the attached disks as this replica's own, which ends any doubt. `change` goes into the same superblock
    /// write, and must declare their content invalid. `then` follows once that write is durable.
    ///
    /// The metadata also hold *samples*, sectors by which a disk is recognised. Those of a doubted replica describe its
    /// old disks, so they are flagged as pending until the new ones are durable. Otherwise the peer could wait, after a
    /// crash, for a disk that the metadata no longer know. If the new samples were written first, a crash would leave
    /// the new disk trusted.
    pub(crate) fn take_devices(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        change: impl FnOnce(&mut Superblock),
        then: MetaThen,
        out: &mut Outbox,
    ) {
        self.accept_samples(config.row.count());
        let Some(replica) = &mut self.replica else {
            return;
        };
        let has_old_samples = core::mem::take(&mut replica.doubted) && self.sampler.is_some();
        let devices = replica.devices.clone();
        let take = |superblock: &mut Superblock| {
            superblock.devices = devices;
            if has_old_samples {
                superblock.set_sampling(Sampling::Pending);
            }
            change(superblock);
        };
        self.record(now, take, then, out);
        if has_old_samples {
            self.record_samples(now, out);
            let keep = |superblock: &mut Superblock| superblock.set_sampling(Sampling::Kept);
            self.record(now, keep, MetaThen::Nothing, out);
        }
    }

    /// Removes from the metadata the disks of volumes that neither the view nor the configuration has, so that other
    /// resources may use them: a disk that any metadata name is refused elsewhere.
    ///
    /// `known` is the newest known view. Nothing is removed before it is newer than the metadata were at the attach.
    /// Until then the volume may have joined after all, with data on its disk, and the configuration may lack it by
    /// mistake.
    pub(crate) fn forget_devices(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        known: ViewNumber,
        out: &mut Outbox,
    ) {
        let count = config.row.count();

        let attached = self.is_attached();
        let Some(replica) = self.replica.as_mut().filter(|_| attached) else {
            return;
        };
        replica.devices.truncate(count);
        if known > replica.last_view_at_attach && replica.superblock.current().devices.len() > count
        {
            let change = |superblock: &mut Superblock| {
                superblock.devices.truncate(count);
                trim_devices(&mut superblock.devices);
            };
            self.record(now, change, MetaThen::Nothing, out);
        }
    }

    /// Why the attached replica cannot belong to `view`: its volumes do not start where the configuration says,
    /// or its device has become too short. The attach may have missed this, if the voter store was out of date.
    pub(crate) fn mismatch_with_view(
        &self,
        config: &EngineConfig,
        view: &View,
    ) -> Option<AttachError> {
        let blocks = BlockCount(view.size_blocks);
        let replica = self.replica.as_ref()?;
        let superblock = replica.superblock.current();
        if row_of_replica(config, superblock, blocks).is_none() {
            return Some(AttachError::Foreign);
        }
        (!has_all(superblock, replica.device, blocks)).then_some(AttachError::DeviceTooSmall)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lv(id: u8) -> DeviceIdentity {
        match id {
            0 => DeviceIdentity::default(),
            id => DeviceIdentity::new("LV", &id.to_string()),
        }
    }

    fn lvs(ids: &[u8]) -> Vec<DeviceIdentity> {
        ids.iter().map(|id| lv(*id)).collect()
    }

    #[test]
    fn two_disks_that_were_exchanged_are_noticed_and_one_that_waits_is_not() {
        let found = exchanged(&lvs(&[1, 2]), &lvs(&[2, 1]), 2).unwrap();
        assert_eq!(
            (found.place, found.expected, found.found),
            (0, lv(1), lv(2))
        );
        assert_eq!(exchanged(&lvs(&[1, 2]), &lvs(&[1, 3]), 2).unwrap().place, 1);
        assert_eq!(exchanged(&lvs(&[1, 2]), &lvs(&[1, 3]), 1), None);
        for (known, found, same) in [([1, 2], [1, 2], true), ([1, 2], [1, 3], false)] {
            assert_eq!(are_same_devices(&lvs(&known), &lvs(&found), 0..2), same);
            assert!(are_same_devices(&lvs(&known), &lvs(&found), 0..1));
        }
        for (known, found) in [([1, 0], [1, 2]), ([1, 2], [1, 0])] {
            assert!(
                !are_same_devices(&lvs(&known), &lvs(&found), 0..2),
                "not known"
            );
        }
        assert_eq!(remembered(&lvs(&[1, 2]), &lvs(&[1, 3]), 1), lvs(&[1]));
        assert_eq!(recorded(&lvs(&[0, 2]), &lvs(&[1, 3]), 1), lvs(&[1, 2]));
        assert_eq!(recorded(&lvs(&[0]), &lvs(&[1, 3]), 2), lvs(&[1, 3]));
    }

    proptest! {
        /// Whichever disks have no identity today: the same disks are never taken for others, and another one is
        /// noticed at the next attach that can tell.
        #[test]
        fn silence_forgets_nothing(
            disks in prop::collection::vec(1..9_u8, 1..5),
            silent in prop::collection::vec(any::<[bool; 4]>(), 0..5),
            other in 0..4_usize,
        ) {
            let count = disks.len();
            let mut known = lvs(&disks);
            for silent in silent {
                let said: Vec<_> = disks.iter().zip(silent).map(|(id, silent)| if silent { 0 } else { *id }).collect();
                prop_assert_eq!(exchanged(&known, &lvs(&said), count), None);
                known = remembered(&known, &lvs(&said), count);
            }
            let mut now = disks.clone();
            now[other % count] = 9;
            prop_assert!(exchanged(&known, &lvs(&now), count).is_some());
        }
    }
}
