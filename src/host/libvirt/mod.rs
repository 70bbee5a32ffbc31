//! The libvirt client. It runs `virsh`: the tool that administrators use, without a library to link, and a process that
//! can be killed when libvirt hangs. After a timeout libvirt may still carry the command out.

mod agent;
mod backup;
pub mod defined;
mod disks;
mod error;
mod status;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use replicator::admin::text::quoted;

pub use self::agent::{FreezeError, can_ask_agent, freeze_guest};
pub use self::backup::BACKUP_PREFIX;
pub use self::error::LibvirtError;
pub use self::error::reply;
pub use self::status::{STATUS_VERB, condition_of, disk_error_of, status_in, status_of};
use crate::config::NodeConfig;
use crate::program::{NO_TIMEOUT, Program};
use twinblk_control::guests::definition::{Source, pool_path};

/// The libvirt of a node that is not configured.
pub const SYSTEM_URI: &str = "qemu:///system";

/// Time for a guest agent to freeze or thaw. On Windows it waits for VSS, whose writers may take a minute for each.
pub const AGENT_TIMEOUT: Duration = Duration::from_secs(120);

/// libvirt answers queries at once, or something is wrong with it.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for each of the many queries that check a host.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// libvirt's protocol carries no longer string.
const REPLY_LEN_MAX: usize = 4 << 20;

/// Separates the replies of a batch. XML cannot contain it.
const SEPARATOR: char = '\u{1e}';

/// Most commands for one `virsh`, which gets them in one argument of at most 128 KiB.
const BATCH_LEN_MAX: usize = 200;

/// The first libvirt whose schema has `<reconnect>` for NBD. Older ones drop the element, or refuse it if they validate.
const RECONNECT_SINCE: (u32, u32) = (9, 2);

/// One host's libvirt.
#[derive(Clone, Debug)]
pub struct Libvirt {
    uri: String,
    is_read_only: bool,
    timeout: Duration,
}

impl Libvirt {
    /// The libvirt at `uri`.
    #[must_use]
    pub fn new(uri: &str) -> Self {
        Self {
            uri: uri.to_owned(),
            is_read_only: false,
            timeout: REPLY_TIMEOUT,
        }
    }

    /// The libvirt of `node`, or else the system instance.
    #[must_use]
    pub fn of(node: Option<&NodeConfig>) -> Self {
        Self::new(node.map_or(SYSTEM_URI, |it| &it.libvirt))
    }

    /// A read-only connection, which any user may open.
    #[must_use]
    pub fn for_checks(node: &NodeConfig) -> Self {
        Self {
            is_read_only: true,
            timeout: CHECK_TIMEOUT,
            ..Self::of(Some(node))
        }
    }

    /// The same libvirt, with another timeout for each command.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Its connection URI.
    #[must_use]
    pub fn uri(&self) -> &str {
        &self.uri
    }

    /// Runs one command, and returns its output.
    pub fn run(&self, words: &[&str]) -> Result<String, LibvirtError> {
        let program = || self.program(words).output_limit(REPLY_LEN_MAX);
        let run = || reply(verb_of(words), program().run(self.timeout));
        match run() {
            // virsh also reports this if libvirt ended during the lookup.
            Err(LibvirtError::NoDomain { .. }) => run(),
            result => result,
        }
    }

    /// Runs a verb with its options. `operands` are never taken for options, whatever they look like.
    pub fn ask(&self, verb: &[&str], operands: &[&str]) -> Result<String, LibvirtError> {
        self.run(&[verb, &["--"], operands].concat())
    }

    /// Like [`Self::ask`] for a change, which gets as long as it takes, with `input` as `/dev/stdin`.
    pub fn change(
        &self,
        verb: &[&str],
        operands: &[&str],
        input: &str,
    ) -> Result<(), LibvirtError> {
        let program = self.program(verb).arg("--").args(operands).input(input);
        reply(verb_of(verb), program.run(NO_TIMEOUT)).map(drop)
    }

    /// Runs many commands in few processes. Each reply is trimmed, and that to a failed command is empty.
    pub fn batch(&self, commands: &[Vec<&str>]) -> Result<Vec<String>, LibvirtError> {
        let mut replies = Vec::new();
        for chunk in commands.chunks(BATCH_LEN_MAX) {
            // This last command fails only without a connection.
            let all = self.run_script(&[chunk, &[vec!["uri"]]].concat())?;
            replies.extend(all[..chunk.len()].iter().map(|it| it.trim_end().to_owned()));
        }
        Ok(replies)
    }

    /// Runs several verbs, each with its options, on one domain. Only a failure of the last one is an error.
    pub fn ask_each<const N: usize>(
        &self,
        verbs: [&str; N],
        domain: &str,
    ) -> Result<[String; N], LibvirtError> {
        let commands = verbs.map(|verb| verb.split(' ').chain(["--", domain]).collect());
        let replies = self
            .with_timeout(self.timeout.saturating_mul(2))
            .run_script(&commands)?;
        let mut replies = replies.into_iter();
        Ok(verbs.map(|_| replies.next().unwrap_or_default()))
    }

    /// One reply for each command. `virsh` fails if the last one does.
    fn run_script(&self, commands: &[Vec<&str>]) -> Result<Vec<String>, LibvirtError> {
        let verb = commands.last().map_or("", |it| verb_of(it));
        let script = script(commands, &format!("; echo '{SEPARATOR}'; "));
        let output = reply(verb, self.program(&[&script]).run(self.timeout))?;
        let replies = output.split(SEPARATOR).map(|it| it.trim_start().to_owned());
        let replies: Vec<_> = replies.collect();
        match replies.len() == commands.len() {
            true => Ok(replies),
            false => Err(LibvirtError::Incomplete),
        }
    }

    /// Whether the installed libvirt knows the reconnect delay of NBD disks; `None` without `virsh`. Needs no libvirt
    /// daemon.
    #[must_use]
    pub fn supports_reconnect(&self) -> Option<bool> {
        let output = Program::new("virsh").arg("--version").run(self.timeout);
        let version = output.ok()?.success().ok()?;
        let mut numbers = version.trim().split('.').map(str::parse);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?) >= RECONNECT_SINCE)
    }

    /// The device or file that `source` names, if it names one.
    #[must_use]
    pub fn path_of(&self, source: &Source) -> Option<PathBuf> {
        let (pool, volume) = match source {
            Source::Path(path) => return Some(path.into()),
            Source::Export { .. } => return None,
            Source::Volume { pool, volume } => (pool, volume),
        };
        if let Ok(path) = self.ask(&["vol-path", "--pool", pool], &[volume]) {
            return Some(path.trim_end_matches('\n').into());
        }
        // libvirt does not know the volumes of a pool that is inactive, or was not refreshed.
        let definition = self.ask(&["pool-dumpxml"], &[pool]).ok()?;
        Some(Path::new(&pool_path(&definition)?).join(volume))
    }

    fn program(&self, words: &[&str]) -> Program {
        virsh_command(self, Command::new, words).into()
    }
}

/// The command line for `words`. `launcher` turns the name of a program into the command that starts it.
pub fn virsh_command(
    libvirt: &Libvirt,
    launcher: fn(&'static str) -> Command,
    words: &[&str],
) -> Command {
    let mut command = launcher("virsh");
    command
        .env("LC_ALL", "C")
        .args(["--quiet", "--connect", &libvirt.uri]);
    command
        .args(libvirt.is_read_only.then_some("--readonly"))
        .args(words);
    command
}

fn verb_of<'a>(words: &[&'a str]) -> &'a str {
    words.first().copied().unwrap_or_default()
}

/// Several commands as one argument, which `virsh` splits like a shell.
fn script(commands: &[Vec<&str>], separator: &str) -> String {
    let line = |words: &Vec<&str>| Vec::from_iter(words.iter().map(|it| quoted(it))).join(" ");
    Vec::from_iter(commands.iter().map(line)).join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::is_installed;

    #[test]
    fn a_batch_has_one_reply_for_each_command_whatever_its_words() {
        if !is_installed("virsh") {
            eprintln!("skipped: needs virsh");
            return;
        }
        let libvirt = |uri| Libvirt::new(uri).with_timeout(Duration::from_secs(120));
        let odd = r#"it's; a "na\me" #"#;
        let three = [
            vec!["domstate", "test"],
            vec!["domstate", odd],
            vec!["echo", odd],
        ];
        let commands = Vec::from_iter(three.iter().cycle().take(3 * BATCH_LEN_MAX).cloned());
        let replies = libvirt("test:///default").batch(&commands).unwrap();
        assert_eq!(replies, ["running", "", odd].repeat(BATCH_LEN_MAX));
        assert!(libvirt("test:///no/such/file").batch(&three).is_err());
        let unknown = libvirt("test:///default").ask_each(["dominfo", "dumpxml"], "--help");
        assert!(matches!(unknown, Err(LibvirtError::NoDomain { .. })));
    }
}
