//! The result of `twinadm qualify`, as it is printed, stored as JSON, and shown by the console. A run has stages, a
//! stage has checks, and a check has a verdict and measured figures.
//!
//! The verdict of a stage or of the whole run is computed from its parts. Skipped checks count, so that a run beside a
//! drained host, which has made no failover, never passes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::hardware::Hardware;

/// Value of [`Qualification::schema`].
pub(super) const SCHEMA: &str = "twinblk.qualify/1";

/// The name of each [`Figure::throughput`].
pub(super) const THROUGHPUT: &str = "throughput";

/// The result of `twinadm qualify`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Qualification {
    /// `twinblk.qualify/1`; within `/1` fields are only added.
    pub schema: String,
    /// The worst verdict of the stages: `failed`, then `skipped` for an incomplete run, then `warning`.
    pub verdict: Verdict,
    /// Whether a requested check has not run. Results that version 0.4.0 has printed lack this.
    pub incomplete: Option<bool>,
    /// Name of the cluster.
    pub cluster: String,
    /// The host on which the command ran.
    pub node: String,
    /// When it began, in milliseconds since 1970.
    pub started_unix_millis: u64,
    /// How long it took.
    pub seconds: f64,
    /// Hardware and versions of the hosts.
    pub hosts: Vec<Hardware>,
    /// The stages, in the order in which they ran.
    pub stages: Vec<Stage>,
    /// Settings that the measurements suggest.
    pub suggestions: Vec<Suggestion>,
}

impl Qualification {
    /// Computes the verdicts of the stages and of the run from the checks. A stored result is judged again too, since
    /// version 0.4.0 has stored incomplete runs as passed.
    pub(crate) fn judged(mut self) -> Self {
        for stage in &mut self.stages {
            let mut checks = std::mem::take(&mut stage.checks);
            // Only results of version 0.4.0 lack this field.
            if self.incomplete.is_none() {
                checks.iter_mut().for_each(Check::upgrade);
            }
            *stage = Stage {
                earlier_run_unix_millis: stage.earlier_run_unix_millis,
                ..Stage::new(stage.name, stage.seconds, checks)
            };
        }
        // A cleanup can spoil a run, but proves nothing about the cluster.
        let stages = || self.stages.iter();
        let is_incomplete = stages().all(|stage| stage.name == StageName::Cleanup)
            || stages().any(Stage::is_incomplete);
        self.verdict = Verdict::worst(stages().map(|stage| stage.verdict), is_incomplete);
        self.incomplete = Some(is_incomplete);
        self
    }

    /// The checks of all stages that have this verdict.
    pub(crate) fn checks(&self, verdict: Verdict) -> impl Iterator<Item = &Check> {
        let all = self.stages.iter().flat_map(|stage| &stage.checks);
        all.filter(move |check| check.verdict == verdict)
    }
}

/// A part of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StageName {
    Readiness,
    Speed,
    Guest,
    Failures,
    PowerCut,
    Cleanup,
}

impl StageName {
    /// The name in the output and in `--only`.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Readiness => "readiness",
            Self::Speed => "speed",
            Self::Guest => "guest",
            Self::Failures => "failures",
            Self::PowerCut => "power-cut",
            Self::Cleanup => "cleanup",
        }
    }

    /// The id of the check without which this stage counts as incomplete; `None` if any check will do.
    const fn main_check(self) -> Option<&'static str> {
        match self {
            Self::Speed => Some("volume"),
            Self::Failures => Some("failover"),
            Self::PowerCut => Some("flushed-records"),
            Self::Readiness | Self::Guest | Self::Cleanup => None,
        }
    }
}

/// The result of one stage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Stage {
    pub name: StageName,
    /// The worst verdict of the checks; `skipped` if none has failed, but one that is not optional has not run.
    pub verdict: Verdict,
    /// How long it took.
    pub seconds: f64,
    pub checks: Vec<Check>,
    /// When its run began, if that was an earlier one whose finding still stands; absent if not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_run_unix_millis: Option<u64>,
}

impl Stage {
    pub(crate) fn new(name: StageName, seconds: f64, mut checks: Vec<Check>) -> Self {
        for check in &mut checks {
            // A check that asks for an action has not passed.
            if check.verdict == Verdict::Passed && check.next.is_some() {
                check.verdict = Verdict::Warning;
            }
        }
        let mut stage = Self {
            name,
            verdict: Verdict::Skipped,
            seconds,
            checks,
            earlier_run_unix_millis: None,
        };
        stage.verdict = Verdict::worst(
            stage.made().map(|check| check.verdict),
            stage.is_incomplete(),
        );
        stage
    }

    /// The checks that have run.
    pub(crate) fn made(&self) -> impl Iterator<Item = &Check> {
        self.checks
            .iter()
            .filter(|check| check.verdict != Verdict::Skipped)
    }

    /// Whether the stage's main check has not run, or a check that is not optional was skipped.
    pub(super) fn is_incomplete(&self) -> bool {
        let is_main = |check: &Check| self.name.main_check().is_none_or(|id| check.id == id);
        !self.made().any(is_main) || self.checks.iter().any(Check::is_missing)
    }
}

/// How a check, a stage or the run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    Passed,
    Warning,
    Failed,
    Skipped,
}

impl Verdict {
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Warning => "warning",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
        }
    }

    /// The worst of the verdicts. An incomplete run counts as `Skipped`, which is worse than a warning.
    fn worst(all: impl Iterator<Item = Self>, is_incomplete: bool) -> Self {
        let rank = |verdict: &Self| match verdict {
            Self::Passed => 0,
            Self::Warning => 1,
            Self::Skipped => 2,
            Self::Failed => 3,
        };
        let all = all.chain(is_incomplete.then_some(Self::Skipped));
        all.max_by_key(rank).unwrap_or(Self::Skipped)
    }
}

/// One thing that was tried or measured.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Check {
    /// A stable name, such as `live-migration`.
    pub id: String,
    /// The host, path or disk, such as `kvm-a to kvm-b, path 1`.
    pub subject: Option<String>,
    pub verdict: Verdict,
    /// It was skipped because the run did not ask for it, so the run is complete without it; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// What was seen, with the cause of a failure or the reason for skipping.
    pub message: String,
    /// What to do about it.
    pub next: Option<String>,
    pub figures: Vec<Figure>,
}

impl Check {
    pub(crate) fn passed(id: &str, message: impl Into<String>) -> Self {
        Self::new(id, Verdict::Passed, message.into())
    }

    pub(crate) fn warning(id: &str, message: impl Into<String>) -> Self {
        Self::new(id, Verdict::Warning, message.into())
    }

    pub(crate) fn failed(id: &str, message: impl Into<String>) -> Self {
        Self::new(id, Verdict::Failed, message.into())
    }

    pub(crate) fn skipped(id: &str, message: impl Into<String>) -> Self {
        Self::new(id, Verdict::Skipped, message.into())
    }

    /// A skipped check that the run was not asked for.
    pub(crate) fn optional(id: &str, message: impl Into<String>) -> Self {
        Self {
            optional: true,
            ..Self::skipped(id, message)
        }
    }

    /// Whether it makes the run incomplete.
    pub(crate) fn is_missing(&self) -> bool {
        self.verdict == Verdict::Skipped && !self.optional
    }

    /// Converts a check that version 0.4.0 has stored. Only its sentences tell why it was skipped.
    fn upgrade(&mut self) {
        self.optional = is_unrequested_check(&self.message);
        if let Some(next) = &mut self.next {
            *next = next.replace("node resume --node ", "node resume ");
        }
    }

    fn new(id: &str, verdict: Verdict, message: String) -> Self {
        Self {
            id: id.to_owned(),
            subject: None,
            optional: false,
            verdict,
            message,
            next: None,
            figures: Vec::new(),
        }
    }

    pub(crate) fn about(mut self, subject: impl Into<String>) -> Self {
        self.subject = Some(subject.into());
        self
    }

    pub(crate) fn next(mut self, advice: impl Into<String>) -> Self {
        self.next = Some(advice.into());
        self
    }

    /// Adds a figure, unless it comes from a division by zero: JSON has no such number, so the stored result could
    /// not be read again.
    pub(crate) fn with(mut self, figure: Figure) -> Self {
        if figure.value.is_finite() {
            self.figures.push(figure);
        }
        self
    }
}

/// A measured number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Figure {
    pub name: String,
    pub value: f64,
    pub unit: Unit,
    /// The bound against which the value was judged.
    pub limit: Option<f64>,
}

impl Figure {
    pub(crate) fn new(name: &str, value: f64, unit: Unit) -> Self {
        Self {
            name: name.to_owned(),
            value,
            unit,
            limit: None,
        }
    }

    pub(crate) fn seconds(name: &str, value: f64) -> Self {
        Self::new(name, value, Unit::Seconds)
    }

    pub(crate) fn throughput(value: f64) -> Self {
        Self::new(THROUGHPUT, value, Unit::BytesPerSecond)
    }

    pub(crate) fn limit(mut self, limit: f64) -> Self {
        self.limit = limit.is_finite().then_some(limit);
        self
    }
}

/// The unit of a figure and of its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Unit {
    Seconds,
    BytesPerSecond,
    PerSecond,
    Bytes,
    Count,
}

/// A change that the measurements suggest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Suggestion {
    /// A whole command line.
    pub command: String,
    pub reason: String,
}

/// A failed run with every verdict. The console's tests read the same file.
#[cfg(test)]
pub(super) fn sample() -> Qualification {
    serde_json::from_str(tests::SAMPLE).unwrap()
}

/// Whether `qualify` of version 0.4.0 has skipped a check with this message because it was not requested.
fn is_unrequested_check(message: &str) -> bool {
    const UNREQUESTED: [&str; 4] = [
        "only a power cut shows",
        "it would pause the I/O",
        "the guest's memory travels within TLS",
        // The second migration is skipped when the first one is, whose own check tells whether that was optional.
        "the guest has not migrated",
    ];
    UNREQUESTED.iter().any(|start| message.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) const SAMPLE: &str = include_str!("../../../cockpit/test/unit/qualification.json");

    #[test]
    fn the_sample_of_the_console_has_the_fields_that_are_printed() {
        fn keys(value: &serde_json::Value) -> Vec<String> {
            match value {
                serde_json::Value::Object(fields) => (fields.iter())
                    .flat_map(|(key, inner)| [vec![key.clone()], keys(inner)].concat())
                    .collect(),
                serde_json::Value::Array(items) => items.iter().flat_map(keys).collect(),
                _ => Vec::new(),
            }
        }
        let mut printed = keys(&serde_json::to_value(sample()).unwrap());
        let mut read = keys(&serde_json::from_str(SAMPLE).unwrap());
        printed.sort();
        read.sort();
        assert_eq!(printed, read);
        assert_eq!(sample().schema, SCHEMA);
    }

    fn verdict(stages: Vec<(StageName, Vec<Check>)>) -> Verdict {
        let stages = stages
            .into_iter()
            .map(|(name, checks)| Stage::new(name, 1.0, checks));
        let stages = stages.collect();
        Qualification { stages, ..sample() }.judged().verdict
    }

    #[test]
    fn the_worst_check_decides_and_a_cleanup_alone_passes_nothing() {
        use StageName::{Cleanup, Guest, Speed};
        let passed = || Check::passed("volume", "");
        let skipped = || Check::skipped("b", "");
        let optional = || Check::optional("b", "");
        let warning = || Check::warning("c", "");
        let failed = || Check::failed("d", "");
        for (stages, expected) in [
            (vec![(Guest, vec![])], Verdict::Skipped),
            (
                vec![(Guest, vec![skipped()]), (Cleanup, vec![warning()])],
                Verdict::Skipped,
            ),
            (
                vec![(Speed, vec![passed()]), (Guest, vec![skipped()])],
                Verdict::Skipped,
            ),
            (vec![(Cleanup, vec![passed()])], Verdict::Skipped),
            (vec![(Speed, vec![warning()])], Verdict::Skipped),
            (vec![(Guest, vec![warning(), skipped()])], Verdict::Skipped),
            (vec![(Guest, vec![optional()])], Verdict::Skipped),
            (vec![(Guest, vec![passed(), optional()])], Verdict::Passed),
            (vec![(Guest, vec![passed().next("act")])], Verdict::Warning),
            (vec![(Speed, vec![warning(), passed()])], Verdict::Warning),
            (
                vec![(Speed, vec![warning()]), (Cleanup, vec![failed()])],
                Verdict::Failed,
            ),
        ] {
            assert_eq!(verdict(stages), expected);
        }
    }

    #[test]
    fn a_stage_does_not_pass_on_the_checks_that_accompany_its_main_one() {
        let with = |checks: &[Check]| {
            let margin = [Check::passed("lease-margin", "")];
            Stage::new(StageName::Failures, 1.0, [&margin, checks].concat()).verdict
        };
        let skipped = || Check::skipped("failover", "");
        assert_eq!(with(&[]), Verdict::Skipped);
        assert_eq!(
            with(&[Check::passed("failover", ""), skipped()]),
            Verdict::Skipped
        );
        assert_eq!(with(&[skipped(), skipped()]), Verdict::Skipped);
        assert_eq!(with(&[Check::passed("failover", "")]), Verdict::Passed);
        assert_eq!(
            with(&[skipped(), Check::failed("records", "")]),
            Verdict::Failed
        );
    }

    #[test]
    fn a_pass_that_version_0_4_0_has_stored_is_judged() {
        let stored = |check: Check| {
            let mut old = serde_json::to_value(sample()).unwrap();
            old.as_object_mut().unwrap().remove("incomplete");
            old["verdict"] = "passed".into();
            let checks = [Check::passed("volume", ""), check];
            old["stages"] = serde_json::json!([{ "name": "speed", "verdict": "passed", "seconds": 1, "checks": checks }]);
            serde_json::from_value::<Qualification>(old)
                .unwrap()
                .judged()
        };
        let flushes = Check::skipped(
            "flushes",
            "only a power cut shows whether flushed writes survive",
        );
        assert_eq!(stored(flushes).verdict, Verdict::Passed);
        for (why, verdict) in [
            ("the guest's memory travels within TLS", Verdict::Passed),
            ("the guest has not migrated from b", Verdict::Passed),
            ("the time for this stage is used up", Verdict::Skipped),
        ] {
            let migration = Check::skipped("live-migration", why);
            assert_eq!(stored(migration).verdict, verdict);
        }
        let note = Check::passed("doctor-guests", "").next("add memory");
        assert_eq!(stored(note).verdict, Verdict::Warning);
        let drained = stored(Check::skipped("stage", "").next("twinadm node resume --node b"));
        assert_eq!(drained.verdict, Verdict::Skipped);
        assert_eq!(
            drained.stages[0].checks[1].next.as_deref(),
            Some("twinadm node resume b")
        );
        assert_eq!(sample().judged(), sample());
    }

    #[test]
    fn a_check_with_a_rate_over_no_time_can_be_read_again() {
        let check = Check::passed("disk", "")
            .with(Figure::new("rate", f64::NAN, Unit::PerSecond))
            .with(Figure::seconds("pause", 0.5).limit(f64::INFINITY));
        let stored = serde_json::to_string(&check).unwrap();
        assert_eq!(serde_json::from_str::<Check>(&stored).unwrap(), check);
        assert_eq!(check.figures.len(), 1);
    }
}
