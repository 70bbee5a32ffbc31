//! Finds the Hyper-V features that a Windows guest's libvirt XML turns on, and those of them that a host lacks.
//!
//! KVM offers some only on certain processors, such as `evmcs` on Intel's with nested virtualisation. QEMU does not
//! start without a feature that the XML names, so twinblk checks both hosts before a failover depends on it.

use std::collections::BTreeSet;

use super::super::xml::{child, read};

/// The features that depend on the host, and that every libvirt since 9.0 lists in its domain capabilities if the host
/// has them.
const REPORTED: [&str; 12] = [
    "relaxed",
    "vapic",
    "vpindex",
    "runtime",
    "synic",
    "stimer",
    "reset",
    "frequencies",
    "reenlightenment",
    "tlbflush",
    "ipi",
    "evmcs",
];

/// The features that a definition turns on.
pub(super) fn required(domain: &str) -> BTreeSet<&'static str> {
    let features = read(domain, |tree| {
        let is_on = |name: &&str| {
            let mut elements = tree
                .elements("hyperv")
                .filter_map(|hyperv| child(hyperv, name));
            elements.any(|node| node.attribute("state") == Some("on"))
        };
        REPORTED.into_iter().filter(is_on).collect()
    });
    features.unwrap_or_default()
}

/// Those of `features` that a host lacks, according to its `virsh domcapabilities`. Empty with libvirt before 9.0,
/// which does not list them.
pub fn lacking(features: &BTreeSet<&'static str>, capabilities: &str) -> Vec<&'static str> {
    let lacking = read(capabilities, |tree| {
        let offered = tree.elements("hyperv").next()?.descendants();
        let offered = BTreeSet::from_iter(offered.filter_map(|node| node.text()));
        let features = features.iter().copied();
        Some(features.filter(|name| !offered.contains(name)).collect())
    });
    lacking.ok().flatten().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::{Footprint, Need};
    use super::*;

    #[test]
    fn a_kvm_guest_needs_the_features_that_it_turns_on() {
        let features_under = |kind: &str| {
            let domain = format!(
                "<domain type='{kind}'><name>win</name><features><hyperv><vapic state='on'/><ipi state='off'/>\
                 <spinlocks state='on' retries='8191'/><evmcs state='on'/></hyperv></features></domain>"
            );
            let mut needs = Footprint::of(&domain).unwrap().needs.into_iter();
            needs.find_map(|need| match need {
                Need::HyperV { features, .. } => Some(features),
                _ => None,
            })
        };
        assert_eq!(features_under("qemu"), None);
        let features = features_under("kvm").unwrap();
        let amd =
            "<hyperv supported='yes'><enum name='features'><value>vapic</value></enum></hyperv>";
        assert_eq!(lacking(&features, amd), ["evmcs"]);
        assert_eq!(
            lacking(&features, "<hyperv supported='no'/>"),
            ["evmcs", "vapic"]
        );
        assert!(lacking(&features, "<features/>").is_empty());
    }
}
