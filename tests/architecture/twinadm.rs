//! The arrows between the folders of `tools/src`.

use std::collections::{BTreeMap, BTreeSet};

use crate::scanner::{has_word, used_modules};
use crate::{assert_none, sources};

/// From the bottom up.
const LAYERS: &[&str] = &[
    "drbd", "render", "cli", "context", "client", "tasks", "commands", "run", "lib", "bin",
];

/// For each entry of `dir`, which is `module`, the other entries that it uses.
fn arrows(dir: &str, module: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut arrows = BTreeMap::<String, BTreeSet<String>>::new();
    for source in sources() {
        let Some(inner) = source.path.strip_prefix(dir).filter(|it| *it != "mod.rs") else {
            continue;
        };
        let entry = inner.split(['/', '.']).next().unwrap_or(inner);
        let depth = inner.split('/').filter(|it| *it != "mod.rs").count();
        let code = source.production();
        for root in [module, &vec!["super"; depth].join("::")] {
            let used = used_modules(&code, root)
                .into_iter()
                .filter(|it| it != entry);
            arrows.entry(entry.to_owned()).or_default().extend(used);
        }
    }
    assert!(arrows.values().any(|it| !it.is_empty()), "{dir}");
    arrows
}

#[test]
fn each_layer_uses_only_those_below_it() {
    let mut found = Vec::new();
    for (entry, used) in arrows("tools/src/", "crate") {
        let row = LAYERS.iter().position(|it| *it == entry);
        let below = &LAYERS[..row.unwrap_or_else(|| panic!("tools/src/{entry} is in no layer"))];
        let upward = used.iter().filter(|it| !below.contains(&it.as_str()));
        found.extend(upward.map(|it| format!("{entry} uses {it}")));
    }
    assert_none(&found, "see the table in tools/src/lib.rs");
}

#[test]
fn tasks_and_commands_have_no_cycle() {
    for layer in ["tasks", "commands"] {
        let mut left = arrows(&format!("tools/src/{layer}/"), &format!("crate::{layer}"));
        for _ in 0..left.len() {
            let names: BTreeSet<String> = left.keys().cloned().collect();
            left.retain(|_, used| !used.is_disjoint(&names));
        }
        assert!(left.is_empty(), "a cycle in {layer}: {left:?}");
    }
}

#[test]
fn only_the_demo_uses_the_test_kit() {
    let found: Vec<String> = sources()
        .iter()
        .filter(|it| it.is_under("tools/src/") && !it.is_under("tools/src/commands/demo/"))
        .filter(|it| has_word(&it.production(), "testkit"))
        .map(|it| it.path.clone())
        .collect();
    assert_none(&found, "twinadm has its own clients");
}
