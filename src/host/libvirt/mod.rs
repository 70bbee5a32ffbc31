//! The libvirt client: [`Libvirt`] for a host, [`Domain`] for a guest. No other module knows the arguments or the output
//! of `virsh`, which needs no library to link, and can be killed when libvirt hangs.
//!
//! Invariant: a missing answer is an error. For example, a libvirt that restarts during a query never yields "no such
//! domain", "shut off" or "no managed save". After such an error libvirt may still carry a change out.

mod agent;
pub mod defined;
mod disks;
mod domain;
mod error;
mod halted;
mod host;
mod job;
mod log;
mod needs;
#[cfg(test)]
mod tests;

use std::process::Command;
use std::str::FromStr;
use std::time::Duration;

use twinblk_api::text::quoted;

pub use self::agent::FreezeError;
pub use self::disks::Scope;
pub use self::domain::{Description, Domain, Start, Xml};
pub use self::error::{LibvirtError, if_defined};
use self::error::{batch_reply, reply};
use self::halted::Halted;
pub use self::host::{Listed, Versions, release};
pub use self::job::{BACKUP_PREFIX, MigrationProgress, Pending};
pub use self::log::LOG_DIR;
pub use self::needs::{qemu_uid_in, remedy_words};
use crate::config::NodeConfig;
use crate::program::Program;
use crate::wait::{Deadline, Timeout};

/// Sleeps briefly, so that a request that has timed out but is still queued in libvirt can finish. Call it after a
/// later request for the same domain was answered: libvirt serves the requests for a domain in any order, so the later
/// one may have overtaken it.
pub fn await_overtaken() {
    crate::wait::sleep(Timeout::Brief.get());
}

/// The libvirt of a node that is not configured.
pub const SYSTEM_URI: &str = "qemu:///system";

/// The limit for the output of one command. libvirt's protocol cannot carry a longer string.
const REPLY_LEN_MAX: usize = 4 << 20;

/// Separates the replies of a batch. XML cannot contain it.
const SEPARATOR: char = '\u{1e}';

/// Most commands for one `virsh`, which gets them in one argument of at most 128 KiB.
const BATCH_LEN_MAX: usize = 200;

/// Builds the `Command` for a program. Through it, a caller can reset what the child must not inherit, such as the
/// signal mask.
pub type Launcher = fn(&'static str) -> Command;

type Result<T, E = LibvirtError> = std::result::Result<T, E>;

/// One host's libvirt.
#[derive(Clone, Debug)]
pub struct Libvirt {
    uri: String,
    is_read_only: bool,
    /// Replaces the timeout classes of queries.
    query_timeout: Option<Duration>,
}

impl Libvirt {
    /// The libvirt at `uri`.
    pub fn new(uri: &str) -> Self {
        Self {
            uri: uri.to_owned(),
            is_read_only: false,
            query_timeout: None,
        }
    }

    /// The libvirt of `node`, or else the system instance.
    pub fn of(node: Option<&NodeConfig>) -> Self {
        Self::new(node.map_or(SYSTEM_URI, |node| &node.libvirt))
    }

    /// A read-only connection, which any user may open, for the many short queries that check a host.
    pub fn for_checks(node: &NodeConfig) -> Self {
        Self {
            is_read_only: true,
            ..Self::of(Some(node)).with_timeout(Timeout::Thread)
        }
    }

    /// The same libvirt with another timeout for each query, for a caller that knows it to be busy.
    pub fn with_timeout(&self, timeout: impl Into<Duration>) -> Self {
        Self {
            query_timeout: Some(timeout.into()),
            ..self.clone()
        }
    }

    /// The same libvirt with a longer query timeout. For long operations that keep the host busy, and that one
    /// timed-out query would abort.
    pub fn patient(&self) -> Self {
        self.with_timeout(Timeout::Change)
    }

    /// The same libvirt for a caller that can do without the answer, and must itself answer within [`Timeout::Peer`].
    pub fn best_effort(&self) -> Self {
        self.with_timeout(Timeout::Peer.get() * 3 / 4)
    }

    /// Its connection URI.
    pub fn uri(&self) -> &str {
        &self.uri
    }

    /// Runs a query that libvirt answers at once.
    fn query(&self, words: &[&str]) -> Result<String> {
        self.execute(words, None, self.limit(Timeout::Query))
    }

    /// Runs a query for which libvirt may first have to start each QEMU, to learn its capabilities.
    fn probe(&self, words: &[&str], input: Option<&str>) -> Result<String> {
        self.execute(words, input, self.limit(Timeout::Change))
    }

    /// The timeout for a query of this class, unless [`Self::with_timeout`] has overridden it.
    fn limit(&self, class: impl Into<Duration>) -> Duration {
        self.query_timeout.unwrap_or_else(|| class.into())
    }

    /// Runs one command, with `input` as `/dev/stdin`.
    fn execute(
        &self,
        words: &[&str],
        input: Option<&str>,
        timeout: impl Into<Duration>,
    ) -> Result<String> {
        let timeout = timeout.into();
        let run = || {
            let mut program = self.program(words).output_limit(REPLY_LEN_MAX);
            if let Some(input) = input {
                program = program.input(input);
            }
            reply(verb_of(words), program.run(within_deadline(timeout)))
        };
        match run() {
            // Ask a second time: virsh also reports a missing domain if libvirt exited during the lookup.
            Err(LibvirtError::NoDomain { .. }) => run(),
            result => result,
        }
    }

    /// Runs many groups of queries in few processes. The reply to one that libvirt has refused is empty.
    fn batch<'a, const N: usize>(
        &self,
        groups: impl IntoIterator<Item = [Vec<&'a str>; N]>,
    ) -> Result<Vec<[String; N]>> {
        let commands = Vec::from_iter(groups.into_iter().flatten());
        let mut replies = Vec::new();
        for chunk in commands.chunks(BATCH_LEN_MAX) {
            // `virsh` exits with the status of its last command. The appended `uri` fails only without a connection.
            let all = self.run_script(&[chunk, &[vec!["uri"]]].concat())?;
            replies.extend(
                all[..chunk.len()]
                    .iter()
                    .map(|reply| reply.trim_end().to_owned()),
            );
        }
        Ok(replies.as_chunks().0.to_vec())
    }

    /// Runs several commands in one `virsh`, and returns one reply for each. Only a refusal of the last one is an
    /// error.
    fn run_script(&self, commands: &[Vec<&str>]) -> Result<Vec<String>> {
        Halted::around(self, |halted| self.run_script_with_halted(halted, commands))
    }

    /// Does the work of [`Self::run_script`]. `dumpxml` can block for a domain whose QEMU process is stopped by a
    /// signal, so `halted` answers such commands from libvirt's files, and an `echo` takes their place in the script.
    fn run_script_with_halted(
        &self,
        halted: &Halted,
        commands: &[Vec<&str>],
    ) -> Result<Vec<String>> {
        let verb = commands.last().map_or("", |words| verb_of(words));
        let known = Vec::from_iter(commands.iter().map(|words| halted.reply_to(words)));
        let asked = commands
            .iter()
            .zip(&known)
            .map(|(words, known)| match known {
                Some(_) => vec!["echo"],
                None => words.clone(),
            });
        let script = script(&Vec::from_iter(asked), &format!("; echo '{SEPARATOR}'; "));
        let timeout = within_deadline(self.limit(Timeout::Query + Timeout::Query));
        let output = batch_reply(verb, self.program(&[&script]).run(timeout))?;
        let replies = Vec::from_iter(
            output
                .split(SEPARATOR)
                .map(|reply| reply.trim_start().to_owned()),
        );
        match replies.len() == commands.len() {
            true => {
                let both = known.into_iter().zip(replies);
                Ok(both.map(|(known, reply)| known.unwrap_or(reply)).collect())
            }
            false => Err(LibvirtError::Incomplete),
        }
    }

    fn program(&self, words: &[&str]) -> Program {
        self.command(Command::new, words).into()
    }

    fn command(&self, launcher: Launcher, words: &[&str]) -> Command {
        let mut command = launcher("virsh");
        command
            .env("LC_ALL", "C")
            .args(["--quiet", "--connect", &self.uri])
            .args(self.is_read_only.then_some("--readonly"))
            .args(words);
        command
    }
}

/// Shortens `timeout` to what is left of the deadline that this thread has inherited from its caller.
fn within_deadline(timeout: Duration) -> Duration {
    timeout.min(Deadline::inherited().left())
}

/// `verb` with its options, and then `operands`, which are never taken for options.
fn words<'a>(verb: &'a str, operands: &[&'a str]) -> Vec<&'a str> {
    verb.split(' ')
        .chain(["--"])
        .chain(operands.iter().copied())
        .collect()
}

fn verb_of<'a>(words: &[&'a str]) -> &'a str {
    words.first().copied().unwrap_or_default()
}

/// Several commands as one argument, which `virsh` splits like a shell.
fn script(commands: &[Vec<&str>], separator: &str) -> String {
    let line = |words: &Vec<&str>| Vec::from_iter(words.iter().map(|word| quoted(word))).join(" ");
    Vec::from_iter(commands.iter().map(line)).join(separator)
}

/// The first word after `key` at the start of a line.
fn field<T: FromStr>(reply: &str, key: &str) -> Option<T> {
    let rest = reply
        .lines()
        .rev()
        .find_map(|line| line.trim_start().strip_prefix(key))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// A field that is on or off. If its own call to libvirt fails, `virsh` prints `unknown` or nothing, and still succeeds.
fn flag(reply: &str, key: &str) -> Result<bool> {
    match field::<String>(reply, key).as_deref() {
        Some("yes" | "enable") => Ok(true),
        Some("no" | "disable") => Ok(false),
        _ => Err(LibvirtError::Incomplete),
    }
}
