//! `cargo xtask bench-drbd`: the kernel's DRBD and twinblk in the same two emulated hosts, measured in turns.
//!
//! ```text
//!                      ┌─▶ twinblkd ────────────────────────────────┐
//! client ─ vhost-user ─┼─▶ qemu-storage-daemon ─ NBD ─▶ twinblkd ───┼─ virtio-net ─▶ kvm-b
//!                      └─▶ qemu-storage-daemon ─▶ /dev/drbdN ───────┘
//! ```
//!
//! The client stands for a guest's driver, and the storage daemon for the block layer of that guest's QEMU.

use std::fs::File;
use std::io::Read;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use xtask::synopsis::{choose, take, take_number};
use xtask::{Outcome, Result, at, files, kernel, plan, run};

use crate::machine::{self, Ended, Image, Machine};

const CASES: [&str; 5] = ["read-1", "read-32", "write-1", "flush", "write-32"];
/// Bytes at the start of each disk that the client writes, all of them.
const WRITTEN_LEN: usize = 128 << 20;
/// The lines of the console between which the tables are.
const TABLES_BEGIN: &str = "TABLES BEGIN";
const TABLES_END: &str = "TABLES END";
/// The socket that joins the hosts' network cards.
const LINK: &str = "link.sock";

const HOST: Machine = Machine {
    name: "bench-drbd",
    story: include_str!("stories/bench_drbd.sh"),
    kernel: &kernel::SMALL,
    modules: &[
        "failover",
        "net_failover",
        "virtio_net",
        "crc32c_generic",
        "crc32c-intel",
        "libcrc32c",
        "lru_cache",
        "drbd",
    ],
    // One for each system, in the order in which the script uses them.
    disks: &["drbd", "drbd-crc", "vhost", "nbd"],
    // A processor with the CRC32 instruction, as every real host has.
    hardware: "-smp 1 -cpu Westmere -no-reboot",
    // Page table isolation empties the emulator's TLB in each system call, which no current processor needs.
    command_line: "panic=-1 mitigations=off",
    // For booting and filling the volumes; the passes get their own time.
    limit: Duration::from_secs(900),
    ..crate::stories::LVM
};

#[derive(Debug, PartialEq)]
struct Options {
    programs: Option<PathBuf>,
    passes: u16,
    time: Duration,
    cases: String,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self> {
        let words = &mut arguments.to_vec();
        let seconds = take_number(words, "--seconds")?.unwrap_or(2.0);
        if !(0.01..=3600.0).contains(&seconds) {
            bail!("--seconds {seconds} is not from 0.01 to 3600");
        }
        let options = Self {
            programs: take(words, "--programs").map(PathBuf::from),
            passes: take_number(words, "--passes")?.map_or(5, NonZeroU16::get),
            time: Duration::from_secs_f64(seconds),
            cases: take(words, "--case").unwrap_or(CASES.join(",")),
        };
        for name in options.cases.split(',') {
            choose(name, &CASES, |case| case).context(format!("--case {name}"))?;
        }
        ensure!(words.is_empty(), "cannot use `{}`", words.join(" "));
        Ok(options)
    }
}

pub(crate) fn bench(arguments: &[String]) -> Outcome {
    let options = Options::parse(arguments)?;
    let storage_daemon = "qemu-storage-daemon";
    let found = run::find_program(storage_daemon);
    let found = found.context("qemu-storage-daemon is missing: apt-get install qemu-utils")?;
    let programs = match &options.programs {
        Some(programs) => programs.clone(),
        None => plan::build_release()?,
    };
    let more = [(storage_daemon, found), ("client", build_client()?)];
    let image = Image::make(&HOST, &programs, &more)?;
    let tables = measure(&image, &options)?;
    for disk in HOST.disks {
        compare(&image.disk("kvm-a", disk), &image.disk("kvm-b", disk))?;
    }
    let text = report(&tables, &options);
    print!("\n{text}");
    if options.cases == CASES.join(",") {
        files::write(run::reports_dir()?.join("drbd.md"), text)?;
    }
    Ok(true)
}

/// Builds the program of `bench-peers`, which has the client; returns its path.
fn build_client() -> Result<PathBuf> {
    let mut build = plan::benchmark("peers");
    build.arg("--no-run");
    let messages = run::cargo_messages(build)?;
    let path = messages
        .iter()
        .find_map(|message| message["executable"].as_str());
    Ok(path.context("the client cannot be built")?.into())
}

/// Runs both hosts; returns the client's tables.
fn measure(image: &Image<'_>, options: &Options) -> Result<String> {
    let Options { passes, cases, .. } = options;
    let variables = format!(
        "passes={passes} seconds={} cases={cases}",
        options.time.as_secs_f64()
    );
    let host = |name: &str, nr: u8, end: &str| {
        let mut qemu = image.qemu(name, &variables)?;
        let cable = format!("stream,id=link,addr.type=unix,addr.path={LINK},{end}");
        let card = format!("virtio-net-pci,netdev=link,mac=52:54:00:00:00:0{nr},romfile=");
        qemu.args(["-netdev", &cable, "-device", &card]);
        anyhow::Ok(qemu)
    };
    let log = image.dir.join("kvm-b.console");
    let mut secondary = host("kvm-b", 2, "server=off,reconnect=1")?;
    let _secondary = Ended(secondary.stdout(files::create(&log)?).spawn()?);
    let turns = u32::from(*passes) * u32::try_from(CASES.len() * HOST.disks.len()).unwrap_or(1);
    let limit = HOST.limit + (options.time + Duration::from_secs(2)) * turns;
    let console = machine::listen(&mut host("kvm-a", 1, "server=on")?, limit)
        .inspect_err(|_| println!("--- kvm-b\n{}", files::text(&log).unwrap_or_default()))?;
    let tables = console.split_once(TABLES_BEGIN);
    let tables = tables.and_then(|it| it.1.split_once(TABLES_END));
    let (tables, _) = tables.context("the client printed no tables")?;
    Ok(tables.trim().to_owned())
}

/// Fails unless both replicas are equal, and every block of them was written.
fn compare(primary: &Path, secondary: &Path) -> Result<()> {
    let read = |path: &Path| {
        let mut bytes = vec![0; WRITTEN_LEN];
        let read = File::open(path).and_then(|mut it| it.read_exact(&mut bytes));
        read.map(|()| bytes).map_err(at(path))
    };
    match first_wrong_block(&read(primary)?, &read(secondary)?) {
        None => Ok(()),
        Some(block) => bail!("block {block} of {primary:?} is empty, or differs in {secondary:?}"),
    }
}

fn first_wrong_block(primary: &[u8], secondary: &[u8]) -> Option<usize> {
    let mut blocks = primary.chunks(4096).zip(secondary.chunks(4096));
    blocks.position(|(ours, theirs)| ours != theirs || ours == [0; 4096])
}

fn report(tables: &str, options: &Options) -> String {
    format!(
        "# twinblk and DRBD\n\n{tables}\n\n## Conditions\n\n\
         Two emulated hosts with one processor each, and a disk for each system. Emulation makes the rates low and \
         noisy, and overstates checksums and system calls. The disks end a flush at once. \
         Both systems use protocol C, without TLS. twinblk always \
         has checksums on the wire; DRBD has them in the column with crc32c (`data-integrity-alg`).\n\n\
         One vhost-user client drives all systems, in place of a guest's driver. It reaches twinblk directly for \
         vhost-user. For DRBD and for NBD it goes through qemu-storage-daemon, as a guest goes through its QEMU. \
         {} passes of {} s on 128 MiB, each in a new order. Reads were checked, and afterwards all replicas were equal.\n",
        options.passes,
        options.time.as_secs_f64()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_differs_or_was_never_written_is_noticed() {
        let written = [7; 8192];
        let mut stale = written;
        stale[8191] = 6;
        assert_eq!(first_wrong_block(&written, &written), None);
        assert_eq!(first_wrong_block(&written, &stale), Some(1));
        assert_eq!(first_wrong_block(&[0; 8192], &[0; 8192]), Some(0));
    }

    #[test]
    fn only_known_values_reach_the_kernels_command_line() {
        let parse =
            |line: &str| Options::parse(&Vec::from_iter(line.split(' ').map(str::to_owned)));
        let options = parse("--passes 1 --seconds 0.5 --case flush,read-1").unwrap();
        assert_eq!((options.passes, options.time.as_millis()), (1, 500));
        assert_eq!(options.cases, "flush,read-1");
        for wrong in [
            "--passes",
            "--passes 0",
            "--seconds -1",
            "--case large",
            "--tls on",
        ] {
            assert!(
                parse(wrong).unwrap_err().to_string().contains(wrong),
                "{wrong}"
            );
        }
    }
}
