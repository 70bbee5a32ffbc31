//! The results on links as values, and their tables and plot.

use testkit::report::figures::{Quartiles, grouped, percentile, ratio, short};
use testkit::report::plot::{self, Bar, Colour, Panel};
use testkit::report::section;

use super::cases::{Case, Content, Work};
use super::guest::COMMIT_PAUSE;
use crate::cases::Server;
use crate::options::Options;
use crate::report::{Report, conditions};

/// One pass of a series.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// MiB/s of large writes.
    pub(super) writes: Option<f64>,
    /// MiB/s of a resync.
    pub(super) resync: Option<f64>,
    pub(super) commit_ms: Vec<f64>,
}

type Rate = fn(&Sample) -> Option<f64>;
const RATES: [(&str, Rate); 2] = [("large writes", |it| it.writes), ("resync", |it| it.resync)];

pub(super) type Series = crate::series::Series<Case, Sample>;

impl Series {
    pub(super) fn site(&self) -> (Server, usize) {
        (self.route.0, self.build)
    }

    fn commits(&self) -> Vec<f64> {
        Vec::from_iter(self.samples.iter().flat_map(|it| &it.commit_ms).copied())
    }

    /// The percentile of each pass.
    fn commit_ms(&self, percent: usize) -> Quartiles {
        self.quartiles(|sample| percentile(&sample.commit_ms, percent))
    }

    fn labels(&self, builds: &[String]) -> Vec<String> {
        vec![self.name.into(), self.case.title.into(), self.label(builds)]
    }

    fn bar(&self, label: &str, value: f64) -> Bar {
        Bar {
            label: format!("{label}: {}", self.route),
            value,
            colour: if self.route.0.is_twinblk() {
                Colour::Blue
            } else {
                Colour::Grey
            },
        }
    }
}

/// Everything that was measured at one rate.
pub(super) struct Link {
    pub(super) name: String,
    pub(super) mbit: u64,
    pub(super) volume_mib: usize,
    pub(super) series: Vec<Series>,
}

impl Link {
    /// The series with commits, or those without.
    fn with_commits(&self, has_commits: bool) -> impl Iterator<Item = &Series> {
        self.series
            .iter()
            .filter(move |it| it.commits().is_empty() != has_commits)
    }

    /// A rate as a share of the link's, if the series has it.
    fn share(&self, series: &Series, rate: Rate) -> Option<Quartiles> {
        let rates: Vec<f64> = series.samples.iter().map(rate).collect::<Option<_>>()?;
        Some(Quartiles::of(
            rates.iter().map(|it| it / mib_per_second(self.mbit)),
        ))
    }

    fn share_cell(&self, series: &Series, rate: Rate) -> String {
        self.share(series, rate)
            .map_or_else(String::new, |it| it.show(ratio))
    }

    fn throughput(&self, builds: &[String]) -> String {
        let row = |series: &Series| {
            let mut row = series.labels(builds);
            row.extend(RATES.map(|it| self.share_cell(series, it.1)));
            row
        };
        let head = ["case", "data", "route", RATES[0].0, RATES[1].0];
        let note = format!(
            "Bytes of the volume as a share of the link's rate, of which TCP can carry 0.956. Large writes have 1 MiB, \
             at depth 4. Volumes have {} MiB.",
            self.volume_mib
        );
        let rows = self.with_commits(false).map(row);
        section(&format!("{}: throughput", self.name), &note, &head, 3, rows)
    }

    fn commits(&self, builds: &[String]) -> String {
        let row = |series: &Series| {
            let (mut row, all) = (series.labels(builds), series.commits());
            row.extend([50, 99].map(|it| series.commit_ms(it).show(short)));
            row.extend([99, 100].map(|it| short(percentile(&all, it))));
            row.push(grouped(all.len() as f64));
            row.push(self.share_cell(series, |it| it.writes.or(it.resync)));
            row
        };
        let head = [
            "case",
            "a commit",
            "route",
            "median",
            "p99",
            "p99 of all",
            "longest",
            "commits",
            "share of the stream",
        ];
        let note = format!(
            "Milliseconds for a write of 4 KiB and a flush, with {} ms between two commits. *Median* and *p99* are \
             those of a pass; the next three columns are of all passes together. Of fewer than 100 commits, the p99 is \
             the longest. The last column is the share of the link that the stream or resync had meanwhile.",
            COMMIT_PAUSE.as_millis()
        );
        let rows = self.with_commits(true).map(row);
        section(&format!("{}: commits", self.name), &note, &head, 3, rows)
    }

    fn panels(&self) -> [Panel; 2] {
        // Zeroes hardly need the link, and their bars would dwarf the others.
        let is_shown = |it: &&Series| {
            it.build == 0
                && !it.name.starts_with("protocols")
                && it.case.work != Work::Image(Content::Zeroes)
        };
        let mut shares = Vec::new();
        for (what, rate) in RATES {
            for series in self.with_commits(false).filter(is_shown) {
                let label = format!("{what} of {}", series.case.title);
                shares.extend(
                    self.share(series, rate)
                        .map(|it| series.bar(&label, it.median)),
                );
            }
        }
        let p99 = |it: &Series| it.bar(it.case.title, percentile(&it.commits(), 99));
        [
            Panel {
                title: format!("Throughput as a share of {} (longer is better)", self.name),
                number: ratio,
                marks_one: true,
                bars: shares,
            },
            Panel {
                title: format!(
                    "99th percentile of a commit at {}, in ms (shorter is better)",
                    self.name
                ),
                number: short,
                marks_one: false,
                bars: self.with_commits(true).filter(is_shown).map(p99).collect(),
            },
        ]
    }
}

pub(super) fn mib_per_second(mbit: u64) -> f64 {
    mbit as f64 * 1e6 / 8.0 / f64::from(1 << 20)
}

/// The plot is of the first link.
pub(super) fn of(links: &[Link], busy: u64, options: &Options) -> Report {
    let builds = options.build_names();
    let tables = links
        .iter()
        .flat_map(|it| [it.throughput(&builds), it.commits(&builds)]);
    let markdown = format!(
        "# Benchmarks on a link\n{}{}\nThe hosts are network namespaces, and their link is shaped by tbf, with CUBIC. \
         twinblk uses TLS, and the mirror does not. The root filesystem is a sample of {}.\n",
        String::from_iter(tables),
        conditions(busy, options),
        options.rootfs.display(),
    );
    Report {
        name: "link",
        markdown,
        svg: plot::svg(&links[0].panels()),
    }
}
