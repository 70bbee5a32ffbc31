//! The NBD exports of a resource: its volumes, by name.
//!
//! Builds the export list that an NBD client sees in its handshake, and marks the exports that it may not open. Each
//! export is paired with a [`Choice`], which locates the volume: the shard (data path thread) that runs the resource,
//! and the volume's position (*place*) in the resource's list of volumes (*row*).

use nbd_frontend::{Access, Export, ExportRefusal};
use replicator::types::VolumeId;
use replicator::types::slab::Key;

use crate::api::READ_ONLY_SUFFIX;
use crate::frontend::{ClientProcess, Context, Denial};

/// End of the description of an export that cannot be written to.
const READ_ONLY: &str = ", read-only";

/// A volume that a client may choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Choice {
    /// Number of the shard that has its resource.
    pub(super) shard: usize,
    /// Key of the resource on that shard.
    pub(super) resource: Key,
    /// Place of the volume in the resource's row.
    pub(super) place: usize,
}

/// The exports of a resource of this shard, each with what a client chooses by it. The volumes come in order, each
/// followed by its read-only export if that is configured; the first export is the default. `refusal`: why none of
/// them can be opened now.
pub(super) fn exports(
    cx: &Context<'_>,
    key: Key,
    refusal: Option<String>,
) -> Vec<(Export, Choice)> {
    let Some(resource) = cx.resources.get(key) else {
        return Vec::new();
    };
    let (name, row) = (resource.name(), &resource.setup().row);
    let (total, refusal) = (
        resource.engine().offered_blocks(),
        refusal.map(ExportRefusal::NotNow),
    );
    let named = |name: &String| format!("{name}{READ_ONLY_SUFFIX}");
    let mut offered = Vec::new();
    for (place, volume) in row.ids().enumerate() {
        let size = row.size_of(place, total).bytes().0;
        if place > 0 && size == 0 {
            // It has not joined yet, or is removed.
            continue;
        }
        let mut usual = export(name, place, volume, size);
        usual.refusal.clone_from(&refusal);
        usual.description = format!("volume {} of {name}", volume.0);
        let aliases = usual.aliases.iter().map(named).collect();
        let mut read_only = usual.read_only(named(&usual.name), aliases);
        read_only.description.push_str(READ_ONLY);
        if usual.refusal.is_none() && cx.admission.is_mapped(key, place) {
            usual.refusal = Some(ExportRefusal::NotNow(Denial::Mapped.describe(&usual.name)));
        }
        let choice = Choice {
            shard: cx.io.group().nr(),
            resource: key,
            place,
        };
        offered.push((usual, choice));
        if resource.setup().read_only_export {
            offered.push((read_only, choice));
        }
    }
    offered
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

/// A denial of the resource `key`, in words for its client.
pub(super) fn describe(cx: &Context<'_>, key: Key, denial: Option<Denial>) -> Option<String> {
    Some(denial?.describe(cx.resources.get(key)?.name()))
}

/// Refuses a guest the exports of volumes that another guest has to write to.
pub(super) fn refuse_held(
    cx: &Context<'_>,
    newcomer: &ClientProcess,
    offered: &mut [(Export, Choice)],
) {
    for (export, choice) in offered {
        if export.access == Access::ReadWrite && export.refusal.is_none() {
            let denial = cx.holder(choice.resource, choice.place, newcomer);
            export.refusal = denial.map(|it| ExportRefusal::NotNow(it.describe(&export.name)));
        }
    }
}

/// Restricts exports to what one client may do with them; an error says why it may open none of them.
pub(super) fn restrict<'a>(
    exports: impl Iterator<Item = &'a mut Export>,
    access: &Result<Access, String>,
) {
    for export in exports {
        match access {
            Ok(Access::ReadOnly) if export.access == Access::ReadWrite => {
                export.access = Access::ReadOnly;
                export.description.push_str(READ_ONLY);
            }
            Ok(_) => {}
            Err(why) => export.refusal = Some(ExportRefusal::NotAllowed(why.clone())),
        }
    }
}
