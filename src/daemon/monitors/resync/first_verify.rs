//! Chooses the next resource to verify among those whose replicas were only declared equal (`create-md
//! --assume-clean`).
//!
//! A verify compares both replicas block by block. These first ones run as soon as possible, one at a time, the most
//! important first. One that was interrupted is repeated, unless an operator stopped it. This file does no I/O: the
//! resync monitor passes the facts in, and starts the verify.

use core::time::Duration;

use replicator::types::{Instant, ResourceId};

use super::verify_schedule::VerifyCandidate;

/// A verify begins only after this long without any other. If the last one has caused a resync, that has begun by then.
const QUIET_MIN: Duration = Duration::from_secs(3);

/// Chooses the next comparison.
#[derive(Clone, Debug, Default)]
pub(super) struct FirstVerifies {
    /// Since when no verify has been running, on this node or the peer.
    quiet_since: Option<Instant>,
}

impl FirstVerifies {
    /// The resource to compare now, if any.
    pub(super) fn next(&mut self, now: Instant, all: &[VerifyCandidate]) -> Option<ResourceId> {
        if all.iter().any(|one| one.verifying) {
            self.quiet_since = None;
            return None;
        }
        let quiet_since = *self.quiet_since.get_or_insert(now);
        if now < quiet_since.plus(QUIET_MIN) {
            return None;
        }
        // The replicas were only declared equal (`assumed`), this node is Primary, both are up to date (`ready`), and
        // no verify has completed or been stopped by an operator (`compared`).
        let owed = |one: &&VerifyCandidate| {
            one.assumed && one.serves && one.ready && one.compared.is_none()
        };
        let next = all.iter().filter(owed).min_by_key(|one| one.priority)?;
        self.quiet_since = None;
        Some(next.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn looked(id: u64) -> VerifyCandidate {
        VerifyCandidate {
            id: ResourceId(id),
            priority: u32::try_from(id).unwrap(),
            serves: true,
            ready: true,
            verifying: false,
            compared: None,
            assumed: true,
        }
    }

    /// The resource whose comparison begins within ten seconds from `start` on.
    fn begun(proofs: &mut FirstVerifies, start: u32, all: &[VerifyCandidate]) -> Option<u64> {
        let moments = (start..start + 10).map(|second| Instant::ZERO.plus(SECOND * second));
        let mut begun = moments.filter_map(|now| proofs.next(now, all));
        begun.next().map(|id| id.0)
    }

    #[test]
    fn one_at_a_time_until_none_is_owed() {
        let mut proofs = FirstVerifies::default();
        let mut all = [looked(2), looked(1)];
        assert_eq!(begun(&mut proofs, 0, &all), Some(1));
        all[1].verifying = true;
        assert_eq!(begun(&mut proofs, 10, &all), None);
        all[1].verifying = false;
        all[1].assumed = false;
        assert_eq!(begun(&mut proofs, 20, &all), Some(2));
        // The connection was lost in the middle.
        assert_eq!(begun(&mut proofs, 30, &all), Some(2));
    }

    #[test]
    fn only_by_the_primary_of_two_whole_replicas_and_never_against_an_operator() {
        let cases: [fn(&mut VerifyCandidate); 4] = [
            |it| it.serves = false,
            |it| it.ready = false,
            |it| it.assumed = false,
            |it| it.compared = Some(Instant::ZERO),
        ];
        for change in cases {
            let mut one = looked(1);
            change(&mut one);
            assert_eq!(
                begun(&mut FirstVerifies::default(), 0, &[one]),
                None,
                "{one:?}"
            );
        }
    }
}
