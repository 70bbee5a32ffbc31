//! The terminal: taken over, drawn on, and restored on every way out.

use std::io;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use super::draw::{Look, draw, page_size};
use super::model::{Key, Model};

/// The terminal while it is taken over; it is restored when this is dropped. A panic also restores it, before
/// its message is printed.
pub(super) struct Screen {
    terminal: DefaultTerminal,
}

impl Screen {
    /// Takes over the terminal.
    ///
    /// # Errors
    /// If it cannot be switched.
    pub(super) fn take() -> io::Result<Self> {
        ratatui::try_init()
            .map(|terminal| Self { terminal })
            .inspect_err(|_| give_back())
    }

    /// Draws what has changed.
    ///
    /// # Errors
    /// If the terminal is gone.
    pub(super) fn show(&mut self, model: &mut Model, look: Look) -> io::Result<()> {
        let size = self.terminal.size()?;
        model.size = page_size((size.width, size.height));
        self.terminal
            .draw(|frame| draw(model, look, frame.buffer_mut()))?;
        Ok(())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        give_back();
    }
}

/// Restores the terminal; an error means that it is gone.
fn give_back() {
    ratatui::try_restore().unwrap_or(());
}

/// An input of the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Typed {
    Key(Key),
    Interrupt,
    /// The screen has another size.
    Resized,
}

/// Waits for an input; `None` if it has no meaning here.
///
/// # Errors
/// If there is no keyboard any more.
pub(super) fn read() -> io::Result<Option<Typed>> {
    Ok(match event::read()? {
        Event::Key(key) if key.kind != KeyEventKind::Release => typed(key),
        Event::Resize(..) => Some(Typed::Resized),
        _ => None,
    })
}

fn typed(key: KeyEvent) -> Option<Typed> {
    let control = key.modifiers.contains(KeyModifiers::CONTROL);
    let key = match key.code {
        KeyCode::Char('c') if control => return Some(Typed::Interrupt),
        KeyCode::Char('l') if control => return Some(Typed::Resized),
        KeyCode::Char(_) if control => return None,
        KeyCode::Char(letter) => Key::Char(letter),
        KeyCode::Enter => Key::Enter,
        KeyCode::Esc => Key::Escape,
        KeyCode::Backspace => Key::Backspace,
        KeyCode::Up => Key::Up,
        KeyCode::Down => Key::Down,
        KeyCode::PageUp => Key::PageUp,
        KeyCode::PageDown => Key::PageDown,
        KeyCode::Home => Key::Home,
        KeyCode::End => Key::End,
        _ => return None,
    };
    Some(Typed::Key(key))
}
