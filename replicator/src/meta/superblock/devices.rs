//! Identities of the volumes' devices, stored in a superblock copy behind its first sector.
//!
//! An *identity* is the text by which the system tells a disk from others, such as its serial number. A superblock copy
//! is a 4 KiB page, and each of its sectors ends with a fixed *mark*.
//!
//! Besides the checksum of the page, each sector with identities has its own. So when a crash has torn the first
//! sector, which holds the magic, the page is still recognised as a damaged superblock, and not taken for another
//! program's data (`lost_its_first_sector`).

use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, IntoBytes};

use super::{SECTOR_LEN, SECTOR_MARK};
use crate::meta::page::PageBytes;
use crate::types::fixed::fixed_layout;
use crate::types::{DeviceIdentity, VolumeRow};

const PER_SECTOR: usize = 3;
const SECTORS: usize = VolumeRow::VOLUMES_MAX.div_ceil(PER_SECTOR);

fixed_layout! {
    /// A sector of a superblock copy that names devices; all zero but for its mark if it names none.
    struct RawDevices {
        devices: [[u8; DeviceIdentity::LEN_MAX]; PER_SECTOR],
        reserved: [u8; 20],
        crc: U32,
        mark: [u8; 8],
    }
}

const _: () = assert!(size_of::<RawDevices>() == SECTOR_LEN);
const CRC_AT: usize = core::mem::offset_of!(RawDevices, crc);

/// Writes the identities into a superblock page that names no devices yet.
pub(super) fn put(page: &mut PageBytes, devices: &[DeviceIdentity]) {
    let sectors = page.as_chunks_mut::<SECTOR_LEN>().0.iter_mut().skip(1);
    for (sector, devices) in sectors.zip(devices.chunks(PER_SECTOR)) {
        if !devices.iter().any(DeviceIdentity::is_known) {
            continue;
        }
        let mut raw = RawDevices {
            devices: [[0; DeviceIdentity::LEN_MAX]; PER_SECTOR],
            reserved: [0; 20],
            crc: 0.into(),
            mark: SECTOR_MARK,
        };
        for (place, device) in raw.devices.iter_mut().zip(devices) {
            let text = device.as_text().as_bytes();
            place[..text.len()].copy_from_slice(text);
        }
        raw.crc = crc32c::crc32c(&raw.as_bytes()[..CRC_AT]).into();
        sector.copy_from_slice(raw.as_bytes());
    }
}

/// Reads the identities from a whole page, without unknown ones at the end.
pub(super) fn get(page: &PageBytes) -> Vec<DeviceIdentity> {
    let sectors = page
        .as_chunks::<SECTOR_LEN>()
        .0
        .iter()
        .skip(1)
        .take(SECTORS);
    let raws = sectors.filter_map(|sector| RawDevices::read_from_bytes(sector).ok());
    let mut devices: Vec<_> = raws
        .flat_map(|raw| raw.devices.map(|place| identity(&place)))
        .take(VolumeRow::VOLUMES_MAX)
        .collect();
    trim(&mut devices);
    devices
}

/// Removes unknown identities from the end.
pub fn trim(devices: &mut Vec<DeviceIdentity>) {
    let known = devices.iter().rposition(DeviceIdentity::is_known);
    devices.truncate(known.map_or(0, |last| last + 1));
}

/// Whether a sector is whole and names devices.
pub(super) fn is_ours(sector: &[u8]) -> bool {
    RawDevices::read_from_bytes(sector).is_ok_and(|raw| {
        raw.mark == SECTOR_MARK && raw.crc.get() == crc32c::crc32c(&sector[..CRC_AT])
    })
}

fn identity(place: &[u8]) -> DeviceIdentity {
    let len = place.iter().position(|byte| *byte == 0);
    let text = core::str::from_utf8(&place[..len.unwrap_or(place.len())]);
    text.map_or_else(|_| DeviceIdentity::default(), DeviceIdentity::from_text)
}
