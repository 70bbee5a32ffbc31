//! Extracts a guest's domain XML from libvirt's own files, in the form that `virsh dumpxml` prints, without asking
//! libvirt.
//!
//! libvirt keeps the persistent definition in one file, and wraps the XML of a running domain in a `<domstatus>`
//! element in another. Both contain parts that libvirt does not print: its private data and, unless they are requested,
//! passwords and cookies.

use super::edit::{attribute_removals, edited, removal};
use super::xml::{child, is, read};

/// The domain XML in `file`, which is the content of a persistent definition or of a running domain's status. `None` if
/// it is neither.
pub fn as_printed(file: &str, with_secrets: bool) -> Option<String> {
    let range = read(file, |tree| {
        let parent = child(tree.top, "domstatus").unwrap_or(tree.top);
        Some(tree.locate(child(parent, "domain")?.range()))
    });
    let printed = edited(file.get(range.ok()??)?, |tree| {
        let mut edits = Vec::new();
        for element in tree.all_elements() {
            let is_private = |node| is(node, "privateData") || !with_secrets && is(node, "cookies");
            // An ancestor is removed as a whole, and edits must not overlap.
            if element.ancestors().skip(1).any(is_private) {
                continue;
            }
            edits.extend(is_private(element).then(|| removal(tree, element)));
            if !with_secrets {
                edits.extend(attribute_removals(tree, element, &["passwd"]));
            }
        }
        Some(edits)
    });
    Some(printed? + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_definition_loses_what_libvirt_does_not_print() {
        let graphics = "<graphics type='vnc' passwd='hush'/>";
        let status = format!(
            "<!-- WARNING -->\n<domstatus pid='7'><monitor/><domain id='1'><source file='/a'>\
             <privateData><cookies/></privateData></source>{graphics}</domain></domstatus>\n"
        );
        assert_eq!(
            as_printed(&status, false).unwrap(),
            "<domain id='1'><source file='/a'></source><graphics type='vnc' /></domain>\n"
        );
        let definition = format!("<domain>{graphics}</domain>\n");
        let file = format!("<!-- WARNING -->\n\n{definition}");
        assert_eq!(as_printed(&file, true), Some(definition));
        assert_eq!(as_printed("<domstatus>", true), None);
    }
}
