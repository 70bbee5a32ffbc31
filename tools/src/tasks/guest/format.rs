//! Decides the image format of a guest's disk when `guest bind` or `guest unbind` points it to other storage without
//! copying it.
//!
//! The format comes from the definition, never from the data: a guest can write any header to a raw disk. The data only
//! decide whether the exchange is refused.

use std::os::unix::fs::FileExt;
use std::path::Path;

use twinblk_api::ErrorReport;
use twinblk_api::text::quoted;
use twinblk_host::disk_users::is_same;
use twinblk_host::overlay::{lies_on, open_image};

use super::defined::is_export_of;
use super::disk::{LibvirtDisk, unfit};
use crate::context::Context;

/// The first bytes of images, with libvirt's names of their formats.
const MAGICS: [(&[u8], &str); 5] = [
    (b"QFI\xfb", "qcow2"),
    (b"QED\0", "qed"),
    (b"KDMV", "vmdk"),
    (b"vhdxfile", "vhdx"),
    (b"conectix", "vpc"),
];

/// The format of an image that begins with these bytes; `None` for a raw disk.
pub(crate) fn image_format(begin: &[u8]) -> Option<&'static str> {
    let found = MAGICS.iter().find(|(magic, _)| begin.starts_with(magic));
    found.map(|(_, format)| *format)
}

/// What a disk is about to be stored on.
#[derive(Clone, Copy)]
pub(crate) struct NewSource<'a> {
    /// The device or file; for a resource, its replica on this host.
    pub(crate) data: &'a Path,
    pub(crate) resource: Option<&'a str>,
}

/// The format with which the guest opens `new`. This is the disk's present format, unless the disk is an overlay with
/// `new` in its backing chain. The guest then leaves the overlay, and needs the format of that backing file.
///
/// # Errors
/// If `new` holds another format, or the old source has settings that a new one would lack.
pub(crate) fn format_of(
    context: &Context,
    found: &LibvirtDisk<'_>,
    new: NewSource<'_>,
) -> Result<String, ErrorReport> {
    let what = format!("{} stays as it is", found.name());
    let edit = format!("virsh edit {}", quoted(&found.disk.domain));
    let disk = &found.defined;
    if let Some(element) = disk.source_needs {
        let why =
            format!("its <source> has <{element}>, without which the guest would see other data");
        return Err(unfit(&what, &why).next(format!("change the source by hand: {edit}")));
    }
    // Look for `new` in the backing chain that the definition lists.
    let mut as_layer = None;
    for layer in &disk.beneath {
        let Some(source) = &layer.source else {
            continue;
        };
        let path = found.libvirt.path_of(source)?;
        if new.resource.is_some_and(|name| is_export_of(source, name))
            || path.is_some_and(|path| is_same(&path, new.data))
        {
            as_layer.get_or_insert(layer);
        }
    }
    let format = match as_layer {
        Some(layer) => &layer.format,
        // Only the overlay's own header names `new` as a backing file, so the definition has no format for it.
        None if found.path().is_some_and(|top| lies_on(&top, new.data)) => "raw",
        None => &disk.top.format,
    };
    let held = format_in(new.data);
    if held.is_none() && format != "raw" {
        context.tell_result(&format!(
            "{} cannot be read, so it was not checked that its format is {format}",
            new.data.display()
        ));
    }
    // From here on, `held` is `Some` only for a mismatch that `--yes` has not accepted.
    let held = held.filter(|held| *held != format && !context.yes);
    let Some(held) = held else {
        if format != disk.top.format {
            context.tell_result(&format!(
                "{}: it leaves its snapshot, so its format becomes {format}",
                found.name()
            ));
        }
        return Ok(format.to_owned());
    };
    let name = new
        .resource
        .map_or_else(|| new.data.to_string_lossy(), Into::into);
    let why = format!(
        "its format is {format}, but the data in {name} is {held}: the guest would not find its disk"
    );
    Err(unfit(&what, &why)
        .next(format!(
            "if {name} has the guest's data as {held}, first write <driver type='{held}'>: {edit}"
        ))
        .next(format!(
            "to keep {format} all the same: run the same command with --yes"
        )))
}

/// The format that the first bytes of `path` suggest; `None` if they cannot be read.
fn format_in(path: &Path) -> Option<&'static str> {
    let mut begin = [0; 8];
    open_image(path)?.read_exact_at(&mut begin, 0).ok()?;
    Some(image_format(&begin).unwrap_or("raw"))
}
