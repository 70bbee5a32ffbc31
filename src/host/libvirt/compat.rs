//! The released client, which also takes raw arguments for `virsh`. Only outside programs use it.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::{LibvirtError, Result};
use crate::config::NodeConfig;
use crate::program::NO_TIMEOUT;
use twinblk_control::guests::definition::Source;

/// Time for a guest agent to freeze or thaw.
pub const AGENT_TIMEOUT: Duration = Duration::from_secs(120);

/// One host's libvirt.
#[derive(Clone, Debug)]
pub struct Libvirt(super::Libvirt);

/// Defines methods that take the name of a domain, and call the method of [`super::Domain`] with the same name.
macro_rules! forward_to_domain {
    ($($name:ident($($argument:ident: $type:ty),*) -> $reply:ty;)*) => {$(
        #[doc = concat!("See [`super::Domain::", stringify!($name), "`].")]
        pub fn $name(&self, domain: &str, $($argument: $type),*) -> Result<$reply> {
            released(self.0.domain(domain).$name($($argument),*))
        }
    )*};
}

impl Libvirt {
    /// The libvirt at `uri`.
    #[must_use]
    pub fn new(uri: &str) -> Self {
        Self(super::Libvirt::new(uri))
    }

    /// The libvirt of `node`, or else the system instance.
    #[must_use]
    pub fn of(node: Option<&NodeConfig>) -> Self {
        Self(super::Libvirt::of(node))
    }

    /// A read-only connection, which any user may open.
    #[must_use]
    pub fn for_checks(node: &NodeConfig) -> Self {
        Self(super::Libvirt::for_checks(node))
    }

    /// The same libvirt, with another timeout for each query.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self(self.0.with_timeout(timeout))
    }

    /// Its connection URI.
    #[must_use]
    pub fn uri(&self) -> &str {
        self.0.uri()
    }

    /// Runs one command, and returns its output.
    pub fn run(&self, words: &[&str]) -> Result<String> {
        released(self.0.query(words))
    }

    /// Runs a verb with its options. `operands` are never taken for options.
    pub fn ask(&self, verb: &[&str], operands: &[&str]) -> Result<String> {
        self.run(&[verb, &["--"], operands].concat())
    }

    /// Like [`Self::ask`] for a change, which gets as long as it takes, with `input` as `/dev/stdin`.
    pub fn change(&self, verb: &[&str], operands: &[&str], input: &str) -> Result<()> {
        let words = [verb, &["--"], operands].concat();
        released(self.0.execute(&words, Some(input), NO_TIMEOUT)).map(drop)
    }

    /// Runs many commands in few processes. Each reply is trimmed, and that to a failed command is empty.
    pub fn batch(&self, commands: &[Vec<&str>]) -> Result<Vec<String>> {
        let groups = commands.iter().map(|words| [words.clone()]);
        released(self.0.batch(groups)).map(Vec::into_flattened)
    }

    /// Runs several verbs, each with its options, on one domain. Only a failure of the last one is an error.
    pub fn ask_each<const N: usize>(&self, verbs: [&str; N], domain: &str) -> Result<[String; N]> {
        released(self.0.domain(domain).run_each(verbs))
    }

    /// See [`super::Libvirt::supports_reconnect`].
    #[must_use]
    pub fn supports_reconnect(&self) -> Option<bool> {
        self.0.supports_reconnect()
    }

    /// The device or file that `source` names, if that is known.
    #[must_use]
    pub fn path_of(&self, source: &Source) -> Option<PathBuf> {
        self.0.path_of(source).ok()?
    }

    /// Defines the domain as in `definition`.
    pub fn define(&self, definition: &str) -> Result<()> {
        released(self.0.define(definition))
    }

    /// Adds the element `disk` to the running guest (`--live`) or to its definition (`--config`).
    pub fn attach(&self, scope: &str, uuid: &str, target: &str, disk: &str) -> Result<()> {
        released(self.0.domain(uuid).attach_with(scope, target, disk))
    }

    /// Freezes the filesystems. After an error they may be frozen, or become so later, unless
    /// [`LibvirtError::is_refused_by_agent`].
    pub fn freeze(&self, domain: &str, timeout: Duration) -> Result<()> {
        released(self.0.domain(domain).request_freeze(timeout))
    }

    forward_to_domain! {
        has_agent() -> bool;
        thaw() -> ();
        has_job() -> bool;
        begin_backup(xml: &Path, lock: Option<File>) -> ();
        is_backup_running(prefix: &str) -> bool;
        end_backup(prefix: &str) -> ();
        block_job(target: &str) -> Option<(u64, u64)>;
        pivot(targets: &[String], pauses: bool, lock: Option<File>, before_resume: &[OsString]) -> ();
        copy_and_pivot(
            target: &str, disk: &str, progress: Option<Stdio>, spawn: fn(&mut Command) -> io::Result<Child>
        ) -> ();
    }
}

impl LibvirtError {
    /// Whether the agent says that it did nothing: another program has frozen the filesystems, or the command is
    /// disabled. This depends on the agent's wording; twinblk itself asks the agent for its state.
    #[must_use]
    pub fn is_refused_by_agent(&self) -> bool {
        matches!(self, Self::Failed { message, .. } if message.contains("has been disabled"))
    }
}

/// Outside programs expect a missing connection as [`LibvirtError::Failed`].
fn released<T>(result: Result<T>) -> Result<T> {
    result.map_err(|error| match error {
        LibvirtError::Unreachable { verb, message } => LibvirtError::Failed { verb, message },
        error => error,
    })
}
