//! Summaries of measurements, and how they are printed.

use std::cmp::Ordering;

pub struct Quartiles {
    lower: f64,
    pub median: f64,
    upper: f64,
}

impl Quartiles {
    /// There must be at least one value.
    pub fn of(values: impl Iterator<Item = f64>) -> Self {
        let mut values = Vec::from_iter(values);
        values.sort_by(f64::total_cmp);
        let last = values.len() - 1;
        let [lower, median, upper] = [1, 2, 3].map(|nr| {
            let (below, above) = (values[last * nr / 4], values[(last * nr).div_ceil(4)]);
            below + (above - below) * (last * nr % 4) as f64 / 4.0
        });
        Self {
            lower,
            median,
            upper,
        }
    }

    pub fn show(&self, number: fn(f64) -> String) -> String {
        let [lower, median, upper] = [self.lower, self.median, self.upper].map(number);
        format!("{median} ({lower}–{upper})")
    }
}

pub fn ratio(value: f64) -> String {
    format!("{value:.2}")
}

/// Two or three significant digits, for figures that range from tenths to hundreds.
pub fn short(value: f64) -> String {
    match value {
        ..0.995 => format!("{value:.2}"),
        0.995..9.95 => format!("{value:.1}"),
        _ => grouped(value),
    }
}

/// The least of the values that at least `percent` of them do not exceed; `None` if there are none.
pub fn nearest_rank<T: Copy + PartialOrd>(values: &[T], percent: usize) -> Option<T> {
    let mut values = values.to_vec();
    values.sort_by(|a, b| a.partial_cmp(b).unwrap_or(Ordering::Equal));
    let rank = (values.len() * percent).div_ceil(100).max(1);
    values.get(rank - 1).copied()
}

/// Like [`nearest_rank`]; NaN if there are no values.
pub fn percentile(values: &[f64], percent: usize) -> f64 {
    nearest_rank(values, percent).unwrap_or(f64::NAN)
}

/// A whole number with its thousands separated.
pub fn grouped(value: f64) -> String {
    let mut text = format!("{value:.0}");
    for at in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quartiles_lie_between_the_neighbouring_values() {
        let shown = |values: &[f64]| Quartiles::of(values.iter().copied()).show(ratio);
        assert_eq!(shown(&[7.0]), "7.00 (7.00–7.00)");
        assert_eq!(shown(&[4.0, 1.0, 3.0, 2.0]), "2.50 (1.75–3.25)");
        assert_eq!(shown(&[1.0, 2.0, 900.0, 4.0, 3.0]), "3.00 (2.00–4.00)");
    }

    #[test]
    fn the_99th_percentile_of_fewer_than_100_values_is_the_greatest() {
        let p99 = |count: u32| percentile(&Vec::from_iter((1..=count).rev().map(f64::from)), 99);
        assert_eq!([1, 99, 100, 1000].map(p99), [1.0, 99.0, 99.0, 990.0]);
        assert!(p99(0).is_nan());
    }

    #[test]
    fn a_short_figure_has_two_or_three_digits() {
        assert_eq!(
            [0.604, 0.996, 4.25001, 9.96, 554.2].map(short),
            ["0.60", "1.0", "4.3", "10", "554"]
        );
    }

    #[test]
    fn thousands_are_separated() {
        assert_eq!(
            [999.4, 999.6, 1_234_567.0].map(grouped),
            ["999", "1,000", "1,234,567"]
        );
    }
}
