//! The guest (`guest.s`, and `uefi_guest.c` for UEFI): its definition, the records that it writes, and the journal that it prints.

use std::path::{Path, PathBuf};

use anyhow::Result;
use xtask::{files, run};

pub(super) const BLOCK_LEN: u64 = 4096;

/// The blocks of its disk; a power of two. The first one has its program, each other one can hold a record.
pub(super) const BLOCKS: u64 = 32_768;

/// The distance in blocks between consecutive records. It is odd, so that each record has a block of its own, and
/// large, so that each write touches another extent of the activity log.
const STRIDE: u64 = 4099;

/// The PCI slot in which the guest of `guest.s` looks for a second disk.
pub(super) const ADDED_SLOT: u8 = 0x1a;

/// The letter with which a guest reports that it obeys its power button.
pub(super) const SHUT_DOWN: char = 'D';

/// The number of the boot entry that the UEFI guest makes. The firmware numbers its own from 0.
pub(super) const BOOT_ENTRY: u16 = 0x100;

/// For a program without a library, that calls the firmware and is loaded at any address.
const UEFI_FLAGS: &str = "-c -O1 -ffreestanding -fpie -mabi=ms -mno-red-zone -mgeneral-regs-only -fno-stack-protector \
    -fno-asynchronous-unwind-tables -fno-ident -fno-merge-constants";

/// The domain up to its disk. Its serial port is the host's second one, so that the journal survives a power cut.
pub(super) const DOMAIN_HEAD: &str = "<domain type='qemu'>
  <name>web</name>
  <memory unit='MiB'>16</memory>
  <vcpu>1</vcpu>
  <iothreads>1</iothreads>
  <os><type arch='x86_64' machine='pc'>hvm</type></os>
  <features><acpi/></features>
  <devices>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
    <serial type='dev'><source path='/dev/ttyS1'/></serial>";

pub(super) const DOMAIN_TAIL: &str = "</devices></domain>";

/// Where [`assemble`] puts the boot sector.
pub(super) fn program(dir: &Path) -> PathBuf {
    dir.join("guest.img")
}

pub(super) fn assemble(dir: &Path) -> Result<()> {
    let (source, object) = (dir.join("guest.s"), dir.join("guest.o"));
    let text = format!(
        ".set BLOCK_LEN, {BLOCK_LEN}; .set BLOCKS, {BLOCKS}; .set STRIDE, {STRIDE}; .set ADDED_SLOT, {ADDED_SLOT}\n{}",
        include_str!("guest.s")
    );
    files::write(&source, text)?;
    run::tool("as --32 -o", &[&object, &source])?;
    let objcopy = "objcopy --output-target=binary --only-section=.text";
    run::tool(objcopy, &[&object, &program(dir)]).map(drop)
}

/// Makes `disk`: a FAT filesystem with the UEFI guest where firmware looks for a program without a boot entry.
pub(super) fn build_uefi_disk(dir: &Path, disk: &Path) -> Result<()> {
    let (source, object) = (dir.join("uefi_guest.c"), dir.join("uefi_guest.o"));
    let text = format!(
        "enum {{ BLOCK_LEN = {BLOCK_LEN}, BLOCKS = {BLOCKS}, STRIDE = {STRIDE}, BOOT_ENTRY = {BOOT_ENTRY} }};\n{}",
        include_str!("uefi_guest.c")
    );
    files::write(&source, text)?;
    run::tool(&format!("cc {UEFI_FLAGS} -o"), &[&object, &source])?;
    let program = files::dir(dir.join("esp/EFI/BOOT"))?.join("BOOTX64.EFI");
    let linker = "ld -m i386pep --subsystem 10 -e start -s -o";
    run::tool(linker, &[&program, &object])?;
    run::succeed(run::command("qemu-img convert -O raw fat:floppy:esp", &[&disk]).current_dir(dir))
}

/// The byte offset of a record on the guest's disk.
pub(super) fn record_offset(record: u16) -> u64 {
    u64::from(record) * STRIDE % BLOCKS * BLOCK_LEN
}

/// The bytes of a record: 16-bit words that count up from its number.
pub(super) fn record_bytes(record: u16) -> Vec<u8> {
    let words = std::iter::successors(Some(record), |word| Some(word.wrapping_add(1)));
    let bytes = words.flat_map(u16::to_le_bytes).zip(0..BLOCK_LEN);
    bytes.map(|(byte, _)| byte).collect()
}

/// What the guest has reported on one host.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Journal {
    pub(super) boots: usize,
    pub(super) acknowledged: Vec<u16>,
    /// Records for which the disk returned an error.
    pub(super) failed: Vec<u16>,
    /// What else the guest has reported, with the letter of each kind.
    pub(super) reports: Vec<(char, u16)>,
}

impl Journal {
    pub(super) fn read(path: &Path) -> Result<Self> {
        Ok(Self::parse(&files::text(path)?))
    }

    /// Skips entries that a power cut or a migration has cut in two.
    pub(super) fn parse(text: &str) -> Self {
        let mut journal = Self::default();
        let entries = text.split('[').skip(1).filter_map(|rest| {
            let (entry, _) = rest.split_once(']')?;
            let (kind, digits) = entry.split_at_checked(1).filter(|it| it.1.len() == 4)?;
            Some((kind, u16::from_str_radix(digits, 16).ok()?))
        });
        for (kind, record) in entries {
            match kind {
                "B" => journal.boots += 1,
                "W" => journal.acknowledged.push(record),
                "E" => journal.failed.push(record),
                _ => journal.reports.extend(kind.chars().map(|it| (it, record))),
            }
        }
        journal
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn torn_entries_are_skipped() {
        let journal =
            Journal::parse("W0009]\n[B0009]\n[W000a]\r\n[W00[B000b]\n[E000c]\n[W0c]\n[W000c");
        let expected = Journal {
            boots: 2,
            acknowledged: vec![10],
            failed: vec![12],
            reports: Vec::new(),
        };
        assert_eq!(journal, expected);
    }

    #[test]
    fn no_record_overwrites_another_one_or_the_program() {
        let records = 1..u16::try_from(BLOCKS).unwrap();
        let offsets: BTreeSet<u64> = records.clone().map(record_offset).collect();
        assert_eq!(offsets.len(), records.len());
        assert_eq!(offsets.first(), Some(&BLOCK_LEN));
    }
}
