//! Online verify, which compares both replicas while guests use them, and the repair of single blocks. [`Verify`],
//! defined here, holds the state on either node.
//!
//! The `primary` compares a `digest` of each block with the one that the `secondary` sends, and can `repair` a block by
//! writing it again. `read_timeout` gives up on sectors that hang, and `assume_clean` checks disks that were only
//! declared equal.
//!
//! A verify sets no *marks* (bits of the dirty bitmap), so the differences that it finds are remembered here until they
//! are repaired, or a full resync has copied everything. A verify ends with its *session*, the connection to the peer.

pub(super) mod assume_clean;
pub(super) mod digest;
pub(super) mod primary;
pub(super) mod read_timeout;
pub(super) mod repair;
pub(super) mod secondary;

use self::primary::{Compare, Run};
use self::secondary::Digesting;
use super::VerifyReport;
use super::replication::PeerLink;
use crate::types::Instant;
use crate::types::slab::Slab;

/// The running verify, and the result of the last one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Verify {
    run: Option<Run>,
    report: Option<VerifyReport>,
    /// How many verifies have begun on either node since the engine was made.
    begun: u64,
    compares: Slab<Compare>,
    /// Digest requests of this session that the peer has not answered, including those of stopped verifies.
    owed: usize,
    /// A full resync has begun since the last verify. When it completes, the differences that the verify found are
    /// gone.
    outdated: bool,
    /// An earlier verify found differences that nobody repaired, and no later one has compared every block.
    unrepaired: bool,
    /// On the Secondary: the ranges that the Primary has requested.
    digesting: Slab<Digesting>,
    /// Since when a read for an online verify has been overdue.
    late_since: Option<Instant>,
}

impl Verify {
    /// Report of the running or the last verify.
    pub(crate) fn report(&self) -> Option<&VerifyReport> {
        self.report.as_ref()
    }

    pub(crate) fn begun(&self) -> u64 {
        self.begun
    }

    pub(crate) fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// Whether the peer has yet to send digests.
    pub(crate) fn owes_digests(&self) -> bool {
        self.owed > 0
    }

    fn is_known_to_differ(&self) -> bool {
        let report = self.report.as_ref();
        self.unrepaired || report.is_some_and(|it| !it.is_same())
    }

    fn runs_in_background(&self) -> bool {
        self.is_running() && self.report().is_some_and(|report| report.background)
    }

    /// Whether both disks may differ where no mark says so: a verify found that, or an operator is looking for it.
    pub(crate) fn may_differ(&self) -> bool {
        (self.is_running() && !self.runs_in_background()) || self.is_known_to_differ()
    }

    /// A resync begins; `full`: with every block marked. Returns whether everything is copied since the last verify, by
    /// this resync and those that were interrupted before it.
    pub(crate) fn outdate(&mut self, full: bool) -> bool {
        self.outdated |= full;
        self.outdated
    }

    /// Called when a resync has copied all marked blocks. If everything was copied since the last verify, its
    /// differences count as repaired from now on.
    pub(crate) fn settle(&mut self) {
        if core::mem::take(&mut self.outdated)
            && let Some(report) = &mut self.report
        {
            report.repaired_blocks = report.differing_blocks + report.unreadable_blocks;
            self.unrepaired = false;
        }
    }

    /// Number of ranges that are being compared or digested.
    pub(crate) fn under_way(&self) -> usize {
        self.compares.len() + self.digesting.len()
    }

    pub(crate) fn check_invariants(&self, peer: &PeerLink) {
        assert!(self.run.is_some() || self.compares.is_empty());
        let is_unended = self.report.as_ref().is_some_and(|it| it.end.is_none());
        assert_eq!(self.run.is_some(), is_unended);
        let needs_session = self.run.is_some() || self.owed > 0 || !self.digesting.is_empty();
        assert!(
            peer.session().is_some() || !needs_session,
            "a verify outlives its session"
        );
    }
}
