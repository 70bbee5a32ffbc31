//! The NBD exports of a resource: its volumes, by name.

use nbd_frontend::{Export, Refusal};
use replicator::types::VolumeId;

use super::api::READ_ONLY_SUFFIX;
use super::resource::Resource;

/// End of the description of an export that cannot be written to.
pub(super) const READ_ONLY: &str = ", read-only";

/// The exports of a resource, each with the place of its volume. The volumes come in order, each followed by its
/// read-only export if that is configured; the first export is the default.
pub(super) fn exports(resource: &Resource, refusal: Option<Refusal>) -> Vec<(Export, usize)> {
    let total = resource.offered_blocks();
    let row = &resource.setup.row;
    let named = |name: &String| format!("{name}{READ_ONLY_SUFFIX}");
    let mut offered = Vec::new();
    for (place, volume) in row.ids().enumerate() {
        let size = row.blocks(place, total).len().0;
        if place > 0 && size == 0 {
            // It has not joined yet.
            continue;
        }
        let mut usual = export(&resource.setup.name, place, volume, size);
        usual.refusal.clone_from(&refusal);
        usual.description = format!("volume {} of {}", volume.0, resource.setup.name);
        let aliases = usual.aliases.iter().map(named).collect();
        let mut read_only = usual.read_only(named(&usual.name), aliases);
        read_only.description.push_str(READ_ONLY);
        offered.push((usual, place));
        if resource.setup.read_only_export {
            offered.push((read_only, place));
        }
    }
    offered
}

/// Whether the resource still has a volume that was offered with `len` bytes. All volumes but the first
/// may leave, and others may get their place or their blocks.
pub(super) fn still_has(resource: &Resource, place: usize, len: u64) -> bool {
    let row = &resource.setup.row;
    place == 0 || place < row.count() && row.blocks(place, resource.offered_blocks()).len().0 >= len
}

/// The first volume is listed under the resource's name, each other one as `RESOURCE/NUMBER`.
fn export(name: &str, place: usize, volume: VolumeId, size: u64) -> Export {
    let own = format!("{name}/{}", volume.0);
    if place > 0 {
        return Export::new(own, size);
    }
    let mut export = Export::new(name, size);
    export.aliases.push(own);
    export
}
