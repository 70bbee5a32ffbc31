//! What was measured, and on what: the commit, the machine, and how busy it was.

use std::fs;
use std::process::Command;
use std::time::Duration;

use crate::clock::pause;
use crate::process::output;
use crate::scratch::system;

/// Clock ticks of all cores since boot.
#[derive(Clone, Copy, Debug)]
pub struct Ticks {
    all: u64,
    idle: u64,
}

impl Ticks {
    pub fn now() -> Self {
        Self::of(&read("/proc/stat"))
    }

    /// From the first line of `/proc/stat`, see proc_stat(5). A core that waits for a disk is idle.
    fn of(stat: &str) -> Self {
        let line = stat.lines().next().unwrap_or_default();
        let fields: Vec<u64> = line.split_whitespace().flat_map(str::parse).collect();
        Self {
            all: fields.iter().take(8).sum(),
            idle: fields.iter().skip(3).take(2).sum(),
        }
    }

    /// In how many of a hundred ticks since `before` the cores had work.
    pub fn busy_since(self, before: Self) -> u64 {
        let all = self.all.saturating_sub(before.all).max(1);
        100 - 100 * self.idle.saturating_sub(before.idle).min(all) / all
    }
}

/// The percentage of the machine that other programs use during `time`, in which nothing is measured.
pub fn busy_percent(time: Duration) -> u64 {
    let before = Ticks::now();
    pause(time);
    Ticks::now().busy_since(before)
}

/// The processors and the kernel.
pub fn describe() -> String {
    let cpu = read("/proc/cpuinfo");
    let model = cpu.lines().find_map(|line| line.strip_prefix("model name"));
    format!(
        "{} cores of {}, Linux {}",
        std::thread::available_parallelism().map_or(1, usize::from),
        model
            .unwrap_or("unknown CPU")
            .trim_start_matches([' ', '\t', ':']),
        read("/proc/sys/kernel/osrelease").trim()
    )
}

/// The commit of the tree that `docs` is in, and what else sets these programs apart from a release of it.
pub fn code() -> String {
    let git = |words: &[&str]| {
        let mut git = Command::new("git");
        git.args(["-C", env!("CARGO_MANIFEST_DIR")]).args(words);
        Some(output(&mut git, "").ok()?.trim().to_owned())
    };
    let mut text = git(&["rev-parse", "--short=10", "HEAD"]).unwrap_or("unknown".to_owned());
    let changes = git(&["status", "--porcelain"]);
    if changes.is_some_and(|it| !it.is_empty()) {
        text += " with changes";
    }
    if cfg!(debug_assertions) {
        text += ", debug build";
    }
    text
}

/// Raises the priority of the calling thread and of its future threads and children, if that is allowed, so that other
/// programs on the machine do not distort the figures.
pub fn go_first() {
    system(&format!("renice -n -15 -p {}", std::process::id()), &[]).ok();
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_that_waits_for_a_disk_is_not_busy() {
        let before = Ticks::of("cpu  100 0 100 700 100 0 0 0 0 0\ncpu0 1 2 3");
        let after = Ticks::of("cpu  150 0 125 715 110 0 0 0 50 0\n");
        assert_eq!(after.busy_since(before), 75);
    }
}
