//! Write access to one subject of the board.
//!
//! The board is the in-memory state that the daemon's threads share, behind one mutex. A *subject* is a group of its
//! fields. Each subject has exactly one [`Publisher`], so the type system ensures that every field has a single owner.
//! A [`Step`] is one critical section: readers see all of its changes or none.

use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::{Board, BoardState};

/// The right to change the subject `S`. A board has one for each subject.
pub(crate) struct Publisher<S> {
    board: Board,
    subject: PhantomData<S>,
}

/// The locked board. It reads as a [`BoardState`], and has a method for each field of the subject `S`.
pub(crate) struct Step<'a, S> {
    publisher: &'a Publisher<S>,
    pub(super) state: &'a mut BoardState,
}

impl<S> Publisher<S> {
    pub(super) fn new(board: &Board) -> Self {
        Self {
            board: board.clone(),
            subject: PhantomData,
        }
    }

    pub(crate) fn board(&self) -> &Board {
        &self.board
    }

    /// Changes the subject in one step, and wakes all threads that wait.
    pub(crate) fn publish<T>(&self, change: impl FnOnce(&mut Step<'_, S>) -> T) -> T {
        self.board.change(|state| change(&mut self.step(state)))
    }

    /// Sets one field of the subject. Nobody is woken if it has this value already.
    pub(crate) fn set<T: PartialEq>(
        &self,
        field: impl for<'a> FnOnce(&'a mut Step<'_, S>) -> &'a mut T,
        value: T,
    ) {
        let mut state = self.board.lock();
        let mut step = self.step(&mut state);
        let shown = field(&mut step);
        if *shown != value {
            *shown = value;
            self.board.commit(state);
        }
    }

    /// Waits until `take` succeeds, at most `timeout`. It checks and changes in one step, which wakes nobody.
    pub(crate) fn wait_and_take<T>(
        &self,
        timeout: Duration,
        mut take: impl FnMut(&mut Step<'_, S>) -> Option<T>,
    ) -> Option<T> {
        self.board
            .wait_and_change(timeout, |state| take(&mut self.step(state)))
    }

    fn step<'a>(&'a self, state: &'a mut BoardState) -> Step<'a, S> {
        Step {
            publisher: self,
            state,
        }
    }
}

impl<S> Step<'_, S> {
    /// Lets the owner of another subject make its change in this step, so that no reader sees only one of the two.
    pub(crate) fn join<'a, O>(&'a mut self, other: &'a Publisher<O>) -> Step<'a, O> {
        debug_assert!(Arc::ptr_eq(&self.publisher.board.0, &other.board.0));
        other.step(self.state)
    }
}

impl<S> Deref for Step<'_, S> {
    type Target = BoardState;

    fn deref(&self) -> &BoardState {
        self.state
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::thread;

    use replicator::types::ResourceId;

    use super::*;

    fn count_wakeups(board: &Board) -> Arc<AtomicU64> {
        let wakeups = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&wakeups);
        board.watch(Box::new(move || {
            _ = counter.fetch_add(1, Ordering::Relaxed)
        }));
        wakeups
    }

    #[test]
    fn a_reader_is_woken_by_what_an_owner_publishes() {
        let (board, publishers, _) = Board::with_publishers();
        thread::scope(|scope| {
            scope.spawn(|| publishers.shutdown.publish(|step| *step.stopping() = true));
            let seen = board.wait(Duration::from_secs(60), |state| {
                state.stopping.then_some(())
            });
            assert!(seen.is_some());
        });
    }

    #[test]
    fn a_joint_change_is_one_generation_and_one_wakeup() {
        let (board, publishers, _) = Board::with_publishers();
        let wakeups = count_wakeups(&board);
        publishers.shutdown.publish(|step| {
            *step.stopping() = true;
            *step.join(&publishers.controller).cut_off() = true;
        });
        assert!(board.read(|state| state.stopping && state.cut_off));
        assert_eq!(board.read(|state| state.generation), 1);
        assert_eq!(wakeups.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn taking_succeeds_once_and_wakes_nobody() {
        let (board, publishers, _) = Board::with_publishers();
        let wakeups = count_wakeups(&board);
        let take = || {
            (publishers.snapshots).wait_and_take(Duration::ZERO, |step| {
                let writer = step.writer(ResourceId(1));
                writer.is_none().then(|| *writer = Some(7))
            })
        };
        assert_eq!((take(), take()), (Some(()), None));
        assert_eq!(board.read(|state| state.generation), 0);
        assert_eq!(wakeups.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn reading_about_an_unknown_resource_adds_no_entry() {
        let board = Board::default();
        assert!(board.read(|state| state.known(ResourceId(1)).shard.is_none()));
        assert!(board.read(|state| state.resources.is_empty()));
    }

    #[test]
    fn only_a_new_value_begins_a_generation() {
        let (board, _, publishers) = Board::with_publishers();
        for (value, generation) in [(None, 0), (Some(true), 1), (Some(true), 1), (None, 2)] {
            publishers.drift.set(|step| step.witness(), value);
            assert_eq!(
                board.read(|board| (board.witness, board.generation)),
                (value, generation)
            );
        }
    }
}
