//! Reports of benchmarks and campaigns, as Markdown and SVG.

pub mod figures;
pub mod machine;
pub mod plot;

use std::borrow::Borrow;

/// One line of a table.
pub fn row(cells: &[impl Borrow<str>]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

/// The first two lines of a table whose first `labels` columns are text.
pub fn head(titles: &[impl Borrow<str>], labels: usize) -> String {
    row(titles) + &"|---".repeat(labels) + &"|--:".repeat(titles.len() - labels) + "|\n"
}

/// A section with a note and a table. Empty if there are no rows.
pub fn section(
    title: &str,
    note: &str,
    titles: &[impl Borrow<str>],
    labels: usize,
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    let rows = String::from_iter(rows.into_iter().map(|cells| row(&cells)));
    match rows.is_empty() {
        true => String::new(),
        false => format!("\n## {title}\n\n{note}\n\n{}{rows}", head(titles, labels)),
    }
}

/// The cell that says whether a goal is met.
pub fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "**missed**" }
}
