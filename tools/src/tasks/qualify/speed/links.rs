//! Measures round trip time and throughput of each network path between the hosts, in both directions, for `twinadm
//! qualify`. The daemons make the measurement; this file asks for it and records the checks.

use super::{has_time, unmeasured};
use crate::client;
use crate::context::Failure;
use crate::tasks::qualify::outcome::{Check, Figure, Unit};
use crate::tasks::qualify::run::Run;
use crate::tasks::qualify::text::quantity;
use twinblk_host::rpc;

const ID: &str = "link";

const TIME_MS: u64 = 2000;

/// One path in one direction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    /// The median time to send 4 KiB and receive its acknowledgement, in seconds.
    pub(super) round_trip: f64,
    /// In bytes a second.
    pub(super) throughput: f64,
}

/// Measures each path in both directions, and records a check for each. Returns the measurement of the path that
/// carries this host's writes to the peer, if it was measured.
pub(super) fn check(run: &Run) -> Result<Option<Link>, Failure> {
    let mut used = None;
    for (from, to) in [(&run.node, &run.peer), (&run.peer, &run.node)] {
        // The status of the test resource lists the paths, and marks the one that carries its data as `used`.
        let status = run.scratch(from)?;
        let paths = status.peers.iter().flat_map(|peer| &peer.paths);
        for (index, path) in paths.enumerate() {
            if !has_time(run, ID)? {
                return Ok(used);
            }
            let subject = format!("{from} to {to}, path {}", index + 1);
            run.step(&format!("measuring the link from {subject}"));
            let link = bench(run, from, index);
            let check = match &link {
                Ok(link) => link.check(path.used),
                Err(failure) => unmeasured(ID, from, failure),
            };
            run.record(check.about(subject));
            if path.used && *from == run.node {
                used = link.ok();
            }
        }
    }
    Ok(used)
}

fn bench(run: &Run, from: &str, path: usize) -> Result<Link, Failure> {
    let found = client::query(&run.on(from), rpc::measure_link(path, TIME_MS))?;
    Ok(Link {
        round_trip: found.echo.p50_microseconds / 1e6,
        throughput: found.throughput.bytes_per_second(),
    })
}

impl Link {
    fn check(self, carries_data: bool) -> Check {
        if self.round_trip <= 0.0 || self.throughput <= 0.0 {
            return Check::warning(ID, "too slow to be measured within two seconds")
                .next("look for packet loss, and for other traffic on that path");
        }
        let message = format!(
            "{}, with a round trip of {}{}",
            quantity(self.throughput, Unit::BytesPerSecond),
            quantity(self.round_trip, Unit::Seconds),
            if carries_data {
                "; it carries the data"
            } else {
                ""
            }
        );
        Check::passed(ID, message)
            .with(Figure::seconds("round trip", self.round_trip))
            .with(Figure::throughput(self.throughput))
    }
}
