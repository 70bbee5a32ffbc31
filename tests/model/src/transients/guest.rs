//! The guest (`boot.s`), and the comparison of its journal with a replica.
//!
//! Block N begins with record N: its number and a random stamp of the boot, in 16 bits each. A guest that boots continues
//! after the last record on its disk, so it overwrites a lost record, but with another stamp.
//!
//! The journal has a line for each boot: the stamp and the first number in four hex digits each, then `.` for each
//! acknowledged write and `!` for each I/O error.

use std::path::Path;

use testkit::cluster::DOMAIN;
use testkit::pattern::BLOCK_LEN;

pub(super) const BOOT_SECTOR: &[u8; 512] = include_bytes!("boot.bin");
/// Enough for a quarter of an hour.
pub(super) const DISK_LEN: u64 = 16 << 20;

/// `disk` is the output of `twinadm guest xml`.
pub(super) fn definition(disk: &str, journal: &Path) -> String {
    format!(
        "<domain type='qemu'><name>{DOMAIN}</name><uuid>6ba7b810-9dad-41d1-80b4-00c04fd43100</uuid>\
         <memory unit='MiB'>16</memory><vcpu>1</vcpu><iothreads>1</iothreads>\
         <os><type arch='x86_64' machine='pc'>hvm</type></os><features><acpi/></features><devices>{disk}\
         <serial type='file'><source path='{}' append='on'/></serial>\
         <controller type='usb' model='none'/><memballoon model='none'/></devices></domain>\n",
        journal.display()
    )
}

pub(super) struct Journal(pub(super) String);

impl Journal {
    /// Empty before the first boot.
    pub(super) fn read(file: &Path) -> Self {
        Self(std::fs::read_to_string(file).unwrap_or_default())
    }

    pub(super) fn reboots(&self) -> u64 {
        self.0.matches('\n').skip(1).count() as u64
    }

    pub(super) fn writes(&self) -> usize {
        self.0.matches('.').count()
    }

    pub(super) fn errors(&self) -> usize {
        self.0.matches('!').count()
    }

    /// How many acknowledged writes the replica lacks.
    pub(super) fn missing_from(&self, replica: &[u8]) -> usize {
        let is_there = |record: &u32| {
            let block = replica.get((record & 0xffff) as usize * BLOCK_LEN..);
            block.is_some_and(|block| block.starts_with(&record.to_le_bytes()))
        };
        let found = self.0.lines().filter_map(|boot| {
            let first = u32::from_str_radix(boot.get(..8)?, 16).ok()?;
            Some(
                (first..)
                    .take(boot.matches('.').count())
                    .filter(is_there)
                    .count(),
            )
        });
        self.writes() - found.sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_lost_write_is_missed_although_the_next_boot_has_filled_its_block() {
        let mut replica = vec![0; 5 * BLOCK_LEN];
        for (number, stamp) in [(1, 0xaa), (2, 0xaa), (3, 0xbb)] {
            replica[usize::from(number) * BLOCK_LEN..][..3].copy_from_slice(&[number, 0, stamp]);
        }
        let missing = |text: &str| Journal(text.to_owned()).missing_from(&replica);
        assert_eq!(missing("\n00aa0001.!.\n00c\n00bb0003."), 0);
        assert_eq!(missing("\n00aa0001...\n00bb0003."), 1);
        assert_eq!(missing("\n00aa0001..\n00bb0003..."), 2);
    }

    /// `TWINBLK_TEST_BLESS=1` rewrites the file.
    #[test]
    #[cfg(target_arch = "x86_64")]
    fn the_boot_sector_is_its_source_assembled() {
        let dir = test_common::TestDir::new("boot-sector");
        let script = r#"as --32 -o boot.o "$0/boot.s" && objcopy -O binary -j .text boot.o boot.bin &&
            if [ -n "$TWINBLK_TEST_BLESS" ]; then cp boot.bin "$0"; else cmp boot.bin "$0/boot.bin"; fi"#;
        let sources = concat!(env!("CARGO_MANIFEST_DIR"), "/src/transients");
        testkit::process::run(
            Command::new("sh")
                .args(["-c", script, sources])
                .current_dir(&*dir),
        )
        .ok();
    }
}
