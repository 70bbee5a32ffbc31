//! Writes samples in Prometheus' text format 0.0.4, which wants all samples of one metric together.

use std::cell::RefCell;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use twinblk_api::{LatencyStatus, Metric};

/// Upper bounds of the histogram buckets, as powers of two in microseconds: from 32 µs to 8.4 s. Their counts are exact,
/// since latencies are counted at four times this resolution.
const BUCKETS: RangeInclusive<u32> = 5..=23;

/// The text of the samples that `fill` adds.
pub(super) fn collect(fill: impl FnOnce(&Series<'_>)) -> String {
    let families = RefCell::default();
    fill(&Series {
        families: &families,
        labels: Vec::new(),
    });
    families.take().into_iter().map(|(_, text)| text).collect()
}

/// Adds samples that have the same labels.
#[derive(Clone)]
pub(super) struct Series<'a> {
    /// The name and the text of each metric, in the order of their first samples.
    families: &'a RefCell<Vec<(&'static str, String)>>,
    labels: Vec<String>,
}

impl Series<'_> {
    /// The same with a further label.
    pub(super) fn with(&self, label: &str, value: impl ToString) -> Self {
        let mut series = self.clone();
        series
            .labels
            .push(format!("{label}=\"{}\"", escaped(&value.to_string())));
        series
    }

    pub(super) fn put(&self, name: &'static str, value: impl fmt::Display) {
        self.put_part(name, "", &value);
    }

    /// An unknown value has no sample.
    pub(super) fn known(&self, name: &'static str, value: Option<impl fmt::Display>) {
        if let Some(value) = value {
            self.put(name, value);
        }
    }

    pub(super) fn flag(&self, name: &'static str, value: impl Into<Option<bool>>) {
        self.known(name, value.into().map(u8::from));
    }

    /// One sample for each of `all`, of which that of `is` is 1.
    pub(super) fn states<S: fmt::Display + PartialEq>(&self, name: &'static str, all: &[S], is: S) {
        for state in all {
            self.with("state", state).flag(name, *state == is);
        }
    }

    pub(super) fn histogram(&self, name: &'static str, counted: &LatencyStatus) {
        for bound in BUCKETS.map(|power| Duration::from_micros(1 << power).as_secs_f64()) {
            let within = counted.buckets.iter().filter(|(below, _)| *below <= bound);
            let count: u64 = within.map(|(_, count)| count).sum();
            self.with("le", bound).put_part(name, "_bucket", &count);
        }
        self.with("le", "+Inf")
            .put_part(name, "_bucket", &counted.count);
        self.put_part(name, "_sum", &counted.sum_seconds);
        self.put_part(name, "_count", &counted.count);
    }

    fn put_part(&self, name: &'static str, suffix: &str, value: &dyn fmt::Display) {
        let line = match self.labels.is_empty() {
            true => format!("{name}{suffix} {value}\n"),
            false => format!("{name}{suffix}{{{}}} {value}\n", self.labels.join(",")),
        };
        let mut families = self.families.borrow_mut();
        if let Some((_, text)) = families.iter_mut().find(|(known, _)| *known == name) {
            return text.push_str(&line);
        }
        let metric = Metric::named(name).expect("a test has them all in the list");
        let (help, kind) = (metric.help, metric.kind.word());
        let head = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        families.push((name, head + &line));
    }
}

/// The value of a label.
pub(super) fn escaped(value: &str) -> String {
    let quoted = value.replace('\\', r"\\").replace('"', "\\\"");
    quoted.replace('\n', r"\n")
}
