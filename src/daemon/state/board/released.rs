//! The board of the released interface, which lets its holder change everything. The daemon has none of these.

use std::time::Duration;

use super::BoardState;

/// The board behind its lock. Clones share one board.
#[derive(Clone)]
pub struct Board(super::Board);

impl Default for Board {
    fn default() -> Self {
        Self(super::Board::empty())
    }
}

impl Board {
    /// Changes something and wakes all threads that wait.
    pub fn update<T>(&self, change: impl FnOnce(&mut BoardState) -> T) -> T {
        self.0.change(change)
    }

    /// Has `wake` called after each change, for a thread that waits for other things, too. It must not block. There
    /// is one watcher: a second one is ignored.
    pub fn watch(&self, wake: Box<dyn Fn() + Send + Sync>) {
        self.0.watch(wake);
    }

    /// Reads from the board.
    pub fn read<T>(&self, look: impl FnOnce(&BoardState) -> T) -> T {
        self.0.read(look)
    }

    /// Waits until `look` finds something, at most `timeout`. `look` may take what it finds.
    pub fn wait<T>(
        &self,
        timeout: Duration,
        look: impl FnMut(&mut BoardState) -> Option<T>,
    ) -> Option<T> {
        self.0.wait_and_change(timeout, look)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_with_what_another_thread_writes() {
        let board = std::sync::Arc::new(Board::default());
        let writer = std::sync::Arc::clone(&board);
        let thread = std::thread::spawn(move || {
            writer.update(|state| state.fatal = Some("over".to_owned()));
        });
        let found = board.wait(Duration::from_secs(60), |state| state.fatal.take());
        assert_eq!(found.as_deref(), Some("over"));
        thread.join().unwrap();
        assert_eq!(board.wait(Duration::ZERO, |state| state.fatal.take()), None);
    }
}
