//! Formats a status for people: `twinadm status` and the daemon's web page show the same.
//!
//! Pure: no clock, no terminal.

mod action;
mod resync;
mod shell;
mod size;
mod status;

pub use resync::resync_line;
pub use shell::quoted;
pub use size::{duration, size, size_word};
pub use status::{Detail, resource_line, status_text, wrapped};
