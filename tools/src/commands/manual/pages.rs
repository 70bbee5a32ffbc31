//! Generates, in roff, the manual pages other than those of `twinadm`: the daemons, the configuration file, concepts,
//! protocol, errors and metrics. Their sources are the programs' help, the catalogues and `docs/`, so they cannot
//! drift. Does no I/O.

use std::fmt::Write as _;

use twinblk_api::{Code, METRICS};

use super::markdown::{escaped, push_code, roff, text};

/// What `twinblkd --help` prints.
const DAEMON_HELP: &str = include_str!("../../../../src/daemon/runtime/help.txt");

/// All pages, each with its file name.
pub(super) fn all() -> Vec<(&'static str, String)> {
    vec![
        (
            "twinblkd.8",
            daemon(
                "twinblkd",
                "mirrors volumes with a peer and serves them to guests over NBD",
                "SIGTERM stops it cleanly: resources without an attached client are handed over first, and \
                 everything else is made durable. SIGHUP does the same as \\fBtwinadm adjust all\\fR. SIGKILL loses \
                 nothing that was acknowledged.",
            ),
        ),
        (
            "twinblk-arbitrator.8",
            daemon(
                "twinblk-arbitrator",
                "third voter of one or many pairs: stores views, holds no data",
                "It reads the same files as the data nodes and ignores \\fBresources.d\\fR; it needs only \
                 \\fB[cluster]\\fR and \\fB[node.*]\\fR. After \\fBtwinadm join\\fR \
                 you never have to run a command on it. One process can be the arbitrator of many clusters: \
                 \\fBtwinadm join TOKEN \\-\\-add\\-cluster FILE\\fR adds one, whose configuration is then in \
                 \\fB/etc/twinblk/clusters.d/NAME\\fR.",
            ),
        ),
        ("twinblk.toml.5", configuration()),
        (
            "twinblk-quorum.7",
            document(
                "twinblk-quorum",
                "terms, quorum, timing and replication protocols",
                include_str!("../../../../docs/concepts.md"),
            ),
        ),
        (
            "twinblk-protocol.7",
            document(
                "twinblk-protocol",
                "the protocol between the data nodes, byte for byte",
                include_str!("../../../../docs/dev/protocol.md"),
            ),
        ),
        ("twinblk-errors.7", errors()),
        ("twinblk-metrics.7", metrics()),
    ]
}

/// The first lines of a page in `section`.
fn head(name: &str, section: u8, what: &str) -> String {
    // The first line makes man(1) format tables.
    format!(
        "'\\\" t\n.TH {name} {section}\n.SH NAME\n{} \\- {}\n",
        escaped(name),
        escaped(what)
    )
}

fn see_also(pages: &[&str]) -> String {
    let pages: Vec<_> = pages
        .iter()
        .map(|page| format!("\\fB{}\\fR", escaped(page)))
        .collect();
    format!(".SH SEE ALSO\n{}\n", pages.join(", "))
}

/// The page of a program, made from its `--help`: lines that begin with a hyphen are options.
fn daemon(name: &str, what: &str, signals: &str) -> String {
    let help = DAEMON_HELP.replace("{program}", name);
    let mut page = head(name, 8, what);
    let usage = help.lines().find_map(|line| line.strip_prefix("Usage: "));
    _ = writeln!(
        page,
        ".SH SYNOPSIS\n{}\n.SH OPTIONS",
        escaped(usage.unwrap_or(name))
    );
    let is_option = |line: &&str| line.trim_start().starts_with('-');
    for option in help.lines().filter(is_option) {
        let (flags, words) = option.trim().split_once("  ").unwrap_or((option, ""));
        let words = words.split_whitespace().collect::<Vec<_>>().join(" ");
        _ = writeln!(page, ".TP\n\\fB{}\\fR\n{}", escaped(flags), text(&words));
    }
    page.push_str(".SH DESCRIPTION\n");
    let rest = help
        .lines()
        .skip_while(|line| !is_option(line))
        .filter(|line| !is_option(line));
    for line in rest.filter(|line| !line.is_empty()) {
        _ = writeln!(page, ".PP\n{}", text(line));
    }
    _ = writeln!(page, ".PP\n{signals}");
    page + &see_also(&[
        "twinadm(1)",
        "twinblk.toml(5)",
        "twinblk-quorum(7)",
        "twinblk-errors(7)",
    ])
}

/// A page of section 7, converted from a Markdown document.
fn document(name: &str, what: &str, markdown: &str) -> String {
    head(name, 7, what)
        + ".SH DESCRIPTION\n"
        + &roff(markdown)
        + &see_also(&["twinadm(1)", "twinblkd(8)"])
}

/// The page `twinblk.toml(5)`: the configuration reference, followed by the example files.
fn configuration() -> String {
    let mut page = head("twinblk.toml", 5, "configuration of twinblk");
    page.push_str(".SH DESCRIPTION\n");
    page += &roff(include_str!("../../../../docs/configuration.md"));
    for example in [
        include_str!("../../../../docs/examples/twinblk.toml"),
        include_str!("../../../../docs/examples/resources.d/vm-web.toml"),
    ] {
        push_code(&mut page, example.lines());
    }
    page + &see_also(&["twinadm-check(1)", "twinadm-adjust(1)", "twinblkd(8)"])
}

/// The explanation of an error or warning, for a terminal; `None` if there is no such `id`.
pub(super) fn error(id: &str) -> Option<String> {
    let id = Code::ALL
        .iter()
        .find(|known| known.code().eq_ignore_ascii_case(id))?;
    let meaning = id.meaning().trim().trim_end_matches('.');
    let mut text = format!("{}: {meaning}.\n", id.code());
    for (index, step) in id.next().iter().enumerate() {
        _ = writeln!(text, "  {:<6} {step}", if index == 0 { "next" } else { "" });
    }
    if !id.is_warning() {
        _ = writeln!(text, "  exit   {}", id.exit());
    }
    Some(text)
}

/// The page of all errors and warnings, with what to do about them.
fn errors() -> String {
    let mut page = head("twinblk-errors", 7, "errors and warnings of twinblk");
    page.push_str(
        ".SH DESCRIPTION\nEach message begins with an id, whose meaning never changes.\n",
    );
    for id in Code::ALL {
        let meaning = id.meaning().trim().trim_end_matches('.');
        _ = writeln!(
            page,
            ".TP\n.B {}\n{}.\nExit code {}.",
            id.code(),
            text(meaning),
            id.exit()
        );
        for step in id.next() {
            _ = writeln!(page, ".br\nNext: {}.", text(step));
        }
    }
    page
}

/// The page of all metrics, and of the names that users of drbd-reactor know.
fn metrics() -> String {
    let mut page = head("twinblk-metrics", 7, "metrics of twinblk for Prometheus");
    page.push_str(
        ".SH DESCRIPTION\nEach node serves them at \\fB/metrics\\fR on the address in \\fB[metrics] listen\\fR of \
         \\fBtwinblk.toml\\fR. They use base units, and only counters end in \\fB_total\\fR. A state has one series \
         for each possible value; that of the present value is 1. A value that is not known has no series.\n.SH \
         METRICS\n",
    );
    for metric in METRICS {
        let labels = match metric.labels {
            "" => String::new(),
            labels => format!("{{{labels}}}"),
        };
        let (name, kind) = (metric.name, metric.kind.word());
        _ = writeln!(
            page,
            ".TP\n\\fB{name}\\fR{labels}\n{} ({kind})",
            text(metric.help)
        );
    }
    page.push_str(".SH COMING FROM DRBD-REACTOR\n");
    for metric in METRICS {
        if let Some(drbd) = metric.drbd {
            _ = writeln!(page, ".TP\n{drbd}\n\\fB{}\\fR", metric.name);
        }
    }
    page.push_str(
        ".SH ALERTS\nRules for Prometheus are installed with the program: \\fBtwinblk.rules.yml\\fR. Each rule names \
         the id of \\fBtwinblk\\-errors\\fR(7) that says what to do.\n",
    );
    page + &see_also(&["twinblk.toml(5)", "twinblk-errors(7)"])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(name: &str) -> String {
        let found = all().into_iter().find(|(it, _)| *it == name);
        found.expect("it is there").1
    }

    #[test]
    fn pages_have_everything_that_there_is() {
        let errors = page("twinblk-errors.7");
        for id in Code::ALL {
            assert!(
                errors.contains(&format!(".B {}\n", id.code())),
                "{}",
                id.code()
            );
        }
        let metrics = page("twinblk-metrics.7");
        for metric in METRICS {
            assert!(
                metrics.contains(&format!("\\fB{}\\fR", metric.name)),
                "{}",
                metric.name
            );
        }
        for name in ["twinblkd.8", "twinblk-arbitrator.8"] {
            for flag in ["config", "node", "state\\-dir", "run\\-dir"] {
                let flag = format!("\\-\\-{flag} ");
                assert!(page(name).contains(&flag), "{name}: {flag}");
            }
        }
        assert!(page("twinblk.toml.5").contains("guest\\-latency\\-target"));
    }

    /// A line that begins with a dot or a quote is a command to the formatter, so it must be an intended one.
    #[test]
    fn every_order_is_one_that_pages_know() {
        let known = [
            "TH", "SH", "SS", "PP", "TP", "IP", "B ", "RS", "RE", "nf", "fi", "br", "TS", "TE",
            "na", "ad",
        ];
        for (name, text) in all() {
            for line in text
                .lines()
                .skip(1)
                .filter(|line| line.starts_with(['.', '\'']))
            {
                let order = known.iter().any(|it| line[1..].starts_with(it.trim_end()));
                assert!(order, "{name}: {line}");
            }
        }
    }
}
