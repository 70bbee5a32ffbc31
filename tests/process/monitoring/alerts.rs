//! The alerts that are shipped: they name existing metrics and errors, and fire when they should.

use std::fs;
use std::path::Path;

use twinblk_api::{Code, Metric};

use crate::support::programs::{have, program};

const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/packaging/prometheus");

#[test]
fn alerts_name_metrics_and_errors_that_there_are() {
    let text = fs::read_to_string(Path::new(DIR).join("twinblk.rules.yml")).unwrap();
    let mut metrics = 0;
    for part in text.split("twinblk_").skip(1) {
        let end = part.find(|it: char| !it.is_ascii_lowercase() && it != '_');
        let name = format!("twinblk_{}", &part[..end.unwrap_or(part.len())]);
        let name = name.strip_suffix("_bucket").unwrap_or(&name);
        assert!(Metric::named(name).is_some(), "{name}");
        metrics += 1;
    }
    assert!(metrics > 10, "{metrics}");
    let books = text
        .lines()
        .filter_map(|line| line.trim().strip_prefix("runbook: "));
    let books: Vec<_> = books.collect();
    assert_eq!(books.len(), text.matches("- alert: ").count());
    // Some alerts take the id from the problem itself.
    for book in books.into_iter().filter(|it| !it.contains("$labels.id")) {
        assert!(Code::from_code(book).is_some(), "{book}");
    }
}

#[test]
fn alerts_fire_when_they_should() {
    require!(have(&["promtool"]));
    for file in ["twinblk.rules.test.yml", "verify-stale.test.yml"] {
        let path = format!("{DIR}/{file}");
        program("promtool", &["test", "rules", &path]).ok();
    }
}
