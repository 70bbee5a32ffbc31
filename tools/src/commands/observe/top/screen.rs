//! The terminal: taken over, drawn on, and restored on every way out.

use std::io;

use ratatui::DefaultTerminal;

use super::draw::{Look, draw, page_size};
use super::model::Model;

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
