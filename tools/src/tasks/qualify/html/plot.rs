//! The bar charts in the HTML report of `twinadm qualify`, as SVG. No I/O.
//!
//! Each *stage* of the test has *checks*, which have measured *figures*. The figures of one stage with the same name
//! and unit, such as the throughput of each disk and link, make one [`Plot`].

use twinblk_policy::guests::definition::escaped;

use super::super::outcome::{Check, Figure, Stage, Unit};
use super::super::text::quantity;

/// Height of a bar with its label, in pixels.
const ROW_HEIGHT: usize = 36;

/// How much of a plot's width the longest bar takes. The values stand beside the bars.
const BAR_PERCENT_MAX: f64 = 74.0;

/// So that a bar that is a thousand times shorter than another remains visible.
const BAR_PERCENT_MIN: f64 = 0.5;

/// The figures of equal name and unit; at least one.
pub(super) struct Plot<'a> {
    bars: Vec<(&'a Check, &'a Figure)>,
}

/// The plots of a stage. Counts and sizes are not plotted. Neither is a lone figure without a limit, which has nothing
/// to be compared with.
pub(super) fn plots(stage: &Stage) -> Vec<Plot<'_>> {
    let mut plots: Vec<Plot<'_>> = Vec::new();
    for check in &stage.checks {
        let figures = check.figures.iter();
        for figure in figures.filter(|figure| !matches!(figure.unit, Unit::Count | Unit::Bytes)) {
            match plots.iter().position(|plot| plot.shows(figure)) {
                Some(index) => plots[index].bars.push((check, figure)),
                None => plots.push(Plot {
                    bars: vec![(check, figure)],
                }),
            }
        }
    }
    plots.retain(|plot| plot.bars.len() > 1 || plot.bars[0].1.limit.is_some());
    plots
}

impl Plot<'_> {
    pub(super) fn shows(&self, figure: &Figure) -> bool {
        let (_, first) = self.bars[0];
        first.name == figure.name && first.unit == figure.unit
    }

    pub(super) fn render(&self) -> String {
        let figures = self.bars.iter().map(|(_, figure)| figure);
        let ends = figures.flat_map(|figure| [figure.value, figure.limit.unwrap_or(0.0)]);
        let scale = ends.fold(f64::MIN_POSITIVE, f64::max);
        let percent = |value: f64| (value / scale * BAR_PERCENT_MAX).max(BAR_PERCENT_MIN);
        let mut bars = String::new();
        for (index, (check, figure)) in self.bars.iter().enumerate() {
            let (mut label, mut mark) = (self.label(check), String::new());
            if let Some(limit) = figure.limit {
                label += &format!(" · limit {}", quantity(limit, figure.unit));
                let x = percent(limit);
                mark = format!(r#"<line x1="{x:.1}%" x2="{x:.1}%" y1="16" y2="32"/>"#);
            }
            bars += &format!(
                r#"<g class="{verdict}" transform="translate(0 {top})"><text y="12">{label}</text>
<rect class="track" y="19" width="{BAR_PERCENT_MAX}%" height="10" rx="2"/>
<rect y="19" width="{width:.1}%" height="10" rx="2"/>{mark}
<text class="value" x="100%" y="28">{value}</text></g>"#,
                verdict = check.verdict.word(),
                top = index * ROW_HEIGHT,
                label = escaped(&label),
                width = percent(figure.value),
                value = quantity(figure.value, figure.unit),
            );
        }
        format!(
            "<figure><figcaption>{}</figcaption><svg width=\"100%\" height=\"{}\">{bars}</svg></figure>\n",
            escaped(&self.bars[0].1.name),
            self.bars.len() * ROW_HEIGHT,
        )
    }

    /// The label of a bar: the subject of its check, such as a host. The check's id is added if the plot mixes
    /// different checks.
    fn label(&self, check: &Check) -> String {
        let is_one_kind = self.bars.iter().all(|(other, _)| other.id == check.id);
        match &check.subject {
            Some(subject) if is_one_kind => subject.clone(),
            Some(subject) => format!("{}: {subject}", check.id),
            None => check.id.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::outcome::{StageName, sample};
    use super::*;

    #[test]
    fn figures_of_one_name_share_a_scale_that_includes_their_limit() {
        let result = sample();
        let drawn = Vec::from_iter(plots(&result.stages[1]).iter().map(Plot::render));
        let [throughput, latency] = drawn.as_slice() else {
            panic!("{drawn:?}");
        };
        for part in [
            ">link: kvm-a to kvm-b<",
            "width=\"17.3%\"",
            "width=\"74.0%\"",
            ">480 MiB/s<",
        ] {
            assert!(throughput.contains(part), "{part} {throughput}");
        }
        for part in [
            ">kvm-b · limit 20.0 ms<",
            "x1=\"47.7%\"",
            "class=\"warning\"",
        ] {
            assert!(latency.contains(part), "{part} {latency}");
        }
        assert!(plots(&result.stages[2]).is_empty());
    }

    #[test]
    fn zero_and_negative_values_give_short_bars() {
        let check = |value| Check::passed("lease", "").with(Figure::seconds("margin", value));
        let stage = Stage::new(StageName::Failures, 1.0, vec![check(0.0), check(-9.0)]);
        let drawn = plots(&stage)[0].render();
        assert_eq!(drawn.matches("width=\"0.5%\"").count(), 2, "{drawn}");
    }
}
