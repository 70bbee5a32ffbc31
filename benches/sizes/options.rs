//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use benches::flags;
use clap::{Parser, ValueEnum, value_parser};

/// A choice of the metadata's options.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Metadata {
    Default,
    NoLog,
    LongLog,
    Coarse,
    Integrity,
}

impl Metadata {
    /// Its line in the volume's table.
    pub(crate) fn line(self) -> &'static str {
        match self {
            Self::Default => "",
            Self::NoLog => "al-extents = 0",
            Self::LongLog => "al-extents = 65534",
            Self::Coarse => "bitmap-granularity = \"1MiB\"",
            Self::Integrity => "integrity = \"crc32c\"",
        }
    }
}

#[derive(Parser)]
#[command(bin_name = "cargo xtask bench sizes")]
pub(crate) struct Options {
    /// Sizes of the volume in TiB
    #[arg(long, value_delimiter = ',', default_value = "1,10,64", value_parser = value_parser!(u64).range(1..=1024))]
    pub(crate) sizes: Vec<u64>,
    /// Options of the metadata
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Metadata::value_variants().to_vec())]
    pub(crate) metadata: Vec<Metadata>,
    /// Scattered blocks that the Secondary lacks; 1 TiB has 2^28
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(..=1 << 28))]
    pub(crate) marks: u64,
    /// How long each verify and resync is measured
    #[arg(long = "seconds", default_value = "1.5", value_parser = flags::seconds)]
    pub(crate) time: Duration,
    /// The directory with twinblkd, twinblk-arbitrator and twinadm
    #[arg(long, value_parser = flags::directory)]
    pub(crate) programs: PathBuf,
    /// Where the sparse files lie, on XFS for example. They need up to 5 GiB, and 2 GiB more for each TiB with
    /// `integrity`. The default is a tmpfs on target/bench-sizes, which needs root
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
}
