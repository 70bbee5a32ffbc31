//! `top`: shows the cluster on a screen, continuously.
//!
//! ```text
//! keyboard, signals ─┐
//! feed (daemon) ─────┼─▶ model (pure) ─▶ draw, table, pane, pages (pure) ─▶ screen
//! orders that ended ─┘        └─ an order that was confirmed: the same twinadm, run once more
//! ```
//!
//! This file only passes things from one part to the next.

mod draw;
mod feed;
mod model;
mod pages;
mod pane;
mod rates;
mod screen;
mod table;

use std::io::IsTerminal;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use nix::sys::signal::{SigSet, Signal};
use replicator::admin::{ErrorId, ErrorReport, exit};
use twinblk_host::program::{NO_TIMEOUT, Program};
use twinblk_host::rpc;

use self::draw::Look;
use self::feed::News;
use self::model::{Model, Moment, Wish};
use self::screen::{Screen, Typed};
use crate::context::clock::{now, unix_millis};
use crate::context::{Context, Failure};
use crate::{cli, client};

/// What the loop waits for.
#[derive(Debug)]
enum Happened {
    Typed(Typed),
    News(News),
    /// An order has ended, with this output.
    Ended(String),
    /// A signal came, the keyboard is gone, or a thread panicked. Contains the exit code.
    Over(u8),
}

/// Shows the cluster until the user quits.
///
/// # Errors
/// If this is no terminal, or no daemon answers.
pub(crate) fn top(context: &Context, arguments: &cli::Top) -> Result<u8, Failure> {
    require_terminal()?;
    // If this fails, the error can be printed, since the screen is not taken over yet.
    client::query(context, rpc::status(None))?;
    let context = Context {
        quiet: true,
        ..context.clone()
    };
    let (sender, happened) = channel();
    let (choose, chosen) = channel();
    watch_signals(&sender)?;
    start("feed", &sender, {
        let (context, sender) = (context.clone(), sender.clone());
        move || feed::run(&context, &chosen, &sender)
    })?;
    let mut model = Model::new(arguments.read_only || context.dry_run, globals(&context));
    let look = Look {
        color: context.color,
        ascii: arguments.ascii || !speaks_utf8(),
    };
    let begun = now();
    let mut screen = Screen::take()?;
    start("keyboard", &sender, {
        let sender = sender.clone();
        move || read_keys(&sender)
    })?;
    loop {
        screen.show(&mut model, look)?;
        let before = model.chosen.clone();
        match happened.recv().unwrap_or(Happened::Over(exit::FAILED)) {
            Happened::Typed(Typed::Interrupt) => return Ok(exit::INTERRUPTED),
            Happened::Typed(Typed::Resized) => {}
            Happened::Typed(Typed::Key(key)) => match model.press(key) {
                Wish::Nothing => {}
                Wish::Quit => return Ok(exit::OK),
                Wish::Run(arguments) => run_order(arguments, &sender)?,
            },
            Happened::News(News::Status(status, peer)) => {
                let at = Moment {
                    since_start: now() - begun,
                    unix_millis: unix_millis(),
                };
                model.note_status(at, *status, peer.as_deref());
            }
            Happened::News(News::History(report)) => model.history = Some(report),
            Happened::News(News::Trouble(why)) => model.trouble = Some(why),
            Happened::Ended(said) => model.note_end(&said),
            Happened::Over(code) => return Ok(code),
        }
        if model.chosen != before
            && let Some(name) = model.chosen.clone()
        {
            // The feed exists as long as this function runs.
            choose.send(name).unwrap_or(());
        }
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
    Err(ErrorReport::new(
        ErrorId::NoTerminal,
        "top needs a terminal",
        why,
    ))
}

/// Whether the terminal shows characters beyond ASCII.
fn speaks_utf8() -> bool {
    let set = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(set);
    let locale = locale.unwrap_or_default().to_lowercase();
    locale.contains("utf-8") || locale.contains("utf8")
}

/// The options by which an order reaches the same daemon and node.
fn globals(context: &Context) -> Vec<String> {
    let mut words = Vec::new();
    if let Some(node) = &context.node {
        words.extend(["--node".to_owned(), node.clone()]);
    }
    if context.run_dir != std::path::Path::new("/run/twinblk") {
        words.extend([
            "--run-dir".to_owned(),
            context.run_dir.display().to_string(),
        ]);
    }
    words
}

fn read_keys(sender: &Sender<Happened>) {
    loop {
        let next = match screen::read() {
            Ok(None) => continue,
            Ok(Some(typed)) => Happened::Typed(typed),
            Err(_) => Happened::Over(exit::FAILED),
        };
        let last = matches!(next, Happened::Over(_));
        if sender.send(next).is_err() || last {
            return;
        }
    }
}

/// Ends the loop at a signal, so that the terminal is restored.
fn watch_signals(sender: &Sender<Happened>) -> Result<(), Failure> {
    let mut signals = SigSet::empty();
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        signals.add(signal);
    }
    signals.thread_block().map_err(std::io::Error::from)?;
    let told = sender.clone();
    start("signals", sender, move || {
        if signals.wait().is_ok() {
            told.send(Happened::Over(exit::INTERRUPTED)).unwrap_or(());
        }
    })
}

/// Starts a thread whose panic ends the program, instead of leaving a frozen screen.
fn start(
    name: &str,
    sender: &Sender<Happened>,
    run: impl FnOnce() + Send + 'static,
) -> Result<(), Failure> {
    struct Watched(Sender<Happened>);
    impl Drop for Watched {
        fn drop(&mut self) {
            if thread::panicking() {
                self.0.send(Happened::Over(exit::FAILED)).unwrap_or(());
            }
        }
    }
    let watched = Watched(sender.clone());
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            let _watched = watched;
            run();
        })?;
    Ok(())
}

/// Runs an order by this very program, as if it were typed.
fn run_order(arguments: Vec<String>, sender: &Sender<Happened>) -> Result<(), Failure> {
    let told = sender.clone();
    start("order", sender, move || {
        let program = std::env::current_exe().map_err(Into::into);
        let output = program.and_then(|it| Program::new(it).args(&arguments).run(NO_TIMEOUT));
        let said = match output {
            Ok(output) => [output.stdout, output.stderr].concat(),
            Err(error) => error.to_string().into_bytes(),
        };
        let said = String::from_utf8_lossy(&said).into_owned();
        told.send(Happened::Ended(said)).unwrap_or(());
    })
}
