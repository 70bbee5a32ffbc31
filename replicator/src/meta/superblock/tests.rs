use proptest::prelude::*;

use super::*;
use crate::meta::MetaOptions;
use crate::meta::page::PAGE_LEN;
use crate::meta::recovery::choose_conservatively;

fn superblock() -> Superblock {
    Superblock {
        sequence: 7,
        resource: ResourceId(1),
        volume: VolumeId(0),
        row: None,
        node: NodeId::A,
        replica: ReplicaId(2),
        data_generation: Some(DataGeneration(3)),
        size: BlockCount(4096),
        options: MetaOptions::with_slots(67),
        map_era: 0,
        state: ReplicaState::InSync {
            since: ViewNumber(4),
        },
        zero_proven: false,
        bitmap_base: Some(ReplicaId(5)),
        last_view: ViewNumber(6),
        in_sync_from: None,
        only_copy_in: None,
        open: true,
        boot_id: 8,
        full_sync_needed: false,
        bits_coarse: false,
        unwritten_bits_set: true,
        bitmap_pages_written: 0,
        may_be_ahead: false,
        may_be_behind: false,
        assumed_equal: false,
        put_back: false,
        failed_new: false,
        devices: Vec::new(),
        features: Features::default(),
    }
}

fn resealed(mut page: PageBytes) -> PageBytes {
    seal(&mut page, CRC_AT);
    page
}

fn states() -> impl Strategy<Value = ReplicaState> {
    prop_oneof![
        Just(ReplicaState::Blank),
        (0..=ViewNumber::MAX.0).prop_map(|view| ReplicaState::InSync {
            since: ViewNumber(view)
        }),
        Just(ReplicaState::Outdated),
        Just(ReplicaState::SyncTarget),
        Just(ReplicaState::Failed),
    ]
}

fn devices() -> impl Strategy<Value = Vec<DeviceIdentity>> {
    let device = prop_oneof![
        Just(DeviceIdentity::default()),
        "[a-z0-9.é ]{0,200}".prop_map(|id| DeviceIdentity::new("disk", &id)),
    ];
    prop::collection::vec(device, 0..=VolumeRow::VOLUMES_MAX).prop_map(|mut devices| {
        trim_devices(&mut devices);
        devices
    })
}

prop_compose! {
    fn superblocks()(
        state in states(),
        ids in any::<(u64, u16, u128, u128, u128, u128)>(),
        views in (any::<u64>(), 0..=ViewNumber::MAX.0, 0..=ViewNumber::MAX.0),
        bits in any::<[bool; 10]>(),
        size in 1..=1_u64 << 38,
        al_slots in 0..=65_534_u16,
        options in (0..=8_u8, any::<bool>(), any::<u128>()),
        compat in any::<u64>(),
        sizes in prop::collection::vec(1..1_u64 << 30, 0..=VolumeRow::VOLUMES_MAX),
        devices in devices(),
    ) -> Superblock {
        let sizes: Vec<_> = (0..).zip(sizes).map(|(nr, size)| (VolumeId(nr), BlockCount(size))).collect();
        let some = |id: u128| (id != 0).then_some(id);
        Superblock {
            sequence: views.0 / 4,
            resource: ResourceId(ids.0),
            volume: VolumeId(ids.1),
            row: VolumeRow::new(&sizes),
            node: NodeId::B,
            replica: ReplicaId(ids.2.max(1)),
            data_generation: some(ids.3).map(DataGeneration),
            size: BlockCount(size),
            options: MetaOptions {
                al_slots,
                granularity: Granularity::from_shift(options.0).unwrap(),
                integrity: options.1,
            },
            map_era: options.2,
            state,
            zero_proven: bits[0],
            bitmap_base: some(ids.4).map(ReplicaId),
            last_view: ViewNumber(views.1),
            in_sync_from: (views.2 != 0).then_some(ViewNumber(views.2)),
            only_copy_in: (views.1 != 0).then_some(ViewNumber(views.1)),
            open: bits[1],
            boot_id: ids.5,
            full_sync_needed: bits[2],
            bits_coarse: bits[3],
            unwritten_bits_set: bits[4],
            bitmap_pages_written: al_slots.into(),
            may_be_ahead: bits[5],
            may_be_behind: bits[6],
            assumed_equal: bits[7],
            put_back: bits[8],
            failed_new: bits[9],
            devices,
            features: Features { compat, ..Features::default() },
        }
    }
}

proptest! {
    #[test]
    fn what_is_written_is_read(superblock in superblocks()) {
        prop_assert_eq!(Superblock::decode(&superblock.encode()), Ok(superblock));
    }

    #[test]
    fn any_bytes_with_a_right_checksum_are_read_or_refused(
        changes in prop::collection::vec((16..256_usize, any::<u8>()), 0..20),
    ) {
        let mut page = superblock().encode();
        for (at, byte) in changes {
            page[at] = byte;
        }
        let _verdict = Superblock::decode(&resealed(page));
    }
}

#[test]
fn no_flipped_bit_passes() {
    let good = superblock().encode();
    for bit in 0..PAGE_LEN * 8 {
        let mut page = good;
        page[bit / 8] ^= 1 << (bit % 8);
        assert!(Superblock::decode(&page).is_err(), "bit {bit}");
    }
}

#[test]
fn a_sequence_that_could_overflow_is_damage() {
    let forged = Superblock {
        sequence: u64::MAX,
        ..superblock()
    };
    let verdict = Superblock::decode(&forged.encode());
    assert_eq!(verdict, Err(SuperblockError::Damaged));
}

#[test]
fn a_view_whose_successor_could_overflow_is_damage() {
    let beyond = ViewNumber(ViewNumber::MAX.0 + 1);
    let forged = [
        Superblock {
            last_view: beyond,
            ..superblock()
        },
        Superblock {
            in_sync_from: Some(ViewNumber(u64::MAX)),
            ..superblock()
        },
        Superblock {
            state: ReplicaState::InSync { since: beyond },
            ..superblock()
        },
        Superblock {
            only_copy_in: Some(beyond),
            ..superblock()
        },
    ];
    for forged in forged {
        let verdict = Superblock::decode(&forged.encode());
        assert_eq!(verdict, Err(SuperblockError::Damaged));
    }
}

#[test]
fn a_newer_format_is_too_new_and_not_damaged() {
    let mut page = superblock().encode();
    page[8] = 2;
    let too_new = SuperblockError::TooNew {
        version: 2,
        features: Features::default(),
    };
    assert_eq!(Superblock::decode(&resealed(page)), Err(too_new));
    // A flag of a later version (the flags are at byte 60): if the superblock were written back without it, it
    // would be lost.
    let mut flagged = superblock().encode();
    flagged[63] |= 0x80;
    assert!(matches!(
        Superblock::decode(&resealed(flagged)),
        Err(SuperblockError::TooNew { .. })
    ));
    // Also when an older, valid copy lies beside it.
    let older = superblock().encode();
    let verdict = choose(&older, &resealed(page));
    assert!(matches!(verdict, Err(ChooseError::TooNew { .. })));
}

#[test]
fn only_unknown_compat_features_are_harmless() {
    let with = |features: Features| Superblock {
        features,
        ..superblock()
    };
    let none = Features::default();
    let compat = with(Features { compat: 1, ..none });
    assert_eq!(Superblock::decode(&compat.encode()), Ok(compat));
    for features in [
        Features {
            ro_compat: 1,
            ..none
        },
        Features {
            incompat: 1 << 3,
            ..none
        },
    ] {
        let verdict = Superblock::decode(&with(features).encode());
        let version = FORMAT_VERSION;
        assert_eq!(verdict, Err(SuperblockError::TooNew { version, features }));
    }
}

#[test]
fn the_newest_whole_copy_counts() {
    let old = superblock();
    let new = Superblock {
        sequence: 8,
        state: ReplicaState::SyncTarget,
        ..superblock()
    };
    let mut torn = new.encode();
    torn[100] ^= 1;
    let pages = [
        ZERO_PAGE,
        [0x5a; PAGE_LEN],
        torn,
        old.encode(),
        new.encode(),
    ];
    let [zero, foreign, torn, old_page, new_page] = &pages;
    let chosen = |first, second| choose(first, second).map(|(found, copy)| (found.sequence, copy));
    assert_eq!(chosen(old_page, new_page), Ok((8, CopyIndex::Second)));
    assert_eq!(chosen(new_page, old_page), Ok((8, CopyIndex::First)));
    assert_eq!(chosen(old_page, torn), Ok((7, CopyIndex::First)));
    assert_eq!(chosen(old_page, foreign), Ok((7, CopyIndex::First)));
    assert_eq!(chosen(old_page, zero), Ok((7, CopyIndex::First)));
    assert_eq!(chosen(zero, zero), Err(ChooseError::NoMetadata));
    assert_eq!(chosen(foreign, zero), Err(ChooseError::NotOurs));
    assert_eq!(chosen(torn, zero), Err(ChooseError::Damaged));
    assert_eq!(chosen(torn, foreign), Err(ChooseError::Damaged));
}

fn with(page: &PageBytes, changes: &[(usize, &[u8])]) -> PageBytes {
    let mut page = *page;
    for (at, bytes) in changes {
        page[*at..at + bytes.len()].copy_from_slice(bytes);
    }
    page
}

/// Another program now uses the volume, and has not overwritten the second copy yet. Opening the area would
/// write superblock, activity log and bitmap into its filesystem.
#[test]
fn an_area_that_somebody_else_wrote_over_from_its_begin_is_not_ours() {
    let (old, other) = (superblock().encode(), [0x5a; 512]);
    let wiped = with(&old, &[(0, &[0; 1024])]);
    let sector = |nr: usize| nr * 512;
    let others = [
        ("a filesystem", [0x5a; PAGE_LEN]),
        ("XFS: all else zeroed", with(&ZERO_PAGE, &[(0, b"XFSB")])),
        (
            "ext4: nothing but its superblock",
            with(&wiped, &[(1024, &other), (1536, &other)]),
        ),
        (
            "LVM: a label in the second sector",
            with(&old, &[(0, &[0; 2048]), (512, b"LABELONE")]),
        ),
        (
            "swap: the end of the page too",
            with(&old, &[(0, &[0; 512]), (1024, &[1]), (4086, b"SWAPSPACE2")]),
        ),
        (
            "a partition table alone",
            with(&old, &[(0, &other), (510, &[0x55, 0xaa])]),
        ),
        (
            "GPT",
            with(
                &old,
                &[(0, &other), (sector(1), b"EFI PART"), (sector(2), &other)],
            ),
        ),
    ];
    for (what, first) in others {
        let verdict = choose(&first, &old);
        assert_eq!(verdict, Err(ChooseError::NotOurs), "{what}");
    }
}

#[test]
fn a_copy_whose_first_sector_a_crash_took_is_ours_whatever_it_holds_now() {
    let device = DeviceIdentity::new("LV", "3xgPqk");
    let with_devices = Superblock {
        devices: vec![device; VolumeRow::VOLUMES_MAX],
        ..superblock()
    };
    let (good, many) = (superblock().encode(), with_devices.encode());
    let cases = [
        (good, [0; 512]),
        (good, [0xc3; 512]),
        (many, [0; 512]),
        (many, [0xc3; 512]),
    ];
    for (good, garbage) in cases {
        let torn = with(&good, &[(0, &garbage)]);
        // A second crash tore another sector before the page was whole again.
        let torn_twice = with(&torn, &[(2048, &[0xc3; 512])]);
        for torn in [torn, torn_twice] {
            assert_eq!(Superblock::decode(&torn), Err(SuperblockError::Damaged));
            let found = choose(&torn, &good).map(|(_, copy)| copy);
            assert_eq!(found, Ok(CopyIndex::Second));
        }
    }
}

/// LVM zeroes the first 4 KiB of a new volume. The second copy, left there by an old volume, must not be taken
/// for the metadata of disks that were recreated, too.
#[test]
fn a_replica_with_a_past_is_not_opened_behind_a_zeroed_begin() {
    let with_state = |state| Superblock {
        state,
        ..superblock()
    };
    let opened = |state| choose(&ZERO_PAGE, &with_state(state).encode()).map(|(_, copy)| copy);
    for state in [superblock().state, ReplicaState::SyncTarget] {
        assert_eq!(opened(state), Err(ChooseError::BeginZeroed));
    }
    // `create-md` was interrupted between its two copies.
    assert_eq!(opened(ReplicaState::Blank), Ok(CopyIndex::Second));
}

/// Story: the newer copy said that a peer was to be added, and was lost. `repair-md` has written the older one in its
/// place, and was interrupted. The peer may serve by now, and that must not look like another history.
#[test]
fn a_copy_made_of_the_other_one_does_not_name_an_only_copy() {
    let older = Superblock {
        only_copy_in: Some(ViewNumber(6)),
        ..superblock()
    };
    let newer = Superblock {
        sequence: 8,
        ..older.clone()
    };
    let (older, newer) = (older.encode(), newer.encode());
    let named = |first: &PageBytes, second: &PageBytes| {
        let (chosen, _) = choose_conservatively(first, second).unwrap();
        chosen.only_copy_in
    };
    assert_eq!(named(&newer, &older), Some(ViewNumber(6)));
    assert_eq!(named(&older, &older), None);
}

#[test]
fn halves_of_two_replicas_are_no_replica() {
    let one = superblock();
    let other = Superblock {
        sequence: 20,
        replica: ReplicaId(99),
        ..superblock()
    };
    let verdict = choose(&one.encode(), &other.encode());
    assert_eq!(verdict, Err(ChooseError::Damaged));
}

#[test]
fn writes_take_turns_and_the_damaged_copy_is_written_first() {
    let mut torn = superblock().encode();
    torn[50] ^= 1;
    let (found, copy) = choose(&superblock().encode(), &torn).unwrap();
    let mut writer = SuperblockWriter::new(found, copy);
    let first = writer.next_write(|superblock| superblock.open = false);
    let second = writer.next_write(|superblock| superblock.state = ReplicaState::Failed);
    assert_eq!(first.offset, SUPERBLOCK_OFFSETS[1]);
    assert_eq!(second.offset, SUPERBLOCK_OFFSETS[0]);
    let last = Superblock::decode(&PageBytes::try_from(&second.bytes[..]).unwrap()).unwrap();
    assert_eq!(
        (last.sequence, last.state, last.open),
        (9, ReplicaState::Failed, false)
    );
}

#[test]
fn only_a_row_with_further_segments_needs_a_feature_bit() {
    use crate::types::Segment;
    let segment = |volume, start, is_tombstone| Segment {
        volume: VolumeId(volume),
        start: BlockIndex(start),
        is_tombstone,
    };
    let table = [
        segment(0, 0, false),
        segment(1, 4, false),
        segment(0, 6, false),
        segment(2, 9, false),
        segment(1, 11, true),
    ];
    for count in 2..=table.len() {
        let mut superblock = Superblock::blank(NewReplica {
            resource: ResourceId(1),
            volume: VolumeId(0),
            node: NodeId::A,
            replica: ReplicaId(1),
            size: BlockCount(1035),
            options: MetaOptions::default(),
            zero_proven: false,
        });
        superblock.row = VolumeRow::from_segments(table.into_iter().take(count));
        let bits = if count > 2 { INCOMPAT_SEGMENTS } else { 0 };
        assert_eq!(superblock.all_features().incompat, bits);
        let mut page = superblock.encode();
        assert_eq!(Superblock::decode(&page), Ok(superblock));
        // Two crashes have torn a sector each.
        page[..2 * SECTOR_LEN].fill(0xaa);
        assert_eq!(Superblock::decode(&page), Err(SuperblockError::Damaged));
    }
}
