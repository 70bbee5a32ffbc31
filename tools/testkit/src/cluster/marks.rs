//! Fail-points: nodes that kill or stop themselves in a branch that is marked as rare (`rare!`,
//! docs/dev/design.md#test-design).

use super::{A, B, Cluster};

/// What the variables begin with that tell a daemon of its fail-point. It logs `VARIABLE=VALUE: SIGNAL where NAME`.
const VARIABLES: &str = "TWINBLK_TEST_";

/// What a node does to itself at a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtMark {
    /// It kills itself. [`Cluster::check`] starts it again.
    Die(Mark),
    /// It stops itself. [`Cluster::check`] lets it go on a while later.
    Stop(Mark),
}

/// Which of the marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The one with which the process has taken this many different ones.
    Nr(u64),
    Named(&'static str),
}

impl AtMark {
    /// The variable that tells a daemon of it, and its value.
    pub(super) fn variable(self) -> (String, String) {
        let (what, mark) = match self {
            Self::Die(mark) => ("KILL_AT", mark),
            Self::Stop(mark) => ("STOP_AT", mark),
        };
        let value = match mark {
            Mark::Nr(nr) => nr.to_string(),
            Mark::Named(name) => name.to_owned(),
        };
        (format!("{VARIABLES}{what}"), value)
    }
}

impl Cluster {
    /// The fail-points that nodes have hit, by their logs: `SIGKILL where NAME`, or the same with `SIGSTOP`.
    pub fn marks_hit(&self) -> Vec<String> {
        let logs = self.log_text(A) + &self.log_text(B);
        let hit = logs.lines().filter_map(|line| {
            let (_, told) = line.split_once(VARIABLES)?;
            Some(told[told.find("SIG")?..].to_owned())
        });
        hit.collect()
    }
}
