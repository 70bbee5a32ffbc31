//! Runs one hook: an administrator's program that the daemon calls on an event, such as a promotion.
//!
//! A hook runs with the daemon's privileges, so its file is refused if another user could have written it. It gets the
//! event in environment variables and as one line of JSON on its standard input, and is killed after a timeout.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;
use std::{fs, io};

use serde::Serialize;
use thiserror::Error;
use twinblk_api::{ResourceStatus, Status};

use twinblk_host::program::{Program, ProgramError};

/// Bits of a mode that let others than the owner write.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// Longest line that a hook gets on its standard input.
pub(crate) const STDIN_LEN_MAX: usize = 32 * 1024;

/// Why a hook's file must not be run.
#[derive(Debug, Error)]
pub(crate) enum UnusableHook {
    #[error(transparent)]
    Unreadable(io::Error),
    #[error("it is not a file")]
    NotAFile,
    #[error("it is not executable: chmod +x")]
    NotExecutable,
    #[error("other users than its owner may write to it: chmod go-w")]
    Writable,
    #[error("other users than its owner may write to its directory: chmod go-w")]
    DirectoryWritable,
    #[error("it belongs neither to root nor to the daemon's user")]
    ForeignOwner,
}

/// Why a hook did not succeed.
#[derive(Debug, Error)]
pub(crate) enum Failure {
    #[error("{}", cannot_run(.0))]
    NotStarted(ProgramError),
    #[error(
        "it was killed after {} s: a hook with more to do must start a background process, and end",
        .0.as_secs()
    )]
    TimedOut(Duration),
    #[error("it ended with {0}")]
    Ended(ExitStatus),
}

/// Whether the hook exists. It is refused if others than the administrator could have written it.
pub(crate) fn is_there(path: &Path) -> Result<bool, UnusableHook> {
    let meta = match fs::metadata(path) {
        Ok(meta) => meta,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(UnusableHook::Unreadable(error)),
    };
    let own = nix::unistd::geteuid().as_raw();
    if !meta.is_file() {
        Err(UnusableHook::NotAFile)
    } else if meta.mode() & 0o111 == 0 {
        Err(UnusableHook::NotExecutable)
    } else if meta.mode() & WRITABLE_BY_OTHERS != 0 {
        Err(UnusableHook::Writable)
    } else if path
        .parent()
        .and_then(|dir| fs::metadata(dir).ok())
        .is_some_and(|dir| dir.mode() & WRITABLE_BY_OTHERS != 0)
    {
        Err(UnusableHook::DirectoryWritable)
    } else if meta.uid() != 0 && meta.uid() != own {
        Err(UnusableHook::ForeignOwner)
    } else {
        Ok(true)
    }
}

/// Runs the hook to its end, or kills it with all its children after `time_limit`. Its standard error is the daemon's.
pub(crate) fn run(
    mut hook: Command,
    variables: &[(&str, &str)],
    stdin: &[u8],
    time_limit: Duration,
) -> Result<(), Failure> {
    debug_assert!(stdin.len() <= STDIN_LEN_MAX);
    hook.envs(variables.iter().copied());
    let hook = Program::from(hook).input(stdin).process_group();
    match hook
        .stdout(Stdio::null())
        .stderr(Stdio::inherit())
        .run(time_limit)
    {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(Failure::Ended(output.status)),
        Err(ProgramError::TimedOut { timeout, .. }) => Err(Failure::TimedOut(timeout)),
        Err(error) => Err(Failure::NotStarted(error)),
    }
}

/// What a hook reads from its standard input: one line of JSON. Later versions only add fields.
#[derive(Serialize)]
struct HookInput<'a, T> {
    schema: &'static str,
    hook: &'a str,
    time: &'a str,
    cluster: &'a str,
    node: &'a str,
    resource: Option<&'a str>,
    #[serde(flatten)]
    details: &'a T,
    /// The resource as in `status --json`; null if there is none, or if the line would not fit into a pipe.
    status: Option<&'a ResourceStatus>,
}

/// The line of JSON for the standard input of `hook`. `details` is an object with the fields that only its kind has.
pub(crate) fn stdin_line(
    hook: &str,
    status: &Status,
    resource: Option<&str>,
    details: &impl Serialize,
) -> Vec<u8> {
    let line = |shown| {
        let input = HookInput {
            schema: super::SCHEMA,
            hook,
            time: &status.generated,
            cluster: &status.cluster.name,
            node: &status.node,
            resource,
            details,
            status: shown,
        };
        let mut line = serde_json::to_vec(&input).unwrap_or_default();
        line.push(b'\n');
        line
    };
    let whole = line(resource.and_then(|name| status.resource(name)));
    match whole.len() <= STDIN_LEN_MAX {
        true => whole,
        false => line(None),
    }
}

pub(crate) fn cannot_run(cause: impl Display) -> String {
    format!("it cannot be run: {cause}")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::PathBuf;

    use super::*;
    use test_common::TestDir;

    struct Script {
        dir: TestDir,
        path: PathBuf,
    }

    impl Script {
        fn new(name: &str, text: &str, mode: u32) -> Self {
            let dir = TestDir::new(name);
            let path = dir.join("hook");
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            Self { dir, path }
        }
    }

    #[test]
    fn a_hook_gets_its_input_and_variables() {
        let script = Script::new(
            "hook-input",
            "#!/bin/sh\ncat > \"$OUT\"; echo \"$WORD\" >> \"$OUT\"\n",
            0o755,
        );
        let out = script.dir.join("out");
        let variables = [("OUT", out.to_str().unwrap()), ("WORD", "said")];
        assert!(is_there(&script.path).unwrap());
        run(
            Command::new(&script.path),
            &variables,
            b"given\n",
            Duration::from_secs(20),
        )
        .unwrap();
        assert_eq!(fs::read_to_string(out).unwrap(), "given\nsaid\n");
    }

    #[test]
    fn a_hook_that_hangs_is_ended_with_its_children_and_one_that_fails_is_told() {
        let script = Script::new("hook-hangs", "#!/bin/sh\nsleep 600 & wait\n", 0o755);
        let huge = vec![b'x'; STDIN_LEN_MAX];
        let hung = run(
            Command::new(&script.path),
            &[],
            &huge,
            Duration::from_millis(300),
        )
        .unwrap_err()
        .to_string();
        assert!(hung.starts_with("it was killed after"), "{hung}");
        let script = Script::new("hook-fails", "#!/bin/sh\nexit 3\n", 0o755);
        let failed = run(
            Command::new(&script.path),
            &[],
            b"",
            Duration::from_secs(20),
        )
        .unwrap_err()
        .to_string();
        assert!(failed.contains('3'), "{failed}");
    }

    #[test]
    fn what_others_may_write_is_not_run() {
        let script = Script::new("hook-mode", "#!/bin/sh\n", 0o775);
        assert!(
            is_there(&script.path)
                .unwrap_err()
                .to_string()
                .contains("chmod go-w")
        );
        let script = Script::new("hook-plain", "#!/bin/sh\n", 0o644);
        assert!(
            is_there(&script.path)
                .unwrap_err()
                .to_string()
                .contains("chmod +x")
        );
        assert!(is_there(&script.dir).is_err());
        assert!(!is_there(&script.dir.join("none")).unwrap());
    }
}
