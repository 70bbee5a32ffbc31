//! Arguments of `twinadm bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::duration;

/// `bench`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Bench {
    /// Measure the network between this node and another: its latency and throughput for replicated writes
    ///
    /// Measures from daemon to daemon, over the same connection and with the same TLS as for data. First it
    /// sends 4 KiB at a time, each with an answer as short as that to a write; then as much as possible over
    /// four connections. This second part takes three quarters of the time and fills the link: guests'
    /// replicated writes and resyncs continue but may be slower, and the result is what they leave free.
    /// Ctrl-C ends it. Nothing is written to a disk.
    Net(BenchNet),
    /// Measure a disk without twinblk: no volume on it can be faster
    ///
    /// An existing device or file is only read, so it loses nothing. If PATH does not exist, a file is
    /// created there, written, read and removed: choose a path on the filesystem that you want to measure.
    /// Bypasses the page cache (O_DIRECT), and uses the same positions in every run. Needs no daemon. Holes
    /// of a sparse file are read faster than data.
    Disk(BenchDisk),
    /// Measure what replication costs a volume: the same requests on its disk alone, without its peer, and with
    /// it
    ///
    /// Run it on the Primary, for a volume that is not in use: meanwhile the daemon lets no other NBD client
    /// attach. The data in the volume does not change: its first 64 MiB are read and written back as they
    /// are. For a part of the time the peer is disconnected, and then resynced; the daemon does that even if
    /// this command is killed. Runs only after you confirm it (--yes); --dry-run lists the steps. The disk
    /// alone is measured with a new file beside the volume's file; this is left out if the volume is on a
    /// device.
    Volume(BenchVolume),
    /// Show two results of `--export-json` side by side
    Compare {
        /// The first result
        #[arg(value_name = "A.json")]
        first: PathBuf,
        /// The second result
        #[arg(value_name = "B.json")]
        second: PathBuf,
    },
}

/// `bench disk`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchDisk {
    /// An existing device or file, which is only read, or a new file
    #[arg(value_name = "PATH")]
    pub(crate) path: PathBuf,
    /// How long each case is measured
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = duration)]
    pub(crate) time: Duration,
    /// Size of the new file
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = bench_size)]
    pub(crate) size: u64,
    #[command(flatten)]
    pub(crate) export: BenchExport,
}

/// The files to which a result is also written.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct BenchExport {
    /// Also write the result to this file, as JSON
    #[arg(long = "export-json", value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Also write the result to this file, as Markdown
    #[arg(long = "export-markdown", value_name = "FILE")]
    pub(crate) markdown: Option<PathBuf>,
}

/// `bench net`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchNet {
    /// The node at the other end
    #[arg(value_name = "PEER")]
    pub(crate) peer: String,
    /// How long to measure, 1s to 60s
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = net_time)]
    pub(crate) time: Duration,
    #[command(flatten)]
    pub(crate) export: BenchExport,
}

/// `bench volume`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchVolume {
    /// A volume, or a resource for its first one
    #[arg(value_name = "RES[/VOL]")]
    pub(crate) resource: String,
    /// How long each of 21 cases is measured
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = duration)]
    pub(crate) time: Duration,
    #[command(flatten)]
    pub(crate) export: BenchExport,
}

/// Parses the size of the file to create: at least 1 MiB, the largest block that is measured.
fn bench_size(text: &str) -> Result<u64, String> {
    match twinblk_host::config::parse_size(text)? {
        0..0x10_0000 => Err("at least 1MiB".to_owned()),
        size => Ok(size),
    }
}

/// Parses the measuring time: the daemons accept 1 s to 60 s.
fn net_time(text: &str) -> Result<Duration, String> {
    let time = duration(text)?;
    if (Duration::from_secs(1)..=Duration::from_secs(60)).contains(&time) {
        Ok(time)
    } else {
        Err("from 1s to 60s".to_owned())
    }
}
