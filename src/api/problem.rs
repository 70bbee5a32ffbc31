//! Findings as messages and JSON carry them, and their severities.

use serde::{Deserialize, Serialize};

use super::catalogue::Code;
use super::report::exit;
use super::status::Status;

/// How bad a problem is, from harmless to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Worth knowing, but no reason for an alarm.
    Note,
    /// There is one copy, a failover would not work, or a restart would lose something.
    Warning,
    /// Clients cannot use a volume, or its replicas have diverged.
    Critical,
}

impl Severity {
    /// The usual severity of an id.
    #[must_use]
    pub fn of(id: impl Into<Code>) -> Self {
        match id.into().exit() {
            exit::OK => Self::Note,
            exit::UNAVAILABLE => Self::Critical,
            _ => Self::Warning,
        }
    }

    /// Exit code of `status --check` and `doctor`.
    #[must_use]
    pub fn exit(self) -> u8 {
        match self {
            Self::Note => exit::OK,
            Self::Warning => exit::DEGRADED,
            Self::Critical => exit::UNAVAILABLE,
        }
    }

    /// Exit code of a Nagios plugin, and the value of `twinblk_health`.
    #[must_use]
    pub fn level(self) -> u8 {
        match self {
            Self::Note => 0,
            Self::Warning => 1,
            Self::Critical => 2,
        }
    }

    /// Its name in JSON and in labels of metrics.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// Something that is wrong, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Problem {
    /// Its error id, such as `W0108`.
    pub id: String,
    /// How bad it is.
    pub severity: Severity,
    /// The resource that it concerns. `None`: the node, the cluster, or several resources.
    pub resource: Option<String>,
    /// What is wrong, and the cause. A sentence without a full stop.
    pub what: String,
    /// The consequence, unless `what` says it.
    pub why: Option<String>,
    /// What to do. Empty if it ends automatically.
    pub next: Vec<String>,
}

impl Problem {
    /// A problem with the usual severity and the general next steps of its id.
    #[must_use]
    pub fn new(id: impl Into<Code>, what: impl Into<String>) -> Self {
        let id = id.into();
        Self {
            id: id.code().to_owned(),
            severity: Severity::of(id),
            resource: None,
            what: what.into(),
            why: None,
            next: id.next().iter().map(|it| (*it).to_owned()).collect(),
        }
    }

    /// Adds the consequence.
    #[must_use]
    pub fn why(mut self, why: impl Into<String>) -> Self {
        self.why = Some(why.into());
        self
    }

    /// Replaces the next steps.
    #[must_use]
    pub fn steps(mut self, steps: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.next = steps.into_iter().map(Into::into).collect();
        self
    }

    /// Names the resource that it concerns.
    #[must_use]
    pub fn about(mut self, resource: &str) -> Self {
        self.resource = Some(resource.to_owned());
        self
    }

    /// Whether it has this id.
    #[must_use]
    pub fn is(&self, id: impl Into<Code>) -> bool {
        self.id == id.into().code()
    }

    /// Whether it is more than a note.
    #[must_use]
    pub fn is_alarm(&self) -> bool {
        self.severity > Severity::Note
    }
}

impl Status {
    /// Severity of the worst problem; [`Severity::Note`] if there is none.
    #[must_use]
    pub fn severity(&self) -> Severity {
        let all = self.problems().into_iter();
        all.map(|it| it.severity).fold(Severity::Note, Ord::max)
    }
}
