//! Runs the monitors: the daemon's background checks. A monitor runs one pass when its interval is over, or when it sees
//! news on the board, the state that all threads of the daemon share.
//!
//! A pass may hang on a disk or on another node, so each monitor has a worker thread, and delays no other one. A worker
//! keeps its own time. One more thread follows the board for all of them, so a change wakes only the workers that it
//! concerns. All threads start with the node, so monitors keep running when the host can start no more.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::commands::query::status::Reporter;
use crate::peer::relay::PeerClient;
use crate::quorum::handle::QuorumHandle;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::state::placement::PlacementFile;
use crate::state::shards::Shards;
use twinblk_host::wait::{Wait, sleep};
use twinblk_os::threads::{STACK_LEN, spawn_named};

/// Longest sleep of a thread that is woken for everything that it waits for.
pub(super) const IDLE: Duration = Duration::from_secs(3600);

/// The handles that monitors have in common. Each pass borrows them, so a monitor holds only its own state, and the
/// publishers and handles that no other monitor may use.
pub(crate) struct Node {
    pub(crate) daemon: Arc<Daemon>,
    pub(crate) peers: Arc<PeerClient>,
    pub(crate) quorum: Arc<QuorumHandle>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) history: Arc<History>,
    pub(crate) placement_file: Arc<PlacementFile>,
}

/// Something that is checked from time to time.
pub(crate) trait Monitor: Send + 'static {
    /// Time until the next pass. Asked at the start and after each pass.
    fn interval(&self) -> Duration;

    /// Whether a pass is due before the interval is over. Asked after each pass and after changes of the board, which is
    /// locked meanwhile.
    fn has_news(&self, _daemon: &Daemon, _board: &BoardState) -> bool {
        false
    }

    /// One pass. It may block.
    fn run(&mut self, node: &Node);
}

/// The monitors of a node, each with the name of its worker, as `top -H` shows it.
#[derive(Default)]
pub(crate) struct Monitors(Vec<(&'static str, Box<dyn Monitor>)>);

impl Monitors {
    pub(crate) fn add(&mut self, name: &'static str, monitor: impl Monitor) {
        self.0.push((name, Box::new(monitor)));
    }

    /// Starts the threads. They end when the node stops, which waits neither for them nor for a pass.
    pub(crate) fn start(self, node: Arc<Node>) -> io::Result<()> {
        let mut slots = Vec::new();
        for (name, monitor) in self.0 {
            let (node, slot) = (Arc::clone(&node), Arc::<Slot>::default());
            slots.push(Arc::clone(&slot));
            spawn_named(name, STACK_LEN, move || work(&node, monitor, &slot))?;
        }
        let run = move || follow_board(&node.daemon, &slots);
        spawn_named("monitors", STACK_LEN, run).map(drop)
    }
}

/// Where a worker leaves its monitor between two passes.
#[derive(Default)]
struct Slot {
    /// Whoever needs both locks takes that of the board first.
    resting: Mutex<Option<Resting>>,
    became_due: Condvar,
}

struct Resting {
    monitor: Box<dyn Monitor>,
    is_due: bool,
}

impl Slot {
    fn lock(&self) -> MutexGuard<'_, Option<Resting>> {
        // A panic ends the process anyway.
        self.resting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the worker if its monitor is resting and has news, or if the node stops. Returns whether it did.
    fn wake_for_news(&self, daemon: &Daemon, board: &BoardState) -> bool {
        let mut slot = self.lock();
        let Some(resting) = slot.as_mut().filter(|resting| !resting.is_due) else {
            return false;
        };
        resting.is_due = board.stopping || resting.monitor.has_news(daemon, board);
        if resting.is_due {
            self.became_due.notify_one();
        }
        resting.is_due
    }

    /// Keeps `monitor` until its next pass is due. `None` if the node stops.
    fn rest(&self, daemon: &Daemon, monitor: Box<dyn Monitor>) -> Option<Box<dyn Monitor>> {
        let (interval, is_due) = (Wait::new(monitor.interval()), false);
        *self.lock() = Some(Resting { monitor, is_due });
        // Nobody has asked it about the changes during its pass. More of them may follow shortly.
        if daemon.read(|board| self.wake_for_news(daemon, board)) {
            sleep(daemon.board.batch_time());
        }
        let due = |slot: &mut Option<Resting>| slot.take_if(|resting| resting.is_due);
        let early = interval.watch(&self.resting, &self.became_due, due).known();
        let resting = early.or_else(|| self.lock().take())?;
        (!daemon.read(|board| board.stopping)).then_some(resting.monitor)
    }
}

/// A worker's loop.
fn work(node: &Node, mut monitor: Box<dyn Monitor>, slot: &Slot) {
    while let Some(due) = slot.rest(&node.daemon, monitor) {
        monitor = due;
        monitor.run(node);
    }
}

/// Asks the resting monitors for news after each change of the board, until the node stops.
fn follow_board(daemon: &Daemon, slots: &[Arc<Slot>]) {
    let (mut seen, mut is_stopping) = (None, false);
    while !is_stopping {
        (daemon.board).wait_batched(IDLE, |board| (Some(board.generation) != seen).then_some(()));
        daemon.read(|board| {
            (seen, is_stopping) = (Some(board.generation), board.stopping);
            for slot in slots {
                slot.wake_for_news(daemon, board);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, Receiver, RecvTimeoutError};

    use super::*;
    use crate::state::board::Board;
    use crate::tests::pair;

    const TIMEOUT: Duration = Duration::from_secs(60);
    const OFTEN: Duration = Duration::from_millis(1);

    struct Scripted<F> {
        interval: Duration,
        pass: F,
    }

    impl<F: FnMut() + Send + 'static> Monitor for Scripted<F> {
        fn interval(&self) -> Duration {
            self.interval
        }

        fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
            board.cut_off
        }

        fn run(&mut self, _: &Node) {
            (self.pass)();
        }
    }

    /// A monitor that reports each pass, and then does `rest`.
    fn reporting(
        interval: Duration,
        mut rest: impl FnMut() + Send + 'static,
    ) -> (Box<dyn Monitor>, Receiver<()>) {
        let (report, passes) = mpsc::channel();
        let pass = move || {
            report.send(()).ok();
            rest();
        };
        (Box::new(Scripted { interval, pass }), passes)
    }

    /// Stops the node, and waits until the monitor is dropped.
    fn stop(board: &Board, passes: &Receiver<()>) {
        board.update(|board| board.stopping = true);
        let end = (0..1_000_000).find_map(|_| passes.recv_timeout(TIMEOUT).err());
        assert_eq!(end, Some(RecvTimeoutError::Disconnected));
    }

    #[test]
    fn a_pass_that_hangs_delays_only_its_own_monitor() {
        let (a, _b) = pair();
        let board = a.for_monitors().daemon.board.clone();
        let (release, released) = mpsc::channel::<()>();
        let (hanging, hung) = reporting(OFTEN, move || released.recv().unwrap_or_default());
        let (healthy, passes) = reporting(OFTEN, || {});
        Monitors(vec![("hanging", hanging), ("healthy", healthy)])
            .start(a.for_monitors())
            .unwrap();
        hung.recv_timeout(TIMEOUT).unwrap();
        passes.try_iter().for_each(drop);
        for _ in 0..5 {
            passes.recv_timeout(TIMEOUT).unwrap();
        }
        assert!(hung.try_recv().is_err(), "one pass at a time");
        drop(release);
        hung.recv_timeout(TIMEOUT).unwrap();
        stop(&board, &passes);
    }

    #[test]
    fn news_during_a_pass_bring_the_next_one_forward() {
        let (a, _b) = pair();
        let board = a.for_monitors().daemon.board.clone();
        let (release, released) = mpsc::channel::<()>();
        let (monitor, passes) = reporting(IDLE, move || released.recv().unwrap_or_default());
        Monitors(vec![("scripted", monitor)])
            .start(a.for_monitors())
            .unwrap();
        board.update(|board| board.cut_off = true);
        passes.recv_timeout(TIMEOUT).unwrap();
        // The board does not change again.
        release.send(()).unwrap();
        passes.recv_timeout(TIMEOUT).unwrap();
        drop(release);
        stop(&board, &passes);
    }

    #[test]
    fn news_on_the_board_bring_a_pass_forward() {
        let (a, _b) = pair();
        let board = a.for_monitors().daemon.board.clone();
        let writer = board.clone();
        let (monitor, passes) = reporting(IDLE, move || writer.update(|it| it.cut_off = false));
        Monitors(vec![("scripted", monitor)])
            .start(a.for_monitors())
            .unwrap();
        for _ in 0..3 {
            board.update(|board| board.cut_off = true);
            passes.recv_timeout(TIMEOUT).unwrap();
            board
                .wait(TIMEOUT, |it| (!it.cut_off).then_some(()))
                .unwrap();
        }
        stop(&board, &passes);
    }
}
