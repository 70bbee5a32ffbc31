//! Finds the guests of this host that are defined with a disk. One that is switched off has nothing open, but still
//! needs its disk.

use std::path::{Path, PathBuf};

use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport};
use twinblk_control::guests::definition::{Source, sources};
use twinblk_host::config::{Config, NodeConfig};
use twinblk_host::disk_users::{is_partition_of, is_same};
use twinblk_host::libvirt::Libvirt;

use super::overlay::lies_on;
use crate::client::local;

/// The first domain, running or not, that has `disk`; `own` is ignored.
pub(crate) fn defined_with(
    node: Option<&NodeConfig>,
    disk: &Path,
    own: Option<&str>,
) -> Option<String> {
    let libvirt = Libvirt::of(node);
    let mut others = definitions(&libvirt).filter(|(domain, _)| Some(domain.as_str()) != own);
    let found = others.find(|(_, text)| uses(&libvirt, text, disk));
    found.map(|(domain, _)| domain)
}

/// Whether a guest with this definition uses `disk` under any name. A definition that cannot be parsed is searched as
/// text.
pub(crate) fn uses(libvirt: &Libvirt, definition: &str, disk: &Path) -> bool {
    let Ok(sources) = sources(definition) else {
        return definition.contains(&*disk.to_string_lossy());
    };
    let mut paths = sources.iter().filter_map(|it| libvirt.path_of(it));
    paths.any(|path| {
        let overlaps = is_partition_of(&path, disk) || is_partition_of(disk, &path);
        overlaps || is_same(&path, disk) || lies_on(&path, disk)
    })
}

/// The first domain, running or not, that has an export of the resource `name` as a disk; `own` is ignored.
pub(crate) fn defined_with_export(
    node: Option<&NodeConfig>,
    name: &str,
    own: &str,
) -> Option<String> {
    let libvirt = Libvirt::of(node);
    let socket = format!("/{name}.sock");
    let has_it = |text: &str| match sources(text) {
        Ok(sources) => sources.iter().any(|it| is_export_of(it, name)),
        Err(_) => text.contains(&format!("'{name}'")) || text.contains(&socket),
    };
    let mut others = definitions(&libvirt).filter(|(domain, _)| domain != own);
    others
        .find(|(_, text)| has_it(text))
        .map(|(domain, _)| domain)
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

/// Refuses a disk beneath a guest's snapshot: it has not changed since the snapshot, and the guest writes elsewhere.
pub(crate) fn check_no_snapshot(
    config: &Config,
    node: &str,
    disk: &Path,
) -> Result<(), ErrorReport> {
    let libvirt = Libvirt::of(config.node(local::data_node(config, node)?));
    let snapshot = definitions(&libvirt).find_map(|(domain, text)| {
        let sources = sources(&text).ok()?;
        let mut paths = sources.iter().filter_map(|it| libvirt.path_of(it));
        let file: PathBuf = paths.find(|path| lies_on(path, disk))?;
        Some((domain, file))
    });
    let Some((domain, file)) = snapshot else {
        return Ok(());
    };
    let (disk, file) = (disk.display(), file.to_string_lossy());
    let what = format!("{disk} is not the newest disk of {domain}");
    let why = format!(
        "since a snapshot {domain} writes to {file}, and {disk} has the data from before it"
    );
    Err(ErrorReport::new(ErrorId::GuestDiskUnfit, what, why)
        .next(format!(
            "to merge both, with {domain} shut off: qemu-img commit {}",
            quoted(&file)
        ))
        .next(format!(
            "then give it {disk} again: virsh edit {}",
            quoted(&domain)
        )))
}

/// Each domain with its definition for the next start, and each running one also with the definition that it runs with.
/// A definition is empty if libvirt does not tell it.
fn definitions(libvirt: &Libvirt) -> impl Iterator<Item = (String, String)> {
    let ways: [(&[&str], &[&str]); 2] = [
        (&["list", "--all", "--name"], &["dumpxml", "--inactive"]),
        (&["list", "--name"], &["dumpxml"]),
    ];
    ways.into_iter().flat_map(move |(list, print)| {
        // If libvirt does not answer here, it does not start guests either.
        let known = libvirt.ask(list, &[]).unwrap_or_default();
        let domains = known.lines().map(str::trim).filter(|it| !it.is_empty());
        let domains: Vec<_> = domains.map(str::to_owned).collect();
        domains.into_iter().map(move |domain| {
            let definition = libvirt.ask(print, &[&domain]);
            (domain, definition.unwrap_or_default())
        })
    })
}
