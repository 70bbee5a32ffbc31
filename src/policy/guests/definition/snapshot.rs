//! Finds the replicated disks (*volumes*) that a libvirt snapshot has left out, from the snapshot's XML.
//!
//! A guest that twinblk protects has `snapshot='no'` on its volumes, and libvirt skips such disks silently. So `virsh
//! snapshot-create-as --memspec` succeeds, but saves only the guest's memory, which does not match the disks later.

use super::Source;
use super::xml::{Tree, read};

/// The names, such as `vda`, of the guest's volumes that the snapshot lacks.
pub fn omitted_volumes(snapshot: &str) -> Vec<String> {
    let omitted = |tree: &Tree<'_>| {
        // The snapshot's XML embeds the guest's definition, whose disks have a `<target>`. A disk whose source is an
        // export behind a Unix socket is a volume.
        let is_volume = |target: &&str| {
            let source = tree.disk(target).and_then(Source::within);
            source.is_some_and(|source| source.is_local_export())
        };
        // The snapshot's own list of disks names each one by the attribute `name`.
        let skipped = tree
            .elements("disk")
            .filter(|disk| disk.attribute("snapshot") == Some("no"));
        let targets = skipped.filter_map(|disk| disk.attribute("name"));
        targets.filter(is_volume).map(str::to_owned).collect()
    };
    read(snapshot, omitted).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_skipped_volumes_count_as_omitted() {
        for (source, is_volume) in [
            (
                "<source protocol='nbd' name='web'><host socket='/run/nbd/web.sock'/></source>",
                true,
            ),
            ("<source type='unix' path='/run/vhost/web.sock'/>", true),
            ("<source file='/srv/installer.iso'/>", false),
        ] {
            for mode in ["no", "external"] {
                let snapshot = format!(
                    "<domainsnapshot><disks><disk name='vda' snapshot='{mode}'/></disks><domain><devices>\
                     <disk snapshot='no'>{source}<target dev='vda'/></disk></devices></domain></domainsnapshot>"
                );
                let expected = (is_volume && mode == "no").then_some("vda");
                assert_eq!(
                    omitted_volumes(&snapshot),
                    expected.as_slice(),
                    "{snapshot}"
                );
            }
        }
    }
}
