//! Parses as much of a guest's TPM state (swtpm) and UEFI variables (edk2, OVMF) as is needed to tell whether a file is
//! complete, and whether it is a later version of another file or a different one.
//!
//! twinblk copies these files between the hosts, and must not replace a good file with a blank one unnoticed. For
//! example, a TPM that libvirt has just created has the path and about the size of the lost one, but other seeds, and
//! so other keys. A format that is not recognised gives `None` or [`Fact::Unknown`].

use twinblk_api::StatePart;

use crate::evidence::Fact;

/// Marks `PERSISTENT_DATA` in the state of libtpms.
pub(super) const TPM_DATA_MAGIC: [u8; 4] = [0x12, 0x21, 0x34, 0x43];

/// Name of the UEFI variable that counts boots, in UTF-16. Its value follows directly.
pub(super) const BOOT_COUNTER: &[u8] = b"M\0T\0C\0\0\0";

/// The seeds from which a TPM 2.0 derives its keys.
#[derive(PartialEq, Eq)]
pub(super) struct Seeds<'a> {
    endorsement: &'a [u8],
    /// Changes when the guest clears its TPM.
    storage: &'a [u8],
    /// Stays for the life of the TPM.
    pub(super) platform: &'a [u8],
}

fn field<const LEN: usize>(file: &[u8], offset: usize) -> Option<[u8; LEN]> {
    file.get(offset..)?.first_chunk().copied()
}

/// Whether the file is at least as long as its header states; unknown if it has no recognised header.
pub(super) fn is_whole(part: StatePart, file: &[u8]) -> Fact {
    let stated = if part == StatePart::Tpm {
        // swtpm's header: version (1 or 2), minimum version (1), header length (10, big-endian), two bytes of flags,
        // and the total length.
        let has_header = matches!(file, [1..=2, 1, 0, 10, ..]);
        let len = field(file, 6).filter(|_| has_header);
        len.map(|len| u64::from(u32::from_be_bytes(len)))
    } else {
        // A UEFI firmware volume has its length at offset 32, and its signature at offset 40.
        let has_header = field(file, 40) == Some(*b"_FVH");
        field(file, 32)
            .filter(|_| has_header)
            .map(u64::from_le_bytes)
    };
    stated.map(|len| file.len() as u64 >= len).into()
}

/// Finds the seeds in a TPM 2.0 state file; `None` if the layout is not recognised.
pub(super) fn seeds(tpm: &[u8]) -> Option<Seeds<'_>> {
    let magic = tpm.windows(4).position(|bytes| bytes == TPM_DATA_MAGIC)?;
    // The magic, a version, a flag and three algorithms precede the buffers.
    let mut rest = tpm.get(magic + 13..)?;
    // Three policies and three passwords precede the seeds.
    let mut buffers = [&[][..]; 9];
    for buffer in &mut buffers {
        let (len, tail) = rest.split_first_chunk()?;
        (*buffer, rest) = tail.split_at_checked(u16::from_be_bytes(*len).into())?;
    }
    let [.., endorsement, storage, platform] = buffers;
    let is_plausible = [endorsement, storage, platform]
        .iter()
        .all(|seed| matches!(seed.len(), 32 | 64));
    is_plausible.then_some(Seeds {
        endorsement,
        storage,
        platform,
    })
}

/// The firmware's boot counter, or 0. Superseded values stay in the file until the firmware compacts it, so the highest
/// one counts.
fn boot_count(nvram: &[u8]) -> u32 {
    let values = nvram.windows(BOOT_COUNTER.len() + 4);
    let values = values.filter_map(|bytes| field(bytes.strip_prefix(BOOT_COUNTER)?, 0));
    values.map(u32::from_le_bytes).max().unwrap_or(0)
}

/// Whether `new` results from routine use of `old`, and not from a reset or a replacement.
pub(super) fn continues(part: StatePart, old: &[u8], new: &[u8]) -> Fact {
    match (is_whole(part, old), is_whole(part, new)) {
        _ if old == new => Fact::Yes,
        // A complete file was replaced by a truncated or unrecognised one.
        (Fact::Yes, Fact::No | Fact::Unknown) => Fact::No,
        // A TPM stays the same as long as its seeds do. The remaining arms concern UEFI variables, whose file is a
        // flash image of a fixed size.
        _ if part == StatePart::Tpm => seeds(old).map(|old| Some(old) == seeds(new)).into(),
        (Fact::Yes, Fact::Yes) if old.len() != new.len() => Fact::No,
        // Writing to flash only clears bits.
        _ if old.len() == new.len() && old.iter().zip(new).all(|(old, new)| new & !old == 0) => {
            Fact::Yes
        }
        // The flash was erased: by a reset, or by the compaction after some dozen boots. Only a reset restarts the boot
        // counter, so a counter that has fallen, or is at most 1, shows one.
        _ => match (boot_count(old), boot_count(new)) {
            (before @ 1.., after) if after < before.max(2) => Fact::No,
            _ => Fact::Unknown,
        },
    }
}
