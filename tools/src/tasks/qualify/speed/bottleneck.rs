//! Finds which component limits the replicated volume in the speed test of `twinadm qualify`: the link, or the disk of
//! one host. No I/O.
//!
//! Each component is measured alone, and compared with the volume under two loads: a stream of large writes
//! (throughput), and commits, each a 4 KiB write and a flush (latency).

use super::links::Link;
use super::loads::Speed;
use crate::client::bench::bottleneck;
use crate::tasks::qualify::outcome::Check;

const ID: &str = "bottleneck";

/// What each part achieves alone; `None` if it was not measured.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parts {
    pub(super) link: Option<Link>,
    /// The disk of this host, and then that of its peer.
    pub(super) disks: [Option<Speed>; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Link,
    /// The disk with this index in [`Parts::disks`].
    Disk(usize),
    /// Each part alone is much faster than the volume: their times add up, or the processors are busy.
    NoPart,
    /// No measured part is the limit, but some part was not measured.
    Unknown,
}

impl Parts {
    pub(super) fn stream_limit(&self, volume: Speed) -> Limit {
        self.limit(
            |link| volume.throughput / link.throughput,
            |disk| volume.throughput / disk.throughput,
        )
    }

    /// A commit crosses the link twice, for the write and for the flush.
    fn commit_limit(&self, volume: Speed) -> Limit {
        self.limit(
            |link| 2.0 * link.round_trip / volume.commit,
            |disk| disk.commit / volume.commit,
        )
    }

    /// Finds the part that limits the volume. `of_link` and `of_disk` return a part's *share*: the volume's rate
    /// divided by the rate of that part alone. The part with the highest share is the limit, if that share is near 1.
    fn limit(&self, of_link: impl Fn(Link) -> f64, of_disk: impl Fn(Speed) -> f64) -> Limit {
        let disk = |index: usize| self.disks[index].map(|disk| (Limit::Disk(index), of_disk(disk)));
        let shares = [
            self.link.map(|link| (Limit::Link, of_link(link))),
            disk(0),
            disk(1),
        ];
        match bottleneck(shares.into_iter().flatten()) {
            Some((limit, _)) => limit,
            None if shares.contains(&None) => Limit::Unknown,
            None => Limit::NoPart,
        }
    }

    pub(super) fn check(&self, volume: Speed, hosts: [&str; 2]) -> Check {
        let name = |limit| match limit {
            Limit::Link => Some("the link".to_owned()),
            Limit::Disk(index) => Some(format!("the disk of {}", hosts[index])),
            Limit::NoPart => Some("no single part".to_owned()),
            Limit::Unknown => None,
        };
        match name(self.stream_limit(volume)).zip(name(self.commit_limit(volume))) {
            Some((stream, commit)) => Check::passed(
                ID,
                format!("streams are limited by {stream}, commits by {commit}"),
            ),
            None => Check::skipped(ID, "the link or a disk was not measured"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From milliseconds and megabytes a second.
    fn speed(commit: f64, throughput: f64) -> Speed {
        Speed {
            commit: commit / 1e3,
            commit_p99: commit / 1e2,
            throughput: throughput * 1e6,
        }
    }

    #[test]
    fn the_part_that_the_volume_comes_closest_to_is_the_limit() {
        let link = |round_trip: f64, throughput: f64| Link {
            round_trip: round_trip / 1e3,
            throughput: throughput * 1e6,
        };
        let (gigabit, fast, far) = (link(0.2, 117.0), link(0.05, 2900.0), link(10.0, 12.0));
        let (nvme, rotating) = (Some(speed(0.05, 2000.0)), Some(speed(9.0, 150.0)));
        let table = [
            (
                gigabit,
                [nvme, nvme],
                speed(0.5, 111.0),
                [Limit::Link, Limit::Link],
            ),
            (
                gigabit,
                [rotating, nvme],
                speed(9.5, 110.0),
                [Limit::Link, Limit::Disk(0)],
            ),
            (
                fast,
                [nvme, rotating],
                speed(9.2, 140.0),
                [Limit::Disk(1), Limit::Disk(1)],
            ),
            (
                far,
                [rotating, rotating],
                speed(28.0, 11.0),
                [Limit::Link, Limit::Link],
            ),
            (
                fast,
                [nvme, nvme],
                speed(0.3, 800.0),
                [Limit::NoPart, Limit::NoPart],
            ),
            (
                fast,
                [nvme, None],
                speed(9.2, 140.0),
                [Limit::Unknown, Limit::Unknown],
            ),
        ];
        for (link, disks, volume, expected) in table {
            let link = Some(link);
            let parts = Parts { link, disks };
            let found = [parts.stream_limit(volume), parts.commit_limit(volume)];
            assert_eq!(found, expected, "{parts:?}");
        }
    }
}
