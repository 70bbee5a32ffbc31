//! The loop that runs the monitors: the daemon's background checks. A monitor runs one pass when its interval is over,
//! or when it sees news on the board, the state that all threads of the daemon share.
//!
//! A pass may hang on a disk or on another node, so each monitor has a worker thread, and the loop itself only waits. A
//! monitor whose pass hangs is not run again until that has ended; no other one is delayed by it. The workers start
//! with the loop, so monitors keep running when the host can start no more threads.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use replicator::io::clock;
use replicator::types::Instant;

use crate::commands::query::status::Reporter;
use crate::peer::relay::PeerClient;
use crate::quorum::handle::QuorumHandle;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::state::placement::PlacementFile;
use crate::state::shards::Shards;
use twinblk_os::threads::{STACK_LEN, spawn_named};

/// Longest sleep of the loop. It is woken for everything that it waits for.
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

    /// Whether a pass is due before the interval is over. Asked after changes of the board, which is locked meanwhile.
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

    /// Starts the loop. It ends when the node stops, which waits neither for it nor for a pass.
    pub(crate) fn start(self, node: Arc<Node>) -> io::Result<()> {
        let (done, finished) = mpsc::channel();
        let mut idle = Vec::new();
        for (name, monitor) in self.0 {
            let (worker, passes) = mpsc::channel();
            let (node, done) = (Arc::clone(&node), done.clone());
            spawn_named(name, STACK_LEN, move || work(&node, passes, &done))?;
            idle.push(Scheduled::new(monitor, worker));
        }
        let run = move || schedule(&node.daemon, idle, &finished);
        spawn_named("monitors", STACK_LEN, run).map(drop)
    }
}

/// A worker's loop: runs one pass of the monitor that it is sent, and sends it back. The monitor owns the sender of
/// `passes`, so the worker ends when the monitor is dropped.
fn work(node: &Node, passes: Receiver<Scheduled>, done: &Sender<Scheduled>) {
    for mut one in passes {
        one.monitor.run(node);
        // Fails only if the loop has ended.
        done.send(Scheduled::new(one.monitor, one.worker)).ok();
        node.daemon.board.wake_waiters();
    }
}

/// A monitor with the time of its next pass.
struct Scheduled {
    monitor: Box<dyn Monitor>,
    due: Instant,
    worker: Sender<Scheduled>,
}

impl Scheduled {
    fn new(monitor: Box<dyn Monitor>, worker: Sender<Self>) -> Self {
        Self {
            due: clock::now().plus(monitor.interval()),
            monitor,
            worker,
        }
    }
}

/// Sends each of the `idle` monitors to its worker when it is due, until the node stops. A monitor comes back through
/// `finished` after its pass.
fn schedule(daemon: &Daemon, mut idle: Vec<Scheduled>, finished: &Receiver<Scheduled>) {
    // `generation` counts the board's changes, and `wakeups` the requests to look again without a change.
    let version = |board: &BoardState| Some((board.generation, board.wakeups));
    // The board's version when the monitors were last asked for news.
    let mut seen = None;
    loop {
        let next = idle.iter().map(|scheduled| scheduled.due).min();
        let timeout = next.map_or(IDLE, |at| at.since(clock::now()));
        (daemon.board).wait_batched(timeout, |board| (version(board) != seen).then_some(()));
        let due = daemon.read(|board| {
            seen = version(board);
            idle.extend(finished.try_iter());
            let now = clock::now();
            let is_due =
                |one: &mut Scheduled| now >= one.due || one.monitor.has_news(daemon, board);
            (!board.stopping).then(|| Vec::from_iter(idle.extract_if(.., is_due)))
        });
        let Some(due) = due else { return };
        for scheduled in due {
            scheduled.worker.clone().send(scheduled).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::RecvTimeoutError;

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
