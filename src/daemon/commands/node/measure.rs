//! The measurements of `twinadm qualify`, the acceptance test of a cluster, that only a daemon can make: whether each
//! network *path*, one for each address of another node, carries packets and how fast, and how long the *voter store*
//! takes to make a quorum vote durable. A failover waits for that fsync, so it must fit the timing profile.

use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use replicator::io::clock;
use twinblk_api::{Code, ErrorReport, Measurement, PathProbe, Reply, VoteTimes};
use twinblk_host::config::TimingProfile;
use twinblk_host::wait::{Answer, Timeout, Unknown, Wait};

use super::bench_net::bench_path;
use crate::commands::apply::files::others;
use crate::commands::checks::arbitrator_refusal;
use crate::commands::query::host::vote_time_max;
use crate::peer::relay::PeerClient;
use crate::preflight::prepare::own_addresses;
use crate::quorum::handle::QuorumHandle;
use crate::quorum::store::StoreRequest;
use crate::state::daemon::{Daemon, timing};
use twinblk_net::path_probe::probe;
use twinblk_net::request::{Answers, Asker};
use twinblk_net::route::source_for;

/// How often the voter store is written: enough for a median that one stall does not move.
const VOTES: usize = 9;

/// Time limit for all test writes together. A real vote has to wait for the test write that is under way, so a slow
/// store gets fewer of them.
const VOTES_TIME: Duration = Duration::from_secs(6);

pub(crate) fn measure(
    daemon: &Daemon,
    quorum: &QuorumHandle,
    peers: &PeerClient,
    measurement: &Measurement,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Result<Reply, ErrorReport> {
    match *measurement {
        Measurement::Paths => Ok(Reply::Paths {
            paths: probe_paths(daemon),
        }),
        Measurement::Link { .. } if !daemon.node().is_data() => Err(arbitrator_refusal(daemon)),
        Measurement::Link { path, time_ms } => {
            let report = bench_path(daemon, peers, path, time_ms, asker, answers)?;
            Ok(Reply::Net(Box::new(report)))
        }
        Measurement::Votes => time_votes(daemon, quorum).map(Reply::Votes),
    }
}

/// Probes all paths at once, since each broken one takes seconds.
fn probe_paths(daemon: &Daemon) -> Vec<PathProbe> {
    let addresses = |node| own_addresses(daemon.config(), node);
    let (own, cluster) = (addresses(daemon.node()), daemon.cluster());
    thread::scope(|scope| {
        let mut probes = Vec::new();
        for target in others(daemon) {
            let name = daemon.node_name(target);
            for (path, &to) in addresses(target).iter().enumerate() {
                let from = source_for(own, path, to, false);
                let run = move || PathProbe::new(name, path, probe(cluster, target, from, to));
                probes.push(scope.spawn(run));
            }
        }
        let ended = probes.into_iter().map(|it| it.join());
        ended
            .map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// Writes all records of the real store again, with one sync, as a vote on all resources does.
fn time_votes(daemon: &Daemon, quorum: &QuorumHandle) -> Result<VoteTimes, ErrorReport> {
    let failed = |why: String| {
        let what = format!("{} cannot record a vote", daemon.name());
        Code::VoterAiling.error(what, why)
    };
    let (mut seconds, end) = (Vec::new(), clock::now().plus(VOTES_TIME));
    while seconds.len() < VOTES && clock::now() < end {
        let (answer, written) = sync_channel(1);
        let begun = clock::now();
        if quorum.store().push(StoreRequest::Rehearse(answer)).is_err() {
            return Err(failed("its disk hangs".to_owned()));
        }
        match Wait::new(Timeout::Disk).recv(&written) {
            // A timeout is a measurement, too: no timing allows that much.
            Answer::Known(Ok(())) | Answer::Unknown(Unknown::TimedOut(_)) => {}
            Answer::Known(Err(error)) => return Err(failed(error.to_string())),
            Answer::Unknown(cause) => return Err(failed(cause.to_string())),
        }
        seconds.push(clock::now().since(begun).as_secs_f64());
    }
    let allowed = |profile| vote_time_max(&timing(profile)).as_secs_f64();
    let seconds_max = allowed(daemon.config().quorum.timing);
    // The timing profiles that allow more time than the configured one, which `qualify` can recommend.
    let slower = [TimingProfile::Default, TimingProfile::Relaxed]
        .map(|profile| (profile.word().to_owned(), allowed(profile)))
        .into_iter()
        .filter(|(_, seconds)| *seconds > seconds_max);
    Ok(VoteTimes::new(seconds, seconds_max, slower.collect()))
}
