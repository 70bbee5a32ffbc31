//! The chart of the report: one mark for each kill, stacked above its place on a scale of milliseconds.
//! Pure.

use std::fmt::Write;
use std::time::Duration;

use super::Profile;
use super::figures::{Run, percentile};

/// Width of the scale, in marks; a mark is a square of [`MARK`].
const COLUMNS: u64 = 120;
const MARK: u64 = 5;
const LEFT: u64 = 90;
const WIDTH: u64 = LEFT + COLUMNS * MARK + 40;
/// Heights above and below the marks of a panel.
const TITLE: u64 = 26;
const SCALE: u64 = 26;
/// Height of a panel in marks, unless a column is higher.
const PILE_MIN: u64 = 8;

const TAKEOVER: &str = "#0b6e4f";
const STALL: &str = "#8c4a2f";

/// The chart, with two panels for each run.
pub(super) fn svg(runs: &[&Run]) -> String {
    let mut panels = String::new();
    let mut top = 0;
    for run in runs {
        let Some(profile) = Profile::ALL
            .into_iter()
            .find(|it| it.name() == run.about.profile)
        else {
            continue;
        };
        let goal = profile.goal();
        let name = &run.about.profile;
        let title = format!("{name}: Primary killed, until the other node acknowledges a write");
        panels += &panel(&title, &run.takeover_ms, goal.takeover, TAKEOVER, &mut top);
        let title = format!("{name}: Secondary killed, longest wait of a write");
        panels += &panel(&title, &run.stall_ms, goal.stall, STALL, &mut top);
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {top}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n<rect width=\"{WIDTH}\" height=\"{top}\" \
         fill=\"#fff\"/>\n{panels}</svg>\n"
    )
}

fn panel(title: &str, values: &[u64], goal: Duration, colour: &str, top: &mut u64) -> String {
    let goal = u64::try_from(goal.as_millis()).unwrap_or(u64::MAX);
    let end = goal.max(percentile(values, 100)) * 11 / 10 + 1;
    let column = |value: u64| value * COLUMNS / end;
    let piles = piles(values.iter().map(|value| column(*value)));
    let tallest = piles.iter().copied().max().unwrap_or(0).max(PILE_MIN);
    let ground = *top + TITLE + tallest * MARK;
    let x = |value: u64| LEFT + column(value) * MARK;
    let mut text = format!(
        "<text x=\"{LEFT}\" y=\"{}\" font-weight=\"bold\">{title}</text>\n",
        *top + 16
    );
    // All marks of a panel are one path: columns that grow upwards.
    let mut marks = String::new();
    for (column, height) in (0..).zip(&piles).filter(|(_, height)| **height > 0) {
        for nr in 1..=*height {
            let (x, y) = (LEFT + column * MARK, ground - nr * MARK);
            write!(marks, "M{x} {y}h4v4h-4z").expect("a string takes all");
        }
    }
    writeln!(
        text,
        "<path d=\"{marks}\" fill=\"{colour}\"/>\n\
         <path d=\"M{LEFT} {ground}h{}\" stroke=\"#888\"/>\n\
         <path d=\"M{goal_x} {}V{ground}\" stroke=\"#c00\" stroke-dasharray=\"3 2\"/>\
         <text x=\"{goal_x}\" y=\"{under}\" text-anchor=\"middle\" fill=\"#c00\">goal {goal} ms</text>\n\
         <text x=\"{LEFT}\" y=\"{under}\">0</text>\
         <text x=\"{}\" y=\"{}\" text-anchor=\"end\">p50 {}</text>\
         <text x=\"{}\" y=\"{}\" text-anchor=\"end\">p99 {}</text>",
        COLUMNS * MARK,
        *top + TITLE,
        LEFT - 8,
        ground - 16,
        percentile(values, 50),
        LEFT - 8,
        ground - 2,
        percentile(values, 99),
        goal_x = x(goal),
        under = ground + 14,
    )
    .expect("a string takes all");
    *top = ground + SCALE;
    text
}

/// How many values each column has.
fn piles(columns: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut piles = vec![0; usize::try_from(COLUMNS).unwrap_or(0)];
    for column in columns {
        let pile = usize::try_from(column)
            .ok()
            .and_then(|at| piles.get_mut(at));
        if let Some(pile) = pile {
            *pile += 1;
        }
    }
    piles
}

#[cfg(test)]
mod tests {
    use super::super::figures::About;
    use super::*;

    #[test]
    fn every_kill_has_its_mark() {
        let run = Run {
            about: About {
                profile: "fast".to_owned(),
                ..About::default()
            },
            takeover_ms: vec![0, 700, 701, 702, 2500],
            stall_ms: vec![210; 30],
            ..Run::default()
        };
        let text = svg(&[&run]);
        assert_eq!(text.matches("h4v4h-4z").count(), 35);
        assert!(text.contains("p50 701") && text.contains("p99 2500"));
    }
}
