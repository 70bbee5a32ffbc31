//! Runs `virsh` to talk to libvirt.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport, exit};
use twinblk::config::NodeConfig;
use twinblk::guests::definition::{LEN_MAX, Source, pool_path, without_address};

use crate::capture::{Said, capture, capture_at_most, in_c_locale};
use crate::context::interrupt::{left_to_child, spawn_interruptible};

/// How long libvirt may take to answer a question.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long libvirt may take to answer one of several questions about a host.
const PATIENCE_OF_CHECKS: Duration = Duration::from_secs(5);

/// The libvirt of a node that is not configured.
const USUAL_URI: &str = "qemu:///system";

/// The first libvirt whose schema has `<reconnect>` for NBD. Older ones drop the element, or refuse it if they validate.
const RECONNECT_SINCE: (u32, u32) = (9, 2);

/// Runs the commands `$2` with the libvirt at `$1`, then `$3` whatever became of them. libvirt replaces a definition by a
/// rename, which it does not make durable.
///
/// Further arguments are a command that has to succeed before `$3`.
const PIVOT_SCRIPT: &str = r#"virsh --quiet --connect "$1" "$2"; status=$?
sync /etc/libvirt/qemu 2> /dev/null
(shift 3; "$@") || exit
[ -z "$3" ] || virsh --quiet --connect "$1" "$3"
exit $status"#;

/// One host's libvirt.
pub(crate) struct Libvirt {
    uri: String,
    /// Whether the connection can change nothing. Users without further rights may open such a connection.
    is_read_only: bool,
    patience: Duration,
}

impl Libvirt {
    pub(crate) fn of(node: Option<&NodeConfig>) -> Self {
        Self {
            uri: node.map_or(USUAL_URI, |it| &it.libvirt).to_owned(),
            is_read_only: false,
            patience: PATIENCE,
        }
    }

    /// For checks of a whole host, which any user may run.
    pub(crate) fn for_checks(node: &NodeConfig) -> Self {
        Self {
            is_read_only: true,
            patience: PATIENCE_OF_CHECKS,
            ..Self::of(Some(node))
        }
    }

    /// The output of a verb with its options. `words` are never taken for options, whatever they look like.
    pub(crate) fn ask(&self, verb: &[&str], words: &[&str]) -> Result<String, ErrorReport> {
        let name = verb.first().copied().unwrap_or_default();
        self.output_of(name, self.said(verb, words))
    }

    /// Like [`Self::ask`] for several verbs about one domain, in one process. Only a failure of the last one is an error.
    pub(crate) fn ask_each<const N: usize>(
        &self,
        verbs: [&str; N],
        domain: &str,
    ) -> Result<[String; N], ErrorReport> {
        /// XML cannot contain it.
        const SEPARATOR: char = '\u{1e}';
        // virsh splits a list of commands like a shell.
        let commands = verbs.map(|verb| format!("{verb} -- {}", quoted(domain)));
        let mut command = self.virsh();
        command.arg(commands.join(&format!("; echo '{SEPARATOR}'; ")));
        let said = capture_at_most(command, self.patience * 2, (N * LEN_MAX) as u64 + 1);
        let said = self.output_of(verbs[N - 1], said)?;
        let mut answers = said.split(SEPARATOR);
        Ok(verbs.map(|_| answers.next().unwrap_or_default().trim_start().to_owned()))
    }

    fn output_of(&self, verb: &str, said: io::Result<Said>) -> Result<String, ErrorReport> {
        let said = said.map_err(|error| no_virsh(&error))?;
        // What is cut off is refused by whoever parses it.
        if said.code == Some(0) || said.stdout.len() > LEN_MAX {
            return Ok(String::from_utf8_lossy(&said.stdout).into_owned());
        }
        Err(match said.code {
            None => {
                let seconds = self.patience.as_secs();
                failed(verb, &format!("libvirt did not answer within {seconds} s"))
            }
            Some(_) => refused(verb, &said.stderr),
        })
    }

    /// Like [`Self::ask`], but returns everything that `virsh` printed. Its exit code is `None` if libvirt did not
    /// answer in time.
    pub(crate) fn said(&self, verb: &[&str], words: &[&str]) -> io::Result<Said> {
        let mut command = self.virsh();
        command.args(verb).arg("--").args(words);
        capture_at_most(command, self.patience, LEN_MAX as u64 + 1)
    }

    /// Whether the installed libvirt knows the reconnect delay of NBD disks; `None` without `virsh`. Needs no libvirt
    /// daemon.
    pub(crate) fn supports_reconnect(&self) -> Option<bool> {
        let mut command = in_c_locale("virsh");
        command.arg("--version");
        let said = capture(command, self.patience).ok()?;
        Some(version_in(&String::from_utf8_lossy(&said.stdout))? >= RECONNECT_SINCE)
    }

    /// The device or file that `source` names, if it names one.
    pub(crate) fn path_of(&self, source: &Source) -> Option<PathBuf> {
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

    /// Defines the domain as in `definition`.
    pub(crate) fn define(&self, definition: &str) -> Result<(), ErrorReport> {
        let mut command = self.virsh();
        command.args(["define", "/dev/stdin"]);
        self.run(command, definition, "define", Command::spawn)?;
        sync_definitions();
        Ok(())
    }

    /// Adds the element `disk` to the running guest (`--live`) or to its definition (`--config`). It keeps its address
    /// unless that is taken there.
    pub(crate) fn attach(
        &self,
        scope: &str,
        uuid: &str,
        target: &str,
        disk: &str,
    ) -> Result<(), ErrorReport> {
        let attach =
            |disk: &str| self.change(&["attach-device", scope], &[uuid, "/dev/stdin"], disk);
        attach(disk).or_else(|report| {
            let anywhere = without_address(disk, target).filter(|it| it != disk);
            attach(&anywhere.ok_or(report)?)
        })?;
        sync_definitions();
        Ok(())
    }

    /// Runs a verb that changes something, for as long as that takes, with `input` as its standard input.
    pub(crate) fn change(
        &self,
        verb: &[&str],
        words: &[&str],
        input: &str,
    ) -> Result<(), ErrorReport> {
        let mut command = self.virsh();
        command.args(verb).arg("--").args(words);
        let verb = verb.first().copied().unwrap_or_default();
        self.run(command, input, verb, Command::spawn)
    }

    /// Switches disks to their mirrors, which are ready. `pauses`: the guest is paused meanwhile, so that it writes to no
    /// new disk before its definition durably names that, and leaves all old disks at one point in time. It stays
    /// paused if the command `before_resume` fails.
    ///
    /// This goes on if the program is killed, and keeps `lock` open until it has ended.
    pub(crate) fn pivot(
        &self,
        uuid: &str,
        targets: &[String],
        pauses: bool,
        lock: Option<File>,
        before_resume: &[OsString],
    ) -> Result<(), ErrorReport> {
        let domain = quoted(uuid);
        let around = |verb: &str| pauses.then(|| format!("{verb} {domain}"));
        let pivots = targets
            .iter()
            .map(|it| format!("blockjob --pivot -- {domain} {}", quoted(it)));
        let commands: Vec<_> = around("suspend").into_iter().chain(pivots).collect();
        let mut script = in_c_locale("sh");
        script.args(["-c", PIVOT_SCRIPT, "pivot", &self.uri, &commands.join("; ")]);
        script.arg(around("resume").unwrap_or_default());
        script.stdin(lock.map_or_else(Stdio::null, Stdio::from));
        script.args(before_resume);
        let output = script.stdout(Stdio::null()).process_group(0).output();
        let output = output.map_err(|error| no_virsh(&error))?;
        match output.status.success() {
            true => Ok(()),
            false => Err(failed("blockjob", &reason(&output.stderr))),
        }
    }

    /// Copies the disk of a running guest to `disk`, then lets the guest go on with that. Ctrl-C makes `virsh` give up
    /// the copy: the guest then stays on its old disk.
    pub(super) fn copy_and_pivot(
        &self,
        domain: &str,
        target: &str,
        disk: &str,
    ) -> Result<(), ErrorReport> {
        let mut command = self.virsh();
        command.args(["blockcopy", "--xml", "/dev/stdin", "--reuse-external"]);
        command.args(["--transient-job", "--wait", "--pivot"]);
        if io::stderr().is_terminal() {
            command.arg("--verbose");
            // `virsh` prints its progress to stdout, which is for data.
            if let Ok(terminal) = io::stderr().as_fd().try_clone_to_owned() {
                command.stdout(terminal);
            }
        }
        command.args(["--", domain, target]);
        let copy = || self.run(command, disk, "blockcopy", spawn_interruptible);
        match left_to_child(copy) {
            (Err(report), true) => Err(ErrorReport {
                why: "it was interrupted".to_owned(),
                exit: exit::INTERRUPTED,
                ..report
            }),
            (copied, _) => copied,
        }
    }

    fn virsh(&self) -> Command {
        let mut command = in_c_locale("virsh");
        command.args(["--quiet", "--connect", &self.uri]);
        command.args(self.is_read_only.then_some("--readonly"));
        command.stdout(Stdio::null());
        command
    }

    fn run(
        &self,
        mut command: Command,
        input: &str,
        verb: &str,
        spawn: fn(&mut Command) -> io::Result<Child>,
    ) -> Result<(), ErrorReport> {
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = spawn(&mut command).map_err(|error| no_virsh(&error))?;
        if let Some(mut stdin) = child.stdin.take() {
            // If `virsh` does not read its input, it says why.
            stdin.write_all(input.as_bytes()).ok();
        }
        let output = child.wait_with_output();
        let output = output.map_err(|error| failed(verb, &error.to_string()))?;
        match output.status.success() {
            true => Ok(()),
            false => Err(failed(verb, &reason(&output.stderr))),
        }
    }
}

/// libvirt syncs the file of a definition, but not its name. Only the system instance has this directory.
fn sync_definitions() {
    File::open("/etc/libvirt/qemu")
        .and_then(|it| it.sync_all())
        .ok();
}

/// Major and minor number of a version such as `11.3.0`.
fn version_in(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.trim().split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// The error for a question that `virsh` could not answer.
fn refused(verb: &str, stderr: &[u8]) -> ErrorReport {
    let why = reason(stderr);
    // The message is English: see [`Libvirt::virsh`].
    match String::from_utf8_lossy(stderr).contains("failed to get domain") {
        true => ErrorReport::new(ErrorId::NoSuchGuest, "libvirt has no such guest", why),
        false => failed(verb, &why),
    }
}

/// The last error message of `virsh`.
fn reason(stderr: &[u8]) -> String {
    let said = String::from_utf8_lossy(stderr);
    let mut lines = said.lines().rev().map(str::trim);
    let last = lines.find(|line| !line.is_empty());
    let last = last.unwrap_or("it printed no reason");
    last.trim_start_matches("error: ").to_owned()
}

fn no_virsh(error: &io::Error) -> ErrorReport {
    let why = match error.kind() {
        io::ErrorKind::NotFound => "it is not installed, or not on PATH".to_owned(),
        _ => error.to_string(),
    };
    failed("", &why).next("run this command on the host of the guest")
}

fn failed(verb: &str, why: &str) -> ErrorReport {
    let what = format!("virsh {verb} failed");
    ErrorReport::new(ErrorId::LibvirtFailed, what.replace("  ", " "), why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_that_libvirt_does_not_know_has_the_exit_code_for_that() {
        let unknown = "error: failed to get domain 'web'\n\
                       error: Domain not found: no domain with matching name 'web'\n";
        let report = refused("dumpxml", unknown.as_bytes());
        assert_eq!(
            (report.id.as_str(), report.exit),
            ("E0704", exit::NOT_FOUND)
        );
        assert_eq!(
            report.why,
            "Domain not found: no domain with matching name 'web'"
        );
        let away = b"error: failed to connect to the hypervisor\n";
        assert_eq!(refused("dumpxml", away).exit, exit::FAILED);
    }
}
