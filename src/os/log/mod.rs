//! The log: lines go into a bounded queue and one thread writes them, so that a full pipe or a
//! slow journal never delays a heartbeat or a guest's write.
//!
//! Events carry fields (`resource`, `peer`, `old`, `new`, `view`, `id` of an error, `message_id`): stderr gets a
//! sentence, journald the fields, too.

mod event;
mod journal;
pub mod message_ids;

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, OnceLock};

use tracing::Level;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

use self::event::Event;
pub use self::event::about_cluster;
use self::journal::{Journal, Records};
use super::mailbox::Mailbox;
use super::polling::await_input;
use super::threads::spawn_named;
use twinblk_host::config::LogTarget;
use twinblk_host::wait::{Wait, fixed};

/// How many lines may wait: some seconds of a very talkative daemon. More are counted and dropped.
const LINES_MAX: usize = 4096;

/// Stack of the writing thread.
const STACK_LEN: usize = 128 * 1024;

/// Replaces the filter of the running log.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// The handle of the writing thread. Dropping it writes the waiting lines, and ends the thread.
#[derive(Debug)]
pub struct Log {
    queue: LogQueue,
    stopping: Arc<AtomicBool>,
    /// Disconnected once the writing thread has ended, even by a panic.
    ended: Receiver<()>,
}

/// The queue into which the subscriber puts its lines.
#[derive(Clone, Debug)]
struct LogQueue {
    lines: Arc<Mailbox<Line>>,
    dropped: Arc<AtomicU64>,
}

impl LogQueue {
    fn push(&self, line: Line) {
        if self.lines.push(line).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// One event, as text and as a record.
#[derive(Debug)]
struct Line {
    /// Text for stderr.
    text: Vec<u8>,
    /// Record for journald. Empty if events do not go there.
    record: Vec<u8>,
}

impl Write for LogQueue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The subscriber writes each event in one piece.
        self.push(Line {
            text: bytes.to_vec(),
            record: Vec::new(),
        });
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Why the log cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("log level: {0}")]
    Level(#[from] ParseError),
    #[error(transparent)]
    System(#[from] io::Error),
    #[error(transparent)]
    StartedBefore(#[from] tracing_subscriber::util::TryInitError),
}

/// Checks that a log level can be parsed.
pub fn check(level: &str) -> Result<(), StartError> {
    EnvFilter::try_new(level)?;
    Ok(())
}

/// The level of `$TWINBLK_LOG`, which overrides `[log] level`.
pub fn level_override() -> Option<String> {
    std::env::var("TWINBLK_LOG")
        .ok()
        .filter(|level| !level.trim().is_empty())
}

/// Gives the running log another `[log] level`.
pub fn set_level(level: &str) {
    if level_override().is_some() {
        tracing::warn!("$TWINBLK_LOG overrides the new [log] level");
    } else if (FILTER.get().zip(EnvFilter::try_new(level).ok()))
        .is_none_or(|(handle, new)| handle.reload(new).is_err())
    {
        tracing::warn!("the log level cannot be changed to {level}");
    }
}

/// Whether what is written to stderr ends up in the journal.
pub(crate) fn stderr_is_journal() -> bool {
    let stream = std::env::var_os(journal::STREAM);
    journal::is_stream(io::stderr(), stream.as_deref())
}

/// Starts the log of `program`. `level` is as in `[log] level`.
pub fn start(program: &'static str, level: &str, target: LogTarget) -> Result<Log, StartError> {
    let to_journal = match target {
        LogTarget::Auto => stderr_is_journal(),
        LogTarget::Journald => true,
        LogTarget::Stderr => false,
    };
    let (filter, handle) = reload::Layer::new(EnvFilter::try_new(level)?);
    let lines = Mailbox::new(LINES_MAX)?;
    let queue = LogQueue {
        lines: Arc::new(lines),
        dropped: Arc::default(),
    };
    let sink = Sink {
        program,
        journal: match to_journal {
            true => Some(Journal::new(PathBuf::from(journal::SOCKET))?),
            false => None,
        },
    };
    let log = Log::start(queue.clone(), sink)?;
    let filtered = tracing_subscriber::registry().with(filter);
    if to_journal {
        let identifier = program;
        filtered.with(Records { queue, identifier }).try_init()
    } else {
        let lines = tracing_subscriber::fmt::layer()
            .with_ansi(false)
            .fmt_fields(event::Sentences)
            .with_writer(move || queue.clone());
        filtered.with(lines).try_init()
    }?;
    FILTER.get_or_init(|| handle);
    Ok(log)
}

impl Log {
    fn start(queue: LogQueue, sink: Sink) -> io::Result<Self> {
        let stopping = Arc::new(AtomicBool::new(false));
        let (writer, stop_flag) = (queue.clone(), Arc::clone(&stopping));
        let (alive, ended) = mpsc::channel();
        spawn_named("log", STACK_LEN, move || {
            let _alive = alive;
            write_lines(&writer, &sink, &stop_flag);
        })?;
        Ok(Self {
            queue,
            stopping,
            ended,
        })
    }
}

/// Where the thread writes.
#[derive(Debug)]
struct Sink {
    program: &'static str,
    /// `None`: only stderr is used.
    journal: Option<Journal>,
}

impl Sink {
    fn write(&self, lines: impl IntoIterator<Item = Line>) {
        let send_to_journal = |line: &Line| {
            let journal = self.journal.as_ref();
            journal.is_some_and(|journal| journal.send(&line.record).is_ok())
        };
        // Lines that the journal does not accept go to stderr.
        let rest = lines.into_iter().filter(|line| !send_to_journal(line));
        let text: Vec<u8> = rest.flat_map(|line| line.text).collect();
        // If stderr is gone, there is no place left to report that.
        io::stderr().write_all(&text).ok();
    }

    fn dropped_lines_warning(&self, dropped: u64) -> Line {
        let event = Event::saying(format!("{dropped} log lines were dropped"));
        let line = journal::record(&event, self.program, Level::WARN);
        match self.journal {
            Some(_) => line,
            None => Line {
                text: format!("{}\n", event.sentence()).into_bytes(),
                ..line
            },
        }
    }
}

/// The loop of the writing thread. It returns after `stopping` is set and the queue is drained.
fn write_lines(queue: &LogQueue, sink: &Sink, stopping: &AtomicBool) {
    loop {
        write_waiting(queue, sink);
        // Draining consumes the queue's wake-up, so check the flag afterwards. In the other order, a stop request in
        // between would lose its wake-up, and the `poll` would block for ever.
        if stopping.load(Ordering::Acquire) {
            write_waiting(queue, sink);
            return;
        }
        await_input([queue.lines.as_fd()], None);
    }
}

fn write_waiting(queue: &LogQueue, sink: &Sink) {
    let waiting = queue.lines.drain();
    let dropped = queue.dropped.swap(0, Ordering::Relaxed);
    let dropped = (dropped > 0).then(|| sink.dropped_lines_warning(dropped));
    sink.write(waiting.into_iter().chain(dropped));
}

impl Drop for Log {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Release);
        self.queue.lines.wake();
        // The thread has ended or was too slow: either way the process ends now.
        Wait::new(fixed::EXIT_STEP).recv(&self.ended).known();
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    const STDERR: Sink = Sink {
        program: "twinblkd",
        journal: None,
    };

    fn queue() -> LogQueue {
        LogQueue {
            lines: Arc::new(Mailbox::new(LINES_MAX).unwrap()),
            dropped: Arc::default(),
        }
    }

    /// Past bug: the end was announced between the check for it and the wait, and its wake-up was lost.
    #[test]
    fn a_log_ends_whenever_it_is_told_to() {
        for _ in 0..2_000 {
            let queue = queue();
            let stopping = Arc::new(AtomicBool::new(false));
            let (writer, stop_flag) = (queue.clone(), Arc::clone(&stopping));
            let thread = thread::spawn(move || write_lines(&writer, &STDERR, &stop_flag));
            let (_, ended) = mpsc::channel();
            drop(Log {
                queue,
                stopping,
                ended,
            });
            thread.join().unwrap();
        }
    }

    #[test]
    fn a_stuck_reader_does_not_keep_the_process() {
        let (alive, ended) = mpsc::channel();
        drop(Log {
            queue: queue(),
            stopping: Arc::default(),
            ended,
        });
        // Returned although the writer never ended.
        drop(alive);
    }
}
