//! Takes out of a guest's libvirt definition what a newer libvirt has added unasked, and an older one refuses.
//!
//! Hosts are upgraded one after the other, and a guest must run on both meanwhile. libvirt leaves the same things out
//! when it migrates a guest, and adds them again when it reads the definition.

use super::edit::{edited, removal};
use super::xml::child;

/// The same guest in terms that libvirt 9.0 accepts; `None` if there is nothing to take out.
pub fn for_older_libvirt(domain: &str) -> Option<String> {
    edited(domain, |tree| {
        // The iTCO watchdog is part of every q35 chipset, and libvirt has listed it since 9.1. An action other than the
        // default `reset` is the administrator's choice, and is kept.
        let chipset_watchdogs = tree.elements("watchdog").filter(|node| {
            node.attribute("model") == Some("itco")
                && node
                    .attribute("action")
                    .is_none_or(|action| action == "reset")
        });
        let mut edits = Vec::from_iter(chipset_watchdogs.map(|node| removal(tree, node)));
        // Since 9.2, libvirt keeps the request for automatic firmware selection beside the `<loader>` that it has
        // chosen. Older versions refuse both together, so only the loader is kept.
        if let Some(os) = child(tree.top, "domain").and_then(|domain| child(domain, "os"))
            && let Some(request) = os.attribute_node("firmware")
            && child(os, "loader").is_some_and(|loader| loader.text().is_some())
        {
            edits.push((tree.locate(request.range()), String::new()));
            edits.extend(child(os, "firmware").map(|node| removal(tree, node)));
        }
        Some(edits).filter(|edits| !edits.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::super::is_same_definition;
    use super::*;

    #[test]
    fn only_what_libvirt_adds_by_itself_is_taken_out() {
        let loader = "<loader readonly='yes' type='pflash'>/CODE.fd</loader>";
        let features = "<firmware><feature enabled='yes' name='secure-boot'/></firmware>";
        let own = "<watchdog model='i6300esb' action='reset'/>";
        for (parts, wanted) in [
            (
                format!("<os firmware='efi'>{features}{loader}</os>"),
                Some(format!("<os>{loader}</os>")),
            ),
            (
                format!("<devices><watchdog model='itco' action='reset'/>{own}</devices>"),
                Some(format!("<devices>{own}</devices>")),
            ),
            (
                format!("<os firmware='efi'>{features}<loader secure='yes'/></os>"),
                None,
            ),
            ("<watchdog model='itco' action='none'/>".to_owned(), None),
        ] {
            let whole = |parts: &str| format!("<domain>{parts}</domain>");
            match (for_older_libvirt(&whole(&parts)), wanted) {
                (Some(got), Some(wanted)) => {
                    assert!(is_same_definition(&got, &whole(&wanted)), "{got}");
                }
                (got, wanted) => assert_eq!(got, wanted),
            }
        }
    }
}
