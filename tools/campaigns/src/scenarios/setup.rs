//! A new cluster for a row, up to its first Primary.

use testkit::cluster::{A, ARBITRATOR, B, Cluster, RESOURCE, Setup, Topology};
use testkit::error::TestError;
use testkit::network::Net;
use testkit::wait::wait_until;

use super::stage::Bench;
use super::story::Row;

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
        timeout: row.patience,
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
    let mut names: Vec<_> = (0..row.others).map(|nr| format!("other-{nr}")).collect();
    cluster
        .add_resources(&names, row.size << 20)
        .map_err(|error| TestError::io("adding resources", error))?;
    names.push(RESOURCE.to_owned());
    let names = Vec::from_iter(names.iter().map(String::as_str));
    for node in [ARBITRATOR, A, B] {
        cluster.install(node, bench.programs)?;
    }
    cluster.start_resources(&names)?;
    // It is refused while B is slow to say that its disk is new.
    let mut last = Ok(());
    let waited = wait_until("A is Primary", row.patience, || {
        last = cluster.run_for_all(&[A], "primary", &names);
        !matches!(last, Err(TestError::Verb { .. }))
    });
    last.and(waited)
}
