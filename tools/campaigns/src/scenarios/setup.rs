//! A new cluster for a row, up to its first Primary.

use replicator::admin::Status;
use testkit::cluster::{A, ARBITRATOR, B, Cluster, RESOURCE, Setup, Topology};
use testkit::error::TestError;
use testkit::network::Net;

use super::stage::{Bench, wait};
use super::story::Row;

/// How many resources one command is given, so that it ends in its time.
const RESOURCES_AT_ONCE: usize = 20;

/// Makes the hosts and files for a row. The calling thread becomes their client for good.
pub(super) fn prepare(row: &Row, seed: u64, bench: Bench<'_>) -> Result<Cluster, TestError> {
    let quorum = match row.pings {
        true => format!("ping = [\"{}\"]\n", Net::Lan.stand_in(ARBITRATOR)),
        false => String::new(),
    };
    Cluster::prepare(&Setup {
        seed,
        relayed: row.needs_relay(),
        keep: bench.keep,
        // With a faster one a busy machine would add faults of its own.
        timing: "default",
        resource: row.resource,
        volatile: row.volatile,
        topology: Topology::Hosts,
        programs: bench.programs.to_owned(),
        disk_len: row.size << 20,
        quorum,
        prefers_a: row.prefers_a,
        ..Setup::default()
    })
}

/// Does what an operator does with a new cluster, up to `primary` on A.
pub(super) fn bring_up(
    row: &Row,
    cluster: &mut Cluster,
    bench: Bench<'_>,
) -> Result<(), TestError> {
    let interrupt = bench.interrupt;
    let mut names: Vec<_> = (0..row.others).map(|nr| format!("other-{nr}")).collect();
    cluster
        .add_resources(&names, row.size << 20)
        .map_err(|error| TestError::io("adding resources", error))?;
    names.push(RESOURCE.to_owned());
    let for_all = |cluster: &Cluster, nodes: &[usize], verb: &str| {
        for some in names.chunks(RESOURCES_AT_ONCE) {
            let mut words = vec![verb];
            words.extend(some.iter().map(String::as_str));
            for node in nodes {
                cluster.verb(*node, &words, interrupt)?;
            }
        }
        Ok::<_, TestError>(())
    };
    wait(interrupt, "the disks are mounted", row.patience, || {
        Ok(cluster.has_disks())
    })?;
    for_all(cluster, &[A, B], "create-md")?;
    for node in [ARBITRATOR, A, B] {
        cluster.install(node, bench.programs)?;
        cluster.start(node)?;
    }
    // The first view records only the voters that are there.
    wait(interrupt, "all voters are seen", row.patience, || {
        cluster.check()?;
        let sees_all = |status: Status| status.cluster.voters_seen == 3;
        let looks = [A, B].map(|node| cluster.query_status(node));
        Ok(looks.into_iter().all(|look| look.is_some_and(sees_all)))
    })?;
    for_all(cluster, &[A, B], "up")?;
    // It is refused while B is slow to say that its disk is new.
    let mut last = Ok(());
    let waited = wait(interrupt, "A is Primary", row.patience, || {
        last = for_all(cluster, &[A], "primary");
        Ok(!matches!(last, Err(TestError::Verb { .. })))
    });
    last.and(waited)
}
