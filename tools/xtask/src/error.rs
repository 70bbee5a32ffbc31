//! Why a command could not do its work. A test that runs and fails is no error: its [`Outcome`] is `Ok(false)`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fmt, io};

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Whether all that a command has checked has passed.
pub type Outcome = Result<bool>;

#[derive(Debug)]
pub enum Error {
    /// A file could not be used, or a program could not be started.
    Io { path: PathBuf, source: io::Error },
    /// This command line has failed.
    Program(String),
    /// An argument, the tree or the machine is not as the command needs it.
    Unexpected(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { path, source } => write!(f, "{}: {source}", path.display()),
            Self::Program(command) => write!(f, "`{command}` failed"),
            Self::Unexpected(what) => f.write_str(what),
        }
    }
}

impl<T: Into<String>> From<T> for Error {
    fn from(what: T) -> Self {
        Self::Unexpected(what.into())
    }
}

/// Adds the path to an I/O error.
pub fn at(path: &(impl AsRef<Path> + ?Sized)) -> impl Fn(io::Error) -> Error + Copy {
    move |source| Error::Io {
        path: path.as_ref().to_owned(),
        source,
    }
}

/// Prints the error of `command`, if it has one.
pub fn exit_code(command: &str, outcome: Outcome) -> ExitCode {
    match outcome.inspect_err(|error| eprintln!("xtask {command}: {error}")) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}
