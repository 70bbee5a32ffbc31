//! Runs checks that only need processor time while the tests wait for processes, which saves a third of a run.

use std::fs::File;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use crate::report::now;
use crate::{Outcome, Result, at, run};

/// Runs its arguments as a command. Then it writes into the file that is called like the shell how much processor time
/// the command took, with all that it started. The standard library cannot ask for that.
const TIMED: &str = r#""$@"; code=$?; times >"$0"; exit $code"#;

/// A check that runs beside the tests: its name, and the arguments of `xtask` that run it.
pub(crate) type Step = (&'static str, Vec<String>);

/// The result of such a check.
pub(crate) struct Ended {
    pub(crate) name: &'static str,
    /// How long it took. That is longer than it takes alone, since it only gets what the tests leave.
    pub(crate) took: Duration,
    /// How long one core would have worked for it; `None` if that is unknown.
    pub(crate) worked: Option<Duration>,
    pub(crate) outcome: Outcome,
    /// Its whole output, in order.
    pub(crate) said: String,
}

/// Runs `steps` one after the other in a thread. The receiver gets each result when it is there.
pub(crate) fn start(steps: Vec<Step>) -> mpsc::Receiver<Ended> {
    let (sender, ended) = mpsc::channel();
    std::thread::spawn(move || {
        for (name, words) in steps {
            let begun = now();
            let (outcome, said, worked) = match quietly(name, &words) {
                Ok((ok, said, worked)) => (Ok(ok), said, worked),
                Err(why) => (Err(why), String::new(), None),
            };
            let took = begun.elapsed();
            let step = Ended {
                name,
                took,
                worked,
                outcome,
                said,
            };
            if sender.send(step).is_err() {
                return;
            }
        }
    });
    ended
}

/// Runs `xtask WORDS` with the lowest priority; returns whether it passed, its output, and its processor time.
fn quietly(name: &str, words: &[String]) -> Result<(bool, String, Option<Duration>)> {
    let log = run::target_dir().join(format!("{}.log", name.replace(' ', "-")));
    let told = at(&log);
    let file = File::create(&log).map_err(told)?;
    // With SCHED_IDLE, a process of a test that wakes up gets the core at once, so the tests keep their timing.
    let mut command = Command::new("chrt");
    let times = log.with_extension("times");
    command.args(["--idle", "0", "sh", "-c", TIMED]);
    command.arg(&times).arg(run::own_program()).args(words);
    command.stdout(file.try_clone().map_err(told)?).stderr(file);
    let ok = run::passes(&mut command)?;
    let said = std::fs::read(&log).map_err(told)?;
    let times = std::fs::read_to_string(&times).unwrap_or_default();
    let said = String::from_utf8_lossy(&said).into_owned();
    Ok((ok, said, worked(&times)))
}

/// The processor time of the shell's children as its `times` tells it: the second line has that of programs and that of
/// the kernel, like `1m2.34s 0m5.6s`.
fn worked(times: &str) -> Option<Duration> {
    let seconds = |word: &str| {
        let (minutes, seconds) = word.strip_suffix('s')?.split_once('m')?;
        Some(minutes.parse::<f64>().ok()? * 60.0 + seconds.parse::<f64>().ok()?)
    };
    let both = times.lines().nth(1)?.split_whitespace();
    Duration::try_from_secs_f64(both.map(seconds).sum::<Option<f64>>()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_work_of_a_check_is_that_of_programs_and_kernel() {
        let times = "0m0.010000s 0m0.020000s\n1m2.250000s 0m5.500000s\n";
        assert_eq!(worked(times), Some(Duration::from_millis(67_750)));
        assert_eq!(worked(""), None);
        assert_eq!(worked("0m0.01s 0m0.02s\n1m2,25s 0m5,5s\n"), None);
    }

    #[test]
    fn the_shell_tells_the_work_and_keeps_the_exit_code() {
        let dir = test_common::TestDir::new("beside");
        let times = dir.join("times");
        let mut command = Command::new("sh");
        command.args(["-c", TIMED]).arg(&times);
        let status = command.args(["sh", "-c", "exit 3"]).status().unwrap();
        assert_eq!(status.code(), Some(3));
        assert!(worked(&std::fs::read_to_string(times).unwrap()).is_some());
    }
}
