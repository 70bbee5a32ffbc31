//! Formats the result of `twinadm qualify` as text for a terminal. The HTML report shares its headline, summary and
//! number formats. No I/O.
//!
//! A run has stages, a stage has checks, and each check has a verdict and perhaps measured figures.

use twinblk_api::text::{duration, size};

use super::outcome::{Check, Qualification, Stage, StageName, Unit, Verdict};
use super::{earlier, key_figures};

/// Least width of the column of ids. A stage with a longer id has a wider one.
const ID_WIDTH_MIN: usize = 16;

/// The stages that prove something. The summary names those that were not asked for, so that a partial run is not
/// taken for a whole one.
const PROVING: [StageName; 5] = [
    StageName::Readiness,
    StageName::Speed,
    StageName::Guest,
    StageName::Failures,
    StageName::PowerCut,
];

/// The key figures, all stages, the suggestions, and the verdict in the last line.
pub(super) fn whole(result: &Qualification, verbose: bool, color: bool) -> String {
    let stages = String::from_iter(result.stages.iter().map(|one| stage(one, verbose, color)));
    figures(result) + &stages + &ending(result, color)
}

fn figures(result: &Qualification) -> String {
    let mut text = String::new();
    for figure in key_figures::of(result) {
        if let Some(value) = figure.value {
            text += &format!("{:<15}  {value:>10}  {}\n", figure.title, figure.meaning);
        }
    }
    if !text.is_empty() {
        text.push('\n');
    }
    text
}

/// One stage with its checks. Passed checks are only counted, unless `verbose` is set.
pub(super) fn stage(stage: &Stage, verbose: bool, color: bool) -> String {
    let checks = stage.checks.iter();
    let shown = Vec::from_iter(checks.filter(|check| verbose || check.verdict != Verdict::Passed));
    let folded = match stage.checks.len() - shown.len() {
        0 => String::new(),
        count => format!(": {} passed", counted(count, "check")),
    };
    let lens = shown.iter().map(|check| check.id.len());
    let width = lens.fold(ID_WIDTH_MIN, usize::max);
    let lines = String::from_iter(shown.iter().map(|one| check(one, width, color)));
    let (name, took) = (stage.name.word(), time(stage.seconds));
    let when = (stage.earlier_run_unix_millis).map_or("", |_| ", in an earlier run");
    format!("{name} ({took}{when}){folded}\n{lines}")
}

/// One line, and one more for each line of advice.
fn check(check: &Check, id_width: usize, color: bool) -> String {
    let verdict = paint(
        &format!("{:<7}", check.verdict.word()),
        check.verdict,
        color,
    );
    let seen = match &check.subject {
        Some(subject) => format!("{subject}: {}", check.message),
        None => check.message.clone(),
    };
    let mut text = format!(
        "  {verdict}  {:<id_width$}  {}\n",
        check.id,
        one_line(&seen)
    );
    for step in check.next.iter().flat_map(|next| next.lines()) {
        text += &format!("{:11}{:>id_width$}  {}\n", "", "next", one_line(step));
    }
    text
}

/// The suggestions, and the last line with the verdict.
fn ending(result: &Qualification, color: bool) -> String {
    let mut text = String::new();
    if !result.suggestions.is_empty() {
        text += "\nsuggestions\n";
    }
    for suggestion in &result.suggestions {
        let (command, reason) = (one_line(&suggestion.command), one_line(&suggestion.reason));
        text += &format!("  {command}\n      {reason}\n");
    }
    let headline = paint(&headline(result), result.verdict, color);
    format!("{text}\n{headline}: {}\n", summary(result).join("; "))
}

/// The verdict of the run in words.
pub(super) fn headline(result: &Qualification) -> String {
    match result.verdict {
        Verdict::Warning => {
            let warnings = result.checks(Verdict::Warning).count();
            format!("completed with {}", counted(warnings, "warning"))
        }
        Verdict::Skipped => "incomplete".to_owned(),
        Verdict::Passed | Verdict::Failed => result.verdict.word().to_owned(),
    }
}

/// The parts of the last line: how many checks ran and failed, and which stages were skipped, not requested, or taken
/// from an earlier run.
pub(super) fn summary(result: &Qualification) -> Vec<String> {
    let count = |verdict| result.checks(verdict).count();
    let failed = count(Verdict::Failed);
    let made = counted(
        failed + count(Verdict::Passed) + count(Verdict::Warning),
        "check",
    );
    let took = time(result.seconds);
    let mut parts = vec![match failed {
        0 => format!("{made} in {took}"),
        _ => format!(
            "{failed} of {made} ({}) in {took}",
            ids(result.checks(Verdict::Failed))
        ),
    }];
    let skipped = result.stages.iter().filter_map(|stage| {
        let name = stage.name.word();
        let checks = ids(stage
            .checks
            .iter()
            .filter(|check| check.verdict == Verdict::Skipped));
        match stage.made().next() {
            None => Some(name.to_owned()),
            Some(_) => (!checks.is_empty()).then(|| format!("part of {name} ({checks})")),
        }
    });
    let absent = (PROVING.into_iter())
        .filter(|name| result.stages.iter().all(|stage| stage.name != *name))
        .map(|name| name.word().to_owned());
    for (label, names) in [
        ("skipped", Vec::from_iter(skipped)),
        ("not run", Vec::from_iter(absent)),
        ("from an earlier run", earlier::names(result)),
    ] {
        if !names.is_empty() {
            parts.push(format!("{label}: {}", names.join(", ")));
        }
    }
    parts
}

/// A figure with its unit: `1.25 ms`, `112 MiB/s`, `3,400/s`.
pub(super) fn quantity(value: f64, unit: Unit) -> String {
    if value < 0.0 {
        return format!("-{}", quantity(-value, unit));
    }
    match unit {
        Unit::Seconds if value >= 0.9995 || value == 0.0 => format!("{} s", three_digits(value)),
        Unit::Seconds if value >= 0.000_999_5 => format!("{} ms", three_digits(value * 1e3)),
        Unit::Seconds => format!("{:.0} µs", value * 1e6),
        Unit::BytesPerSecond => format!("{}/s", size(rounded(value))),
        Unit::Bytes => size(rounded(value)),
        Unit::PerSecond if value < 9.95 => format!("{value:.1}/s"),
        Unit::PerSecond => format!("{}/s", grouped(rounded(value))),
        Unit::Count => grouped(rounded(value)),
    }
}

/// How long a stage or the run took: `41s`, `4m12s`.
pub(super) fn time(seconds: f64) -> String {
    duration(rounded(seconds))
}

pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Each id once, although most checks are made on both hosts.
fn ids<'a>(checks: impl Iterator<Item = &'a Check>) -> String {
    let mut ids = Vec::new();
    for check in checks {
        if !ids.contains(&check.id.as_str()) {
            ids.push(check.id.as_str());
        }
    }
    ids.join(", ")
}

#[allow(
    clippy::cast_possible_truncation,
    reason = "a number for people; the cast saturates"
)]
fn rounded(value: f64) -> u64 {
    value.round() as u64
}

fn three_digits(value: f64) -> String {
    let decimals = usize::from(value < 99.95) + usize::from(value < 9.995);
    format!("{value:.decimals$}")
}

fn grouped(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

/// Messages quote other programs, whose line breaks and escape sequences must not reach the terminal.
fn one_line(text: &str) -> String {
    text.trim_end().replace(char::is_control, " ")
}

fn paint(text: &str, verdict: Verdict, color: bool) -> String {
    let code = match verdict {
        _ if !color => return text.to_owned(),
        Verdict::Passed => "32",
        Verdict::Warning => "1;33",
        Verdict::Failed => "1;31",
        Verdict::Skipped => "1",
    };
    format!("\x1b[{code}m{text}\x1b[0m")
}

#[cfg(test)]
mod tests {
    use super::super::outcome::sample;
    use super::*;

    #[test]
    fn a_report_begins_with_its_figures_and_lists_passed_checks_only_on_request() {
        let expected = "\
migration pause     62.0 ms  longest time without a write of the test guest

readiness (3s): 1 check passed
speed (1m11s): 2 checks passed
  failed   link              kvm-b to kvm-a: packets of 9000 bytes do not reach 10.9.0.1
                       next  set the same MTU on both hosts and on the switch
  warning  disk              kvm-b: a commit takes 31.0 ms
                       next  use a disk with power-loss protection
guest (2m50s): 1 check passed
  skipped  backup            no time was left
failures (0s)
  skipped  isolation         vm-web would fail over
                       next  run it again with --disturb
cleanup (8s): 1 check passed

suggestions
  twinadm set net.compression=lz4
      the link is slower than both disks

failed: 1 of 7 checks (link) in 4m12s; skipped: part of guest (backup), failures; not run: power-cut
";
        assert_eq!(whole(&sample(), false, false), expected);
        let verbose = whole(&sample(), true, false);
        assert_eq!(verbose.matches("\n  passed ").count(), 5);
        assert!(verbose.contains("cleanup (8s)\n  passed   cleanup           nothing is left\n"));
    }

    #[test]
    fn a_partial_run_names_the_stages_that_it_left_out() {
        let stage = Stage::new(
            StageName::Speed,
            9.0,
            vec![Check::warning("volume", "slow")],
        );
        let mut result = sample();
        (result.stages, result.seconds, result.suggestions) = (vec![stage], 9.0, vec![]);
        assert_eq!(
            ending(&result.judged(), false),
            "\ncompleted with 1 warning: 1 check in 9s; not run: readiness, guest, failures, power-cut\n"
        );
    }

    #[test]
    fn the_message_of_another_program_stays_on_its_line() {
        let line = check(
            &Check::failed("guest-start", "error:\n\x1b[2Jno KVM\n"),
            ID_WIDTH_MIN,
            false,
        );
        assert_eq!(line, "  failed   guest-start       error:  [2Jno KVM\n");
    }

    #[test]
    fn quantities_have_three_digits_or_so() {
        for (value, unit, expected) in [
            (0.000_083, Unit::Seconds, "83 µs"),
            (0.001_25, Unit::Seconds, "1.25 ms"),
            (0.999_9, Unit::Seconds, "1.00 s"),
            (-12.34, Unit::Seconds, "-12.3 s"),
            (117_440_512.0, Unit::BytesPerSecond, "112 MiB/s"),
            (0.4, Unit::PerSecond, "0.4/s"),
            (1_003_400.2, Unit::PerSecond, "1,003,400/s"),
            (412.0, Unit::Count, "412"),
        ] {
            assert_eq!(quantity(value, unit), expected);
        }
    }
}
