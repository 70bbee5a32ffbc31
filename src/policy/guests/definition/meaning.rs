//! Compares two libvirt domain XML documents (*definitions*) by meaning, ignoring layout, comments and irrelevant
//! order.
//!
//! twinblk keeps a guest's definition equal on both hosts, but equal text is too much to ask. For example, `virsh
//! attach-disk --config` appends the controller that a disk needs, and `virsh define` of that very text sorts it in. So
//! two hosts print one definition in different orders.

use std::collections::BTreeSet;

use roxmltree::Node;

use super::xml::{child, is, read};

/// Deeper elements are compared as text, which bounds the stack. libvirt's own are less deep.
const DEPTH_MAX: usize = 16;

/// An element without its layout, comments and irrelevant order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Meaning {
    name: String,
    /// Its position among the siblings of the same name counts.
    is_ordered: bool,
    attributes: Vec<(String, String)>,
    text: String,
    children: Vec<Meaning>,
}

/// Whether the two describe the same guest. A text that cannot be parsed equals only itself.
pub fn is_same_definition(one: &str, other: &str) -> bool {
    let of = |text| {
        read(text, |tree| {
            let boots = tree
                .elements("boot")
                .filter_map(|boot| boot.attribute("dev"))
                .collect();
            meaning(tree.top, &boots, 0)
        })
        .ok()
    };
    one == other || of(one).is_some_and(|one| Some(one) == of(other))
}

/// Normalises `element`. `boots` has the device classes that `<boot dev=…>` names, such as `hd`.
fn meaning<'a>(element: Node<'a, 'a>, boots: &BTreeSet<&str>, depth: usize) -> Meaning {
    let named = |space: Option<&str>, name: &str| format!("{} {name}", space.unwrap_or_default());
    let attributes = element
        .attributes()
        .map(|own| (named(own.namespace(), own.name()), own.value().to_owned()));
    let mut attributes = Vec::from_iter(attributes);
    attributes.sort();
    let (mut text, mut children) = (String::new(), Vec::new());
    for node in element.children() {
        if depth == DEPTH_MAX {
            text += &node.document().input_text()[node.range()];
        } else if node.is_element() {
            children.push(meaning(node, boots, depth + 1));
        } else if node.is_text() {
            text += node.text().unwrap_or_default().trim();
        }
    }
    // The sort is stable. So siblings of one name keep their order if it matters, and all others get a canonical one.
    children.sort_by(|one, other| match one.is_ordered && other.is_ordered {
        true => one.name.cmp(&other.name),
        false => one.cmp(other),
    });
    let tag = element.tag_name();
    Meaning {
        name: named(tag.namespace(), tag.name()),
        is_ordered: !identifies_itself(element, boots),
        attributes,
        text,
        children,
    }
}

/// Whether the element has a key or an address of its own, so that its position among its siblings is irrelevant. The
/// position does matter for a `<boot>` or an argument for QEMU, for example.
fn identifies_itself<'a>(element: Node<'a, 'a>, boots: &BTreeSet<&str>) -> bool {
    let keyed = ["controller", "disk", "input", "feature", "timer", "vcpupin"];
    // With `<os><boot dev='hd'/>`, the first disk boots.
    let class = [("disk", "hd"), ("interface", "network")]
        .into_iter()
        .find(|(name, _)| is(element, name));
    if class.is_some_and(|(_, class)| boots.contains(&class)) {
        return false;
    }
    keyed.iter().any(|name| is(element, name)) || child(element, "address").is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_counts_only_where_it_has_a_meaning() {
        for (one, other, is_same) in [
            ("<controller index='1'/>", "<controller index='2'/>", true),
            ("<disk>a</disk>", "<disk>b</disk>", true),
            ("<disk>a</disk>", "<disk>b</disk><boot dev='hd'/>", false),
            ("<vcpu>1</vcpu>", "<memory>2</memory>", true),
            (
                "<rng><address bus='1'/></rng>",
                "<rng><address bus='2'/></rng>",
                true,
            ),
            (
                "<interface type='user'/>",
                "<interface type='bridge'/>",
                false,
            ),
            ("<boot dev='hd'/>", "<boot dev='cdrom'/>", false),
            ("<qemu:arg value='-m'/>", "<qemu:arg value='1'/>", false),
        ] {
            let [forth, back] =
                [[one, other], [other, one]].map(|both| format!("<a>{}</a>", both.concat()));
            assert_eq!(is_same_definition(&forth, &back), is_same, "{forth}");
        }
    }

    #[test]
    fn layout_is_ignored_and_every_value_counts() {
        let one = "<a x='1' y='2'><disk>b</disk></a>";
        assert!(is_same_definition(
            one,
            "<a y=\"2\" x='1'>\n <!-- c --> <disk>b</disk>\n</a>"
        ));
        let deep = |text: &str| "<a>".repeat(DEPTH_MAX) + text + &"</a>".repeat(DEPTH_MAX);
        for (from, to) in [
            ("1", "3"),
            ("b", "c"),
            ("</a>", "<disk>b</disk></a>"),
            ("</a>", ""),
        ] {
            let other = one.replace(from, to);
            assert!(!is_same_definition(one, &other), "{other}");
            assert!(!is_same_definition(&deep(one), &deep(&other)), "{other}");
        }
    }
}
