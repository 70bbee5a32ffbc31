//! Runs child processes, and knows where the tree and the target directory are.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ScopedJoinHandle};

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::{Outcome, Result, at, files, version};

/// The top of the work tree.
pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here).to_path_buf()
}

/// The directory in which cargo builds: `CARGO_TARGET_DIR`, else `target` in the tree.
pub fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => root().join(dir),
        None => root().join("target"),
    }
}

/// Creates the directory for reports, and returns it.
pub fn reports_dir() -> Result<PathBuf> {
    files::dir(target_dir().join("reports"))
}

/// Appends with one write, so that the lines of several writers do not mix.
pub fn append_line(path: &Path, line: &str) -> Result<()> {
    let file = File::options().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()))
        .map_err(at(path))
}

/// A number that depends only on the committed tree: the first 40 bits of its hash, or 1 without git.
pub fn tree_number() -> u64 {
    let name = version::git(&root(), "rev-parse HEAD^{tree}").unwrap_or_default();
    let digits = name.get(..10).map(|it| u64::from_str_radix(it, 16));
    digits.and_then(Result::ok).unwrap_or(1)
}

/// The cargo that runs this program, with `line` split at blanks as its arguments.
pub fn cargo(line: &str) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(line.split_whitespace()).current_dir(root());
    name_commit(&mut command);
    // These variables are those of this program, set by cargo. If they differ, `ring` is built again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs a build, and returns cargo's messages about what it has built.
pub fn cargo_messages(mut cargo: Command) -> Result<Vec<Value>> {
    cargo.arg("--message-format=json-render-diagnostics");
    let mut messages = Vec::new();
    // A procedural macro may print other lines.
    let is_built = by_lines(&mut cargo, |line| messages.extend(line.parse::<Value>()))?;
    ensure!(is_built, "`{}` failed", shown(&cargo));
    Ok(messages)
}

/// Tells the compiler, or a test of the programs' version, which commit is built.
pub fn name_commit(command: &mut Command) {
    // Once, so that a commit during a long run does not have its programs replaced.
    static COMMIT: LazyLock<Option<String>> = LazyLock::new(|| version::commit(&root()));
    if let Some(commit) = &*COMMIT {
        command.env(version::COMMIT_VARIABLE, commit);
    }
}

/// The running `xtask`, for child processes. Its file may be gone: a build by clippy replaces it.
pub fn own_program() -> PathBuf {
    PathBuf::from(format!("/proc/{}/exe", std::process::id()))
}

/// Runs a command of `xtask` in a child process, which can have another environment.
pub fn xtask(line: &str) -> Command {
    let mut command = Command::new(own_program());
    command.args(line.split_whitespace());
    command
}

/// Runs the command with its output on our own; returns whether it exited with 0.
pub fn passes(command: &mut Command) -> Outcome {
    let status = command.status().map_err(at(command.get_program()))?;
    Ok(status.success())
}

/// Like [`passes`], for a command that has to succeed.
pub fn succeed(command: &mut Command) -> Result<()> {
    let has_passed = passes(command.stdin(Stdio::null()))?;
    ensure!(has_passed, "`{}` failed", shown(command));
    Ok(())
}

/// Runs the command, and hands each line of its stdout to `on_line`; returns whether it exited with 0.
pub fn by_lines(command: &mut Command, mut on_line: impl FnMut(&str)) -> Outcome {
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(at(command.get_program()))?;
    for line in BufReader::new(child.stdout.take().context("no pipe")?).split(b'\n') {
        on_line(&String::from_utf8_lossy(&line?));
    }
    Ok(child.wait()?.success())
}

/// Runs a command that has to succeed, and returns its stdout. Its stderr appears only in the error.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(at(command.get_program()))?;
    let [text, errors] = [&output.stdout, &output.stderr].map(|all| String::from_utf8_lossy(all));
    let line = shown(command);
    ensure!(output.status.success(), "`{line}` failed: {errors}");
    Ok(text.into_owned())
}

/// The words of `line` as a command, followed by arguments that may contain blanks.
pub fn command(line: &str, arguments: &[&dyn AsRef<OsStr>]) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).args(arguments);
    command
}

/// The [`output`] of such a [`command`].
pub fn tool(line: &str, arguments: &[&dyn AsRef<OsStr>]) -> Result<String> {
    output(&mut command(line, arguments))
}

/// Like [`output`], but all that the command prints also appears on our own output, as it comes.
pub fn echoed_output(command: &mut Command) -> Result<String> {
    let mut all = String::new();
    let has_passed = by_lines(command, |line| {
        println!("{line}");
        all.extend([line, "\n"]);
    })?;
    ensure!(has_passed, "`{}` failed", shown(command));
    Ok(all)
}

/// Looks on PATH, and in the directories that only root has on PATH. An absolute path stands for itself.
pub fn find_program(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    dirs.map(|dir| dir.join(program))
        .find(|file| file.is_file())
}

pub fn has_program(program: &str) -> bool {
    find_program(program).is_some()
}

/// Fails unless these programs are installed. Each is named with its Debian packages.
pub fn require(programs: &[(&str, &str)]) -> Result<()> {
    match programs.iter().find(|(program, _)| !has_program(program)) {
        Some((program, packages)) => bail!("{program} is missing: apt-get install {packages}"),
        None => Ok(()),
    }
}

pub fn is_root() -> bool {
    tool("id -u", &[]).is_ok_and(|id| id.trim() == "0")
}

/// The command as it would be typed, for messages.
fn shown(command: &Command) -> String {
    let words = Vec::from_iter(command.get_args()).join(OsStr::new(" "));
    let program = files::name(command.get_program().as_ref());
    format!("{program} {}", words.display())
}

/// Calls `work` on two threads for each item that `next` yields; returns whether all have passed.
pub fn two_at_a_time<T>(
    next: impl Fn() -> Option<T> + Sync,
    work: impl Fn(T) -> Outcome + Sync,
) -> Outcome {
    let drain = || -> Outcome {
        std::iter::from_fn(&next).try_fold(true, |all, item| Ok(work(item)? && all))
    };
    thread::scope(|scope| {
        let other = scope.spawn(drain);
        Ok(drain()? & join(other)?)
    })
}

/// Waits for a thread, and passes its panic on.
pub fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    let result = thread.join();
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echoed_output_is_returned_only_after_success() {
        let run = |script| echoed_output(Command::new("sh").args(["-c", script]));
        assert_eq!(run("echo a; printf b").unwrap(), "a\nb\n");
        assert!(run("echo a; exit 1").is_err());
    }

    #[test]
    fn two_items_overlap_and_one_failure_or_error_counts() {
        for second in [Some(true), Some(false), None] {
            let items = Mutex::new(vec![Some(true), second]);
            let both_run = std::sync::Barrier::new(2);
            let work = |item: Option<bool>| {
                both_run.wait();
                item.context("missing")
            };
            assert_eq!(two_at_a_time(|| lock(&items).pop(), work).ok(), second);
        }
    }
}
