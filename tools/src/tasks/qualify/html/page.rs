//! Renders the result of `twinadm qualify` as one HTML page: key figures, verdict, what needs attention, each stage,
//! and the hardware. No I/O.
//!
//! The page has no script and loads nothing, so it looks the same in a bug tracker, in a mail, and on paper.

use twinblk_api::rfc3339_seconds;
use twinblk_policy::guests::definition::escaped;

use super::super::key_figures::{self, KeyFigure};
use super::super::outcome::{Check, Qualification, Stage, StageName, Suggestion, Verdict};
use super::super::text::{counted, headline, quantity, summary, time};
use super::hosts;
use super::plot::{Plot, plots};

const STYLE: &str = include_str!("page.css");

pub(super) fn render(result: &Qualification) -> String {
    let started = rfc3339_seconds(result.started_unix_millis);
    let summary = summary(result)
        .into_iter()
        .map(|line| format!("<li>{}</li>", escaped(&line)));
    format!(
        r#"<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"/>
<meta name="viewport" content="width=device-width"/>
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'"/>
<title>twinblk qualification of {cluster}: {headline}</title>
<style>
{STYLE}</style></head><body>
<header><p class="subtle">twinblk qualification</p><h1>{cluster}</h1>
<p class="subtle">{started}, run on {node}</p></header>
<div class="figures">{figures}</div>
<div class="result {verdict}">{icon}<div><strong>{headline}</strong><ul>{summary}</ul></div></div>
<nav>{tiles}</nav>
{findings}{suggestions}{stages}{hosts}<footer class="subtle">Secrets and addresses are removed from this page; equal
addresses have the same number. <code>twinadm qualify --last</code> on a host shows the full messages.</footer>
</body></html>
"#,
        cluster = escaped(&result.cluster),
        node = escaped(&result.node),
        started = started.replace('T', " ").replace('Z', " UTC"),
        verdict = result.verdict.word(),
        icon = icon(result.verdict),
        headline = headline(result),
        summary = String::from_iter(summary),
        figures = key_figures::of(result).map(key_figure).concat(),
        tiles = String::from_iter(result.stages.iter().map(tile)),
        findings = findings(result),
        suggestions = suggestions(&result.suggestions),
        stages = String::from_iter(result.stages.iter().map(stage)),
        hosts = match result.hosts.as_slice() {
            [] => String::new(),
            all => section("Hardware and versions", &hosts::table(all)),
        },
    )
}

const fn title(name: StageName) -> &'static str {
    match name {
        StageName::Readiness => "Readiness",
        StageName::Speed => "Speed",
        StageName::Guest => "Guest",
        StageName::Failures => "Failures",
        StageName::PowerCut => "Power cut",
        StageName::Cleanup => "Cleanup",
    }
}

/// Each verdict has its own shape, so that it survives a printer without colours.
fn icon(verdict: Verdict) -> String {
    const DISC: &str = "M8 .5a7.5 7.5 0 1 0 0 15 7.5 7.5 0 0 0 0-15z";
    let (outline, mark) = match verdict {
        Verdict::Passed => (DISC, "M4.8 8.2 7 10.4l4.2-4.6"),
        Verdict::Warning => ("M8 .8 15.8 15H.2z", "M8 6v3.6m0 2.8v.1"),
        Verdict::Failed => (DISC, "m5.5 5.5 5 5m0-5-5 5"),
        Verdict::Skipped => (DISC, "M5 8h6"),
    };
    format!(
        r#"<svg class="icon" viewBox="0 0 16 16"><path d="{outline}"/><path class="mark" d="{mark}"/></svg>"#
    )
}

fn badge(verdict: Verdict, label: &str) -> String {
    let word = verdict.word();
    format!(
        "<span class=\"badge {word}\">{}{label}</span>",
        icon(verdict)
    )
}

fn key_figure(figure: KeyFigure) -> String {
    let KeyFigure { title, meaning, .. } = figure;
    let value = figure.value.as_deref().unwrap_or("not measured");
    format!("<div><b>{title}</b><strong>{value}</strong><p class=\"subtle\">{meaning}</p></div>")
}

/// A stage's link in the navigation bar, with its verdict. A skipped stage of which some checks have run is
/// "incomplete".
fn tile(stage: &Stage) -> String {
    let label = match stage.verdict {
        Verdict::Skipped if stage.made().next().is_some() => "incomplete",
        verdict => verdict.word(),
    };
    let (id, title) = (stage.name.word(), title(stage.name));
    format!(
        "<a href=\"#{id}\"><b>{title}</b>{}</a>",
        badge(stage.verdict, label)
    )
}

fn section(title: &str, body: &str) -> String {
    match body {
        "" => String::new(),
        _ => format!("<section><h2>{title}</h2>\n{body}</section>\n"),
    }
}

/// The section "Needs attention": failed checks, then skipped ones that were not optional, then warnings.
fn findings(result: &Qualification) -> String {
    let found = result
        .checks(Verdict::Failed)
        .chain(
            result
                .checks(Verdict::Skipped)
                .filter(|check| check.is_missing()),
        )
        .chain(result.checks(Verdict::Warning));
    let rows = found.map(|check| row(check, ""));
    section("Needs attention", &String::from_iter(rows))
}

fn suggestions(all: &[Suggestion]) -> String {
    let rows = all.iter().map(|suggestion| {
        let (command, reason) = (escaped(&suggestion.command), escaped(&suggestion.reason));
        format!("<div class=\"suggestion\"><code>{command}</code><p>{reason}</p></div>\n")
    });
    section("Suggested settings", &String::from_iter(rows))
}

/// A stage's section: its plots, the checks that have not passed, and the passed ones folded away.
fn stage(stage: &Stage) -> String {
    let plots = plots(stage);
    let (mut rows_html, mut passed) = (String::new(), Vec::new());
    for check in &stage.checks {
        let unplotted =
            (check.figures.iter()).filter(|figure| !plots.iter().any(|plot| plot.shows(figure)));
        let figures = unplotted
            .map(|figure| format!("{}: {}", figure.name, quantity(figure.value, figure.unit)));
        let row = row(check, &Vec::from_iter(figures).join(" · "));
        match check.verdict {
            Verdict::Passed => passed.push(row),
            _ => rows_html += &row,
        }
    }
    if !passed.is_empty() {
        let (count, rows) = (counted(passed.len(), "check"), passed.concat());
        rows_html += &format!("<details><summary>{count} passed</summary>{rows}</details>");
    }
    format!(
        "<section id=\"{}\"><h2>{} <span class=\"subtle\">{}</span></h2>\n<div class=\"plots\">{}</div>{rows_html}</section>\n",
        stage.name.word(),
        title(stage.name),
        time(stage.seconds),
        String::from_iter(plots.iter().map(Plot::render)),
    )
}

/// One check, with its advice and its already formatted `figures`.
fn row(check: &Check, figures: &str) -> String {
    let mut body = format!("<p>{}</p>", escaped(&check.message));
    if let Some(next) = &check.next {
        // Each option gets a `<span>`, which the style sheet keeps from wrapping at its hyphens.
        let words = next.split(' ').map(|word| match word.starts_with("--") {
            true => format!("<span>{}</span>", escaped(word)),
            false => escaped(word),
        });
        body += &format!("<p><b>Next:</b> {}</p>", Vec::from_iter(words).join(" "));
    }
    if !figures.is_empty() {
        body += &format!("<p class=\"subtle\">{}</p>", escaped(figures));
    }
    format!(
        "<div class=\"check\">{}<p><b>{}</b> <span class=\"subtle\">{}</span></p><div>{body}</div></div>\n",
        badge(check.verdict, check.verdict.word()),
        escaped(&check.id),
        escaped(check.subject.as_deref().unwrap_or_default()),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::super::outcome::sample;
    use super::*;

    /// The text of the body, and the names of all elements and attributes. The page is also well-formed XML.
    fn read(page: &str) -> (String, BTreeSet<String>) {
        let page = roxmltree::Document::parse(page.trim_start_matches("<!DOCTYPE html>")).unwrap();
        let body = page
            .descendants()
            .find(|it| it.has_tag_name("body"))
            .unwrap();
        let texts = body
            .descendants()
            .filter(|it| it.is_text())
            .filter_map(|it| it.text());
        let mut names = BTreeSet::new();
        for node in page.descendants() {
            names.insert(node.tag_name().name().to_owned());
            names.extend(node.attributes().map(|it| it.name().to_owned()));
        }
        (Vec::from_iter(texts).join("|"), names)
    }

    #[test]
    fn the_page_has_verdict_findings_figures_and_hardware_and_loads_nothing() {
        let page = render(&sample());
        let (text, names) = read(&page);
        for part in [
            "2026-11-21 20:04:11 UTC, run on kvm-a|\n|failover|not measured",
            "migration pause|62.0 ms",
            "power-loss protection|\n|2 checks passed|passed|link",
            "failed|1 of 7 checks (link) in 4m12s|skipped: part of guest (backup), failures|not run: power-cut",
            "Needs attention|\n|failed|link",
            "twinadm set net.compression=lz4",
            "pause: 62.0 ms · records: 1,412",
            "sda: Samsung SSD 870, firmware 1B6Q, 894 GiB, SSD, cache: write back",
            "br0: igb at 1 Gbit/s, MTU 9000",
        ] {
            assert!(text.contains(part), "{part}\n{text}");
        }
        assert!(
            ["script", "link", "src"]
                .iter()
                .all(|it| !names.contains(*it))
        );
        assert!(names.contains("rect") && !page.contains("url(") && !page.contains("//"));
    }

    #[test]
    fn markup_in_any_name_or_message_stays_text() {
        const MARKUP: &str = "<img src='x'/>\"&amp;";
        fn mark(key: &str, value: &mut serde_json::Value) {
            let is_enum = ["verdict", "unit"].contains(&key);
            match value {
                serde_json::Value::String(text) if !is_enum => text.push_str(MARKUP),
                serde_json::Value::Array(items) => items.iter_mut().for_each(|it| mark(key, it)),
                serde_json::Value::Object(fields) => {
                    let is_free = |name: &str| (key, name) != ("stages", "name");
                    for (name, inner) in fields.iter_mut().filter(|(name, _)| is_free(name)) {
                        mark(name, inner);
                    }
                }
                _ => {}
            }
        }
        let mut marked = serde_json::to_value(sample()).unwrap();
        mark("", &mut marked);
        let (text, names) = read(&render(&serde_json::from_value(marked).unwrap()));
        assert!(text.contains(&format!("lab{MARKUP}")));
        assert_eq!(names, read(&render(&sample())).1);
    }
}
