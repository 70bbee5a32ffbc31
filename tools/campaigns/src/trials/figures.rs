//! The result of a run of trials or of a soak, which is one line of `failover.jsonl`. Pure.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use testkit::report::figures::nearest_rank;

use super::Profile;

/// One line of the data file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(super) enum Record {
    Trials(Run),
    Soak(Soak),
}

impl Record {
    /// Its place in the file, which no other record has.
    fn place(&self) -> (bool, u8) {
        match self {
            Self::Trials(run) => (false, run.about.profile as u8),
            Self::Soak(soak) => (true, soak.about.profile as u8),
        }
    }
}

/// What was measured, and where.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct About {
    /// `[quorum] timing`.
    pub(super) profile: Profile,
    /// The commit, and the kind of build unless it is a release.
    pub(super) code: String,
    /// The machine, and how busy it was with other things.
    pub(super) machine: String,
    /// Seed of the random choices.
    pub(super) seed: u64,
}

/// The trials with one timing profile; times in milliseconds, one for each trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    #[serde(flatten)]
    pub(super) about: About,
    /// Number of acknowledged writes, none of which was lost.
    pub(super) acknowledged: u64,
    /// From the SIGKILL of the Primary to the first write that the other node acknowledged.
    pub(super) takeover_ms: Vec<u64>,
    /// Longest time without an acknowledgement around the SIGKILL of the Secondary.
    pub(super) stall_ms: Vec<u64>,
    /// From the start of the killed daemon until both replicas were UpToDate, under load.
    pub(super) return_ms: Vec<u64>,
    /// Longest time without an acknowledgement around a `move`; two for each trial.
    pub(super) move_ms: Vec<u64>,
}

/// A time under full load, in which nothing failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Soak {
    #[serde(flatten)]
    pub(super) about: About,
    pub(super) minutes: u32,
    /// Share of that time in which the cores had work.
    pub(super) busy_percent: u64,
    /// What the hogs wrote and flushed.
    pub(super) disk_mib_per_second: u64,
    /// Number of acknowledged writes, none of which was lost.
    pub(super) acknowledged: u64,
    /// How often a node took over from one that lived.
    pub(super) takeovers: u64,
    /// How often the Primary's lease ended.
    pub(super) lapses: u64,
    /// Changes of the view: two for each time that the Secondary was left out and added again.
    pub(super) views: u64,
    /// The least time that was left on a lease when it was renewed.
    pub(super) least_lease_ms: u64,
    /// Longest time without an acknowledgement.
    pub(super) stall_ms: u64,
}

/// Longest wait of a write during a `move`, with any profile.
pub(super) const MOVE_GOAL: Duration = Duration::from_millis(100);

/// The times that a timing profile should keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Goal {
    /// For 99 of 100 takeovers.
    pub(super) takeover: Duration,
    /// Longest wait of a write after the Secondary died: the silence after which it counts as lost, and 100
    /// ms.
    pub(super) stall: Duration,
}

impl Profile {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Default => "default",
            Self::Relaxed => "relaxed",
        }
    }

    pub(super) fn goal(self) -> Goal {
        let (takeover, stall) = match self {
            Self::Fast => (1000, 300),
            Self::Default => (5000, 1100),
            Self::Relaxed => (12_000, 3100),
        };
        Goal {
            takeover: Duration::from_millis(takeover),
            stall: Duration::from_millis(stall),
        }
    }
}

/// The value that `per_cent` % of the values do not exceed (nearest rank); 0 if there are none.
pub(super) fn percentile(values: &[u64], per_cent: usize) -> u64 {
    nearest_rank(values, per_cent).unwrap_or(0)
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Reads a data file.
pub(super) fn read(text: &str) -> io::Result<Vec<Record>> {
    text.lines()
        .map(|line| serde_json::from_str(line).map_err(io::Error::from))
        .collect()
}

/// The contents of a data file with these records.
pub(super) fn text(records: &[Record]) -> io::Result<String> {
    let mut text = String::new();
    for record in records {
        text += &serde_json::to_string(record)?;
        text.push('\n');
    }
    Ok(text)
}

/// Replaces the record of the same kind and profile; the result is in the order of kinds and profiles.
pub(super) fn replaced(mut records: Vec<Record>, record: Record) -> Vec<Record> {
    records.retain(|other| other.place() != record.place());
    records.push(record);
    records.sort_by_key(Record::place);
    records
}

/// The trials among these records.
pub(super) fn runs(records: &[Record]) -> Vec<&Run> {
    let runs = records.iter().filter_map(|record| match record {
        Record::Trials(run) => Some(run),
        Record::Soak(_) => None,
    });
    runs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_values_that_were_measured() {
        let hundred: Vec<u64> = (1..=100).rev().collect();
        assert_eq!(
            [50, 99, 100].map(|at| percentile(&hundred, at)),
            [50, 99, 100]
        );
        assert_eq!([50, 99].map(|at| percentile(&[7, 9, 8], at)), [8, 9]);
        assert_eq!(percentile(&[], 99), 0);
    }

    #[test]
    fn a_new_run_takes_the_place_of_the_last_one() {
        let about = |profile, seed| About {
            profile,
            seed,
            ..About::default()
        };
        let run = |profile, seed| {
            Record::Trials(Run {
                about: about(profile, seed),
                ..Run::default()
            })
        };
        let soak = Record::Soak(Soak {
            about: about(Profile::Fast, 4),
            ..Soak::default()
        });
        let mut records = vec![soak.clone()];
        for (profile, seed) in [
            (Profile::Default, 1),
            (Profile::Fast, 2),
            (Profile::Default, 3),
        ] {
            records = replaced(records, run(profile, seed));
        }
        assert_eq!(
            records,
            [run(Profile::Fast, 2), run(Profile::Default, 3), soak]
        );
        assert_eq!(read(&text(&records).unwrap()).unwrap(), records);
    }
}
