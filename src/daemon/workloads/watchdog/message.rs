//! Messages from the daemon to the warden: one line of text in each datagram, with spaces between its fields.
//!
//! The warden is the process that feeds the host's watchdog. It *answers for* each registered guest: it lets the
//! watchdog reset the host if that guest still runs after its lease has expired.

use std::time::Duration;

use replicator::types::{Instant, ResourceId};

use twinblk_policy::guests::{Bound, ProcessId};

/// Longest datagram, in bytes.
pub(super) const LEN_MAX: usize = 64 * 1024;

/// A guest that the warden has to answer for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::workloads) struct Registration {
    pub(in crate::workloads) resource: ResourceId,
    /// Name of the resource, for messages.
    pub(in crate::workloads) name: String,
    pub(in crate::workloads) process: ProcessId,
    /// The end of the guest's lease, and the time from then until it is killed.
    pub(in crate::workloads) bound: Bound,
}

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// Answer for a new guest, or update what is known about one.
    Guard(Registration),
    /// Until when guests may run, by resource. A resource that is not named keeps its value.
    Until(Vec<(ResourceId, Instant)>),
    /// Answer for the guests of this resource no more.
    Release(ResourceId),
    /// New timeout of the watchdog, in seconds; 0: stop it, and answer for no guest any more.
    Timeout(u32),
}

impl Registration {
    pub(super) fn text(&self) -> String {
        let ProcessId { pid, start } = self.process;
        let (until, kill_after) = (self.bound.until.0, self.bound.kill_after.as_nanos());
        let resource = self.resource.0;
        format!(
            "{} {resource} {pid} {start} {until} {kill_after}",
            self.name
        )
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (name, rest) = text.split_once(' ')?;
        let numbers = numbers(rest)?;
        let [resource, pid, start, until, kill_after] = numbers[..] else {
            return None;
        };
        Some(Self {
            resource: ResourceId(resource),
            name: name.to_owned(),
            process: ProcessId {
                pid: i32::try_from(pid).ok()?,
                start,
            },
            bound: Bound {
                until: Instant(until),
                kill_after: Duration::from_nanos(kill_after),
            },
        })
    }
}

impl Message {
    pub(super) fn text(&self) -> String {
        match self {
            Self::Guard(registration) => format!("guard {}", registration.text()),
            Self::Until(all) => {
                let one = |(resource, until): &(ResourceId, Instant)| {
                    format!(" {} {}", resource.0, until.0)
                };
                format!("until{}", all.iter().map(one).collect::<String>())
            }
            Self::Release(resource) => format!("release {}", resource.0),
            Self::Timeout(seconds) => format!("timeout {seconds}"),
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
        match word {
            "guard" => Registration::parse(rest).map(Self::Guard),
            "until" => {
                let numbers = numbers(rest)?;
                let (pairs, []) = numbers.as_chunks::<2>() else {
                    return None;
                };
                let pair = |[resource, until]: &[u64; 2]| (ResourceId(*resource), Instant(*until));
                Some(Self::Until(pairs.iter().map(pair).collect()))
            }
            "release" => rest.parse().ok().map(ResourceId).map(Self::Release),
            "timeout" => rest.parse().ok().map(Self::Timeout),
            _ => None,
        }
    }
}

fn numbers(text: &str) -> Option<Vec<u64>> {
    text.split_whitespace()
        .map(|word| word.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_come_back_as_they_went_and_nothing_else_is_one() {
        let registration = Registration {
            resource: ResourceId(u64::MAX),
            name: "vm-web".to_owned(),
            process: ProcessId { pid: 7, start: 8 },
            bound: Bound {
                until: Instant::NEVER,
                kill_after: Duration::from_millis(500),
            },
        };
        let until = vec![(ResourceId(1), Instant(2)), (ResourceId(3), Instant::NEVER)];
        for word in [
            Message::Guard(registration),
            Message::Until(until),
            Message::Until(Vec::new()),
            Message::Timeout(3),
        ] {
            assert_eq!(Message::parse(&word.text()), Some(word));
        }
        for wrong in [
            "",
            "guard",
            "guard vm-web 1 2 3 4",
            "until 1",
            "until x 2",
            "timeout",
            "timeout -1",
            "go",
        ] {
            assert_eq!(Message::parse(wrong), None, "{wrong}");
        }
    }
}
