//! Derives the settings that `twinadm qualify` suggests from its measurements. No I/O. The thresholds come from
//! docs/performance.md.
//!
//! - A slower timing profile, if a node stores consensus votes too slowly, or heartbeats (beacons) are answered late.
//! - Compression, if a slow link limits the throughput.
//! - vhost-user for a guest, if its commits would wait behind large writes in QEMU's NBD client.

use replicator::types::Compression;
use twinblk_api::text::quoted;

use super::bottleneck::Limit;
use super::voters::Voter;
use crate::tasks::qualify::outcome::{Suggestion, Unit};
use crate::tasks::qualify::text::quantity;

/// How many bytes of a sequential write stream are typically queued ahead of a commit in QEMU's NBD client: 16 ms at 1
/// Gbit/s.
const NBD_QUEUE_BYTES: f64 = 2e6;

/// In seconds. A shorter wait is not worth the restrictions of vhost-user.
const NBD_WAIT_MIN: f64 = 0.01;

/// By how much vhost-user must shorten that wait.
const VHOST_GAIN_MIN: f64 = 2.0;

/// A change of a setting, with its reason.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Change {
    /// A slower timing profile. `voter` is the node whose disk needs it; `None` if late heartbeats do.
    Timing {
        profile: String,
        voter: Option<String>,
    },
    Compression,
    /// Switch this guest to vhost-user. The numbers are the seconds that a commit takes beside a write stream, on each
    /// transport.
    VhostUser {
        domain: String,
        nbd: f64,
        vhost_user: f64,
    },
}

/// How the replicated volume has performed, and how the cluster is set.
#[derive(Clone, Debug)]
pub(super) struct Workload {
    /// What limits the throughput of sequential writes.
    pub(super) stream_limit: Limit,
    /// In bytes a second.
    pub(super) throughput: f64,
    /// In seconds, without the queues of QEMU and of the guest.
    pub(super) commit_beside_stream: f64,
    pub(super) is_compression_on: bool,
    pub(super) nbd_guests: Vec<String>,
}

/// Suggests the fastest of the slower profiles that gives every voter enough time to store a vote, and is no faster
/// than any in `for_leases`, which the hosts have derived from their heartbeats. It never suggests a faster profile:
/// seconds of measuring say nothing about the busiest night.
pub(super) fn timing(voters: &[Voter], for_leases: &[String]) -> Option<Change> {
    let slowest_voter = voters
        .iter()
        .max_by(|a, b| a.needs().total_cmp(&b.needs()))?;
    // Each entry is a profile's name and the time that it allows for a vote, from the fastest to the slowest.
    let slower = &slowest_voter.slower_timings;
    let (last, most) = (slower.len().checked_sub(1)?, slower.last()?.1);
    // The voter needs more time than it has now. A change helps if the slowest profile covers at least its median.
    let helps = slowest_voter.needs() > slowest_voter.allowed && slowest_voter.median <= most;
    let fitting = slower
        .iter()
        .position(|(_, allowed)| *allowed >= slowest_voter.needs());
    let for_votes = helps.then_some(fitting.unwrap_or(last));
    let for_leases = slower
        .iter()
        .rposition(|(profile, _)| for_leases.contains(profile));
    let chosen = for_votes.max(for_leases)?;
    Some(Change::Timing {
        profile: slower[chosen].0.clone(),
        voter: (for_votes == Some(chosen)).then(|| slowest_voter.node.clone()),
    })
}

/// Suggests compression and vhost-user where the measurements show that they would help.
pub(super) fn tuning(workload: &Workload) -> Vec<Change> {
    let mut changes = Vec::new();
    // On a faster link the daemon does not compress, whatever the setting.
    let is_slow = workload.throughput < Compression::LINK_RATE_MAX as f64;
    if workload.stream_limit == Limit::Link && is_slow && !workload.is_compression_on {
        changes.push(Change::Compression);
    }
    let (nbd, vhost_user) = (
        NBD_QUEUE_BYTES / workload.throughput,
        workload.commit_beside_stream,
    );
    if nbd >= NBD_WAIT_MIN.max(vhost_user * VHOST_GAIN_MIN) {
        let domains = workload.nbd_guests.iter().cloned();
        changes.extend(domains.map(|domain| Change::VhostUser {
            domain,
            nbd,
            vhost_user,
        }));
    }
    changes
}

impl Change {
    /// The arguments of `twinadm`.
    pub(super) fn words(&self) -> Vec<&str> {
        match self {
            Self::Timing { profile, .. } => {
                vec!["set", "quorum.timing", profile.as_str(), "--restart"]
            }
            Self::Compression => vec!["set", "net.compression", "lz4"],
            Self::VhostUser { domain, .. } => {
                vec!["guest", "transport", domain.as_str(), "vhost-user"]
            }
        }
    }

    pub(super) fn suggestion(&self) -> Suggestion {
        let reason = match self {
            Self::Timing { voter: Some(node), .. } => {
                format!("the disk of {node} needs more time for a vote; a failover then takes longer")
            }
            Self::Timing { voter: None, .. } => {
                "beacons have been answered too late for the present timing; a failover then takes longer".to_owned()
            }
            Self::Compression => "the link limits large writes and resyncs, and compression can up to double them; \
                                  the compressed lengths show through TLS"
                .to_owned(),
            Self::VhostUser { domain, nbd, vhost_user } => format!(
                "if {domain} commits while it copies files, its disk takes {} for a commit instead of an estimated {} \
                 with NBD, from its next start. The wait in the guest's own queue remains, and can be much longer; \
                 its memory becomes shared, without KSM",
                quantity(*vhost_user, Unit::Seconds),
                quantity(*nbd, Unit::Seconds),
            ),
        };
        let words = Vec::from_iter(self.words().into_iter().map(quoted));
        Suggestion {
            command: format!("twinadm {}", words.join(" ")),
            reason,
        }
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::VoteTimes;

    use super::*;

    const PROFILES: [(&str, f64); 3] = [("fast", 0.2), ("default", 1.0), ("relaxed", 3.3)];

    #[test]
    fn the_timing_only_gets_slower_and_only_if_that_helps() {
        // The present profile, the arbitrator's vote, what the leases suggest; the result, and whether for the votes.
        let table = [
            (1, 0.01, "", None),
            (1, 0.01, "fast", None),
            (1, 0.01, "default", None),
            (1, 0.01, "relaxed", Some(("relaxed", false))),
            (0, 0.15, "", Some(("default", true))),
            (0, 0.15, "relaxed", Some(("relaxed", false))),
            (0, 0.7, "default", Some(("relaxed", true))),
            (1, 1.2, "", Some(("relaxed", true))),
            (1, 3.0, "", Some(("relaxed", true))),
            (1, 4.0, "", None),
            (2, 3.0, "default", None),
        ];
        for (present, vote, leases, expected) in table {
            let slower = PROFILES.iter().skip(present + 1);
            let slower = Vec::from_iter(slower.map(|(word, max)| ((*word).to_owned(), *max)));
            let voters = [("kvm-a", 0.001), ("arb", vote)].map(|(node, seconds)| {
                let times = VoteTimes::new(vec![seconds], PROFILES[present].1, slower.clone());
                Voter::new(node, times).unwrap()
            });
            let expected = expected.map(|(profile, for_votes): (&str, bool)| Change::Timing {
                profile: profile.to_owned(),
                voter: for_votes.then(|| "arb".to_owned()),
            });
            assert_eq!(
                timing(&voters, &[leases.to_owned()]),
                expected,
                "{present} {vote} {leases}"
            );
        }
    }

    #[test]
    fn compression_and_vhost_user_are_suggested_where_they_were_measured_to_pay() {
        const LZ4: &str = "twinadm set net.compression lz4";
        const VHOST: &str = "twinadm guest transport 'my web' vhost-user";
        // The limit, megabytes a second, milliseconds of a commit beside a stream, whether compression is on.
        let table: [(Limit, f64, f64, bool, &[&str]); 7] = [
            (Limit::Link, 112.0, 3.4, false, &[LZ4, VHOST]),
            (Limit::Link, 112.0, 3.4, true, &[VHOST]),
            (Limit::Link, 280.0, 3.0, false, &[LZ4]),
            (Limit::Link, 1100.0, 0.5, false, &[]),
            // Each flush of a rotating disk holds up the commit, whatever the transport.
            (Limit::Link, 112.0, 40.0, false, &[LZ4]),
            (Limit::Disk(1), 80.0, 40.0, false, &[]),
            (Limit::Unknown, 250.0, 1.0, false, &[]),
        ];
        for (stream_limit, megabytes, millis, is_compression_on, expected) in table {
            let workload = Workload {
                stream_limit,
                throughput: megabytes * 1e6,
                commit_beside_stream: millis / 1e3,
                is_compression_on,
                nbd_guests: vec!["my web".to_owned()],
            };
            let commands =
                Vec::from_iter(tuning(&workload).iter().map(|it| it.suggestion().command));
            assert_eq!(commands, expected, "{workload:?}");
        }
    }
}
