//! Finds out why a hook's file cannot be run.
//!
//! The exit code does not show it: `env` reports a missing interpreter with 127, a shell reports `exit 0\r` with 2, and
//! a file that the kernel refuses is handed to `/bin/sh`. A hook can also choose each of these codes itself.
//!
//! A hook is an administrator's script that the daemon runs on an event. The result here only improves error messages.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::{AccessFlags, access};
use thiserror::Error;

/// How much of the file is examined.
const HEAD_LEN: u64 = 64 * 1024;

/// Where `env` searches if `PATH` is not set.
const DEFAULT_PATH: &str = "/bin:/usr/bin";

/// Interpreters that take a carriage return for a part of the last word in its line.
const SHELLS: [&str; 7] = ["sh", "ash", "bash", "dash", "ksh", "zsh", "busybox"];

/// Why a file does not run as its author meant it to.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Defect {
    #[error("it has Windows line endings (CRLF): convert it with dos2unix")]
    Crlf,
    #[error("it begins with a byte order mark (BOM): save it as UTF-8 without one")]
    ByteOrderMark,
    #[error("it is encoded as UTF-16: save it as UTF-8 without a byte order mark")]
    Utf16,
    #[error("its interpreter {} is missing or not executable: install it, or correct the #! line", .0.display())]
    NoInterpreter(PathBuf),
    #[error("its #! line passes several words to env as one: write `env -S`")]
    UnsplitArguments,
    #[error("its filesystem is mounted with noexec")]
    NoExec,
}

/// The defect of the executable file at `path`, if it has one.
pub(crate) fn find(path: &Path) -> Option<Defect> {
    if statvfs(path).is_ok_and(|it| it.flags().contains(FsFlags::ST_NOEXEC)) {
        return Some(Defect::NoExec);
    }
    let mut head = Vec::new();
    let file = File::open(path).ok()?;
    file.take(HEAD_LEN).read_to_end(&mut head).ok()?;
    in_script(&head, is_program)
}

/// Whether `name` is an executable file; a bare name is searched in `PATH`.
fn is_program(name: &Path) -> bool {
    let runs = |path: &Path| path.is_file() && access(path, AccessFlags::X_OK).is_ok();
    if name.as_os_str().as_bytes().contains(&b'/') {
        return runs(name);
    }
    let search = std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    std::env::split_paths(&search).any(|dir| runs(&dir.join(name)))
}

/// The defect of a file that begins with `head`.
fn in_script(head: &[u8], is_program: impl Fn(&Path) -> bool) -> Option<Defect> {
    match head {
        [0x7f, b'E', b'L', b'F', ..] => return None,
        [0xef, 0xbb, 0xbf, ..] => return Some(Defect::ByteOrderMark),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'#', 0, ..] | [0, b'#', ..] => {
            return Some(Defect::Utf16);
        }
        _ => {}
    }
    let first = head.split(|it| *it == b'\n').next().unwrap_or_default();
    let Some(line) = first.strip_prefix(b"#!") else {
        // A file without that line is run by /bin/sh.
        return is_mostly_crlf(head).then_some(Defect::Crlf);
    };
    let programs = match programs_in(line) {
        Ok(programs) => programs,
        Err(defect) => return Some(defect),
    };
    if let Some(missing) = programs.iter().find(|it| !is_program(it)) {
        return Some(match missing.as_os_str().as_bytes().contains(&b'\r') {
            true => Defect::Crlf,
            false => Defect::NoInterpreter(missing.to_path_buf()),
        });
    }
    let interpreter = programs.last().and_then(|it| it.file_name()?.to_str());
    let is_crlf = match interpreter.unwrap_or("sh") {
        shell if SHELLS.contains(&shell) => line.ends_with(b"\r") || is_mostly_crlf(head),
        // Only Perl accepts a carriage return after an option.
        other => line.ends_with(b"\r") && !other.starts_with("perl"),
    };
    is_crlf.then_some(Defect::Crlf)
}

/// The programs that a `#!` line starts: the interpreter, and before it `env` if the line uses that.
fn programs_in(line: &[u8]) -> Result<Vec<&Path>, Defect> {
    let path = |word| Path::new(OsStr::from_bytes(word));
    let words = line.split(|it| b" \t".contains(it));
    let words: Vec<&[u8]> = words.filter(|it| !it.is_empty()).collect();
    let Some((program, arguments)) = words.split_first() else {
        return Ok(Vec::new());
    };
    let program = path(program);
    if !program.ends_with("env") {
        return Ok(vec![program]);
    }
    let interpreter = match arguments {
        // Options, variables and quotes are left to env.
        [b"-S", name, ..] | [name] => {
            let is_plain =
                !name.starts_with(b"-") && !name.iter().any(|it| b"=$'\"\\".contains(it));
            is_plain.then(|| path(name))
        }
        [.., last] if last.ends_with(b"\r") => return Err(Defect::Crlf),
        // The kernel passes all the rest of the line as one argument.
        [name, ..] if !name.starts_with(b"-") => return Err(Defect::UnsplitArguments),
        _ => None,
    };
    Ok([program].into_iter().chain(interpreter).collect())
}

/// Whether most lines end in CRLF. A few do not count: a script that speaks a network protocol may have them on
/// purpose.
fn is_mostly_crlf(text: &[u8]) -> bool {
    let lines = text.split_inclusive(|it| *it == b'\n');
    let lines = lines.filter(|it| it.ends_with(b"\n") && !it.starts_with(b"#!"));
    let (crlf, lf): (Vec<_>, Vec<_>) = lines.partition(|it| it.ends_with(b"\r\n"));
    crlf.len() > lf.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defect(script: &[u8]) -> Option<Defect> {
        let installed = [
            "/bin/sh",
            "/usr/bin/env",
            "/usr/bin/perl",
            "bash",
            "python3",
        ];
        in_script(script, |it| {
            installed.iter().any(|name| it == Path::new(name))
        })
    }

    #[test]
    fn carriage_returns_are_a_defect_where_the_interpreter_trips_over_them() {
        for script in [
            "#!/bin/sh\r\nexit 0\r\n",
            "#!/bin/sh -e\r\nexit 0",
            "#!/bin/sh \r\nexit 0",
            "#!/bin/sh\ntrue\r\nexit 0\r\n",
            "#!/usr/bin/env bash\r\nexit 0\r\n",
            "#!/usr/bin/env bash\nexit 0\r\n",
            "#!/usr/bin/env python3\r\npass\r\n",
            "#!/usr/bin/env -S python3 -u\r\npass\r\n",
            "#!/bin/sh\rexit 0\r",
            "exit 0\r\n",
        ] {
            assert_eq!(defect(script.as_bytes()), Some(Defect::Crlf), "{script:?}");
        }
    }

    #[test]
    fn encodings_and_missing_interpreters_are_named() {
        let missing = |name: &str| Defect::NoInterpreter(name.into());
        for (script, expected) in [
            (&b"\xef\xbb\xbf#!/bin/sh\n"[..], Defect::ByteOrderMark),
            (b"\xff\xfe#\0!\0", Defect::Utf16),
            (b"\0#\0!", Defect::Utf16),
            (b"#! /usr/bin/ruby -w\n", missing("/usr/bin/ruby")),
            (b"#!/usr/bin/env ruby", missing("ruby")),
            (b"#!/usr/bin/env -S ruby -w\n", missing("ruby")),
            (b"#!/bin/env bash\n", missing("/bin/env")),
            (b"#!/usr/bin/env bash -e\n", Defect::UnsplitArguments),
        ] {
            assert_eq!(defect(script), Some(expected));
        }
    }

    #[test]
    fn a_file_that_runs_has_no_defect() {
        for script in [
            &b"#!/bin/sh\n# caf\xe9\nexit 127"[..],
            b"#!/bin/sh\nnc host 80 <<E\nGET / HTTP/1.0\r\n\r\nE\nexit 1\n",
            b"#!/usr/bin/env python3\nraise SystemExit(1)\r\n",
            b"#!/usr/bin/env -S LC_ALL=C bash -e\n",
            b"#!/usr/bin/perl -w\r\nexit 1;\r\n",
            b"\x7fELF\r\n",
            b"exit 1\n",
            b"",
        ] {
            assert_eq!(defect(script), None, "{}", script.escape_ascii());
        }
    }
}
