//! Checks, for `twinadm qualify`, that no acknowledged write of the test guest was lost.
//!
//! The guest writes numbered records to its disk. It prints each acknowledged one to its serial port, which goes to a
//! journal file on the host where it runs. The journals of both hosts are merged into a [`Ledger`], and each host then
//! looks for those records on its own replica.

use twinblk_api::Code;
use twinblk_api::text::resource_line;
use twinblk_host::wait::{Timeout, Wait};

use super::records::{Ledger, Loss};
use super::{Probe, ask};
use crate::context::Failure;
use crate::tasks::qualify::outcome::Check;
use crate::tasks::qualify::run::{Run, is_mirrored};

/// The result of a comparison.
#[derive(Debug)]
pub(super) struct Audit {
    /// How many records were looked for.
    acknowledged: u64,
    /// The hosts whose disks lack acknowledged records, each with what it lacks.
    pub(super) losses: Vec<(String, Loss)>,
}

/// What the journals of both hosts hold now.
pub(in super::super) fn ledger(run: &Run<'_>) -> Result<Ledger, Failure> {
    let mut ledger = Ledger::default();
    for node in run.both() {
        ledger.merge(ask(run, node, Probe::ReadJournal)?);
    }
    Ok(ledger)
}

/// Looks for each acknowledged record on both replicas.
pub(in super::super) fn audit(run: &Run<'_>) -> Result<Check, Failure> {
    Ok(Audit::of(run, &ledger(run)?)?.check("records"))
}

impl Audit {
    /// Has each host look for the records of `ledger` on its replica. First waits until both replicas are in sync,
    /// since a host that was cut off may rightly lack records until its resync has ended.
    pub(super) fn of(run: &Run<'_>, ledger: &Ledger) -> Result<Self, Failure> {
        await_sync(run)?;
        let mut losses = Vec::new();
        for node in run.both() {
            let loss: Option<Loss> = ask(run, node, Probe::Compare(ledger.clone()))?;
            losses.extend(loss.map(|loss| (node.to_owned(), loss)));
        }
        Ok(Self {
            acknowledged: ledger.count(),
            losses,
        })
    }

    pub(super) fn check(&self, id: &str) -> Check {
        let all = self.acknowledged;
        let lack = |(node, Loss { count, first }): &(String, Loss)| {
            format!(
                "the disk of {node} lacks {count} of {all} acknowledged records, the first being {first}"
            )
        };
        let lacks: Vec<String> = self.losses.iter().map(lack).collect();
        match (all, lacks.is_empty()) {
            (0, _) => Check::failed(id, "the guest's journals are empty"),
            (1, true) => Check::passed(id, "the acknowledged record is on both replicas"),
            (_, true) => Check::passed(id, format!("all {all} acknowledged records are on both replicas")),
            (_, false) => Check::failed(id, lacks.join("; ")).next(
                "put no data on this cluster yet; look for disk errors in the kernel's log, and report this with: \
                 twinadm support-bundle",
            ),
        }
    }
}

fn await_sync(run: &Run<'_>) -> Result<(), Failure> {
    let mut wait = Wait::new(Timeout::Change).slow();
    loop {
        let status = run.scratch(&run.node)?;
        if is_mirrored(&status) {
            return Ok(());
        }
        if wait.pause().is_err() {
            let what = "the replicas do not get in sync";
            return Err(Code::TimedOut.error(what, resource_line(&status)).into());
        }
        run.check_in()?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::samples::{healthy, quorum_lost, resyncing};
    use crate::tasks::qualify::outcome::Verdict;

    #[test]
    fn a_loss_names_its_host_and_no_records_prove_nothing() {
        let check = |acknowledged, losses| {
            Audit {
                acknowledged,
                losses,
            }
            .check("records")
        };
        assert_eq!(check(40, vec![]).verdict, Verdict::Passed);
        assert_eq!(check(0, vec![]).verdict, Verdict::Failed);
        let lost = check(40, vec![("kvm-b".to_owned(), Loss { count: 2, first: 9 })]);
        assert_eq!(lost.verdict, Verdict::Failed);
        assert!(lost.message.contains("kvm-b lacks 2 of 40"), "{lost:?}");
    }

    #[test]
    fn a_replica_that_is_away_or_catching_up_is_not_compared() {
        assert!(is_mirrored(&healthy().resources[1]));
        assert!(!is_mirrored(&resyncing().resources[0]));
        assert!(!is_mirrored(&quorum_lost().resources[0]));
    }
}
