//! Why a step failed.

use std::path::Path;
use std::process::Command;
use std::{fmt, io};

use xtask::run;

use super::network::Node;
use super::verdict::Violation;

pub(super) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug)]
pub(super) enum Error {
    /// Something has failed on this machine.
    Local(xtask::Error),
    /// A command on an emulated machine failed, or did not end (`exit` is `None`).
    Command {
        node: Node,
        script: String,
        exit: Option<u8>,
        output: String,
    },
    /// A machine that is needed does not run.
    PoweredOff(Node),
    /// This did not happen in time.
    Timeout(String),
    /// Something is not as the manual says, or as the run needs it.
    Unexpected(String),
    /// The guest's data is not safe.
    Violation(Violation),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(error) => error.fmt(f),
            Self::Command {
                node,
                script,
                exit,
                output,
            } => match exit {
                Some(code) => write!(f, "exit code {code} on {node}: {script}\n{output}"),
                None => write!(f, "no answer from {node}: {script}\n{output}"),
            },
            Self::PoweredOff(node) => write!(f, "{node} is off; the step `boot` starts anew"),
            Self::Timeout(what) => write!(f, "timed out waiting until {what}"),
            Self::Unexpected(what) => f.write_str(what),
            Self::Violation(violation) => violation.fmt(f),
        }
    }
}

impl From<xtask::Error> for Error {
    fn from(error: xtask::Error) -> Self {
        Self::Local(error)
    }
}

/// Adds the path to an I/O error.
pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| xtask::at(path)(source).into()
}

/// Runs a program on this machine; it has to succeed.
pub(super) fn succeed(command: &mut Command) -> Result<()> {
    Ok(run::succeed(command)?)
}
