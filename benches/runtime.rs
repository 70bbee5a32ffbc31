//! Repeats the measurement behind docs/dev/design.md#event-loop: random 4 KiB direct writes to one disk, by the event
//! loop of this project and by tokio-uring. The two take turns. Only figures that hardly depend on the
//! machine are worth comparing: CPU time and context switches per write, and the ratio of rates.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
#![allow(
    unsafe_code,
    reason = "tokio-uring asks for memory through an unsafe trait"
)]

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use benches::flags;
use nix::libc::O_DIRECT;
use nix::sys::resource::{Usage, UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use replicator::io::{Backend, BufferPool, Disk, Op, Token, Wait, open_backend};
use replicator::types::Payload;
use testkit::Random;
use testkit::report::figures::Quartiles;

const BLOCK: usize = 4096;
const LEN: u64 = 64 << 20;

#[derive(clap::Parser)]
struct Options {
    #[arg(long, default_value_t = 32)]
    depth: usize,
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    passes: u16,
    #[arg(long = "seconds", default_value = "1", value_parser = flags::seconds)]
    time: Duration,
    /// A disk or a file of at least 64 MiB to overwrite; by default a file below /var/tmp
    #[arg(long)]
    file: Option<PathBuf>,
}

/// Writes for a while, and returns the number of writes.
type Run = fn(&Path, &Options) -> Result<u64>;

#[derive(Clone, Copy)]
struct Row {
    rate: f64,
    cpu_us: f64,
    switches: f64,
}

fn main() -> Result<()> {
    let options: Options = flags::parse();
    if let Some(path) = &options.file {
        return compare(path, &options);
    }
    let path = PathBuf::from(format!("/var/tmp/twinblk-runtime-{}", std::process::id()));
    // Written completely, so that overwriting is measured and not allocation.
    std::fs::write(&path, vec![1u8; usize::try_from(LEN)?])?;
    File::open(&path)?.sync_all()?;
    let result = compare(&path, &options);
    std::fs::remove_file(&path)?;
    result
}

fn compare(path: &Path, options: &Options) -> Result<()> {
    let systems: [(&str, Run); 2] = [("own loop", own_loop), ("tokio-uring", tokio_loop)];
    let mut rows: [Vec<Row>; 2] = [Vec::new(), Vec::new()];
    for pass in 0..usize::from(options.passes) {
        for nr in 0..2 {
            let which = (nr + pass) % 2;
            rows[which].push(measure(|| systems[which].1(path, options), options)?);
        }
    }
    println!("4 KiB random direct writes, depth {}", options.depth);
    println!("| loop | writes/s | CPU µs/write | context switches/write |");
    println!("|---|---|---|---|");
    for (which, (name, _)) in systems.iter().enumerate() {
        let of = |field: fn(&Row) -> f64| Quartiles::of(rows[which].iter().map(field)).median;
        println!(
            "| {name} | {:.0} | {:.2} | {:.3} |",
            of(|row| row.rate),
            of(|row| row.cpu_us),
            of(|row| row.switches)
        );
    }
    let pairs = || rows[0].iter().zip(&rows[1]);
    println!(
        "own / tokio-uring per pass, median: rate {:.2}×, CPU per write {:.2}×",
        Quartiles::of(pairs().map(|(own, other)| own.rate / other.rate)).median,
        Quartiles::of(pairs().map(|(own, other)| own.cpu_us / other.cpu_us)).median,
    );
    Ok(())
}

fn measure(run: impl FnOnce() -> Result<u64>, options: &Options) -> Result<Row> {
    let cpu = |usage: &Usage| (usage.user_time() + usage.system_time()).num_microseconds() as f64;
    let before = getrusage(UsageWho::RUSAGE_SELF)?;
    let writes = run()? as f64;
    let after = getrusage(UsageWho::RUSAGE_SELF)?;
    let switches = after.voluntary_context_switches() - before.voluntary_context_switches();
    Ok(Row {
        rate: writes / options.time.as_secs_f64(),
        cpu_us: (cpu(&after) - cpu(&before)) / writes,
        switches: switches as f64 / writes,
    })
}

fn random_offset(random: &mut Random) -> u64 {
    random.next_u64() % (LEN / BLOCK as u64) * BLOCK as u64
}

fn own_loop(path: &Path, options: &Options) -> Result<u64> {
    let mut backend: Box<dyn Backend> = open_backend()?;
    let disk = Disk::open(path)?;
    let payload = BufferPool::new().copy_of(&[7; BLOCK]);
    let mut random = Random::new(1);
    let mut submit = |backend: &mut dyn Backend| {
        let op = Op::Write {
            file: disk.file().clone(),
            offset: random_offset(&mut random),
            payload: payload.clone(),
            durable: false,
        };
        backend.submit(Token(0), op);
    };
    for _ in 0..options.depth {
        submit(&mut *backend);
    }
    let (end, mut writes, mut done) = (Instant::now() + options.time, 0, Vec::new());
    while backend.in_flight() > 0 {
        backend.turn(Wait::default(), &mut done)?;
        let more = Instant::now() < end;
        for completion in done.drain(..) {
            ensure!(completion.count()? == BLOCK, "a short write");
            writes += 1;
            if more {
                submit(&mut *backend);
            }
        }
    }
    Ok(writes)
}

/// A block in the form that tokio-uring needs.
struct Block(Payload);

// SAFETY: the payload's bytes never move nor change while any handle to it lives, and a `Block`
// owns one.
unsafe impl tokio_uring::buf::IoBuf for Block {
    fn stable_ptr(&self) -> *const u8 {
        self.0.as_ptr()
    }

    fn bytes_init(&self) -> usize {
        self.0.len()
    }

    fn bytes_total(&self) -> usize {
        self.0.len()
    }
}

fn tokio_loop(path: &Path, options: &Options) -> Result<u64> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(O_DIRECT)
        .open(path)?;
    let payload = BufferPool::new().copy_of(&[7; BLOCK]);
    let end = Instant::now() + options.time;
    tokio_uring::start(async move {
        let file = Rc::new(tokio_uring::fs::File::from_std(file));
        let writers: Vec<_> = (0..options.depth)
            .map(|nr| {
                let (file, payload) = (Rc::clone(&file), payload.clone());
                tokio_uring::spawn(async move {
                    let mut random = Random::new(nr as u64);
                    let mut writes = 0;
                    while Instant::now() < end {
                        let block = Block(payload.clone());
                        let offset = random_offset(&mut random);
                        let (result, _) = file.write_at(block, offset).submit().await;
                        ensure!(result? == BLOCK, "a short write");
                        writes += 1;
                    }
                    Ok(writes)
                })
            })
            .collect();
        let mut writes = 0;
        for writer in writers {
            writes += writer.await??;
        }
        Ok(writes)
    })
}
