//! The state of `twinadm top`, the full-screen cluster monitor, and what each key does to it. Does no I/O: the event
//! loop feeds in statuses and keys, and carries out the returned [`KeyAction`].
//!
//! A *command* here is an argument list for `twinadm`, such as `move vm-web kvm-b`. A key only proposes one; it
//! runs after the user has seen the whole command and confirmed it.

use std::collections::VecDeque;
use std::time::Duration;

use ratatui::crossterm::event::KeyCode;
use replicator::types::{ReplicationState, Role};
use twinblk_api::text::quoted;
use twinblk_api::{Event, HistoryEntry, HistoryReport, ResourceStatus, Status};

use super::pages;
use super::rates::{AllRates, push};
use crate::render::event::{EventForm, EventPrinter};

/// Whether an online verify of the resource is running.
fn verifies(resource: &ResourceStatus) -> bool {
    use ReplicationState::{VerifyS, VerifyT};
    let mut volumes = resource.peer_volumes();
    volumes.any(|volume| matches!(volume.replication, VerifyS | VerifyT))
}

/// Most changes that the page of events keeps.
const EVENTS_MAX: usize = 500;

/// The text before a command that has to be confirmed.
pub(super) const QUESTION: &str = " [y]es [n]o  run: twinadm ";

const TOO_NARROW: &str = "the window is too narrow to show the command";

/// What the caller has to do after a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyAction {
    Nothing,
    Quit,
    /// Run `twinadm` with these arguments.
    Run(Vec<String>),
}

/// What fills the screen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Page {
    #[default]
    List,
    /// All that is known of the selected resource.
    Detail,
    Events,
    Help,
}

/// What the last line is for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Line {
    #[default]
    Keys,
    /// A filter is being typed.
    Filter,
    /// Asks whether to run this command.
    Question(Vec<String>),
    /// A message, shown until the next key.
    Message(String),
}

/// The same moment on two clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    /// Time since the start, for differences.
    pub(super) since_start: Duration,
    /// The time of day, for people.
    pub(super) unix_millis: u64,
}

/// The state of `top`.
#[derive(Debug, Default)]
pub(super) struct Model {
    /// Commands are only shown, never run.
    pub(super) read_only: bool,
    /// The `--node` and `--run-dir` options of `top`. They are appended to each command, so that it reaches the same
    /// daemon.
    pub(super) globals: Vec<String>,
    pub(super) status: Option<Status>,
    /// Why there is no newer status.
    pub(super) query_error: Option<String>,
    /// Write rates and latencies, derived from the counters of successive statuses.
    pub(super) rates: AllRates,
    pub(super) history: Option<HistoryReport>,
    pub(super) events: VecDeque<String>,
    /// Formats the changes between two statuses as lines for `events`.
    printer: EventPrinter,
    pub(super) page: Page,
    pub(super) line: Line,
    pub(super) filter: String,
    pub(super) problems_only: bool,
    /// Name of the resource under the cursor.
    pub(super) selected: Option<String>,
    /// Lines left out at the top of a long page.
    pub(super) scroll: usize,
    /// Columns and lines of a page on this screen.
    pub(super) size: (usize, usize),
    /// The command that is running.
    pub(super) running: Option<String>,
}

impl Model {
    pub(super) fn new(read_only: bool, globals: Vec<String>) -> Self {
        Self {
            read_only,
            globals,
            printer: EventPrinter::new(EventForm {
                timestamps: true,
                diff: true,
                statistics: false,
            }),
            size: (80, 22),
            ..Self::default()
        }
    }

    /// Takes a new status of the node that is shown. `peer` is the other host's, which has the write counters of the
    /// resources that are Primary there.
    pub(super) fn note_status(&mut self, at: Moment, status: Status, peer: Option<&Status>) {
        match &self.status {
            Some(old) => {
                for event in Event::changes(old, &status, at.unix_millis) {
                    let line = self.printer.line(&event);
                    self.note_event(line.trim_end().to_owned());
                }
            }
            // The first status produces no lines. It only teaches the printer the old values for later `OLD->NEW`
            // lines.
            None => Event::snapshot(&status, at.unix_millis)
                .iter()
                .for_each(|event| drop(self.printer.line(event))),
        }
        self.rates.note(at.since_start, &status);
        if let Some(peer) = peer {
            self.rates.note(at.since_start, peer);
        }
        let serves =
            |status: &Status, name: &str| status.resource(name).is_some_and(|own| own.is_primary());
        self.rates
            .keep(|name| serves(&status, name) || peer.is_some_and(|peer| serves(peer, name)));
        self.query_error = None;
        self.status = Some(status);
        self.keep_selection_valid();
    }

    pub(super) fn note_event(&mut self, line: String) {
        push(&mut self.events, line, EVENTS_MAX);
    }

    /// The running command has ended, with this output.
    pub(super) fn note_end(&mut self, output: &str) {
        let command = self.running.take().unwrap_or_default();
        for line in output.lines() {
            self.note_event(format!("{command}: {line}"));
        }
        let first = output.lines().next().unwrap_or("done");
        self.line = Line::Message(first.to_owned());
    }

    /// The resources that are listed.
    pub(super) fn rows(&self) -> Vec<&ResourceStatus> {
        let all = self.status.iter().flat_map(|status| &status.resources);
        let wanted = all.filter(|resource| !self.problems_only || resource.problem.is_some());
        wanted.filter(|resource| self.matches(resource)).collect()
    }

    /// Whether the filter matches the resource's name, its guest, or the node that serves it.
    fn matches(&self, resource: &ResourceStatus) -> bool {
        let guest = resource.guest.as_ref().map(|guest| guest.domain.as_str());
        let texts = [
            Some(resource.name.as_str()),
            guest,
            resource.view_primary.as_deref(),
        ];
        let wanted = self.filter.to_lowercase();
        texts
            .iter()
            .flatten()
            .any(|text| text.to_lowercase().contains(&wanted))
    }

    /// The resource under the cursor.
    pub(super) fn resource(&self) -> Option<&ResourceStatus> {
        let name = self.selected.as_deref()?;
        self.rows().into_iter().find(|row| row.name == name)
    }

    /// The logged decisions about `resource`, newest first; none until the feed has fetched them.
    pub(super) fn decisions(
        &self,
        resource: &ResourceStatus,
    ) -> impl Iterator<Item = &HistoryEntry> {
        let history = self
            .history
            .iter()
            .filter(|history| history.resource == resource.name);
        history.flat_map(|history| history.entries.iter().rev())
    }

    /// Keeps the cursor on its resource; if that is not listed any more, moves it to the first one.
    fn keep_selection_valid(&mut self) {
        if self.resource().is_none() {
            // The detail page must not switch to another resource.
            if self.page == Page::Detail {
                self.page = Page::List;
            }
            let first = self.rows().first().map(|row| row.name.clone());
            self.selected = first;
        }
    }

    /// Moves the cursor in the list, or scrolls a page of text, by `by` lines.
    fn step(&mut self, by: isize) {
        if self.page != Page::List {
            let scroll_max = pages::text(self).len().saturating_sub(self.size.1);
            self.scroll = self.scroll.saturating_add_signed(by).min(scroll_max);
            return;
        }
        let rows = self.rows();
        let at = rows
            .iter()
            .position(|row| Some(&row.name) == self.selected.as_ref());
        let last = rows.len().saturating_sub(1);
        let next = at.unwrap_or(0).saturating_add_signed(by).min(last);
        let selected = rows.get(next).map(|row| row.name.clone());
        self.selected = selected;
    }

    /// Shows `page`, or returns to the list if it is shown already. The events open at their end.
    fn open(&mut self, page: Page) {
        self.page = if self.page == page { Page::List } else { page };
        self.scroll = 0;
        if self.page == Page::Events {
            self.step(isize::MAX);
        }
    }

    /// Handles a key.
    pub(super) fn press(&mut self, key: KeyCode) -> KeyAction {
        match core::mem::replace(&mut self.line, Line::Keys) {
            Line::Filter => {
                self.type_filter(key);
                KeyAction::Nothing
            }
            Line::Question(command) => self.answer(command, key),
            Line::Keys | Line::Message(_) => self.on_shortcut(key),
        }
    }

    fn type_filter(&mut self, key: KeyCode) {
        self.line = Line::Filter;
        match key {
            KeyCode::Char(letter) => self.filter.push(letter),
            KeyCode::Backspace => _ = self.filter.pop(),
            KeyCode::Esc => {
                self.filter.clear();
                self.line = Line::Keys;
            }
            KeyCode::Enter => self.line = Line::Keys,
            _ => {}
        }
        self.keep_selection_valid();
    }

    /// Handles a key while `command` awaits confirmation.
    fn answer(&mut self, command: Vec<String>, key: KeyCode) -> KeyAction {
        match key {
            KeyCode::Char('y' | 'Y') => {
                if !self.fits_on_screen(&command) {
                    self.line = Line::Message(TOO_NARROW.to_owned());
                    return KeyAction::Nothing;
                }
                self.running = Some(command.join(" "));
                KeyAction::Run([command, self.globals.clone()].concat())
            }
            KeyCode::Char('n' | 'N' | 'q') | KeyCode::Esc => {
                self.line = Line::Message("nothing was done".to_owned());
                KeyAction::Nothing
            }
            // Any other key was not meant for this question.
            _ => {
                self.line = Line::Question(command);
                KeyAction::Nothing
            }
        }
    }

    /// Handles a key while no filter is typed and no question is open.
    fn on_shortcut(&mut self, key: KeyCode) -> KeyAction {
        match key {
            KeyCode::Char('q') if self.page == Page::List => return KeyAction::Quit,
            KeyCode::Char('q') | KeyCode::Esc if self.page != Page::List => self.open(Page::List),
            KeyCode::Esc => {
                self.filter.clear();
                self.problems_only = false;
            }
            KeyCode::Char('j') | KeyCode::Down => self.step(1),
            KeyCode::Char('k') | KeyCode::Up => self.step(-1),
            KeyCode::PageDown => self.step(10),
            KeyCode::PageUp => self.step(-10),
            KeyCode::Home | KeyCode::Char('g') => self.step(isize::MIN),
            KeyCode::End | KeyCode::Char('G') => self.step(isize::MAX),
            KeyCode::Enter => self.open(Page::Detail),
            KeyCode::Char('e') => self.open(Page::Events),
            KeyCode::Char('?') => self.open(Page::Help),
            KeyCode::Char('/') => {
                self.page = Page::List;
                self.line = Line::Filter;
            }
            KeyCode::Char('!') => {
                self.page = Page::List;
                self.problems_only = !self.problems_only;
            }
            KeyCode::Char(letter @ ('p' | 'm' | 'v' | 'z')) => self.ask(letter),
            _ => {}
        }
        self.keep_selection_valid();
        KeyAction::Nothing
    }

    /// Shows the command line that the key stands for, and asks.
    fn ask(&mut self, letter: char) {
        let command = match self.resource() {
            None => Err("no resource is selected".to_owned()),
            Some(_) if self.running.is_some() => Err("a command is still running".to_owned()),
            Some(resource) => self.command_for(letter, resource),
        };
        self.line = match command {
            Ok(command) if self.read_only => Line::Message(format!(
                "read-only; the command would be: {}",
                self.command_line(&command)
            )),
            Ok(command) if !self.fits_on_screen(&command) => Line::Message(TOO_NARROW.to_owned()),
            Ok(command) => Line::Question(command),
            Err(why) => Line::Message(why),
        };
    }

    /// The command that the key `letter` stands for on this resource, or why there is none.
    fn command_for(&self, letter: char, resource: &ResourceStatus) -> Result<Vec<String>, String> {
        let name = resource.name.as_str();
        if !resource.up {
            return Err(format!("{name} is not up: twinadm up {name}"));
        }
        let here = self.status.as_ref().map_or("", |it| it.node.as_str());
        let peer = resource.peers.first().map(|peer| peer.node.as_str());
        let serves = resource.is_primary();
        let words: &[&str] = match letter {
            'p' if serves => return Err(format!("{name} is Primary on {here} already")),
            'p' => &["primary", name],
            'm' => {
                let peer_serves = resource.peers.iter().any(|peer| peer.role == Role::Primary);
                match peer {
                    Some(peer) if serves => &["move", name, peer],
                    _ if peer_serves => &["move", name, here],
                    _ => return Err(format!("no reachable node serves {name}: [p]romote it")),
                }
            }
            'v' if verifies(resource) => &["verify", name, "--stop"],
            'v' => &["verify", name],
            _ if resource.sync_paused => &["resume-sync", name],
            _ => &["pause-sync", name],
        };
        Ok(words.iter().map(|word| (*word).to_owned()).collect())
    }

    /// Whether the whole command fits on the line: nobody must confirm what the edge of the screen hides. Only
    /// the daemon's directory may be cut off, since the user typed it.
    fn fits_on_screen(&self, command: &[String]) -> bool {
        let globals = self.globals.iter().take_while(|word| *word != "--run-dir");
        // Each word may need a space and two quotes.
        let words = command
            .iter()
            .chain(globals)
            .map(|word| word.chars().count() + 3);
        QUESTION.len() + words.sum::<usize>() <= self.size.0
    }

    /// The command as it would be typed.
    pub(super) fn command_line(&self, command: &[String]) -> String {
        let words = command.iter().chain(&self.globals).map(|word| quoted(word));
        format!("twinadm {}", Vec::from_iter(words).join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::samples::{healthy, resyncing};
    use replicator::types::ReplicationState;

    fn model() -> Model {
        let mut model = Model::new(false, Vec::new());
        model.note_status(at(1), healthy(), None);
        model
    }

    fn at(second: u64) -> Moment {
        Moment {
            since_start: Duration::from_secs(second),
            unix_millis: 1_795_291_451_000 + second * 1000,
        }
    }

    fn press(model: &mut Model, keys: &str) -> KeyAction {
        let mut action = KeyAction::Nothing;
        for letter in keys.chars() {
            action = model.press(match letter {
                '\n' => KeyCode::Enter,
                '\x1b' => KeyCode::Esc,
                letter => KeyCode::Char(letter),
            });
        }
        action
    }

    fn run(line: &str) -> KeyAction {
        KeyAction::Run(line.split(' ').map(str::to_owned).collect())
    }

    #[test]
    fn an_order_is_shown_and_given_only_after_a_yes() {
        let mut model = model();
        assert_eq!(model.selected.as_deref(), Some("vm-db"));
        assert_eq!(press(&mut model, "jm"), KeyAction::Nothing);
        let Line::Question(command) = &model.line else {
            panic!("{:?}", model.line);
        };
        assert_eq!(model.command_line(command), "twinadm move vm-web kvm-b");
        // Neither a stray key nor Enter out of habit is a yes.
        assert_eq!(press(&mut model, "jx\n"), KeyAction::Nothing);
        assert_eq!(press(&mut model, "y"), run("move vm-web kvm-b"));
        assert_eq!(press(&mut model, "vy"), KeyAction::Nothing, "one at a time");
        model.note_end("vm-web is Primary on kvm-b\n");
        assert_eq!(
            model.line,
            Line::Message("vm-web is Primary on kvm-b".to_owned())
        );
        assert_eq!(press(&mut model, "vn"), KeyAction::Nothing);
        assert_eq!(press(&mut model, "y"), KeyAction::Nothing);
    }

    #[test]
    fn each_key_stands_for_what_fits_the_state() {
        let mut model = model();
        assert_eq!(press(&mut model, "py"), run("primary vm-db"));
        model.running = None;
        assert_eq!(press(&mut model, "my"), run("move vm-db kvm-a"));
        model.running = None;
        assert_eq!(press(&mut model, "jpy"), KeyAction::Nothing);
        assert_eq!(press(&mut model, "zy"), run("pause-sync vm-web"));
        model.running = None;
        let mut status = healthy();
        status.resources[1].sync_paused = true;
        status.resources[1].peers[0].volumes[0].replication = ReplicationState::VerifyS;
        model.note_status(at(2), status, None);
        assert_eq!(press(&mut model, "zy"), run("resume-sync vm-web"));
        model.running = None;
        assert_eq!(press(&mut model, "vy"), run("verify vm-web --stop"));
    }

    #[test]
    fn who_may_only_look_gives_no_order() {
        let mut model = model();
        model.read_only = true;
        model.globals = vec!["--run-dir".to_owned(), "/tmp/my lab".to_owned()];
        assert_eq!(press(&mut model, "vy"), KeyAction::Nothing);
        press(&mut model, "v");
        let said = "read-only; the command would be: twinadm verify vm-db --run-dir '/tmp/my lab'";
        assert_eq!(model.line, Line::Message(said.to_owned()));
    }

    #[test]
    fn what_cannot_be_read_is_not_asked() {
        let mut model = model();
        press(&mut model, "jm");
        model.size.0 = 30;
        assert_eq!(press(&mut model, "y"), KeyAction::Nothing);
        press(&mut model, "m");
        assert_eq!(model.line, Line::Message(TOO_NARROW.to_owned()));
        model.size.0 = 80;
        model.globals = vec!["--run-dir".to_owned(), "/long".repeat(30)];
        press(&mut model, "m");
        assert!(matches!(model.line, Line::Question(_)));
    }

    #[test]
    fn a_filter_narrows_and_the_cursor_stays_on_its_resource() {
        let mut model = model();
        press(&mut model, "/WEB\n");
        assert_eq!(model.rows().len(), 1);
        assert_eq!(model.selected.as_deref(), Some("vm-web"));
        press(&mut model, "\x1b");
        assert_eq!(
            (model.rows().len(), model.selected.as_deref()),
            (2, Some("vm-web"))
        );
        press(&mut model, "/nothing\n");
        assert_eq!((model.rows().len(), model.selected.as_deref()), (0, None));
        press(&mut model, "jkGg\n\x1bm");
        press(&mut model, "\x1b!");
        assert_eq!(model.rows().len(), 0, "nothing is wrong");
        model.note_status(at(2), resyncing(), None);
        assert_eq!(model.selected.as_deref(), Some("vm-web"));
    }

    #[test]
    fn q_leaves_the_page_and_then_the_program() {
        let mut model = model();
        assert_eq!(press(&mut model, "?"), KeyAction::Nothing);
        assert_eq!(press(&mut model, "q"), KeyAction::Nothing);
        assert_eq!(model.page, Page::List);
        assert_eq!(press(&mut model, "q"), KeyAction::Quit);
    }

    #[test]
    fn changes_become_events_and_are_bounded() {
        let mut model = model();
        model.note_status(at(2), resyncing(), None);
        let told = model
            .events
            .iter()
            .any(|it| it.contains("replication:Established->SyncSource"));
        assert!(told, "{:?}", model.events);
        for nr in 0..2 * EVENTS_MAX {
            model.note_event(nr.to_string());
        }
        assert_eq!(model.events.len(), EVENTS_MAX);
    }
}
