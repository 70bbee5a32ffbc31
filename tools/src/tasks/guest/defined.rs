//! Searches the libvirt definitions of this host for guests that depend on a disk or a resource, before a command takes
//! it over.
//!
//! A guest may use an export (a volume as the daemon serves it over a socket), may write to an external snapshot on top
//! of a disk, or may have a managed save image that names the disk. All three count while the guest is off, too.

use std::path::Path;

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::NodeConfig;
use twinblk_host::libvirt::defined::{Defined, definitions, uses};
use twinblk_host::libvirt::{Libvirt, Xml};
use twinblk_host::overlay::lies_on;
use twinblk_policy::guests::definition::{Source, sources};

/// The first domain, running or not, that has an export of the resource `name` as a disk; `own` is ignored.
pub(crate) fn defined_with_export(
    node: Option<&NodeConfig>,
    name: &str,
    own: &str,
) -> Result<Option<String>, ErrorReport> {
    let libvirt = Libvirt::of(node);
    let socket = format!("/{name}.sock");
    let has_export = |text: &str| match sources(text) {
        Ok(sources) => sources.iter().any(|source| is_export_of(source, name)),
        // XML that cannot be parsed is searched as text, so that a user of the export is not overlooked.
        Err(_) => text.contains(&format!("'{name}'")) || text.contains(&socket),
    };
    let mut all = definitions(&libvirt, &[Xml::Next, Xml::Live])?.into_iter();
    let other = all.find(|guest| guest.domain != own && has_export(&guest.xml));
    Ok(other.map(|guest| guest.domain))
}

/// The path, export or pool volume of a disk, for messages.
pub(crate) fn source_name(source: &Source) -> &str {
    let (Source::Path(name) | Source::Export { name, .. } | Source::Volume { volume: name, .. }) =
        source;
    name
}

/// The name and the socket of an export on this host.
pub(crate) fn local_export(source: &Source) -> Option<(&str, &str)> {
    match source {
        Source::Export { name, socket } => Some((name, socket.as_ref()?)),
        Source::Path(_) | Source::Volume { .. } => None,
    }
}

/// Whether `source` is a volume of `resource`, by the name of the export or by the resource's socket.
pub(crate) fn is_export_of(source: &Source, resource: &str) -> bool {
    // In an argument for QEMU, `:exportname` may follow the path.
    let is_socket = |path: &str| {
        let path = path.split(':').next().unwrap_or_default();
        Path::new(path).ends_with(format!("{resource}.sock"))
    };
    match source {
        Source::Export { name, socket } => {
            name.split('/').next() == Some(resource) || socket.as_deref().is_some_and(is_socket)
        }
        Source::Path(path) => is_socket(path),
        Source::Volume { .. } => false,
    }
}

/// Refuses a disk that is the backing file of a guest's external snapshot. The guest writes to the overlay, so the disk
/// has only the data from before the snapshot.
pub(crate) fn check_no_snapshot(libvirt: &Libvirt, disk: &Path) -> Result<(), ErrorReport> {
    for Defined { domain, xml, .. } in definitions(libvirt, &[Xml::Next, Xml::Live])? {
        let paths = libvirt.paths_of(&sources(&xml).unwrap_or_default())?;
        let Some(file) = paths.iter().find(|path| lies_on(path, disk)) else {
            continue;
        };
        let (disk, file) = (disk.display(), file.to_string_lossy());
        let what = format!("{disk} is not the newest disk of {domain}");
        let why = format!(
            "since a snapshot {domain} writes to {file}, and {disk} has the data from before it"
        );
        return Err(Code::GuestDiskUnfit
            .error(what, why)
            .next(format!(
                "to merge both, with {domain} shut off: qemu-img commit {}",
                quoted(&file)
            ))
            .next(format!(
                "then give it {disk} again: virsh edit {}",
                quoted(&domain)
            )));
    }
    Ok(())
}

/// Refuses a disk that a saved guest of this host would be restored with, whatever its definition says now.
pub(crate) fn check_not_saved(libvirt: &Libvirt, disk: &Path) -> Result<(), ErrorReport> {
    for Defined { domain, xml, .. } in definitions(libvirt, &[Xml::Saved])? {
        if uses(libvirt, &xml, disk)? {
            let what = format!("{} is in use", disk.display());
            let why = format!(
                "{domain} was saved while it used this disk, and will use it again when it is started"
            );
            let domain = quoted(&domain);
            return Err(Code::DeviceInUse
                .error(what, why)
                .next(format!("virsh start {domain}, then shut it down"))
                .next(format!(
                    "or, to discard its memory: virsh managedsave-remove {domain}"
                )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    //! A libvirt that accepts a connection and never answers permits no change of a disk.

    use std::os::unix::net::UnixListener;

    use replicator::types::NodeId;
    use test_common::{TestDir, require, skip};
    use twinblk_api::Code;
    use twinblk_host::config::{FileKind, SourceFile, parse};
    use twinblk_host::libvirt::Libvirt;
    use twinblk_host::program::is_installed;
    use twinblk_host::wait::simulated;

    use super::{check_no_snapshot, check_not_saved, defined_with_export};
    use crate::tasks::replica::ownership::{self, NewOwner, Overwrite, RecordedDisks};

    #[test]
    fn no_disk_is_adopted_bound_or_overwritten_while_libvirt_hangs() {
        require!(is_installed("virsh") || skip("virsh is not installed"));
        let dir = TestDir::new("hung");
        let (socket, disk) = (dir.join("socket"), dir.join("disk"));
        let _never_accepts = UnixListener::bind(&socket).unwrap();
        std::fs::write(&disk, vec![7; 1 << 20]).unwrap();
        let text = "[cluster]\nname = 'lab'\n[node.a]\naddress = ['127.0.0.1:1']\n\
                    [node.b]\naddress = ['127.0.0.1:2']\n";
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: String::new(),
            text: text.to_owned(),
        };
        let mut config = parse(&[file]).unwrap().config;
        for node in &mut config.nodes {
            node.libvirt = format!("test+unix:///default?socket={}", socket.display());
        }
        let node = config.node(NodeId::A);
        let libvirt = Libvirt::of(node);
        let heir = NewOwner {
            config: &config,
            node: NodeId::A,
            resource: None,
            recorded: &RecordedDisks::default(),
        };
        let confirmed = Overwrite {
            with: "a copy",
            again: "",
            yes_overwrite: std::slice::from_ref(&disk),
        };
        let results = simulated(|| {
            [
                check_not_saved(&libvirt, &disk),
                check_no_snapshot(&libvirt, &disk),
                defined_with_export(node, "web", "web").map(drop),
                ownership::check(heir, &disk, confirmed),
            ]
        });
        for refusal in results.map(Result::unwrap_err) {
            assert_eq!(refusal.id, Code::LibvirtFailed);
            assert!(refusal.why.contains("did not answer"), "{refusal:?}");
        }
    }
}
