//! What a cell has cost, and whether that is acceptable. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cell::Cell;

pub(super) const TITLES: [&str; 7] = [
    "cell",
    "result",
    "warnings",
    "pause",
    "reboots",
    "commands",
    "two copies",
];
pub(super) const PASSED: &str = "ok";

#[derive(Clone, Default)]
pub(super) struct Outcome {
    /// The longest time between two acknowledged writes.
    pub(super) pause: Duration,
    pub(super) reboots: u64,
    pub(super) takeovers: u64,
    pub(super) lossy_views: u64,
    pub(super) commands: usize,
    /// From the end of the fault until both replicas were in sync for good.
    pub(super) two_copies: Option<Duration>,
    /// The ids of the problems that the hosts reported during the fault.
    pub(super) warnings: BTreeSet<String>,
    pub(super) lost_writes: usize,
    pub(super) io_errors: usize,
    pub(super) has_run_twice: bool,
    /// It has booted on its host although its administrator had destroyed it there.
    pub(super) has_come_back: bool,
    /// Why the trial ended early.
    pub(super) error: Option<String>,
}

impl Outcome {
    pub(super) fn failures(&self, cell: &Cell) -> Vec<&str> {
        let excused = self.lossy_views
            + if cell.may_fail_over() {
                self.takeovers
            } else {
                0
            };
        let rules = [
            (self.lost_writes > 0, "LOST WRITES"),
            (self.has_run_twice, "RAN TWICE"),
            (self.io_errors > 0, "I/O errors"),
            (self.has_come_back, "booted after `virsh destroy`"),
            // Two things at once may cost a reboot, or a command that `status` names.
            (
                self.reboots > excused && cell.second.is_none(),
                "needless reboot",
            ),
            (
                self.commands > 0 && cell.second.is_none(),
                "needed a command",
            ),
        ];
        let broken = rules
            .into_iter()
            .filter_map(|(is_broken, name)| is_broken.then_some(name));
        broken.chain(self.error.as_deref()).collect()
    }

    /// A value for each of the [`TITLES`].
    pub(super) fn row(&self, cell: &Cell) -> [String; 7] {
        let seconds = |time: Duration| format!("{:.1} s", time.as_secs_f64());
        [
            cell.to_string(),
            match &self.failures(cell)[..] {
                [] => PASSED.to_owned(),
                failures => format!("FAILED: {}", failures.join("; ").replace('\n', " ")),
            },
            Vec::from_iter(self.warnings.iter().map(String::as_str)).join(" "),
            seconds(self.pause),
            self.reboots.to_string(),
            self.commands.to_string(),
            self.two_copies.map_or("never".to_owned(), seconds),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_due_takeover_or_a_lossy_view_excuses_a_reboot() {
        for (name, takeovers, lossy_views, passes) in [
            ("link-a/gone/30", 1, 0, true),
            ("link-a/gone/30", 0, 0, false),
            ("link-a/gone/1", 1, 0, false),
            ("switch/gone/30", 1, 0, false),
            ("data-a/gone/30", 0, 1, true),
        ] {
            let outcome = Outcome {
                reboots: 1,
                takeovers,
                lossy_views,
                ..Outcome::default()
            };
            let cell = &Cell::select(&[name.to_owned()])[0];
            assert_eq!(outcome.failures(cell).is_empty(), passes, "{name}");
        }
    }
}
