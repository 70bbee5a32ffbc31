//! The output of `twinadm demo`, which injects a fault into a local cluster while a client writes. The *story* is one
//! line for each event. The *verdict* compares both disks with the client's journal of acknowledged writes: PASS or
//! FAIL.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::Serialize;
use testkit::cluster::DISK_LEN;
use testkit::error::TestError;
use testkit::verdict::Verdict;
use twinblk_api::{Code, ErrorReport};

use crate::cli::demo::Fault;
use crate::context::clock::now;
use crate::render::message::{error_json, error_text};

/// Longest time that the fast timing profile promises from a failure until the volume is served again. It is the sum of
/// the peer's wait for the old Primary's lease (650 ms from the last heartbeat), one round of voting with two fsyncs,
/// and the delay of the client, which notices after 300 ms and tries both nodes in turn.
const TAKEOVER_BOUND: Duration = Duration::from_millis(1500);

/// What the fault did to the client's writes.
#[derive(Clone, Debug)]
pub(super) struct Outage {
    /// Time from the fault to the first write that the other node acknowledged; `None` if the fault forces no takeover.
    pub(super) takeover: Option<Duration>,
    /// Longest time without an acknowledgement since the fault.
    pub(super) stall: Duration,
    /// Bytes that the resync after the fault has copied.
    pub(super) resynced: u64,
}

/// How a run ended.
#[derive(Clone, Debug)]
pub(super) struct Outcome {
    pub(super) fault: Fault,
    pub(super) seed: u64,
    pub(super) verdict: Verdict,
    pub(super) outage: Outage,
    /// Duration of the whole run.
    pub(super) wall: Duration,
    /// The directory of the run, if it was kept.
    pub(super) dir: Option<PathBuf>,
    /// One bit was flipped on purpose (`--corrupt`).
    pub(super) corrupted: bool,
}

/// Schema of [`Summary`]; within `/1` fields are only added.
const SCHEMA: &str = "twinblk.demo/1";

/// The verdict as JSON.
#[derive(Serialize)]
struct Summary<'a> {
    schema: &'a str,
    verdict: &'a str,
    fault: String,
    seed: u64,
    acknowledged: u64,
    sent: u64,
    lost: u64,
    damaged: u64,
    errors: u64,
    reads: u64,
    stale_reads: u64,
    identical: bool,
    digests: &'a [String],
    takeover_seconds: Option<f64>,
    takeover_bound_seconds: f64,
    stall_seconds: f64,
    resynced_bytes: u64,
    size_bytes: u64,
    seconds: f64,
    corrupted: bool,
    dir: Option<String>,
}

/// Prints story and verdict on stdout. With `json` the story goes to stderr, and stdout gets the verdict as
/// JSON.
pub(super) struct Reporter {
    json: bool,
    /// The command that the user typed, without its options.
    typed: String,
    begun: Instant,
}

impl Reporter {
    pub(super) fn new(json: bool, typed: String) -> Self {
        Self {
            json,
            typed,
            begun: now(),
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        now().saturating_duration_since(self.begun)
    }

    /// Prints one line of the story.
    pub(super) fn say(&mut self, words: &str) {
        self.line(&format!("{:>5.1}s  {words}", self.elapsed().as_secs_f64()));
    }

    /// Prints the verdict, and what to try next.
    pub(super) fn verdict(&mut self, outcome: &Outcome) {
        let text = format!("\n{}{}", table(outcome), next(outcome, &self.typed));
        for line in text.lines() {
            self.line(line);
        }
        if self.json
            && let Ok(text) = serde_json::to_string(&summary(outcome))
        {
            print(&mut io::stdout().lock(), &text);
        }
    }

    /// Reports that there is no verdict; returns the exit code.
    pub(super) fn failed(&mut self, error: &TestError) -> u8 {
        let what = "the demo ended before its verdict";
        let mut report = Code::DemoUnfinished.error(what, error.to_string());
        if matches!(error, TestError::NoProgram { .. }) {
            // Nothing has run, so there are no logs to point to.
            let install = "install twinblk, which has the daemons, in the same way as twinblk-tools: by apt or by cargo";
            report = report.next(install);
        }
        print(&mut io::stderr().lock(), self.error(&report).trim_end());
        report.exit
    }

    /// The text of an error: with `json` in JSON, as of every other verb.
    fn error(&self, report: &ErrorReport) -> String {
        match self.json {
            true => error_json(report),
            false => error_text(report),
        }
    }

    fn line(&mut self, text: &str) {
        if self.json {
            print(&mut io::stderr().lock(), text);
        } else {
            print(&mut io::stdout().lock(), text);
        }
    }
}

/// Prints a line, and ignores errors: the reader may be gone (`twinadm demo | head`), and the exit code still
/// shows the verdict.
fn print(stream: &mut impl Write, text: &str) {
    drop(writeln!(stream, "{text}").and_then(|()| stream.flush()));
}

fn summary(outcome: &Outcome) -> Summary<'_> {
    let (verdict, outage) = (&outcome.verdict, &outcome.outage);
    Summary {
        schema: SCHEMA,
        verdict: word(outcome),
        fault: outcome.fault.to_string(),
        seed: outcome.seed,
        acknowledged: verdict.acknowledged,
        sent: verdict.sent,
        lost: verdict.lost,
        damaged: verdict.damaged,
        errors: verdict.errors,
        reads: verdict.reads,
        stale_reads: verdict.stale_reads,
        identical: verdict.identical(),
        digests: &verdict.digests,
        takeover_seconds: outage.takeover.map(|takeover| takeover.as_secs_f64()),
        takeover_bound_seconds: TAKEOVER_BOUND.as_secs_f64(),
        stall_seconds: outage.stall.as_secs_f64(),
        resynced_bytes: outage.resynced,
        size_bytes: DISK_LEN,
        seconds: outcome.wall.as_secs_f64(),
        corrupted: outcome.corrupted,
        dir: outcome.dir.as_ref().map(|dir| dir.display().to_string()),
    }
}

fn word(outcome: &Outcome) -> &'static str {
    if outcome.verdict.passed() {
        "PASS"
    } else {
        "FAIL"
    }
}

/// The verdict as a table. Pure.
fn table(outcome: &Outcome) -> String {
    let verdict = &outcome.verdict;
    let row = |left: &str, count: u64, right: &str, found: &str| {
        let count = grouped(count);
        format!("        {left:<20}{count:>14}    {right:<20}{found:>8}\n")
    };
    let same = if verdict.identical() { "yes" } else { "NO" };
    row(
        "acknowledged writes",
        verdict.acknowledged,
        "missing on a disk",
        &grouped(verdict.lost),
    ) + &row(
        "reads",
        verdict.reads,
        "that gave old data",
        &grouped(verdict.stale_reads),
    ) + &row("I/O errors", verdict.errors, "both disks identical", same)
        + &format!(" {}   {}\n", word(outcome), sentence(outcome))
}

/// The result in one sentence. Pure.
fn sentence(outcome: &Outcome) -> String {
    if !outcome.verdict.passed() {
        let found = mistakes(&outcome.verdict).join("; ");
        return match outcome.corrupted {
            true => format!("{found} (one bit was flipped on purpose, and was found)"),
            false => found,
        };
    }
    let (outage, bound) = (&outcome.outage, TAKEOVER_BOUND.as_secs_f64());
    match outage.takeover.map(|takeover| takeover.as_secs_f64()) {
        Some(takeover) if takeover <= bound => format!(
            "nothing was lost; {takeover:.2} s without the disk (fast timing; about 3 s by default)"
        ),
        Some(takeover) => format!(
            "nothing was lost, but slow: {takeover:.2} s without the disk, {bound:.1} s at most on an idle machine"
        ),
        None => format!(
            "nothing was lost; no write waited longer than {:.2} s",
            outage.stall.as_secs_f64()
        ),
    }
}

/// What made a run fail, each with its count.
fn mistakes(verdict: &Verdict) -> Vec<String> {
    let counted = [
        (verdict.lost, "acknowledged writes missing"),
        (
            verdict.damaged,
            "blocks with data that was never written there",
        ),
        (verdict.stale_reads, "reads of old data"),
        (verdict.errors, "I/O errors"),
    ];
    let counted = counted.into_iter().filter(|(count, _)| *count > 0);
    let mut found: Vec<String> = counted
        .map(|(count, what)| format!("{what}: {}", grouped(count)))
        .collect();
    if !verdict.identical() {
        found.push("the disks differ".to_owned());
    }
    if verdict.acknowledged == 0 {
        found.push("no write was acknowledged".to_owned());
    }
    found
}

/// Commands to try next. Pure.
fn next(outcome: &Outcome, typed: &str) -> String {
    let again = match outcome.fault {
        Fault::Kill => format!("{typed} --seed {}", outcome.seed),
        fault => format!("{typed} --fault {fault} --seed {}", outcome.seed),
    };
    let other = match outcome.fault {
        Fault::Partition => (
            "reboot the switch instead:",
            format!("{typed} --fault switch"),
        ),
        Fault::Switch => ("kill a host instead:", typed.to_owned()),
        _ => (
            "cut the network instead:",
            format!("{typed} --fault partition"),
        ),
    };
    let mut steps = vec![
        other,
        ("see it find a lost write:", format!("{typed} --corrupt")),
        (
            "a cluster to play with:",
            "the manual's trying.md, \"A cluster by hand\"".to_owned(),
        ),
        ("the same choices again:", again),
    ];
    if let Some(dir) = &outcome.dir {
        steps.insert(0, ("disks, logs and records:", dir.display().to_string()));
    }
    let lines = steps.iter().enumerate().map(|(index, (what, how))| {
        let head = if index == 0 { "next" } else { "" };
        format!("{head:>6}  {what:<27}{how}\n")
    });
    format!("\n{}", lines.collect::<String>())
}

/// A number with its digits in groups of three, such as `48 211`.
pub(super) fn grouped(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{} {:03}", grouped(number / 1000), number % 1000),
    }
}

/// A size such as `18.2 MiB`.
pub(super) fn mebibytes(bytes: u64) -> String {
    let tenths = bytes.saturating_mul(10) >> 20;
    format!("{}.{} MiB", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(lost: u64, digests: [&str; 2]) -> Outcome {
        Outcome {
            fault: Fault::Kill,
            seed: 4711,
            verdict: Verdict {
                sent: 48_300,
                acknowledged: 48_211,
                lost,
                reads: 6_000,
                digests: digests.map(str::to_owned).to_vec(),
                ..Verdict::default()
            },
            outage: Outage {
                takeover: Some(Duration::from_millis(740)),
                stall: Duration::from_millis(760),
                resynced: 19_083_264,
            },
            wall: Duration::from_secs(12),
            dir: None,
            corrupted: false,
        }
    }

    #[test]
    fn a_pass_reads_as_one() {
        let outcome = outcome(0, ["5f0c1234aa", "5f0c1234aa"]);
        let expected = "        acknowledged writes         48 211    missing on a disk          0\n        \
             reads                        6 000    that gave old data         0\n        \
             I/O errors                       0    both disks identical     yes\n \
             PASS   nothing was lost; 0.74 s without the disk (fast timing; about 3 s by default)\n";
        assert_eq!(table(&outcome), expected);
        let json = serde_json::to_string(&summary(&outcome)).unwrap();
        assert!(json.starts_with(
            r#"{"schema":"twinblk.demo/1","verdict":"PASS","fault":"kill","seed":4711"#
        ));
    }

    /// A takeover that is slow because the machine is busy is not a failure.
    #[test]
    fn a_slow_takeover_is_a_pass_that_says_so() {
        let mut slow = outcome(0, ["aa", "aa"]);
        slow.outage.takeover = Some(Duration::from_millis(1620));
        let text = table(&slow);
        assert!(
            text.contains(" PASS   nothing was lost, but slow: 1.62 s without the disk, 1.5 s")
        );
        assert!(!text.contains("FAIL") && !text.contains("NO"), "{text}");
    }

    #[test]
    fn a_loss_or_a_difference_reads_as_a_fail() {
        let lost = table(&outcome(3, ["aa", "aa"]));
        assert!(
            lost.contains(" FAIL   acknowledged writes missing: 3\n"),
            "{lost}"
        );
        let mut flipped = outcome(1, ["aa", "bb"]);
        flipped.corrupted = true;
        let text = table(&flipped);
        assert!(text.contains("both disks identical      NO\n"), "{text}");
        assert!(
            text.contains(
                "acknowledged writes missing: 1; the disks differ (one bit was flipped on purpose"
            ),
            "{text}"
        );
    }

    #[test]
    fn what_comes_next_can_be_typed() {
        let mut outcome = outcome(0, ["aa", "aa"]);
        let text = next(&outcome, "cargo xtask demo");
        assert!(
            text.contains(
                "  next  cut the network instead:   cargo xtask demo --fault partition\n"
            ),
            "{text}"
        );
        outcome.fault = Fault::Partition;
        outcome.dir = Some("/tmp/x".into());
        let text = next(&outcome, "twinadm demo");
        assert!(
            text.contains("twinadm demo --fault partition --seed 4711\n"),
            "{text}"
        );
        assert!(
            text.contains("  next  disks, logs and records:   /tmp/x\n"),
            "{text}"
        );
    }

    #[test]
    fn an_error_is_json_where_the_verdict_would_be() {
        let report = Code::DemoUnfinished.error("it ended", "no disk");
        let text = |json| Reporter::new(json, String::new()).error(&report);
        let value: serde_json::Value = serde_json::from_str(&text(true)).unwrap();
        assert_eq!(value["error"]["id"], "E1008");
        assert!(text(false).starts_with("error[E1008]: it ended\n"));
    }

    #[test]
    fn numbers_are_grouped_by_three() {
        assert_eq!(
            [0, 999, 1000, 1_234_567].map(grouped),
            ["0", "999", "1 000", "1 234 567"]
        );
        assert_eq!(mebibytes(19_083_264), "18.1 MiB");
    }
}
