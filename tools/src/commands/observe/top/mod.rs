//! `twinadm top`: a full-screen, continuously updated view of the cluster. This file has the event loop and its
//! threads.
//!
//! ```text
//! keyboard, signals ─┐
//! feed (daemon) ─────┼─▶ model (pure) ─▶ draw, table, pane, pages (pure) ─▶ screen
//! commands that end ─┘        └─ a confirmed command: twinadm, as a child process
//! ```
//!
//! Each thread sends its events to one channel, and the loop applies them to the [`Model`] and redraws. The *feed*
//! polls the daemon. A key can propose a `twinadm` command, such as `move`, which runs once the user has confirmed it.

mod draw;
mod feed;
mod model;
mod pages;
mod pane;
mod rates;
mod table;

use std::io::IsTerminal;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use nix::sys::signal::{SigSet, Signal};
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use twinblk_api::{Code, ErrorReport, HistoryReport, Status, exit};
use twinblk_host::program::{NO_TIMEOUT, Program};
use twinblk_host::rpc;

use self::draw::{Theme, draw, page_size};
use self::model::{KeyAction, Model, Moment};
use crate::context::clock::{now, unix_millis};
use crate::context::{Context, Failure};
use crate::{cli, client};

/// What the loop waits for.
#[derive(Debug)]
enum LoopEvent {
    Key(KeyCode),
    /// The window has a new size, or Ctrl-L was pressed.
    Redraw,
    /// The status from the node, and that from its peer if the peer serves something.
    Status(Box<Status>, Option<Box<Status>>),
    /// The logged decisions about the selected resource.
    History(HistoryReport),
    /// There was no answer, for this reason.
    NoAnswer(String),
    /// A command has ended, with this output.
    Ended(String),
    /// A signal came, the keyboard is gone, or a thread panicked. Contains the exit code.
    Exit(u8),
}

/// Shows the cluster until the user quits.
///
/// # Errors
/// If this is no terminal, or no daemon answers.
pub(crate) fn top(context: &Context, arguments: &cli::Top) -> Result<u8, Failure> {
    require_terminal()?;
    // If this fails, the error can be printed, since the screen is not taken over yet.
    client::query(context, rpc::status(None))?;
    let (sender, events) = channel();
    let (selection_sender, selections) = channel();
    watch_signals(&sender)?;
    let quiet = Context {
        quiet: true,
        ..context.clone()
    };
    start("feed", &sender, move |sender| {
        feed::run(&quiet, &selections, sender)
    })?;
    let mut model = Model::new(arguments.read_only || context.dry_run, globals(context));
    let theme = Theme {
        color: context.color,
        ascii: arguments.ascii || !locale_is_utf8(),
    };
    let started = now();
    let _restore = RestoreTerminal;
    let mut terminal = ratatui::try_init()?;
    start("keyboard", &sender, read_keys)?;
    loop {
        let size = terminal.size()?;
        model.size = page_size((size.width, size.height));
        terminal.draw(|frame| draw(&model, theme, frame.buffer_mut()))?;
        let before = model.selected.clone();
        match events.recv().unwrap_or(LoopEvent::Exit(exit::FAILED)) {
            LoopEvent::Redraw => {}
            LoopEvent::Key(key) => match model.press(key) {
                KeyAction::Nothing => {}
                KeyAction::Quit => return Ok(exit::OK),
                KeyAction::Run(arguments) => run_command(arguments, &sender)?,
            },
            LoopEvent::Status(status, peer) => {
                let at = Moment {
                    since_start: now() - started,
                    unix_millis: unix_millis(),
                };
                model.note_status(at, *status, peer.as_deref());
            }
            LoopEvent::History(report) => model.history = Some(report),
            LoopEvent::NoAnswer(why) => model.query_error = Some(why),
            LoopEvent::Ended(output) => model.note_end(&output),
            LoopEvent::Exit(code) => return Ok(code),
        }
        if model.selected != before
            && let Some(name) = model.selected.clone()
        {
            // The feed fetches the history of the selected resource. It outlives this loop, so the send cannot fail.
            selection_sender.send(name).unwrap_or(());
        }
    }
}

/// Leaves raw mode and the alternate screen when dropped. After a panic, ratatui's hook does so before the message.
struct RestoreTerminal;

impl Drop for RestoreTerminal {
    fn drop(&mut self) {
        // An error means that the terminal is gone.
        ratatui::try_restore().ok();
    }
}

fn require_terminal() -> Result<(), ErrorReport> {
    let dumb = std::env::var_os("TERM").is_none_or(|term| term.is_empty() || term == "dumb");
    let why = match (
        std::io::stdin().is_terminal(),
        std::io::stdout().is_terminal(),
    ) {
        (true, true) if !dumb => return Ok(()),
        (true, true) => "TERM says that this terminal can only print lines",
        (false, _) => "standard input is not a terminal",
        (_, false) => "standard output is not a terminal",
    };
    Err(Code::NoTerminal.error("top needs a terminal", why))
}

/// Whether the terminal shows characters beyond ASCII.
fn locale_is_utf8() -> bool {
    let set = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(set);
    let locale = locale.unwrap_or_default().to_lowercase();
    locale.contains("utf-8") || locale.contains("utf8")
}

/// The options by which a command reaches the same daemon and node.
fn globals(context: &Context) -> Vec<String> {
    let mut words = Vec::new();
    if let Some(node) = &context.node {
        words.extend(["--node".to_owned(), node.clone()]);
    }
    if context.run_dir != std::path::Path::new(cli::RUN_DIR) {
        words.extend([
            "--run-dir".to_owned(),
            context.run_dir.display().to_string(),
        ]);
    }
    words
}

fn read_keys(sender: &Sender<LoopEvent>) {
    loop {
        let next = match event::read() {
            Ok(Event::Key(key)) if key.kind != KeyEventKind::Release => match key.code {
                code if !key.modifiers.contains(KeyModifiers::CONTROL) => LoopEvent::Key(code),
                // In raw mode, Ctrl-C raises no signal.
                KeyCode::Char('c') => LoopEvent::Exit(exit::INTERRUPTED),
                KeyCode::Char('l') => LoopEvent::Redraw,
                KeyCode::Char(_) => continue,
                code => LoopEvent::Key(code),
            },
            Ok(Event::Resize(..)) => LoopEvent::Redraw,
            Ok(_) => continue,
            Err(_) => LoopEvent::Exit(exit::FAILED),
        };
        let last = matches!(next, LoopEvent::Exit(_));
        if sender.send(next).is_err() || last {
            return;
        }
    }
}

/// Ends the loop at a signal, so that the terminal is restored.
fn watch_signals(sender: &Sender<LoopEvent>) -> Result<(), Failure> {
    let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]);
    signals.thread_block().map_err(std::io::Error::from)?;
    start("signals", sender, move |events| {
        if signals.wait().is_ok() {
            events
                .send(LoopEvent::Exit(exit::INTERRUPTED))
                .unwrap_or(());
        }
    })
}

/// Starts a thread whose panic ends the program, instead of leaving a frozen screen.
fn start(
    name: &str,
    sender: &Sender<LoopEvent>,
    run: impl FnOnce(&Sender<LoopEvent>) + Send + 'static,
) -> Result<(), Failure> {
    struct PanicGuard(Sender<LoopEvent>);
    impl Drop for PanicGuard {
        fn drop(&mut self) {
            if thread::panicking() {
                self.0.send(LoopEvent::Exit(exit::FAILED)).unwrap_or(());
            }
        }
    }
    let watched = PanicGuard(sender.clone());
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || run(&watched.0))?;
    Ok(())
}

/// Runs `twinadm` with these arguments in the background, and reports its output as an event.
fn run_command(arguments: Vec<String>, sender: &Sender<LoopEvent>) -> Result<(), Failure> {
    start("command", sender, move |events| {
        let program = std::env::current_exe().map_err(Into::into);
        let output = program.and_then(|path| Program::new(path).args(&arguments).run(NO_TIMEOUT));
        let output_text = match output {
            Ok(output) => [output.stdout, output.stderr].concat(),
            Err(error) => error.to_string().into_bytes(),
        };
        let output_text = String::from_utf8_lossy(&output_text).into_owned();
        events.send(LoopEvent::Ended(output_text)).unwrap_or(());
    })
}
