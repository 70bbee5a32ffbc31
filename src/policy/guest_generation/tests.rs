//! Every kind of loss and change, on small files with the headers of the real ones.

use super::formats::{BOOT_COUNTER, TPM_DATA_MAGIC};
use super::*;
use StatePart::{Nvram, Tpm};

fn tpm(platform: u8, storage: u8, counter: u8) -> Vec<u8> {
    let mut file = [
        &[2, 1, 0, 10, 0, 0, 0, 0, 0, 138][..],
        &TPM_DATA_MAGIC,
        &[0; 21],
    ]
    .concat();
    for seed in [1, storage, platform] {
        file.extend([0, 32].into_iter().chain([seed; 32]));
    }
    file.push(counter);
    file
}

fn nvram(boots: &[u32]) -> Vec<u8> {
    let mut file = [&[0; 32][..], &200_u64.to_le_bytes(), b"_FVH"].concat();
    for boot in boots {
        file.extend([BOOT_COUNTER, &boot.to_le_bytes()].concat());
    }
    file.resize(200, 0xff);
    file
}

fn unit() -> Unit {
    let mut layout = StateLayout {
        uuid: "first".to_owned(),
        ..StateLayout::default()
    };
    [layout.nvram, layout.tpm, layout.template] =
        ["/vars", "/tpm2", "/2M"].map(|path| Some(path.to_owned()));
    Unit {
        layout,
        nvram: Some(nvram(&[1, 2, 3])),
        tpm: Some(tpm(1, 1, 1)),
    }
}

fn with(part: StatePart, file: Option<Vec<u8>>) -> Unit {
    match part {
        Tpm => Unit {
            tpm: file,
            ..unit()
        },
        _ => Unit {
            nvram: file,
            ..unit()
        },
    }
}

#[test]
fn a_file_that_is_missing_zeroed_or_cut_anywhere_is_replaced_from_the_record() {
    let (recorded, nothing) = (unit(), Unit::default());
    for (part, other) in [(Nvram, Tpm), (Tpm, Nvram)] {
        let whole = recorded.file(part).unwrap();
        let cuts = (1..whole.len()).map(|len| Some(whole[..len].to_vec()));
        for file in cuts.chain([None, Some(vec![0; whole.len()])]) {
            let present = with(part, file);
            assert_eq!(
                examine(part, &present, &recorded, None),
                Ok(FileCondition::Lost(whole))
            );
            assert_eq!(
                examine(other, &present, &recorded, None),
                Ok(FileCondition::Sound)
            );
            assert_eq!(continues(&recorded, &present), Fact::No);
        }
        assert_eq!(
            examine(part, &with(part, None), &nothing, None),
            Ok(FileCondition::Absent)
        );
        assert_eq!(
            examine(part, &recorded, &nothing, None),
            Ok(FileCondition::Sound)
        );
    }
}

#[test]
fn what_a_guest_does_never_blocks_it_and_only_a_reset_ends_its_generation() {
    for (part, file, wanted) in [
        (Tpm, tpm(1, 1, 2), Fact::Yes),
        (Tpm, tpm(1, 2, 1), Fact::No),
        (Nvram, nvram(&[1, 2, 3, 4]), Fact::Yes),
        (Nvram, nvram(&[4]), Fact::Unknown),
        (Nvram, nvram(&[1]), Fact::No),
        (Nvram, nvram(&[]), Fact::No),
    ] {
        let present = with(part, Some(file));
        assert_eq!(
            examine(part, &present, &unit(), Some(1)),
            Ok(FileCondition::Sound)
        );
        assert_eq!(continues(&unit(), &present), wanted, "{present:?}");
    }
    let [old, new] = [1, 2].map(|byte| with(Tpm, Some(vec![byte; 9])));
    assert_eq!(continues(&old, &new), Fact::Unknown);
}

#[test]
fn parts_of_different_guests_or_firmwares_are_not_combined() {
    let recorded = unit();
    let check = |part, present: &Unit, len| examine(part, present, &recorded, Some(len));
    assert_eq!(
        check(Tpm, &with(Tpm, Some(tpm(2, 2, 1))), 200),
        Err(Misfit::OtherTpm)
    );
    let mut present = with(Tpm, None);
    present.layout.tpm = Some("/tpm1.2".to_owned());
    assert_eq!(check(Tpm, &present, 200), Ok(FileCondition::Absent));
    present.layout.tpm = None;
    assert_eq!(
        check(Tpm, &present, 200),
        Ok(FileCondition::Sound),
        "removed"
    );
    present.layout.template = Some("/4M".to_owned());
    assert_eq!(check(Nvram, &present, 200), Ok(FileCondition::Sound));
    assert_eq!(check(Nvram, &present, 400), Err(Misfit::OtherFirmware));
    present.nvram = None;
    assert_eq!(check(Nvram, &present, 200), Err(Misfit::OtherFirmware));
    present.layout.uuid = "second".to_owned();
    assert_eq!(
        check(Tpm, &present, 200),
        Err(Misfit::OtherUuid("first".to_owned()))
    );
}

#[test]
fn unknown_never_permits_losing_a_guests_state() {
    use Fact::{Unknown, Yes};
    for first in Fact::ALL {
        for second in Fact::ALL {
            let facts = (first, second);
            assert_eq!(
                copy_before_overwrite(first, second).is_none(),
                facts == (Yes, Yes)
            );
            let has_witness = [(Yes, Yes), (Yes, Unknown), (Unknown, Yes)].contains(&facts);
            assert_eq!(may_start_blank(first, second), has_witness);
        }
    }
}
