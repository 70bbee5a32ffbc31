//! `twinadm`: the command line of twinblk. Each folder uses only those below it.
//!
//! | folder | job |
//! |---|---|
//! | [`run`] | from the command line to the exit code |
//! | `commands` | short verbs, by subject |
//! | `tasks` | long verbs, each as survey, plan and steps |
//! | `client` | the control socket, NBD |
//! | `context` | options, terminal, clock and signals of this process |
//! | [`cli`] | words to values |
//! | [`render`] | values to text |
//! | [`drbd`] | DRBD's formats |

pub mod cli;
mod client;
mod commands;
mod context;
pub mod drbd;
pub mod render;
pub mod run;
mod tasks;

pub use commands::drbd::import as import_drbd;
#[doc(hidden)]
pub use tasks::backup::fuzzing as backup_fuzzing;
