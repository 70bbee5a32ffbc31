//! The [`Context`] that every `twinadm` command (*verb*) receives: the global options, access to the configuration, and
//! all output. Also [`Failure`], the error type of commands.
//!
//! Methods called `put…` write data to stdout, and can fail. Methods called `tell…` write messages to stderr; with `-o
//! json`, `tell_as` and `record` add to the verb's one object instead. All escape control characters, so that no name
//! can command the terminal; those called `…_styled` leave that to their caller.

pub(crate) mod clock;
pub(crate) mod interrupt;
pub(crate) mod liveness;
pub(crate) mod outcome;
pub(crate) mod progress;

use std::io::{self, BufRead, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use twinblk_api::text::printable_lines;
use twinblk_api::{Code, ErrorReport, exit};
use twinblk_host::config::{Checked, Config, Diagnostic, Earlier, Usable, load_usable};

use twinblk_host::wait::SCALE_KEY;

use crate::cli::selector::Selector;
use crate::cli::{self, ColorChoice, Globals, OutputForm};
use crate::render::message;

/// Longest answer to a question that is read, in bytes.
const ANSWER_LEN_MAX: u64 = 256;

/// The first error that this process has printed. If the daemon runs the command in the background and it fails, this
/// becomes the error in the task's record.
pub(crate) static FIRST_ERROR: OnceLock<ErrorReport> = OnceLock::new();

/// A hook that may extend each error before it is printed, for example to say that the other host is away.
pub(crate) static ERROR_EXPLAINER: OnceLock<Box<Explainer>> = OnceLock::new();
type Explainer = dyn Fn(&Context, &mut ErrorReport) + Send + Sync;

/// Form of the output.
pub(crate) type Output = OutputForm;

/// Why a verb ends early.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The error has not been printed yet.
    Report(Box<ErrorReport>),
    /// The error has been printed; only the exit code is left.
    Told(u8),
    /// The program that read our output has closed it: no error, and nothing more to print.
    ReaderGone,
}

impl From<twinblk_host::libvirt::LibvirtError> for Failure {
    fn from(error: twinblk_host::libvirt::LibvirtError) -> Self {
        ErrorReport::from(error).into()
    }
}

impl From<ErrorReport> for Failure {
    fn from(report: ErrorReport) -> Self {
        Self::Report(Box::new(report))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::ReaderGone,
            _ => Code::SystemRefused
                .error("cannot write the output", error.to_string())
                .next("free some space, or write it to another place")
                .into(),
        }
    }
}

/// The last step of an error about a timeout that the user has not chosen.
pub(crate) fn slow_host_advice() -> String {
    format!("if the hosts are merely slow, raise {SCALE_KEY} in the configuration")
}

/// What every verb needs.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// Directory of the configuration.
    pub(crate) config_dir: PathBuf,
    /// Directory of the daemon's sockets.
    pub(crate) run_dir: PathBuf,
    /// Name of the node that the verb is about; `None`: that of the daemon here.
    pub(crate) node: Option<String>,
    /// Only say what would change.
    pub(crate) dry_run: bool,
    /// Answer yes to questions, and accept losses.
    pub(crate) yes: bool,
    /// Form of data and errors.
    pub(crate) output: Output,
    /// No messages but errors.
    pub(crate) quiet: bool,
    /// Level of detail: how often `--verbose` was given.
    pub(crate) verbose: u8,
    /// How long to wait; `None` if `--timeout` was not given.
    pub(crate) timeout: Option<Duration>,
    /// Colour messages.
    pub(crate) color: bool,
}

impl Context {
    /// The same options, with requests addressed to `node`.
    pub(crate) fn at(&self, node: &str) -> Self {
        Self {
            node: Some(node.to_owned()),
            ..self.clone()
        }
    }

    /// The same options, with requests addressed to the daemon of this host.
    pub(crate) fn here(&self) -> Self {
        Self {
            node: None,
            ..self.clone()
        }
    }

    /// Reads the options and the environment.
    pub(crate) fn new(globals: &Globals) -> Self {
        let from_environment = || std::env::var_os("TWINBLK_CONFIG").map(PathBuf::from);
        let config = globals.config.clone().or_else(from_environment);
        Self {
            config_dir: config.unwrap_or_else(|| PathBuf::from("/etc/twinblk")),
            run_dir: globals.run_dir.clone(),
            node: globals.node.clone(),
            dry_run: globals.dry_run,
            yes: globals.yes,
            output: globals.output,
            quiet: globals.quiet,
            verbose: globals.verbose,
            timeout: globals.timeout,
            color: wants_color(globals.color),
        }
    }

    /// Whether `step` may be done: with `--yes`, or if a person at the terminal answers yes.
    pub(crate) fn agrees(&self, step: &str) -> bool {
        let is_yes = |answer: String| ["y", "yes"].contains(&answer.to_lowercase().as_str());
        self.yes || self.prompt(&format!("{step}? [y/N] ")).is_some_and(is_yes)
    }

    /// Asks at the terminal, and returns the trimmed answer; `None` if nobody can be asked.
    pub(crate) fn prompt(&self, question: &str) -> Option<String> {
        let is_person = io::stdin().is_terminal() && io::stderr().is_terminal();
        if !is_person || self.output == Output::Json {
            return None;
        }
        let _waiting = liveness::Waiting::for_answer();
        io::stderr()
            .write_all(printable_lines(question).as_bytes())
            .ok()?;
        let mut answer = String::new();
        let mut limited = io::Read::take(io::stdin().lock(), ANSWER_LEN_MAX);
        limited.read_line(&mut answer).ok()?;
        Some(answer.trim().to_owned())
    }

    /// Loads the configuration. A file of `resources.d` that is wrong is left out, with a warning.
    ///
    /// # Errors
    /// If `twinblk.toml` is invalid, or every resource is. The mistakes have been printed.
    pub(crate) fn load_config(&self) -> Result<Checked, Failure> {
        self.load_config_for(&[])
    }

    /// Like [`Self::load_config`], but also fails if the file of a `selected` resource is wrong.
    pub(crate) fn load_config_for(&self, selected: &[Selector]) -> Result<Checked, Failure> {
        let usable = self.load_usable().map_err(|found| self.refuse(&found))?;
        let config = &usable.checked.config;
        let names = selected.iter().filter_map(|it| it.resource.as_deref());
        let mut missing = names.filter(|name| config.resource(name).is_none());
        let needed = missing.find_map(|name| usable.refusal_of(name));
        // An invalid file is fatal if it defines a selected resource, or if no valid resource is left.
        if let Some(file) = needed.or(usable
            .refused
            .first()
            .filter(|_| config.resources.is_empty()))
        {
            return Err(self.refuse(&file.errors));
        }
        for file in usable.refused.iter().filter(|_| !self.quiet) {
            let message = format!("{} is left out: {}", file.path, file.reason());
            self.tell_diagnostics(&[Diagnostic::nowhere(Code::FileRefused, message)]);
        }
        Ok(usable.checked)
    }

    /// Loads what is valid of the configuration, and prints nothing.
    pub(crate) fn load_usable(&self) -> Result<Usable, Vec<Diagnostic>> {
        load_usable(&self.config_dir, Earlier::default())
    }

    /// What is valid of the configuration; `None` if the cluster's own file is not.
    pub(crate) fn usable_config(&self) -> Option<Config> {
        Some(self.load_usable().ok()?.checked.config)
    }

    /// Prints the diagnostics of an invalid configuration. The failure has the exit code of the first error.
    pub(crate) fn refuse(&self, found: &[Diagnostic]) -> Failure {
        self.tell_diagnostics(found);
        let first = found.iter().find(|diagnostic| !diagnostic.id.is_warning());
        Failure::Told(first.map_or(exit::OK, |diagnostic| diagnostic.id.exit()))
    }

    /// Prints mistakes and warnings on stderr.
    pub(crate) fn tell_diagnostics(&self, found: &[Diagnostic]) {
        for diagnostic in found {
            match self.output {
                Output::Plain => {
                    let text = message::diagnostic_text(diagnostic);
                    tell(&message::coloured(&text, self.color));
                }
                Output::Json => tell(&message::error_json(&ErrorReport::from(diagnostic))),
            }
        }
    }

    /// Prints an error on stderr.
    pub(crate) fn tell_error(&self, report: &ErrorReport) {
        let mut report = twinblk_host::system_error::attribute(report.clone());
        if report.id == Code::TimedOut && self.timeout.is_none() {
            report.next.push(slow_host_advice());
        }
        if let Some(explain) = ERROR_EXPLAINER.get() {
            explain(self, &mut report);
        }
        let report = &report;
        FIRST_ERROR.get_or_init(|| report.clone());
        match self.output {
            Output::Plain => tell(&message::coloured(&message::error_text(report), self.color)),
            Output::Json => tell(&message::error_json(report)),
        }
    }

    /// Prints a warning on stderr, also with `--quiet`.
    pub(crate) fn tell_warning(&self, report: &ErrorReport) {
        let text = message::error_text(report).replacen("error", "warning", 1);
        match self.output {
            Output::Plain => tell(&message::coloured(&text, self.color)),
            Output::Json => tell(&message::result_json(&report.summary())),
        }
    }

    /// Prints a message that is not an error on stderr, unless `--quiet` is set.
    pub(crate) fn tell(&self, text: &str) {
        self.tell_styled(&printable_lines(text));
    }

    /// Like [`Self::tell`], for text with escape sequences of its own.
    pub(crate) fn tell_styled(&self, text: &str) {
        if !self.quiet && self.output == Output::Plain {
            tell(&format!("{text}\n"));
        }
    }

    /// Sets fields of the verb's JSON object; see [`outcome`]. A verb that runs as a step of another one has plain
    /// output, and sets none.
    pub(crate) fn note(&self, facts: Value) {
        if let (Output::Json, Some(outcome), Value::Object(facts)) =
            (self.output, &mut *outcome::current(), facts)
        {
            outcome.facts.extend(facts);
        }
    }

    /// Ends a verb that has nothing to do, and says why.
    #[allow(clippy::unnecessary_wraps, reason = "it is the result of a verb")]
    pub(crate) fn unchanged(&self, text: &str) -> Result<u8, Failure> {
        self.tell_result(text);
        self.note(json!({ "changed": false, "message": text }));
        Ok(exit::OK)
    }

    /// Prints what a verb has achieved, unless `--quiet` is set. With JSON that is a line on stderr, and a part of the
    /// `message` of the verb's object.
    pub(crate) fn tell_result(&self, text: &str) {
        if let (Output::Json, Some(outcome)) = (self.output, &mut *outcome::current()) {
            outcome.messages.push(text.to_owned());
        }
        match self.output {
            Output::Json if !self.quiet => tell(&message::result_json(text)),
            Output::Json | Output::Plain => self.tell(text),
        }
    }

    /// Writes whole lines of data to stdout.
    ///
    /// # Errors
    /// If stdout is closed or cannot be written.
    pub(crate) fn put(&self, text: &str) -> Result<(), Failure> {
        self.put_styled(&printable_lines(text))
    }

    /// Like [`Self::put`], for text with escape sequences of its own.
    pub(crate) fn put_styled(&self, text: &str) -> Result<(), Failure> {
        // With `-o json`, a verb that changes something prints only one object, at its end. Until then its output is
        // collected: a JSON object as a record, and any other text as messages.
        if let Some(outcome) = &mut *outcome::current() {
            match serde_json::from_str(text) {
                Ok(record @ Value::Object(_)) => outcome.records.push(record),
                _ => outcome.messages.extend(text.lines().map(str::to_owned)),
            }
            return Ok(());
        }
        let mut out = io::stdout().lock();
        out.write_all(text.as_bytes())?;
        out.flush()?;
        Ok(())
    }

    /// Writes a JSON value to stdout, on one line or indented.
    ///
    /// # Errors
    /// If stdout is closed or cannot be written.
    pub(crate) fn put_json(&self, value: &impl Serialize, one_line: bool) -> Result<(), Failure> {
        let text = if one_line {
            serde_json::to_string(value)
        } else {
            serde_json::to_string_pretty(value)
        };
        let text = text.map_err(io::Error::from)?;
        self.put(&format!("{text}\n"))
    }

    /// Prints the answer to a query: `text`, or `document` for `-o json`.
    pub(crate) fn put_as(&self, document: &impl Serialize, text: &str) -> Result<u8, Failure> {
        match self.output {
            Output::Plain => self.put(text)?,
            Output::Json => self.put_json(document, false)?,
        }
        Ok(exit::OK)
    }

    /// Like [`Self::put_as`], with the JSON on one line.
    pub(crate) fn put_line_as(&self, document: &impl Serialize, text: &str) -> Result<u8, Failure> {
        match self.output {
            Output::Plain => self.put(text).map(|()| exit::OK),
            Output::Json => self.record(document),
        }
    }

    /// With `-o json`, reports one result of a verb that changes something; see [`outcome`].
    pub(crate) fn record(&self, record: &impl Serialize) -> Result<u8, Failure> {
        if self.output == Output::Json {
            self.put_json(record, true)?;
        }
        Ok(exit::OK)
    }

    /// Reports one result: `text` on stderr, or for `-o json` the `record`, whose `message` is `text` by default.
    pub(crate) fn tell_as(&self, mut record: Value, text: &str) -> Result<u8, Failure> {
        self.tell(text);
        if record["message"].is_null() {
            record["message"] = text.into();
        }
        self.record(&record)
    }

    /// Replaces the report of a missing daemon by how to begin, if nothing is set up on this host yet. JSON output
    /// keeps the original, and so does a run directory that is not the default.
    pub(crate) fn with_setup_advice(&self, report: &ErrorReport) -> ErrorReport {
        let file = self.config_dir.join("twinblk.toml");
        let keeps_original = self.output == Output::Json || self.run_dir != Path::new(cli::RUN_DIR);
        let no_daemon = report.id == Code::DaemonUnreachable;
        if !no_daemon || keeps_original || !file.try_exists().is_ok_and(|exists| !exists) {
            return report.clone();
        }
        ErrorReport {
            why: format!(
                "twinblk is not set up on this host yet: there is no {}",
                file.display()
            ),
            next: vec![
                "try it:     twinadm demo".to_owned(),
                "set it up:  /usr/share/doc/twinblk/installing.md".to_owned(),
            ],
            ..report.clone()
        }
    }

    /// Name of the node that the data on this machine belong to: `--node`, or else the host's name.
    pub(crate) fn local_node(&self) -> String {
        self.node.clone().unwrap_or_else(|| {
            nix::unistd::gethostname().map_or_else(
                |_| "localhost".to_owned(),
                |name| name.to_string_lossy().into_owned(),
            )
        })
    }
}

/// Writes to stderr, and ignores errors: a closed stderr must not stop the verb.
fn tell(text: &str) {
    drop(io::stderr().lock().write_all(text.as_bytes()));
}

fn wants_color(choice: ColorChoice) -> bool {
    let set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    match choice {
        ColorChoice::Always => true,
        ColorChoice::Never => false,
        ColorChoice::Auto if set("NO_COLOR") => false,
        ColorChoice::Auto if std::env::var_os("CLICOLOR_FORCE").is_some_and(|v| v != "0") => true,
        ColorChoice::Auto => {
            io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
        }
    }
}
