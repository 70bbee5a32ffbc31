//! Makes `virsh hypervisor-cpu-compare` judge a guest's `<cpu>` element as a start of the guest does.
//!
//! That command knows only the features that QEMU enables unasked. Under KVM, a start also accepts those of the host's
//! processor. For example, a guest that requires `topoext` starts on an AMD host, although the command rejects it.
//!
//! twinblk uses the command to check in advance that the other host could start a guest after a failover. This file
//! removes from the element the features that would cause such a false alarm.

use std::collections::BTreeSet;

use super::super::edit::edited;
use super::super::xml::{child, escaped, is, read};

/// The features that a `<cpu>` element requires by name.
pub fn required_features(element: &str) -> BTreeSet<String> {
    let names = read(element, |tree| {
        let required = tree.elements("feature").filter(|node| is_required(*node));
        required
            .filter_map(|node| Some(node.attribute("name")?.to_owned()))
            .collect()
    });
    names.unwrap_or_default()
}

/// Rewrites the `<cpu>` `element` so that the comparison ignores the features that the host can provide. `reported` has
/// the features that QEMU enables unasked, and `on_request` those that it enables if a guest asks for them. `None` if
/// `element` is no `<cpu>` with a model.
pub fn without_available(
    element: &str,
    reported: &BTreeSet<String>,
    on_request: &BTreeSet<String>,
) -> Option<String> {
    edited(element, |tree| {
        let cpu = child(tree.top, "cpu")?;
        let model_end = tree.locate(child(cpu, "model")?.range()).end;
        // The model may imply a feature that the command does not know the host to have, so disable those.
        let mut disabled: BTreeSet<&str> = on_request
            .difference(reported)
            .map(String::as_str)
            .collect();
        let mut edits = Vec::new();
        for feature in cpu.children().filter(|node| is(*node, "feature")) {
            let name = feature.attribute("name")?;
            if !is_required(feature) {
                // The element has its own policy for this feature, and must not name it twice.
                disabled.remove(name);
            } else if reported.contains(name) || on_request.contains(name) {
                edits.push((tree.locate(feature.range()), String::new()));
            }
        }
        let disable = |name| format!("<feature policy='disable' name='{}'/>", escaped(name));
        edits.push((
            model_end..model_end,
            disabled.into_iter().map(disable).collect(),
        ));
        Some(edits)
    })
}

fn is_required(feature: roxmltree::Node<'_, '_>) -> bool {
    matches!(feature.attribute("policy"), None | Some("require"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_host_lacks_is_still_required() {
        let set = |names: &str| names.split(' ').map(str::to_owned).collect();
        let element = "<cpu><model>EPYC</model><feature policy='require' name='topoext'/><feature name='x2apic'/>\
                       <feature policy='require' name='avx512f'/><feature policy='forbid' name='ht'/></cpu>";
        assert_eq!(required_features(element), set("avx512f topoext x2apic"));
        assert_eq!(
            without_available(element, &set("aes x2apic"), &set("aes ht monitor topoext")).unwrap(),
            "<cpu><model>EPYC</model><feature policy='disable' name='monitor'/><feature policy='disable' name='topoext'/>\
             <feature policy='require' name='avx512f'/><feature policy='forbid' name='ht'/></cpu>"
        );
        assert_eq!(without_available("<cpu/>", &set("aes"), &set("ht")), None);
    }
}
