//! Edits the disks and the memory backing in the libvirt domain XML of a guest (a virtual machine).
//!
//! For example, to put a guest on replicated storage, [`with_backing`] replaces the qcow2 file behind its disk `vda`
//! with twinblk's NBD export, and keeps the disk's bus, address and tuning. A disk is identified by its `target`, its
//! name in the guest.
//!
//! Each function takes XML text and returns the new text. It collects replacements of byte ranges from the parsed tree
//! and applies them to the original, so all other formatting, comments and unknown elements are preserved.

use core::ops::Range;

use roxmltree::Node;

use super::xml::{Tree, child, escaped, is, read};
use super::{Backing, VHOST_USER, shares_memory};

/// Elements of a disk, beside `<source>`, that describe its old source.
const SOURCE_ELEMENTS: [&str; 3] = ["backingStore", "mirror", "auth"];

/// Attributes of a `<driver>` that tune QEMU's block layer. libvirt refuses them for vhost-user, which bypasses it.
const BLOCK_LAYER_ATTRIBUTES: [&str; 9] = [
    "cache",
    "copy_on_read",
    "detect_zeroes",
    "discard",
    "error_policy",
    "io",
    "ioeventfd",
    "iothread",
    "rerror_policy",
];

/// Elements of a disk that libvirt refuses for vhost-user, and that cannot be dropped without the guest or its owner
/// noticing.
const NOT_FOR_VHOST_USER: [&str; 10] = [
    "blockio",
    "encryption",
    "geometry",
    "iotune",
    "product",
    "serial",
    "shareable",
    "transient",
    "vendor",
    "wwn",
];

/// A byte range of the XML text, and its replacement.
type Edit = (Range<usize>, String);

/// The domain with `backing` behind `target`; `None` if it has no such disk.
///
/// The disk's `<driver>` gets the format that `backing` names, and those of its other attributes that it lacks. It
/// keeps all other settings that the new type allows.
pub fn with_backing(domain: &str, target: &str, backing: &Backing) -> Option<String> {
    edited(domain, |tree| {
        backing_edits(tree, tree.disk(target)?, backing)
    })
}

/// The domain with the disk `target`, which is a volume of a storage pool, named by its `path` instead; `None` if it
/// has no such disk.
pub fn with_volume_path(domain: &str, target: &str, path: &str, is_device: bool) -> Option<String> {
    let (kind, attribute) = match is_device {
        true => ("block", "dev"),
        false => ("file", "file"),
    };
    edited(domain, |tree| {
        let disk = tree.disk(target)?;
        let source = child(disk, "source")?;
        let mut edits = attribute_removals(tree, source, &["pool", "volume", "mode"]);
        edits.push(set_attribute(tree, disk, "type", kind));
        edits.push(set_attribute(tree, source, attribute, path));
        Some(edits)
    })
}

/// The domain without the `<encryption>` of the disk `target`; `None` if it has no such disk.
pub fn without_encryption(domain: &str, target: &str) -> Option<String> {
    without_disk_element(domain, target, "encryption")
}

/// The domain without the `<address>` of the disk `target`, so that libvirt assigns one; `None` if it has no such disk.
pub fn without_address(domain: &str, target: &str) -> Option<String> {
    without_disk_element(domain, target, "address")
}

fn without_disk_element(domain: &str, target: &str, element: &str) -> Option<String> {
    edited(domain, |tree| {
        let elements = tree
            .disk(target)?
            .children()
            .filter(|child| is(*child, element));
        Some(elements.map(|child| removal(tree, child)).collect())
    })
}

/// Whether libvirt's snapshots include the disk `target` by default.
pub fn allows_snapshots(domain: &str, target: &str) -> bool {
    let allows = |tree: &Tree<'_>| {
        (tree.disk(target)).is_some_and(|disk| disk.attribute("snapshot") != Some("no"))
    };
    read(domain, allows).unwrap_or(false)
}

/// The domain with `snapshot='no'` on the disk `target`, or without it if they `are_allowed`; `None` if it has no such
/// disk.
pub fn with_snapshots(domain: &str, target: &str, are_allowed: bool) -> Option<String> {
    edited(domain, |tree| {
        let disk = tree.disk(target)?;
        let is_banned = disk.attribute("snapshot") == Some("no");
        Some(match are_allowed {
            true if is_banned => attribute_removals(tree, disk, &["snapshot"]),
            true => Vec::new(),
            false => vec![set_attribute(tree, disk, "snapshot", "no")],
        })
    })
}

/// The name of an element of the disk `target` that prevents the use of vhost-user, if there is one.
pub fn vhost_user_obstacle(domain: &str, target: &str) -> Option<&'static str> {
    let find = |tree: &Tree<'_>| {
        let disk = tree.disk(target)?;
        NOT_FOR_VHOST_USER
            .into_iter()
            .find(|name| child(disk, name).is_some())
    };
    read(domain, find).ok()?
}

/// Makes the guest's memory shareable with a vhost-user server: shared access, and a memfd unless it uses huge pages.
/// `domain` must be as libvirt prints it. Huge pages and locking are kept. `None` if the result would not satisfy
/// [`shares_memory`].
pub fn with_shared_memory(domain: &str) -> Option<String> {
    edited(domain, |tree| {
        let private = tree
            .elements("cell")
            .filter(|cell| cell.attribute("memAccess") == Some("private"));
        let mut edits: Vec<_> = private
            .map(|cell| set_attribute(tree, cell, "memAccess", "shared"))
            .collect();
        let backing = tree.elements("memoryBacking").next();
        let has = |name| backing.and_then(|backing| child(backing, name));
        let source = match has("hugepages") {
            Some(_) => "",
            None => "<source type='memfd'/>",
        };
        let old = [has("access"), has("source").filter(|_| !source.is_empty())];
        edits.extend(
            old.into_iter()
                .flatten()
                .map(|element| removal(tree, element)),
        );
        let new = format!("{source}<access mode='shared'/>");
        let (after, new) = match backing {
            Some(backing) => (backing.last_element_child()?, new),
            None => (
                tree.elements("devices").next()?,
                format!("<memoryBacking>{new}</memoryBacking>"),
            ),
        };
        let end = after.range().end;
        edits.push((tree.locate(end..end), new));
        Some(edits)
    })
    .filter(|xml| shares_memory(xml))
}

/// Parses `domain`, and applies the edits that `find` returns. `None` if parsing or `find` fails, or if edits overlap.
pub(super) fn edited(
    domain: &str,
    find: impl FnOnce(&Tree<'_>) -> Option<Vec<Edit>>,
) -> Option<String> {
    let mut edits = read(domain, find).ok()??;
    edits.sort_by_key(|(range, _)| (range.start, range.end));
    let (mut text, mut copied_to) = (String::new(), 0);
    for (range, new) in edits {
        text += domain.get(copied_to..range.start)?;
        text += &new;
        copied_to = range.end;
    }
    Some(text + domain.get(copied_to..)?)
}

/// The edits that give `disk` the type, driver and source of `backing`, and remove what belonged to its old source.
fn backing_edits<'a>(tree: &Tree<'a>, disk: Node<'a, 'a>, backing: &Backing) -> Option<Vec<Edit>> {
    let mut edits = vec![set_attribute(tree, disk, "type", backing.kind)];
    let first = tree.locate(disk.first_element_child()?.range()).start;
    let inserted = |element: &str| (first..first, format!("{element}\n      "));
    match child(disk, "driver") {
        Some(driver) => edits.extend(driver_edits(tree, driver, &backing.driver)?),
        None => edits.push(inserted(&backing.driver)),
    }
    if let Some(driver) = child(disk, "driver").filter(|_| backing.kind == VHOST_USER) {
        edits.extend(attribute_removals(tree, driver, &BLOCK_LAYER_ATTRIBUTES));
    }
    edits.push(match child(disk, "source") {
        Some(source) => (tree.locate(source.range()), backing.source.clone()),
        None => inserted(&backing.source),
    });
    let stale = disk
        .children()
        .filter(|child| SOURCE_ELEMENTS.iter().any(|name| is(*child, name)));
    edits.extend(stale.map(|child| removal(tree, child)));
    Some(edits)
}

/// The edits that give `driver` the format of the `<driver>` element `wanted`, and the attributes of it that it lacks.
fn driver_edits<'a>(tree: &Tree<'a>, driver: Node<'a, 'a>, wanted: &str) -> Option<Vec<Edit>> {
    let merge = |wanted: &Tree<'_>| {
        let wanted = wanted.top.first_element_child()?;
        let changes =
            wanted
                .attributes()
                .filter(|attribute| match driver.attribute(attribute.name()) {
                    Some(old) => attribute.name() == "type" && old != attribute.value(),
                    None => true,
                });
        let changes = changes
            .map(|attribute| set_attribute(tree, driver, attribute.name(), attribute.value()));
        let mut edits: Vec<_> = changes.collect();
        // libvirt refuses the settings of qcow2 for any other format.
        if wanted
            .attribute("type")
            .is_some_and(|format| format != "qcow2")
        {
            edits.extend(child(driver, "metadata_cache").map(|cache| removal(tree, cache)));
            edits.extend(attribute_removals(tree, driver, &["discard_no_unref"]));
        }
        Some(edits)
    };
    read(wanted, merge).ok()?
}

/// Replaces an attribute of one of libvirt's elements, or adds it after the others.
pub(super) fn set_attribute(
    tree: &Tree<'_>,
    element: Node<'_, '_>,
    name: &str,
    value: &str,
) -> Edit {
    let attribute = format!("{name}='{}'", escaped(value));
    if let Some(old) = element.attribute_node(name) {
        return (tree.locate(old.range()), attribute);
    }
    let after_name = element.range().start + "<".len() + element.tag_name().name().len();
    let end = element
        .attributes()
        .next_back()
        .map_or(after_name, |last| last.range().end);
    (tree.locate(end..end), format!(" {attribute}"))
}

/// Removes those of the attributes `names` that `element` has.
pub(super) fn attribute_removals(
    tree: &Tree<'_>,
    element: Node<'_, '_>,
    names: &[&str],
) -> Vec<Edit> {
    let present = names
        .iter()
        .filter_map(|name| element.attribute_node(*name));
    Vec::from_iter(present.map(|attribute| (tree.locate(attribute.range()), String::new())))
}

/// Removes an element with its indentation.
pub(super) fn removal(tree: &Tree<'_>, element: Node<'_, '_>) -> Edit {
    let Range { start, end } = element.range();
    let before = &element.document().input_text()[..start];
    (tree.locate(before.trim_end().len()..end), String::new())
}
