//! Runs child processes, and knows where the tree and the target directory are.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ScopedJoinHandle};

use serde_json::Value;

use crate::{Error, Outcome, Result, at, version};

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
    let dir = target_dir().join("reports");
    fs::create_dir_all(&dir).map_err(at(&dir))?;
    Ok(dir)
}

/// Appends with one write, so that the lines of several writers do not mix.
pub fn append_line(path: &Path, line: &str) -> Result<()> {
    let file = File::options().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()))
        .map_err(at(path))
}

/// A number that depends only on the committed tree: the first 40 bits of its hash, or 1 without git.
pub fn tree_number() -> u64 {
    let mut git = Command::new("git");
    git.args(["rev-parse", "HEAD^{tree}"]).current_dir(root());
    let name = output(&mut git).unwrap_or_default();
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
    match by_lines(&mut cargo, |line| messages.extend(line.parse::<Value>()))? {
        true => Ok(messages),
        false => Err(Error::Program(shown(&cargo))),
    }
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
    match passes(command.stdin(Stdio::null()))? {
        true => Ok(()),
        false => Err(Error::Program(shown(command))),
    }
}

/// Runs the command, and hands each line of its stdout to `on_line`; returns whether it exited with 0.
pub fn by_lines(command: &mut Command, mut on_line: impl FnMut(&str)) -> Outcome {
    let mut child = command
        .stdout(Stdio::piped())
        .spawn()
        .map_err(at(command.get_program()))?;
    if let Some(stdout) = child.stdout.take() {
        for line in BufReader::new(stdout).split(b'\n') {
            let line = line.map_err(at(command.get_program()))?;
            on_line(&String::from_utf8_lossy(&line));
        }
    }
    let status = child.wait().map_err(at(command.get_program()))?;
    Ok(status.success())
}

/// Runs the command silently; returns its stdout if it exited with 0.
pub fn output(command: &mut Command) -> Option<String> {
    let output = command
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Like [`output`], but all that the command prints also appears on our own output, as it comes.
pub fn echoed_output(command: &mut Command) -> Result<String> {
    let mut all = String::new();
    let has_passed = by_lines(command, |line| {
        println!("{line}");
        all.extend([line, "\n"]);
    })?;
    has_passed
        .then_some(all)
        .ok_or_else(|| Error::Program(shown(command)))
}

/// Whether `program` is on PATH, or in a directory that only root has on PATH.
pub fn has_program(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain([PathBuf::from("/usr/sbin"), PathBuf::from("/sbin")])
        .any(|dir| dir.join(program).is_file())
}

/// The command as it would be typed, for messages.
pub fn shown(command: &Command) -> String {
    let program = Path::new(command.get_program());
    let name = program.file_name().unwrap_or(command.get_program());
    std::iter::once(name)
        .chain(command.get_args())
        .map(OsStr::to_string_lossy)
        .collect::<Vec<_>>()
        .join(" ")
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
                item.ok_or("missing".into())
            };
            assert_eq!(two_at_a_time(|| lock(&items).pop(), work).ok(), second);
        }
    }
}
