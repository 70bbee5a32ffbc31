//! Errors because of a lost quorum. They make a guest's filesystem read-only, so each must be justified.

use replicator::engine::Input;
use replicator::types::time::Duration;
use replicator::types::{Instant, NodeId, View, ViewNumber};

use super::{Checked, Violation};

/// Time from the end of a lease until the quorum counts as lost: meanwhile the view without a dead peer may
/// be about to be decided.
const LOST_AFTER: Duration = Duration::from_secs(1);

/// Whether a Primary's guests depend on its lease, according to the inputs of its engine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bond {
    view: ViewNumber,
    /// The view counts on the peer.
    is_beside_peer: bool,
    /// A view that counts on the peer may have been decided.
    adds: bool,
    /// End of the last lease of this activation by which it could serve; zero: it had none.
    lease_end: Instant,
}

impl Bond {
    fn of(node: NodeId, view: &View) -> Self {
        Self {
            view: view.number,
            is_beside_peer: view.in_sync.contains(node.peer()),
            adds: false,
            lease_end: Instant::ZERO,
        }
    }

    /// Notes a lease until `until` that the engine hears of at `now`. One that is over by then helps nobody, and may be
    /// renewed in this way again and again on a slow link: only if it is the first does the time count from it.
    pub fn note_lease(&mut self, until: Instant, now: Instant) {
        if until == Instant::ZERO || until > now {
            self.lease_end = until;
        } else if self.lease_end == Instant::ZERO {
            self.lease_end = now;
        }
    }

    /// Notes an input of the engine of `node`.
    pub fn note(&mut self, node: NodeId, input: &Input) {
        match input {
            Input::Activate(activation) => *self = Self::of(node, activation.view()),
            Input::Committed(committed) => {
                let view = committed.view();
                if view.number > self.view && view.primary == node {
                    *self = Self {
                        lease_end: self.lease_end,
                        ..Self::of(node, view)
                    };
                }
            }
            Input::BeginAdd { .. } => self.adds = true,
            Input::ProposalAborted => self.adds = false,
            _ => {}
        }
    }

    /// Checks an error that the Primary returned to a guest at `now`.
    ///
    /// # Errors
    /// If it needed no lease, or cannot know yet that the quorum is lost.
    pub fn check_error(&self, now: Instant) -> Checked {
        let why = if !self.is_beside_peer && !self.adds {
            "is alone in its view, which needs no lease,"
        } else if self.lease_end == Instant::ZERO || self.lease_end.plus(LOST_AFTER) > now {
            "has not been without a lease for long"
        } else {
            return Ok(());
        };
        let detail = format!("{why} and fails a request at {now:?}: {self:?}");
        Err(Violation::new("needless error", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Instant = Instant(7_000_000_000);

    fn bond(is_beside_peer: bool, adds: bool) -> Bond {
        Bond {
            view: ViewNumber(3),
            is_beside_peer,
            adds,
            lease_end: LEASE,
        }
    }

    #[test]
    fn a_primary_that_is_alone_in_its_view_fails_nobody() {
        let later = LEASE.plus(LOST_AFTER * 9);
        assert!(bond(false, false).check_error(later).is_err());
        assert_eq!(bond(false, true).check_error(later), Ok(()));
        assert_eq!(bond(true, false).check_error(later), Ok(()));
    }

    #[test]
    fn a_lease_that_is_just_over_is_no_lost_quorum() {
        let mut bond = bond(true, false);
        assert!(bond.check_error(LEASE.plus(LOST_AFTER / 2)).is_err());
        assert_eq!(bond.check_error(LEASE.plus(LOST_AFTER)), Ok(()));
        bond.note_lease(Instant::ZERO, LEASE);
        assert!(bond.check_error(LEASE.plus(LOST_AFTER)).is_err());
    }

    #[test]
    fn a_renewal_that_is_over_on_arrival_changes_nothing() {
        let mut bond = bond(true, false);
        let late = LEASE.plus(LOST_AFTER / 2);
        bond.note_lease(late, late.plus(LOST_AFTER / 4));
        assert_eq!(bond.check_error(LEASE.plus(LOST_AFTER)), Ok(()));
    }

    #[test]
    fn an_add_binds_until_it_is_given_up() {
        let mut bond = bond(false, false);
        let view = ViewNumber(4);
        let attempt = replicator::types::AddId(1);
        bond.note(NodeId::A, &Input::BeginAdd { view, attempt });
        assert!(bond.adds);
        bond.note(NodeId::A, &Input::ProposalAborted);
        assert!(!bond.adds);
    }
}
