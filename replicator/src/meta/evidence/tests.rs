use std::collections::BTreeMap;

use super::*;
use crate::meta::page::ZERO_PAGE;
use crate::meta::{MetaOptions, NewReplica, PAGE_LEN, ReplicaState};
use crate::types::{NodeId, ResourceId, VolumeId};

/// Each block is full of one byte.
#[derive(Clone, Default)]
struct Disk {
    serial: &'static str,
    path: &'static str,
    blocks: BTreeMap<u64, u8>,
    is_dead: bool,
    location: u32,
    /// The other disks of its host.
    beside: Vec<Disk>,
}

impl Disk {
    fn filled(&self, blocks: core::ops::Range<u64>, byte: u8) -> Self {
        let mut disk = self.clone();
        disk.blocks.extend(blocks.map(|block| (block, byte)));
        disk
    }

    fn moved(&self) -> Self {
        Self {
            path: "/dev/vdc",
            ..self.clone()
        }
    }
}

impl Candidate for Disk {
    fn identity(&self) -> DeviceIdentity {
        DeviceIdentity::new("disk", self.serial)
    }

    fn path(&self) -> &[u8] {
        self.path.as_bytes()
    }

    fn read(&self, block: BlockIndex) -> Option<PageBytes> {
        (!self.is_dead).then(|| [self.blocks.get(&block.0).copied().unwrap_or(0); PAGE_LEN])
    }

    fn location(&self) -> u32 {
        self.location
    }

    fn disks_at(&self, location: u32) -> Vec<Self> {
        let others = self.beside.iter().cloned();
        others.filter(|disk| disk.location == location).collect()
    }

    fn is_blank(&self, _: BlockCount) -> Option<bool> {
        (!self.is_dead).then(|| self.blocks.values().all(|byte| *byte == 0))
    }
}

fn used_disk(serial: &'static str) -> Disk {
    let disk = Disk {
        serial,
        path: "/dev/vdb",
        ..Disk::default()
    };
    disk.filled(0..512, 7)
}

struct Metadata(Superblock, PageBytes);

impl Metadata {
    /// As a version without samples leaves them.
    fn released(disk: &Disk) -> Self {
        let mut superblock = Superblock::blank(NewReplica {
            resource: ResourceId(1),
            volume: VolumeId(0),
            node: NodeId::A,
            replica: ReplicaId(2),
            size: BlockCount(512),
            options: MetaOptions::default(),
            zero_proven: false,
        });
        superblock.state = ReplicaState::Outdated;
        superblock.devices = vec![disk.identity()];
        Self(superblock, ZERO_PAGE)
    }

    fn sampled(disk: &Disk) -> Self {
        let mut metadata = Self::released(disk);
        assert_eq!(metadata.attach(disk), DiskTrust::Trusted);
        metadata
    }

    fn attach(&mut self, disk: &Disk) -> DiskTrust {
        let mut evidence = Evidence::new(&self.0, |_| Some(self.1));
        let verdict = evidence.examine(&self.0, &VolumeRow::only(VolumeId(0)), 0, disk);
        let [page, _] = samples::encode(&vec![evidence.volumes[0].slot()], self.0.replica);
        self.1.copy_from_slice(&page.bytes);
        self.0.set_sampling(Sampling::Kept);
        verdict
    }
}

#[test]
fn a_disk_without_identity_is_known_by_its_content_and_may_come_back() {
    let disk = used_disk("");
    let mut metadata = Metadata::sampled(&disk);
    for (other, verdict) in [
        (disk.filled(0..512, 0), DiskTrust::Foreign),
        (disk.filled(0..512, 9), DiskTrust::Foreign),
        (disk.filled(1..512, 9), DiskTrust::Foreign),
        (disk.filled(16..17, 9), DiskTrust::Related),
        (
            Disk {
                is_dead: true,
                ..disk.clone()
            },
            DiskTrust::Unreadable,
        ),
    ] {
        assert_eq!(metadata.attach(&other), verdict);
        assert_eq!(metadata.attach(&other), verdict, "a second try");
        assert_eq!(metadata.attach(&disk), DiskTrust::Trusted);
    }
    assert_eq!(metadata.attach(&disk.moved()), DiskTrust::Trusted);
}

/// Two clones that differ in no sample, in the first two slots of their host.
fn clones(serial: &'static str) -> [Disk; 2] {
    [1, 2].map(|slot: u8| Disk {
        location: slot.into(),
        ..used_disk(serial).filled(300..301, slot)
    })
}

#[test]
fn a_clone_does_not_pass_for_a_disk_that_is_still_in_its_place() {
    let [mut own, mut clone] = clones("");
    let mut metadata = Metadata::sampled(&own);
    (own.beside, clone.beside) = (vec![clone.clone()], vec![own.clone()]);
    assert_eq!(metadata.attach(&clone), DiskTrust::Foreign);
    assert_eq!(metadata.attach(&clone), DiskTrust::Foreign, "a second try");
    assert_eq!(metadata.attach(&own.moved()), DiskTrust::Trusted);
    let named = Metadata::sampled(&own).attach(&clone.moved());
    assert_eq!(
        named,
        DiskTrust::Trusted,
        "the operator has chosen the copy"
    );
    // The disk has moved to another slot, and an unrelated one has taken its place.
    own.beside = vec![own.filled(0..512, 9)];
    own.location = 3;
    assert_eq!(metadata.attach(&own), DiskTrust::Trusted);
}

#[test]
fn only_a_disk_without_identity_that_has_moved_or_has_a_clone_is_ambiguous() {
    for serial in ["", "naa.1"] {
        let [own, clone] = clones(serial);
        let (metadata, unrelated) = (Metadata::sampled(&own), clone.filled(0..512, 9));
        let evidence = Evidence::new(&metadata.0, |_| Some(metadata.1));
        let volume = (&metadata.0, &VolumeRow::only(VolumeId(0)), 0);
        for (disk, rival, is_same_boot, is_ambiguous) in [
            (&own, &clone, false, true),
            (&own, &clone, true, false),
            (&own, &unrelated, false, false),
            (&own, &used_disk("naa.2"), false, false),
            (&clone, &unrelated, true, true),
        ] {
            let rivals = [rival.clone()].into_iter();
            assert_eq!(
                evidence.is_ambiguous(volume, disk, rivals, is_same_boot),
                is_ambiguous && serial.is_empty()
            );
        }
    }
}

#[test]
fn a_cloned_identity_proves_nothing_and_a_lost_one_costs_nothing() {
    let disk = used_disk("naa.1");
    let with = |serial| Disk {
        serial,
        ..disk.clone()
    };
    for (other, verdict) in [
        (disk.filled(0..512, 0), DiskTrust::Foreign),
        (disk.filled(0..512, 9), DiskTrust::Foreign),
        (disk.filled(16..17, 9).moved(), DiskTrust::Related),
        (disk.filled(16..17, 9), DiskTrust::Trusted),
        (disk.filled(1..512, 9), DiskTrust::Related),
        (with("naa.2"), DiskTrust::Related),
        (with("t10.ATA"), DiskTrust::Trusted),
        (with(""), DiskTrust::Trusted),
    ] {
        assert_eq!(Metadata::sampled(&disk).attach(&other), verdict);
    }
}

#[test]
fn released_metadata_accept_no_blank_disk_without_identity_until_the_operator_does() {
    let blank = used_disk("").filled(0..512, 0);
    for serial in ["", "naa.1"] {
        let mut metadata = Metadata::released(&used_disk(serial));
        assert_eq!(metadata.attach(&blank), DiskTrust::Foreign);
        assert_eq!(metadata.attach(&blank), DiskTrust::Foreign);
        metadata.0.forget_content();
        assert_eq!(metadata.attach(&blank), DiskTrust::Trusted);
        assert_eq!(metadata.attach(&blank), DiskTrust::Trusted);
    }
}

/// Otherwise the resync would overwrite somebody's filesystem, and a forced promotion would serve a blank disk.
#[test]
fn a_disk_that_awaits_a_full_resync_must_still_show_its_samples() {
    let disk = used_disk("naa.1");
    for byte in [0, 9] {
        let mut metadata = Metadata::sampled(&disk);
        (metadata.0.state, metadata.0.bitmap_base) = (ReplicaState::SyncTarget, None);
        assert_eq!(
            metadata.attach(&disk.filled(0..512, byte)),
            DiskTrust::Foreign
        );
        assert_eq!(metadata.attach(&disk), DiskTrust::Trusted);
    }
}

#[test]
fn pending_samples_excuse_only_a_disk_with_the_recorded_identity() {
    for (recorded, found, verdict) in [
        ("naa.2", "naa.2", DiskTrust::Trusted),
        ("naa.2", "naa.3", DiskTrust::Foreign),
        ("naa.2", "", DiskTrust::Foreign),
        ("", "naa.2", DiskTrust::Foreign),
        ("", "", DiskTrust::Foreign),
    ] {
        let mut metadata = Metadata::sampled(&used_disk("naa.1"));
        metadata.0.devices = vec![used_disk(recorded).identity()];
        metadata.0.set_sampling(Sampling::Pending);
        let disk = used_disk(found).filled(0..512, 9);
        assert_eq!(metadata.attach(&disk), verdict, "{recorded:?} {found:?}");
    }
}

#[test]
fn the_only_copy_may_be_changed_from_outside_but_not_erased() {
    for disk in ["", "naa.1"].map(used_disk) {
        let mut metadata = Metadata::sampled(&disk);
        for (byte, verdict) in [(0, DiskTrust::Foreign), (9, DiskTrust::Trusted)] {
            // Each refused attach records the writes again.
            metadata.0.note_outside_writes(true);
            metadata.0.note_outside_writes(true);
            metadata.0 = Superblock::decode(&metadata.0.encode()).unwrap();
            assert_eq!(metadata.attach(&disk.filled(0..512, byte)), verdict);
        }
    }
}

#[test]
fn neither_a_disk_failure_nor_damaged_samples_let_a_stranger_in() {
    let disk = used_disk("");
    let stranger = disk.filled(0..512, 9);
    let mut metadata = Metadata::sampled(&disk);
    crate::meta::recovery::note_lost_cache(
        &mut metadata.0,
        crate::types::CacheLoss::WritesAndMarks,
    );
    assert_eq!(metadata.attach(&stranger), DiskTrust::Foreign);
    metadata.1[20] ^= 1;
    assert_eq!(metadata.attach(&stranger), DiskTrust::Foreign);
    assert_eq!(metadata.attach(&stranger), DiskTrust::Foreign);
}

#[test]
fn samples_do_not_count_after_an_older_version_has_used_the_replica() {
    let disk = used_disk("");
    let mut metadata = Metadata::sampled(&disk);
    let mut page = metadata.0.encode();
    assert_eq!(
        Superblock::decode(&page).unwrap().sampling(),
        Sampling::Kept
    );
    page[380] = 0;
    crate::meta::page::seal(&mut page, 12);
    metadata.0 = Superblock::decode(&page).unwrap();
    assert_eq!(metadata.attach(&disk.filled(0..512, 9)), DiskTrust::Trusted);
}

/// Each of three samples is equal, different or unreadable, with every identity and path.
#[test]
fn unknown_never_permits_trust_in_a_disk() {
    use Identity::{Absent, Gained, Lost, Other, Same};
    let (yes, no) = (Some(Content::Data(5)), Some(Content::Data(6)));
    let sample = Sample {
        sector: 0,
        content: Content::Data(5),
    };
    for code in 0..27 {
        let found = [1, 3, 9].map(|digit| [yes, no, None][code / digit % 3]);
        for is_blank in [Some(true), Some(false), None] {
            let content = compare(&found.map(|found| (sample, found)), || is_blank);
            let is_shown = found.contains(&yes) && !found.contains(&no);
            for is_moved in [false, true] {
                assert!(!is_trusted(Other, content, is_moved));
                for unknown in [Absent, Gained, Lost] {
                    assert_eq!(
                        is_trusted(unknown, content, is_moved),
                        is_shown,
                        "{found:?}"
                    );
                }
            }
            assert_eq!(is_trusted(Same, content, true), is_shown, "{found:?}");
        }
    }
}
