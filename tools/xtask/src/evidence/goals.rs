//! The goals of a campaign and what it has reached: the table at the top of the page, and its chart.

use super::page::number;
use super::parts::{FAILED, Part, Parts};
use super::{MARKS, code, fuzz};

/// The one goal that is a number to stay within.
const SHRUNK: &str = "items in their shrunk plans, median";

/// Takeovers that lost writes do not count, even if the protocol allows it.
const LOSSLESS: &str = "simulated takeovers that lost no write";

/// One goal.
pub(super) struct Goal {
    what: &'static str,
    reached: u64,
    /// The number to reach; 0 means that none may be found.
    wanted: u64,
    /// `wanted` is a number to stay within.
    is_limit: bool,
    /// The newest run; `None` if nothing of this kind was run yet.
    run: Option<Run>,
    command: String,
}

/// The last commit that a goal was run with.
#[derive(Clone)]
struct Run {
    commit: String,
    /// Whether that commit has the same code as now.
    is_current: bool,
    /// A part with that code failed without figures, so those that are there do not say everything.
    has_failed: bool,
}

impl Goal {
    fn has_failed(&self) -> bool {
        let has_found = self.wanted == 0 && self.reached > 0;
        has_found || self.run.as_ref().is_some_and(|run| run.has_failed)
    }

    fn is_met(&self) -> bool {
        match self.wanted {
            _ if self.run.is_none() || self.has_failed() => false,
            0 => self.reached == 0,
            wanted if self.is_limit => self.reached <= wanted,
            wanted => self.reached >= wanted,
        }
    }
}

/// All goals, including those for which nothing was run yet. `planted` is the number of planted mistakes: those
/// that were never hunted count as not found.
pub(super) fn goals(parts: &Parts, planted: u64) -> Vec<Goal> {
    let mut goals = Vec::new();
    let mut add = |kind: &str, command: String, figures: &[(&'static str, u64, u64)]| {
        let command = match parts.newest(kind).is_empty() {
            true => format!("cargo xtask evidence {kind}"),
            false => command,
        };
        let run = parts.last(kind).map(|part| Run {
            is_current: code::id(kind, "HEAD").is_some_and(|id| id == part.code),
            has_failed: parts.failures(kind).iter().any(|it| it.name == FAILED),
            commit: part.commit.clone(),
        });
        for (what, reached, wanted) in figures {
            goals.push(Goal {
                what,
                reached: *reached,
                wanted: *wanted,
                is_limit: *what == SHRUNK,
                run: run.clone().filter(|_| *what != SHRUNK || has_items(parts)),
                command: command.clone(),
            });
        }
    };
    let sum = |kind: &str, key: &str| {
        let figure = |part: &Part| part.figures.get(key).copied();
        parts.newest(kind).iter().filter_map(figure).sum::<u64>()
    };
    let command = |kind: &str| {
        let sums = parts.newest(kind);
        sums.first().map(Part::simulated_again).unwrap_or_default()
    };
    let (taken, marks) = marks(parts);
    add(
        "sim",
        command("sim"),
        &[
            ("simulated runs", sum("sim", "count"), 140_000),
            (
                "promises broken in simulated runs",
                sum("sim", "violations"),
                0,
            ),
            (LOSSLESS, sum("sim", "lossless"), 400_000),
        ],
    );
    add(
        "sim",
        format!("{} --marks", command("sim")),
        &[("rare branches taken, of those with a name", taken, marks)],
    );
    add(
        "twice",
        format!("{} --twice", command("twice")),
        &[
            (
                "runs repeated, event by event",
                sum("twice", "count"),
                5_000,
            ),
            (
                "of these, runs that differed or broke a promise",
                sum("twice", "violations"),
                0,
            ),
        ],
    );
    add(
        "load",
        command("load"),
        &[("promises broken under load", sum("load", "violations"), 0)],
    );
    // `cargo xtask sim` is built sooner, and runs more slowly.
    add(
        "load",
        "cargo xtask evidence load --parts /dev/null".to_owned(),
        &[(
            "simulated writes a second and core, under load",
            sum("load", "writes") * 1000 / sum("load", "core_ms").max(1),
            100_000,
        )],
    );
    add(
        "zoo",
        "cargo xtask zoo".to_owned(),
        &[
            ("planted mistakes found", sum("zoo", "found"), planted),
            (SHRUNK, sum("zoo", "items"), 12),
        ],
    );
    add(
        "chaos",
        format!(
            "cargo xtask chaos --seed 1 --trials {}",
            sum("chaos", "count") + sum("chaos", "skipped")
        ),
        &[
            ("trials with real processes", sum("chaos", "count"), 500),
            ("real takeovers under load", sum("chaos", "failovers"), 300),
            (
                "real power cuts under load",
                sum("chaos", "power_cuts"),
                150,
            ),
            ("trials that found something", sum("chaos", "violations"), 0),
        ],
    );
    add(
        "fuzz",
        fuzz::again(&parts.newest("fuzz")),
        &[
            (
                "inputs made up by a fuzzer",
                sum("fuzz", "count"),
                300_000_000,
            ),
            ("crashes", sum("fuzz", "violations"), 0),
        ],
    );
    let named = NBD_TARGETS.map(|it| format!(" --target {it}")).concat();
    add(
        "fuzz",
        format!("cargo xtask evidence fuzz --minutes 46 --parts /dev/null{named}"),
        &[(
            "minutes that each fuzzer of the NBD server ran",
            nbd_minutes(parts),
            30,
        )],
    );
    goals
}

/// The fuzz targets of the NBD server.
const NBD_TARGETS: [&str; 3] = ["nbd_handshake", "nbd_transmission", "nbd_differential"];

/// How long the one of them ran that had least.
fn nbd_minutes(parts: &Parts) -> u64 {
    let all = parts.newest("fuzz");
    let seconds = |name: &&str| -> u64 {
        let own = all.iter().filter(|part| part.name == *name);
        own.filter_map(|part| part.figures.get(fuzz::SECONDS)).sum()
    };
    NBD_TARGETS.iter().map(seconds).min().unwrap_or(0) / 60
}

/// Whether the newest hunt says how large its shrunk plans are.
fn has_items(parts: &Parts) -> bool {
    let hunts = parts.newest("zoo");
    hunts.iter().any(|it| it.figures.contains_key("items"))
}

/// How many rare branches the simulator has taken, and how many have a name.
fn marks(parts: &Parts) -> (u64, u64) {
    let sums = parts.newest("sim");
    let Some(marks) = sums.iter().find(|part| part.name == MARKS) else {
        return (0, 1);
    };
    let taken = marks.figures.values().filter(|times| **times > 0).count();
    (taken as u64, marks.figures.len() as u64)
}

/// Names of the rare branches that were never taken.
pub(super) fn never_taken(parts: &Parts) -> Vec<String> {
    let sums = parts.newest("sim");
    let marks = sums.iter().find(|part| part.name == MARKS);
    let figures = marks.into_iter().flat_map(|part| &part.figures);
    let never = figures.filter(|(_, times)| **times == 0);
    never.map(|(name, _)| name.replace('-', " ")).collect()
}

pub(super) fn table(goals: &[Goal]) -> String {
    let mut text =
        "| | reached | goal | | commit | again with |\n|---|---:|---:|---|---|---|\n".to_owned();
    for goal in goals {
        let met = match (goal.is_met(), goal.has_failed()) {
            (true, _) => "met",
            (false, true) => "**failed**",
            (false, false) => "**not yet**",
        };
        let commit = match &goal.run {
            Some(run) if run.is_current => run.commit.clone(),
            Some(run) => format!("{}, changed since", run.commit),
            None => "never run".to_owned(),
        };
        text.push_str(&format!(
            "| {} | {} | {}{} | {met} | {commit} | `{}` |\n",
            goal.what,
            number(goal.reached),
            if goal.is_limit { "≤ " } else { "" },
            number(goal.wanted),
            goal.command
        ));
    }
    text
}

const ROW: usize = 22;
const LEFT: usize = 290;
const BAR: usize = 260;
const WIDTH: usize = LEFT + BAR + 210;
const MET: &str = "#0b6e4f";
const NOT_YET: &str = "#8c4a2f";

/// A chart with a bar for each goal that is a number to reach.
pub(super) fn chart(goals: &[Goal]) -> String {
    let has_bar = |goal: &&Goal| goal.wanted > 0 && !goal.is_limit;
    let bars: Vec<&Goal> = goals.iter().filter(has_bar).collect();
    let height = bars.len() * ROW + 10;
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"{WIDTH}\" height=\"{height}\" fill=\"#fff\"/>\n"
    );
    for (nr, goal) in bars.iter().enumerate() {
        let (top, base) = (nr * ROW + 8, nr * ROW + 20);
        let full = u64::try_from(BAR).unwrap_or(u64::MAX);
        let share = u128::from(goal.reached.min(goal.wanted)) * u128::from(full);
        let width = share / u128::from(goal.wanted);
        let colour = if goal.is_met() { MET } else { NOT_YET };
        text.push_str(&format!(
            "<text x=\"{}\" y=\"{base}\" text-anchor=\"end\">{}</text>\
             <rect x=\"{LEFT}\" y=\"{top}\" width=\"{BAR}\" height=\"15\" fill=\"#e8e8e8\"/>\
             <rect x=\"{LEFT}\" y=\"{top}\" width=\"{width}\" height=\"15\" fill=\"{colour}\"/>\
             <text x=\"{}\" y=\"{base}\">{} of {}</text>\n",
            LEFT - 8,
            goal.what,
            LEFT + BAR + 8,
            number(goal.reached),
            number(goal.wanted),
        ));
    }
    text + "</svg>\n"
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn goal(reached: u64, wanted: u64) -> Goal {
        Goal {
            what: "runs",
            reached,
            wanted,
            is_limit: false,
            run: Some(Run {
                commit: "c0de".to_owned(),
                is_current: wanted != 8,
                has_failed: false,
            }),
            command: "again".to_owned(),
        }
    }

    #[test]
    fn a_goal_that_nobody_went_for_is_shown_and_not_met() {
        let never = |wanted| Goal {
            run: None,
            ..goal(0, wanted)
        };
        assert!(!never(0).is_met() && !never(5).is_met());
        let text = table(&[never(5)]);
        assert!(
            text.contains("| runs | 0 | 5 | **not yet** | never run | `again` |"),
            "{text}"
        );
    }

    #[test]
    fn all_planted_mistakes_must_be_found_even_if_no_report_names_them() {
        let parts = Parts::open(Path::new("no campaign yet"), |_, _| None).unwrap();
        let goals = goals(&parts, 69);
        let zoo = goals
            .iter()
            .find(|it| it.what == "planted mistakes found")
            .unwrap();
        assert_eq!(zoo.wanted, 69);
    }

    #[test]
    fn only_takeovers_that_lost_nothing_count() {
        let path = std::env::temp_dir().join(format!("twinblk-goals-{}", std::process::id()));
        let line = "c0de c0de sim seeds takeovers=400007 lossless=399999 losing=5\n";
        std::fs::write(&path, line).unwrap();
        let parts = Parts::open(&path, |_, _| None).unwrap();
        std::fs::remove_file(path).unwrap();
        let goals = goals(&parts, 1);
        let goal = goals.iter().find(|it| it.what == LOSSLESS).unwrap();
        assert_eq!((goal.reached, goal.is_met()), (399_999, false));
    }

    #[test]
    fn runs_that_differ_and_a_part_that_crashed_are_failures() {
        let text = table(&goals(
            &Parts::of(&[
                "twice seeds count=6000 violations=2",
                "sim seeds count=150000 violations=0",
                "sim failed violations=1",
            ]),
            1,
        ));
        for row in [
            "differed or broke a promise | 2 | 0 | **failed** |",
            "| promises broken in simulated runs | 0 | 0 | **failed** |",
        ] {
            assert!(text.contains(row), "{text}");
        }
    }

    #[test]
    fn a_goal_of_none_is_met_by_none() {
        let goals = [goal(0, 0), goal(1, 0), goal(1500, 1500), goal(2, 8)];
        let met: Vec<bool> = goals.iter().map(Goal::is_met).collect();
        assert_eq!(met, [true, false, true, false]);
        let text = table(&goals);
        assert!(
            text.contains("| runs | 1,500 | 1,500 | met | c0de | `again` |"),
            "{text}"
        );
        assert!(text.contains("| runs | 2 | 8 | **not yet** | c0de, changed since |"));
    }

    #[test]
    fn a_limit_is_met_by_less_and_has_no_bar() {
        let limit = |reached| Goal {
            is_limit: true,
            ..goal(reached, 12)
        };
        assert!(limit(12).is_met() && !limit(13).is_met());
        assert!(table(&[limit(3)]).contains("| runs | 3 | ≤ 12 | met |"));
        assert!(!chart(&[limit(3)]).contains("runs"));
    }

    #[test]
    fn a_bar_is_as_long_as_its_goal_is_near() {
        let text = chart(&[goal(0, 0), goal(2, 8), goal(90, 9)]);
        assert_eq!(text.matches("#e8e8e8").count(), 2);
        assert!(
            text.contains("width=\"65\"") && text.contains("2 of 8"),
            "{text}"
        );
        assert!(text.contains(&format!("width=\"{BAR}\" height=\"15\" fill=\"{MET}\"")));
    }
}
