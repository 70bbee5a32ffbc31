//! Saves a guest's libvirt definition, UEFI variables and TPM state into a backup, as plain files beside the disk
//! images, and loads them again. The daemon supplies them as a [`GuestStateReport`]. Their checksums go into the
//! backup's manifest, as a [`GuestRecord`].

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use twinblk_api::GuestStateReport;

use super::digests::checksum;
use super::directory::{Directory, GuestRecord, Part};
use super::error::{Result, damaged};
use super::files;
use crate::client::orders::missing;

pub(super) fn save(
    dir: &Directory,
    number: u32,
    domain: &str,
    state: &GuestStateReport,
) -> Result<GuestRecord> {
    let write = |part, content: &[u8]| -> Result<String> {
        let path = dir.file(number, part);
        files::write_synced(&files::create(&path)?, &path, content)?;
        Ok(checksum(content))
    };
    let write_decoded = |part, text: &Option<String>| {
        let written = text.as_ref().map(|text| write(part, &decoded(text)?));
        written.transpose()
    };
    Ok(GuestRecord {
        domain: domain.to_owned(),
        definition: write(Part::Definition, state.definition.as_bytes())?,
        nvram: write_decoded(Part::Nvram, &state.nvram)?,
        tpm: write_decoded(Part::Tpm, &state.tpm)?,
        nbd_socket: state.nbd_socket.clone(),
        vhost_socket: state.vhost_socket.clone(),
    })
}

/// The content of a file that a [`GuestStateReport`] has in Base64.
pub(super) fn decoded(text: &str) -> Result<Vec<u8>> {
    BASE64
        .decode(text)
        .map_err(|_| missing("the guest's state"))
}

/// Refuses files that do not match their checksums.
pub(super) fn load(dir: &Directory, number: u32, record: &GuestRecord) -> Result<GuestStateReport> {
    let read = |part, expected: &String| {
        let path = dir.file(number, part);
        match files::read_small(&path)? {
            content if checksum(&content) == *expected => Ok(content),
            _ => Err(damaged(&path, "its checksum is not that in the manifest")),
        }
    };
    let encoded = |part, expected: &Option<String>| {
        let content = expected.as_ref().map(|it| read(part, it)).transpose();
        content.map(|it| it.map(|it| BASE64.encode(it)))
    };
    let definition = read(Part::Definition, &record.definition)?;
    // `view`, `is_unused`, `local_stores` and `received_definition` describe a live host, so a backup has none of them.
    Ok(GuestStateReport {
        view: 0,
        definition: String::from_utf8_lossy(&definition).into_owned(),
        nvram: encoded(Part::Nvram, &record.nvram)?,
        tpm: encoded(Part::Tpm, &record.tpm)?,
        is_unused: false,
        nbd_socket: record.nbd_socket.clone(),
        vhost_socket: record.vhost_socket.clone(),
        local_stores: None,
        received_definition: None,
    })
}
