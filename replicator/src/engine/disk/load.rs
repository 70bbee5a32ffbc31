//! The last step of an attach: decides from the metadata that were read whether the replica can be used, and records
//! the result in its superblock.
//!
//! `judge` decides and changes nothing; afterwards the replica is installed in the engine, and its superblock is
//! written. Invariant: refused metadata are not written to, except for a flag which says that they were restored from
//! an older state.
//!
//! Disks or metadata are *put back* when they are restored from a snapshot or backup. A replica is *doubted* if its
//! metadata were put back or a disk is not the one that they name: it is attached, but every block must be compared
//! with the peer's. The voter store *vouches* for a bitmap if it remembers the replica, and so could have detected a
//! restore.
//!
//! The *voter store* is this node's quorum state, a file on the host's root disk. A *view* is the numbered,
//! majority-agreed record of which node is Primary and which replicas are in sync. A *mark* is a dirty bit in the
//! bitmap. The *row* is all volumes of the resource as one address space, and a *place* is a volume's position in it.
//!
//! `request.known` is what the voter store remembers of this node's replica. The superblock is stored in two *copies*,
//! and its *sequence* counts its writes. *Samples* are sectors in the metadata by which a disk is recognised. A
//! *conversion* rewrites the metadata for other configured options.

use super::attach::{AttachStage, Attaching};
use super::device_identity::{
    are_same_devices, devices_of, is_put_back, is_reverted, is_unvouched, keep_restore_detectable,
    recorded,
};
use super::ops::MetaThen;
use super::replica::Replica;
use super::replica_identity::{Arrival, attach_error, check_identity};
use super::writeback::{Writeback, surplus};
use super::{AttachState, LocalDisk};
use crate::engine::resize::volumes::recorded_row;
use crate::engine::resync::primary_target::check_own_resync;
use crate::engine::{
    Action, AttachError, AttachRequest, Engine, EngineConfig, Event, MetaPage, OtherDevice, Outbox,
    UncleanEnd,
};
use crate::meta::superblock::Sampling;
use crate::meta::{Conversion, MetaError, Recovered, ReplicaState, Superblock, SuperblockWriter};
use crate::types::{BlockCount, DeviceIdentity, Instant, VolumeRow};

/// What an attach has found out about the metadata and the disks.
struct Judgement {
    /// How the replica relates to the one that was attached here before.
    arrival: Arrival,
    /// The volumes that the metadata were last written for; `None`: not known.
    row: Option<VolumeRow>,
    /// Size in blocks of the newest view that this node has recorded, else that of the metadata.
    reaches: BlockCount,
    /// The disk identities that the replica keeps in memory from now on.
    devices: Vec<DeviceIdentity>,
    /// The disk identities that are written to the superblock, unless the replica is doubted.
    recorded: Vec<DeviceIdentity>,
    /// A disk that is not the one recorded in the metadata.
    other: Option<OtherDevice>,
    /// The metadata were put back to an older state, and the disks most likely, too.
    put_back: bool,
    /// A disk is being put back to an older state.
    reverted: bool,
    /// This node's voter store is new, so nothing here vouches for the marks.
    unvouched: bool,
    /// Writes that completed without a flush may be lost.
    lost_volatile: bool,
    /// Only one superblock copy is whole.
    one_copy: bool,
}

impl Judgement {
    /// Whether the disks may hold something else than the metadata say.
    fn is_doubted(&self) -> bool {
        self.other.is_some() || self.put_back
    }
}

impl Engine {
    /// All metadata were read: attaches the replica, or refuses it.
    ///
    /// Recovery may have marked every block, which takes 330 MiB of bitmap pages for a volume of 10 TiB. So this
    /// function writes one request's worth of pages at a time, and is called again after each request until the rest
    /// fits into one.
    pub(super) fn finish_load(&mut self, out: &mut Outbox) {
        let Some(Attaching { request, stage }) = self.disk.attaching.take() else {
            return;
        };
        let (mut found, conversion) = match stage {
            AttachStage::Loading(loader) => match loader.finish() {
                Ok(mut found) => {
                    keep_restore_detectable(&request, &mut found);
                    self.disk.failure.note_found(found.superblock.current());
                    let conversion = conversion(&found, &request, out);
                    (Box::new(found), conversion)
                }
                Err(error) => return self.refuse_attach(attach_error(error), out),
            },
            AttachStage::Marking(found) => (found, None),
            AttachStage::Converting(found, conversion) => (found, Some(conversion)),
        };
        let judged = match self.judge(&found, &request) {
            Ok(judged) => judged,
            Err(error) => return self.refuse_attach(error, out),
        };
        // The metadata were restored, and no other replica is in sync to supply the newer writes.
        if judged.put_back && request.known.only_copy {
            return self.refuse_put_back(found.superblock, request.known.written, out);
        }
        // Doubtful metadata are not converted: each superblock write raises the sequence, by which a restore is
        // detected.
        let is_trusted = !judged.is_doubted() && !judged.one_copy && !found.pages_lost;
        if conversion.is_some() && !is_trusted {
            tracing::warn!("the metadata is in doubt, and keeps its options until the next attach");
        }
        if let Some(mut conversion) = conversion.filter(|_| is_trusted) {
            if let Some(page) = conversion.next_page(&mut found) {
                self.disk.counters.superblock_writes += 1;
                self.disk
                    .meta_write(self.now, vec![page], MetaThen::LoadedMarks, out);
                let stage = AttachStage::Converting(found, conversion);
                self.disk.attaching = Some(Attaching { request, stage });
                return;
            }
            crate::rare!("metadata get other options");
            conversion.finish(&mut found);
        }
        if let Some(pages) = self.disk.pages_to_write_first(&mut found, judged.put_back) {
            self.disk
                .meta_write(self.now, pages, MetaThen::LoadedMarks, out);
            let stage = AttachStage::Marking(found);
            self.disk.attaching = Some(Attaching { request, stage });
            return;
        }
        self.install_replica(*found, &request, &judged, out);
        self.disk
            .record_attach(self.now, &self.config, &request, judged, out);
    }

    /// Compares the metadata that were `found` with the configuration, the disks and the voter store. Returns the
    /// findings, or the reason to refuse the attach.
    fn judge(&self, found: &Recovered, request: &AttachRequest) -> Result<Judgement, AttachError> {
        let superblock = found.superblock.current();
        let arrival = check_identity(&self.config, superblock, request)?;
        check_own_resync(&self.authority, superblock, request)?;
        let is_longer = |agreed: u64| agreed > superblock.size.0;
        if found.copy_unreadable && request.known.blocks.is_some_and(is_longer) {
            // The copy that cannot be read may know of a larger volume, so nothing may be written over it. (Only with
            // metadata of an earlier version: now a view counts on a size only once both copies have it.)
            return Err(attach_error(MetaError::Unreadable));
        }
        let reaches = request.known.blocks.map_or(superblock.size, BlockCount);
        let volumes = self.config.row.up_to(reaches).count();
        let put_back = is_put_back(request, found);
        let other =
            self.disk
                .other_device(&superblock.devices, &request.devices, volumes, put_back);
        if let Some(device) = &other {
            let blank = superblock.state == ReplicaState::Blank;
            if blank || request.known.only_copy {
                let device = device.clone();
                return Err(AttachError::OtherDevice { device, blank });
            }
            crate::rare!("a disk is another one than its metadata know");
        }
        // Only volumes of the view count: one that waits to join may have had any disk.
        let known = &superblock.devices[..volumes.min(superblock.devices.len())];
        // A disk that reports no identity normally keeps the recorded one. That is not done if samples were used to
        // recognise it: it may be a copy, and the original could later return with stale data and match that identity.
        let inherited = if self.disk.sampler.is_some() {
            &[]
        } else {
            known
        };
        let devices = devices_of(request, inherited, self.config.row.count());
        // This process saw the disk fail, and knows that every acknowledged write had been flushed.
        let is_intact = self.disk.failure.is_intact(superblock.replica);
        Ok(Judgement {
            arrival,
            row: recorded_row(superblock, self.config.resource, &self.config.row),
            reaches,
            recorded: recorded(&superblock.devices, &devices, volumes),
            devices,
            other,
            put_back,
            reverted: arrival == Arrival::Known && is_reverted(request, known, superblock.state),
            unvouched: is_unvouched(request, superblock),
            lost_volatile: arrival == Arrival::OnlyCopy
                || (superblock.open && superblock.boot_id != request.boot_id && !is_intact),
            one_copy: found.one_copy,
        })
    }

    /// Takes the replica over, reports what is unusual about it, and turns what its activity log lists into durable
    /// marks.
    fn install_replica(
        &mut self,
        found: Recovered,
        request: &AttachRequest,
        judged: &Judgement,
        out: &mut Outbox,
    ) {
        let superblock = found.superblock.current();
        let doubted = judged.is_doubted();
        let volumes = self.config.row.up_to(judged.reaches).count();
        let places = self.config.row.disk_places().filter(|it| *it < volumes);
        let is_same = are_same_devices(&superblock.devices, &request.devices, places);
        let is_doubtful = doubted || judged.reverted || judged.unvouched || judged.one_copy;
        // If this is a Primary's failed disk, and it returns unchanged, only the writes that it missed are copied to
        // it.
        self.missed
            .note_reattached(superblock, is_same && !is_doubtful);
        let was_closed = judged.unvouched && !superblock.open;
        let unclean_end = superblock.open.then_some(match judged.lost_volatile {
            true => UncleanEnd::Host,
            false => UncleanEnd::Process,
        });
        // `coarse` makes the next resync compare digests before it copies. A doubted disk most likely holds the same
        // data, for example if it was only moved, so this saves writes.
        self.disk.coarse = superblock.bits_coarse || doubted || judged.reverted || judged.unvouched;
        let heard_of = superblock
            .last_view
            .max(superblock.in_sync_from.unwrap_or_default());
        self.disk.replica = Some(Replica {
            superblock: found.superblock,
            activity_log: found.activity_log,
            bitmap: found.bitmap,
            writeback: Writeback::default(),
            lost_volatile: judged.lost_volatile,
            has_served: false,
            was_closed,
            unclean_end,
            device: BlockCount::whole_blocks_in(request.device_len),
            devices: judged.devices.clone(),
            doubted,
            view_size_at_attach: judged.reaches,
            last_view_at_attach: heard_of,
            meta_failures: self.disk.ops.meta_failures(),
        });
        let unusual = [
            judged.other.clone().map(Event::OtherDevice),
            judged.put_back.then_some(Event::PutBack),
            judged.reverted.then_some(Event::DeviceReverted),
        ];
        out.extend(unusual.into_iter().flatten().map(Action::Event));
        self.disk.persist_bitmap(self.now, out);
        if let Some(repair) = found.activity_log_repair {
            self.disk
                .meta_write(self.now, repair, MetaThen::Nothing, out);
        }
        self.disk.reset_activity_log(self.now, out);
    }

    /// Refuses the only copy because it was put back to older data: no other node could supply what was written
    /// since. Only an administrator knows whether it should be served as it is, so this is recorded first, for
    /// `repair-md` to ask about.
    fn refuse_put_back(&mut self, mut found: SuperblockWriter, written: u64, out: &mut Outbox) {
        crate::rare!("the only copy was put back to older data");
        if found.current().put_back {
            return self.refuse_attach(AttachError::PutBack, out);
        }
        let page = found.next_write(|superblock| {
            superblock.put_back = true;
            superblock.sequence = superblock.sequence.max(written);
        });
        self.disk
            .meta_write(self.now, vec![page], MetaThen::PutBack, out);
    }

    pub(super) fn on_put_back_recorded(&mut self, out: &mut Outbox) {
        if self.disk.state == AttachState::Attaching {
            self.refuse_attach(AttachError::PutBack, out);
        }
    }
}

impl LocalDisk {
    /// Pages to make durable before the replica is taken over; `None` if the rest fits into one request.
    fn pages_to_write_first(
        &mut self,
        found: &mut Recovered,
        put_back: bool,
    ) -> Option<Vec<MetaPage>> {
        // If bitmap pages were lost, a superblock write must precede their rewrite. It raises the sequence and so hides
        // a restore, which is therefore recorded with it.
        if let Some(page) =
            found.record_all_pages_written(|superblock| superblock.put_back |= put_back)
        {
            self.counters.superblock_writes += 1;
            return Some(vec![page]);
        }
        let marked = surplus(&found.bitmap)?;
        self.counters.bitmap_writes += marked.len() as u64;
        let pages = marked.into_iter().map(|it| found.bitmap.write_page(it));
        Some(pages.collect())
    }

    /// Whether the replica counts as failed, whatever its metadata say. If this process has sent the voter store an
    /// update, that takes precedence over the stored value in `request`.
    fn is_marked_failed(&self, request: &AttachRequest) -> bool {
        let known = self
            .marked_failed
            .filter(|(replica, _)| self.replica_id() == Some(*replica));
        known.map_or(request.marked_failed, |(_, failed)| failed)
    }

    /// Writes the superblock for an attach: the replica is open, and whatever `judged` puts in doubt is invalidated.
    fn record_attach(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        request: &AttachRequest,
        judged: Judgement,
        out: &mut Outbox,
    ) {
        let doubted = judged.is_doubted();
        // A new replica (`Successor`) does not inherit its predecessor's failure. A replica that `Returned` after
        // another one was attached counts as failed, since its record in the voter store is gone. If it is the
        // `OnlyCopy`, it must stay usable, and counts as after a power cut instead.
        let failed = match judged.arrival {
            Arrival::Known => self.is_marked_failed(request) || judged.reverted,
            Arrival::Successor | Arrival::OnlyCopy => false,
            Arrival::Returned => true,
        };
        let may_differ = doubted || judged.unvouched || request.filled || request.reverting;
        let incarnation = config.incarnation;
        // This process may have declared a failed replica in sync again, while its disk missed that superblock write.
        let missed_state = self.failure.missed_state().filter(|_| !doubted);
        // With only one valid superblock copy, the attach completes after the second write below.
        let then = match judged.one_copy {
            true => MetaThen::Nothing,
            false => MetaThen::Attached,
        };
        self.record_samples(now, out);
        let sampling = self
            .sampler
            .as_ref()
            .map_or(Sampling::Absent, |_| Sampling::Kept);
        self.record(
            now,
            |superblock| {
                superblock.set_sampling(sampling);
                superblock.open = true;
                superblock.zero_proven &= !request.filled;
                superblock.put_back = judged.put_back;
                if judged.put_back {
                    // These metadata are newer from now on than every other copy of them.
                    superblock.sequence = superblock.sequence.max(request.known.written);
                }
                superblock.row = judged.row.filter(VolumeRow::is_several);
                // An open superblock with another boot's id means that unflushed writes may be lost. The id is updated
                // only if none are, so that the next attach still detects such a loss.
                if judged.arrival == Arrival::OnlyCopy {
                    superblock.forget_boot();
                } else if !judged.lost_volatile {
                    superblock.boot_id = request.boot_id;
                }
                superblock.state = missed_state.unwrap_or(superblock.state);
                if failed {
                    superblock.note_failed();
                }
                if judged.unvouched {
                    // Marks without a base mean that every block may differ (`resync/bitmap_base.rs`).
                    superblock.bitmap_base = None;
                    superblock.zero_proven = false;
                }
                if !doubted {
                    superblock.devices = judged.recorded;
                }
                if superblock.options.integrity
                    && (may_differ || !is_integrity_map_valid(superblock))
                {
                    // A new era invalidates all stored checksums. It includes the process's random id, because a
                    // sequence can repeat after the superblock copy that had it is lost.
                    superblock.map_era = incarnation ^ (u128::from(superblock.sequence) << 64);
                }
            },
            then,
            out,
        );
        if judged.one_copy {
            // Write the other superblock copy, too, before the voter store records the sequence. A lone copy is
            // believed if it is one write older than remembered (`is_put_back`), and a backup of the one found here
            // must be older than that.
            self.record(now, |_| {}, MetaThen::Attached, out);
        }
    }
}

/// The change of the metadata to the configured options; `None` if they have them, or have no room for them.
fn conversion(found: &Recovered, request: &AttachRequest, out: &mut Outbox) -> Option<Conversion> {
    let options = request
        .options
        .for_area_with(found.superblock.current().options);
    let conversion = Conversion::of(found, options)?;
    let needs = conversion.needs();
    if needs > request.meta_len {
        // The attach goes on with the old options.
        out.push(Action::Event(Event::NoRoomForOptions { needs }));
        return None;
    }
    Some(conversion)
}

/// Whether the metadata give no reason to think that blocks have changed without their checksums. With stale checksums,
/// reads of good data would fail.
fn is_integrity_map_valid(superblock: &Superblock) -> bool {
    let is_failed = superblock.state == ReplicaState::Failed;
    superblock.map_era != 0 && !is_failed && !superblock.is_new()
}
