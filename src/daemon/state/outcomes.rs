//! Buffers the results of orders, such as `primary` or `move`, until the client's thread fetches them.
//!
//! The controller, the consensus logic that decides who is Primary, answers an order asynchronously on its own thread.

use std::collections::VecDeque;

use twinblk_quorum::controller::{Done, OrderId, OrderRefusal};

/// Most outcomes that are kept. Some are never fetched, because the client has left.
const OUTCOMES_MAX: usize = 256;

/// Outcomes that no client has fetched yet, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Outcomes(VecDeque<(OrderId, Result<Done, OrderRefusal>)>);

impl Outcomes {
    pub(crate) fn push(&mut self, order: OrderId, result: Result<Done, OrderRefusal>) {
        if self.0.len() == OUTCOMES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((order, result));
    }

    /// Takes the outcome of an order, if it ended.
    pub(crate) fn take(&mut self, order: OrderId) -> Option<Result<Done, OrderRefusal>> {
        let index = self.0.iter().position(|(id, _)| *id == order)?;
        self.0.remove(index).map(|(_, result)| result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_is_fetched_once_and_forgotten_ones_do_not_pile_up() {
        let mut outcomes = Outcomes::default();
        for order in 0..1000 {
            outcomes.push(OrderId(order), Err(OrderRefusal::Busy));
        }
        assert_eq!(outcomes.0.len(), OUTCOMES_MAX);
        assert!(outcomes.take(OrderId(999)).is_some());
        assert!(outcomes.take(OrderId(999)).is_none());
    }
}
