//! Measures and copies an image with `qemu-img`.
//!
//! `guest protect` normally lets the guest's QEMU mirror a disk. This is for a disk that the running guest gets only at
//! its next start, which QEMU has not opened, and for estimating the space that any copy needs.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::{Value, json};
use twinblk_api::{Code, ErrorReport};
use twinblk_host::program::{NO_TIMEOUT, Program, ProgramError};
use twinblk_host::wait::Timeout;
use twinblk_policy::guests::definition::{Source, disk_of};

use super::domain::Domain;
use crate::context::interrupt::spawn_interruptible;

/// A disk that can be opened by its path and format alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Image {
    path: String,
    format: String,
}

impl Image {
    /// The image behind the disk `target`; `None` if it is encrypted, on a server, or needs further settings.
    pub(super) fn of(domain: &Domain, target: &str) -> Option<Self> {
        let Some(Source::Path(path)) = domain.any_disk(target)?.source.clone() else {
            return None;
        };
        let disk = disk_of(&domain.live_definition, target)
            .or_else(|| disk_of(&domain.definition, target))?;
        let is_plain = path.starts_with('/') && !disk.is_encrypted && disk.source_needs.is_none();
        is_plain.then_some(Self {
            path,
            format: disk.top.format,
        })
    }

    /// Its length in bytes, as a guest sees it.
    pub(super) fn capacity(&self) -> Result<u64, ErrorReport> {
        self.number(&["info"], "virtual-size")
    }

    /// About how many bytes a sparse copy takes, with the backing chain merged and nothing compressed.
    pub(super) fn data_bytes(&self) -> Result<u64, ErrorReport> {
        self.number(&["measure", "-O", "qcow2"], "required")
    }

    /// Runs a `verb` of `qemu-img` on the image, and returns the field `key` of its JSON output.
    fn number(&self, verb: &[&str], key: &str) -> Result<u64, ErrorReport> {
        let program = Program::new("qemu-img")
            .args(verb)
            .args(["--force-share", "--output=json"])
            .args(["-f", &self.format, &self.path]);
        let said = program
            .run(Timeout::Storage)
            .map_err(|error| self.not_run(&error))?;
        let report: Value = serde_json::from_slice(&said.stdout).unwrap_or_default();
        report[key]
            .as_u64()
            .ok_or_else(|| self.failed(&String::from_utf8_lossy(&said.stderr)))
    }

    /// Copies it durably into an export, and reports each percent. QEMU's image lock keeps guests from opening it
    /// meanwhile. If this program is killed, the copy keeps `lock` open until it has ended.
    pub(super) fn copy_to(
        &self,
        socket: &str,
        export: &str,
        lock: Option<File>,
        mut progress: impl FnMut(u64),
    ) -> Result<(), ErrorReport> {
        let server = json!({ "type": "unix", "path": socket });
        let volume = json!({ "file": { "driver": "nbd", "export": export, "server": server } });
        // With a write-back cache, a failure of the last flush would not show in the exit code.
        let mut running = Program::new("qemu-img")
            .args([
                "convert",
                "-p",
                "-n",
                "-W",
                "-t",
                "writethrough",
                "-O",
                "raw",
            ])
            .args(["-f", &self.format, &self.path, &format!("json:{volume}")])
            .stdin(lock.map_or_else(Stdio::null, Stdio::from))
            .spawn_with(spawn_interruptible)
            .map_err(|error| self.not_run(&error))?;
        let lines = BufReader::new(&mut running)
            .split(b'\r')
            .map_while(Result::ok);
        lines
            .filter_map(|line| percent_in(&line))
            .for_each(&mut progress);
        let output = running
            .finish(NO_TIMEOUT)
            .map_err(|error| self.not_run(&error))?;
        match output.status.success() {
            true => Ok(()),
            false => Err(self.failed(&String::from_utf8_lossy(&output.stderr))),
        }
    }

    fn not_run(&self, error: &ProgramError) -> ErrorReport {
        self.failed(&error.to_string())
            .next("install qemu-img (qemu-utils), or shut the guest down first")
    }

    fn failed(&self, why: &str) -> ErrorReport {
        let what = format!("qemu-img failed on {}", self.path);
        Code::LibvirtFailed.error(what, why.lines().next().unwrap_or("it printed no reason"))
    }
}

/// Reads a line like `(12.50/100%)`.
fn percent_in(line: &[u8]) -> Option<u64> {
    let (_, number) = str::from_utf8(line).ok()?.split_once('(')?;
    number.split_once('.')?.0.parse().ok()
}
