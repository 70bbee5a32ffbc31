//! The longest wait of a guest's write on large sparse volumes, with real daemons. Run it with `cargo xtask bench-sizes`.
//!
//! ```text
//! a pair in sync:     idle ─▶ verify ─▶ resize ─▶ kill the Primary, the peer takes over ─▶ the old Primary returns
//! a pair with marks:  restart the Primary ─▶ the Secondary connects ─▶ resync ─▶ kill the Secondary, it returns
//! ```
//!
//! A verify or resync is measured for some seconds, and not to its end.

#![allow(
    clippy::disallowed_methods,
    reason = "a benchmark reads the clock and waits"
)]

mod marks;
mod options;

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use benches::{flags, pair};
use clap::ValueEnum;
use nix::sched::{CloneFlags, unshare};
use nix::sys::statvfs::statvfs;
use serde_json::Value;
use testkit::cluster::{A, B, Cluster, RESOURCE, Setup, peer_replica as peer};
use testkit::scratch::system;
use testkit::writer::{Plan, Recovery, Writer};

use options::{Metadata, Options};

/// A step that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(120);
const GOAL: Duration = Duration::from_millis(100);
/// Bytes that a resize adds. They are zeroed in pieces; the steps that depend on the size come after that.
const GROWTH: u64 = 64 << 30;

const COLUMNS: [&str; 7] = [
    "idle",
    "verify",
    "resize",
    "Primary returns",
    "connect",
    "resync",
    "Secondary returns",
];

/// What is measured for one size with one choice of metadata.
struct Case<'a> {
    options: &'a Options,
    dir: &'a Path,
    len: u64,
    metadata: Metadata,
    /// The longest wait in each of [`COLUMNS`], as far as they have been measured.
    waits: Vec<Duration>,
    /// From the start of a daemon with the marks until it serves.
    start: Option<Duration>,
    /// Peak resident memory of a daemon, in KiB.
    memory_kib: u64,
}

fn main() -> Result<()> {
    let options: Options = flags::parse();
    let dir = options.dir.clone().map_or_else(mount_tmpfs, Ok)?;
    fs::create_dir_all(&dir)?;
    println!(
        "Longest wait of a guest's write or flush in ms (goal: {}), with {} scattered marks.\n",
        GOAL.as_millis(),
        options.marks
    );
    let titles = [
        &["TiB", "metadata"],
        &COLUMNS[..],
        &["start, s", "memory, MiB"],
    ];
    print!("{}", testkit::report::head(&titles.concat(), 2));
    let mut missed = 0;
    for &tib in &options.sizes {
        for &metadata in &options.metadata {
            let value = metadata.to_possible_value().unwrap_or_default();
            let (name, needed_gib) = (value.get_name(), 2 * tib);
            if metadata == Metadata::Integrity && needed_gib > free_gib(&dir)? {
                println!(
                    "| {tib} | {name} | not run: its metadata need {needed_gib} GiB in --dir |"
                );
                continue;
            }
            let mut case = Case {
                options: &options,
                dir: &dir,
                len: tib << 40,
                metadata,
                waits: Vec::new(),
                start: None,
                memory_kib: 0,
            };
            let result = case.in_sync().and_then(|()| case.with_marks());
            println!("| {tib} | {name} | {} |", case.cells());
            if let Err(error) = &result {
                eprintln!("{tib} TiB, {name}: {error:#}");
            }
            missed += usize::from(result.is_err() || case.waits.iter().any(|it| *it > GOAL));
        }
    }
    ensure!(missed == 0, "rows that failed or miss the goal: {missed}");
    Ok(())
}

fn free_gib(dir: &Path) -> Result<u64> {
    let found = statvfs(dir)?;
    Ok((found.blocks_available() * found.fragment_size()) >> 30)
}

/// Mounts a tmpfs that only this process and its children see, so it ends with them. ext4 has no files of 64 TiB.
fn mount_tmpfs() -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    let target = program.ancestors().nth(3).context("no target directory")?;
    let dir = target.join("bench-sizes");
    unshare(CloneFlags::CLONE_NEWNS)
        .context("mounting a tmpfs needs root; `--dir /dev/shm` does without")?;
    system("mount --make-rprivate /", &[])?;
    system("mount --mkdir -t tmpfs bench-sizes", &[&dir])?;
    Ok(dir)
}

impl Case<'_> {
    /// A pair whose volume uses `len` bytes of its disks.
    fn serving(&self, len: u64) -> Result<Cluster> {
        let setup = Setup {
            prefers_a: false,
            volume: Some(format!("size = \"{len}B\"\n{}\n", self.metadata.line())),
            disk_len: self.len,
            ..Setup::default()
        };
        pair::serving(self.dir, &self.options.programs, setup)
    }

    fn in_sync(&mut self) -> Result<()> {
        let mut pair = self.serving(self.len - GROWTH)?;
        let guest = self.start_guest(&pair, A)?;
        self.measure(&guest)?;

        pair.run(A, &["verify", RESOURCE])?;
        wait(&pair, A, "a verify", |it| {
            peer(it)["replication"] == "VerifyS"
        })?;
        self.measure(&guest)?;
        pair.run(A, &["verify", RESOURCE, "--stop"])?;

        let size = format!("{}B", self.len);
        pair.run(A, &["resize", RESOURCE, "--size", &size])?;
        self.waits.push(guest.take_longest_wait()?);

        // The wait for the takeover depends on the timing profile alone, and `cargo xtask failover` measures it.
        pair.kill(A);
        drop(guest);
        wait(&pair, B, "a takeover", |it| it["role"] == "Primary")?;
        let guest = self.start_guest(&pair, B)?;
        pair.start(A)?;
        wait(&pair, B, "a resync", has_exchanged_marks)?;
        self.measure(&guest)?;
        self.note_memory(&pair)
    }

    fn with_marks(&mut self) -> Result<()> {
        let mut pair = self.serving(self.len)?;
        pair.stop(B, TIMEOUT)?;
        // The write is answered once the view leaves the Secondary out.
        self.start_guest(&pair, A)?.take_longest_wait()?;
        pair.stop(A, TIMEOUT)?;
        marks::scatter(&pair.meta(A), self.options.marks)?;
        let began = Instant::now();
        pair.start(A)?;
        let status = wait(&pair, A, "the start", |it| it["role"] == "Primary")?;
        self.start = Some(began.elapsed());
        let marked = peer(&status)["out_of_sync_bytes"].as_u64();
        ensure!(marked >= Some(self.options.marks * 4096), "{status}");

        let guest = self.start_guest(&pair, A)?;
        pair.start(B)?;
        wait(&pair, A, "a resync", has_exchanged_marks)?;
        self.waits.push(guest.take_longest_wait()?);
        self.measure(&guest)?;
        self.note_memory(&pair)?;

        pair.kill(B);
        wait(&pair, A, "the loss", |it| peer(it)["replication"] == "Off")?;
        pair.start(B)?;
        wait(&pair, A, "a resync", has_exchanged_marks)?;
        self.measure(&guest)?;
        self.note_memory(&pair)
    }

    /// A guest that always has one request under way: writes all over the volume, and a flush now and then.
    fn start_guest(&self, pair: &Cluster, node: usize) -> Result<Writer> {
        let guest = Writer::start(Plan {
            blocks: (self.len - GROWTH) / 4096,
            flush_every: Some(64),
            recovery: Recovery::Stop,
            timeout: TIMEOUT,
            ..pair.workload(&[node])
        })?;
        guest.note_healed();
        Ok(guest)
    }

    /// Lets the guest go on for a while, and notes its longest wait since the last column.
    fn measure(&mut self, guest: &Writer) -> Result<()> {
        sleep(self.options.time);
        self.waits.push(guest.take_longest_wait()?);
        Ok(())
    }

    fn note_memory(&mut self, pair: &Cluster) -> Result<()> {
        for pid in [A, B].into_iter().filter_map(|node| pair.process_id(node)) {
            self.memory_kib = self.memory_kib.max(pair::memory_kib(pid, "VmHWM:")?);
        }
        Ok(())
    }

    fn cells(&self) -> String {
        let wait = |nr: usize| match self.waits.get(nr) {
            Some(wait) if *wait > GOAL => format!("**{}**", wait.as_millis()),
            Some(wait) => wait.as_millis().to_string(),
            None => "failed".to_owned(),
        };
        let start = self.start.map(|it| format!("{:.1}", it.as_secs_f64()));
        let rest = [
            start.unwrap_or_default(),
            (self.memory_kib >> 10).to_string(),
        ];
        let cells: Vec<_> = (0..COLUMNS.len()).map(wait).chain(rest).collect();
        cells.join(" | ")
    }
}

/// Whether the Primary's resync runs, or has ended already.
fn has_exchanged_marks(status: &Value) -> bool {
    let state = &peer(status)["replication"];
    state == "SyncSource" || state == "Established"
}

/// Waits until the resource's status on `node` is as wanted, and returns that status.
fn wait(pair: &Cluster, node: usize, what: &str, is_wanted: fn(&Value) -> bool) -> Result<Value> {
    let found = pair.wait_resource(TIMEOUT, node, what, is_wanted);
    found.with_context(|| pair.logs())
}
