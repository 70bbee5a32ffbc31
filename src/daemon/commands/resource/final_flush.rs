//! Waits, before an orderly stop releases the resources, until everything acknowledged is durable on both replicas.
//!
//! A silent peer may return at any moment, so its silence does not end the wait. Only the deadline does, and all
//! resources share it.
//!
//! The caller has asked each resource's replication engine to quiesce: to hold new requests and flush. The engines
//! report the result on the board, the daemon's shared state.

use std::time::Duration;

use replicator::types::{ResourceId, Role};
use twinblk_host::wait::Deadline;

use crate::state::board::{Board, BoardState};

/// Waits, `timeout` at most for all resources together, until each one is flushed or not served here. Returns
/// those that are not.
pub(crate) fn await_flushes(
    board: &Board,
    resources: &[ResourceId],
    timeout: Duration,
) -> Vec<ResourceId> {
    let deadline = Deadline::after(timeout);
    let mut unflushed = resources.to_vec();
    unflushed.retain(|resource| {
        let flushed = board.wait(deadline, |state| is_flushed(state, *resource).then_some(()));
        flushed.is_none()
    });
    unflushed
}

/// Whether the resource's engine has quiesced. A resource that is not Primary here has no guest writes to flush.
fn is_flushed(state: &BoardState, resource: ResourceId) -> bool {
    let known = state.resources.get(&resource);
    let shard = known.and_then(|it| it.shard.as_ref());
    let serves = shard.is_some_and(|shard| shard.engine.role == Role::Primary);
    !serves || known.is_some_and(|it| it.quiesced)
}

#[cfg(test)]
mod tests {
    use replicator::io::clock;

    use super::*;
    use crate::report::status::tests::serving;

    /// Story: a whole cluster was stopped, and the peer stopped first. Each resource had its own deadline, one
    /// after the other, so a host with fifty guests took minutes.
    #[test]
    fn many_resources_without_a_peer_wait_no_longer_than_one() {
        const TIMEOUT: Duration = Duration::from_millis(200);
        let board = Board::default();
        let all: Vec<_> = (0..20)
            .map(|nr| ResourceId::of_name(&format!("vm-{nr}")))
            .collect();
        board.update(|state| {
            for resource in &all {
                state.resource(*resource).shard = Some(serving());
            }
            state.resource(all[7]).quiesced = true;
        });
        let begun = clock::now();
        let unflushed = await_flushes(&board, &all, TIMEOUT);
        let took = clock::now().since(begun);
        assert!(took >= TIMEOUT && took < TIMEOUT * 10, "{took:?}");
        assert_eq!(unflushed.len(), 19, "the one that is flushed counts");
        assert!(!unflushed.contains(&all[7]));
    }
}
